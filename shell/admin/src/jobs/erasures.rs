//! Carries out [erasures](mast_core::erasure). A stored erasure makes its messages unreadable on every node. One node then
//! deletes the retained ones, has the store blank the others, and marks the erasure as finished. Each step can be repeated.
//!
//! Tenants take turns at deleting retained messages. Meanwhile, the store works in rounds on the erasures that have none left.
//!
//! An erasure outlasts the deletion of its tenant. A single node needs the record to find the data in its journal, so the
//! deletion waits for it. A cluster takes minutes and needs no record, so the deletion leaves a [`successor`] instead.

use super::alarm_history::erase_stored_errors;
use crate::changes::reconcile::{Cause, Resource};
use crate::resources::connectors::await_restarts;
use crate::state::{Kind, State};
use crate::{Admin, SELF};
use futures_util::TryStreamExt as _;
use mast_base::model::erasure::ErasureObject;
use mast_base::model::problem::Problem;
use mast_base::model::records::Object;
use mast_base::sync::lock;
use mast_base::task;
use mast_core::ask::{Answer, Ask};
use mast_core::erasure::{Erasure, is_covered, retained_deletion};
use mast_core::ids::TenantId;
use mast_core::store::port::{Append, CommitResult, Refusal};
use mast_core::store::position::Partition;
use mast_core::tenant::registry::OWN;
use mast_core::time::Wall;
use mast_core::topic::RetainedCursor;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// The pause after each round, and after a tenant's deletion of retained messages. Erasures that arrive meanwhile share the
/// next one, which bounds the work that they cause.
const PAUSE: Duration = Duration::from_secs(20);
/// The pause grows to this while rounds fail, because each reads the whole store.
const MAX_PAUSE: Duration = Duration::from_secs(600);
const MAX_PER_ROUND: usize = 200;
/// The most retained topics that one scan collects.
const MAX_TOPICS: usize = 10_000;
/// A deletion fails once this many scans have found the same topics as the scan before.
const MAX_FAILED_SCANS: u32 = 3;
/// A tenant's turn starts no scan after this long, and deletes for at most this long after a scan.
const TURN: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long deletions wait for the connectors that their erasure has restarted.
const RESTART_TIMEOUT: Duration = Duration::from_secs(5);
/// The part of that wait for which a tenant keeps its turn.
const RESTART_WAIT_PER_TURN: Duration = Duration::from_millis(250);
const CONCURRENT_DELETIONS: usize = 16;
const DELETION_TIMEOUT: Duration = Duration::from_secs(30);

/// Charges a round to its tenants. They cannot start another for a while, but can join one that another tenant starts.
#[derive(Default)]
struct Cooldowns {
    until: BTreeMap<String, Instant>,
}

impl Cooldowns {
    fn charge(&mut self, tenants: BTreeSet<String>, until: Instant) {
        for tenant in tenants {
            self.until.insert(tenant, until);
        }
    }

    fn allow_round(&mut self, tenants: &BTreeSet<String>, now: Instant) -> bool {
        self.until.retain(|_, until| *until > now);
        tenants.iter().any(|tenant| !self.until.contains_key(tenant))
    }
}

/// An estimate of how long a round takes to rewrite a cluster's buckets, which is also the cooldown. Zero on a single node.
pub fn rewrite_seconds(admin: &Admin) -> u64 {
    admin.control.shared_store().and_then(|store| Some(store.log()?.rewrite_seconds())).unwrap_or(0)
}

#[derive(Default)]
pub struct Progress {
    changed: Notify,
    /// Ends the pause after a round, because a tenant's deletion waits for the next one.
    awaited: Notify,
    /// The names of the unfinished erasures whose retained messages this node has deleted.
    ready: Mutex<BTreeSet<Vec<String>>>,
    cooldowns: Mutex<Cooldowns>,
    round_failure: Mutex<Option<String>>,
    deletion_failure: Mutex<Option<String>>,
}

impl Progress {
    /// Why this node's latest round or a tenant's latest turn failed, if one did.
    pub fn failure(&self) -> Option<String> {
        let of_round = lock(&self.round_failure).clone();
        of_round.or_else(|| lock(&self.deletion_failure).clone())
    }
}

