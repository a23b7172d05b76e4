//! Routes that revoke a device and suspend a tenant. Both are bans, which `mast apply` leaves alone.

use super::session_requests::SessionRequests;
use super::wire::{Body, Caller, Names, check_description, check_label, done, json_response};
use super::{Routes, bans};
use crate::routing::routes;
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::access::tokens;
use mast_admin::objects::bans::{BanObject, REVOCATION_PREFIX, SUSPENSION_PREFIX};
use mast_admin::objects::enrollments::EnrolledObject;
use mast_base::model::problem::Problem;
use mast_config::bans::Ban;
use mast_core::time::Wall;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use utoipa::ToSchema;

/// Follows the ID of a revoked client's ban in the ID of its user's.
const USER_SUFFIX: &str = "-user";

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Revocation {
    /// Whether to ban its user too, so that its credentials are useless under another client ID. By default the user is banned,
    /// and the request fails with `shared_user` if another client is known to use it.
    pub ban_user: Option<bool>,
    /// The user to ban, with all its clients. Without it, the request fails with `unknown_user` if the device's user is not known,
    /// unless `ban_user` is false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(default)]
    pub reason: String,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct Revoked {
    /// Remove these bans to undo it.
    pub bans: Vec<String>,
    /// Whether all these bans existed before the request.
    #[serde(default)]
    pub is_repeated: bool,
    /// The user that was banned, if any.
    pub user: Option<String>,
    pub warnings: Vec<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Suspension {
    #[serde(default)]
    pub reason: String,
}

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(revoke_device)).routes(routes!(suspend_tenant, resume_tenant))
}

fn ban_in(tenant: &str, id: String, reason: &str) -> BanObject {
    BanObject {
        id,
        tenant: Some(tenant.to_owned()),
        client_id: None,
        user: None,
        address: None,
        until: None,
        reason: reason.to_owned(),
    }
}

/// The ban with which an earlier revocation has locked out the target of `object`.
fn earlier_ban(admin: &Admin, object: &BanObject) -> Option<Arc<Ban>> {
    let (_, same) = admin.control.auth.bans.stored_like(&object.ban().ok()?, Wall(admin.now()));
    same.filter(|same| same.id.starts_with(REVOCATION_PREFIX))
}

/// The user that was revoked together with the client of `ban`.
fn revoked_user(admin: &Admin, ban: &Ban) -> Option<String> {
    let id = format!("{}{USER_SUFFIX}", ban.id);
    admin.state().get::<BanObject>(&[&id]).and_then(|stored| stored.value.user.clone())
}

/// Fails if the caller belongs to a suspended tenant.
pub(super) fn check_not_suspended(caller: &Caller) -> Result<(), Problem> {
    match caller.tenant.as_ref().and_then(|tenant| caller.admin.suspension_of(tenant)) {
        Some(_) => Err(Problem::new(
            403,
            "suspended",
            "this tenant is suspended, so it can only read",
            "ask the operator to resume it",
        )),
        None => Ok(()),
    }
}

/// The user that is bound to a client ID, or else the device that has enrolled with it.
fn stored_user_of(sessions: &SessionRequests<'_>, client: &str) -> Option<String> {
    let admin = &sessions.caller.admin;
    let is_enrolled = admin.state().get::<EnrolledObject>(&[sessions.tenant, client]).is_some();
    let bound = admin.control.auth.bound_ids.user_of(sessions.tenant, client);
    bound.or_else(|| is_enrolled.then(|| client.to_owned()))
}

