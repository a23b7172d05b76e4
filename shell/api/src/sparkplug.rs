//! Routes that turn a tenant's Sparkplug birth certificates on and off.

use super::Routes;
use super::wire::{Body, Caller, Names, json_response};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::Admin;
use mast_base::model::declared::SparkplugObject;
use mast_base::model::problem::Problem;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Sparkplug {
    /// Retains each NBIRTH and DBIRTH under `$sparkplug/certificates/`.
    pub enabled: bool,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(read_sparkplug, put_sparkplug))
}

fn is_enabled(admin: &Admin, tenant: &str) -> bool {
    admin.state().get::<SparkplugObject>(&[tenant]).is_some()
}

/// Shows whether the broker is Sparkplug aware for a tenant.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/sparkplug", tag = "tenants",
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 200, body = Sparkplug), (status = "4XX", body = Problem)))]
async fn read_sparkplug(caller: Caller, Names(tenant): Names<String>) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    Ok(json_response(200, &Sparkplug { enabled: is_enabled(&caller.admin, &tenant) }))
}

/// Turns Sparkplug awareness on or off. Existing certificates stay.
#[utoipa::path(put, path = "/api/v1/tenants/{tenant}/sparkplug", tag = "tenants", request_body = Sparkplug,
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 200, body = Sparkplug), (status = "4XX", body = Problem)))]
async fn put_sparkplug(
    caller: Caller,
    Names(tenant): Names<String>,
    Body(wanted): Body<Sparkplug>,
) -> Result<Response, Problem> {
    let changed = caller.requester().change(|admin| async move {
        caller.tenant(&tenant)?;
        let mut batch = admin.batch(&caller.who);
        match (is_enabled(&admin, &tenant), wanted.enabled) {
            (false, true) => batch.put(&admin.state(), SparkplugObject { tenant })?,
            (true, false) => batch.delete(&SparkplugObject { tenant }),
            (false, false) | (true, true) => {}
        }
        admin.commit(batch).await.map(|_| json_response(200, &wanted))
    });
    changed.await
}