pub(crate) fn unfinished(state: &State) -> impl Iterator<Item = &ErasureObject> {
    ErasureObject::table(state)
        .values()
        .map(|stored| &stored.value)
        .filter(|object| object.finished.is_none())
}

/// The erasures that withhold a tenant's messages now.
pub fn active_in(state: &State, tenant: &str) -> Vec<Erasure> {
    let all = state.of_tenant::<ErasureObject>(tenant).map(|stored| &stored.value);
    all.filter(|object| object.finished.is_none()).map(ErasureObject::erasure).collect()
}

/// Finishes a tenant's erasures on a single node. The tenant's deletion must have removed its retained messages.
pub(crate) async fn finish_before_deletion(admin: &Admin, tenant: &str) {
    let names = Vec::from_iter(
        unfinished(&admin.state()).filter(|object| object.tenant == tenant).map(ErasureObject::name),
    );
    if names.is_empty() {
        return;
    }
    lock(&admin.erasures.ready).extend(names);
    admin.erasures.awaited.notify_one();
    while !active_in(&admin.state(), tenant).is_empty() {
        sleep(POLL_INTERVAL).await;
    }
}

/// The erasure that replaces the unfinished ones of a purged tenant. It selects nothing and belongs to the broker, so a new
/// tenant of that name does not inherit it. Its round empties the files that still hold the purged data.
pub(crate) fn successor(state: &State, tenant: &str) -> Option<ErasureObject> {
    let former = unfinished(state).find(|object| object.tenant == tenant)?;
    Some(ErasureObject {
        tenant: OWN.to_owned(),
        id: former.id.clone(),
        client: None,
        filter: None,
        number: None,
        requested: former.requested,
        clock_ahead: Vec::new(),
        finished: None,
    })
}

impl Resource for ErasureObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        let changed = cause.changed::<Self>();
        if !changed.is_empty()
            && let Some(store) = admin.control.shared_store()
            && let Some(log) = store.log()
        {
            log.clear_cache();
        }
        admin.apply_shard_options().await?;
        for name in changed {
            let object = ErasureObject::table(&admin.state()).get(&name).map(|stored| stored.value.clone());
            if let Some(ErasureObject { tenant, client, filter, finished: None, .. }) = object
                && let Some(id) = admin.control.tenant(&tenant)
            {
                admin.connectors.restart_running(admin, &tenant);
                admin.past_alarms.erase_errors(&tenant);
                admin.control.auth.activity().erase(id, client.as_deref(), filter.as_deref());
            }
        }
        if cause != Cause::Startup {
            admin.erasures.changed.notify_one();
        }
        Ok(())
    }
}

/// Up to `max` topics whose retained messages the erasures cover. It blocks.
pub fn retained_topics(
    admin: &Admin,
    tenant: TenantId,
    erasures: &[Erasure],
    max: usize,
) -> std::io::Result<BTreeSet<String>> {
    let store = admin.control.store();
    let mut topics = BTreeSet::new();
    store.export().begin()?;
    store.export().retained(tenant, &mut |(_, message)| {
        if message.payload().is_empty() || !is_covered(erasures, message.topic(), message.stored_props()) {
            topics.remove(message.topic());
        } else if topics.len() < max {
            topics.insert(message.topic().to_owned());
        }
        Ok(())
    })?;
    Ok(topics)
}

