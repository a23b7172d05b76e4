//! The stored gaps of a [membership](crate::membership): the times in which its reader had a backlog, but took no messages.

use crate::bug::Bug;
use crate::membership::Phase;
use mast_core::policy::gap::{Gap, Mark};
use mast_core::store::position::Seq;
use mast_core::time::Wall;
use serde::{Deserialize, Serialize};

/// Beyond this, the oldest is forgotten. Its messages are then delivered if the reader has not passed them.
const MAX_GAPS: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct StoredMark {
    /// The last sequence of each partition.
    position: Vec<u64>,
    time: u64,
}

impl StoredMark {
    fn new(mark: &Mark) -> StoredMark {
        StoredMark { position: mark.position.iter().map(|(_, seq)| seq.0).collect(), time: mark.time.0 }
    }

    fn mark(&self) -> Mark {
        Mark { position: self.position.iter().copied().map(Seq).collect(), time: Wall(self.time) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct StoredGap {
    start: StoredMark,
    end: Option<StoredMark>,
}

/// Oldest first. Only the last can be without an end, while the membership drains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gaps(Vec<StoredGap>);

impl Gaps {
    /// Whether a step between these phases starts or ends a gap, and so needs [`Gaps::follow`].
    pub const fn change_with(from: Option<Phase>, to: Phase) -> bool {
        matches!((from, to), (_, Phase::Draining) | (Some(Phase::Draining), Phase::Joining))
    }

    /// Starts or ends a gap at `mark`, which was read for the step to `phase`.
    pub fn follow(&mut self, phase: Phase, mark: &Mark) {
        if phase == Phase::Draining {
            if self.0.len() == MAX_GAPS {
                self.0.remove(0);
            }
            self.0.push(StoredGap { start: StoredMark::new(mark), end: None });
        } else if Bug::ReturnForgetsGap.is_injected() {
            self.0.pop();
        } else if let Some(gap) = self.0.last_mut() {
            gap.end.get_or_insert_with(|| StoredMark::new(mark));
        }
    }

    /// Moves the start of a gap without an end to `mark`, because a restore has renumbered the log. Returns false if there is none.
    pub fn restart_at(&mut self, mark: &Mark) -> bool {
        let Some(gap) = self.0.last_mut().filter(|gap| gap.end.is_none()) else { return false };
        // After a slow clock, another restore could otherwise renumber the backlog into the gap.
        gap.start = StoredMark { time: gap.start.time.max(mark.time.0), ..StoredMark::new(mark) };
        true
    }

    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = Gap> {
        self.0.iter().map(|gap| Gap { start: gap.start.mark(), end: gap.end.as_ref().map(StoredMark::mark) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_under_a_slow_clock_skips_no_message_that_precedes_the_gap() {
        let mark = |seq, time| Mark { position: [Seq(seq)].into_iter().collect(), time: Wall(time) };
        let mut gaps = Gaps::default();
        gaps.follow(Phase::Draining, &mark(100, 5000));
        assert!(gaps.restart_at(&mark(1, 10)));
        let gap = gaps.iter().next().expect("a gap");
        assert!(!gap.contains(Seq(2), Wall(4000)));
        assert!(gap.contains(Seq(2), Wall(5000)));
    }
}
