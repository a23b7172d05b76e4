//! Routes that turn a tenant's presence messages on and off.

use super::Routes;
use super::owner::Owner;
use super::wire::{Body, Caller, Names, json_response};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::Admin;
use mast_base::model::declared::PresenceObject;
use mast_base::model::problem::Problem;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Serialize, ToSchema)]
struct PresenceView {
    enabled: bool,
    /// `file`: the configuration turns it on. `plan`: the tenant's plan does. `store`: this API can change it.
    owner: Owner,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PresenceChange {
    pub enabled: bool,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(read_presence, put_presence))
}

pub(super) fn is_of_file(admin: &Admin, tenant: &str) -> bool {
    admin.control.config().declared.presence.contains(tenant)
}

fn is_of_plan(admin: &Admin, tenant: &str) -> bool {
    admin.state().plan_of(tenant).is_some_and(|plan| plan.presence)
}

pub(super) fn check_change(caller: &Caller, tenant: &str, enabled: bool) -> Result<(), Problem> {
    if is_of_file(&caller.admin, tenant) {
        let file = caller.admin.control.file_for(caller.reader());
        return Err(Problem::of_file("presence", &format!("[tenant.{tenant}.presence]"), file.as_deref()));
    }
    if !enabled && is_of_plan(&caller.admin, tenant) {
        return Err(super::plans::owned_by_plan("presence"));
    }
    Ok(())
}

fn respond(admin: &Admin, tenant: &str) -> Response {
    let view = if is_of_file(admin, tenant) {
        PresenceView { enabled: true, owner: Owner::File }
    } else if is_of_plan(admin, tenant) {
        PresenceView { enabled: true, owner: Owner::Plan }
    } else {
        PresenceView {
            enabled: admin.state().get::<PresenceObject>(&[tenant]).is_some(),
            owner: Owner::Store,
        }
    };
    json_response(200, &view)
}

/// Shows whether a tenant's clients have presence messages.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/presence", tag = "tenants",
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 200, body = PresenceView), (status = "4XX", body = Problem)))]
async fn read_presence(caller: Caller, Names(tenant): Names<String>) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    Ok(respond(&caller.admin, &tenant))
}

/// Turns presence on or off, including for the clients that are connected.
#[utoipa::path(put, path = "/api/v1/tenants/{tenant}/presence", tag = "tenants", request_body = PresenceChange,
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 200, body = PresenceView), (status = "4XX", body = Problem)))]
async fn put_presence(
    caller: Caller,
    Names(tenant): Names<String>,
    Body(change): Body<PresenceChange>,
) -> Result<Response, Problem> {
    let changed = caller.requester().change(|admin| async move {
        caller.tenant(&tenant)?;
        check_change(&caller, &tenant, change.enabled)?;
        let (mut batch, is_stored) =
            (admin.batch(&caller.who), admin.state().get::<PresenceObject>(&[&tenant]).is_some());
        let object = PresenceObject { tenant: tenant.clone() };
        if change.enabled && !is_stored {
            batch.put(&admin.state(), object)?;
        } else if is_stored && !change.enabled {
            batch.delete(&object);
        }
        admin.commit(batch).await?;
        Ok(respond(&admin, &tenant))
    });
    changed.await
}