/// Tries to delete a topic's retained message, unless a newer one replaces it first. The next scan shows the outcome.
async fn delete_retained(
    admin: &Admin,
    tenant: TenantId,
    erasures: &[Erasure],
    topic: &str,
) -> Result<(), &'static str> {
    let is_erased = async {
        let read = Ask::Retained { tenant, cursor: Box::new(RetainedCursor::new(topic)), max: 1 };
        let Ok((Answer::Retained { messages, .. }, _)) = admin.shard_rpc().ask_home(tenant, read).await
        else {
            return false;
        };
        messages.iter().all(|message| is_covered(erasures, topic, message.stored_props()))
    };
    let registry = admin.control.registry();
    let active = active_in(&admin.state(), registry.name(tenant).unwrap_or_default());
    let message = retained_deletion(tenant, topic, Wall(admin.now()), &active);
    let append = Append { message, partition: Partition(0), log: false, retain: true, spill: None };
    if let Some(store) = admin.control.shared_store()
        && let Some(log) = store.log()
    {
        log.replace_retained_if(append, is_erased).await;
        return Ok(());
    }
    // An empty commit reports the end of the log.
    let mut result = admin.writer.commit(Vec::new()).await;
    if let CommitResult::Done { last } = result
        && is_erased.await
    {
        result = admin.writer.retain_unless_updated(append, last).await;
    }
    match result {
        CommitResult::Done { .. } | CommitResult::Refused(Refusal::Conflict { .. }) => Ok(()),
        CommitResult::Refused(Refusal::Full | Refusal::TooLarge) => Err("the store is full"),
        CommitResult::Refused(Refusal::Unavailable) | CommitResult::Unknown => {
            Err("the store is unavailable")
        }
    }
}

/// A deletion is not logged, so that a full store accepts it. A connector that is still restarting would miss it.
async fn await_connectors(admin: &Admin, tenant: &str) {
    let latest = admin.state().of_tenant::<ErasureObject>(tenant).map(|stored| stored.revision).max();
    if let Some(revision) = latest {
        await_restarts(admin, tenant, revision).await;
    }
}

/// Spreads the wait for a tenant's connectors over its turns.
#[derive(Default)]
struct RestartWait {
    deadline: Option<Instant>,
}

impl RestartWait {
    /// Returns true if the wait is over. The next call then starts a new one.
    fn finish(&mut self, have_restarted: bool, now: Instant) -> bool {
        let deadline = *self.deadline.get_or_insert(now + RESTART_TIMEOUT);
        let is_over = have_restarted || now >= deadline;
        if is_over {
            self.deadline = None;
        }
        is_over
    }
}

/// The deletion of the retained messages of some erasures of one tenant. Later erasures do not join it, so it ends.
struct Deletion {
    objects: Vec<ErasureObject>,
    /// A hash of the topics that the last scan found.
    last_scan: Option<u64>,
    failed_scans: u32,
    restart_wait: RestartWait,
}

impl Deletion {
    /// Works for one turn. Returns true if no message is left.
    async fn advance(&mut self, admin: &Arc<Admin>, name: &str) -> Result<bool, String> {
        let Some(tenant) = admin.control.tenant(name) else {
            // A tenant that is being deleted has retained messages until its deletion has removed them.
            return Ok(admin.control.id_of(name).is_none());
        };
        // The name may belong to a new tenant by now.
        self.objects.retain(|object| ErasureObject::table(&admin.state()).contains_key(&object.name()));
        let erasures = &Vec::from_iter(self.objects.iter().map(ErasureObject::erasure));
        let started = Instant::now();
        while started.elapsed() < TURN {
            let scan = {
                let admin = Arc::clone(admin);
                let erasures = erasures.clone();
                move || {
                    retained_topics(&admin, tenant, &erasures, MAX_TOPICS).map_err(|error| error.to_string())
                }
            };
            let topics = task::spawn_blocking(scan).await.map_err(|error| error.to_string())??;
            if topics.is_empty() {
                return Ok(true);
            }
            let have_restarted = timeout(RESTART_WAIT_PER_TURN, await_connectors(admin, name)).await.is_ok();
            if !self.restart_wait.finish(have_restarted, Instant::now()) {
                return Ok(false);
            }
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&topics);
            self.failed_scans += u32::from(self.last_scan == Some(hash));
            self.last_scan = Some(hash);
            if self.failed_scans == MAX_FAILED_SCANS {
                return Err("the retained messages are still stored".to_owned());
            }
            let scanned = Instant::now();
            let delete = |topic: String| async move {
                if scanned.elapsed() >= TURN {
                    return Ok(());
                }
                let deletion = timeout(DELETION_TIMEOUT, delete_retained(admin, tenant, erasures, &topic));
                deletion.await.unwrap_or(Err("the store did not respond"))
            };
            futures_util::stream::iter(topics.into_iter().map(Ok))
                .try_for_each_concurrent(CONCURRENT_DELETIONS, delete)
                .await
                .map_err(|cause| format!("failed to delete a retained message: {cause}"))?;
        }
        Ok(false)
    }
}

