//! Stores which tenants a shared connector serves. It drives [`mast_jobs::membership`], which decides each step.

use crate::changes::propagation::{self, Start};
use crate::objects::connector_name::ConnectorName;
use crate::objects::drop_count::EarlierDrops;
use crate::objects::shared_connectors::{MemberObject, Phase, SharedConnectorObject};
use crate::resources::connectors::discard_session;
use crate::state::Kind;
use crate::statistics::drops;
use crate::{Admin, Batch, SELF};
use futures_util::future::join_all;
use mast_base::model::problem::Problem;
use mast_base::sync::lock;
use mast_config::connector::shared::{marked_name, unmarked_name};
use mast_jobs::membership::{Membership, Step, Work};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// The memberships that change in one commit. Other changes get their turn in between.
const STEPS_PER_COMMIT: usize = 100;
/// A request stops waiting once nothing has changed for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Which memberships to look at.
#[derive(Clone, Copy, Debug)]
pub enum Scope<'a> {
    All,
    Tenant(&'a str),
    /// Without its mark.
    Connector(&'a str),
}

/// What this node's tasks and requests have to tell each other.
#[derive(Default)]
pub(crate) struct Progress {
    /// The tenants with a task that has come further, until the background job has taken them.
    done: Mutex<BTreeSet<String>>,
    wants_pass: AtomicBool,
    has_news: Notify,
    /// Wakes the requests that wait for a task.
    task_done: watch::Sender<()>,
    /// Held for each batch of steps, or two callers would both delete a session, the second one perhaps a new one.
    batch_lock: tokio::sync::Mutex<()>,
}

impl Progress {
    pub fn note_done(&self, tenant: &str) {
        lock(&self.done).insert(tenant.to_owned());
        self.has_news.notify_one();
        self.task_done.send_replace(());
    }

    /// Has the background job look at all memberships now.
    pub fn request_pass(&self) {
        self.wants_pass.store(true, Ordering::Relaxed);
        self.has_news.notify_one();
    }

    pub async fn news(&self) {
        self.has_news.notified().await;
    }

    pub fn take_done(&self) -> BTreeSet<String> {
        std::mem::take(&mut *lock(&self.done))
    }

    pub fn take_request(&self) -> bool {
        self.wants_pass.swap(false, Ordering::Relaxed)
    }
}

/// The memberships in a scope that exist or may have to. Their names have the mark. Tenants that are not served have none.
fn candidates(admin: &Admin, scope: Scope<'_>) -> BTreeSet<ConnectorName> {
    let config = admin.control.config();
    let is_covered = |connector: &str| !matches!(scope, Scope::Connector(only) if only != connector);
    let state = admin.state();
    let connectors = state.connector_selectors(&config).map(|(name, _)| name.to_owned());
    let connectors = Vec::from_iter(connectors.filter(|name| is_covered(name)));
    let has_members = !MemberObject::table(&state).is_empty();
    drop(state);
    let tenants = match scope {
        _ if connectors.is_empty() && !has_members => Vec::new(),
        Scope::Tenant(tenant) => Vec::from_iter(admin.control.tenant(tenant).map(|_| tenant.to_owned())),
        Scope::All | Scope::Connector(_) => admin.control.tenant_names(),
    };
    let state = admin.state();
    let mut names = BTreeSet::new();
    for tenant in &tenants {
        let existing = state.of_tenant::<MemberObject>(tenant).map(|stored| &stored.value.connector);
        for connector in existing.filter(|name| is_covered(name)).chain(&connectors) {
            names.insert(ConnectorName::new(tenant, &marked_name(connector)));
        }
    }
    names
}

fn record_name(name: &ConnectorName) -> [&str; 2] {
    [&name.tenant, unmarked_name(&name.name).unwrap_or_default()]
}

fn membership(admin: &Admin, name: &ConnectorName) -> Membership {
    let [tenant, connector] = record_name(name);
    let state = admin.state();
    let stored = state.membership(&admin.control.config(), tenant, connector);
    let member = state.get::<MemberObject>(&[tenant, connector]).map(|stored| stored.value.clone());
    drop(state);
    Membership {
        work: member.map_or(Work::Pending, |member| admin.connectors.work_of(name, &member)),
        ..stored
    }
}

fn next_step(admin: &Admin, name: &ConnectorName) -> Option<Step> {
    membership(admin, name).next_step()
}

/// The memberships that have a step to take.
pub(crate) fn due(admin: &Admin, scope: Scope<'_>) -> BTreeSet<ConnectorName> {
    let mut names = candidates(admin, scope);
    names.retain(|name| next_step(admin, name).is_some());
    names
}

fn revision_of(admin: &Admin, name: &ConnectorName) -> Option<u64> {
    admin.state().get::<MemberObject>(&record_name(name)).map(|stored| stored.revision)
}

/// What was done for a step before its commit.
enum Preparation {
    None,
    /// For a new membership.
    EarlierDrops(Option<EarlierDrops>),
    /// The sessions of the record with this revision are deleted.
    SessionsDeleted(Option<u64>),
}

async fn prepare(admin: &Admin, name: &ConnectorName) -> Result<Preparation, Problem> {
    let Some(tenant) = admin.control.tenant(&name.tenant) else { return Ok(Preparation::None) };
    let revision = revision_of(admin, name);
    match next_step(admin, name) {
        Some(Step::Store(_)) if revision.is_none() => {
            let entries = drops::of(admin, &name.tenant, tenant).await?.entries;
            Ok(Preparation::EarlierDrops(EarlierDrops::of(&entries, &name.name, admin.now())))
        }
        Some(Step::Remove) => match discard_session(admin, tenant, &name.name).await {
            Ok(()) => Ok(Preparation::SessionsDeleted(revision)),
            Err(error) => {
                let message =
                    format!("the backlog of {}/{} is not deleted yet: {error}", name.tenant, name.name);
                Err(Problem::new(503, "backlog_left", message, "the broker keeps trying"))
            }
        },
        Some(Step::Store(_)) | None => Ok(Preparation::None),
    }
}

/// Adds a membership's next step to the batch, unless it is no longer the one that was prepared. Returns whether it has.
fn add_step(
    admin: &Admin,
    batch: &mut Batch,
    name: &ConnectorName,
    preparation: &Preparation,
) -> Result<bool, Problem> {
    let [tenant, connector] = record_name(name);
    let stored = admin.state().get::<MemberObject>(&[tenant, connector]).cloned();
    let member = match (next_step(admin, name), stored, preparation) {
        (Some(Step::Store(phase)), Some(stored), _) => {
            let joined = if phase == Phase::Joining { batch.next } else { stored.value.joined };
            MemberObject { phase, joined, ..stored.value }
        }
        (Some(Step::Store(phase)), None, Preparation::EarlierDrops(earlier_drops)) => MemberObject {
            tenant: tenant.to_owned(),
            connector: connector.to_owned(),
            phase,
            joined: batch.next,
            earlier_drops: *earlier_drops,
        },
        (Some(Step::Remove), Some(stored), Preparation::SessionsDeleted(revision))
            if *revision == Some(stored.revision) =>
        {
            batch.delete_unaudited::<MemberObject>(vec![tenant.to_owned(), connector.to_owned()]);
            return Ok(true);
        }
        _ => return Ok(false),
    };
    batch.put_assured(member).map(|()| true)
}

/// The audit record makes the commit fail if another edge has changed anything meanwhile.
async fn commit(admin: Arc<Admin>, prepared: BTreeMap<ConnectorName, Preparation>) -> Result<(), Problem> {
    let mut batch = admin.batch(SELF);
    let mut changed = Vec::new();
    for (name, preparation) in &prepared {
        let is_deleted = admin
            .state()
            .tenants
            .get(std::slice::from_ref(&name.tenant))
            .is_some_and(|stored| stored.value.ending);
        if !is_deleted
            && admin.control.tenant(&name.tenant).is_some()
            && add_step(&admin, &mut batch, name, preparation)?
        {
            changed.push(format!("{}/{}", name.tenant, name.name));
        }
    }
    if changed.is_empty() {
        return Ok(());
    }
    batch.note("update_members", format!("connector/{}", changed.join(",")), None)?;
    admin.commit(batch).await.map(|_| ())
}

/// Takes the next step of each membership. One's failure does not stop the others. Call it outside [`Admin::change`].
pub(crate) async fn take_steps(admin: &Arc<Admin>, names: BTreeSet<ConnectorName>) -> Result<(), Problem> {
    let mut result = Ok(());
    for names in Vec::from_iter(names).chunks(STEPS_PER_COMMIT) {
        let _batch_lock = admin.connectors.shared.progress.batch_lock.lock().await;
        if names.iter().any(|name| next_step(admin, name) == Some(Step::Remove)) {
            // Another edge may have removed it already, and the tenant may have joined again.
            admin.catch_up().await;
        }
        let mut prepared = BTreeMap::new();
        for (name, outcome) in names.iter().zip(join_all(names.iter().map(|name| prepare(admin, name))).await)
        {
            match outcome {
                Ok(preparation) => drop(prepared.insert(name.clone(), preparation)),
                Err(problem) => result = Err(problem),
            }
        }
        result = result.and(admin.change(move |admin| commit(admin, prepared)).await);
    }
    result
}

/// The deleted connectors that no served tenant has a session of any more.
pub(crate) fn finished_deletions(admin: &Admin) -> Vec<String> {
    let state = admin.state();
    let deleted = SharedConnectorObject::table(&state).values().filter(|stored| stored.value.is_deleted());
    let mut names = Vec::from_iter(deleted.map(|stored| stored.value.connector_name().to_owned()));
    drop(state);
    names.retain(|name| due(admin, Scope::Connector(name)).is_empty());
    names
}

/// Frees the names of deleted connectors.
pub(crate) async fn free_names(admin: Arc<Admin>) -> Result<(), Problem> {
    for name in finished_deletions(&admin) {
        let mut batch = admin.batch(SELF);
        // These tenants are not served. An unloaded one has its sessions deleted if it returns.
        let left = Vec::from_iter(
            admin.state().members_of(&name).filter(|member| member.phase != Phase::Ending).cloned(),
        );
        if left.len() <= STEPS_PER_COMMIT {
            batch.delete_unaudited::<SharedConnectorObject>(vec![name.clone()]);
        }
        for member in left.into_iter().take(STEPS_PER_COMMIT) {
            if admin.control.is_unloaded(&member.tenant) {
                batch.put_assured(MemberObject { phase: Phase::Ending, ..member })?;
            } else {
                batch.delete_unaudited::<MemberObject>(vec![member.tenant, member.connector]);
            }
        }
        batch.note("finish_deletion", format!("shared_connector/{name}"), None)?;
        admin.commit(batch).await?;
    }
    Ok(())
}

/// Returns once the selected tenants in a scope have joined, the others have stopped collecting, and deleted connectors are
/// gone. After an error, the background job continues. Call it outside [`Admin::change`].
pub async fn settle(admin: &Arc<Admin>, scope: Scope<'_>) -> Result<(), Problem> {
    let mut task_done = admin.connectors.shared.progress.task_done.subscribe();
    let mut deadline = Instant::now() + STALL_TIMEOUT;
    let mut fewest_left = usize::MAX;
    loop {
        task_done.mark_unchanged();
        let names = due(admin, scope);
        let had_steps = !names.is_empty();
        let mut outcome = take_steps(admin, names).await;
        if !matches!(scope, Scope::Tenant(_)) && !finished_deletions(admin).is_empty() {
            outcome = outcome.and(admin.change(free_names).await);
        }
        let mut left = candidates(admin, scope);
        let latest = left.iter().filter_map(|name| revision_of(admin, name)).max();
        left.retain(|name| !membership(admin, name).is_settled());
        if left.is_empty() && outcome.is_ok() {
            // The background job may have stored the last step, which the other edges must have before the response.
            if let Some(revision) = latest
                && admin.is_shared()
            {
                propagation::record(revision..=revision);
            }
            return Ok(());
        }
        if left.len() < fewest_left {
            fewest_left = left.len();
            deadline = Instant::now() + STALL_TIMEOUT;
        } else if Instant::now() >= deadline {
            return outcome.and(Err(stalled(admin, left.first())));
        }
        if !had_steps || outcome.is_err() {
            drop(tokio::time::timeout(POLL_INTERVAL, task_done.changed()).await);
        }
    }
}

fn stalled(admin: &Admin, name: Option<&ConnectorName>) -> Problem {
    let Some(name) = name else { return Problem::slow() };
    let cause = match admin.connectors.start_of(name) {
        Start::Failed { error, .. } => format!(": {error}"),
        Start::Standby | Start::Pending | Start::Subscribed => String::new(),
    };
    let message = format!(
        "the connector {} has not updated its subscriptions in the tenant {}{cause}",
        name.name, name.tenant
    );
    Problem::new(503, "slow", message, "check its state before you rely on it")
}

/// Like [`settle`], after the connector was stored with `revision`. It also waits until the tenants that were members already
/// have subscribed to its new routes, on whichever edge. Returns the error of a tenant that could not, if there is one.
pub async fn activate(admin: &Arc<Admin>, connector: &str, revision: u64) -> Result<Option<String>, Problem> {
    settle(admin, Scope::Connector(connector)).await?;
    let name = ConnectorName::new("", &marked_name(connector));
    admin.connectors.ready(|other| other.name == name.name).await;
    let deadline = Instant::now() + STALL_TIMEOUT;
    loop {
        let mut others = propagation::confirm(admin, revision..=revision, Some(&name)).await;
        others.starts.push(admin.connectors.start_of(&name));
        if others.lagging.is_empty() && !others.starts.contains(&Start::Pending) {
            return Ok(others.starts.into_iter().find_map(|start| match start {
                Start::Failed { error, .. } => Some(error),
                Start::Standby | Start::Pending | Start::Subscribed => None,
            }));
        }
        if Instant::now() >= deadline {
            let message = "the connector is stored, but has not subscribed in all its tenants yet";
            return Err(Problem::new(503, "slow", message, "check its state before you rely on it"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
