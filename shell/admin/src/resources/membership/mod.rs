//! Stores which tenants a shared connector or a service reads. It drives [`mast_jobs::membership`], which decides each step.
//!
//! The two differ only in who does the work between the steps: a connector's task, or [`of_service`].

pub(crate) mod definitions;
mod of_service;
mod steps;

pub(crate) use steps::{finished_deletions, free_names, take_steps};

use crate::Admin;
use crate::changes::propagation::{self, Start};
use crate::objects::connector_name::ConnectorName;
use crate::objects::services::ServiceGroupObject;
use crate::objects::shared_connectors::{MemberObject, SharedConnectorObject};
use crate::state::{Kind, State};
use mast_base::masking::mask_text;
use mast_base::model::problem::Problem;
use mast_base::sync::lock;
use mast_config::connector::shared::{marked_name, unmarked_name};
use mast_jobs::membership::Membership;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// A request stops waiting once nothing has changed for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A request gives up after a node rule has refused a service's subscription this often. The other groups are settled by then.
const MAX_REFUSALS: usize = 4;

/// Which memberships to look at.
#[derive(Clone, Copy, Debug)]
pub enum Scope<'a> {
    All,
    Tenant(&'a str),
    Tenants(&'a [String]),
    /// Without its mark.
    Connector(&'a str),
    Services,
}

impl Scope<'_> {
    fn covers(self, reader: &Reader) -> bool {
        match (self, reader) {
            (Scope::All | Scope::Tenant(_) | Scope::Tenants(_), _)
            | (Scope::Services, Reader::Service { .. }) => true,
            (Scope::Connector(only), Reader::Connector(name)) => only == name,
            (Scope::Connector(_), Reader::Service { .. }) | (Scope::Services, Reader::Connector(_)) => false,
        }
    }
}

/// What has a backlog in each tenant that it selects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reader {
    /// Without its mark.
    Connector(String),
    /// One filter of a service's `topics`.
    Service { name: String, filter: String },
}

/// Names a membership.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Member {
    tenant: String,
    reader: Reader,
}

impl Member {
    pub fn tenant(&self) -> &str {
        &self.tenant
    }

    pub const fn is_of_service(&self) -> bool {
        matches!(self.reader, Reader::Service { .. })
    }

    fn task_name(&self, connector: &str) -> ConnectorName {
        ConnectorName::new(&self.tenant, &marked_name(connector))
    }

    /// A service's work is always pending, because it is done with the step.
    fn membership(&self, admin: &Admin) -> Membership {
        let state = admin.state();
        match &self.reader {
            Reader::Service { name, filter } => state.service_membership(&self.tenant, name, filter),
            Reader::Connector(name) => {
                let stored = state.membership(&admin.control.config(), &self.tenant, name);
                let Some(record) = state.get::<MemberObject>(&[&self.tenant, name]).cloned() else {
                    return stored;
                };
                drop(state);
                Membership { work: admin.connectors.work_of(&self.task_name(name), &record.value), ..stored }
            }
        }
    }