fn next_pause(pause: Duration, has_failed: bool) -> Duration {
    if has_failed { (pause * 3 / 2).clamp(PAUSE, MAX_PAUSE) } else { PAUSE }
}

/// A tenant's state between its turns. Its pauses and failures delay no other tenant.
#[derive(Default)]
struct Turns {
    deletion: Option<Deletion>,
    /// When the last deletion ended.
    ended: Option<Instant>,
    pause: Duration,
    failure: Option<String>,
}

impl Turns {
    fn is_paused(&self) -> bool {
        self.ended.is_some_and(|ended| ended.elapsed() < self.pause)
    }

    /// Continues the deletion in progress, or starts one for `objects`.
    async fn take(&mut self, admin: &Arc<Admin>, tenant: &str, objects: Vec<ErasureObject>) {
        let deletion = self.deletion.get_or_insert(Deletion {
            objects,
            last_scan: None,
            failed_scans: 0,
            restart_wait: RestartWait::default(),
        });
        let result = deletion.advance(admin, tenant).await;
        self.failure = result.as_ref().err().map(|error| format!("tenant {tenant}: {error}"));
        match &result {
            Ok(false) => return,
            Ok(true) => lock(&admin.erasures.ready).extend(deletion.objects.iter().map(ErasureObject::name)),
            Err(error) => {
                mast_base::warn!(tenant, error, "failed to delete erased retained messages; will retry");
            }
        }
        self.deletion = None;
        self.ended = Some(Instant::now());
        self.pause = next_pause(self.pause, result.is_err());
    }
}

/// The erasures that this node has to work on, by tenant.
#[derive(Default)]
struct Work {
    /// These may still have retained messages.
    deleting: BTreeMap<String, Vec<ErasureObject>>,
    ready: BTreeMap<String, Vec<ErasureObject>>,
}

impl Work {
    fn of(admin: &Admin) -> Work {
        let mut work = Work::default();
        if !is_responsible(admin) {
            return work;
        }
        let state = admin.state();
        let mut ready = lock(&admin.erasures.ready);
        let former = std::mem::take(&mut *ready);
        for object in unfinished(&state) {
            let stage = if former.contains(&object.name()) {
                ready.insert(object.name());
                &mut work.ready
            } else {
                &mut work.deleting
            };
            stage.entry(object.tenant.clone()).or_default().push(object.clone());
        }
        work
    }

    /// Takes each tenant's oldest ready erasure, then each one's second, and so on.
    fn into_round(self) -> Vec<ErasureObject> {
        let mut ranked: Vec<(usize, ErasureObject)> = Vec::new();
        for mut objects in self.ready.into_values() {
            objects.sort_by_key(|object| object.requested);
            ranked.extend(objects.into_iter().enumerate());
        }
        ranked.sort_by_key(|(rank, object)| (*rank, object.requested));
        ranked.into_iter().take(MAX_PER_ROUND).map(|(_, object)| object).collect()
    }
}

/// Never returns.
async fn delete_in_turns(admin: &Arc<Admin>) {
    let mut tenants = BTreeMap::<String, Turns>::new();
    loop {
        let deleting = Work::of(admin).deleting;
        tenants.retain(|tenant, turns| {
            deleting.contains_key(tenant) || turns.is_paused() && turns.failure.is_none()
        });
        for (tenant, objects) in deleting {
            let turns = tenants.entry(tenant.clone()).or_default();
            if !turns.is_paused() {
                turns.take(admin, &tenant, objects).await;
            }
        }
        *lock(&admin.erasures.deletion_failure) = tenants.values().find_map(|turns| turns.failure.clone());
        sleep(POLL_INTERVAL).await;
    }
}

