//! The rewinds that a group has not completed. A store finds a time only roughly, so the group reads from an earlier
//! position and skips what is too old. The rewinds are stored with its cursor.
//!
//! A restore stores a group's backlog for it alone, as *copies* after the history. A rewind skips the copy of each message
//! that it reads from the history. Receive times alone do not identify those, because the clock may have been set back.

use crate::field::Added;
use crate::history::is_since;
use crate::message::Message;
use crate::raw::{In, Out};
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
    kept: Added<KeptCopies, 64>,
}

// The number of ranges never reaches the marker.
crate::field::fields! { Rewinds { kept, ranges, head } }

/// The copies that a rewind must not skip, because it does not read their messages from the history.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct KeptCopies {
    /// The lowest position that the store has found for a rewind. The history before it is not read again.
    start: Position,
    /// The history does not hold the copies up to here. This outlives the rewinds.
    sole: Position,
}

crate::field::fields! { KeptCopies { start, sole } }

impl KeptCopies {
    fn contains(&self, seq: Seq) -> bool {
        self.start.covers(seq.partition(), seq) || self.sole.covers(seq.partition(), seq)
    }

    /// `None` if there is nothing to store.
    pub fn encode(&self) -> Option<Vec<u8>> {
        if *self == KeptCopies::default() {
            return None;
        }
        let mut out = Out::default();
        out.position(&self.start);
        out.position(&self.sole);
        Some(out.0)
    }

    pub fn decode(raw: &[u8]) -> Option<KeptCopies> {
        let mut input = In(raw);
        let start = input.position()?;
        let sole = input.position()?;
        input.end(KeptCopies { start, sole })
    }
}

impl Rewinds {
    pub const fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Adds a rewind to `since`, which the store has found at `start`, by a group that has delivered everything up to `end`.
    pub fn add(&mut self, start: &Position, mut end: Position, mut since: Wall, head: &Position) {
        if self.is_empty() {
            self.kept.start.clone_from(start);
        } else {
            self.kept.start.lower_to(start);
        }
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
            self.clear();
        }
    }

    pub fn clear(&mut self) {
        self.ranges.clear();
        self.head = Position::start();
        self.kept.start = Position::start();
    }

    /// Notes that the history holds neither this copy nor the earlier ones.
    pub fn add_sole_copy(&mut self, seq: Seq) {
        self.kept.sole.raise(seq.partition(), seq);
    }

    pub fn is_sole_copy(&self, seq: Seq) -> bool {
        self.kept.sole.covers(seq.partition(), seq)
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
        let is_kept = is_copy && self.kept.contains(seq);
        self.ranges.iter().any(|(end, since)| {
            // A clock that was set back dates later messages before `since`. A copy was dated by another store's clock.
            let is_later =
                !is_copy && message.origin().is_some_and(|origin| timeline.is_since(origin.time, *since));
            if is_later || (is_since(message, *since) && !is_kept) {
                is_copy && self.head.covers(seq.partition(), seq)
            } else {
                !is_unfinished && end.covers(seq.partition(), seq)
            }
        })
    }

    /// The ranges and the head, for storage.
    pub fn parts(&self) -> (&[(Position, Wall)], &Position) {
        (&self.ranges, &self.head)
    }

    pub(super) fn kept(&self) -> &KeptCopies {
        &self.kept
    }

    pub(super) const fn from_parts(
        ranges: Vec<(Position, Wall)>,
        head: Position,
        kept: KeptCopies,
    ) -> Rewinds {
        Rewinds { ranges, head, kept: Added::new(kept) }
    }
}
