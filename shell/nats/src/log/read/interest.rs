//! The *interest* of this edge: the topics that its feeds must carry.
//!
//! Each shard reports shapes per tenant: a few topic filters that cover all of its subscriptions. Their union,
//! widened if it gets too large, is the *selection*. Past selections are remembered, because the feed's in-memory cache
//! can serve a filter only from the position at which the feed began to carry it.

use crate::log::format::names::{Names, tenant_name};
use crate::log::format::records::{Epoch, Generation};
use mast_core::ids::{ShardIx, TenantId};
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::topic::Shapes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Beyond this many shapes the edge follows whole tenants, and beyond this many tenants everything.
const MAX_FILTERS: usize = 256;
/// Beyond this many tenants, the peers also send the edge all QoS 0 messages.
const MAX_ROUTED_TENANTS: usize = 8192;
/// The number of past selections that are remembered. Reads from before them go to the stream.
const HISTORY: usize = 256;

/// Shapes by tenant token, or `None` for everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::log) struct Selection(Option<BTreeMap<String, Shapes>>);

impl Selection {
    pub fn covers(&self, tenant: &str, filter: &str) -> bool {
        self.0.as_ref().is_none_or(|tenants| tenants.get(tenant).is_some_and(|shapes| shapes.covers(filter)))
    }

    /// Filters whose first level is the tenant.
    pub fn filters(&self) -> Vec<String> {
        let Some(tenants) = &self.0 else { return vec!["#".to_owned()] };
        tenants
            .iter()
            .flat_map(|(tenant, shapes)| {
                shapes.iter().map(move |shape| format!("{}/{shape}", tenant_name(tenant)))
            })
            .collect()
    }
}

#[derive(Debug, Default)]
struct TenantInterest {
    name: String,
    shards: BTreeMap<ShardIx, Shapes>,
    union: Shapes,
}

/// The shards' shapes and the resulting selections. A change takes effect at the feed's current position: the feed
/// discards what it has read with older filters.
#[derive(Debug)]
pub(in crate::log) struct Interest {
    tenants: BTreeMap<TenantId, TenantInterest>,
    /// Each selection with the sequence after which it applies, oldest first. Never empty.
    history: VecDeque<(Position, Arc<Selection>)>,
    version: u64,
    /// The tenants all of whose retained updates are selected.
    retained: BTreeSet<String>,
}

impl Interest {
    /// Selects nothing.
    pub fn new() -> Interest {
        let nothing = Arc::new(Selection(Some(BTreeMap::new())));
        Interest {
            tenants: BTreeMap::new(),
            history: [(Position::start(), nothing)].into(),
            version: 2,
            retained: BTreeSet::new(),
        }
    }

    /// The selection and its version. Version 1 is what peers assume at first: everything.
    pub fn current(&self) -> (u64, Arc<Selection>) {
        (self.version, self.history.back().map(|(_, selection)| Arc::clone(selection)).unwrap_or_default())
    }

    /// The filters by which the peers route QoS 0 messages, and their version.
    pub fn routes(&self) -> (u64, Vec<String>) {
        let (version, selection) = self.current();
        if selection.0.is_some() || self.tenants.len() > MAX_ROUTED_TENANTS {
            return (version, selection.filters());
        }
        (version, self.tenants.values().map(|tenant| format!("{}/#", tenant_name(&tenant.name))).collect())
    }

    /// Replaces a shard's shapes; `name` is `None` for a deleted tenant. Returns true if the selection changed.
    pub fn set(
        &mut self,
        shard: ShardIx,
        id: TenantId,
        name: Option<&str>,
        shapes: Shapes,
        position: &Position,
    ) -> bool {
        let count = self.tenants.len();
        let tenant = self.tenants.entry(id).or_default();
        // The union stays the same if the shard has dropped nothing and the union already covers its new shapes.
        let widened = tenant.shards.get(&shard).is_none_or(|before| shapes.covers_all(before));
        let unchanged = widened && !shapes.is_empty() && tenant.union.covers_all(&shapes);
        tenant.shards.insert(shard, shapes);
        if unchanged {
            return false;
        }
        tenant.union = tenant.shards.values().flat_map(Shapes::iter).collect();
        match name {
            Some(name) if !tenant.union.is_empty() => name.clone_into(&mut tenant.name),
            Some(_) | None => drop(self.tenants.remove(&id)),
        }
        let routes_changed =
            self.tenants.len() != count && count.min(self.tenants.len()) <= MAX_ROUTED_TENANTS;
        if self.select(position) {
            return true;
        }
        self.version += u64::from(routes_changed);
        routes_changed
    }

