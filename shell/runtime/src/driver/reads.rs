//! Paces a shard's reads of backlogs on a single node. Each page stays in memory until its client has taken it, so when many clients return at
//! once, memory pressure has to be able to stop further pages.

use mast_core::ids::OpId;
use mast_core::store::read::Read;
use mast_core::time::Mono;
use std::collections::VecDeque;

/// Pages that the store may be reading for one shard.
const MAX_RUNNING: usize = 4;
/// Under pressure, deliveries continue with one small page at this interval.
const TRICKLE_MICROS: u64 = 10_000;
const TRICKLE_MESSAGES: u32 = 16;

#[derive(Default)]
pub(super) struct PageReads {
    waiting: VecDeque<(OpId, Read)>,
    running: Vec<OpId>,
    next_trickle: Mono,
}

impl PageReads {
    pub fn push(&mut self, op: OpId, read: Read) {
        self.waiting.push_back((op, read));
    }

    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Notes that a read has ended. Reads that were not started here are ignored.
    pub fn finished(&mut self, op: OpId) {
        self.running.retain(|running| *running != op);
    }

    /// The next read that may start.
    pub fn start(&mut self, now: Mono, pressure: bool) -> Option<(OpId, Read)> {
        if self.running.len() >= MAX_RUNNING || pressure && now < self.next_trickle {
            return None;
        }
        let (op, mut read) = self.waiting.pop_front()?;
        if pressure {
            self.next_trickle = now.after_micros(TRICKLE_MICROS);
            if let Read::Log { read, .. } = &mut read {
                read.max_entries = read.max_entries.min(TRICKLE_MESSAGES);
            }
        }
        self.running.push(op);
        Some((op, read))
    }
}
