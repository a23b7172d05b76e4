//! The directory of recordings: its files, its size limit, and the recordings in progress.

use crate::file::{EXTENSION, Head, write_head};
use crate::writer::{Progress, RecordingWriter};
use mast_base::clock::Clock;
use mast_base::timestamp::iso;
use mast_config::Config;
use mast_core::ids::ShardIx;
use mast_core::recording::Payloads;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

/// The number of files per shard in a ring recording.
pub const SEGMENTS: u64 = 4;
/// A recording does not start with less space than this for each shard.
const MIN_SHARD_BYTES: u64 = 64 * 1024;

/// The options of a recording.
#[derive(Clone, Copy, Debug)]
pub struct RecordingOptions {
    /// Which payloads to include.
    pub payloads: Payloads,
    /// The size limit for all files together.
    pub max_bytes: u64,
    /// When the limit is reached, delete the oldest data instead of stopping.
    pub ring: bool,
    /// The recording stops after this time.
    pub time: Option<Duration>,
}

/// Why a recording did not start.
#[derive(Debug)]
pub enum StartError {
    /// One of the shards is already being recorded.
    Runs,
    /// The existing recordings, with this many bytes, use all the space.
    NoRoom(u64),
    /// An I/O error in the directory.
    Io(io::Error),
}

impl From<io::Error> for StartError {
    fn from(error: io::Error) -> StartError {
        StartError::Io(error)
    }
}

/// A recording in the directory.
#[derive(Debug)]
pub struct RecordingFile {
    /// The file name.
    pub name: String,
    /// The current size.
    pub bytes: u64,
    /// The file is still being written.
    pub runs: bool,
}

/// The directory of recordings.
#[derive(Debug)]
pub struct RecordingDirectory {
    dir: PathBuf,
    /// The recordings in progress. Finished ones are removed at the next access.
    running: Mutex<Vec<Arc<Progress>>>,
}

impl RecordingDirectory {
    /// Uses `record.dir`, or else a subdirectory of the data directory.
    #[must_use]
    pub fn new(config: &Config) -> RecordingDirectory {
        let dir = config.record.dir.clone().unwrap_or_else(|| config.data_dir.join("recordings"));
        RecordingDirectory { dir, running: Mutex::default() }
    }

    /// The directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Opens a file for each of these shards. The size limit covers all recordings in the directory, including those of
    /// earlier runs. These are kept, because one that ended in a crash is likely to be needed; only a ring recording
    /// deletes the oldest.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn open(
        &self,
        shards: &[ShardIx],
        options: RecordingOptions,
    ) -> Result<Vec<RecordingWriter>, StartError> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        running.retain(|writer| writer.file().is_some());
        if running.iter().any(|writer| shards.contains(&writer.shard)) {
            return Err(StartError::Runs);
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let mut existing = self.files()?;
        let mut size: u64 = existing.iter().map(|(_, _, bytes)| bytes).sum();
        if options.ring {
            existing
                .retain(|(_, path, _)| !running.iter().any(|writer| writer.file().as_deref() == Some(path)));
            existing.sort();
            for (_, path, bytes) in existing {
                if size <= options.max_bytes / 2 {
                    break;
                }
                std::fs::remove_file(path)?;
                size -= bytes;
            }
        }
        let bytes_per_shard = options.max_bytes.saturating_sub(size) / shards.len().max(1) as u64;
        if bytes_per_shard < MIN_SHARD_BYTES {
            return Err(StartError::NoRoom(size));
        }
        let head = Head::own();
        let mut writers = Vec::with_capacity(shards.len());
        for shard in shards {
            let files = ShardFiles { dir: self.dir.clone(), shard: *shard, head: head.clone() };
            match RecordingWriter::begin(files, bytes_per_shard, options) {
                Ok(writer) => writers.push(writer),
                Err(error) => {
                    writers.into_iter().for_each(RecordingWriter::discard);
                    return Err(error.into());
                }
            }
        }
        running.extend(writers.iter().map(RecordingWriter::progress));
        Ok(writers)
    }

    /// The recordings in progress.
    #[must_use]
    pub fn running(&self) -> Vec<Arc<Progress>> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        running.retain(|writer| writer.file().is_some());
        running.clone()
    }

    /// All recordings, oldest first.
    ///
    /// # Errors
    /// An I/O error in the directory.
    pub fn list(&self) -> io::Result<Vec<RecordingFile>> {
        let running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        let mut all = self.files()?;
        all.sort();
        let listed = all.into_iter().map(|(_, path, bytes)| RecordingFile {
            name: path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            bytes,
            runs: running.iter().any(|writer| writer.file().as_ref() == Some(&path)),
        });
        Ok(listed.collect())
    }

    /// The modification time, path and size of each recording.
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
                    Ok(metadata) => files.push((metadata.modified()?, path, metadata.len())),
                    // A running ring recording may have just deleted it.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(files)
    }
}

/// Creates the files of one shard's recording.
#[derive(Debug)]
pub struct ShardFiles {
    dir: PathBuf,
    /// The recorded shard.
    pub shard: ShardIx,
    head: Head,
}

impl ShardFiles {
    /// Creates a file named after the current time, and writes its header.
    pub fn create(&self) -> io::Result<(PathBuf, File)> {
        let now = iso(Duration::from_millis(Clock::wall().0), false);
        let time: String = now.chars().take(19).filter(char::is_ascii_alphanumeric).collect();
        let begin = format!("{time}-{}-shard{}", std::process::id(), self.shard.0);
        // Several files may be created within one second.
        let mut number = 1;
        loop {
            let more = if number == 1 { String::new() } else { format!("-{number}") };
            let path = self.dir.join(format!("{begin}{more}.{EXTENSION}"));
            match OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
                Err(error) => return Err(error),
                Ok(mut file) => {
                    if let Err(error) = write_head(&mut file, &self.head) {
                        // Probably the disk is full. Do not leave a file without a header.
                        drop(std::fs::remove_file(path));
                        return Err(error);
                    }
                    return Ok((path, file));
                }
            }
        }
    }
}
