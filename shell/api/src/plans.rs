//! Routes for plans. Only a global caller can use them; a tenant sees the effective values in its own routes.

use super::Routes;
use super::plan_change::{self, PlanChange};
use super::wire::{Body, Caller, Names, Page, Params, Part, done, json_response, json_with_etag, page_of};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::node::client_binding;
use mast_admin::objects::plans::{AssignmentObject, PlanLimit, PlanObject};
use mast_admin::objects::rules::RuleSpec;
use mast_admin::resources::group_order;
use mast_admin::resources::plans::copies::{Missing, roll_out};
use mast_admin::state::{Kind, Stored};
use mast_base::model::problem::Problem;
use mast_base::model::records::TenantObject;
use mast_config::limit_ceilings;
use mast_core::tenant::limits::Row;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use utoipa::ToSchema;

pub(super) const MAX_PLANS: usize = 1000;
/// How long a request waits for the tenants to get their streams and groups. A background job does the rest.
const ROLL_OUT_TIMEOUT: Duration = Duration::from_secs(8);
/// The most tenants that an error or the warnings name.
const MAX_NAMED_TENANTS: usize = 10;
/// The most assignments of removed tenants that are deleted with a plan.
const MAX_ORPHANS: usize = 200;

/// A plan.
#[derive(Serialize, ToSchema)]
struct PlanView {
    name: String,
    description: String,
    /// By the names in docs/limits.md.
    limits: BTreeMap<String, PlanLimit>,
    /// They follow each tenant's own rules. Unlike null, an empty list denies by default.
    rules: Option<Vec<RuleSpec>>,
    presence: bool,
    receipts: bool,
    /// The settings of each stream, by its name.
    streams: BTreeMap<String, BTreeMap<String, Value>>,
    /// The settings of each group, by its name.
    groups: BTreeMap<String, BTreeMap<String, Value>>,
    /// How many tenants have it.
    tenants: usize,
    revision: u64,
    /// What may not work as intended, such as a stream that a tenant cannot get.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    warnings: Vec<String>,
}

/// A plan to create.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewPlan {
    /// 1 to 64 characters from A-Z, a-z, 0-9, _ and -.
    name: String,
    #[serde(default)]
    description: String,
}

/// How a request treats the stored plan.
#[derive(Clone, Copy)]
pub(super) enum Mode {
    Create,
    Replace,
    Merge,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_plans, create_plan)).routes(routes!(
        read_plan,
        put_plan,
        patch_plan,
        delete_plan
    ))
}

/// The error for a change of something that a tenant has from its plan.
pub(super) fn owned_by_plan(what: &str) -> Problem {
    let hint = "the operator can change it in the plan, or give the tenant another plan";
    Problem::new(409, "owned_by_plan", format!("{what} is set by the tenant's plan"), hint)
}

/// The tenants of a plan that exist, and are not being deleted.
fn tenants_of(admin: &Admin, plan: &str) -> Vec<String> {
    let mut tenants = admin.state().tenants_of_plan(plan);
    tenants.retain(|tenant| {
        let is_deleting =
            admin.state().get::<TenantObject>(&[tenant.as_str()]).map(|stored| stored.value.ending);
        is_deleting.map_or_else(|| admin.control.id_of(tenant).is_some(), |is_deleting| !is_deleting)
    });
    tenants
}

fn view(admin: &Admin, stored: Stored<PlanObject>, warnings: Vec<String>) -> PlanView {
    let PlanObject { name, description, limits, rules, presence, receipts, streams, groups } = stored.value;
    let tenants = tenants_of(admin, &name).len();
    PlanView {
        name,
        description,
        limits,
        rules,
        presence,
        receipts,
        streams,
        groups,
        tenants,
        revision: stored.revision,
        warnings,
    }
}

/// Describes the streams and groups that some tenants cannot get.
fn conflicts(admin: &Admin, plan: &PlanObject) -> Vec<String> {
    if !plan.has_declarations() {
        return Vec::new();
    }
    let tenants = tenants_of(admin, &plan.name);
    let missing = tenants.iter().filter_map(|tenant| Missing::of_tenant(admin, tenant));
    missing.flat_map(|missing| missing.conflicts().to_vec()).take(MAX_NAMED_TENANTS).collect()
}

