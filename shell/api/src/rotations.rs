//! Routes that change a password without an outage, and list the clients that have yet to change.

use super::wire::{AdminHandle, Body, Caller, Names, Params, json_response};
use super::{Routes, nodes, users};
use crate::routing::routes;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use mast_admin::Admin;
use mast_admin::objects::rotations::RotationObject;
use mast_base::model::problem::Problem;
use mast_core::admin_request::{AdminRequest, AdminResponse, SessionFilter};
use mast_core::identity::publisher_of;
use mast_core::ids::{ShardIx, TenantId};
use mast_net::auth::rotations::listed_id;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use utoipa::{IntoParams, ToSchema};

const MAX_OVERLAP_SECS: u64 = 366 * 86_400;
/// The most users and the most clients in a response.
const MAX_ITEMS: usize = 1000;

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRotation {
    /// The new password. Without it and `hash`, only the deadline of the rotation in progress changes.
    pub password: Option<String>,
    pub hash: Option<String>,
    /// How long the old password still works, in seconds.
    #[schema(minimum = 1, maximum = 31_622_400)]
    pub expires_in: u64,
}

/// Times are in milliseconds since the epoch.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct RotationView {
    pub user: String,
    pub started: u64,
    /// The old password works until then.
    pub until: u64,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct RotatingClient {
    pub user: String,
    pub client: String,
    /// When it last logged in. For a session that has been offline since before the rotation, when it disconnected.
    pub at: u64,
    pub address: Option<String>,
    pub uses_old: bool,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct Rotations {
    pub rotations: Vec<RotationView>,
    /// The clients of those users, starting with those that use the old password.
    pub clients: Vec<RotatingClient>,
    /// More clients may use an old password: the lists are full, or a node has restarted and forgotten its logins.
    pub incomplete: bool,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct RotationQuery {
    /// Only this user.
    user: Option<String>,
}

impl Rotations {
    /// Keeps the latest entry of each client.
    fn tidy(&mut self) {
        self.clients.sort_by(|a, b| (&a.user, &a.client, b.at).cmp(&(&b.user, &b.client, a.at)));
        self.clients.dedup_by(|a, b| a.user == b.user && a.client == b.client);
        self.clients.sort_by_key(|client| (!client.uses_old, Reverse(client.at)));
        self.incomplete |= self.clients.get(MAX_ITEMS).is_some_and(|client| client.uses_old)
            || self.rotations.len() > MAX_ITEMS;
        self.clients.truncate(MAX_ITEMS);
        self.rotations.truncate(MAX_ITEMS);
    }
}

fn view(rotation: &RotationObject) -> RotationView {
    RotationView { user: rotation.user.clone(), started: rotation.started, until: rotation.until }
}

pub(super) fn routes(handle: &AdminHandle) -> Routes {
    Routes::new()
        .routes(routes!(rotate_password, end_rotation))
        .routes(routes!(list_rotations).layer(from_fn_with_state(handle.clone(), of_all_edges)))
}

async fn of_all_edges(State(handle): State<AdminHandle>, request: Request, next: Next) -> Response {
    let add = |all: &mut Rotations, part: Rotations| {
        all.incomplete |= part.incomplete;
        all.clients.extend(part.clients);
        all.tidy();
    };
    nodes::gather_as(&handle, request, next, add).await
}

/// Changes a user's password. The old one works too until a deadline.
#[utoipa::path(post, path = "/api/v1/tenants/{tenant}/users/{user}/rotation", tag = "users", request_body = NewRotation,
    params(("tenant" = String, Path, description = "The tenant"), ("user" = String, Path, description = "User name")),
    responses((status = 200, body = RotationView), (status = "4XX", body = Problem)))]
async fn rotate_password(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
    Body(new): Body<NewRotation>,
) -> Result<Response, Problem> {
    users::find_changeable(&caller, &tenant, &name)?;
    if !(1..=MAX_OVERLAP_SECS).contains(&new.expires_in) {
        let message = "the old password can work for one second to 366 days";
        return Err(
            Problem::invalid(message, "to end it at once, set the user's password instead").at("expires_in")
        );
    }
    let hash = users::hash_of(&caller, new.password, new.hash).await?;
    let changed = caller.requester().change(|admin| async move {
        let mut user = users::find_changeable(&caller, &tenant, &name)?;
        if users::is_scram(&user.hash) {
            return Err(Problem::invalid("a SCRAM exchange can check only one password", "create a second user for the new password"));
        }
        let started = admin.now();
        let until = started + 1000 * new.expires_in;
        let mut batch = admin.batch(&caller.who);
        let is_new = hash.is_some();
        let rotation = match (hash, admin.rotation_of(&tenant, &name)) {
            (Some(hash), None) => {
                let previous_hash = std::mem::replace(&mut user.hash, hash.clone());
                let user_created = user.created;
                RotationObject { tenant, user: name, previous_hash, hash, user_created, started, until }
            }
            (None, Some(running)) => RotationObject { until, ..running },
            (Some(_), Some(_)) => {
                let message = "this user's previous password still works, and another rotation would lock its clients out";
                return Err(Problem::new(409, "exists", message, "finish that rotation first"));
            }
            (None, None) => return Err(Problem::invalid("no rotation is in progress", "send the new password").at("password")),
        };
        let response = json_response(200, &view(&rotation));
        batch.put(&admin.state(), rotation)?;
        if is_new {
            batch.put(&admin.state(), user)?;
        }
        admin.commit(batch).await.map(|_| response)
    });
    changed.await
}

