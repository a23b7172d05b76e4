//! From a shard to its files, on a thread of its own: the shard never waits for the disk. Where the disk does not keep up,
//! or the recording is full, it ends, and the broker goes on.

use crate::recording::file::{HEAD, write_block};
use crate::recording::shelf::{Place, SEGMENTS, Wanted};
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

/// Recorded bytes that make a block.
const BLOCK: usize = 64 * 1024;
/// Bytes of one shard that wait for the disk, besides the shard itself; beyond, it does not keep up.
const QUEUE: usize = 32 * 1024 * 1024;
/// Room for a file's beginning, and for the step that ends a recording.
const ENDS: u64 = 64 + 2 * HEAD as u64 + 64;

/// What is seen of a recording from outside its shard.
#[derive(Debug)]
pub struct Progress {
    /// Whose.
    pub shard: ShardIx,
    /// The file that is written; `None`: the recording has ended.
    file: Mutex<Option<PathBuf>>,
    queued: AtomicUsize,
    failed: AtomicBool,
}

impl Progress {
    /// The file that is written; `None`: the recording has ended.
    #[must_use]
    pub fn file(&self) -> Option<PathBuf> {
        self.file.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_file(&self, file: Option<PathBuf>) {
        *self.file.lock().unwrap_or_else(PoisonError::into_inner) = file;
    }
}

/// For the thread that writes.
enum Item {
    Block(Vec<u8>),
    /// What follows belongs into a new file.
    Next,
    /// Nothing came of it.
    Remove,
}

/// Why a recording did not begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLarge {
    /// What the shard holds takes so many bytes.
    pub shard: u64,
    /// ... and there are so many.
    pub room: u64,
}

/// The way of one shard's recording to its files.
#[derive(Debug)]
pub struct Tape {
    /// `None`: the recording has ended.
    to: Option<mpsc::Sender<Item>>,
    progress: Arc<Progress>,
    writer: Option<JoinHandle<()>>,
    /// Bytes of a file.
    each: u64,
    /// Bytes that the file may still grow by.
    left: u64,
    /// Bytes that may wait for the disk.
    queue: usize,
    ring: bool,
    /// The shard is to be written down as it is, and what follows goes behind that.
    due: bool,
    /// Hears whether that was done.
    began: Option<oneshot::Sender<Result<(), TooLarge>>>,
    time: Option<Duration>,
    until: Option<Mono>,
    /// Whose payloads are recorded.
    pub payloads: Payloads,
}

impl Tape {
    /// Opens the first file of a recording that may take `max_bytes`.
    ///
    /// # Errors
    /// Those of the file.
    pub fn begin(place: Place, max_bytes: u64, wanted: Wanted) -> io::Result<Tape> {
        let (path, file) = place.create()?;
        let (to, items) = mpsc::channel();
        let progress = Arc::new(Progress {
            shard: place.shard,
            file: Mutex::new(Some(path)),
            queued: AtomicUsize::new(0),
            failed: AtomicBool::new(false),
        });
        let for_thread = Arc::clone(&progress);
        let writer = std::thread::Builder::new().name("mast-record".into()).spawn(move || {
            if let Err(error) = write_all(file, &place, &items, &for_thread) {
                for_thread.failed.store(true, Ordering::Relaxed);
                let file = for_thread.file().unwrap_or_default();
                tracing::error!(file = %file.display(), %error, "recording stopped; the broker keeps running");
            }
            for_thread.set_file(None);
        })?;
        let each = if wanted.ring { max_bytes / SEGMENTS } else { max_bytes }.saturating_sub(ENDS);
        Ok(Tape {
            to: Some(to),
            progress,
            writer: Some(writer),
            each,
            left: each,
            queue: QUEUE,
            ring: wanted.ring,
            due: false,
            began: None,
            time: wanted.time,
            until: None,
            payloads: wanted.payloads,
        })
    }

    /// For a shard that has lived already: it is written down as it is, first of all. `began` hears of it.
    #[must_use]
    pub fn amid(mut self, began: oneshot::Sender<Result<(), TooLarge>>) -> Tape {
        (self.due, self.began) = (true, Some(began));
        self
    }

    /// Nothing is to come of it.
    pub fn discard(mut self) {
        self.send(Item::Remove);
    }

    /// What is seen of it from outside.
    #[must_use]
    pub fn progress(&self) -> Arc<Progress> {
        Arc::clone(&self.progress)
    }

    fn file(&self) -> String {
        self.progress.file().unwrap_or_default().display().to_string()
    }

