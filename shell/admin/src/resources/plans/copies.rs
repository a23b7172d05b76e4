//! Stores a plan's streams and groups in its tenants. Each tenant needs its own, because they hold its messages.
//!
//! The work is derived from the stored objects, so any edge can repeat or continue it. A commit stores the copies together with
//! a [`SetupObject`], which a second commit removes once the groups have subscribed.

use super::Joining;
use crate::objects::plans::{PlanObject, SetupObject};
use crate::resources::declared::Declaration;
use crate::state::State;
use crate::{Admin, Batch, SELF};
use futures_util::future::join_all;
use mast_base::model::declared::{GroupObject, StreamObject};
use mast_base::model::problem::Problem;
use mast_config::Config;
use mast_core::topic;
use std::sync::Arc;

/// The tenants that are set up together. Other changes get their turn in between.
pub const TENANTS_PER_STEP: usize = 32;
/// How often a step is tried if other edges interrupt it.
const MAX_ATTEMPTS: usize = 4;

/// Whether a tenant's stream or group is the copy of one in its plan.
pub fn is_of_plan<T: Declaration>(state: &State, tenant: &str, name: &str) -> bool {
    let declared = state.plan_of(tenant).and_then(|plan| T::of_plan(plan).get(name));
    let Some(filter) = declared.and_then(|settings| settings.get("filter")?.as_str()) else { return false };
    state.get::<T>(&[tenant, name]).is_none_or(|stored| stored.value.filter() == filter)
}

/// A stream or group as the plan has it, and what the tenant has under its name.
struct Replacement<T> {
    wanted: T,
    former: Option<T>,
}

/// What a tenant lacks of its plan's streams and groups.
pub struct Missing {
    tenant: String,
    streams: Vec<Replacement<StreamObject>>,
    groups: Vec<Replacement<GroupObject>>,
    conflicts: Vec<String>,
}

/// Why a tenant cannot have `wanted`, if its own objects are in the way. `added` counts the copies that precede it.
fn obstacle<T: Declaration>(state: &State, tenant: &str, wanted: &T, added: usize) -> Option<String> {
    let kind = T::KIND;
    if let Some(former) = T::table(state).get(&wanted.name()) {
        let filter = former.value.filter();
        return (filter != wanted.filter())
            .then(|| format!("its {kind} of that name has the filter {filter}"));
    }
    let own = Vec::from_iter(state.of_tenant::<T>(tenant).map(|stored| &stored.value));
    if own.len() + added >= T::MAX_PER_TENANT {
        return Some(format!("a tenant can have {} {kind}s", T::MAX_PER_TENANT));
    }
    let other =
        own.iter().find(|other| !T::MAY_OVERLAP && topic::overlap(other.filter(), wanted.filter()))?;
    Some(format!("it overlaps the {kind} {}", other.name().join("/")))
}

impl Missing {
    pub fn find(state: &State, config: &Config, plan: &PlanObject, tenant: &str) -> Missing {
        let mut missing = Missing {
            tenant: tenant.to_owned(),
            streams: Vec::new(),
            groups: Vec::new(),
            conflicts: Vec::new(),
        };
        missing.streams = missing.of_kind(state, config, plan);
        missing.groups = missing.of_kind(state, config, plan);
        missing
    }

    fn of_kind<T: Declaration>(
        &mut self,
        state: &State,
        config: &Config,
        plan: &PlanObject,
    ) -> Vec<Replacement<T>> {
        let tenant = self.tenant.as_str();
        let mut replacements: Vec<Replacement<T>> = Vec::new();
        for (name, settings) in T::of_plan(plan) {
            let former = state.get::<T>(&[tenant, name.as_str()]).map(|stored| &stored.value);
            // The configuration file takes precedence, as it does for limits.
            if former.is_some_and(|former| former.settings() == *settings)
                || T::is_of_file(config, &[tenant.to_owned(), name.clone()])
            {
                continue;
            }
            let added = replacements.iter().filter(|one| one.former.is_none()).count();
            let parsed = T::parse(tenant, name, settings).map_err(|_| "its settings are invalid".to_owned());
            match parsed.and_then(|wanted| obstacle(state, tenant, &wanted, added).map_or(Ok(wanted), Err)) {
                Ok(wanted) => replacements.push(Replacement { wanted, former: former.cloned() }),
                Err(reason) => self.conflicts.push(format!(
                    "the tenant {tenant} cannot have the {} {name} of the plan {}: {reason}",
                    T::KIND,
                    plan.name
                )),
            }
        }
        replacements
    }

    /// For a tenant's stored plan. `None` if it has none, or is not served.
    pub fn of_tenant(admin: &Admin, tenant: &str) -> Option<Missing> {
        admin.control.tenant(tenant)?;
        let state = admin.state();
        let plan = state.plan_of(tenant)?;
        Some(Missing::find(&state, &admin.control.config(), plan, tenant))
    }

