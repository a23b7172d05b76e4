//! Gives a request's confirmations to the changes that it makes, and adds their findings to its response.

use super::wire::json_response;
use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::header;
use axum::middleware::Next;
use axum::response::Response;
use mast_admin::changes::consequences::review::{self, Review};
use mast_base::model::consequences::CONFIRM_HEADER;
use serde_json::{Value, json};
use std::sync::Arc;

pub(super) async fn review(request: Request, next: Next) -> Response {
    if request.method().is_safe() {
        return next.run(request).await;
    }
    let confirmations = request.headers().get(CONFIRM_HEADER).and_then(|value| value.to_str().ok());
    let review = Arc::new(Review::confirming(confirmations.unwrap_or_default()));
    let response = review::within(Some(Arc::clone(&review)), next.run(request)).await;
    let warnings = review.warnings();
    // Only a reload succeeds although one of its changes was refused.
    let unconfirmed = review.unconfirmed();
    if !response.status().is_success() || warnings.is_empty() && unconfirmed.is_empty() {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let Ok(Value::Object(mut object)) = serde_json::from_slice(&bytes) else {
        return Response::from_parts(parts, bytes.into());
    };
    if !warnings.is_empty()
        && let Value::Array(all) = object.entry("warnings").or_insert_with(|| json!([]))
    {
        all.extend(warnings.into_iter().map(Value::from));
    }
    if !unconfirmed.is_empty() {
        object.insert("unconfirmed".into(), json!(unconfirmed));
    }
    parts.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(parts, json_response(200, &object).into_body())
}
