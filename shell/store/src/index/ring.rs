//! A cache of the newest messages, so that reads near the head of the log do not touch the disk.

use mast_core::message::Message;
use std::collections::VecDeque;
use std::sync::Arc;

/// Approximate memory overhead of a cached message in bytes: its two allocations and its ring entry.
const OVERHEAD: usize = 144;

/// A bounded ring of messages in sequence order.
#[derive(Debug)]
pub struct TailRing {
    entries: VecDeque<(u64, Arc<Message>)>,
    bytes: usize,
    limit: usize,
}

impl TailRing {
    pub(crate) fn clear(&mut self) {
        *self = TailRing::new(self.limit);
    }

    /// A ring of at most `limit` bytes.
    #[must_use]
    pub fn new(limit: usize) -> TailRing {
        TailRing { entries: VecDeque::new(), bytes: 0, limit }
    }

    /// Adds the newest message, and evicts the oldest ones beyond the limit.
    pub fn push(&mut self, seq: u64, message: Arc<Message>) {
        self.bytes += message.stored_size() + OVERHEAD;
        self.entries.push_back((seq, message));
        while self.bytes > self.limit {
            let Some((_, old)) = self.entries.pop_front() else { break };
            self.bytes -= old.stored_size() + OVERHEAD;
        }
        debug_assert_eq!(self.bytes == 0, self.entries.is_empty(), "only cached messages are counted");
    }

    /// The message with sequence `seq`, if it is still here.
    #[must_use]
    pub fn get(&self, seq: u64) -> Option<Arc<Message>> {
        if seq < self.entries.front()?.0 {
            return None;
        }
        let ix = self.entries.binary_search_by_key(&seq, |e| e.0).ok()?;
        Some(self.entries[ix].1.clone())
    }

    /// Bytes held.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
