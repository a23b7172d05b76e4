//! Routes that list, create, update and delete tenants, and report their usage.

use super::Routes;
use super::nodes;
use super::owner::Owner;
use super::wire::AdminHandle;
use super::wire::{
    Body, Caller, Names, Page, Params, Part, check_description, json_response, json_with_etag, page_of,
    present,
};
use crate::routing::routes;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use mast_admin::jobs::restore::online;
use mast_admin::jobs::{tenant_deletion, unloaded_tenants};
use mast_admin::node::removed_tenants;
use mast_admin::objects::restores::RestoreObject;
use mast_admin::resources::membership;
use mast_admin::resources::plans::copies::{TENANTS_PER_STEP, roll_out};
use mast_admin::resources::plans::{self, Joining};
use mast_admin::{Admin, Batch};
use mast_base::model::problem::Problem;
use mast_base::model::records::{Object, TenantObject, UserObject};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::sys::TenantCounters;
use mast_core::sys::discards::DiscardTotals;
use mast_core::sys::drops::DropTotals;
use mast_core::tenant::registry::{NameError, check_name};
use mast_obs::Metrics;
use mast_runtime::driver::metrics::{add_tenant, discard_samples, drop_samples, tenant_samples};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A tenant.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TenantView {
    pub name: String,
    pub description: String,
    /// `serving`, `starting` until its plan and its shared connectors are in place, `suspended`, `ending` while it is being
    /// deleted, `restoring` until an online restore has finished, `unloaded` if it has stored data but was missing from the configuration at startup,
    /// or `removed` if it has otherwise left the configuration without being deleted.
    pub state: TenantState,
    /// `store`: created through the API. `file`: defined in the configuration file, and changed only there.
    pub owner: Owner,
    /// A password file holds its users, so the API cannot change them.
    pub users_locked: bool,
    /// Milliseconds since the epoch; 0 for tenants of the configuration file.
    pub created: u64,
    /// Changes with every update; 0 for tenants of the configuration file.
    pub revision: u64,
    /// Absent if it has no plan.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// In the response to a change of the plan: the services and shared connectors that the tenant leaves.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Whether a tenant is served, and if not, why.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TenantState {
    Serving,
    Starting,
    Suspended,
    #[serde(rename = "ending")]
    Deleting,
    Restoring,
    Unloaded,
    Removed,
}

/// A tenant to create.
#[derive(Clone, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewTenant {
    /// 1 to 64 characters from A-Z, a-z, 0-9, _ and -.
    pub name: String,
    #[serde(default)]
    pub description: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// Takes over the `removed` tenant of this name, with its users, tokens and data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub adopt: bool,
}

/// Changes to a tenant.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantChange {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Null leaves the tenant without a plan. It keeps its streams and groups.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub plan: Option<Option<String>>,
}

/// A tenant's current usage.
#[derive(Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Usage {
    pub connections: u64,
    pub sessions: u64,
    pub subscriptions: u64,
    pub retained_messages: u64,
    /// Messages that the log holds for the tenant's sessions.
    pub log_messages: u64,
    pub log_bytes: u64,
    pub users: u64,
    /// PUBLISH packets received since the start.
    pub published: u64,
    pub published_bytes: u64,
    /// PUBLISH packets sent since the start.
    pub delivered: u64,
}