/// Gives the tenants their streams and groups, and describes what is left.
pub(super) async fn roll_out_plan(admin: &Arc<Admin>, plan: &PlanObject) -> Vec<String> {
    let tenants = tenants_of(admin, &plan.name);
    let outcome = tokio::time::timeout(ROLL_OUT_TIMEOUT, roll_out(admin, &tenants)).await;
    let mut warnings = conflicts(admin, plan);
    match outcome {
        Ok(Ok(())) => {}
        Ok(Err(problem)) => warnings.push(format!("{}; the broker keeps trying", problem.message)),
        Err(_) => {
            warnings.push("the remaining tenants get their streams and groups in the background".to_owned())
        }
    }
    warnings
}

/// The warnings about `%c` in the rules, for some of a plan's tenants.
fn binding_warnings(admin: &Admin, plan: &str) -> Vec<String> {
    let tenants = tenants_of(admin, plan);
    let warnings = tenants.iter().flat_map(|tenant| client_binding::warnings(admin, Some(tenant.as_str())));
    warnings.take(MAX_NAMED_TENANTS).collect()
}

/// Returns the plan before and after the change. A change without effect commits nothing.
async fn commit(
    caller: Caller,
    name: String,
    change: PlanChange,
    mode: Mode,
) -> Result<(PlanObject, Stored<PlanObject>), Problem> {
    let admin = &caller.admin;
    let stored = admin.state().get::<PlanObject>(&[name.as_str()]).cloned();
    let empty = PlanObject { name, ..PlanObject::default() };
    let base = match (mode, &stored) {
        (Mode::Create, Some(_)) => return Err(Problem::exists("plan", "choose another name").at("name")),
        (Mode::Merge, None) => return Err(Problem::missing("plan")),
        (Mode::Merge, Some(stored)) => stored.value.clone(),
        (Mode::Create | Mode::Replace, _) => empty.clone(),
    };
    caller.check_match(stored.as_ref().map_or(0, |stored| stored.revision))?;
    let count = PlanObject::table(&admin.state()).len();
    if stored.is_none() && count >= MAX_PLANS {
        return Err(Problem::invalid(format!("a broker can have {MAX_PLANS} plans"), "delete one first"));
    }
    let former = stored.as_ref().map_or(empty, |stored| stored.value.clone());
    let plan = change.apply(base)?;
    plan_change::check_filters(&former, &plan)?;
    group_order::check_plan(admin, &plan, Some(&former))?;
    let revision = match stored {
        Some(stored) if stored.value == plan => stored.revision,
        Some(_) | None => caller.store(admin, plan.clone()).await?,
    };
    Ok((former, Stored { value: plan, revision }))
}

pub(super) async fn write(
    caller: Caller,
    name: String,
    change: PlanChange,
    mode: Mode,
) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let admin = Arc::clone(&caller.admin);
    plan_change::check_name(&name)?;
    let worker = Arc::clone(&admin);
    let owner = name.clone();
    let change = caller.requester().compute(move || change.with_checked_rules(&worker, &owner)).await?;
    let requester = caller.requester();
    let (former, stored) = caller.requester().change(move |_| commit(caller, name, change, mode)).await?;
    let plan = &stored.value;
    let mut warnings = Vec::new();
    if plan.streams != former.streams || plan.groups != former.groups {
        warnings = roll_out_plan(&admin, plan).await;
    }
    for (name, limit) in plan.limits.iter().filter(|(name, limit)| former.limits.get(*name) != Some(limit)) {
        let config = admin.control.config();
        warnings.extend(Row::named(name).and_then(|id| limit_ceilings::warning(&config, id, limit.value)));
    }
    if former.rules.is_none() && plan.rules.is_some() {
        let warning = "the plan now has rules, so auth.default_access decides its tenants' requests that match no rule, and denies them by default";
        warnings.push(warning.to_owned());
    }
    if plan.rules != former.rules {
        let worker = Arc::clone(&admin);
        let name = plan.name.clone();
        // The change is stored, so a failure of this check must not fail the request.
        let found = requester.compute(move || Ok(binding_warnings(&worker, &name))).await;
        warnings.extend(found.unwrap_or_default());
    }
    let status = if matches!(mode, Mode::Create) { 201 } else { 200 };
    let view = view(&admin, stored, warnings);
    Ok(json_with_etag(status, view.revision, &view))
}

/// Lists the plans.
#[utoipa::path(get, path = "/api/v1/plans", tag = "plans", params(Part),
    responses((status = 200, body = Page<PlanView>), (status = "4XX", body = Problem)))]
async fn list_plans(caller: Caller, Params(part): Params<Part>) -> Result<Response, Problem> {
    caller.is_global()?;
    let all = Vec::from_iter(PlanObject::table(&caller.admin.state()).values().cloned());
    let Page { items, total, next } =
        page_of(all.into_iter().map(|stored| (stored.value.name.clone(), stored)), &part)?;
    let items = items.into_iter().map(|stored| view(&caller.admin, stored, Vec::new())).collect();
    Ok(json_response(200, &Page::<PlanView> { items, total, next }))
}

