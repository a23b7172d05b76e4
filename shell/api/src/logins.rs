//! Routes that list refused MQTT logins, with each authenticator's result.

use super::Routes;
use super::nodes;
use super::wire::AdminHandle;
use super::wire::{Caller, Names, Page, json_response};
use crate::routing::routes;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use mast_base::model::problem::Problem;
use mast_net::auth::Attempts;
use serde::{Deserialize, Serialize};

/// A refused login. Identical attempts are counted together.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RefusedLogin {
    /// The client ID, truncated to 128 bytes.
    pub client_id: String,
    /// The user name that the client sent, truncated to 128 bytes. Absent if it sent none.
    pub user: Option<String>,
    /// Absent for a unix socket.
    pub address: Option<String>,
    /// In a cluster: the edge that refused it.
    pub node: Option<String>,
    /// The result of each check, in evaluation order. The last one decided.
    pub reasons: Vec<Reason>,
    pub count: u64,
    /// Milliseconds since the epoch.
    pub first: u64,
    pub last: u64,
}

/// The result of one check.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Reason {
    /// An authenticator such as `password`, or what was checked, such as `ban`.
    pub by: String,
    pub why: String,
}

fn view(attempts: Attempts, node: Option<String>) -> RefusedLogin {
    let attempt = attempts.attempt;
    RefusedLogin {
        client_id: attempt.client_id,
        user: attempt.user,
        address: attempt.address.map(|address| address.to_string()),
        node,
        reasons: attempt
            .reasons
            .iter()
            .map(|reason| Reason { by: reason.by.to_owned(), why: reason.why.to_owned() })
            .collect(),
        count: attempts.count,
        first: attempts.first.0,
        last: attempts.last.0,
    }
}

fn list(caller: &Caller, tenant: Option<&str>) -> Response {
    let (control, all) = (&caller.admin.control, caller.admin.control.auth.refused.list(tenant));
    let items = all.into_iter().map(|attempts| view(attempts, control.node())).collect();
    json_response(200, &Page::<RefusedLogin>::whole(items))
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new()
        .routes(routes!(refused).layer(from_fn_with_state(handle.clone(), nodes::merged)))
        .routes(routes!(refused_without_tenant).layer(from_fn_with_state(handle.clone(), nodes::merged)))
}

/// Lists a tenant's refused logins since startup: the last 100 distinct ones, newest first. A login belongs
/// to the tenant of the listener or of the user. In a cluster the list covers all edges, and `missing` lists
/// edges that did not respond.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/logins/refused", tag = "logins",
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 200, body = Page<RefusedLogin>), (status = "4XX", body = Problem)))]
pub async fn refused(caller: Caller, Names(tenant): Names<String>) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    Ok(list(&caller, Some(&tenant)))
}

/// Lists refused logins whose tenant could not be determined, in the same form as a tenant's.
#[utoipa::path(get, path = "/api/v1/logins/refused", tag = "logins",
    responses((status = 200, body = Page<RefusedLogin>), (status = "4XX", body = Problem)))]
pub async fn refused_without_tenant(caller: Caller) -> Result<Response, Problem> {
    caller.is_global()?;
    Ok(list(&caller, None))
}
