//! Stores new drops as soon as a shard reports them, so that a crash does not lose their count. A tenant's whole list is
//! too large to write that often, so a small second record holds its totals and its newest entries.

use super::schedule::{Next, Schedule};
use super::{Changed, SavedSums, commit, of_node};
use crate::Admin;
use crate::objects::drops::DropsObject;
use crate::objects::drops::RecentDropsObject;
use crate::state::{Kind, State};
use mast_base::model::problem::Problem;
use mast_base::model::records::Object;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The limit on the size of a record's entries in JSON.
const MAX_ENTRY_BYTES: usize = 2048;
/// While counts wait for their round, reports cause at most one request to the shards in this time.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

impl RecentDropsObject {
    fn new(mut current: DropsObject, stored: Option<&DropsObject>) -> RecentDropsObject {
        if let Some(stored) = stored {
            let counts = BTreeMap::from_iter(stored.entries.iter().map(|entry| (entry.name(), entry.count)));
            current.entries.retain(|entry| counts.get(&entry.name()) != Some(&entry.count));
        }
        current.shorten(MAX_ENTRY_BYTES);
        RecentDropsObject(current)
    }

    /// Updates the same node's whole list. Both hold cumulative counts and either can be newer, so the higher count applies.
    fn apply_to(&self, whole: &mut DropsObject) {
        for (reason, count) in &self.0.totals {
            let total = whole.totals.entry(reason.clone()).or_default();
            *total = (*total).max(*count);
        }
        for entry in &self.0.entries {
            match whole.entries.iter_mut().find(|known| known.name() == entry.name()) {
                Some(known) if known.count < entry.count => known.clone_from(entry),
                Some(_) => {}
                None => whole.entries.push(entry.clone()),
            }
        }
    }
}

/// The stored statistics of each node, for one tenant or for all.
pub(super) fn stored(state: &State, tenant: Option<&str>) -> impl Iterator<Item = DropsObject> {
    fn records<'a, T: Kind>(state: &'a State, tenant: Option<&'a str>) -> Vec<&'a T> {
        match tenant {
            Some(tenant) => state.of_tenant(tenant).map(|stored| &stored.value).collect(),
            None => T::table(state).values().map(|stored| &stored.value).collect(),
        }
    }
    let mut all = BTreeMap::new();
    for whole in records::<DropsObject>(state, tenant) {
        all.insert(whole.name(), whole.clone());
    }
    for recent in records::<RecentDropsObject>(state, tenant) {
        all.entry(recent.name())
            .and_modify(|whole| recent.apply_to(whole))
            .or_insert_with(|| recent.0.clone());
    }
    all.into_values()
}

async fn save(admin: &Admin, tenants: &[Changed]) -> Result<(), Problem> {
    let mut objects = Vec::new();
    for tenant in tenants {
        let current = of_node(admin, &tenant.name, tenant.id).await?;
        let state = admin.state();
        let stored = state.drops.get(&current.name()).map(|stored| &stored.value);
        objects.push((tenant.id, RecentDropsObject::new(current, stored)));
    }
    // `Admin::change` would first wait for the other edges' changes, while the cursor that passes the drops is stored.
    let _change_lock = admin.lock_changes().await;
    commit(admin, objects).await
}

/// Stores the counts that are due, and waits until more may be.
async fn save_due(admin: &Admin, saved: &SavedSums, schedule: &mut Schedule) -> Result<(), Problem> {
    let mut changed = saved.changed(admin).await?;
    match schedule.next(Instant::now(), changed.iter().map(|tenant| tenant.id)) {
        Next::Write(tenants) => {
            let is_complete = tenants.len() == changed.len();
            changed.retain(|tenant| tenants.contains(&tenant.id));
            save(admin, &changed).await?;
            saved.record(&changed);
            if is_complete {
                admin.drops.reported.notified().await;
            }
        }
        Next::Wait(pause) => {
            let reported = async {
                sleep(POLL_INTERVAL).await;
                admin.drops.reported.notified().await;
            };
            timeout(pause, reported).await.unwrap_or_default();
        }
        Next::Idle => admin.drops.reported.notified().await,
    }
    Ok(())
}

/// Never returns.
pub(super) async fn save_when_reported(admin: &Admin) {
    let saved = SavedSums::default();
    let mut schedule = Schedule::new(Instant::now());
    // The first pass finds the drops of the startup, which no shard could report.
    loop {
        if save_due(admin, &saved, &mut schedule).await.is_err() {
            // The periodic save logs the failure if it persists.
            sleep(RETRY_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::drops::DropEntry;
    use crate::statistics::drops::tests::entry;

    fn statistics(counts: &[u64]) -> DropsObject {
        let mut all = DropsObject::default();
        for (client, &count) in counts.iter().enumerate() {
            all.entries.push(DropEntry { count, ..entry("expired", &client.to_string(), "t", count) });
        }
        all.totals.insert("expired".to_owned(), counts.iter().sum());
        all
    }

    #[test]
    fn the_recent_record_updates_an_older_list_and_leaves_a_newer_one() {
        let older = statistics(&[1, 2]);
        let current = statistics(&[1, 5, 3]);
        let newer = statistics(&[4, 6, 3]);
        let recent = RecentDropsObject::new(current.clone(), Some(&older));
        assert_eq!(recent.0.entries.len(), 2);
        for (mut whole, expected) in [(older, current), (newer.clone(), newer)] {
            recent.apply_to(&mut whole);
            assert_eq!(whole.totals, expected.totals);
            assert_eq!(whole.entries, expected.entries);
        }
    }

    #[test]
    fn the_recent_record_is_small_and_has_exact_totals() {
        let recent = RecentDropsObject::new(statistics(&[7; 1000]), None);
        assert_eq!(recent.0.totals["expired"], 7000);
        let size = mast_base::model::records::encode(&recent).expect("a record").len();
        assert!(size < MAX_ENTRY_BYTES + 256, "{size}");
    }
}