/// The configured, stored, unloaded or removed tenant with this name.
fn find_tenant(admin: &Admin, name: &str) -> Option<TenantView> {
    let of_file = admin.control.is_of_file(name);
    let users_locked = admin
        .control
        .config()
        .tenant_sections
        .get(name)
        .is_some_and(|section| section.password_file.is_some());
    let is_suspended = admin.suspension_of(name).is_some();
    let is_unloaded = admin.control.is_unloaded(name);
    let is_removed = removed_tenants::is_removed(admin, name);
    let is_starting = admin.is_starting(name);
    let state = admin.state();
    let record = state.get::<TenantObject>(&[name]).map(|stored| (&stored.value, stored.revision));
    let marker = state.get::<RestoreObject>(&[name]);
    let record = record.or(marker.map(|marker| (&marker.value.record, marker.revision)));
    if !of_file && !is_unloaded && !is_removed && record.is_none() {
        return None;
    }
    let (object, revision) = record.unzip();
    Some(TenantView {
        name: name.to_owned(),
        description: object.map(|object| object.description.clone()).unwrap_or_default(),
        state: if marker.is_some() {
            TenantState::Restoring
        } else if object.is_some_and(|object| object.ending) {
            TenantState::Deleting
        } else if is_unloaded {
            TenantState::Unloaded
        } else if is_removed {
            TenantState::Removed
        } else if is_suspended {
            TenantState::Suspended
        } else if is_starting {
            TenantState::Starting
        } else {
            TenantState::Serving
        },
        owner: if of_file { Owner::File } else { Owner::Store },
        users_locked,
        created: object.map_or(0, |object| object.created),
        revision: revision.unwrap_or(0),
        plan: state.plan_name_of(name).map(str::to_owned),
        warnings: Vec::new(),
    })
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new()
        .routes(routes!(list, create))
        .routes(routes!(read, change, delete))
        .routes(routes!(usage).layer(from_fn_with_state(handle.clone(), nodes::summed)))
}

/// Lists the tenants visible to the caller.
#[utoipa::path(get, path = "/api/v1/tenants", tag = "tenants", params(Part),
    responses((status = 200, body = Page<TenantView>), (status = "4XX", body = Problem)))]
pub async fn list(caller: Caller, Params(part): Params<Part>) -> Result<Response, Problem> {
    let admin = &caller.admin;
    let unloaded = admin.control.unloaded_tenants();
    let removed = caller.tenant.is_none().then(|| removed_tenants::names(admin));
    let (config, state) = (admin.control.config(), admin.state());
    let mut names: Vec<&str> = match &caller.tenant {
        Some(own) => vec![own],
        None => {
            let defined = config.tenants.iter().chain(state.tenants.keys().flatten());
            let defined = defined.chain(state.restores.keys().flatten()).chain(removed.iter().flatten());
            defined.chain(unloaded.iter().map(|(_, name)| name)).map(String::as_str).collect()
        }
    };
    names.sort();
    names.dedup();
    let Page { items, total, next } = page_of(names.into_iter().map(|name| (name.to_owned(), name)), &part)?;
    let names: Vec<String> = items.into_iter().map(str::to_owned).collect();
    drop(state);
    let items = names.iter().filter_map(|name| find_tenant(admin, name)).collect();
    Ok(json_response(200, &Page::<TenantView> { items, total, next }))
}

fn name_problem(error: NameError) -> Problem {
    match error {
        NameError::Length | NameError::Character => Problem::invalid(
            "a tenant's name must be 1 to 64 characters from A-Z, a-z, 0-9, _ and -",
            "choose another name; put the display name in the description",
        ),
        NameError::Reserved => {
            Problem::invalid("this name is reserved for mast itself", "choose another name")
        }
    }
}

pub(super) fn check_tenant_name(name: &str) -> Result<(), Problem> {
    check_name(name).map_err(|error| name_problem(error).at("name"))
}

/// Creates a tenant. Once the request returns, it is available to clients on every listener.
#[utoipa::path(post, path = "/api/v1/tenants", tag = "tenants", request_body = NewTenant,
    responses((status = 201, body = TenantView), (status = "4XX", body = Problem)))]
async fn create(caller: Caller, Body(new): Body<NewTenant>) -> Result<Response, Problem> {
    add(&caller, std::slice::from_ref(&new)).await?;
    response_with(&caller.admin, &new.name, 201)
}

fn response_with(admin: &Admin, tenant: &str, status: u16) -> Result<Response, Problem> {
    let view = find_tenant(admin, tenant).ok_or_else(|| Problem::missing("tenant"))?;
    Ok(json_with_etag(status, view.revision, &view))
}

