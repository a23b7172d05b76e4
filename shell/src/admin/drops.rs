//! What clients lost, over restarts. The shards know what was dropped since the start, the store what was before; both
//! together are told, and written again at a low rate and at the end. A crash loses what came since the last write.

use super::problem::Problem;
use super::records::Object;
use super::state::State;
use super::{Admin, SELF};
use mast_core::ask::{Answer, Ask};
use mast_core::ids::TenantId;
use mast_core::sys::DROPS;
use mast_core::sys::drops::TenantDrops;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How often what changed is written.
const WRITTEN_EVERY: Duration = Duration::from_secs(60);
/// Entries that are kept of a tenant, and their bytes.
const ENTRIES: usize = 256;
const BYTES: usize = 64 * 1024;
/// Tenants in one commit.
const TENANTS: usize = 32;

/// Messages that were dropped for one reason, of one client and topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DropEntry {
    /// As in `mast_dropped_total`.
    pub reason: String,
    /// `receiver`: the client did not get them. `publisher`: it sent them, and nobody got them. `group`: no member of a
    /// shared subscription did, and `client` is its name.
    pub role: String,
    /// Empty: not known any more.
    pub client: String,
    /// Empty: several, or not known any more.
    pub topic: String,
    /// Absent: not known.
    pub qos: Option<u8>,
    /// Of a flood an estimate.
    pub count: u64,
    /// Of their payloads, where these were at hand.
    pub bytes: u64,
    /// Milliseconds since the epoch.
    pub first: u64,
    pub last: u64,
}

impl DropEntry {
    /// What makes entries equal.
    pub fn name(&self) -> (&str, &str, &str, &str, Option<u8>) {
        (&self.reason, &self.role, &self.client, &self.topic, self.qos)
    }
}

/// What the clients of a tenant lost.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DropsObject {
    pub tenant: String,
    /// The node where it happened, if there are several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// By reason; exact.
    pub totals: BTreeMap<String, u64>,
    pub entries: Vec<DropEntry>,
}

impl Object for DropsObject {
    const KIND: &'static str = "drops";

    fn name(&self) -> Vec<String> {
        std::iter::once(&self.tenant).chain(&self.node).cloned().collect()
    }

    fn tenant(&self) -> Option<&str> {
        Some(&self.tenant)
    }
}

impl DropsObject {
    /// Takes in what a shard knows.
    fn add(&mut self, drops: &TenantDrops) {
        for (reason, word) in DROPS {
            let count = drops.totals().of(reason);
            if count > 0 {
                *self.totals.entry(word.to_owned()).or_default() += count;
            }
        }
        self.entries.extend(drops.iter().map(|entry| DropEntry {
            reason: entry.reason.as_str().to_owned(),
            role: entry.role.as_str().to_owned(),
            client: entry.client.to_string(),
            topic: entry.topic.to_string(),
            qos: entry.qos.map(|qos| qos as u8),
            count: entry.count,
            bytes: entry.bytes,
            first: entry.first.0,
            last: entry.last.0,
        }));
    }

    /// Makes one entry of equal ones.
    fn merge(&mut self) {
        self.entries.sort_by(|a, b| a.name().cmp(&b.name()));
        self.entries.dedup_by(|next, kept| {
            let equal = next.name() == kept.name();
            if equal {
                kept.count += next.count;
                kept.bytes += next.bytes;
                kept.first = kept.first.min(next.first);
                kept.last = kept.last.max(next.last);
            }
            equal
        });
    }

    /// Keeps what fits into a record: the newest of each reason, in turn, so none pushes out another.
    fn shorten(&mut self) {
        self.entries.sort_by_key(|entry| std::cmp::Reverse(entry.last));
        let mut by_reason: BTreeMap<String, VecDeque<DropEntry>> = BTreeMap::new();
        for entry in self.entries.drain(..) {
            by_reason.entry(entry.reason.clone()).or_default().push_back(entry);
        }
        let mut left = BYTES;
        while self.entries.len() < ENTRIES && !by_reason.is_empty() {
            for entries in by_reason.values_mut() {
                let Some(entry) = entries.pop_front() else { continue };
                let size = serde_json::to_vec(&entry).map_or(0, |text| text.len());
                if size > left || self.entries.len() == ENTRIES {
                    return;
                }
                left -= size;
                self.entries.push(entry);
            }
            by_reason.retain(|_, entries| !entries.is_empty());
        }
    }
}

