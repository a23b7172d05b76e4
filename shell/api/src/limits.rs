//! Routes for a tenant's limits. docs/limits.md lists their names.

use super::Routes;
use super::wire::AdminHandle;
use super::wire::{Body, Caller, Names, Page, answer, answer_of, present};
use super::{nodes, share_limits};
use axum::extract::{Request, State};
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use mast_admin::Admin;
use mast_base::model::problem::Problem;
use mast_base::model::records::LimitObject;
use mast_config::share_limits::ShareLimit;
use mast_config::tenant_limits::node_default;
use mast_core::ask::{Answer, Ask};
use mast_core::ids::TenantId;
use mast_core::sys::TenantUsage;
use mast_core::tenant::limits::{LIMITS, Limit, Row, TenantLimits};
use mast_store::client::LogUse;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa_axum::router::UtoipaMethodRouterExt;
use utoipa_axum::routes;

/// A limit of a tenant.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub struct LimitView {
    pub name: String,
    pub unit: &'static str,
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
}

/// A limit of a tenant.
#[derive(Serialize, utoipa::ToSchema)]
#[schema(as = LimitView)]
struct LimitDetails {
    #[serde(flatten)]
    #[schema(inline)]
    limit: LimitView,
    /// The node's setting that applies if the tenant has no value. Null if there is none.
    node_default: Option<u64>,
}

impl LimitDetails {
    fn of(admin: &Admin, limit: LimitView) -> LimitDetails {
        let node_default = Row::named(&limit.name).and_then(|row| node_default(&admin.control.config(), row));
        LimitDetails { limit, node_default }
    }
}

/// How often a limit was hit.
#[derive(Clone, Copy, Debug, Serialize, utoipa::ToSchema)]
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
    /// The configuration, for all tenants.
    AllTenants,
    /// The configuration, for this tenant.
    File,
    /// This API.
    Api,
}

/// A limit to set.
#[derive(Debug, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewLimit {
    pub value: u64,
    #[serde(default)]
    pub observe: bool,
}

/// A change of a limit, or a limit as it was read.
#[derive(Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewLimit)]
struct LimitChange {
    /// Omitted, it stays with PATCH. Null together with `source` stands for no limit.
    #[serde(default, deserialize_with = "present")]
    #[schema(value_type = Option<u64>)]
    value: Option<Option<u64>>,
    /// Count violations without enforcing the limit. Omitted, it is false with PUT and stays with PATCH.
    observe: Option<bool>,
    /// As it was read. Unless it is `api`, a value that equals the default for all tenants stays inherited.
    source: Option<Source>,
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

/// A tenant's usage and limit hits, summed over this node's shards, and its use of the log.
async fn usage(admin: &Admin, id: TenantId) -> Result<(TenantUsage, LogUse), Problem> {
    let answers =
        admin.shard_rpc().ask_all(&Ask::Limits { tenant: id }).await.map_err(|_| Problem::slow())?;
    let mut sum = TenantUsage::default();
    for reply in answers {
        let Answer::Limits(part) = reply else { return Err(Problem::missing("tenant")) };
        sum.add(&part);
    }
    Ok((sum, admin.control.store().log_use_of(id)))
}

/// All limits of a tenant, in the order of the table.
async fn all(admin: &Admin, tenant: &str, id: TenantId) -> Result<Vec<LimitView>, Problem> {
    let (usage, log) = usage(admin, id).await?;
    let limits = admin.control.limits_of(tenant);
    let rows = Row::all().map(|row| view(admin, &limits, (&usage, &log), tenant, row));
    Ok(rows.chain(ShareLimit::ALL.map(|limit| share_limits::view(admin, tenant, id, limit))).collect())
}

/// One limit of a tenant.
async fn one(admin: &Admin, tenant: &str, id: TenantId, key: LimitKey) -> Result<LimitView, Problem> {
    let row = match key {
        LimitKey::Row(row) => row,
        LimitKey::Share(limit) => return Ok(share_limits::view(admin, tenant, id, limit)),
    };
    let (usage, log) = usage(admin, id).await?;
    Ok(view(admin, &admin.control.limits_of(tenant), (&usage, &log), tenant, row))
}

fn view(
    admin: &Admin,
    limits: &TenantLimits,
    (usage, log): (&TenantUsage, &LogUse),
    tenant: &str,
    row: Row,
) -> LimitView {
    let stored = admin.state().get::<LimitObject>(&[tenant, row.name()]).cloned();
    let limit = limits.get(row);
    let source = match (limit, &stored) {
        _ if admin.control.limit_owned_by_file(tenant, row).is_err() => Source::File,
        (_, Some(_)) => Source::Api,
        (None, None) => Source::None,
        (Some(_), None) => Source::AllTenants,
    };
    // The store, not the shards, accounts for the log.
    let (used, enforced, observed) = if row == Row::LogBytes {
        (Some(log.bytes), log.enforced, log.observed)
    } else {
        (usage.usage.of(row), usage.hits.enforced[row as usize], usage.hits.observed[row as usize])
    };
    LimitView {
        name: row.name().to_owned(),
        unit: LIMITS[row as usize].unit.name(),
        value: limit.map(|limit| limit.value),
        observe: limit.is_some_and(|limit| limit.observe),
        used,
        hits: Hits { enforced, observed },
        source,
        revision: stored.map_or(0, |stored| stored.revision),
    }
}

/// A limit that the shards enforce, or a weight or reservation.
#[derive(Clone, Copy)]
enum LimitKey {
    Row(Row),
    Share(ShareLimit),
}

impl LimitKey {
    fn named(name: &str) -> Result<LimitKey, Problem> {
        let key = Row::named(name).map(LimitKey::Row).or(ShareLimit::named(name).map(LimitKey::Share));
        key.ok_or_else(|| Problem::missing("limit"))
    }

