//! Charges requests, their bodies and their responses to the caller's tenant. Global callers share one account, which
//! limits only their reads of messages. A request that sends messages is charged to the tenant for whose rates or
//! devices it waits.

use super::nodes::Forwarded;
use super::sender;
use super::service_access::grants_in;
use super::wire::{self, AdminHandle};
use axum::body::Bytes;
use axum::body::{Body, HttpBody};
use axum::extract::MatchedPath;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http_body_util::{BodyExt, Limited};
use mast_admin::Admin;
use mast_admin::node::request_pools::{RequestCharges, RequestPools};
use mast_base::model::problem::Problem;
use mast_base::shares::Charge;
use mast_net::auth::services::ServiceLogin;
use mast_net::listen::admission::Descriptors;
use mast_obs::http_slots::{Payer, Slot};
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
/// No tenant can have this name.
const GLOBAL_ACCOUNT: &str = "_global";

/// The middleware. Only an authenticated request protects its connection from being replaced by a new one.
pub(super) async fn charge(State(handle): State<AdminHandle>, mut request: Request, next: Next) -> Response {
    // The edge that received it has charged it.
    if request.extensions().get::<Forwarded>().is_some() {
        return next.run(request).await;
    }
    let service = wire::service_caller(&handle, request.headers(), request.extensions());
    let Some(wire::Caller { admin, tenant, service, .. }) =
        service.or_else(|| wire::caller(&handle, request.headers()).ok())
    else {
        return run_anonymous(&handle, request, next).await;
    };
    let admitted = match admit(&admin, tenant.as_deref(), service.as_ref(), &request) {
        Ok(admitted) => admitted,
        Err(problem) => return refuse(problem, request.into_body()).await,
    };
    if let Some(charges) = &admitted.charges {
        request.extensions_mut().insert(Arc::clone(charges));
    }
    let response = run_charged(&admin.request_pools, tenant.as_deref(), request, next).await;
    response.unwrap_or_else(|problem| ([("retry-after", "1")], problem).into_response())
}

/// What a request holds until its response is built.
struct Admitted {
    charges: Option<Arc<RequestCharges>>,
    _descriptor: Option<Descriptors>,
}

fn admit(
    admin: &Admin,
    tenant: Option<&str>,
    service: Option<&ServiceLogin>,
    request: &Request,
) -> Result<Admitted, Problem> {
    let pools = &admin.request_pools;
    let body_length = request.body().size_hint().upper();
    let route = request.extensions().get().map_or("", MatchedPath::as_str);
    if !sender::ROUTES.contains(&route) {
        let charges = tenant.map(|tenant| pools.charge_request(tenant, body_length)).transpose()?;
        protect(request, if charges.is_some() { Payer::Tenant } else { Payer::Global })?;
        return Ok(Admitted { charges: charges.map(Arc::new), _descriptor: None });
    }
    let named = request.uri().path().rsplit('/').nth(1).filter(|_| route.contains("{tenant}"));
    // A service must not use up the share of a tenant that it cannot send to.
    let target = named.filter(|name| match service {
        Some(login) => grants_in(admin, login, name).is_ok(),
        None => admin.control.tenant(name).is_some(),
    });
    let account = tenant.or(target).unwrap_or(GLOBAL_ACCOUNT);
    // Only the slots have reserved descriptors, so a request stays in its slot if there is no other.
    let descriptor = admin.control.acceptor().admission.take_descriptors(1);
    let charges = if descriptor.is_some() {
        let charges = pools.charge_waiting(account, body_length)?;
        if let Some(slot) = request.extensions().get::<Slot>() {
            slot.wait();
        }
        charges
    } else {
        let charges = pools.charge_request(account, body_length)?;
        protect(request, Payer::Tenant)?;
        charges
    };
    Ok(Admitted { charges: Some(Arc::new(charges)), _descriptor: descriptor })
}

/// A request whose connection could be closed must not start, because its caller would not learn what it did.
fn protect(request: &Request, payer: Payer) -> Result<(), Problem> {
    let Some(slot) = request.extensions().get::<Slot>() else { return Ok(()) };
    slot.protect(payer).map_err(|_| {
        Problem::new(
            429,
            "throttled",
            "too many requests are in progress, so this one was not started",
            "repeat it later, send fewer at once, or raise limits.max_admin_connections",
        )
    })
}

/// Reserves room for the response that carries a device's reply of `bytes`, unless it is small.
pub(super) fn reserve_reply(caller: &wire::Caller, bytes: usize) -> Result<Option<Charge>, Problem> {
    if (bytes as u64) < MIN_CHARGED_RESPONSE {
        return Ok(None);
    }
    let account = caller.tenant.as_deref().unwrap_or(GLOBAL_ACCOUNT);
    caller.admin.request_pools.admit_response(account, bytes as u64).map(Some)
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
    let message = format!("without a token or login, a body is limited to {} KiB", MAX_ANONYMOUS_BODY >> 10);
    Problem::new(413, "body_too_large", message, "send less").into_response()
}

async fn refuse(problem: Problem, mut body: Body) -> Response {
    let discard = async { while let Some(Ok(_)) = body.frame().await {} };
    tokio::time::timeout(DISCARD_TIMEOUT, discard).await.unwrap_or_default();
    ([("retry-after", "1")], problem).into_response()
}
