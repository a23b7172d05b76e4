//! Routes for a tenant's limits. docs/limits.md lists their names.

use super::Routes;
use super::nodes;
use super::wire::AdminHandle;
use super::wire::{Body, Caller, Names, Page, json_response, json_with_etag, present};
use crate::routing::routes;
use axum::extract::{Request, State};
use axum::http::Method;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::node::limit_layers::{LimitSource, ResolvedLimit};
use mast_base::model::problem::Problem;
use mast_base::model::records::LimitObject;
use mast_config::limit_ceilings;
use mast_config::tenant_limits::node_default;
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::ids::TenantId;
use mast_core::sys::TenantUsage;
use mast_core::tenant::limits::{Limit, Row};
use mast_core::tenant::memory::Footprint;
use serde::{Deserialize, Serialize};

/// A limit of a tenant.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LimitView {
    pub name: String,
    /// The unit, as the reference of the limits prints it.
    pub unit: String,
    /// The active value. Absent if there is no limit.
    pub value: Option<u64>,
    /// Violations are counted, but the limit is not enforced.
    pub observe: bool,
    /// The current usage, for limits that track it.
    pub used: Option<u64>,
    /// How often the limit was hit since startup.
    pub hits: Hits,
    /// Where the limit is set.
    pub source: Source,
    /// Changes with every update. 0 if the limit was not set through the API.
    pub revision: u64,
    /// The node's setting that applies if the tenant has no value. Null if there is none.
    pub node_default: Option<u64>,
    /// Names a setting of the node that keeps the value from taking effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The tenant's plan, if the value comes from there. `source` is then `all_tenants`, as for any inherited value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
}

/// How often a limit was hit.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Hits {
    /// Times that something was refused, shortened or delayed.
    pub enforced: u64,
    /// Violations that were only counted.
    pub observed: u64,
}

/// Where a limit is set.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// There is no limit.
    None,
    /// It is inherited: from the configuration for all tenants, or from the tenant's plan.
    AllTenants,
    /// The configuration, for this tenant.
    File,
    /// This API.
    Api,
}

/// A change of a limit, or a limit as it was read.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LimitChange {
    /// Omitted, it stays with PATCH. Null together with `source` stands for no limit.
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<u64>)]
    pub value: Option<Option<u64>>,
    /// Count violations without enforcing the limit. Omitted, it is false with PUT and stays with PATCH.
    pub observe: Option<bool>,
    /// As it was read. Unless it is `api`, a value that equals the default for all tenants stays inherited.
    pub source: Option<Source>,
}

impl LimitChange {
    /// The tenant's own limit after the change. With `merge`, omitted fields stay.
    fn apply(
        &self,
        own: Option<Limit>,
        default: Option<Limit>,
        merge: bool,
    ) -> Result<Option<Limit>, Problem> {
        let current = own.or(default).filter(|_| merge);
        let value = match (self.value, self.source, current) {
            (Some(Some(value)), ..) => value,
            (Some(None), Some(Source::None), _) => return Ok(None),
            (Some(None), Some(_), _) => Limit::NONE,
            (None, ..) if merge && self.observe.is_none() => return Ok(own),
            (None, _, Some(current)) => current.value,
            (Some(None), None, _) | (None, _, None) => {
                let hint = "send a value, or remove the limit with DELETE";
                return Err(Problem::new(400, "body", "the limit has no value", hint).at("value"));
            }
        };
        let observe = self.observe.or(current.map(|current| current.observe)).unwrap_or(false);
        let may_inherit = match self.source {
            Some(source) => !matches!(source, Source::Api),
            None => self.value.is_none() && own.is_none(),
        };
        Ok(Some(Limit { value, observe }).filter(|limit| !may_inherit || Some(*limit) != default))
    }
}

/// A tenant's usage and limit hits, summed over this node's shards.
async fn shard_usage(admin: &Admin, id: TenantId) -> Result<TenantUsage, Problem> {
    let responses = admin
        .shard_rpc()
        .request_all(&AdminRequest::Limits { tenant: id })
        .await
        .map_err(|_| Problem::slow())?;
    let mut sum = TenantUsage::default();
    for reply in responses {
        let AdminResponse::Limits(part) = reply else { return Err(Problem::missing("tenant")) };
        sum.add(&part);
    }
    Ok(sum)
}

/// All limits of a tenant, in the order of the table.
async fn all(admin: &Admin, tenant: &str, id: TenantId) -> Result<Vec<LimitView>, Problem> {
    let usage = shard_usage(admin, id).await?;
    Ok(Row::all().map(|key| view(admin, &usage, tenant, id, key)).collect())
}

/// One limit of a tenant.
async fn one(admin: &Admin, tenant: &str, id: TenantId, key: Row) -> Result<LimitView, Problem> {
    let usage = if key.is_share() { TenantUsage::default() } else { shard_usage(admin, id).await? };
    Ok(view(admin, &usage, tenant, id, key))
}

