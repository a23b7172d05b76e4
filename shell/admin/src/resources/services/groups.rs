//! Gives each selected tenant the groups of a service, and ends those that are no longer wanted. It drives
//! [`mast_jobs::service_groups`], which decides each step.

use crate::node::internal_client::{ClientError, InternalClient};
use crate::objects::services::ServiceGroupObject;
use crate::resources::declared::create_anchor;
use crate::{Admin, SELF};
use futures_util::future::join_all;
use mast_base::model::problem::Problem;
use mast_core::declared::{anchor_id, service_group};
use mast_jobs::service_groups::{Group, Work};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The groups that change in one commit. Other changes get their turn in between.
const STEPS_PER_COMMIT: usize = 100;
/// A group needs at most four steps. The other rounds repeat those that have failed.
const MAX_ROUNDS: usize = 8;
/// How often a commit is tried if other edges interrupt it.
const MAX_ATTEMPTS: usize = 8;

/// The name of a [`ServiceGroupObject`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupName {
    tenant: String,
    service: String,
    filter: String,
}

impl GroupName {
    fn new(tenant: &str, service: &str, filter: &str) -> GroupName {
        GroupName { tenant: tenant.to_owned(), service: service.to_owned(), filter: filter.to_owned() }
    }

    fn state(&self, admin: &Admin) -> Group {
        admin.state().service_group(&self.tenant, &self.service, &self.filter)
    }
}

/// The groups of one tenant, or of all, that have a step to take. A tenant that is not served has none.
pub(crate) fn due(admin: &Admin, only: Option<&str>) -> BTreeSet<GroupName> {
    let mut tenants = match only {
        Some(tenant) => Vec::from_iter(admin.control.tenant(tenant).map(|_| tenant.to_owned())),
        None => admin.control.tenant_names(),
    };
    let state = admin.state();
    tenants.retain(|tenant| !state.is_being_deleted(tenant));
    let mut names = BTreeSet::new();
    for tenant in &tenants {
        let mut add = |service: &str, filter: &str| {
            if !state.service_group(tenant, service, filter).is_settled() {
                names.insert(GroupName::new(tenant, service, filter));
            }
        };
        for stored in state.of_tenant::<ServiceGroupObject>(tenant) {
            add(&stored.value.service, &stored.value.filter);
        }
        for service in state.services().filter(|service| state.is_selected(service, tenant)) {
            for filter in &service.topics {
                add(&service.name, filter);
            }
        }
    }
    names
}

/// Does the work of a group's phase, and returns what that was.
async fn work(admin: &Admin, name: &GroupName) -> Result<Option<Work>, Problem> {
    let Some(tenant) = admin.control.tenant(&name.tenant) else { return Ok(None) };
    let Some(work) = name.state(admin).work() else { return Ok(None) };
    let outcome = match work {
        Work::CreateAnchor => {
            let group =
                admin.state().service(&name.service).map(|service| service.group(&name.tenant, &name.filter));
            let Some(group) = group else { return Ok(None) };
            create_anchor(admin, tenant, &group).await
        }
        Work::DeleteAnchor => {
            InternalClient::discard(admin, tenant, &anchor_id(&service_group(&name.service, &name.filter)))
                .await
        }
    };
    outcome.map(|()| Some(work)).map_err(|error| {
        let GroupName { tenant, service, filter } = name;
        let message = format!(
            "the service {service} cannot update its subscription to {filter} in the tenant {tenant}: {error}"
        );
        match error {
            ClientError::Refused(_) => {
                Problem::new(409, "not_started", message, "check the node rules for the user $connector")
            }
            ClientError::NoRecipient | ClientError::Io(_) => {
                Problem::new(503, "slow", message, "check the log")
            }
        }
    })
}

#[derive(Clone)]
struct Step {
    name: GroupName,
    done: Option<Work>,
}

/// The audit record makes the commit fail if another edge has changed anything meanwhile.
async fn commit(admin: Arc<Admin>, steps: Vec<Step>) -> Result<(), Problem> {
    let mut batch = admin.batch(SELF);
    let mut changed = BTreeSet::new();
    for Step { name, done } in steps {
        let group = name.state(&admin);
        let next = group.next_phase(done);
        let is_deleted = admin.state().is_being_deleted(&name.tenant);
        if next == group.phase || is_deleted || admin.control.tenant(&name.tenant).is_none() {
            continue;
        }
        let GroupName { tenant, service, filter } = name;
        changed.insert(format!("{service}/{tenant}"));
        match next {
            Some(phase) => batch.put_assured(ServiceGroupObject { tenant, service, filter, phase })?,
            None => batch.delete_unaudited::<ServiceGroupObject>(vec![tenant, service, filter]),
        }
    }
    if changed.is_empty() {
        return Ok(());
    }
    batch.note("update_groups", format!("service/{}", Vec::from_iter(changed).join(",")), None)?;
    admin.commit(batch).await.map(|_| ())
}

/// Takes the next step of each group. One's failure does not stop the others.
async fn take_steps(admin: &Arc<Admin>, names: &[GroupName]) -> Result<(), Problem> {
    let _order = admin.services.step_lock.lock().await;
    if names.iter().any(|name| name.state(admin).work() == Some(Work::DeleteAnchor)) {
        // Another edge may have ended the group already, and started a new one of its name.
        admin.catch_up().await;
    }
    let mut result = Ok(());
    let mut steps = Vec::new();
    let outcomes = join_all(names.iter().map(|name| work(admin, name))).await;
    for (name, outcome) in names.iter().zip(outcomes) {
        match outcome {
            Ok(done) => steps.push(Step { name: name.clone(), done }),
            Err(problem) => result = Err(problem),
        }
    }
    let mut committed = Err(Problem::write_conflict());
    for _ in 0..MAX_ATTEMPTS {
        if committed.as_ref().is_err_and(Problem::is_write_conflict) {
            let steps = steps.clone();
            committed = admin.change(move |admin| commit(admin, steps)).await;
        }
    }
    result.and(committed)
}

/// Returns once one tenant, or each, has exactly the groups that its services want. After an error, a background job continues.
/// Call it outside [`Admin::change`].
pub async fn settle(admin: &Arc<Admin>, only: Option<&str>) -> Result<(), Problem> {
    let mut result = Ok(());
    for _ in 0..MAX_ROUNDS {
        let names = Vec::from_iter(due(admin, only));
        if names.is_empty() {
            return Ok(());
        }
        for names in names.chunks(STEPS_PER_COMMIT) {
            result = take_steps(admin, names).await.and(result);
        }
    }
    if due(admin, only).is_empty() { Ok(()) } else { result.and(Err(Problem::slow())) }
}
