//! Drives [`mast_jobs::erasures`], which explains the steps, and applies stored erasures to this node.

use super::alarms::erase_stored_errors;
use crate::changes::reconcile::{Cause, Resource};
use crate::state::{Kind, State};
use crate::{Admin, SELF};
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt as _, TryStreamExt as _};
use mast_base::model::erasure::ErasureObject;
use mast_base::model::problem::Problem;
use mast_base::model::records::Object;
use mast_base::sync::lock;
use mast_base::task;
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::erasure::{Erasure, is_covered, retained_deletion};
use mast_core::ids::TenantId;
use mast_core::store::port::{Append, CommitResult, Refusal};
use mast_core::store::position::Partition;
use mast_core::tenant::registry::OWN;
use mast_core::time::Wall;
use mast_core::topic::RetainedCursor;
use mast_jobs::erasures::{Action, Completion, Erasures, Event, Name, TenantState, Unfinished};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// The most retained topics that one scan collects.
const MAX_TOPICS: usize = 10_000;
/// How long a tenant's turn starts deletions after its scan.
const TURN: Duration = Duration::from_secs(3);
const CONCURRENT_DELETIONS: usize = 16;
const DELETION_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Progress {
    erasures: Mutex<Erasures>,
    changed: Notify,
}

impl Progress {
    /// Why this node's latest round or a tenant's latest turn failed, if one did.
    pub fn failure(&self) -> Option<String> {
        lock(&self.erasures).failure().map(str::to_owned)
    }
}

/// Never returns.
pub(crate) async fn run(admin: Arc<Admin>) {
    let mut running = FuturesUnordered::from_iter([perform(&admin, Erasures::FIRST_ACTION)]);
    while let Some(event) = running.next().await {
        if let Event::Scanned(Err(error))
        | Event::Deleted(Err(error))
        | Event::Blanked(Err(error))
        | Event::Finished(Err(error)) = &event
        {
            mast_base::warn!(error, "failed to remove erased data from the disk; will retry");
        }
        let actions = lock(&admin.erasures.erasures).handle(admin.clock.mono(), event);
        for action in actions {
            running.push(perform(&admin, action));
        }
    }
}

async fn perform(admin: &Arc<Admin>, action: Action) -> Event {
    match action {
        Action::Observe(interval) => {
            let changed = admin.erasures.changed.notified();
            match interval {
                Some(interval) => timeout(interval, changed).await.unwrap_or_default(),
                None => changed.await,
            }
            observe(admin).await
        }
        Action::Scan(names) => Event::Scanned(scan(admin, &names).await),
        Action::DeleteRetained(names, topics) => Event::Deleted(delete_retained(admin, &names, topics).await),
        Action::Blank(names) => Event::Blanked(blank(admin, &names).await),
        Action::Finish(names) => {
            let finished = admin.change(|admin| finish(admin, names)).await;
            Event::Finished(finished.map_err(|problem| problem.message))
        }
    }
}

async fn observe(admin: &Admin) -> Event {
    let is_responsible = admin.is_responsible().await == Ok(true);
    let state = admin.state();
    let unfinished = unfinished(&state).map(|object| {
        let name = Name { tenant: object.tenant.clone(), id: object.id.clone() };
        (name, Unfinished { requested: object.requested, tenant: tenant_state(admin, &object.tenant) })
    });
    Event::Observed { unfinished: unfinished.collect(), is_responsible }
}

fn tenant_state(admin: &Admin, tenant: &str) -> TenantState {
    if tenant == OWN {
        return TenantState::Purged;
    }
    match (admin.deletions.awaits_erasures(tenant), admin.control.id_of(tenant)) {
        (Some(true), _) => TenantState::Emptied,
        (Some(false), _) => TenantState::Deleting,
        (None, Some(_)) if admin.control.tenant(tenant).is_some() || admin.control.is_unloaded(tenant) => {
            TenantState::Present
        }
        (None, Some(_)) => TenantState::Deleting,
        (None, None) if admin.is_shared() => TenantState::Unknown,
        (None, None) => TenantState::Emptied,
    }
}

/// Those of the erasures that are still stored and unfinished.
fn objects(state: &State, names: &[Name]) -> Vec<ErasureObject> {
    let stored = names.iter().filter_map(|name| state.get::<ErasureObject>(&[&name.tenant, &name.id]));
    stored.filter(|stored| stored.value.finished.is_none()).map(|stored| stored.value.clone()).collect()
}

/// The ID of the one tenant of these erasures, and what they select. `None` if it is gone.
fn selection(admin: &Admin, names: &[Name]) -> Option<(TenantId, Vec<Erasure>)> {
    // The lock keeps the name from passing to a new tenant in between.
    let state = admin.state();
    let objects = objects(&state, names);
    let tenant = admin.control.id_of(&objects.first()?.tenant)?;
    Some((tenant, objects.iter().map(ErasureObject::erasure).collect()))
}

