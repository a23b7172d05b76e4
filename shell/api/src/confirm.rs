//! Holds the response to a change until the other edges have applied it.

use super::nodes::Forwarded;
use super::wire::{AdminHandle, json_response};
use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use mast_admin::changes::propagation::{self, Confirmation};
use mast_base::model::problem::Problem;
use serde_json::{Value, json};

/// Names the edges that did not confirm a change.
const MISSING: &str = "mast-missing";
/// These responses carry a secret that cannot be read again, so an error never replaces them.
const WITH_SECRET: [&str; 4] =
    ["/api/v1/tokens", "/api/v1/token-reset", "/api/v1/login", "/api/v1/oidc-callback"];

pub(super) async fn on_all_edges(
    State(handle): State<AdminHandle>,
    request: Request,
    next: Next,
) -> Response {
    let admin = handle.load_full().filter(|admin| admin.is_shared());
    let Some(admin) = admin.filter(|_| request.extensions().get::<Forwarded>().is_none()) else {
        return next.run(request).await;
    };
    let has_code = request.method() == Method::POST && request.uri().path().ends_with("/enrollments");
    let has_secret = has_code || WITH_SECRET.contains(&request.uri().path());
    let may_have_secret = request.uri().path().starts_with("/api/v1/services/")
        && matches!(*request.method(), Method::PUT | Method::POST);
    let (response, stored) = propagation::track(next.run(request)).await;
    let Some(change) = stored.filter(|_| response.status().as_u16() < 400) else { return response };
    let Confirmation { mut missing, lagging, failed, .. } = propagation::confirm(&admin, change, None).await;
    if !failed.is_empty() {
        let message = format!("the change is stored, but cannot be applied on {}", failed.join("; "));
        return Problem::new(
            409,
            "not_applied",
            message,
            "correct this on that edge, and repeat the request",
        )
        .into_response();
    }
    if !lagging.is_empty() && !has_secret && !may_have_secret {
        let message = format!("the change is stored, but not yet active on {}", lagging.join(", "));
        return Problem::new(503, "slow", message, "check `mast cluster status` and the log of that edge")
            .into_response();
    }
    missing.extend(lagging);
    if missing.is_empty() { response } else { with_missing(response, missing).await }
}

async fn with_missing(mut response: Response, missing: Vec<String>) -> Response {
    let edges = missing.join(", ");
    mast_base::warn!(edges, "edges did not confirm an admin change; they apply it when they catch up");
    response
        .headers_mut()
        .extend(HeaderValue::from_str(&edges).map(|value| (header::HeaderName::from_static(MISSING), value)));
    add_missing(response, missing).await
}

/// Adds edges to the field `missing` of a response's JSON object.
pub(super) async fn add_missing(response: Response, edges: Vec<String>) -> Response {
    let (mut parts, body) = response.into_parts();
    let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let Ok(Value::Object(mut object)) = serde_json::from_slice(&bytes) else {
        return Response::from_parts(parts, bytes.into());
    };
    let mut missing: Vec<String> =
        object.remove("missing").and_then(|named| serde_json::from_value(named).ok()).unwrap_or_default();
    for edge in edges {
        if !missing.contains(&edge) {
            missing.push(edge);
        }
    }
    object.insert("missing".into(), json!(missing));
    parts.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(parts, json_response(200, &object).into_body())
}
