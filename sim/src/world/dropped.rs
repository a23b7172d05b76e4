//! The ledger of drops against what is known otherwise: the counters of the shards, and who is in which tenant.

use super::World;
use crate::oracles::Gaps;
use mast_core::sys::drops::{DropTotals, Dropped, Role};
use mast_core::sys::{DROPS, Drop};

impl World {
    /// Every drop that was counted is in the ledger of one tenant, and in none is anything of another.
    pub(super) fn judge_ledgers(&mut self) {
        let (mut entries, mut wrong) = (0, None);
        for (index, shard) in self.nodes.iter().flatten().flat_map(|n| &n.shards).enumerate() {
            let mut all = DropTotals::default();
            for (name, drops) in shard.dropped() {
                all.add(drops.totals());
                let told: u64 = drops.iter().map(|entry| entry.count).sum();
                if told > drops.totals().sum() {
                    wrong = Some(format!("shard {index}, {name}: {told} in entries, more than there were"));
                }
                entries += drops.iter().count() as u64;
                if let Some(entry) = drops.iter().find(|entry| !self.is_of_tenant(name, entry)) {
                    wrong = Some(format!("{name} is told of another's: {entry:?}"));
                }
            }
            for (reason, word) in DROPS {
                let (counted, told) = (shard.counters().drops[reason as usize], all.of(reason));
                // What a tenant lost that has ended is in the counters alone.
                if told > counted || told < counted && !self.deletes_tenant() {
                    wrong = Some(format!("shard {index} counted {counted} of {word}, its ledgers {told}"));
                }
            }
        }
        self.marks.many("a drop is told with its client", entries);
        if let Some(how) = wrong {
            self.fail("ledger of drops", &how);
        }
    }

    fn deletes_tenant(&self) -> bool {
        !self.ending.is_empty()
            || self.scenario.joint.as_ref().is_some_and(|joint| joint.recreated_tenant.is_some())
    }

    /// What the shards of a node have counted as trimmed from the log, by tenant and client ID or ShareName. Drops that are
    /// missing from the bounded table of details are listed under the empty name.
    pub(super) fn add_gaps(&self, node: usize, gaps: &mut Gaps) {
        let recreated = self.scenario.joint.as_ref().and_then(|joint| joint.recreated_tenant);
        for (name, drops) in
            self.nodes[node].iter().flat_map(|node| &node.shards).flat_map(|shard| shard.dropped())
        {
            let Some(tenant) = name.strip_prefix("tenant").and_then(|n| n.parse::<u8>().ok()) else {
                continue;
            };
            let tenant = tenant + u8::from(Some(tenant) == recreated);
            let mut rest = drops.totals().of(Drop::LogTrimmed);
            for entry in drops.iter().filter(|entry| entry.reason == Drop::LogTrimmed) {
                *gaps.entry((tenant, entry.client.to_string())).or_default() += entry.count;
                rest -= entry.count;
            }
            *gaps.entry((tenant, String::new())).or_default() += rest;
        }
    }

    /// Clients have equal names in all tenants; what is published differs by chance, so now and then a foreign topic
    /// is one that nobody of the tenant knows.
    fn is_of_tenant(&self, name: &str, entry: &Dropped) -> bool {
        let Some(tenant) = name.strip_prefix("tenant").and_then(|n| n.parse::<u8>().ok()) else {
            return false;
        };
        if self.is_strange(tenant) {
            return true;
        }
        let own = |c: &crate::client::Client| c.spec.tenant == tenant && *c.spec.name == *entry.client;
        let client = entry.client.is_empty() || entry.role == Role::Group || self.clients.iter().any(own);
        let mut published = self.ledger.publications.iter().filter(|p| p.tenant == tenant);
        client && (entry.topic.is_empty() || published.any(|p| *p.topic == *entry.topic))
    }
}
