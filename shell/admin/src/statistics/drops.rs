//! Statistics of dropped messages that survive restarts. The shards count the drops since startup, and the store holds
//! earlier ones. The API reports their sum, which is saved periodically and at shutdown. `recent` covers the time
//! between two saves.

mod recent;
mod schedule;

use crate::objects::drops::{DropEntry, DropsObject, RecentDropsObject};
use crate::state::{Kind, State};
use crate::{Admin, SELF};
use mast_base::model::problem::Problem;
use mast_base::sync::lock;
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::ids::TenantId;
use mast_core::sys::DROPS;
use mast_core::sys::drops::TenantDrops;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// How often changed statistics are saved.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// Limits on the entries in a tenant's stored record: their number, and their size in JSON.
const MAX_ENTRIES: usize = 256;
const MAX_ENTRY_BYTES: usize = 64 * 1024;
const TENANTS_PER_COMMIT: usize = 32;

impl DropsObject {
    /// Adds one shard's statistics.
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
        for (cause, count) in drops.discards().totals().iter() {
            *self.totals.entry(cause.as_str().to_owned()).or_default() += count;
            self.entries.extend(drops.discards().of(cause).map(|entry| DropEntry {
                reason: cause.as_str().to_owned(),
                role: entry.role.as_str().to_owned(),
                client: entry.client.to_string(),
                topic: String::new(),
                qos: None,
                count: entry.count,
                bytes: 0,
                first: entry.first.0,
                last: entry.last.0,
            }));
        }
    }

    /// Adds statistics that no shard holds.
    fn add_object(&mut self, other: &DropsObject) {
        for (reason, count) in &other.totals {
            *self.totals.entry(reason.clone()).or_default() += count;
        }
        self.entries.extend(other.entries.iter().cloned());
    }

    /// Merges entries that have the same identity.
    fn merge(&mut self) {
        self.entries.sort_by(|a, b| a.name().cmp(&b.name()));
        self.entries.dedup_by(|next, merged| {
            let equal = next.name() == merged.name();
            if equal {
                merged.count += next.count;
                merged.bytes += next.bytes;
                merged.first = merged.first.min(next.first);
                merged.last = merged.last.max(next.last);
            }
            equal
        });
    }

    /// Keeps the entries that fit into a record. It takes the newest of each reason in turn, so that a frequent reason
    /// cannot push out a rare one.
    fn shorten(&mut self, max_bytes: usize) {
        self.entries.sort_by_key(|entry| std::cmp::Reverse(entry.last));
        let mut by_reason: BTreeMap<String, VecDeque<DropEntry>> = BTreeMap::new();
        for entry in self.entries.drain(..) {
            by_reason.entry(entry.reason.clone()).or_default().push_back(entry);
        }
        let mut left = max_bytes;
        while self.entries.len() < MAX_ENTRIES && !by_reason.is_empty() {
            for entries in by_reason.values_mut() {
                let Some(entry) = entries.pop_front() else { continue };
                let size = serde_json::to_vec(&entry).map_or(0, |text| text.len());
                if size > left || self.entries.len() == MAX_ENTRIES {
                    return;
                }
                left -= size;
                self.entries.push(entry);
            }
            by_reason.retain(|_, entries| !entries.is_empty());
        }
    }
}

/// The part of this node's drop statistics that the shards do not hold.
#[derive(Debug, Default)]
pub struct Drops {
    /// This node's name, in a cluster.
    node: Option<String>,
    /// The statistics that were stored at startup, by tenant.
    before: Mutex<BTreeMap<String, DropsObject>>,
    /// The drops since startup of messages that had already left their shard.
    noted: Mutex<BTreeMap<TenantId, DropsObject>>,
    saved: SavedSums,
    reported: Notify,
}

impl Drops {
    /// Takes this node's statistics from the state that was loaded at startup.
    pub fn new(state: &State, node: Option<String>) -> Drops {
        let own = recent::stored(state, None).filter(|drops| drops.node == node);
        let before = own.map(|drops| (drops.tenant.clone(), drops)).collect();
        Drops { node, before: Mutex::new(before), ..Drops::default() }
    }

