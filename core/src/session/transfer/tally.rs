//! Summarizes who is owed which messages, so that a restored store can be compared with its backup.

use crate::ids::SessionUid;
use crate::message::Message;
use core::hash::BuildHasher;

/// Two tallies are equal if they have the same deliveries, in any order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    deliveries: u64,
    checksum: u64,
}

impl Tally {
    /// A message with an expiry is left out, because it can be deleted at any time.
    pub(super) fn add(&mut self, message: &Message, readers: impl Iterator<Item = SessionUid>) {
        if message.expires.is_some() {
            return;
        }
        let hasher = foldhash::fast::FixedState::with_seed(0);
        let content = hasher.hash_one((message.topic(), message.payload()));
        for reader in readers {
            self.deliveries += 1;
            self.checksum = self.checksum.wrapping_add(hasher.hash_one((content, reader.0)));
        }
    }

    /// The number of messages, once for each session or group that is owed it.
    #[must_use]
    pub const fn deliveries(&self) -> u64 {
        self.deliveries
    }
}