/// Creates an empty plan.
#[utoipa::path(post, path = "/api/v1/plans", tag = "plans", request_body = NewPlan,
    responses((status = 201, body = PlanView), (status = "4XX", body = Problem)))]
async fn create_plan(caller: Caller, Body(new): Body<NewPlan>) -> Result<Response, Problem> {
    let change = PlanChange { description: Some(new.description), ..PlanChange::default() };
    write(caller, new.name, change, Mode::Create).await
}

/// Returns a plan.
#[utoipa::path(get, path = "/api/v1/plans/{name}", tag = "plans", params(("name" = String, Path, description = "The plan")),
    responses((status = 200, body = PlanView), (status = "4XX", body = Problem)))]
async fn read_plan(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    caller.is_global()?;
    let stored = caller.admin.state().get::<PlanObject>(&[name.as_str()]).cloned();
    let stored = stored.ok_or_else(|| Problem::missing("plan"))?;
    let warnings = conflicts(&caller.admin, &stored.value);
    let view = view(&caller.admin, stored, warnings);
    Ok(json_with_etag(200, view.revision, &view))
}

/// Creates a plan, or replaces all its settings. Its limits, rules and presence are active once the request returns.
#[utoipa::path(put, path = "/api/v1/plans/{name}", tag = "plans", request_body = PlanChange,
    params(("name" = String, Path, description = "The plan")),
    responses((status = 200, body = PlanView), (status = "4XX", body = Problem)))]
async fn put_plan(
    caller: Caller,
    Names(name): Names<String>,
    Body(change): Body<PlanChange>,
) -> Result<Response, Problem> {
    write(caller, name, change, Mode::Replace).await
}

/// Changes some of a plan's settings, and keeps the others.
#[utoipa::path(patch, path = "/api/v1/plans/{name}", tag = "plans", request_body = PlanChange,
    params(("name" = String, Path, description = "The plan")),
    responses((status = 200, body = PlanView), (status = "4XX", body = Problem)))]
async fn patch_plan(
    caller: Caller,
    Names(name): Names<String>,
    Body(change): Body<PlanChange>,
) -> Result<Response, Problem> {
    write(caller, name, change, Mode::Merge).await
}

/// A shared connector whose selector names the plan.
fn connector_selecting(admin: &Admin, plan: &str) -> Option<String> {
    let config = admin.control.config();
    let state = admin.state();
    let mut selectors = state.connector_selectors(&config);
    selectors.find(|(_, selector)| selector.names_plan(plan)).map(|(name, _)| name.to_owned())
}

async fn remove(caller: Caller, name: String) -> Result<(), Problem> {
    let admin = &caller.admin;
    let stored = admin.state().get::<PlanObject>(&[name.as_str()]).cloned();
    let stored = stored.ok_or_else(|| Problem::missing("plan"))?;
    caller.check_match(stored.revision)?;
    let tenants = tenants_of(admin, &name);
    if !tenants.is_empty() {
        let named = tenants[..tenants.len().min(MAX_NAMED_TENANTS)].join(", ");
        let message =
            format!("the plan {name} is in use by {} of the tenants, including {named}", tenants.len());
        return Err(Problem::new(409, "in_use", message, "give them another plan with `mast tenant set`"));
    }
    if let Some(connector) = connector_selecting(admin, &name) {
        let message = format!("the plan {name} is in use by the shared connector {connector}");
        return Err(Problem::new(409, "in_use", message, "remove it from that connector's plans first"));
    }
    super::services::check_plan_unused(admin, &name)?;
    let mut batch = admin.batch(&caller.who);
    // Tenants that have left the configuration file keep their assignments until now.
    let mut orphans = admin.state().tenants_of_plan(&name);
    orphans.retain(|tenant| admin.control.id_of(tenant).is_none());
    for tenant in orphans.into_iter().take(MAX_ORPHANS) {
        batch.delete(&AssignmentObject { tenant, plan: name.clone() });
    }
    batch.delete(&stored.value);
    admin.commit(batch).await.map(|_| ())
}

/// Deletes a plan that no tenant has and no shared connector selects.
#[utoipa::path(delete, path = "/api/v1/plans/{name}", tag = "plans", params(("name" = String, Path, description = "The plan")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub(super) async fn delete_plan(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    caller.requester().change(move |_| remove(caller, name)).await?;
    Ok(done())
}