async fn user_to_ban(
    sessions: &SessionRequests<'_>,
    client: &str,
    request: &Revocation,
) -> Result<Option<String>, Problem> {
    let ban_user = request.ban_user;
    if ban_user == Some(false) {
        return Ok(None);
    }
    let known = match sessions.last_login(client).await? {
        Some(login) => Some(login.user),
        None => stored_user_of(sessions, client).map(Some),
    };
    let user = match (known, &request.user) {
        (Some(Some(known)), Some(named)) if known != *named => {
            let message = format!("nothing was revoked: the device's user is {known:?}, not {named:?}");
            return Err(Problem::invalid(message, "check the client ID, or omit the user").at("user"));
        }
        (_, Some(named)) => return Ok(Some(named.clone())),
        (Some(Some(known)), None) => known,
        // It was anonymous.
        (Some(None), None) => return Ok(None),
        (None, None) => {
            let message = format!(
                "nothing was revoked: the tenant {} knows no user of the client {client:?}, whose credentials would work under another client ID",
                sessions.tenant
            );
            let hint = "check the client ID and the tenant; then name its user (--user NAME), or ban only this client ID (--keep-user)";
            return Err(Problem::new(409, "unknown_user", message, hint).at("user"));
        }
    };
    // The same token would be another user under another client ID.
    if user.starts_with(mast_net::auth::changing_names::CLIENT_USER_PREFIX) {
        return Ok(None);
    }
    if ban_user.is_none()
        && let Some(other) = sessions.other_client_of(&user, client).await?
    {
        let message = format!("nothing was revoked: its user {user:?} also serves the client {other:?}");
        let hint = "ban the user and all its clients (--ban-user), or only this client ID (--keep-user) and then rotate the password";
        return Err(Problem::new(409, "shared_user", message, hint).at("ban_user"));
    }
    Ok(Some(user))
}

/// Permanently bans a device's client ID and its user, and disconnects it. Its data stays.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/devices/{client}/revoke", tag = "sessions", request_body = Revocation,
    params(("tenant" = String, Path, description = "The tenant"), ("client" = String, Path, description = "Client ID")),
    responses((status = 200, body = Revoked), (status = "4XX", body = Problem)))]
async fn revoke_device(
    caller: Caller,
    Names((tenant, client)): Names<(String, String)>,
    Body(request): Body<Revocation>,
) -> Result<Response, Problem> {
    let tenant_id = caller.tenant(&tenant)?;
    check_description(&request.reason)?;
    check_label("the client ID", &client, 1024)?;
    super::erasures::check_is_device(&client)?;
    if let Some(user) = &request.user {
        check_label("the user name", user, 1024)?;
        if request.ban_user == Some(false) {
            return Err(
                Problem::invalid("a user is named, but ban_user is false", "omit one of them").at("user")
            );
        }
    }
    let reason = if request.reason.is_empty() { "revoked" } else { &request.reason };
    let id = tokens::generate_id().map_err(|_| Problem::no_random())?;
    let mut of_client = BanObject {
        client_id: Some(client.clone()),
        ..ban_in(&tenant, format!("{REVOCATION_PREFIX}{id}"), reason)
    };
    let earlier = earlier_ban(&caller.admin, &of_client);
    let earlier_user = earlier.as_deref().and_then(|ban| revoked_user(&caller.admin, ban));
    // A user's ban that completes an earlier revocation gets the matching ID.
    if earlier_user.is_none()
        && let Some(earlier) = &earlier
    {
        of_client.id.clone_from(&earlier.id);
    }
    let sessions = SessionRequests { caller: &caller, tenant: &tenant, tenant_id };
    let found = match earlier_user {
        Some(user) if request.user.is_none() => Ok(Some(user)),
        Some(_) | None => user_to_ban(&sessions, &client, &request).await,
    };
    let (user, is_complete) = match found {
        // A stolen device must not stay connected because an edge is silent.
        Err(problem) if problem.status == 503 && !client.contains('*') => (None, false),
        found => (found?, true),
    };
    let of_user = ban_in(&tenant, format!("{}{USER_SUFFIX}", of_client.id), reason);
    let mut objects = Vec::from_iter(user.clone().map(|user| BanObject { user: Some(user), ..of_user }));
    // In a ban, `*` would also match other clients.
    if !client.contains('*') {
        objects.push(of_client);
    } else if objects.is_empty() {
        return Err(Problem::invalid(
            "a client ID with * cannot be banned alone",
            "ban its user or its address",
        ));
    }
    let existing: Option<Vec<Arc<Ban>>> =
        objects.iter().map(|object| earlier_ban(&caller.admin, object)).collect();
    let is_repeated = existing.is_some();
    let mut warnings = Vec::new();
    if let Some(ban) = existing.as_ref().and_then(|bans| bans.last()) {
        warnings.push(format!("already revoked; its reason stays {:?}", ban.reason));
    }
    let ids = store(caller, tenant, objects).await?;
    if !is_complete {
        let message = "the client ID is banned, but its user is not, because a shard or an edge did not respond, or its session is moving";
        return Err(Problem::new(503, "slow", message, "repeat the request, or ban the user yourself"));
    }
    if user.is_none() {
        warnings
            .push("no user was banned, so its credentials may still work with another client ID".to_owned());
    }
    Ok(json_response(200, &Revoked { bans: ids, is_repeated, user, warnings }))
}