/// Starts the groups that tenants have got from their plans, and their shared connectors and services.
async fn set_up(admin: &Arc<Admin>, names: &[String]) -> Result<(), Problem> {
    let (of_plan, of_readers) =
        tokio::join!(roll_out(admin, names), membership::settle(admin, membership::Scope::Tenants(names)));
    if let Err(problem) = of_plan.and(of_readers) {
        let subject = if names.len() == 1 { "the tenant is" } else { "the tenants are" };
        let message = format!("{subject} stored, but not set up yet: {}", problem.message);
        let hint = format!("the broker keeps trying; {}", problem.hint);
        return Err(Problem::new(problem.status, "not_started", message, hint));
    }
    let is_any_starting = names.iter().any(|name| admin.is_starting(name));
    if is_any_starting {
        // A background job may have stored the last step, and not yet have admitted the tenant.
        admin.change(|admin| async move { admin.admit_ready_tenants().await }).await?;
    }
    Ok(())
}

/// Creates tenants with different names. Several share each commit, and other changes get their turn in between.
pub(super) async fn add(caller: &Caller, tenants: &[NewTenant]) -> Result<(), Problem> {
    for new in tenants {
        caller.is_global()?;
        caller.may_write()?;
        check_tenant_name(&new.name)?;
        check_description(&new.description)?;
    }
    for step in tenants.chunks(TENANTS_PER_STEP) {
        let mut stored = 0;
        while stored < step.len() {
            let who = caller.who.clone();
            let rest = step[stored..].to_vec();
            stored += caller.requester().change(move |admin| commit_new(admin, who, rest)).await?;
        }
        let names = Vec::from_iter(step.iter().map(|new| new.name.clone()));
        set_up(&caller.admin, &names).await?;
    }
    Ok(())
}

/// Stores and opens the first tenant and as many further ones as fit into its commit. Returns how many it stored.
async fn commit_new(admin: Arc<Admin>, who: String, tenants: Vec<NewTenant>) -> Result<usize, Problem> {
    let mut batch = admin.batch(&who);
    let mut names = Vec::new();
    for new in tenants {
        if !batch.has_room_for_tenant() {
            break;
        }
        names.push(new.name.clone());
        add_to_batch(&admin, &mut batch, new)?;
    }
    admin.commit(batch).await?;
    admin.open_new_tenants(&Vec::from_iter(names.iter().map(String::as_str)));
    admin.admit_ready_tenants().await?;
    admin.settle().await?;
    Ok(names.len())
}

fn add_to_batch(admin: &Admin, batch: &mut Batch, new: NewTenant) -> Result<(), Problem> {
    let NewTenant { name, description, plan, adopt } = new;
    match find_tenant(admin, &name).map(|view| view.state) {
        Some(TenantState::Deleting) => {
            let hint = "wait for the deletion to finish; the name can then be reused";
            return Err(Problem::new(409, "ending", "a tenant of this name is being deleted", hint));
        }
        Some(TenantState::Restoring) => return Err(online::problem(&name)),
        Some(TenantState::Unloaded) => return Err(unloaded_tenants::problem(&name)),
        Some(TenantState::Removed) if !adopt => return Err(removed_tenants::problem(&name)),
        Some(TenantState::Removed) | None => {}
        Some(_) => return Err(Problem::exists("tenant", "choose another name").at("name")),
    }
    plans::assign(admin, batch, &name, plan.as_deref(), Joining::NewTenant)?;
    let object = TenantObject { name, description, created: batch.time(), ending: false };
    batch.put(&admin.state(), object)
}

/// Returns a tenant.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}", tag = "tenants",
    params(("tenant" = String, Path, description = "Tenant name")),
    responses((status = 200, body = TenantView), (status = "4XX", body = Problem)))]
pub async fn read(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    let found = find_tenant(&caller.admin, &name).filter(|_| caller.sees(&name));
    let view = found.ok_or_else(|| Problem::missing("tenant"))?;
    Ok(json_with_etag(200, view.revision, &view))
}

