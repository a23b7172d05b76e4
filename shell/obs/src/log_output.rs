//! Writes log lines to standard error. If its reader stalls, a broker drops and counts lines instead of waiting.

use mast_base::sync::lock;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::io::{self, Write};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// A pipe that is ready for writing takes this much without blocking.
const CHUNK_BYTES: usize = 4096;
/// How long a line waits for a full pipe.
const TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
/// After a wait, lines do not wait again for this long, or a slow reader would slow the clients down.
const WAIT_INTERVAL: Duration = Duration::from_secs(5);

static MAY_DROP: AtomicBool = AtomicBool::new(false);
static DROPPED: AtomicU64 = AtomicU64::new(0);
static OUTPUT: Mutex<Output> = Mutex::new(Output { waited_at: None, is_inside_line: false });

struct Output {
    waited_at: Option<Instant>,
    /// The end of the last line was dropped.
    is_inside_line: bool,
}

fn is_writable(timeout: &Timespec) -> bool {
    let stderr = io::stderr();
    // After an error, the write reports it.
    poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(timeout)) != Ok(0)
}

impl Output {
    fn has_room(&mut self) -> bool {
        if is_writable(&Timespec::default()) {
            return true;
        }
        if self.waited_at.is_some_and(|time| time.elapsed() < WAIT_INTERVAL) {
            return false;
        }
        self.waited_at = Some(Instant::now());
        is_writable(&TIMEOUT)
    }

    /// Returns false if the rest of the text was dropped.
    fn write(&mut self, text: &[u8]) -> io::Result<bool> {
        for chunk in text.chunks(CHUNK_BYTES) {
            if !self.has_room() {
                return Ok(false);
            }
            io::stderr().write_all(chunk)?;
            self.is_inside_line = !chunk.ends_with(b"\n");
        }
        Ok(true)
    }
}

/// From now on, the process does not wait for the reader of its log.
pub fn drop_lines_if_stalled() {
    MAY_DROP.store(true, Ordering::Relaxed);
}

pub(crate) fn dropped_lines() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

/// `line` ends with a line break.
pub(crate) fn write_line(line: &[u8]) -> io::Result<()> {
    if !MAY_DROP.load(Ordering::Relaxed) {
        return io::stderr().write_all(line);
    }
    let mut output = lock(&OUTPUT);
    let starts_line = !output.is_inside_line || output.write(b"\n")?;
    if !(starts_line && output.write(line)?) {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}