/// Stores the bans in one commit, and disconnects their clients. Returns their IDs.
async fn store(caller: Caller, tenant: String, objects: Vec<BanObject>) -> Result<Vec<String>, Problem> {
    let admin = caller.admin.clone();
    let stored = caller.requester().change(|admin| async move {
        caller.tenant(&tenant)?;
        let mut batch = admin.batch(&caller.who);
        let mut stored = Vec::new();
        for mut object in objects {
            // A tenant's own bans must not prevent its suspension.
            if object.id.starts_with(REVOCATION_PREFIX) {
                match admin.control.auth.bans.stored_like(&object.ban()?, Wall(admin.now())).1 {
                    Some(same) if same.id.starts_with(REVOCATION_PREFIX) => {
                        object.id.clone_from(&same.id);
                        object.reason.clone_from(&same.reason);
                    }
                    Some(same) => admin
                        .state()
                        .get::<BanObject>(&[&same.id])
                        .into_iter()
                        .for_each(|same| batch.delete(&same.value)),
                    None => bans::check_new(&admin, &object.ban()?)?,
                }
            }
            stored.push(object.ban()?);
            batch.put(&admin.state(), object)?;
        }
        admin.commit(batch).await.map(|_| stored)
    });
    let stored = stored.await?;
    let ids = stored.iter().map(|ban| ban.id.clone()).collect();
    bans::disconnect_banned(admin, stored).await.map(|_| ids)
}

/// Suspends a tenant: its clients are disconnected and refused, and its tokens and accounts can only read. Its data stays.
#[utoipa::path(put, path = "/api/v1/tenants/{tenant}/suspension", tag = "tenants", request_body = Suspension,
    params(("tenant" = String, Path, description = "The tenant")), responses((status = 204), (status = "4XX", body = Problem)))]
async fn suspend_tenant(
    caller: Caller,
    Names(tenant): Names<String>,
    Body(request): Body<Suspension>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    caller.is_global()?;
    check_description(&request.reason)?;
    let reason = if request.reason.is_empty() { "the tenant is suspended" } else { &request.reason };
    let ban = BanObject {
        client_id: Some("*".to_owned()),
        ..ban_in(&tenant, format!("{SUSPENSION_PREFIX}{tenant}"), reason)
    };
    store(caller, tenant, vec![ban]).await.map(|_| done())
}

/// Resumes a suspended tenant.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/suspension", tag = "tenants",
    params(("tenant" = String, Path, description = "The tenant")), responses((status = 204), (status = "4XX", body = Problem)))]
async fn resume_tenant(caller: Caller, Names(tenant): Names<String>) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    caller.is_global()?;
    caller.remove::<BanObject>("suspension", &[&format!("{SUSPENSION_PREFIX}{tenant}")], |_, _| Ok(())).await
}