pub(super) fn owned_by_file(admin: &Admin, name: &str) -> Result<(), Problem> {
    if admin.control.is_of_file(name) {
        let config = admin.control.config();
        let key = if config.tenant_sections.contains_key(name) {
            format!("[tenant.{name}]")
        } else {
            "tenants.names".to_owned()
        };
        return Err(Problem::of_file(&format!("tenant {name}"), &key, config.file.as_deref()));
    }
    Ok(())
}

/// Updates a tenant. One of the configuration file can change only its plan.
#[utoipa::path(patch, path = "/api/v1/tenants/{tenant}", tag = "tenants", request_body = TenantChange,
    params(("tenant" = String, Path, description = "Tenant name")),
    responses((status = 200, body = TenantView), (status = "4XX", body = Problem)))]
async fn change(
    caller: Caller,
    Names(name): Names<String>,
    Body(change): Body<TenantChange>,
) -> Result<Response, Problem> {
    update(caller, name, change).await
}

pub(super) async fn update(caller: Caller, name: String, change: TenantChange) -> Result<Response, Problem> {
    caller.tenant(&name)?;
    caller.is_global()?;
    caller.may_write()?;
    if let Some(description) = &change.description {
        check_description(description)?;
    }
    let admin = Arc::clone(&caller.admin);
    let tenant = name.clone();
    caller.requester().change(move |_| commit_update(caller, tenant, change)).await?;
    set_up(&admin, std::slice::from_ref(&name)).await?;
    response_with(&admin, &name, 200)
}

async fn commit_update(caller: Caller, name: String, change: TenantChange) -> Result<(), Problem> {
    let admin = &caller.admin;
    let stored = admin.state().get::<TenantObject>(&[&name]).cloned();
    let description = stored.as_ref().map_or("", |stored| stored.value.description.as_str());
    let keeps_description = change.description.as_deref().is_none_or(|new| new == description);
    if change.plan.is_none() || !keeps_description {
        owned_by_file(admin, &name)?;
    }
    if !stored.as_ref().map_or_else(|| admin.control.is_of_file(&name), |stored| !stored.value.ending) {
        return Err(Problem::missing("tenant"));
    }
    caller.check_match(stored.as_ref().map_or(0, |stored| stored.revision))?;
    let mut batch = admin.batch(&caller.who);
    if let Some(plan) = &change.plan {
        let keeps_plan = admin.state().plan_name_of(&name) == plan.as_deref();
        if keeps_plan && keeps_description {
            return Ok(());
        }
        if !keeps_plan {
            plans::assign(admin, &mut batch, &name, plan.as_deref(), Joining::RunningTenant)?;
        }
    }
    if let Some(stored) = stored {
        let mut object = stored.value;
        if let Some(description) = change.description {
            object.description = description;
        }
        batch.put(&admin.state(), object)?;
    }
    admin.commit(batch).await.map(|_| ())
}

/// Deletes a tenant and all its stored data: its clients are disconnected (0x98), its sessions end without
/// wills, and its messages, users, rules, limits and tokens are removed. The request returns immediately; the
/// tenant is `ending` until the deletion finishes.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}", tag = "tenants",
    params(("tenant" = String, Path, description = "Tenant name")),
    responses((status = 202, body = TenantView), (status = "4XX", body = Problem)))]
