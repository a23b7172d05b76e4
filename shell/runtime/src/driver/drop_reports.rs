//! Decides when a shard's new drops are reported for storing.
//!
//! After a crash, a session drops and counts the messages after its stored cursor again. A count that is stored before the
//! cursor can therefore be doubled, and one that is stored after it can be lost, so both writes start together.

use mast_core::effect::Effect;
use mast_core::store::key::Space;
use mast_core::store::port::Write;
use mast_core::sys::drops::DropCounts;

#[derive(Default)]
pub(super) struct DropReports {
    reported: DropCounts,
    /// A tick has already found unreported drops.
    has_waited: bool,
}

fn stores_progress(effect: &Effect) -> bool {
    let Effect::Commit { writes, .. } = effect else { return false };
    writes.iter().any(|write| {
        let Write::Put { key, .. } = write else { return false };
        matches!(key.space(), Some(Space::Cursor | Space::Group | Space::Watermark))
    })
}

impl DropReports {
    /// Whether a report is due with these effects.
    #[inline]
    pub fn poll(&mut self, counts: DropCounts, effects: &[Effect]) -> bool {
        let is_due = counts.backlogs != self.reported.backlogs
            || counts.others != self.reported.others && effects.iter().any(stores_progress);
        if is_due {
            *self = DropReports { reported: counts, has_waited: false };
        }
        is_due
    }

    /// Whether a report is due because no cursor was stored for a whole tick.
    pub fn tick(&mut self, counts: DropCounts) -> bool {
        let is_due = self.has_waited;
        if is_due {
            self.reported = counts;
        }
        self.has_waited = counts != self.reported;
        is_due
    }
}

impl super::Driver {
    pub(super) fn report_drops(&self) {
        self.setup.logins.dropped();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::ids::OpId;
    use mast_core::store::key::Key;
    use mast_core::store::port::{Durability, Expect};

    fn commit(space: Space) -> [Effect; 1] {
        let write = Write::Put { key: Key::new(space, "t", &[]), value: "".into(), expect: Expect::Any };
        [Effect::Commit {
            op: OpId { idx: 0, generation: 0 },
            writes: vec![write],
            class: Durability::Synced,
        }]
    }

    #[test]
    fn a_drop_is_reported_once_with_the_next_cursor_and_a_backlog_immediately() {
        let mut reports = DropReports::default();
        let mut counts = DropCounts::default();
        assert!(!reports.poll(counts, &commit(Space::Cursor)));
        counts.others += 1;
        assert!(!reports.poll(counts, &commit(Space::Session)));
        assert!(!reports.tick(counts));
        assert!(reports.poll(counts, &commit(Space::Cursor)));
        assert!(!reports.tick(counts));
        counts.backlogs += 1;
        assert!(reports.poll(counts, &[]));
        assert!(!reports.poll(counts, &commit(Space::Cursor)));
    }

    #[test]
    fn without_a_cursor_a_drop_is_reported_at_the_second_tick() {
        let mut reports = DropReports::default();
        let mut counts = DropCounts::default();
        counts.others += 1;
        assert_eq!([(); 4].map(|()| reports.tick(counts)), [false, true, false, false]);
    }
}
