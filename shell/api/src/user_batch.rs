//! The route that enables, disables or deletes many users at once.

use super::Routes;
use super::users::owned_by_file;
use super::wire::{Body, Caller, Names, json_response};
use crate::routing::routes;
use axum::response::Response;
use mast_base::model::problem::Problem;
use mast_base::model::records::UserObject;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use utoipa::ToSchema;

/// With their audit records, they fit into one atomic commit of a cluster.
const MAX_NAMES: usize = 150;

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UserAction {
    Enable,
    Disable,
    Delete,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserBatch {
    pub action: UserAction,
    /// Up to 150.
    pub names: BTreeSet<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct UsersChanged {
    /// It leaves out the users that were already enabled or disabled.
    pub changed: usize,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(change_users))
}

/// Applies one action to several users. If one of them does not exist, nothing changes.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/user-batch", tag = "users", request_body = UserBatch,
    params(("tenant" = String, Path, description = "The tenant")),
    responses((status = 200, body = UsersChanged), (status = "4XX", body = Problem)))]
async fn change_users(
    caller: Caller,
    Names(tenant): Names<String>,
    Body(request): Body<UserBatch>,
) -> Result<Response, Problem> {
    if request.names.len() > MAX_NAMES {
        return Err(
            Problem::invalid(format!("a request can name {MAX_NAMES} users"), "send several").at("names")
        );
    }
    let changed = caller.requester().change(|admin| async move {
        caller.tenant(&tenant)?;
        owned_by_file(&admin, &tenant, caller.reader())?;
        let (mut batch, mut changed, enabled) =
            (admin.batch(&caller.who), 0, request.action == UserAction::Enable);
        for name in &request.names {
            let state = admin.state();
            let user = &state
                .get::<UserObject>(&[&tenant, name])
                .ok_or_else(|| Problem::missing(&format!("user as {name:?}")))?
                .value;
            match request.action {
                UserAction::Delete => batch.delete(user),
                _ if user.enabled == enabled => continue,
                _ => batch.put(&state, UserObject { enabled, ..user.clone() })?,
            }
            changed += 1;
        }
        admin.commit(batch).await.map(|_| changed)
    });
    Ok(json_response(200, &UsersChanged { changed: changed.await? }))
}
