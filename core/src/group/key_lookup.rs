//! Finds the keys that the members of an ordered group hold with *inherited* messages: QoS 2 deliveries that they started before a
//! restart, under another leader or on another node.
//!
//! A member reports only the log positions of those messages, and the group normally learns each key when its feed passes the
//! message. Expiry, a limit or a purge skips messages unread, and a new policy discards the keys. The group then reads the
//! inherited messages by position, and assigns nothing until it has them.

use super::Group;
use crate::context::Context;
use crate::pending::ops::{GroupRead, Op};
use crate::session::feed::Feed;
use crate::session::record::GroupCursor;
use crate::store::position::{Partition, Position, Seq};
use crate::store::read::ReadResult;
use crate::topic;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// The inherited messages whose keys the group does not know.
#[derive(Debug, Default, PartialEq)]
pub(super) struct KeyLookup {
    /// The stored cursor lists these as started, and the feed has yet to reach them.
    unread: BTreeSet<(Partition, Seq)>,
    /// The feed will not read these, so they are read by position.
    wanted: BTreeSet<(Partition, Seq)>,
    is_reading: bool,
}

crate::field::fields! { KeyLookup { unread, wanted, is_reading } }

impl KeyLookup {
    pub fn restored(cursor: &GroupCursor) -> KeyLookup {
        let started = cursor.unfinished.iter().filter(|entry| entry.is_started);
        KeyLookup { unread: started.map(|entry| entry.pos).collect(), ..KeyLookup::default() }
    }

    /// The log and the next cursor have to keep these messages.
    pub fn positions(&self) -> impl Iterator<Item = (Partition, Seq)> {
        self.unread.union(&self.wanted).copied()
    }

    /// Whether any of the waiting messages could overtake an inherited one.
    pub fn blocks_assignment(&self) -> bool {
        !self.wanted.is_empty()
    }

    pub fn want(&mut self, positions: impl Iterator<Item = (Partition, Seq)>) {
        self.wanted.extend(positions);
    }

    /// Ends the lookup, because the group has no order any more.
    pub fn cancel(&mut self) {
        self.wanted.clear();
    }

    /// Follows an advance of the feed's read position.
    pub fn forget_passed(&mut self, feed: &Feed) {
        self.unread.retain(|(partition, seq)| feed.is_behind() && !feed.read_pos().covers(*partition, *seq));
    }
}

impl Group {
    /// Notes the inherited messages that the feed is about to skip on its way to `position`.
    pub(super) fn want_skipped_keys(&mut self, position: &Position) {
        let Some(keys) = self.keys() else { return };
        let mut skipped = BTreeSet::new();
        for &(partition, seq) in self.members.iter().flat_map(|member| &member.holds) {
            if position.covers(partition, seq) && !self.feed.read_pos().covers(partition, seq) {
                skipped.insert((partition, seq));
            }
        }
        // After a rewind, the feed can be behind messages that already hold their keys.
        let outstanding = self.outstanding.values().filter_map(|sent| sent.queued.pos);
        for known in outstanding.chain(keys.inherited()) {
            skipped.remove(&known);
        }
        self.key_lookup.want(skipped.into_iter());
    }

    /// Reads the wanted messages, unless a read is in flight. The periodic check repeats a failed one.
    pub(super) fn look_up_keys(&mut self, cx: &mut Context, id: (u32, u32)) {
        if self.key_lookup.wanted.is_empty() || self.key_lookup.is_reading {
            return;
        }
        self.key_lookup.is_reading = true;
        let positions = Vec::from_iter(self.key_lookup.wanted.iter().copied());
        let seqs = Vec::from_iter(positions.iter().map(|(_, seq)| *seq));
        let read = self.reader(&cx.clients).at(seqs, core::iter::once(&*self.filter));
        cx.read(Op::GroupRead { id, purpose: GroupRead::Keys(positions) }, read);
    }

    /// Holds the keys of the messages that were found. A message that the log has lost holds no key.
    pub(super) fn keys_read(&mut self, positions: &[(Partition, Seq)], result: ReadResult) {
        self.key_lookup.is_reading = false;
        let Some(page) = result.into_page() else { return };
        for at in positions {
            self.key_lookup.wanted.remove(at);
        }
        for entry in &page.entries {
            // A restored session also reports the messages of its other groups.
            if topic::matches(&self.filter, entry.message.topic()) {
                self.inherit(entry.seq.located(), &entry.message);
            }
        }
    }
}
