//! A member that moves keeps the QoS 2 messages that it has started, and the leader learns only at its next check that they are
//! complete. A rewind must therefore repeat them, although they still hold their keys.

use crate::store::position::Seq;
use alloc::collections::BTreeSet;

/// The messages that members held at the latest rewind, and that the group has yet to read again.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct RewoundHolds {
    unread: BTreeSet<Seq>,
}

crate::field::fields! { RewoundHolds { unread } }

impl RewoundHolds {
    pub(super) fn new(held: impl Iterator<Item = Seq>) -> RewoundHolds {
        RewoundHolds { unread: held.collect() }
    }

    pub(super) fn contains(&self, seq: Seq) -> bool {
        self.unread.contains(&seq)
    }

    /// From now on, a member that holds this message may hold its repeat.
    pub(super) fn note_read(&mut self, seq: Seq) {
        self.unread.remove(&seq);
    }
}