    /// Selects what the shards need. Returns true if that is a change.
    fn select(&mut self, position: &Position) -> bool {
        let selection = Selection((self.tenants.len() <= MAX_FILTERS).then(|| {
            let exact =
                self.tenants.values().map(|tenant| tenant.union.iter().len()).sum::<usize>() <= MAX_FILTERS;
            // Only tenants above an equal share lose precision.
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
        self.history.pop_back_if(|(since, _)| since == position);
        if self.history.len() == HISTORY {
            self.history.pop_front();
        }
        self.history.push_back((position.clone(), Arc::new(selection)));
        self.version += 1;
        true
    }

    /// Also selects all retained updates of a tenant. Returns true if that is a change.
    pub fn follow_retained(&mut self, token: &str) -> bool {
        let added = self.retained.insert(token.to_owned());
        self.version += u64::from(added);
        added
    }

    /// The message subjects of a partition's consumer. None is a subset of another, which JetStream would reject.
    pub fn subjects(
        &self,
        names: &Names,
        generation: Generation,
        partition: Partition,
        epoch: &Epoch,
    ) -> BTreeSet<String> {
        let (_, selection) = self.current();
        let Some(tenants) = &selection.0 else {
            return ["msg.>", "pack.>"].map(|rest| names.in_partition(partition, rest)).into();
        };
        let retained = self.retained.iter().filter(|token| !selection.covers(token, "#"));
        let mut subjects: BTreeSet<String> =
            retained.filter_map(|token| names.messages(partition, Some(true), token, "#")).collect();
        if subjects.len() > MAX_FILTERS {
            subjects = [names.in_partition(partition, "msg.r.>")].into();
        }
        for (token, shapes) in tenants {
            for shape in shapes.iter().filter(|shape| generation.may_hold(partition, token, shape)) {
                subjects.extend(epoch.subjects(names, partition, token, shape));
            }
        }
        subjects
    }

    /// Whether the feed has carried every message of `filter` after the sequence `after`.
    pub fn has_followed(&self, tenant: &str, filter: &str, after: Seq) -> bool {
        self.history
            .iter()
            .rev()
            .take_while(|(_, selection)| selection.covers(tenant, filter))
            .any(|(since, _)| since.get(after.partition()) <= after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::ids::{ShardIx, TenantId};
    use mast_core::topic::Shapes;

    fn set(interest: &mut Interest, shard: u16, filter: &str, at: u64) -> bool {
        interest.set(
            ShardIx(shard),
            TenantId(0),
            Some("t"),
            Shapes::from_iter([filter]),
            &Position::from_iter([Seq(at)]),
        )
    }

    #[test]
    fn an_edge_has_all_messages_of_a_filter_only_since_it_last_began_receiving_them() {
        let mut interest = Interest::new();
        for (filter, upto) in [("a/b", 10), ("x", 20), ("a/b", 30), ("a/#", 40)] {
            assert!(set(&mut interest, 0, filter, upto - 10));
        }
        assert!(!set(&mut interest, 1, "a/c", 40));
        for (filter, since) in [("a/b", 20), ("a/c", 30)] {
            assert!(
                interest.has_followed("t", filter, Seq(since))
                    && !interest.has_followed("t", filter, Seq(since - 1))
            );
        }
        assert!(!interest.has_followed("other", "a/b", Seq(40)));
    }

    #[test]
    fn with_many_tenants_consumer_filters_are_broadened_to_keep_their_number_bounded() {
        let mut interest = Interest::new();
        for n in 0..300 {
            let name = n.to_string();
            interest.set(
                ShardIx(0),
                TenantId(n),
                Some(&name),
                Shapes::from_iter(["a", "b", "c"]),
                &Position::start(),
            );
            let selection = interest.current().1;
            assert!(
                selection.filters().len() <= MAX_FILTERS
                    && selection.covers(&name, "c")
                    && selection.covers("0", "a")
            );
        }
    }
}
