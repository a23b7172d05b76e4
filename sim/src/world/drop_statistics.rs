//! Checks the per-tenant drop statistics against the shards' counters and against the tenants' clients and topics.

use super::World;
use crate::oracles::Gaps;
use mast_core::sys::DROPS;
use mast_core::sys::drops::{DropTotals, Dropped, Role};

impl World {
    /// Every counted drop must appear in the statistics of one tenant, and those must not mention another tenant's clients
    /// or topics.
    pub(super) fn check_drop_statistics(&mut self) {
        let (mut entries, mut violation) = (0, None);
        for (index, shard) in self.nodes.iter().flatten().flat_map(|n| &n.shards).enumerate() {
            let mut all = DropTotals::default();
            for (name, drops) in shard.dropped() {
                all.add(drops.totals());
                let reported: u64 = drops.iter().map(|entry| entry.count).sum();
                if reported > drops.totals().sum() {
                    violation = Some(format!(
                        "shard {index}, {name}: the entries count {reported} drops, more than the total"
                    ));
                }
                entries += drops.iter().count() as u64;
                if let Some(entry) = drops.iter().find(|entry| !self.belongs_to_tenant(name, entry)) {
                    violation = Some(format!("{name} lists another tenant's drop: {entry:?}"));
                }
            }
            for (reason, label) in DROPS {
                let (counted, reported) = (shard.counters().drops[reason as usize], all.of(reason));
                // A deleted tenant's drops remain only in the counters.
                if reported > counted || reported < counted && !self.deletes_tenant() {
                    violation = Some(format!(
                        "shard {index} counted {counted} drops for {label}, but its statistics have {reported}"
                    ));
                }
            }
        }
        self.marks.many("a drop was reported with its client", entries);
        if let Some(how) = violation {
            self.fail("drop statistics", &how);
        }
    }

    fn deletes_tenant(&self) -> bool {
        !self.deletions.is_empty()
            || self.scenario.joint.as_ref().is_some_and(|joint| joint.recreated_tenant.is_some())
    }

    /// Adds the messages that a node's shards have counted as dropped, by reason, tenant and client ID or ShareName.
    /// Drops that are missing from the bounded table of details are listed under the empty name.
    pub(super) fn add_gaps(&self, node: usize, gaps: &mut Gaps) {
        let recreated = self.scenario.joint.as_ref().and_then(|joint| joint.recreated_tenant);
        for (name, drops) in
            self.nodes[node].iter().flat_map(|node| &node.shards).flat_map(|shard| shard.dropped())
        {
            let Some(tenant) = name.strip_prefix("tenant").and_then(|n| n.parse::<u8>().ok()) else {
                continue;
            };
            let tenant = tenant + u8::from(Some(tenant) == recreated);
            for (reason, _) in DROPS {
                let mut unlisted = drops.totals().of(reason);
                for entry in drops.iter().filter(|entry| entry.reason == reason) {
                    *gaps.entry((reason, tenant, entry.client.to_string())).or_default() += entry.count;
                    unlisted -= entry.count;
                }
                *gaps.entry((reason, tenant, String::new())).or_default() += unlisted;
            }
        }
    }

    /// Whether an entry's client and topic exist in the named tenant. All tenants use the same client IDs, but their topics
    /// differ randomly, so a leaked entry sometimes shows up as an unknown topic.
    fn belongs_to_tenant(&self, name: &str, entry: &Dropped) -> bool {
        let Some(tenant) = name.strip_prefix("tenant").and_then(|n| n.parse::<u8>().ok()) else {
            return false;
        };
        if self.has_raw_client(tenant) {
            return true;
        }
        let own = |c: &crate::client::Client| c.spec.tenant == tenant && *c.spec.name == *entry.client;
        let client = entry.client.is_empty() || entry.role == Role::Group || self.clients.iter().any(own);
        let mut published = self.tracker.publications.iter().filter(|p| p.tenant == tenant);
        let is_presence = |c: &crate::client::Client| {
            c.spec.tenant == tenant && entry.topic.strip_prefix("$presence/") == Some(&c.spec.name)
        };
        client
            && (entry.topic.is_empty()
                || *entry.topic == *super::receipts::PREFIX
                || self.clients.iter().any(is_presence)
                || published.any(|p| *p.topic == *entry.topic))
    }
}
