//! The topics that this edge receives: the union of its shards' shapes, and since when the feed has carried them.

use super::subjects::Kind;
use crate::nats::subjects::Subjects;
use mast_core::ids::ShardIx;
use mast_core::ids::TenantId;
use mast_core::topic::Shapes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Beyond this many shapes the edge follows whole tenants, and beyond this many tenants everything.
const MAX_FILTERS: usize = 256;
/// The number of past selections that are remembered. Reads from before them go to the stream.
const HISTORY: usize = 256;

/// Shapes by tenant name, or `None` for everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Selection(Option<BTreeMap<String, Shapes>>);

impl Selection {
    fn covers(&self, tenant: &str, filter: &str) -> bool {
        self.0.as_ref().is_none_or(|tenants| tenants.get(tenant).is_some_and(|shapes| shapes.covers(filter)))
    }

    /// Filters whose first level is the tenant.
    pub fn filters(&self) -> Vec<String> {
        let Some(tenants) = &self.0 else { return vec!["#".to_owned()] };
        tenants
            .iter()
            .flat_map(|(tenant, shapes)| shapes.iter().map(move |shape| format!("{tenant}/{shape}")))
            .collect()
    }

    /// The filter subjects of the feed's consumer. None is a subset of another, which JetStream would reject.
    pub fn subjects(&self, subjects: &Subjects, node: &str) -> Vec<String> {
        let mut all = Vec::from(["spill", "pub", "ret"].map(|kind| subjects.all_of(kind)));
        all.extend([subjects.fence(node), subjects.usage_reports()]);
        let Some(tenants) = &self.0 else {
            all.push(subjects.all_of("log"));
            return all;
        };
        // A commit is acknowledged once the feed has passed it, and its marker may be all that the feed sees of it.
        all.push(subjects.lanes(node));
        for (tenant, shapes) in tenants {
            all.extend(shapes.iter().filter_map(|shape| subjects.filter(Kind::Log, tenant, shape)));
        }
        all
    }
}

#[derive(Debug, Default)]
struct TenantInterest {
    name: String,
    shards: BTreeMap<ShardIx, Shapes>,
    union: Shapes,
}

/// A change takes effect at the feed's current position: the feed discards what it has read with older filters.
#[derive(Debug)]
pub(super) struct Interest {
    tenants: BTreeMap<TenantId, TenantInterest>,
    /// Each selection with the sequence after which it applies, oldest first. Never empty.
    history: VecDeque<(u64, Arc<Selection>)>,
    version: u64,
    /// The last sequence that the feed has accepted.
    position: u64,
}

impl Interest {
    /// Selects everything after `head`, until [`Interest::select`] is called.
    pub fn new(head: u64) -> Interest {
        Interest {
            tenants: BTreeMap::new(),
            history: [(head, Arc::default())].into(),
            version: 1,
            position: head,
        }
    }

    /// The version of the selection, the selection, and the sequence after which it applies.
    pub fn current(&self) -> (u64, Arc<Selection>, u64) {
        let (since, selection) = self.history.back().cloned().unwrap_or_default();
        (self.version, selection, since)
    }

    /// Replaces a shard's shapes; `name` is `None` for a deleted tenant. Returns true if the selection changed.
    pub fn set(&mut self, shard: ShardIx, id: TenantId, name: Option<&str>, shapes: Shapes) -> bool {
        let tenant = self.tenants.entry(id).or_default();
        let widened = tenant.shards.get(&shard).is_none_or(|before| shapes.covers_all(before));
        let unchanged = widened && !shapes.is_empty() && tenant.union.covers_all(&shapes);
        tenant.shards.insert(shard, shapes);
        if unchanged {
            return false;
        }
        tenant.union = tenant.shards.values().flat_map(Shapes::iter).collect();
        match name.filter(|_| !tenant.union.is_empty()) {
            Some(name) => name.clone_into(&mut tenant.name),
            None => drop(self.tenants.remove(&id)),
        }
        self.select()
    }

    /// Selects what the shards need. Returns true if that is a change.
    pub fn select(&mut self) -> bool {
        let selection = Selection((self.tenants.len() <= MAX_FILTERS).then(|| {
            let exact =
                self.tenants.values().map(|tenant| tenant.union.iter().len()).sum::<usize>() <= MAX_FILTERS;
            // Only tenants above an equal share lose precision. Of two tenants with one name, the later is the current one.
            let shapes = |union: &Shapes| {
                if exact || union.iter().len() * self.tenants.len() <= MAX_FILTERS {
                    union.clone()
                } else {
                    Shapes::from_iter(["#"])
                }
            };
            self.tenants.values().map(|tenant| (tenant.name.clone(), shapes(&tenant.union))).collect()
        }));
        if *self.current().1 == selection {
            return false;
        }
        self.history.pop_back_if(|(since, _)| *since == self.position);
        if self.history.len() == HISTORY {
            self.history.pop_front();
        }
        self.history.push_back((self.position, Arc::new(selection)));
        self.version += 1;
        true
    }

    /// Accepts the messages up to `last`, unless they were read with an outdated selection.
    pub fn advance(&mut self, version: u64, last: u64) -> bool {
        if version == self.version {
            self.position = last;
        }
        version == self.version
    }

    /// Whether the feed has carried every message of `filter` after the sequence `after`.
    pub fn has_followed(&self, tenant: &str, filter: &str, after: u64) -> bool {
        self.history
            .iter()
            .rev()
            .take_while(|(_, selection)| selection.covers(tenant, filter))
            .any(|(since, _)| *since <= after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::ids::ShardIx;
    use mast_core::ids::TenantId;
    use mast_core::topic::Shapes;

    fn set(interest: &mut Interest, shard: u16, filter: &str) -> bool {
        interest.set(ShardIx(shard), TenantId(0), Some("t"), Shapes::from_iter([filter]))
    }

    #[test]
    fn a_filter_counts_as_followed_only_since_its_last_gap() {
        let mut interest = Interest::new(0);
        for (filter, upto) in [("a/b", 10), ("x", 20), ("a/b", 30), ("a/#", 40)] {
            let outdated = interest.current().0;
            assert!(set(&mut interest, 0, filter));
            assert!(!interest.advance(outdated, 99) && interest.advance(outdated + 1, upto));
        }
        assert!(!set(&mut interest, 1, "a/c"));
        for (filter, since) in [("a/b", 20), ("a/c", 30)] {
            assert!(
                interest.has_followed("t", filter, since) && !interest.has_followed("t", filter, since - 1)
            );
        }
        assert!(!interest.has_followed("other", "a/b", 40));
    }

    #[test]
    fn many_tenants_widen_the_selection_instead_of_growing_it() {
        let mut interest = Interest::new(0);
        for n in 0..300 {
            let name = n.to_string();
            interest.set(ShardIx(0), TenantId(n), Some(&name), Shapes::from_iter(["a", "b", "c"]));
            let selection = interest.current().1;
            assert!(
                selection.filters().len() <= MAX_FILTERS
                    && selection.covers(&name, "c")
                    && selection.covers("0", "a")
            );
        }
    }
}