    /// Checks that the configuration does not set the limit.
    fn check_owner(self, admin: &Admin, tenant: &str) -> Result<(), Problem> {
        match self {
            LimitKey::Row(row) => admin.control.limit_owned_by_file(tenant, row),
            LimitKey::Share(limit) => share_limits::check_owner(admin, tenant, limit),
        }
    }

    fn check(self, change: &LimitChange) -> Result<(), Problem> {
        let checked = match (self, change.value.flatten()) {
            (LimitKey::Share(limit), _) if change.observe == Some(true) => {
                let what = format!("{} cannot be observed", limit.name());
                return Err(Problem::invalid(what, "set it without observe").at("observe"));
            }
            (LimitKey::Row(row), Some(value)) => row.check(value).map_err(|bad| bad.0),
            (LimitKey::Share(limit), Some(value)) => limit.check(value),
            (_, None) => Ok(()),
        };
        checked.map_err(|what| {
            Problem::invalid(what, "send a value in this range, or delete the limit").at("value")
        })
    }

    /// The value for tenants that do not set their own.
    fn inherited(self, admin: &Admin) -> Option<Limit> {
        match self {
            LimitKey::Row(row) => admin.control.config().tenant_limits.get(row),
            LimitKey::Share(_) => None,
        }
    }
}

/// Checks a limit as setting it would.
pub(super) fn check_stored(admin: &Admin, limit: &LimitObject) -> Result<(), Problem> {
    let (key, value) =
        (LimitKey::named(&limit.name)?, Some(limit.value).filter(|value| *value != Limit::NONE));
    key.check_owner(admin, &limit.tenant)?;
    key.check(&LimitChange { value: Some(value), observe: Some(limit.observe), source: None })
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new()
        .routes(routes!(list).layer(from_fn_with_state(handle.clone(), summed)))
        .routes(routes!(read, put, patch, delete).layer(from_fn_with_state(handle.clone(), summed)))
}

/// Adds another edge's view of a limit. All edges report the same store.
fn add(sum: &mut Value, part: &Value) {
    let own: &[&str] = match sum["name"].as_str() {
        Some("log_bytes") => &[],
        Some("retained_messages" | "retained_bytes") => &["/hits/enforced", "/hits/observed"],
        _ => &["/hits/enforced", "/hits/observed", "/used"],
    };
    for field in own {
        if let (Some(sum), Some(more)) = (sum.pointer_mut(field), part.pointer(field).and_then(Value::as_u64))
        {
            *sum = (sum.as_u64().unwrap_or(0) + more).into();
        }
    }
}

async fn summed(
    State(handle): State<AdminHandle>,
    request: Request,
    next: axum::middleware::Next,
) -> Response {
    if request.method() != "GET" {
        return next.run(request).await;
    }
    nodes::gather_from_edges(&handle, request, next, |sum, part| {
        match sum.get_mut("items").and_then(Value::as_array_mut) {
            Some(items) => items.iter_mut().enumerate().for_each(|(at, item)| add(item, &part["items"][at])),
            None => add(sum, part),
        }
    })
    .await
}

/// A tenant's limits with the usage on all edges.
pub(super) async fn of_all_edges(caller: &Caller, tenant: &str) -> Result<Vec<Value>, Problem> {
    let mut limits: Vec<Value> = all(&caller.admin, tenant, caller.tenant(tenant)?)
        .await?
        .iter()
        .map(|limit| serde_json::json!(limit))
        .collect();
    if limits.iter().any(|limit| limit["value"].is_u64() && limit["used"].is_u64()) {
        for part in nodes::get_from_others(caller, format!("/api/v1/tenants/{tenant}/limits")).await {
            limits.iter_mut().enumerate().for_each(|(at, limit)| add(limit, &part["items"][at]));
        }
    }
    Ok(limits)
}

/// Lists all tenant limits with their active value, its source and the current usage.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/limits", tag = "limits",
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 200, body = Page<LimitDetails>), (status = "4XX", body = Problem)))]
pub async fn list(caller: Caller, Names(tenant): Names<String>) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    let items = all(&caller.admin, &tenant, id)
        .await?
        .into_iter()
        .map(|limit| LimitDetails::of(&caller.admin, limit));
    Ok(answer(200, &Page::whole(items.collect())))
}

