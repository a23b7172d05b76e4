//! The topics whose messages a shard needs to receive from the rest of its cluster. They are expressed as
//! *shapes*: topic filters that each cover one or more subscriptions. A new filter widens the set at once,
//! and shapes that are no longer needed are removed periodically.

use crate::field::{put_skipped, take_default};
use crate::ids::TenantId;
use crate::sys::is_local;
use crate::time::Mono;
use crate::topic::Shapes;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// The interval between removals of unused shapes, in ms. It is longer than a SUBSCRIBE normally waits for
/// the store, so that a shape is not removed before its subscription exists.
const NARROW_INTERVAL_MS: u64 = 30_000;

/// The exact filters that a shard has requested, for a store that can be more selective than shapes.
#[derive(Clone, Debug, Default)]
pub struct FilterReport {
    /// They may repeat earlier ones.
    pub filters: Vec<(TenantId, Box<str>)>,
    /// The filters that were not reported since the previous period ended are no longer needed.
    pub ends_period: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Demand {
    shapes: BTreeMap<TenantId, Shapes>,
    /// Filters requested since the last narrowing. They may not be subscriptions yet.
    recent: BTreeMap<TenantId, Shapes>,
    /// Tenants whose shapes the driver has not seen yet.
    changed: BTreeSet<TenantId>,
    /// When unused shapes were last removed.
    narrowed: Mono,
    /// The report of the next poll.
    unreported: FilterReport,
    /// The report of the last poll.
    reported: FilterReport,
}

crate::field::fields! {
    Demand { shapes, recent, changed, narrowed; unreported(put_skipped, take_default), reported(put_skipped, take_default) }
}

impl Demand {
    /// Makes the shapes cover `filter`, unless its topics never leave a node.
    pub fn add(&mut self, tenant: TenantId, filter: &str) {
        if is_local(filter) {
            return;
        }
        self.unreported.filters.push((tenant, filter.into()));
        self.recent.entry(tenant).or_default().add(filter);
        if self.shapes.entry(tenant).or_default().add(filter) {
            self.changed.insert(tenant);
        }
    }

    /// Whether [`Demand::add`] would change nothing.
    pub fn covers(&self, tenant: TenantId, filter: &str) -> bool {
        is_local(filter) || self.shapes.get(&tenant).is_some_and(|shapes| shapes.covers(filter))
    }

    /// Whether it is time to look for unused shapes.
    pub fn is_due(&self, now: Mono) -> bool {
        !self.shapes.is_empty() && now >= self.narrowed.after_millis(NARROW_INTERVAL_MS)
    }

    /// Keeps a filter that is still in use through the next [`Demand::narrow`].
    pub fn renew(&mut self, tenant: TenantId, filter: &str) {
        if !is_local(filter) {
            self.unreported.filters.push((tenant, filter.into()));
            self.recent.entry(tenant).or_default().add(filter);
        }
    }

    /// Drops the shapes that neither the filters `in_use` nor those requested or renewed since the last call need.
    pub fn narrow<'a>(&mut self, now: Mono, in_use: impl Iterator<Item = (TenantId, &'a str)>) {
        self.narrowed = now;
        self.unreported.ends_period = true;
        in_use.for_each(|(tenant, filter)| self.renew(tenant, filter));
        let mut needed = core::mem::take(&mut self.recent);
        self.shapes.retain(|tenant, shapes| {
            let needed = needed.remove(tenant).unwrap_or_default();
            if *shapes != needed && shapes.covers_all(&needed) {
                *shapes = needed;
                self.changed.insert(*tenant);
            }
            !shapes.is_empty()
        });
    }

    #[inline]
    pub fn report(&self) -> Option<&FilterReport> {
        (self.reported.ends_period || !self.reported.filters.is_empty()).then_some(&self.reported)
    }

    /// Replaces the contents of `changes` with the shapes of each tenant that has changed since the last
    /// call.
    #[inline]
    pub fn take_changes(&mut self, changes: &mut Vec<(TenantId, Shapes)>) {
        changes.clear();
        self.reported = core::mem::take(&mut self.unreported);
        while let Some(tenant) = self.changed.pop_first() {
            changes.push((tenant, self.shapes.get(&tenant).cloned().unwrap_or_default()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn an_edge_stops_requesting_an_unused_filter_at_the_second_periodic_cleanup() {
        let (mut demand, mut changes, tenant) = (Demand::default(), Vec::new(), TenantId(0));
        demand.add(tenant, "#");
        for (minute, shape) in [(1, Some("#")), (2, Some("a")), (3, None)] {
            demand.narrow(Mono(minute * 60_000_000), [(tenant, "a")].into_iter());
            demand.take_changes(&mut changes);
            assert_eq!(changes, shape.map(|shape| (tenant, Shapes::from_iter([shape]))).as_slice());
        }
    }
}
