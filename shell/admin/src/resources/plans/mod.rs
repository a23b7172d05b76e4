//! Applies plans. Their limits, rules and presence are read from the plan's record; [`copies`] stores their streams and groups
//! in each tenant, and `admission` refuses a new tenant's clients until all of that is in place.

mod admission;
pub mod copies;

use crate::changes::reconcile::{Cause, Resource, stage_limits};
use crate::objects::plans::{AssignmentObject, PlanObject, SetupObject};
use crate::{Admin, Batch};
use mast_base::model::problem::Problem;
use std::sync::Arc;

impl Resource for PlanObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        if cause == Cause::Startup {
            load(admin);
            return Ok(());
        }
        let plans = cause.changed::<Self>().concat();
        if plans.is_empty() {
            return Ok(());
        }
        stage_own_settings(admin, cause).await;
        admin.control.forget_deleted_plans(&admin.state());
        let mut tenants = cause.changed::<AssignmentObject>().concat();
        tenants.extend(plans.iter().flat_map(|plan| admin.state().tenants_of_plan(plan)));
        admin.control.follow_plans(&admin.state(), &tenants);
        admin.apply_share_limits();
        admin.control.update_shards();
        admin.apply_tenant_policies().await?;
        admin.settle().await
    }
}

/// A commit can move rules or limits between a plan and its tenants, and the shards must get both halves in one update.
async fn stage_own_settings(admin: &Arc<Admin>, cause: Cause<'_>) {
    // An invalid list is reported when the rules are reconciled.
    super::rules::stage(admin, cause).await.unwrap_or_default();
    stage_limits(admin, cause);
}

/// Prepares all plans, without sending them to the shards. The kinds that follow send them together with the tenants' own
/// rules and limits, because either part alone could drop the messages of a restored session.
fn load(admin: &Admin) {
    let state = admin.state();
    let tenants = Vec::from_iter(state.assignments().map(|one| one.tenant.clone()));
    admin.control.follow_plans(&state, &tenants);
    admin.control.set_limits(&Vec::from_iter(state.limits.values().map(|stored| stored.value.clone())));
    for tenant in &tenants {
        // A restored tenant can lack the streams and groups that its plan has gained since the backup.
        if !admin.is_complete(&state, tenant) {
            admin.control.acceptor().authenticator.hold_tenant(tenant);
        }
    }
}

impl Resource for AssignmentObject {
    async fn reconcile(admin: &Arc<Admin>, cause: Cause<'_>) -> Result<(), Problem> {
        let tenants = cause.changed::<Self>().concat();
        if !tenants.is_empty() {
            stage_own_settings(admin, cause).await;
        }
        // A tenant that is not served yet gets the rest when it is admitted.
        admin.control.follow_plans(&admin.state(), &tenants);
        let is_running =
            |tenant: &String| admin.control.id_of(tenant).is_some() && !admin.is_starting(tenant);
        if !tenants.iter().any(is_running) && cause.deleted::<Self>(admin).is_empty() {
            return Ok(());
        }
        admin.apply_share_limits();
        admin.control.update_shards();
        admin.apply_tenant_policies().await?;
        admin.settle().await
    }
}

/// The dispatcher admits the tenants that are ready after every change.
impl Resource for SetupObject {
    async fn reconcile(_: &Arc<Admin>, _: Cause<'_>) -> Result<(), Problem> {
        Ok(())
    }
}

pub fn unknown_plan(name: &str) -> Problem {
    let hint = "create it with `mast plan create`, or choose one from `mast plan list`";
    Problem::invalid(format!("there is no plan {name:.64?}"), hint).at("plan")
}

/// Whether a tenant is created by the commit that gives it a plan.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Joining {
    NewTenant,
    RunningTenant,
}

/// Adds the writes that give a tenant a plan, or none. The caller must add the tenant's record after them, if it has one, and
/// call [`copies::roll_out`] after the commit.
pub fn assign(
    admin: &Admin,
    batch: &mut Batch,
    tenant: &str,
    plan: Option<&str>,
    joining: Joining,
) -> Result<(), Problem> {
    let Some(name) = plan else {
        // For a new tenant, it is what a tenant of the configuration file has left under this name.
        let former = admin.state().get::<AssignmentObject>(&[tenant]).cloned();
        if let Some(former) = former {
            batch.delete(&former.value);
        }
        return Ok(());
    };
    add_assignment(admin, batch, tenant, name)?.add_to(admin, batch, joining)
}

/// Adds only a tenant's assignment to a plan, which the batch may have changed. Returns the copies that the tenant then lacks.
pub fn add_assignment(
    admin: &Admin,
    batch: &mut Batch,
    tenant: &str,
    name: &str,
) -> Result<copies::Missing, Problem> {
    let stored = || admin.state().get::<PlanObject>(&[name]).map(|stored| stored.value.clone());
    let plan = batch.written::<PlanObject>(name).or_else(stored).ok_or_else(|| unknown_plan(name))?;
    let missing = copies::Missing::find(&admin.state(), &admin.control.config(), &plan, tenant);
    if let Some(conflict) = missing.conflicts().first() {
        let hint = "delete the tenant's own one, or choose another plan";
        return Err(Problem::new(409, "plan_conflict", conflict.clone(), hint).at("plan"));
    }
    let assignment = AssignmentObject { tenant: tenant.to_owned(), plan: plan.name };
    batch.put(&admin.state(), assignment)?;
    Ok(missing)
}
