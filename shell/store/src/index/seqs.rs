//! A topic's ascending list of message sequences. The newest are in an ordinary queue. Whenever that has a page's
//! worth, they move to a page (`Older`), which can be evicted to disk. `Seqs` reads both parts as one list.

use super::pages::{PageId, Pages};
use std::collections::VecDeque;

/// Each topic keeps room for this many sequences in memory, and each page about 24 bytes. Neither can be evicted.
pub(super) const PER_PAGE: usize = 32;

pub(super) type SeqPages = Pages<{ 8 * PER_PAGE }>;

fn seq_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes.as_chunks().0[at])
}

/// Ascending sequences in whole pages, of which the first may be partly removed.
#[derive(Debug, Default)]
pub(super) struct Older {
    /// The pages, each with its last sequence.
    pages: VecDeque<(u64, PageId)>,
    /// Sequences that were removed from the first page.
    removed: usize,
    /// A lower bound on the sequences, which usually saves trimming from reading a page.
    least: u64,
}

impl Older {
    /// Moves [`PER_PAGE`] sequences from the front of `newer`.
    pub fn take_page(&mut self, pages: &mut SeqPages, newer: &mut VecDeque<u64>) {
        let page = pages.allocate();
        self.pages.push_back((newer[PER_PAGE - 1], page));
        pages.write(page, |bytes| {
            bytes
                .as_chunks_mut()
                .0
                .iter_mut()
                .zip(newer.drain(..PER_PAGE))
                .for_each(|(to, seq)| *to = seq.to_le_bytes());
        });
    }

    pub fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// Removes the first sequence if it is not above `floor`.
    pub fn pop(&mut self, pages: &mut SeqPages, floor: u64) -> Option<u64> {
        let (_, page) = *self.pages.front()?;
        if self.least > floor {
            return None;
        }
        self.least = pages.read(page, |bytes| seq_at(bytes, self.removed))?;
        if self.least > floor {
            return None;
        }
        self.removed = (self.removed + 1) % PER_PAGE;
        if self.removed == 0 {
            self.pages.pop_front();
            pages.free(page);
        }
        Some(self.least)
    }
}

/// A list of ascending sequences, for reading by position.
#[derive(Clone, Copy)]
pub(super) struct Seqs<'a> {
    pub older: Option<(&'a Older, &'a SeqPages)>,
    pub newer: &'a VecDeque<u64>,
}

impl Seqs<'_> {
    fn older_len(&self) -> usize {
        self.older.map_or(0, |(older, _)| older.pages.len() * PER_PAGE)
    }

    /// The position of the first sequence above `seq`.
    pub fn first_above(&self, seq: u64) -> usize {
        if let Some((older, pages)) = self.older {
            let number = older.pages.partition_point(|(last, _)| *last <= seq);
            if let Some((_, page)) = older.pages.get(number) {
                let above =
                    |bytes: &[u8]| bytes.as_chunks().0.partition_point(|raw| u64::from_le_bytes(*raw) <= seq);
                return (number * PER_PAGE + pages.read(*page, |bytes| above(bytes)).unwrap_or(0))
                    .max(older.removed);
            }
        }
        self.older_len() + self.newer.partition_point(|listed| *listed <= seq)
    }

    pub fn get(&self, at: usize) -> Option<u64> {
        match self.older {
            Some((older, pages)) if at < self.older_len() => {
                pages.read(older.pages[at / PER_PAGE].1, |bytes| seq_at(bytes, at % PER_PAGE))
            }
            Some(_) | None => self.newer.get(at - self.older_len()).copied(),
        }
    }
}
