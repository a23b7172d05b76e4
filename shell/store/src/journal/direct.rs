//! Writes staged groups with a [`DirectWriter`]. Such a write covers whole blocks, so it repeats the beginning of the last one.

use super::Journal;
use crate::files::{BLOCK, DirectWriter, MAX_DIRECT_BYTES};
use crate::segment::name;
use crate::stats::{Stopwatch, add};
use std::io;
use std::os::fd::OwnedFd;

pub(super) struct Direct {
    writer: Box<dyn DirectWriter>,
    /// The segment that `writer` has open, or 0.
    segment: u64,
    /// The bytes of the journal's last block, if `tail_end` is the end of the journal.
    tail: Vec<u8>,
    /// A segment's number and an offset.
    tail_end: (u64, u64),
    /// The last write was direct, so its block is not in the page cache.
    is_tail_uncached: bool,
    /// Measures the running write.
    running: Option<Stopwatch>,
}

impl Direct {
    pub fn new(writer: Box<dyn DirectWriter>) -> Direct {
        Direct {
            writer,
            segment: 0,
            tail: Vec::new(),
            tail_end: (0, 0),
            is_tail_uncached: false,
            running: None,
        }
    }

    /// The whole blocks that add `staged` to the journal.
    fn blocks_with(&self, staged: &[u8]) -> Vec<u8> {
        let len = (self.tail.len() + staged.len()).next_multiple_of(BLOCK);
        let mut blocks = Vec::with_capacity(len);
        blocks.extend_from_slice(&self.tail);
        blocks.extend_from_slice(staged);
        blocks.resize(len, 0);
        blocks
    }
}

impl Journal {
    /// Allows direct writes, if the files offer them.
    pub(crate) fn enable_direct(&mut self) {
        self.direct = self.files.direct_writer().map(Direct::new);
    }

    pub(crate) fn disable_direct(&mut self) {
        self.direct = None;
    }

    pub(crate) fn direct_completions(&self) -> Option<OwnedFd> {
        self.direct.as_ref()?.writer.completions()
    }

    /// Opens a new active segment for direct writes, or gives them up.
    pub(crate) fn prepare_direct(&mut self) {
        let Some(direct) = self.direct.as_mut().filter(|direct| direct.segment != self.active.id) else {
            return;
        };
        direct.segment = self.active.id;
        if direct.writer.open(&name(self.active.id)).is_err() {
            self.direct = None;
        }
    }

    /// The state for direct writes, if it knows the last block and `bytes` more fit into whole blocks of the segment.
    fn direct_for(&self, bytes: usize) -> Option<&Direct> {
        let fits = (self.active.end + bytes as u64).next_multiple_of(BLOCK as u64) <= self.active.bytes;
        self.direct.as_ref().filter(|direct| fits && direct.tail_end == (self.active.id, self.active.end))
    }

    /// Whether a direct write of `bytes` can start. It syncs only its own blocks, so all earlier ones must be synced.
    pub(crate) fn can_write_directly(&self, bytes: usize) -> bool {
        !self.failed
            && self.active.synced_end == self.active.end
            && self.direct_for(bytes).is_some_and(|direct| {
                direct.segment == self.active.id
                    && direct.running.is_none()
                    && direct.tail.len() + bytes <= MAX_DIRECT_BYTES
            })
    }

    pub(crate) fn was_last_write_direct(&self) -> bool {
        self.direct.as_ref().is_some_and(|direct| direct.is_tail_uncached)
    }

    /// Starts writing the staged groups. Returns false if they need [`Journal::write`].
    pub(crate) fn start_direct(&mut self) -> bool {
        let is_possible = self.can_write_directly(self.buf.len());
        let Some(direct) = self.direct.as_mut().filter(|_| is_possible) else { return false };
        let offset = self.active.end - direct.tail.len() as u64;
        direct.running = Some(Stopwatch::start());
        if direct.writer.start(&direct.blocks_with(&self.buf), offset).is_err() {
            self.direct = None;
        }
        self.direct.is_some()
    }

    /// Ends the running direct write, unless that needs waiting and `wait` is false. After success nothing is staged any more.
    /// If the system has refused the write, the groups stay staged for [`Journal::write`]. An error is like one of that.
    pub(crate) fn end_direct(&mut self, wait: bool) -> Option<io::Result<()>> {
        let Some(direct) = self.direct.as_mut().filter(|direct| direct.running.is_some()) else {
            return Some(Ok(()));
        };
        let result = if wait { direct.writer.wait() } else { direct.writer.poll()? };
        let micros = direct.running.take().map_or(0, |watch| watch.micros());
        match result {
            Ok(()) => {
                let counters = &self.shared.counters;
                add(&counters.batches, 1);
                add(&counters.journal_bytes, self.buf.len() as u64);
                counters.synced(micros);
                add(&self.shared.direct_writes, 1);
                self.note_written(true);
                self.active.end += self.buf.len() as u64;
                self.active.synced_end = self.active.end;
                self.buf.clear();
            }
            Err(error) if error.kind() == io::ErrorKind::Unsupported => self.direct = None,
            Err(error) => {
                self.failed = true;
                return Some(Err(error));
            }
        }
        Some(Ok(()))
    }

    /// Writes the staged groups to the page cache.
    pub(super) fn write_staged(&mut self) -> io::Result<()> {
        match self.direct_for(self.buf.len()).filter(|direct| direct.is_tail_uncached) {
            // A write to a part of the block would have to read it from the disk first.
            Some(direct) => {
                let offset = self.active.end - direct.tail.len() as u64;
                self.active.file.write_at(&direct.blocks_with(&self.buf), offset)?;
            }
            None => self.active.file.write_at(&self.buf, self.active.end)?,
        }
        self.note_written(false);
        Ok(())
    }

    /// Keeps the last block of the staged groups, which have been written at the end of the journal.
    fn note_written(&mut self, was_direct: bool) {
        let Some(direct) = &mut self.direct else { return };
        let end = self.active.end + self.buf.len() as u64;
        match self.buf.len().checked_sub(end as usize % BLOCK) {
            Some(start) => self.buf[start..].clone_into(&mut direct.tail),
            None if direct.tail_end == (self.active.id, self.active.end) => {
                direct.tail.extend_from_slice(&self.buf)
            }
            None => return,
        }
        direct.tail_end = (self.active.id, end);
        direct.is_tail_uncached = was_direct;
    }
}