    /// Whether there is nothing to store. There may be conflicts.
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty() && self.groups.is_empty()
    }

    /// Describes each stream or group that the tenant cannot get.
    pub fn conflicts(&self) -> &[String] {
        &self.conflicts
    }

    /// The plan's audit record covers these writes. The state must not be locked.
    pub(super) fn add_to(self, admin: &Admin, batch: &mut Batch, joining: Joining) -> Result<(), Problem> {
        let is_new = joining == Joining::NewTenant;
        if self.groups.iter().any(|group| is_new || group.former.is_none()) {
            let holds_clients =
                is_new || admin.is_starting(&self.tenant) || admin.state().awaits_groups(&self.tenant);
            batch.put_assured(SetupObject { tenant: self.tenant, holds_clients })?;
        }
        for Replacement { wanted, former } in self.streams {
            batch.put_assured(wanted.complete(admin, former.as_ref())?)?;
        }
        for Replacement { wanted, .. } in self.groups {
            batch.put_assured(wanted)?;
        }
        Ok(())
    }
}

fn is_outdated(admin: &Admin, tenant: &str) -> bool {
    Missing::of_tenant(admin, tenant).is_some_and(|missing| !missing.is_empty())
}

fn setup_revision(admin: &Admin, tenant: &str) -> Option<u64> {
    admin.control.tenant(tenant)?;
    admin.state().get::<SetupObject>(&[tenant]).map(|stored| stored.revision)
}

/// Whether [`roll_out`] has work for this tenant.
pub(crate) fn is_unfinished(admin: &Admin, tenant: &str) -> bool {
    setup_revision(admin, tenant).is_some() || is_outdated(admin, tenant)
}

/// Commits a batch with an audit record, which makes it fail if another edge has changed anything meanwhile.
async fn commit_for(
    admin: &Admin,
    mut batch: Batch,
    action: &str,
    tenants: Vec<String>,
) -> Result<(), Problem> {
    if tenants.is_empty() {
        return Ok(());
    }
    batch.note(action, format!("tenant/{}", tenants.join(",")), None)?;
    admin.commit(batch).await.map(|_| ())
}

/// Stores the missing copies of at least one of these tenants.
async fn store_copies(admin: Arc<Admin>, tenants: Vec<String>) -> Result<(), Problem> {
    let mut batch = admin.batch(SELF);
    let mut changed = Vec::new();
    for tenant in tenants {
        if !batch.has_room_for_tenant() {
            break;
        }
        if let Some(missing) = Missing::of_tenant(&admin, &tenant).filter(|missing| !missing.is_empty()) {
            missing.add_to(&admin, &mut batch, Joining::RunningTenant)?;
            changed.push(tenant);
        }
    }
    commit_for(&admin, batch, "copy_plan", changed).await
}

/// A tenant whose groups have subscribed, and the revision of its marker before they did.
struct Started {
    tenant: String,
    revision: u64,
}

async fn start_groups(admin: &Admin, tenant: String, revision: u64) -> Result<Started, Problem> {
    let names =
        Vec::from_iter(admin.state().of_tenant::<GroupObject>(&tenant).map(|one| one.value.name.clone()));
    for name in names {
        let stored = admin.state().get::<GroupObject>(&[tenant.as_str(), name.as_str()]).cloned();
        if let Some(stored) = stored
            && let Err(problem) = stored.value.start(admin).await
        {
            return Err(Problem {
                message: format!("group {tenant}/{name}: {}", problem.message),
                ..problem
            });
        }
    }
    Ok(Started { tenant, revision })
}

/// A marker that was written again stands for further groups, and stays.
async fn remove_markers(admin: Arc<Admin>, started: Vec<Started>) -> Result<(), Problem> {
    let mut batch = admin.batch(SELF);
    let mut changed = Vec::new();
    for Started { tenant, revision } in started {
        if setup_revision(&admin, &tenant) == Some(revision) {
            batch.delete_unaudited::<SetupObject>(vec![tenant.clone()]);
            changed.push(tenant);
        }
    }
    commit_for(&admin, batch, "start_groups", changed).await
}

async fn set_up(admin: &Arc<Admin>, tenants: &[String]) -> Result<(), Problem> {
    for _ in 0..tenants.len() {
        let outdated = Vec::from_iter(tenants.iter().filter(|tenant| is_outdated(admin, tenant)).cloned());
        if outdated.is_empty() {
            break;
        }
        admin.change(move |admin| store_copies(admin, outdated)).await?;
    }
    let mut starts = Vec::new();
    for tenant in tenants {
        if let Some(revision) = setup_revision(admin, tenant) {
            starts.push(start_groups(admin, tenant.clone(), revision));
        }
    }
    if starts.is_empty() {
        return Ok(());
    }
    // The shards learn of a new tenant's groups only now that it has an ID.
    admin.apply_tenant_policies().await?;
    let mut started = Vec::new();
    let mut result = Ok(());
    for outcome in join_all(starts).await {
        match outcome {
            Ok(tenant) => started.push(tenant),
            Err(problem) => result = Err(problem),
        }
    }
    if !started.is_empty() {
        admin.change(move |admin| remove_markers(admin, started)).await?;
    }
    result
}

/// Gives these tenants the streams and groups of their plans. One tenant's failure does not stop the others. Call it outside
/// [`Admin::change`].
pub async fn roll_out(admin: &Arc<Admin>, tenants: &[String]) -> Result<(), Problem> {
    let mut result = Ok(());
    for step in tenants.chunks(TENANTS_PER_STEP) {
        let mut outcome = set_up(admin, step).await;
        for _ in 1..MAX_ATTEMPTS {
            if outcome.as_ref().is_err_and(|problem| problem.is_write_conflict() || problem.code == "slow") {
                outcome = set_up(admin, step).await;
            }
        }
        result = result.and(outcome);
    }
    result
}
