//! Writes a shard's recording on a separate thread, so that the shard never waits for the disk. If the disk is too slow or
//! the size limit is reached, the recording stops and the broker continues.

use crate::directory::{RecordingOptions, SEGMENTS, ShardFiles};
use crate::file::{HEAD, write_block};
use mast_core::ids::ShardIx;
use mast_core::recording::{End, Payloads, Recorded};
use mast_core::time::{Mono, Now};
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::oneshot;

/// Recorded bytes are written in blocks of at least this size.
const BLOCK_BYTES: usize = 64 * 1024;
/// The most bytes that may wait for the disk, apart from a snapshot. Beyond this the disk counts as too slow.
const MAX_QUEUED_BYTES: usize = 32 * 1024 * 1024;
/// Space reserved for a file's header and for the step that ends a recording.
const RESERVED_BYTES: u64 = 64 + 2 * HEAD as u64 + 64;

/// The state of a recording, shared with other threads.
#[derive(Debug)]
pub struct Progress {
    /// The recorded shard.
    pub shard: ShardIx,
    /// The file being written; `None` once the recording has ended.
    file: Mutex<Option<PathBuf>>,
    queued: AtomicUsize,
    failed: AtomicBool,
}

impl Progress {
    /// The file being written; `None` once the recording has ended.
    #[must_use]
    pub fn file(&self) -> Option<PathBuf> {
        self.file.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_file(&self, file: Option<PathBuf>) {
        *self.file.lock().unwrap_or_else(PoisonError::into_inner) = file;
    }
}

/// A command for the writer thread.
enum Command {
    Block(Vec<u8>),
    /// Continue in a new file.
    Next,
    /// Delete the current file.
    Remove,
}

/// A recording did not start because the snapshot of the shard does not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLarge {
    /// The size of the snapshot, in bytes.
    pub shard: u64,
    /// The available space, in bytes.
    pub room: u64,
}

/// Sends one shard's recording to its writer thread.
#[derive(Debug)]
pub struct RecordingWriter {
    /// `None` once the recording has ended.
    sender: Option<mpsc::Sender<Command>>,
    progress: Arc<Progress>,
    writer: Option<JoinHandle<()>>,
    /// The size limit of one file.
    file_bytes: u64,
    /// The space left in the current file.
    left: u64,
    /// Bytes that may wait for the disk.
    queue: usize,
    ring: bool,
    /// A snapshot of the shard is due. Later inputs are recorded after it.
    snapshot_due: bool,
    /// Receives the outcome of the first snapshot.
    began: Option<oneshot::Sender<Result<(), TooLarge>>>,
    time: Option<Duration>,
    until: Option<Mono>,
    /// Which payloads are recorded.
    pub payloads: Payloads,
}

impl RecordingWriter {
    /// Opens the first file of a recording that may use `max_bytes`.
    ///
    /// # Errors
    /// The file or the writer thread cannot be created.
    pub fn begin(
        shard_files: ShardFiles,
        max_bytes: u64,
        options: RecordingOptions,
    ) -> io::Result<RecordingWriter> {
        let (path, file) = shard_files.create()?;
        let (sender, commands) = mpsc::channel();
        let progress = Arc::new(Progress {
            shard: shard_files.shard,
            file: Mutex::new(Some(path)),
            queued: AtomicUsize::new(0),
            failed: AtomicBool::new(false),
        });
        let for_thread = Arc::clone(&progress);
        let writer = std::thread::Builder::new().name("mast-record".into()).spawn(move || {
            if let Err(error) = write_all(file, &shard_files, &commands, &for_thread) {
                for_thread.failed.store(true, Ordering::Relaxed);
                let file = for_thread.file().unwrap_or_default();
                mast_base::error!(file = %file.display(), %error, "recording stopped; the broker keeps running");
            }
            for_thread.set_file(None);
        })?;
        let file_bytes =
            if options.ring { max_bytes / SEGMENTS } else { max_bytes }.saturating_sub(RESERVED_BYTES);
        Ok(RecordingWriter {
            sender: Some(sender),
            progress,
            writer: Some(writer),
            file_bytes,
            left: file_bytes,
            queue: MAX_QUEUED_BYTES,
            ring: options.ring,
            snapshot_due: false,
            began: None,
            time: options.time,
            until: None,
            payloads: options.payloads,
        })
    }

    /// Starts the recording with a snapshot, for a shard that is already running. `began` receives the outcome.
    #[must_use]
    pub fn with_snapshot(mut self, began: oneshot::Sender<Result<(), TooLarge>>) -> RecordingWriter {
        (self.snapshot_due, self.began) = (true, Some(began));
        self
    }

    /// Abandons the recording and deletes its file.
    pub fn discard(mut self) {
        self.send(Command::Remove);
    }

    /// The recording's shared state.
    #[must_use]
    pub fn progress(&self) -> Arc<Progress> {
        Arc::clone(&self.progress)
    }

    fn file(&self) -> String {
        self.progress.file().unwrap_or_default().display().to_string()
    }