async fn scan(admin: &Arc<Admin>, names: &[Name]) -> Result<BTreeSet<String>, String> {
    let Some((tenant, erasures)) = selection(admin, names) else { return Ok(BTreeSet::new()) };
    let admin = Arc::clone(admin);
    let topics = task::spawn_blocking(move || retained_topics(&admin, tenant, &erasures, MAX_TOPICS)).await;
    topics.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

async fn delete_retained(admin: &Admin, names: &[Name], topics: BTreeSet<String>) -> Result<(), String> {
    let Some((tenant, erasures)) = &selection(admin, names) else { return Ok(()) };
    let started = Instant::now();
    let delete = |topic: String| async move {
        if started.elapsed() >= TURN {
            return Ok(());
        }
        let deletion = delete_topic(admin, &names[0].tenant, *tenant, erasures, &topic);
        timeout(DELETION_TIMEOUT, deletion).await.unwrap_or(Err("the store did not respond"))
    };
    futures_util::stream::iter(topics.into_iter().map(Ok))
        .try_for_each_concurrent(CONCURRENT_DELETIONS, delete)
        .await
        .map_err(|cause| format!("failed to delete a retained message: {cause}"))
}

/// Tries to delete a topic's retained message, unless a newer one replaces it first. The next scan shows the outcome.
async fn delete_topic(
    admin: &Admin,
    name: &str,
    tenant: TenantId,
    erasures: &[Erasure],
    topic: &str,
) -> Result<(), &'static str> {
    let is_erased = async {
        // No shard knows an unloaded tenant, and no client can replace its messages.
        if admin.control.is_unloaded(name) {
            return true;
        }
        let read = AdminRequest::Retained { tenant, cursor: Box::new(RetainedCursor::new(topic)), max: 1 };
        let Ok((AdminResponse::Retained { messages, .. }, _)) =
            admin.shard_rpc().request_home(tenant, read).await
        else {
            return false;
        };
        messages.iter().all(|message| is_covered(erasures, topic, message.stored_props()))
    };
    let active = active_in(&admin.state(), name);
    let message = retained_deletion(tenant, topic, Wall(admin.now()), &active);
    let append = Append { message, partition: Partition(0), log: false, retain: true, spill: None };
    if let Some(store) = admin.control.shared_store() {
        store.log().replace_retained_if(append, is_erased).await;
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

async fn blank(admin: &Arc<Admin>, names: &[Name]) -> Result<Duration, String> {
    for tenant in BTreeSet::from_iter(names.iter().map(|name| &name.tenant)) {
        erase_stored_errors(admin, tenant).await.map_err(|problem| problem.message)?;
    }
    let objects = objects(&admin.state(), names);
    admin.control.store().erase(&objects).await?;
    Ok(Duration::from_secs(rewrite_seconds(admin)))
}

async fn finish(admin: Arc<Admin>, names: Vec<Name>) -> Result<(), Problem> {
    let mut batch = admin.batch(SELF);
    {
        let state = admin.state();
        for object in objects(&state, &names) {
            match tenant_state(&admin, &object.tenant).completion() {
                Completion::MarkFinished => {
                    batch.put(&state, ErasureObject { finished: Some(admin.now()), ..object })?;
                }
                Completion::Remove => batch.delete_unaudited::<ErasureObject>(object.name()),
                Completion::Keep => {}
            }
        }
    }
    admin.commit(batch).await.map(drop)
}

/// An estimate of how long a round takes to rewrite a cluster's buckets, which is also the cooldown. Zero on a single node.
pub fn rewrite_seconds(admin: &Admin) -> u64 {
    admin.control.shared_store().map_or(0, |store| store.log().rewrite_seconds())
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

/// The erasure that replaces the unfinished ones of a purged tenant. It selects nothing and belongs to the broker, so a new
/// tenant of that name does not inherit it. Its round empties the files that still hold the purged data.
pub(super) fn successor(state: &State, tenant: &str) -> Option<ErasureObject> {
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
        {
            store.log().clear_cache();
        }
        admin.apply_tenant_policies().await?;
        for name in changed {
            let object = ErasureObject::table(&admin.state()).get(&name).map(|stored| stored.value.clone());
            if let Some(object) = &object {
                admin.traces.erase(object);
            }
            if let Some(object @ ErasureObject { tenant, client, filter, finished: None, .. }) = &object
                && let Some(id) = admin.control.tenant(tenant)
            {
                admin.connectors.erase(tenant, &object.erasure());
                admin.past_alarms.erase_errors(tenant);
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