async fn round(admin: &Arc<Admin>, objects: Vec<ErasureObject>) -> Result<(), String> {
    let tenants = BTreeSet::from_iter(objects.iter().map(|object| object.tenant.clone()));
    for tenant in tenants {
        erase_stored_errors(admin, &tenant).await.map_err(|problem| problem.what)?;
    }
    admin.control.store().erase(&objects).await?;
    let marked = admin.change(|admin| async move {
        let mut batch = admin.batch(SELF);
        for object in objects {
            let state = admin.state();
            if !ErasureObject::table(&state).contains_key(&object.name()) {
                continue;
            }
            // In a cluster, a purge may have hidden the tenant's data from this round, so a successor has to follow.
            let is_awaited = !admin.is_shared() && admin.control.id_of(&object.tenant).is_some();
            if object.tenant == OWN {
                batch.delete_unaudited::<ErasureObject>(object.name());
            } else if is_awaited || admin.control.tenant(&object.tenant).is_some() {
                batch.put(&state, ErasureObject { finished: Some(admin.now()), ..object })?;
            }
        }
        admin.commit(batch).await
    });
    marked.await.map(drop).map_err(|problem| problem.what)
}

/// In a cluster, the first edge by name does the work.
fn is_responsible(admin: &Admin) -> bool {
    let first = admin.edge.get().and_then(|edge| edge.members.edges().into_iter().min());
    first.is_none() || admin.control.node() <= first
}

/// Returns once no erasure is unfinished.
async fn finish_all(admin: &Arc<Admin>) {
    let mut pause = PAUSE;
    loop {
        let objects = Work::of(admin).into_round();
        let tenants = BTreeSet::from_iter(objects.iter().map(|object| object.tenant.clone()));
        let is_due = lock(&admin.erasures.cooldowns).allow_round(&tenants, Instant::now());
        if !is_due {
            *lock(&admin.erasures.round_failure) = None;
            if unfinished(&admin.state()).next().is_none() {
                return;
            }
            sleep(POLL_INTERVAL).await;
            continue;
        }
        let result = round(admin, objects).await;
        if let Err(error) = &result {
            mast_base::warn!(error, "failed to remove erased data from the disk; will retry");
        } else {
            let until = Instant::now() + Duration::from_secs(rewrite_seconds(admin));
            lock(&admin.erasures.cooldowns).charge(tenants, until);
        }
        pause = next_pause(pause, result.is_err());
        *lock(&admin.erasures.round_failure) = result.err();
        timeout(pause, admin.erasures.awaited.notified()).await.unwrap_or_default();
    }
}

/// Never returns.
pub(crate) async fn run(admin: Arc<Admin>) {
    loop {
        admin.erasures.changed.notified().await;
        tokio::select! {
            biased;
            () = finish_all(&admin) => {}
            () = delete_in_turns(&admin) => {}
        }
        *lock(&admin.erasures.deletion_failure) = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_yields_its_turns_until_the_connectors_restart_or_time_out() {
        let start = Instant::now();
        let mut wait = RestartWait::default();
        assert!(!wait.finish(false, start));
        assert!(!wait.finish(false, start + RESTART_TIMEOUT / 2));
        assert!(wait.finish(false, start + RESTART_TIMEOUT));
        assert!(!wait.finish(false, start + RESTART_TIMEOUT), "a later restart gets its own wait");
        assert!(wait.finish(true, start + RESTART_TIMEOUT));
    }

    #[test]
    fn a_round_delays_the_next_one_only_for_its_own_tenants() {
        let busy = BTreeSet::from(["busy".to_owned()]);
        let both = BTreeSet::from(["busy".to_owned(), "other".to_owned()]);
        let now = Instant::now();
        let mut cooldowns = Cooldowns::default();
        cooldowns.charge(busy.clone(), now + PAUSE);
        assert!(!cooldowns.allow_round(&busy, now));
        assert!(cooldowns.allow_round(&both, now));
        assert!(cooldowns.allow_round(&busy, now + PAUSE));
        assert!(!cooldowns.allow_round(&BTreeSet::new(), now));
    }
}