fn view(admin: &Admin, usage: &TenantUsage, tenant: &str, id: TenantId, key: Row) -> LimitView {
    let revision = admin.state().get::<LimitObject>(&[tenant, key.name()]).map(|stored| stored.revision);
    let resolved = admin.limit_layers(tenant, key).resolve();
    let limit = resolved.and_then(ResolvedLimit::active);
    let source = match resolved.map(|resolved| resolved.source) {
        Some(LimitSource::Configured) => Source::File,
        Some(LimitSource::Stored) => Source::Api,
        Some(LimitSource::Plan | LimitSource::AllTenants) => Source::AllTenants,
        None => Source::None,
    };
    let (used, hits) = usage_and_hits(admin, usage, id, key);
    let config = admin.control.config();
    // A stored limit without a value exempts the tenant, which the node's settings may not allow either.
    let exemption = matches!(source, Source::Api).then_some(Limit::NONE);
    let value = limit.map(|limit| limit.value);
    let warning = value.or(exemption).and_then(|value| limit_ceilings::warning(&config, key, value));
    let is_of_plan = resolved.is_some_and(|resolved| matches!(resolved.source, LimitSource::Plan));
    LimitView {
        name: key.name().to_owned(),
        unit: key.definition().unit.name().to_owned(),
        value,
        observe: limit.is_some_and(|limit| limit.observe),
        used,
        hits,
        source,
        revision: revision.unwrap_or(0),
        node_default: Row::named(key.name()).and_then(|row| node_default(&config, row)),
        warnings: Vec::from_iter(warning),
        plan: is_of_plan.then(|| admin.state().plan_name_of(tenant).map(str::to_owned)).flatten(),
    }
}

fn usage_and_hits(admin: &Admin, shards: &TenantUsage, id: TenantId, key: Row) -> (Option<u64>, Hits) {
    let no_hits = Hits { enforced: 0, observed: 0 };
    match key {
        // The store, not the shards, accounts for the log.
        Row::LogBytes => {
            let log = admin.control.store().log_use_of(id);
            (Some(log.bytes), Hits { enforced: log.enforced, observed: log.observed })
        }
        Row::ReservedMemory => {
            let bytes = admin.control.memory().tenants().footprints().get(&id).map_or(0, Footprint::total);
            (Some(bytes), no_hits)
        }
        row => {
            let enforced = shards.hits.enforced[row as usize];
            let observed = shards.hits.observed[row as usize];
            (shards.usage.of(row), Hits { enforced, observed })
        }
    }
}

fn named(name: &str) -> Result<Row, Problem> {
    Row::named(name).ok_or_else(|| Problem::missing("limit"))
}

/// Checks that the API may set a tenant's limit, and to this value.
fn check(admin: &Admin, tenant: &str, key: Row, value: Option<u64>, observe: bool) -> Result<(), Problem> {
    admin.control.check_limit_owner(tenant, key)?;
    check_value(key, value, observe)
}

pub(super) fn check_value(key: Row, value: Option<u64>, observe: bool) -> Result<(), Problem> {
    if observe && key.is_share() {
        let message = format!("{} cannot be observed", key.name());
        return Err(Problem::invalid(message, "set it without observe").at("observe"));
    }
    let Some(value) = value else { return Ok(()) };
    key.check(value).map_err(|message| {
        Problem::invalid(message.0, "send a value in this range, or delete the limit").at("value")
    })
}

/// Checks a limit as setting it would.
pub(super) fn check_stored(admin: &Admin, limit: &LimitObject) -> Result<(), Problem> {
    check(admin, &limit.tenant, named(&limit.name)?, Some(limit.value), limit.observe)
}

/// Names the node's setting that keeps a stored limit from taking effect.
pub(super) fn ceiling_warning(admin: &Admin, tenant: &str, name: &str) -> Option<String> {
    let value = admin.state().get::<LimitObject>(&[tenant, name])?.value.value;
    limit_ceilings::warning(&admin.control.config(), Row::named(name)?, value)
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new()
        .routes(routes!(list).layer(from_fn_with_state(handle.clone(), summed_list)))
        .routes(routes!(read, write, patch, delete).layer(from_fn_with_state(handle.clone(), summed)))
}

/// Adds another edge's view of a limit. All edges report the same store.
fn add(sum: &mut LimitView, part: &LimitView) {
    if sum.name == "log_bytes" {
        return;
    }
    sum.hits.enforced += part.hits.enforced;
    sum.hits.observed += part.hits.observed;
    if let Some(used) = part.used
        && !matches!(&*sum.name, "retained_messages" | "retained_bytes")
    {
        sum.used = Some(sum.used.unwrap_or(0) + used);
    }
}