    /// Counts dropped messages that had already left their shard.
    pub(crate) fn note(&self, tenant: TenantId, entry: DropEntry) {
        let mut noted = lock(&self.noted);
        let own = noted.entry(tenant).or_default();
        *own.totals.entry(entry.reason.clone()).or_default() += entry.count;
        own.entries.push(entry);
        own.merge();
        if own.entries.len() > MAX_ENTRIES {
            own.shorten(MAX_ENTRY_BYTES);
        }
        self.report();
    }

    /// Requests that new drops are stored.
    pub fn report(&self) {
        self.reported.notify_one();
    }

    /// Forgets a deleted tenant, so that a new tenant with its name starts empty.
    pub fn forget(&self, tenant: &str) {
        lock(&self.before).remove(tenant);
    }
}

/// A tenant's drop statistics: this node's current ones, plus those that other nodes last saved.
pub async fn of(admin: &Admin, name: &str, tenant: TenantId) -> Result<DropsObject, Problem> {
    let mut all = of_node(admin, name, tenant).await?;
    for stored in recent::stored(&admin.state(), Some(name)) {
        if stored.node != all.node {
            all.add_object(&stored);
        }
    }
    all.merge();
    Ok(all)
}

/// The tenants for which [`of`] may have entries. It costs as much as one call of that.
pub async fn affected_tenants(admin: &Admin) -> Result<BTreeSet<String>, Problem> {
    let mut ids = Vec::from_iter(lock(&admin.drops.noted).keys().copied());
    for response in
        admin.shard_rpc().request_all(&AdminRequest::DropSums).await.map_err(|_| Problem::slow())?
    {
        if let AdminResponse::DropSums(sums) = response {
            ids.extend(sums.into_iter().filter(|(_, count)| *count > 0).map(|(tenant, _)| tenant));
        }
    }
    let registry = admin.control.registry();
    let mut names =
        BTreeSet::from_iter(ids.into_iter().filter_map(|id| registry.name(id)).map(str::to_owned));
    names.extend(lock(&admin.drops.before).keys().cloned());
    let state = admin.state();
    names.extend(DropsObject::table(&state).values().map(|stored| stored.value.tenant.clone()));
    names.extend(RecentDropsObject::table(&state).values().map(|stored| stored.value.0.tenant.clone()));
    Ok(names)
}

async fn of_node(admin: &Admin, name: &str, tenant: TenantId) -> Result<DropsObject, Problem> {
    let before = lock(&admin.drops.before).get(name).cloned();
    let mut all = before.unwrap_or_else(|| DropsObject {
        tenant: name.to_owned(),
        node: admin.drops.node.clone(),
        ..DropsObject::default()
    });
    if let Some(noted) = lock(&admin.drops.noted).get(&tenant) {
        all.add_object(noted);
    }
    let responses =
        admin.shard_rpc().request_all(&AdminRequest::Drops { tenant }).await.map_err(|_| Problem::slow())?;
    for response in responses {
        if let AdminResponse::Drops(Some(drops)) = response {
            all.add(&drops);
        }
    }
    all.merge();
    Ok(all)
}

/// A tenant with unsaved drops.
struct Changed {
    id: TenantId,
    name: String,
    /// Its number of drops since startup.
    sum: u64,
}

/// Each tenant's number of drops since startup, as of the last save.
#[derive(Debug, Default)]
struct SavedSums(Mutex<BTreeMap<TenantId, u64>>);

impl SavedSums {
    async fn changed(&self, admin: &Admin) -> Result<Vec<Changed>, Problem> {
        let mut sums: BTreeMap<TenantId, u64> = BTreeMap::new();
        for response in
            admin.shard_rpc().request_all(&AdminRequest::DropSums).await.map_err(|_| Problem::slow())?
        {
            if let AdminResponse::DropSums(own) = response {
                for (tenant, count) in own {
                    *sums.entry(tenant).or_default() += count;
                }
            }
        }
        let registry = admin.control.registry();
        let mut noted = lock(&admin.drops.noted);
        noted.retain(|tenant, _| registry.name(*tenant).is_some());
        for (tenant, own) in noted.iter() {
            *sums.entry(*tenant).or_default() += own.totals.values().sum::<u64>();
        }
        let mut saved = lock(&self.0);
        saved.retain(|tenant, _| registry.name(*tenant).is_some());
        sums.retain(|tenant, sum| saved.get(tenant) != Some(sum));
        let named = |(id, sum)| Some(Changed { id, name: registry.name(id)?.to_owned(), sum });
        Ok(sums.into_iter().filter_map(named).collect())
    }

