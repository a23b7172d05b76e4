//! The rewinds that a group has not completed. A store finds a time only roughly, so the group reads from an earlier
//! position and skips what is too old. The rewinds are stored with its cursor.
//!
//! A restore stores a group's backlog for it alone, as *copies* after the history. A rewind skips the copy of each message
//! that it reads from the history. Receive times alone do not identify those, because the clock may have been set back.

use crate::field::Added;
use crate::history::is_since;
use crate::message::Message;
use crate::store::position::{Position, Seq};
use crate::time::Wall;
use alloc::vec::Vec;

/// A further rewind is merged with the last one, which can only repeat more messages.
const MAX_REWINDS: usize = 8;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Rewinds {
    /// The messages up to each position were delivered, and are repeated from its time on. Ascending by time.
    ranges: Vec<(Position, Wall)>,
    /// The end of the log at the latest rewind.
    head: Position,
    /// The lowest position that the store has found for a rewind. The history before it is not read again.
    start: Added<Position, 64>,
    /// The history does not hold the copies up to here. This outlives the rewinds.
    sole_copies: Added<Position, 65>,
}

// The number of ranges never reaches either marker.
crate::field::fields! { Rewinds { start, sole_copies, ranges, head } }

/// The fields of [`Rewinds`], for storage.
#[derive(Default)]
pub(crate) struct RewindParts {
    pub ranges: Vec<(Position, Wall)>,
    pub head: Position,
    pub start: Position,
    pub sole_copies: Position,
}

impl Rewinds {
    pub const fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Adds a rewind to `since`, which the store has found at `start`, by a group that has delivered everything up to `end`.
    pub fn add(&mut self, start: &Position, mut end: Position, mut since: Wall, head: &Position) {
        if self.is_empty() {
            self.start = Added::new(start.clone());
        } else {
            self.start.lower_to(start);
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
            let sole_copies = core::mem::take(&mut self.sole_copies);
            *self = Rewinds { sole_copies, ..Rewinds::default() };
        }
    }

    /// Notes that the history holds neither this copy nor the earlier ones.
    pub fn add_sole_copy(&mut self, seq: Seq) {
        self.sole_copies.raise(seq.partition(), seq);
    }

    /// Notes that the history is deleted, so that no copy is skipped.
    pub fn forget_history(&mut self) {
        self.sole_copies.raise_to(&self.head);
    }

    pub fn is_sole_copy(&self, seq: Seq) -> bool {
        self.sole_copies.covers(seq.partition(), seq)
    }

    /// Whether the group skips a message. One that was in flight during the rewind is *unfinished*, and owed however old it is.
    pub fn skip(&self, seq: Seq, message: &Message, is_copy: bool, is_unfinished: bool) -> bool {
        let is_out_of_reach = is_copy && (self.is_sole_copy(seq) || self.start.covers(seq.partition(), seq));
        self.ranges.iter().any(|(end, since)| {
            if is_since(message, *since) && !is_out_of_reach {
                is_copy && self.head.covers(seq.partition(), seq)
            } else {
                !is_unfinished && end.covers(seq.partition(), seq)
            }
        })
    }

    pub fn parts(&self) -> RewindParts {
        RewindParts {
            ranges: self.ranges.clone(),
            head: self.head.clone(),
            start: Position::clone(&self.start),
            sole_copies: Position::clone(&self.sole_copies),
        }
    }

    pub fn from_parts(parts: RewindParts) -> Rewinds {
        let RewindParts { ranges, head, start, sole_copies } = parts;
        Rewinds { ranges, head, start: Added::new(start), sole_copies: Added::new(sole_copies) }
    }
}
