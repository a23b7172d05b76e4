//! Ends a loop of bridges. A message that keeps being forwarded gets a User Property, and is not forwarded again if it returns
//! with that. Other messages stay as they are.

use super::echoes::fingerprint;
use crate::codec::{Props, Publish};
use crate::time::Mono;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

pub(super) const PROPERTY: &str = "mast-loop";
pub(super) const RETURNED: &str =
    "it has returned through a loop of bridges; bridge each topic from one side only";

/// The repeats are counted in this many slots, of which a message's fingerprint selects one.
const SLOTS: usize = 64;
const MAX_REPEATS: u8 = 8;
/// A message that takes longer for a round is not counted as a repeat.
const MAX_ROUND_MS: u64 = 2000;

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    fingerprint: u64,
    repeats: u8,
    seen_at: Mono,
}

#[derive(Debug)]
pub(super) struct Loops {
    /// The property's value, which is different for each connection.
    mark: String,
    slots: Vec<Slot>,
    /// A marked message has returned, so all are marked.
    is_proven: bool,
}

impl Loops {
    pub fn new(client_id: &str, now: Mono) -> Loops {
        let mark = format!("{:016x}", fingerprint(client_id, &now.0.to_le_bytes()));
        Loops { mark, slots: alloc::vec![Slot::default(); SLOTS], is_proven: false }
    }

    pub fn has_returned(&mut self, props: Props<'_>) -> bool {
        let has_returned =
            props.user_properties().any(|(name, value)| name == PROPERTY && value == self.mark);
        self.is_proven |= has_returned;
        has_returned
    }

    /// Counts a message that is about to be sent. Returns the mark if it needs one.
    pub fn mark_for(&mut self, now: Mono, publish: &Publish<'_>) -> Option<&str> {
        let fingerprint = fingerprint(publish.topic, publish.payload);
        let slot = &mut self.slots[fingerprint as usize % SLOTS];
        if now > slot.seen_at.after_millis(MAX_ROUND_MS) {
            *slot = Slot { fingerprint, repeats: 0, seen_at: now };
        } else if slot.fingerprint == fingerprint {
            // Another message cannot take the slot while this one circles.
            slot.repeats = (slot.repeats + 1) % (MAX_REPEATS + 1);
            slot.seen_at = now;
        }
        let is_suspect = slot.fingerprint == fingerprint && slot.repeats == MAX_REPEATS;
        (self.is_proven || is_suspect).then_some(&self.mark)
    }
}
