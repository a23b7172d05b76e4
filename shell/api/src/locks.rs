//! Routes with which the global operator locks and unlocks a tenant's connectors and identity parts.

use super::Routes;
use super::connectors::refuse_shared;
use super::ownership::decide_lock;
use super::wire::{Caller, Names, done};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::objects::connectors::ConnectorObject;
use mast_admin::objects::ownership::Lockable;
use mast_admin::objects::tenant_identity::IdentityObject;
use mast_admin::state::Kind;
use mast_base::model::problem::Problem;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(lock_connector))
        .routes(routes!(unlock_connector))
        .routes(routes!(lock_identity))
        .routes(routes!(unlock_identity))
}

async fn store_lock<T: Kind + Lockable>(
    caller: Caller,
    tenant: String,
    name: String,
    is_locked: bool,
) -> Result<Response, Problem> {
    caller.is_global()?;
    caller.may_write()?;
    let stored = caller.requester().change(|admin| async move {
        caller.tenant(&tenant)?;
        let former = admin.state().get::<T>(&[&tenant, &name]).map(|stored| stored.value.clone());
        let former = former.ok_or_else(|| Problem::missing(T::KIND))?;
        let mut object = former.clone();
        decide_lock(&caller, Some(&former), &mut object, Some(is_locked));
        caller.store(&admin, object).await
    });
    stored.await.map(|_| done())
}

/// Makes a connector the operator's. The tenant can then neither read its settings nor change it.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/connectors/{name}/lock", tag = "connectors",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The connector")),
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn lock_connector(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
) -> Result<Response, Problem> {
    refuse_shared(&caller, &tenant, &name)?;
    store_lock::<ConnectorObject>(caller, tenant, name, true).await
}

/// Hands a connector over to its tenant, who can then use its secrets and its destination with other settings.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/connectors/{name}/unlock", tag = "connectors",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "The connector")),
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn unlock_connector(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
) -> Result<Response, Problem> {
    refuse_shared(&caller, &tenant, &name)?;
    store_lock::<ConnectorObject>(caller, tenant, name, false).await
}

/// Makes a part the operator's. The tenant can then neither read its settings nor change it.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/identity/{name}/lock", tag = "identity",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "`authorization`, `ca`, `host`, `http` or `jwt`")),
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn lock_identity(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
) -> Result<Response, Problem> {
    store_lock::<IdentityObject>(caller, tenant, name, true).await
}

/// Hands a part over to its tenant, who can then use its secrets and its destination with other settings.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/identity/{name}/unlock", tag = "identity",
    params(("tenant" = String, Path, description = "The tenant"), ("name" = String, Path, description = "`authorization`, `ca`, `host`, `http` or `jwt`")),
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn unlock_identity(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
) -> Result<Response, Problem> {
    store_lock::<IdentityObject>(caller, tenant, name, false).await
}