    /// Writes a snapshot of the shard if one is due. It is postponed while the shard has pending effects.
    pub fn snapshot_if_due(&mut self, now: Now, shard: &mut Recorded) {
        if !self.snapshot_due {
            return;
        }
        let Ok(last) = shard.begin_recording(now, self.payloads) else { return };
        self.snapshot_due = false;
        if let Some(last) = last {
            self.send(Command::Block(last));
            self.send(Command::Next);
        }
        let snapshot = shard.recorder().map(|recorder| recorder.take()).unwrap_or_default();
        let size = (HEAD + snapshot.len()) as u64;
        // If a snapshot nearly filled a file of a ring, the ring would write snapshots constantly.
        let room = if self.ring { self.file_bytes / 2 } else { self.file_bytes };
        let fits = size <= room;
        if !fits {
            mast_base::warn!(
                file = self.file(),
                size,
                room,
                "recording stopped: the shard's state does not fit; raise the recording's size limit"
            );
            // The recording never started, so its final step is not written.
            drop(shard.end_recording(End::Full));
            self.send(Command::Remove);
            self.sender = None;
        } else {
            self.left = self.file_bytes - size;
            self.queue = MAX_QUEUED_BYTES + snapshot.len();
            self.send(Command::Block(snapshot));
            self.until = self.until.or_else(|| self.time.map(|time| now.mono.after(time)));
        }
        if let Some(began) = self.began.take() {
            // The requester may have stopped waiting.
            began.send(if fits { Ok(()) } else { Err(TooLarge { shard: size, room }) }).unwrap_or_default();
        }
    }

    /// Sends the recorded bytes to the writer thread once they fill a block, or immediately if `all` is set.
    pub fn take_from(&mut self, shard: &mut Recorded, all: bool) {
        let Some(recorder) = shard.recorder() else { return };
        let waiting = recorder.waiting();
        if waiting == 0 || (waiting < BLOCK_BYTES && !all) {
            return;
        }
        let size = (HEAD + waiting) as u64;
        let why = if self.progress.failed.load(Ordering::Relaxed) {
            // The writer thread has already logged the cause.
            End::Slow
        } else if size > self.left && !self.ring {
            mast_base::warn!(
                file = self.file(),
                "the recording is full and has stopped; the broker keeps running; raise \
                 record.max_bytes to record more"
            );
            End::Full
        } else if self.progress.queued.load(Ordering::Relaxed) + waiting > self.queue {
            mast_base::warn!(
                file = self.file(),
                "recording stopped: the disk is too slow; the broker keeps running"
            );
            End::Slow
        } else {
            self.snapshot_due |= size > self.left;
            self.left = self.left.saturating_sub(size);
            let block = recorder.take();
            self.send(Command::Block(block));
            return;
        };
        let last = shard.cut_recording(why);
        self.send(Command::Block(last.unwrap_or_default()));
        self.sender = None;
    }

    /// Whether the recording's duration has passed.
    #[must_use]
    pub fn is_over(&self, now: Now) -> bool {
        self.until.is_some_and(|until| until <= now.mono)
    }

    /// Ends the recording. The writer thread writes the rest in the background.
    pub fn end(&mut self, shard: &mut Recorded, why: Option<End>) {
        self.take_from(shard, true);
        if let Some(last) = why.and_then(|why| shard.end_recording(why)) {
            self.send(Command::Block(last));
        }
        self.sender = None;
    }

    /// Ends the recording and blocks until it is written. Use it only for a shard that has stopped.
    pub fn finish(&mut self, shard: &mut Recorded, why: Option<End>) {
        self.end(shard, why);
        if let Some(writer) = self.writer.take()
            && writer.join().is_err()
        {
            mast_base::error!("the thread that writes the recording panicked");
        }
    }

    fn send(&mut self, command: Command) {
        if let Command::Block(block) = &command {
            self.progress.queued.fetch_add(block.len(), Ordering::Relaxed);
        }
        // Sending fails only if the writer thread has failed, which it has logged.
        if self.sender.as_ref().is_some_and(|sender| sender.send(command).is_err()) {
            self.sender = None;
        }
    }
}

fn write_all(
    mut file: File,
    shard_files: &ShardFiles,
    commands: &mpsc::Receiver<Command>,
    progress: &Progress,
) -> io::Result<()> {
    let mut files: VecDeque<PathBuf> = progress.file().into_iter().collect();
    for command in commands {
        match command {
            Command::Block(block) => {
                write_block(&mut file, &block)?;
                progress.queued.fetch_sub(block.len(), Ordering::Relaxed);
            }
            Command::Next => {
                if files.len() as u64 >= SEGMENTS
                    && let Some(oldest) = files.pop_front()
                {
                    remove(&oldest)?;
                }
                let (path, next) = shard_files.create()?;
                file = next;
                files.push_back(path.clone());
                progress.set_file(Some(path));
            }
            Command::Remove => {
                if let Some(last) = files.pop_back() {
                    remove(&last)?;
                }
            }
        }
    }
    Ok(())
}

/// Removes a file, unless an operator has already moved it away.
fn remove(file: &std::path::Path) -> io::Result<()> {
    match std::fs::remove_file(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