    /// Writes the shard down if that is due. It waits while the shard has effects to give out.
    pub fn write_down(&mut self, now: Now, shard: &mut Recorded) {
        if !self.due {
            return;
        }
        let Ok(last) = shard.begin_recording(now, self.payloads) else { return };
        self.due = false;
        if let Some(last) = last {
            self.send(Item::Block(last));
            self.send(Item::Next);
        }
        let moment = shard.recorder().map(|recorder| recorder.take()).unwrap_or_default();
        let size = (HEAD + moment.len()) as u64;
        // A ring whose files are hardly more than the shard itself would write that all the time.
        let room = if self.ring { self.each / 2 } else { self.each };
        let fits = size <= room;
        if !fits {
            tracing::warn!(
                file = self.file(),
                size,
                room,
                "recording stopped: the shard's state does not fit; raise the recording's size limit"
            );
            // The end of a recording that never began says nothing.
            drop(shard.end_recording(End::Full));
            self.send(Item::Remove);
            self.to = None;
        } else {
            self.left = self.each - size;
            self.queue = QUEUE + moment.len();
            self.send(Item::Block(moment));
            self.until = self.until.or_else(|| self.time.map(|time| now.mono.after(time)));
        }
        if let Some(began) = self.began.take() {
            // Whoever asked for it may have gone.
            began.send(if fits { Ok(()) } else { Err(TooLarge { shard: size, room }) }).unwrap_or_default();
        }
    }

    /// Takes what was recorded, once it is worth a block, or `all` there is.
    pub fn take_from(&mut self, shard: &mut Recorded, all: bool) {
        let Some(recorder) = shard.recorder() else { return };
        let waiting = recorder.waiting();
        if waiting == 0 || (waiting < BLOCK && !all) {
            return;
        }
        let size = (HEAD + waiting) as u64;
        let why = if self.progress.failed.load(Ordering::Relaxed) {
            // Its thread has told why.
            End::Slow
        } else if size > self.left && !self.ring {
            tracing::warn!(
                file = self.file(),
                "the recording is full and has stopped; the broker keeps running; raise \
                 record.max_bytes to record more"
            );
            End::Full
        } else if self.progress.queued.load(Ordering::Relaxed) + waiting > self.queue {
            tracing::warn!(
                file = self.file(),
                "recording stopped: the disk is too slow; the broker keeps running"
            );
            End::Slow
        } else {
            self.due |= size > self.left;
            self.left = self.left.saturating_sub(size);
            let block = recorder.take();
            self.send(Item::Block(block));
            return;
        };
        let last = shard.cut_recording(why);
        self.send(Item::Block(last.unwrap_or_default()));
        self.to = None;
    }

    /// Whether its time is over.
    #[must_use]
    pub fn is_over(&self, now: Now) -> bool {
        self.until.is_some_and(|until| until <= now.mono)
    }

    /// Ends the recording; what is left of it is written meanwhile.
    pub fn end(&mut self, shard: &mut Recorded, why: Option<End>) {
        self.take_from(shard, true);
        if let Some(last) = why.and_then(|why| shard.end_recording(why)) {
            self.send(Item::Block(last));
        }
        self.to = None;
    }

    /// Ends the recording and waits until it is written: for a shard that has nothing more to do.
    pub fn finish(&mut self, shard: &mut Recorded, why: Option<End>) {
        self.end(shard, why);
        if let Some(writer) = self.writer.take()
            && writer.join().is_err()
        {
            tracing::error!("the thread that writes the recording panicked");
        }
    }

    fn send(&mut self, item: Item) {
        if let Item::Block(block) = &item {
            self.progress.queued.fetch_add(block.len(), Ordering::Relaxed);
        }
        // Without a receiver the thread has failed, and said so.
        if self.to.as_ref().is_some_and(|to| to.send(item).is_err()) {
            self.to = None;
        }
    }
}

fn write_all(
    mut file: File,
    place: &Place,
    items: &mpsc::Receiver<Item>,
    progress: &Progress,
) -> io::Result<()> {
    let mut files: VecDeque<PathBuf> = progress.file().into_iter().collect();
    for item in items {
        match item {
            Item::Block(block) => {
                write_block(&mut file, &block)?;
                progress.queued.fetch_sub(block.len(), Ordering::Relaxed);
            }
            Item::Next => {
                if files.len() as u64 >= SEGMENTS
                    && let Some(oldest) = files.pop_front()
                {
                    remove(&oldest)?;
                }
                let (path, next) = place.create()?;
                file = next;
                files.push_back(path.clone());
                progress.set_file(Some(path));
            }
            Item::Remove => {
                if let Some(last) = files.pop_back() {
                    remove(&last)?;
                }
            }
        }
    }
    Ok(())
}

/// Somebody may have moved it away.
fn remove(file: &std::path::Path) -> io::Result<()> {
    match std::fs::remove_file(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