/// What is known of drops besides the shards.
#[derive(Debug, Default)]
pub struct Drops {
    /// This one, if there are several.
    node: Option<String>,
    /// From before the start, by tenant.
    before: Mutex<BTreeMap<String, DropsObject>>,
    /// Drops since the start that are in the store.
    written: Mutex<BTreeMap<TenantId, u64>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Drops {
    /// From what the store held at the start.
    pub fn new(state: &State, node: Option<String>) -> Drops {
        let own = state.drops.values().map(|kept| &kept.value).filter(|drops| drops.node == node);
        let before = own.map(|drops| (drops.tenant.clone(), drops.clone())).collect();
        Drops { node, before: Mutex::new(before), written: Mutex::default() }
    }

    /// The tenant has ended: whoever gets its name next starts empty.
    pub fn forget(&self, tenant: &str) {
        lock(&self.before).remove(tenant);
    }
}

/// All that is known of a tenant's drops. Of other nodes that is what they wrote last.
pub async fn of(admin: &Admin, name: &str, tenant: TenantId) -> Result<DropsObject, Problem> {
    let mut all = of_node(admin, name, tenant).await?;
    for kept in admin.state().of_tenant::<DropsObject>(name) {
        if kept.value.node != all.node {
            for (reason, count) in &kept.value.totals {
                *all.totals.entry(reason.clone()).or_default() += count;
            }
            all.entries.extend(kept.value.entries.iter().cloned());
        }
    }
    all.merge();
    Ok(all)
}

async fn of_node(admin: &Admin, name: &str, tenant: TenantId) -> Result<DropsObject, Problem> {
    let before = lock(&admin.drops.before).get(name).cloned();
    let mut all = before.unwrap_or_else(|| DropsObject {
        tenant: name.to_owned(),
        node: admin.drops.node.clone(),
        ..DropsObject::default()
    });
    let answers = admin.desk.ask_all(&Ask::Drops { tenant }).await.map_err(|_| Problem::slow())?;
    for answer in answers {
        if let Answer::Drops(Some(drops)) = answer {
            all.add(&drops);
        }
    }
    all.merge();
    Ok(all)
}

/// Writes what changed since the last time.
pub async fn save(admin: &Arc<Admin>) -> Result<(), Problem> {
    let mut sums: BTreeMap<TenantId, u64> = BTreeMap::new();
    for answer in admin.desk.ask_all(&Ask::DropSums).await.map_err(|_| Problem::slow())? {
        if let Answer::DropSums(own) = answer {
            for (tenant, count) in own {
                *sums.entry(tenant).or_default() += count;
            }
        }
    }
    {
        let written = lock(&admin.drops.written);
        sums.retain(|tenant, count| written.get(tenant) != Some(count));
    }
    if sums.is_empty() {
        return Ok(());
    }
    let names = admin.control.tenant_names();
    let changed: Vec<(TenantId, String, u64)> = names
        .into_iter()
        .filter_map(|name| {
            let id = admin.control.tenant(&name)?;
            Some((id, name, *sums.get(&id)?))
        })
        .collect();
    for part in changed.chunks(TENANTS) {
        let mut objects = Vec::new();
        for (id, name, _) in part {
            let mut object = of_node(admin, name, *id).await?;
            object.shorten();
            objects.push((*id, object));
        }
        admin
            .change(|admin| async move {
                let mut batch = admin.batch(SELF);
                for (id, object) in objects {
                    // It may have been deleted meanwhile, and its name be another's.
                    if admin.control.tenant(&object.tenant) == Some(id) {
                        batch.put_unseen(object)?;
                    }
                }
                admin.commit(batch).await
            })
            .await?;
        lock(&admin.drops.written).extend(part.iter().map(|(id, _, count)| (*id, *count)));
    }
    Ok(())
}

/// Writes again and again.
pub async fn keep(admin: Arc<Admin>) {
    loop {
        tokio::time::sleep(WRITTEN_EVERY).await;
        if let Err(problem) = save(&admin).await {
            tracing::warn!(problem = problem.what, "failed to store the drop statistics; will retry");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(reason: &str, client: &str, topic: &str, last: u64) -> DropEntry {
        DropEntry {
            reason: reason.into(),
            role: "receiver".into(),
            client: client.into(),
            topic: topic.into(),
            qos: Some(0),
            count: 2,
            bytes: 10,
            first: last,
            last,
        }
    }

    #[test]
    fn equal_entries_of_two_lives_and_shards_are_one() {
        let entries =
            vec![entry("expired", "a", "t", 5), entry("expired", "b", "t", 1), entry("expired", "a", "t", 3)];
        let mut all = DropsObject { entries, ..DropsObject::default() };
        all.merge();
        assert_eq!(all.entries.len(), 2);
        let a = &all.entries[0];
        assert_eq!((&*a.client, a.count, a.bytes, a.first, a.last), ("a", 4, 20, 3, 5));
    }

    #[test]
    fn a_record_is_bounded_and_what_is_rare_stays_in_it() {
        let mut entries: Vec<_> = (0..10_000).map(|n| entry("slow", &n.to_string(), "t", 100 + n)).collect();
        entries.push(entry("expired", "rare", "t", 1));
        let mut all = DropsObject { entries, ..DropsObject::default() };
        all.shorten();
        assert_eq!(all.entries.len(), ENTRIES);
        assert!(
            all.entries.iter().any(|e| e.client == "rare") && all.entries.iter().any(|e| e.last == 10_099)
        );
        let long = "\u{1}".repeat(256);
        let entries = (0..ENTRIES as u64).map(|n| entry("slow", &long, &long, n)).collect();
        let mut all = DropsObject { entries, ..DropsObject::default() };
        all.shorten();
        let size = super::super::records::encode(&all).expect("a record").len();
        assert!((BYTES / 2..BYTES + 1024).contains(&size), "{size}");
    }
}
