//! The rewinds that a group has not completed. A store finds a time only roughly, so the group reads from an earlier
//! position and skips what is too old. The rewinds are stored with its cursor.
//!
//! A restore stores a group's backlog for it alone, as *copies* after the history. A rewind skips a waiting copy only
//! if it has read the same message from the history, which may lack any of them.

use super::reread::Reread;
use crate::history::is_since;
use crate::message::Message;
use crate::store::position::{Position, Seq};
use crate::time::Wall;
use crate::timeline::Timeline;
use alloc::vec::Vec;

/// A further rewind is merged with the last one, which can only repeat more messages.
const MAX_REWINDS: usize = 8;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Rewinds {
    /// The messages up to each position were delivered, and are repeated from its time on. Ascending by time.
    ranges: Vec<(Position, Wall)>,
    /// The end of the log at the latest rewind.
    head: Position,
    reread: Reread,
}

// The number of ranges never reaches the marker.
crate::field::fields! { Rewinds { reread, ranges, head } }

impl Rewinds {
    pub const fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Adds a rewind to `since`, by a group that has delivered everything up to `end`.
    pub fn add(&mut self, mut end: Position, mut since: Wall, head: &Position) {
        if let Some((_, last)) = self.ranges.get(MAX_REWINDS - 1) {
            since = since.min(*last);
        }
        while let Some((other, _)) = self.ranges.pop_if(|(_, time)| *time >= since) {
            end.raise_to(&other);
        }
        self.ranges.push((end, since));
        self.head.clone_from(head);
    }

    /// The positions up to which messages are repeated.
    pub fn ends(&self) -> impl Iterator<Item = &Position> {
        self.ranges.iter().map(|(end, _)| end)
    }

    /// Whether a group at this position has messages left to repeat.
    pub fn is_repeating(&self, position: &Position) -> bool {
        self.ranges.iter().any(|(end, _)| !position.covers_all(end))
    }

    /// Forgets the rewinds once the group needs nothing that precedes them.
    pub fn advance(&mut self, floor: &Position) {
        if floor.covers_all(&self.head) {
            *self = Rewinds::default();
        }
    }

    /// Whether the group had passed this sequence before a rewind.
    pub fn had_passed(&self, seq: Seq) -> bool {
        self.ends().any(|end| end.covers(seq.partition(), seq))
    }

    /// Notes that the group has taken a message from the history, and so does not need its copy.
    pub fn note_reread(&mut self, seq: Seq, message: &Message) {
        if self.had_passed(seq) {
            self.reread.insert(message);
        }
    }

    /// Notes that a message has to be read again. The history may have lost it by then.
    pub fn note_unread(&mut self, message: &Message) {
        self.reread.remove(message);
    }

    pub fn has_reread(&self, message: &Message) -> bool {
        self.reread.contains(message)
    }

    /// An estimate of the memory for the set of reread messages.
    pub fn heap_bytes(&self) -> usize {
        self.reread.heap_bytes()
    }

    /// A copy without the set of reread messages, which can be large.
    pub fn without_reread(&self) -> Rewinds {
        Rewinds::from_parts(self.ranges.clone(), self.head.clone(), Reread::default())
    }

    /// Whether the group skips a message. One that was in flight during the rewind is *unfinished*, and owed however old it is.
    pub fn skip(
        &self,
        seq: Seq,
        message: &Message,
        is_copy: bool,
        is_unfinished: bool,
        timeline: &Timeline,
    ) -> bool {
        if is_copy && self.has_reread(message) {
            return true;
        }
        self.ranges.iter().any(|(end, since)| {
            // A clock that was set back dates later messages before `since`.
            let is_in_range = is_since(message, *since)
                || message.origin().is_some_and(|origin| timeline.is_since(origin.time, *since));
            let is_finished = !is_unfinished && end.covers(seq.partition(), seq);
            is_finished && (is_copy || !is_in_range)
        })
    }

    /// The part that a cursor stores.
    pub fn storable(&self) -> Rewinds {
        Rewinds::from_parts(self.ranges.clone(), self.head.clone(), self.reread.storable())
    }

    /// The ranges and the head, for storage.
    pub fn parts(&self) -> (&[(Position, Wall)], &Position) {
        (&self.ranges, &self.head)
    }

    pub(super) fn reread(&self) -> &Reread {
        &self.reread
    }

    pub(super) const fn from_parts(ranges: Vec<(Position, Wall)>, head: Position, reread: Reread) -> Rewinds {
        Rewinds { ranges, head, reread }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{SessionUid, TenantId};
    use crate::message::{MessageParts, QoS};
    use crate::origin::Origin;
    use crate::session::record::GroupCursor;
    use alloc::sync::Arc;

    fn numbered(serial: u64) -> Arc<Message> {
        let mut props = Vec::new();
        Origin { serial, ..Origin::new(Wall(900), "p", None) }.encode(&mut props);
        Message::new(&MessageParts {
            tenant: TenantId(0),
            qos: QoS::AtLeastOnce,
            retain: false,
            expires: None,
            publisher: SessionUid(3),
            topic: "a",
            props: &props,
            payload: b"x",
        })
    }

    /// A rewind that has read the messages 1 and 64.
    fn under_way() -> Rewinds {
        let mut rewinds = Rewinds::default();
        rewinds.add(Position::from_iter([Seq(5)]), Wall(100), &Position::from_iter([Seq(9)]));
        rewinds.note_reread(Seq(1), &numbered(1));
        rewinds.note_reread(Seq(2), &numbered(64));
        rewinds
    }

    fn skipped_copies(rewinds: &Rewinds) -> Vec<u64> {
        let timeline = Timeline::default();
        (0..200u64)
            .filter(|serial| rewinds.skip(Seq(7), &numbered(*serial), true, false, &timeline))
            .collect()
    }

    #[test]
    fn a_rewind_skips_only_the_waiting_copies_whose_messages_it_has_read() {
        let mut rewinds = under_way();
        assert_eq!(skipped_copies(&rewinds), [1, 64]);
        rewinds.note_unread(&numbered(1));
        assert_eq!(skipped_copies(&rewinds), [64]);
    }

    #[test]
    fn only_the_reread_messages_count_as_memory() {
        assert!(under_way().heap_bytes() > 0);
        assert_eq!(under_way().without_reread().heap_bytes(), 0);
    }

    #[test]
    fn a_cursor_keeps_the_reread_messages() {
        let cursor = GroupCursor { rewinds: under_way().storable(), ..GroupCursor::default() };
        let stored = GroupCursor::decode(&cursor.encode()).expect("a valid cursor").rewinds;
        assert_eq!(skipped_copies(&stored), [1, 64]);
    }
}