/// Makes a user's old password stop working now. Connections stay open.
#[utoipa::path(delete, path = "/api/v1/tenants/{tenant}/users/{user}/rotation", tag = "users",
    params(("tenant" = String, Path, description = "The tenant"), ("user" = String, Path, description = "User name")),
    responses((status = 204), (status = "4XX", body = Problem)))]
async fn end_rotation(
    caller: Caller,
    Names((tenant, name)): Names<(String, String)>,
) -> Result<Response, Problem> {
    caller.tenant(&tenant)?;
    caller.remove::<RotationObject>("rotation", &[&tenant, &name], |_, _| Ok(())).await
}

/// Adds the sessions that have not logged in since their user's rotation started.
async fn add_earlier_sessions(
    admin: &Admin,
    tenant: TenantId,
    started: &BTreeMap<String, u64>,
    found: &mut Rotations,
) -> Result<(), Problem> {
    let mut room = MAX_ITEMS + 1;
    for shard in (0..admin.shard_rpc().shards()).map(ShardIx) {
        let mut next_page = Some(0);
        while let Some(from) = next_page
            && room > 0
        {
            let ask = AdminRequest::Sessions {
                tenant,
                from,
                max: MAX_ITEMS as u32,
                filter: SessionFilter::default(),
            };
            let Ok((AdminResponse::Sessions { sessions, next }, _)) =
                admin.shard_rpc().request(shard, ask).await
            else {
                return Err(Problem::slow());
            };
            next_page = next;
            // A delayed publish never logs in.
            let clients = sessions.iter().filter(|session| publisher_of(&session.client) == &*session.client);
            for session in clients.map(|session| super::sessions::view(admin, session, "")) {
                let at = session
                    .connection
                    .map(|connection| connection.since)
                    .or(session.away_since)
                    .unwrap_or_default();
                if let Some(user) =
                    session.user.filter(|user| started.get(user).is_some_and(|started| at <= *started))
                {
                    let client = listed_id(&session.client).to_owned();
                    found.clients.push(RotatingClient { user, client, at, address: None, uses_old: true });
                    room = room.saturating_sub(1);
                }
            }
        }
    }
    Ok(())
}

/// Lists the users whose old password still works, and which of their clients use it. A node forgets the logins when it restarts.
#[utoipa::path(get, path = "/api/v1/tenants/{tenant}/rotations", tag = "users",
    params(("tenant" = String, Path, description = "The tenant"), RotationQuery),
    responses((status = 200, body = Rotations), (status = "4XX", body = Problem)))]
async fn list_rotations(
    caller: Caller,
    Names(tenant): Names<String>,
    Params(query): Params<RotationQuery>,
) -> Result<Response, Problem> {
    let id = caller.tenant(&tenant)?;
    let admin = &caller.admin;
    let rotations: Vec<RotationView> = {
        let state = admin.state();
        let all = state.of_tenant::<RotationObject>(&tenant).map(|stored| &stored.value);
        let selected = all.filter(|rotation| query.user.as_ref().is_none_or(|user| *user == rotation.user));
        selected.filter(|rotation| rotation.is_active(&state, admin.now())).map(view).collect()
    };
    let started =
        BTreeMap::from_iter(rotations.iter().map(|rotation| (rotation.user.clone(), rotation.started)));
    let (logins, is_full) = admin.control.auth.rotations().logins(&tenant);
    let node_started = admin.started();
    let incomplete = is_full || started.values().any(|started| *started < node_started);
    let clients =
        logins.into_iter().filter(|(user, ..)| started.contains_key(user)).map(|(user, client, login)| {
            RotatingClient {
                user,
                client,
                at: login.at.0,
                address: login.address.map(|address| address.to_string()),
                uses_old: login.used_previous,
            }
        });
    let mut found = Rotations { rotations, clients: clients.collect(), incomplete };
    if !started.is_empty() {
        add_earlier_sessions(admin, id, &started, &mut found).await?;
    }
    found.tidy();
    Ok(json_response(200, &found))
}