    fn record(&self, tenants: &[Changed]) {
        lock(&self.0).extend(tenants.iter().map(|tenant| (tenant.id, tenant.sum)));
    }
}

/// Stores records of statistics. The caller must hold the change lock.
async fn commit<T: Kind + Send + 'static>(admin: &Admin, objects: Vec<(TenantId, T)>) -> Result<(), Problem> {
    let mut batch = admin.batch(SELF);
    for (id, object) in objects {
        // The tenant may have been deleted meanwhile, and its name reused.
        if object.tenant().and_then(|name| admin.control.tenant(name)) == Some(id) {
            batch.put_unaudited(object)?;
        }
    }
    admin.commit(batch).await.map(drop)
}

/// Saves the statistics of the tenants that had drops since the last save.
pub async fn save(admin: &Arc<Admin>) -> Result<(), Problem> {
    for part in admin.drops.saved.changed(admin).await?.chunks(TENANTS_PER_COMMIT) {
        let mut objects = Vec::new();
        for tenant in part {
            let mut object = of_node(admin, &tenant.name, tenant.id).await?;
            object.shorten(MAX_ENTRY_BYTES);
            objects.push((tenant.id, object));
        }
        admin.change(|admin| async move { commit(&admin, objects).await }).await?;
        admin.drops.saved.record(part);
    }
    Ok(())
}

/// Saves the statistics periodically, and new drops when they are reported. Never returns.
pub async fn save_periodically(admin: Arc<Admin>) {
    let periodic = async {
        loop {
            tokio::time::sleep(SAVE_INTERVAL).await;
            if let Err(problem) = save(&admin).await {
                mast_base::warn!(
                    problem = problem.message,
                    "failed to store the drop statistics; will retry"
                );
            }
        }
    };
    tokio::join!(periodic, recent::save_when_reported(&admin));
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(crate) fn entry(reason: &str, client: &str, topic: &str, last: u64) -> DropEntry {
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
    fn drop_entries_with_the_same_identity_are_merged() {
        let entries =
            vec![entry("expired", "a", "t", 5), entry("expired", "b", "t", 1), entry("expired", "a", "t", 3)];
        let mut all = DropsObject { entries, ..DropsObject::default() };
        all.merge();
        assert_eq!(all.entries.len(), 2);
        let a = &all.entries[0];
        assert_eq!((&*a.client, a.count, a.bytes, a.first, a.last), ("a", 4, 20, 3, 5));
    }

    #[test]
    fn the_stored_drop_record_is_bounded_and_keeps_rare_reasons() {
        let mut entries: Vec<_> = (0..10_000).map(|n| entry("slow", &n.to_string(), "t", 100 + n)).collect();
        entries.push(entry("expired", "rare", "t", 1));
        let mut all = DropsObject { entries, ..DropsObject::default() };
        all.shorten(MAX_ENTRY_BYTES);
        assert_eq!(all.entries.len(), MAX_ENTRIES);
        assert!(
            all.entries.iter().any(|e| e.client == "rare") && all.entries.iter().any(|e| e.last == 10_099)
        );
        let long = "\u{1}".repeat(256);
        let entries = (0..MAX_ENTRIES as u64).map(|n| entry("slow", &long, &long, n)).collect();
        let mut all = DropsObject { entries, ..DropsObject::default() };
        all.shorten(MAX_ENTRY_BYTES);
        let size = mast_base::model::records::encode(&all).expect("a record").len();
        assert!((MAX_ENTRY_BYTES / 2..MAX_ENTRY_BYTES + 1024).contains(&size), "{size}");
    }
}
