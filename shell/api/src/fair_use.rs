//! Charges requests, their bodies and their responses to the caller's tenant. Global callers share one account, which
//! limits only their reads of messages.

use super::nodes::Forwarded;
use super::wire::{self, AdminHandle};
use axum::body::Bytes;
use axum::body::{Body, HttpBody};
use axum::extract::MatchedPath;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http_body_util::{BodyExt, Limited};
use mast_admin::node::request_pools::RequestPools;
use mast_base::model::problem::Problem;
use mast_base::shares::Charge;
use mast_obs::http_slots::{Slot, Stay};
use std::sync::Arc;
use std::time::Duration;

/// The largest body without a token or login. Only logins and token resets read one.
const MAX_ANONYMOUS_BODY: usize = 64 << 10;
/// How long the body of a refused request is read. A client that is still sending would see a reset in place of the error.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// A smaller response fits into the socket's buffer.
const MIN_CHARGED_RESPONSE: u64 = 64 << 10;
/// The ends of the routes that return whole payloads.
const PAYLOAD_ROUTES: [&str; 2] = ["{tenant}/history", "/retained/message"];
/// The end of the route that waits for a device's reply.
const WAITING_ROUTE: &str = "{tenant}/request";
/// No tenant can have this name.
const GLOBAL_ACCOUNT: &str = "_global";

/// The middleware. Only an authenticated request protects its connection from being replaced by a new one.
pub(super) async fn charge(State(handle): State<AdminHandle>, mut request: Request, next: Next) -> Response {
    // The edge that received it has charged it.
    if request.extensions().get::<Forwarded>().is_some() {
        return next.run(request).await;
    }
    let Ok(wire::Caller { admin, tenant, .. }) = wire::caller(&handle, request.headers()) else {
        return run_anonymous(&handle, request, next).await;
    };
    let charges = tenant
        .as_ref()
        .map(|tenant| admin.request_pools.charge_request(tenant, request.body().size_hint().upper()));
    let charges = match charges.transpose() {
        Ok(charges) => charges.map(Arc::new),
        Err(problem) => return refuse(problem, request.into_body()).await,
    };
    if let Some(charges) = &charges {
        request.extensions_mut().insert(Arc::clone(charges));
    }
    if let Err(problem) = protect(&request) {
        return refuse(problem, request.into_body()).await;
    }
    let response = run_charged(&admin.request_pools, tenant.as_deref(), request, next).await;
    response.unwrap_or_else(|problem| ([("retry-after", "1")], problem).into_response())
}

/// A request whose connection could be closed must not start, because its caller would not learn what it did.
fn protect(request: &Request) -> Result<(), Problem> {
    let Some(slot) = request.extensions().get::<Slot>() else { return Ok(()) };
    let route = request.extensions().get().map_or("", MatchedPath::as_str);
    let stay = if route.ends_with(WAITING_ROUTE) { Stay::Long } else { Stay::Brief };
    slot.protect(stay).map_err(|_| {
        Problem::new(
            429,
            "throttled",
            "too many requests are in progress, so this one was not started",
            "repeat it later, send fewer at once, or raise limits.max_admin_connections",
        )
    })
}

/// Builds a response with `bytes` of messages. A large one would hold up the thread that also accepts connections. The
/// reserved response bytes bound how many are built at once.
pub(super) async fn encode_payloads(
    bytes: usize,
    encode: impl FnOnce() -> Response + Send + 'static,
) -> Result<Response, Problem> {
    if (bytes as u64) < MIN_CHARGED_RESPONSE {
        return Ok(encode());
    }
    mast_base::task::spawn_blocking(encode).await.map_err(|_| Problem::slow())
}

/// A response's body, which stays charged until the connection has written it or is closed.
struct ChargedBody {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedBody {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

async fn run_charged(
    pools: &RequestPools,
    tenant: Option<&str>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let account = tenant.unwrap_or(GLOBAL_ACCOUNT);
    let is_read = request.method().is_safe();
    let route = request.extensions().get().map_or("", MatchedPath::as_str);
    let has_payloads = is_read && PAYLOAD_ROUTES.iter().any(|end| route.ends_with(end));
    let _reserved = if has_payloads { Some(pools.reserve_response(account).await?) } else { None };

    let response = next.run(request).await;
    let Some(size) = response.body().size_hint().exact().filter(|size| *size >= MIN_CHARGED_RESPONSE) else {
        return Ok(response);
    };
    if is_read && !has_payloads && tenant.is_some() {
        drop(pools.admit_response(account, size)?);
    }
    let (head, body) = response.into_parts();
    let bytes = body.collect().await.map_err(|_| Problem::slow())?.to_bytes();
    let body = ChargedBody { bytes, _charge: pools.charge_response(account, size) };
    Ok(Response::from_parts(head, Bytes::from_owner(body).into()))
}

async fn run_anonymous(handle: &AdminHandle, request: Request, next: Next) -> Response {
    let max_body = handle.load_full().map(|admin| admin.request_pools.max_body());
    if max_body.is_some_and(|max_body| max_body <= MAX_ANONYMOUS_BODY as u64) {
        return next.run(request).await;
    }
    let response = next.run(request.map(|body| Body::new(Limited::new(body, MAX_ANONYMOUS_BODY)))).await;
    if response.status() != StatusCode::PAYLOAD_TOO_LARGE {
        return response;
    }
    let what = format!("without a token or login, a body is limited to {} KiB", MAX_ANONYMOUS_BODY >> 10);
    Problem::new(413, "body_too_large", what, "send less").into_response()
}

async fn refuse(problem: Problem, mut body: Body) -> Response {
    let discard = async { while let Some(Ok(_)) = body.frame().await {} };
    tokio::time::timeout(DISCARD_TIMEOUT, discard).await.unwrap_or_default();
    ([("retry-after", "1")], problem).into_response()
}
