//! Marks the responses that may lack sessions, because this edge is still loading them after its start.

use super::confirm;
use super::wire::AdminHandle;
use axum::extract::{MatchedPath, Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use mast_base::model::problem::Problem;

/// A GET of these routes lists or counts the sessions of all edges.
const LISTS: [&str; 12] = [
    "/api/v1/devices",
    "/api/v1/overview",
    "/api/v1/tenants/{tenant}/clients",
    "/api/v1/tenants/{tenant}/devices/{client}",
    "/api/v1/tenants/{tenant}/groups",
    "/api/v1/tenants/{tenant}/limits",
    "/api/v1/tenants/{tenant}/limits/{name}",
    "/api/v1/tenants/{tenant}/rotations",
    "/api/v1/tenants/{tenant}/sessions",
    "/api/v1/tenants/{tenant}/subscribers",
    "/api/v1/tenants/{tenant}/subscriptions",
    "/api/v1/tenants/{tenant}/usage",
];
/// These routes respond with 404 unless an edge has loaded a session, or the group that it holds.
const LOOKUPS: [&str; 5] = [
    "/api/v1/tenants/{tenant}/groups/{name}/queue",
    "/api/v1/tenants/{tenant}/groups/{name}/rewind",
    "/api/v1/tenants/{tenant}/sessions/{client}",
    "/api/v1/tenants/{tenant}/sessions/{client}/queue",
    "/api/v1/tenants/{tenant}/sessions/{client}/subscriptions",
];

/// The routes that need the offline sessions.
pub(super) fn routes() -> impl Iterator<Item = &'static str> {
    LISTS.into_iter().chain(LOOKUPS)
}

/// The middleware. A list names this edge in `missing`, and a lookup that finds nothing gets 503.
pub(super) async fn mark_incomplete(
    State(handle): State<AdminHandle>,
    request: Request,
    next: Next,
) -> Response {
    let route = request.extensions().get::<MatchedPath>().map_or("", MatchedPath::as_str);
    let is_list = request.method() == Method::GET && LISTS.contains(&route);
    let needs_sessions = is_list || LOOKUPS.contains(&route);
    let Some(admin) = handle.load_full() else { return next.run(request).await };
    if !needs_sessions || admin.loading.is_complete().await {
        return next.run(request).await;
    }
    let response = next.run(request).await;
    let Some(edge) = admin.edge.get() else { return response };
    let name = edge.members.me.name.clone();
    if is_list && response.status().is_success() {
        confirm::add_missing(response, vec![name]).await
    } else if !is_list && response.status() == StatusCode::NOT_FOUND {
        let message = format!("not found so far; {name} is still loading its offline sessions");
        Problem::new(503, "starting", message, "try again").into_response()
    } else {
        response
    }
}