async fn summed(State(handle): State<AdminHandle>, request: Request, next: Next) -> Response {
    if request.method() != "GET" {
        return next.run(request).await;
    }
    nodes::gather_as::<LimitView>(&handle, request, next, |sum, part| add(sum, &part)).await
}

async fn summed_list(State(handle): State<AdminHandle>, request: Request, next: Next) -> Response {
    nodes::gather_as(&handle, request, next, |all: &mut Page<LimitView>, page| {
        all.items.iter_mut().zip(page.items).for_each(|(sum, part)| add(sum, &part));
    })
    .await
}

/// A tenant's limits with the usage on all edges.
pub(super) async fn of_all_edges(caller: &Caller, tenant: &str) -> Result<Vec<LimitView>, Problem> {
    let mut limits = all(&caller.admin, tenant, caller.tenant(tenant)?).await?;
    if limits.iter().any(|limit| limit.value.is_some() && limit.used.is_some()) {
        let uri = format!("/api/v1/tenants/{tenant}/limits");
        for page in nodes::request_others::<Page<LimitView>>(caller, Method::GET, uri).await.body {
            limits.iter_mut().zip(&page.items).for_each(|(sum, part)| add(sum, part));
        }
    }
    Ok(limits)
}

/// Lists all tenant limits with their active value, its source and the current usage.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/limits", tag = "limits",
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 200, body = Page<LimitView>), (status = "4XX", body = Problem)))]
pub async fn list(caller: Caller, Names(tenant): Names<String>) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    Ok(json_response(200, &Page::whole(all(&caller.admin, &tenant, id).await?)))
}

/// Returns a limit.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/limits/{name}", tag = "limits",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "Limit name")),
    responses((status = 200, body = LimitView), (status = "4XX", body = Problem)))]
pub async fn read(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    let view = one(&caller.admin, &tenant, id, named(&name)?).await?;
    Ok(json_with_etag(200, view.revision, &view))
}

/// Sets a limit. Only the operator can do this; a tenant cannot set its own limits. A limit below the current
/// usage removes nothing, but further use is refused.
#[utoipa::path(put, path = "/api/v1/tenants/{tenant}/limits/{name}", tag = "limits", request_body = LimitChange,
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "Limit name")),
    responses((status = 200, body = LimitView), (status = "4XX", body = Problem)))]
async fn write(
    caller: Caller,
    Names(names): Names<(String, String)>,
    Body(change): Body<LimitChange>,
) -> Result<Response, Problem> {
    update(caller, names, change, false).await
}

/// Changes a limit's value or its mode, and keeps the other.
#[utoipa::path(patch, path = "/api/v1/tenants/{tenant}/limits/{name}", tag = "limits", operation_id = "patch_limit", request_body = LimitChange,
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "Limit name")),
    responses((status = 200, body = LimitView), (status = "4XX", body = Problem)))]
async fn patch(
    caller: Caller,
    Names(names): Names<(String, String)>,
    Body(change): Body<LimitChange>,
) -> Result<Response, Problem> {
    update(caller, names, change, true).await
}

async fn update(
    caller: Caller,
    (tenant, name): (String, String),
    change: LimitChange,
    merge: bool,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    caller.is_global()?;
    caller.may_write()?;
    let key = named(&name)?;
    check(&caller.admin, &tenant, key, change.value.flatten(), change.observe == Some(true))?;
    let view = caller
        .requester()
        .change(|admin| async move {
            let id = caller.tenant(&tenant)?;
            let stored = admin.state().get::<LimitObject>(&[&tenant, &name]).cloned();
            caller.check_match(stored.as_ref().map_or(0, |stored| stored.revision))?;
            let own = stored.as_ref().map(|own| Limit { value: own.value.value, observe: own.value.observe });
            let mut batch = admin.batch(&caller.who);
            let inherited = admin.limit_layers(&tenant, key).inherited();
            match change.apply(own, inherited, merge)? {
                Some(Limit { value, observe }) => {
                    batch
                        .put(&admin.state(), LimitObject { tenant: tenant.clone(), name, value, observe })?;
                }
                None => stored.iter().for_each(|stored| batch.delete(&stored.value)),
            }
            admin.commit(batch).await?;
            one(&admin, &tenant, id, key).await
        })
        .await?;
    Ok(json_with_etag(200, view.revision, &view))
}

/// Removes a limit, so that of the plan or the default for all tenants applies again.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/limits/{name}", tag = "limits",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "Limit name")),
    responses((status = 204), (status = "4XX", body = Problem)))]
pub async fn delete(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    caller.is_global()?;
    caller.may_write()?;
    let key = named(&name)?;
    let of = tenant.clone();
    let check = move |admin: &Admin, _: Option<&LimitObject>| admin.control.check_limit_owner(&of, key);
    caller.remove("limit", &[&tenant, &name], check).await
}
