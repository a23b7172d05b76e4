//! Values derived from a session's subscriptions for reading the log. A session without subscriptions has none.

use crate::field::{Field, Sink, Source};
use crate::sparse::Empty;
use crate::store::position::{Partition, Position, Seq};
use crate::store::read::LogFilter;
use alloc::sync::Arc;

#[derive(Debug, Default)]
pub(super) struct LogScope {
    /// Cached filters for log reads. Built on demand and cleared when the subscriptions change.
    filters: Option<Arc<[LogFilter]>>,
    /// Logged messages up to this position may predate one of the subscriptions. `None` before the first subscription.
    newest_start: Option<Position>,
    /// A subscription has had a downgrade, and the session may not have finished that backlog.
    had_downgrade: bool,
}

impl Empty for LogScope {
    const EMPTY: &'static LogScope = &LogScope { filters: None, newest_start: None, had_downgrade: false };
}

impl Field for LogScope {
    fn put(&self, out: &mut Sink) {
        let LogScope { filters, newest_start, had_downgrade } = self;
        filters.put(out);
        newest_start.clone().unwrap_or_default().put(out);
        had_downgrade.put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<LogScope> {
        Some(LogScope {
            filters: Field::take(from)?,
            newest_start: Some(Position::take(from)?),
            had_downgrade: Field::take(from)?,
        })
    }
}

impl LogScope {
    pub const fn filters(&self) -> Option<&Arc<[LogFilter]>> {
        self.filters.as_ref()
    }

    pub fn set_filters(&mut self, filters: Arc<[LogFilter]>) {
        self.filters = Some(filters);
    }

    pub fn clear_filters(&mut self) {
        self.filters = None;
    }

    pub fn add_start(&mut self, start: &Position) {
        self.newest_start.get_or_insert_default().raise_to(start);
    }

    /// Records a downgrade whose backlog ends at `until`.
    pub fn add_downgrade(&mut self, until: &Position) {
        self.add_start(until);
        self.had_downgrade = true;
    }

    /// Forgets the downgrades if the session has finished the log beyond all of them.
    pub fn forget_downgrades(&mut self, finished: &Position) {
        if self.newest_start.as_ref().is_none_or(|start| finished.covers_all(start)) {
            self.had_downgrade = false;
        }
    }

    pub const fn had_downgrade(&self) -> bool {
        self.had_downgrade
    }

    /// Whether a logged message may predate one of the subscriptions.
    pub fn may_predate(&self, partition: Partition, seq: Seq) -> bool {
        self.newest_start.as_ref().is_some_and(|start| start.covers(partition, seq))
    }
}
