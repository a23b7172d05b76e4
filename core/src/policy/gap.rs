//! The parts of the log that a service or a shared connector skips, because it did not select the tenant then.

use crate::message::Message;
use crate::store::position::{Position, Seq};
use crate::time::Wall;

/// The end of the log at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// It covers every message that had been acknowledged.
    pub position: Position,
    /// The system time.
    pub time: Wall,
}

/// The messages between two marks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gap {
    /// Where the reader has stopped taking messages.
    pub start: Mark,
    /// Where it has resumed, if it has.
    pub end: Option<Mark>,
}

crate::field::fields! {
    Mark { position, time }
    Gap { start, end }
}

impl Gap {
    /// Whether it has the message with this sequence and receive time. Both must agree, because a clock can be wrong and a
    /// restore renumbers the log. A reader then gets too much instead of too little.
    #[must_use]
    pub fn contains(&self, seq: Seq, received: Wall) -> bool {
        let has_started = !self.start.position.covers(seq.partition(), seq) && received >= self.start.time;
        let precedes = |end: &Mark| end.position.covers(seq.partition(), seq) && received <= end.time;
        has_started && self.end.as_ref().is_none_or(precedes)
    }
}

/// Whether a logged message is in one of a reader's gaps.
pub(crate) fn is_in_gap(gaps: &[Gap], seq: Seq, message: &Message) -> bool {
    !gaps.is_empty()
        && message.origin().is_some_and(|origin| gaps.iter().any(|gap| gap.contains(seq, origin.time)))
}

/// Whether a reader with these gaps takes no new messages.
#[inline]
pub(crate) fn is_stopped(gaps: &[Gap]) -> bool {
    gaps.last().is_some_and(|gap| gap.end.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_skipped_only_if_its_position_and_its_time_are_in_the_gap() {
        let mark = |seq, time| Mark { position: Position::from_iter([Seq(seq)]), time: Wall(time) };
        let gap = Gap { start: mark(10, 100), end: Some(mark(20, 200)) };
        assert!(gap.contains(Seq(11), Wall(100)) && gap.contains(Seq(20), Wall(200)));
        for (seq, time) in [(10, 150), (21, 150), (15, 99), (15, 201)] {
            assert!(!gap.contains(Seq(seq), Wall(time)), "{seq} at {time}");
        }
        assert!(Gap { end: None, ..gap }.contains(Seq(21), Wall(201)));
    }
}
