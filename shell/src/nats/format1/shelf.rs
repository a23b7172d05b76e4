//! Scans between two reads. A reader that has a long way to go comes again at once for the next page, and beginning anew costs
//! the servers more than the page itself.

use super::scan::Scan;
use mast_core::store::port::LogRead;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// Bytes of messages in all of them, at most.
const BYTES: usize = 32 << 20;
/// Scans, at most.
const COUNT: usize = 256;
/// Whoever has not come back by then does not.
const WAITS: Duration = Duration::from_secs(10);

/// Scans that wait, the oldest first, with what each takes.
#[derive(Debug, Default)]
pub struct Shelf {
    scans: VecDeque<(Instant, usize, Scan)>,
    bytes: usize,
}

impl Shelf {
    /// The scan that stands where `read` begins.
    pub fn take(&mut self, read: &LogRead) -> Option<Scan> {
        let at = self.scans.iter().position(|(_, _, scan)| scan.is_before(read))?;
        let (_, bytes, scan) = self.scans.remove(at)?;
        self.bytes -= bytes;
        Some(scan)
    }

    /// Keeps a scan for its reader's next question.
    pub fn put(&mut self, scan: Scan) {
        let bytes = scan.bytes();
        self.bytes += bytes;
        self.scans.push_back((Instant::now(), bytes, scan));
        self.tidy();
    }

    /// Lets go of what is too old or too much.
    pub fn tidy(&mut self) {
        let is_due = |shelf: &Shelf| {
            let old = shelf.scans.front().is_some_and(|(since, ..)| since.elapsed() > WAITS);
            old || shelf.bytes > BYTES || shelf.scans.len() > COUNT
        };
        while is_due(self) {
            let Some((_, bytes, _)) = self.scans.pop_front() else { return };
            self.bytes -= bytes;
        }
    }
}
