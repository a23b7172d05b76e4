//! Routes that turn a tenant's receipts on and off.

use super::Routes;
use super::owner::Owner;
use super::wire::{Body, Caller, Names, json_response};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::Admin;
use mast_base::model::declared::ReceiptsObject;
use mast_base::model::problem::Problem;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Serialize, ToSchema)]
struct ReceiptsView {
    enabled: bool,
    /// `plan`: the tenant's plan turns them on. `store`: this API can change it.
    owner: Owner,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReceiptsChange {
    /// Publishes the outcome of each command on `$receipts/CLIENT`, and reserves those topics.
    pub enabled: bool,
}

impl ReceiptsChange {
    pub(super) fn check(&self, admin: &Admin, tenant: &str) -> Result<(), Problem> {
        if !self.enabled && is_of_plan(admin, tenant) {
            Err(super::plans::owned_by_plan("the receipts setting"))
        } else {
            Ok(())
        }
    }
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(read_receipts, put_receipts))
}

fn is_of_plan(admin: &Admin, tenant: &str) -> bool {
    admin.state().plan_of(tenant).is_some_and(|plan| plan.receipts)
}

fn is_stored(admin: &Admin, tenant: &str) -> bool {
    admin.state().get::<ReceiptsObject>(&[tenant]).is_some()
}

fn respond(admin: &Admin, tenant: &str) -> Response {
    let view = if is_of_plan(admin, tenant) {
        ReceiptsView { enabled: true, owner: Owner::Plan }
    } else {
        ReceiptsView { enabled: is_stored(admin, tenant), owner: Owner::Store }
    };
    json_response(200, &view)
}

/// Shows whether a tenant's commands get receipts.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/receipts", tag = "tenants",
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 200, body = ReceiptsView), (status = "4XX", body = Problem)))]
async fn read_receipts(caller: Caller, Names(tenant): Names<String>) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    Ok(respond(&caller.admin, &tenant))
}

/// Turns receipts on or off. Commands that were published earlier get none.
#[utoipa::path(put, path = "/api/v1/tenants/{tenant}/receipts", tag = "tenants", request_body = ReceiptsChange,
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 200, body = ReceiptsView), (status = "4XX", body = Problem)))]
async fn put_receipts(
    caller: Caller,
    Names(tenant): Names<String>,
    Body(change): Body<ReceiptsChange>,
) -> Result<Response, Problem> {
    let changed = caller.requester().change(|admin| async move {
        caller.tenant(&tenant)?;
        change.check(&admin, &tenant)?;
        let mut batch = admin.batch(&caller.who);
        let was_stored = is_stored(&admin, &tenant);
        let object = ReceiptsObject { tenant: tenant.clone() };
        if change.enabled && !was_stored {
            batch.put(&admin.state(), object)?;
        } else if was_stored && !change.enabled {
            batch.delete(&object);
        }
        admin.commit(batch).await?;
        Ok(respond(&admin, &tenant))
    });
    changed.await
}
