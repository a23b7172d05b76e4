//! Keeps a dropped message from arriving after a later one.
//!
//! After a crash, a session reads the log from its stored cursor, and its permissions or limits may then admit
//! a message that it had dropped. QoS 1 deliveries that could overtake such a message therefore wait for a cursor write, as
//! those at QoS 2 always do. A denial covers a whole topic, so nothing waits for it until the permissions change.

use crate::session::Session;

/// A message was denied under the current permissions.
const DENIED: u8 = 1;
/// Deliveries wait for the next cursor write.
const NEXT_WRITE: u8 = 2;
/// Deliveries wait until the latest cursor write has ended.
const LATEST_WRITE: u8 = 4;

/// The flags share a byte, because every persistent session has them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DropBarrier(u8);

crate::field::newtypes!(DropBarrier);

impl DropBarrier {
    pub const NONE: DropBarrier = DropBarrier(0);

    pub const fn needs_write(self) -> bool {
        self.0 & NEXT_WRITE != 0
    }

    pub const fn is_closed(self, is_writing: bool) -> bool {
        self.needs_write() || self.0 & LATEST_WRITE != 0 && is_writing
    }

    pub const fn begin_write(&mut self) {
        let awaited = if self.needs_write() { LATEST_WRITE } else { 0 };
        self.0 = (self.0 & DENIED) | awaited;
    }
}

impl Session {
    /// Records that the permissions denied a message that the stored cursor may not have passed.
    pub fn note_denied(&mut self) {
        if self.is_persistent() {
            self.stored_mut().barrier_mut().0 |= DENIED;
        }
    }

    /// Records that a logged message exceeded the client's Maximum Packet Size or the offline limits.
    pub fn note_over_limit(&mut self) {
        if self.is_persistent() {
            self.stored_mut().barrier_mut().0 |= NEXT_WRITE;
        }
    }

    /// Whether new permissions would make deliveries wait.
    pub fn has_noted_denial(&self) -> bool {
        self.stored().barrier().0 & DENIED != 0
    }

    pub fn note_new_permissions(&mut self) {
        if self.is_persistent() {
            let barrier = self.stored_mut().barrier_mut();
            if barrier.0 & DENIED != 0 {
                barrier.0 = NEXT_WRITE;
            }
        }
    }
}