pub async fn delete(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    if !caller.sees(&name) || find_tenant(&caller.admin, &name).is_none() {
        return Err(Problem::missing("tenant"));
    }
    caller.is_global()?;
    caller.may_write()?;
    let who = caller.who.clone();
    let view = caller
        .requester()
        .change(|admin| async move {
            owned_by_file(&admin, &name)?;
            let stored = admin.state().get::<TenantObject>(&[&name]).cloned();
            let marker = admin.state().get::<RestoreObject>(&[&name]).cloned();
            if let Some(marker) = marker {
                caller.check_match(stored.map_or(marker.revision, |stored| stored.revision))?;
                online::give_up(&admin, &who, marker.value).await?;
                return find_tenant(&admin, &name).ok_or_else(|| Problem::missing("tenant"));
            }
            let (object, revision) = match stored {
                Some(stored) => (stored.value, stored.revision),
                // The deletion needs a record, to resume after a crash.
                None if admin.control.is_unloaded(&name) || removed_tenants::is_removed(&admin, &name) => {
                    let object = TenantObject {
                        name: name.clone(),
                        description: String::new(),
                        created: admin.now(),
                        ending: false,
                    };
                    (object, 0)
                }
                None => return Err(Problem::missing("tenant")),
            };
            if !object.ending {
                caller.check_match(revision)?;
                let mut batch = admin.batch(&who);
                batch.begin_tenant_deletion(object)?;
                admin.commit(batch).await?;
                admin.control.close_tenant(&name);
                tenant_deletion::start(&admin, name.clone());
            }
            find_tenant(&admin, &name).ok_or_else(|| Problem::missing("tenant"))
        })
        .await?;
    Ok(json_with_etag(202, view.revision, &view))
}

/// Returns a tenant's current usage. In a cluster it covers all edges, and `missing` lists edges that did not
/// respond.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/usage", tag = "tenants",
    params(("tenant" = String, Path, description = "Tenant name")),
    responses((status = 200, body = Usage), (status = "4XX", body = Problem)))]
pub async fn usage(caller: Caller, Names(name): Names<String>) -> Result<Response, Problem> {
    let id = caller.tenant(&name)?;
    let responses = caller
        .admin
        .shard_rpc()
        .request_all(&AdminRequest::Usage { tenant: id })
        .await
        .map_err(|_| Problem::slow())?;
    let mut sum = Usage::default();
    for reply in responses {
        let AdminResponse::Usage(counters) = reply else { return Err(Problem::missing("tenant")) };
        add_counters(&mut sum, &counters);
    }
    (sum.log_bytes, sum.log_messages) = caller.admin.control.log_of(id);
    sum.users = caller.admin.catalog().count(UserObject::KIND, &name) as u64;
    Ok(json_response(200, &sum))
}

/// Renders one tenant's metrics, for a scrape that uses a token of that tenant.
pub async fn metrics(admin: &Admin, name: &str) -> Result<String, Problem> {
    let id = admin.control.tenant(name).ok_or_else(|| Problem::missing("tenant"))?;
    let responses = admin
        .shard_rpc()
        .request_all(&AdminRequest::Usage { tenant: id })
        .await
        .map_err(|_| Problem::slow())?;
    let mut sum = TenantCounters::default();
    for reply in responses {
        if let AdminResponse::Usage(counters) = reply {
            add_tenant(&mut sum, &counters);
        }
    }
    let mut dropped = DropTotals::default();
    let mut discarded = DiscardTotals::default();
    for reply in admin
        .shard_rpc()
        .request_all(&AdminRequest::Drops { tenant: id })
        .await
        .map_err(|_| Problem::slow())?
    {
        if let AdminResponse::Drops(Some(drops)) = reply {
            dropped.add(drops.totals());
            discarded.add(drops.discards().totals());
        }
    }
    let mut gauges = mast_obs::metrics::Samples::default();
    let label_of = |tenant: &str| (tenant == name).then(|| name.to_owned());
    admin.history.write_metrics(label_of, &mut gauges);
    admin.write_host_certificate_metrics(label_of, &mut gauges);
    let (own, name) = (Metrics::default(), name.to_owned());
    own.register(move |out| {
        tenant_samples(&name, &sum, out);
        drop_samples(&name, &dropped, out);
        discard_samples(&name, &discarded, out);
    });
    Ok(own.render() + &gauges.into_text())
}

fn add_counters(sum: &mut Usage, counters: &TenantCounters) {
    sum.connections += counters.connected;
    sum.sessions += counters.sessions;
    sum.subscriptions += counters.subscriptions;
    sum.retained_messages += counters.retained;
    sum.published += counters.publish_in;
    sum.published_bytes += counters.publish_bytes_in;
    sum.delivered += counters.publish_out;
}
