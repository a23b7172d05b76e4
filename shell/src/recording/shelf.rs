//! Where recordings are: their directory, how much room there is in it, and which of them goes on.

use crate::clock::Clock;
use crate::config::Config;
use crate::recording::file::{EXTENSION, Head, write_head};
use crate::recording::tape::{Progress, Tape};
use crate::timestamp::iso;
use mast_core::ids::ShardIx;
use mast_core::recording::Payloads;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

/// Files of a shard that a ring consists of.
pub const SEGMENTS: u64 = 4;
/// Less room than this for a shard is none.
const LEAST: u64 = 64 * 1024;

/// What is to be recorded.
#[derive(Clone, Copy, Debug)]
pub struct Wanted {
    /// Whose payloads.
    pub payloads: Payloads,
    /// Bytes of all files together.
    pub max_bytes: u64,
    /// The last of it is kept, in place of the first.
    pub ring: bool,
    /// It ends by itself after so long.
    pub time: Option<Duration>,
}

/// Why nothing is recorded.
#[derive(Debug)]
pub enum Refused {
    /// One of the shards is being recorded already.
    Runs,
    /// The recordings that are there, bytes, take all the room.
    NoRoom(u64),
    /// Those of the directory.
    Io(io::Error),
}

impl From<io::Error> for Refused {
    fn from(error: io::Error) -> Refused {
        Refused::Io(error)
    }
}

/// A recording in the directory.
#[derive(Debug)]
pub struct Kept {
    /// Its file's name.
    pub name: String,
    /// Its size so far.
    pub bytes: u64,
    /// It goes on.
    pub runs: bool,
}

/// See the module.
#[derive(Debug)]
pub struct Shelf {
    dir: PathBuf,
    /// What goes on, or went on when it was last looked.
    running: Mutex<Vec<Arc<Progress>>>,
}

impl Shelf {
    /// That of the configuration; without one the data directory has a place for them.
    #[must_use]
    pub fn new(config: &Config) -> Shelf {
        let dir = config.record.dir.clone().unwrap_or_else(|| config.data_dir.join("recordings"));
        Shelf { dir, running: Mutex::default() }
    }

    /// The directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Opens a file for each of these shards. The bound is for all recordings in the directory, also those of earlier
    /// starts. None of them is deleted, since one that ended in a crash is what somebody will want; a ring deletes the
    /// oldest, as it does its own.
    ///
    /// # Errors
    /// See [`Refused`].
    pub fn open(&self, shards: &[ShardIx], wanted: Wanted) -> Result<Vec<Tape>, Refused> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        running.retain(|tape| tape.file().is_some());
        if running.iter().any(|tape| shards.contains(&tape.shard)) {
            return Err(Refused::Runs);
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let mut there = self.files()?;
        let mut size: u64 = there.iter().map(|(_, _, bytes)| bytes).sum();
        if wanted.ring {
            there.retain(|(_, path, _)| !running.iter().any(|tape| tape.file().as_deref() == Some(path)));
            there.sort();
            for (_, path, bytes) in there {
                if size <= wanted.max_bytes / 2 {
                    break;
                }
                std::fs::remove_file(path)?;
                size -= bytes;
            }
        }
        let each = wanted.max_bytes.saturating_sub(size) / shards.len().max(1) as u64;
        if each < LEAST {
            return Err(Refused::NoRoom(size));
        }
        let head = Head::own();
        let mut tapes = Vec::with_capacity(shards.len());
        for shard in shards {
            let place = Place { dir: self.dir.clone(), shard: *shard, head: head.clone() };
            match Tape::begin(place, each, wanted) {
                Ok(tape) => tapes.push(tape),
                Err(error) => {
                    tapes.into_iter().for_each(Tape::discard);
                    return Err(error.into());
                }
            }
        }
        running.extend(tapes.iter().map(Tape::progress));
        Ok(tapes)
    }

    /// What is being recorded.
    #[must_use]
    pub fn running(&self) -> Vec<Arc<Progress>> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        running.retain(|tape| tape.file().is_some());
        running.clone()
    }

    /// All recordings, the oldest first.
    ///
    /// # Errors
    /// Those of the directory.
    pub fn list(&self) -> io::Result<Vec<Kept>> {
        let running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        let mut all = self.files()?;
        all.sort();
        let kept = all.into_iter().map(|(_, path, bytes)| Kept {
            name: path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            bytes,
            runs: running.iter().any(|tape| tape.file().as_ref() == Some(&path)),
        });
        Ok(kept.collect())
    }

    /// When each recording was last written to, its path and its size.
    fn files(&self) -> io::Result<Vec<(SystemTime, PathBuf, u64)>> {
        let mut files = Vec::new();
        let entries = match std::fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(files),
            entries => entries?,
        };
        for entry in entries {
            let path = entry?.path();
            if path.extension().is_some_and(|e| e == EXTENSION) {
                match path.metadata() {
                    Ok(about) => files.push((about.modified()?, path, about.len())),
                    // A ring that goes on deletes files.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(files)
    }
}

/// Where the files of one recorded shard are made.
#[derive(Debug)]
pub struct Place {
    dir: PathBuf,
    /// Which shard.
    pub shard: ShardIx,
    head: Head,
}

impl Place {
    /// Makes a file that is named for this moment, with its beginning.
    pub fn create(&self) -> io::Result<(PathBuf, File)> {
        let now = iso(Duration::from_millis(Clock::wall().0), false);
        let time: String = now.chars().take(19).filter(char::is_ascii_alphanumeric).collect();
        let begin = format!("{time}-{}-shard{}", std::process::id(), self.shard.0);
        // Several may begin within a second.
        let mut number = 1;
        loop {
            let more = if number == 1 { String::new() } else { format!("-{number}") };
            let path = self.dir.join(format!("{begin}{more}.{EXTENSION}"));
            match OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
                Err(error) => return Err(error),
                Ok(mut file) => {
                    if let Err(error) = write_head(&mut file, &self.head) {
                        // The disk is full, and this would be left of it.
                        drop(std::fs::remove_file(path));
                        return Err(error);
                    }
                    return Ok((path, file));
                }
            }
        }
    }
}