    fn revision(&self, admin: &Admin) -> Option<u64> {
        let state = admin.state();
        match &self.reader {
            Reader::Connector(name) => Some(state.get::<MemberObject>(&[&self.tenant, name])?.revision),
            Reader::Service { name, filter } => {
                Some(state.get::<ServiceGroupObject>(&[&self.tenant, name, filter])?.revision)
            }
        }
    }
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

/// The readers that have a record in a tenant.
fn recorded_readers<'a>(state: &'a State, tenant: &'a str) -> impl Iterator<Item = Reader> + 'a {
    let connectors = state.of_tenant::<MemberObject>(tenant).map(|stored| &stored.value);
    let groups = state.of_tenant::<ServiceGroupObject>(tenant).map(|stored| &stored.value);
    let services =
        groups.map(|group| Reader::Service { name: group.service.clone(), filter: group.filter.clone() });
    connectors.map(|member| Reader::Connector(member.connector.clone())).chain(services)
}

/// The memberships in a scope that exist or may have to. Tenants that are not served have none.
fn candidates(admin: &Admin, scope: Scope<'_>) -> BTreeSet<Member> {
    let config = admin.control.config();
    let state = admin.state();
    let mut defined = Vec::from_iter(
        state.connector_selectors(&config).map(|(name, _)| Reader::Connector(name.to_owned())),
    );
    for service in state.services() {
        let filters = service.topics.iter().cloned();
        defined.extend(filters.map(|filter| Reader::Service { name: service.name.clone(), filter }));
    }
    let has_records =
        !MemberObject::table(&state).is_empty() || !ServiceGroupObject::table(&state).is_empty();
    drop(state);
    let tenants = match scope {
        _ if defined.is_empty() && !has_records => Vec::new(),
        Scope::Tenant(tenant) => Vec::from_iter(admin.control.tenant(tenant).map(|_| tenant.to_owned())),
        Scope::Tenants(names) => {
            names.iter().filter(|name| admin.control.tenant(name).is_some()).cloned().collect()
        }
        Scope::All | Scope::Connector(_) | Scope::Services => admin.control.tenant_names(),
    };
    let state = admin.state();
    let mut members = BTreeSet::new();
    for tenant in tenants.iter().filter(|tenant| !state.is_being_deleted(tenant)) {
        let readers = recorded_readers(&state, tenant).chain(defined.iter().cloned());
        let covered = readers.filter(|reader| scope.covers(reader));
        members.extend(covered.map(|reader| Member { tenant: tenant.clone(), reader }));
    }
    members
}

/// The memberships that have a step to take.
pub(crate) fn due(admin: &Admin, scope: Scope<'_>) -> BTreeSet<Member> {
    let mut members = candidates(admin, scope);
    members.retain(|member| {
        let membership = member.membership(admin);
        membership.next_step().is_some() || member.is_of_service() && membership.awaits_subscription()
    });
    members
}

/// The groups of services that have a step to take once their backlog is delivered. No task reports that.
pub(crate) fn draining(admin: &Admin, scope: Scope<'_>) -> BTreeSet<Member> {
    let mut members = candidates(admin, scope);
    members.retain(|member| member.is_of_service() && member.membership(admin).awaits_backlog());
    members
}

/// Ends those of the `draining` groups that this node finds empty.
pub(crate) async fn end_drained(admin: &Arc<Admin>, draining: BTreeSet<Member>) -> Result<(), Problem> {
    let mut ending = draining.clone();
    take_steps(admin, draining).await?;
    ending.retain(|member| member.membership(admin).next_step().is_some());
    take_steps(admin, ending).await
}

/// Returns once the selected tenants in a scope have joined, the others have stopped collecting, and deleted readers are
/// gone. After an error, the background job continues. Call it outside [`Admin::change`].
pub async fn settle(admin: &Arc<Admin>, scope: Scope<'_>) -> Result<(), Problem> {
    let mut task_done = admin.memberships.task_done.subscribe();
    let mut deadline = Instant::now() + STALL_TIMEOUT;
    let mut fewest_left = usize::MAX;
    let mut refusals = 0;
    let earlier = draining(admin, scope);
    loop {
        task_done.mark_unchanged();
        let members = due(admin, scope);
        let had_steps = !members.is_empty();
        let mut outcome = take_steps(admin, members).await;
        if matches!(scope, Scope::All | Scope::Connector(_)) && !finished_deletions(admin).is_empty() {
            outcome = outcome.and(admin.change(free_names).await);
        }
        let mut left = candidates(admin, scope);
        let latest = left.iter().filter_map(|member| member.revision(admin)).max();
        left.retain(|member| !member.membership(admin).is_settled());
        if left.is_empty() && outcome.is_ok() {
            // An empty group would keep a connected backend from its successor until the background job ends it.
            end_drained(admin, &draining(admin, scope) - &earlier).await.unwrap_or_default();
            // The background job may have stored the last step, which the other edges must have before the response.
            if let Some(revision) = latest
                && admin.is_shared()
            {
                propagation::record(revision..=revision);
            }
            return Ok(());
        }
        refusals += usize::from(outcome.as_ref().is_err_and(|problem| problem.code == "not_started"));
        if refusals >= MAX_REFUSALS && outcome.is_err() && left.iter().all(Member::is_of_service) {
            return outcome;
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

fn stalled(admin: &Admin, member: Option<&Member>) -> Problem {
    let Some(member @ Member { tenant, reader: Reader::Connector(connector) }) = member else {
        return Problem::slow();
    };
    let name = member.task_name(connector);
    let cause = match admin.connectors.start_of(&name) {
        Start::Failed { error, .. } => format!(": {error}"),
        Start::Standby | Start::Pending | Start::Subscribed => String::new(),
    };
    let message = format!(
        "the connector {} has not updated its subscriptions in the tenant {tenant}{cause}",
        name.name
    );
    Problem::new(503, "slow", message, "check its state before you rely on it")
}

/// Like [`settle`], after the connector was stored with `revision`. It also waits for the connector's new routes. Returns the
/// error of a tenant that could not subscribe to those, if there is one.
pub async fn activate(admin: &Arc<Admin>, connector: &str, revision: u64) -> Result<Option<String>, Problem> {
    settle(admin, Scope::Connector(connector)).await?;
    await_routes(admin, connector, revision).await
}

/// Waits until each tenant of the connector has subscribed to the routes of `revision` or has failed to, on whichever edge.
async fn await_routes(admin: &Arc<Admin>, connector: &str, revision: u64) -> Result<Option<String>, Problem> {
    let name = ConnectorName::new("", &marked_name(connector));
    let is_member = |other: &ConnectorName| other.name == name.name;
    admin.connectors.claim_unowned(admin, is_member).await;
    admin.connectors.ready(is_member).await;
    let deadline = Instant::now() + STALL_TIMEOUT;
    loop {
        let mut others = propagation::confirm(admin, revision..=revision, Some(&name)).await;
        others.starts.push(admin.connectors.start_of(&name));
        if others.lagging.is_empty() && !others.starts.contains(&Start::Pending) {
            let failure = others.starts.into_iter().find_map(|start| match start {
                Start::Failed { error, .. } => Some(error),
                Start::Standby | Start::Pending | Start::Subscribed => None,
            });
            // No edge reports a tenant that has lost its owner during the change.
            if !admin.connectors.claim_unowned(admin, is_member).await {
                return Ok(failure);
            }
        }
        if Instant::now() >= deadline {
            let message =
                format!("the connector {connector} is stored, but has not subscribed in all its tenants yet");
            return Err(Problem::new(503, "slow", message, "check its state before you rely on it"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the connectors of the configuration file follow it, on whichever edge they run. Returns warnings.
pub async fn activate_configured(admin: &Arc<Admin>) -> Vec<String> {
    let mut warnings = Vec::from_iter(settle(admin, Scope::All).await.err().map(|problem| problem.message));
    let config = admin.control.config();
    for name in config.shared_connectors.keys() {
        let stored = admin.state().get::<SharedConnectorObject>(&[name]).map(|stored| stored.revision);
        // Only a cluster stores it.
        let Some(revision) = stored else { continue };
        match await_routes(admin, name, revision).await {
            Ok(None) => {}
            Ok(Some(error)) => {
                warnings.push(format!("the connector {name} cannot start: {}", mask_text(&error)))
            }
            Err(problem) => warnings.push(problem.message),
        }
    }
    admin.connectors.claim_unowned(admin, |name| unmarked_name(&name.name).is_none()).await;
    admin.connectors.ready(|_| true).await;
    warnings
}