/// Returns a limit.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/limits/{name}", tag = "limits",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "Limit name")),
    responses((status = 200, body = LimitDetails), (status = "4XX", body = Problem)))]
pub async fn read(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    let view = one(&caller.admin, &tenant, id, LimitKey::named(&name)?).await?;
    Ok(answer_of(200, view.revision, &LimitDetails::of(&caller.admin, view)))
}

/// Sets a limit. Only the operator can do this; a tenant cannot set its own limits. A limit below the current
/// usage removes nothing, but further use is refused.
#[utoipa::path(put, path = "/api/v1/tenants/{tenant}/limits/{name}", tag = "limits", operation_id = "write", request_body = LimitChange,
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "Limit name")),
    responses((status = 200, body = LimitDetails), (status = "4XX", body = Problem)))]
async fn put(
    caller: Caller,
    Names(names): Names<(String, String)>,
    Body(change): Body<LimitChange>,
) -> Result<Response, Problem> {
    update(caller, names, change, false).await
}

/// Changes a limit's value or its mode, and keeps the other.
#[utoipa::path(patch, path = "/api/v1/tenants/{tenant}/limits/{name}", tag = "limits", operation_id = "patch_limit", request_body = LimitChange,
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "Limit name")),
    responses((status = 200, body = LimitDetails), (status = "4XX", body = Problem)))]
async fn patch(
    caller: Caller,
    Names(names): Names<(String, String)>,
    Body(change): Body<LimitChange>,
) -> Result<Response, Problem> {
    update(caller, names, change, true).await
}

/// Stores a limit for a tenant.
pub async fn write(
    caller: Caller,
    Names(names): Names<(String, String)>,
    Body(new): Body<NewLimit>,
) -> Result<Response, Problem> {
    let change = LimitChange { value: Some(Some(new.value)), observe: Some(new.observe), source: None };
    update(caller, names, change, false).await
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
    let key = LimitKey::named(&name)?;
    key.check_owner(&caller.admin, &tenant)?;
    key.check(&change)?;
    let view = caller
        .requester()
        .change(|admin| async move {
            let id = caller.tenant(&tenant)?;
            let stored = admin.state().get::<LimitObject>(&[&tenant, &name]).cloned();
            caller.check_match(stored.as_ref().map_or(0, |stored| stored.revision))?;
            let own = stored.as_ref().map(|own| Limit { value: own.value.value, observe: own.value.observe });
            let mut batch = admin.batch(&caller.who);
            match change.apply(own, key.inherited(&admin), merge)? {
                Some(Limit { value, observe }) => {
                    batch
                        .put(&admin.state(), LimitObject { tenant: tenant.clone(), name, value, observe })?;
                }
                None => stored.iter().for_each(|stored| batch.delete(&stored.value)),
            }
            admin.commit(batch).await?;
            Ok(LimitDetails::of(&admin, one(&admin, &tenant, id, key).await?))
        })
        .await?;
    Ok(answer_of(200, view.limit.revision, &view))
}

/// Removes a limit, so the default for all tenants applies again.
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
    let key = LimitKey::named(&name)?;
    let of = tenant.clone();
    let check = move |admin: &Admin, _: Option<&LimitObject>| key.check_owner(admin, &of);
    caller.remove("limit", &[&tenant, &name], check).await
}
