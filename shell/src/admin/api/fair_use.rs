//! Charges requests, their bodies and WebSockets to the caller's tenant. A global caller is never refused.

use super::nodes::Forwarded;
use super::wire::{self, AdminHandle};
use crate::config::Config;
use crate::model::problem::Problem;
use crate::obs::budget::Budget;
use crate::obs::http_slots::Slot;
use crate::shares::{Charge, Pool, ShareExceeded, Shares};
use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http_body_util::{BodyExt, Limited};
use std::sync::Arc;
use std::time::Duration;

/// Tenants' request bodies may use one of this many parts of the memory budget.
const BUDGET_PARTS: u64 = 32;
/// However small the budget, this many bodies of the largest size fit.
const MIN_BODIES: u64 = 4;
/// However low `limits.max_admin_connections` is, tenants may open this many WebSockets.
const MIN_WEBSOCKETS: u64 = 64;
/// The largest body without a token or login. Only logins and token resets read one.
const MAX_ANONYMOUS_BODY: usize = 64 << 10;
/// How long the body of a refused request is read. A client that is still sending would see a reset in place of the error.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// The resources of the admin endpoint that tenants share.
pub(in crate::admin) struct RequestPools {
    requests: Arc<Pool>,
    body_bytes: Arc<Pool>,
    websockets: Arc<Pool>,
    max_body: u64,
}

/// What a request holds. Its [`wire::Caller`] shares it, so work that outlives the connection stays charged.
pub(super) struct RequestCharges {
    _request: Charge,
    _body: Option<Charge>,
}

impl RequestPools {
    pub fn new(shares: &Arc<Shares>, config: &Config) -> RequestPools {
        let connections = config.limits.max_admin_connections as u64;
        let max_body = u64::from(config.limits.max_admin_body);
        let body_bytes = (Budget::of(config).share(BUDGET_PARTS) as u64).max(MIN_BODIES * max_body);
        RequestPools {
            // The last quarter is for global callers, logins and health checks.
            requests: shares.pool("admin_requests", connections * 3 / 4),
            body_bytes: shares.pool("admin_body_bytes", body_bytes),
            websockets: shares.pool("admin_websockets", connections.max(MIN_WEBSOCKETS)),
            max_body,
        }
    }

    /// A body of unknown length is charged as one of the largest size. A user import limits what it reads beyond that.
    fn charge_request(&self, tenant: &str, body: &Body) -> Result<RequestCharges, Problem> {
        let request = self.requests.try_charge(tenant, 1);
        let request = request.map_err(|exceeded| throttled(exceeded, "limits.max_admin_connections"))?;
        let bytes = body.size_hint().upper().unwrap_or(u64::MAX).min(self.max_body);
        let body = (bytes > 0).then(|| self.body_bytes.try_charge(tenant, bytes)).transpose();
        let body = body.map_err(|exceeded| throttled(exceeded, "limits.memory_budget"))?;
        Ok(RequestCharges { _request: request, _body: body })
    }

    pub(super) fn charge_websocket(&self, tenant: &str) -> Result<Charge, Problem> {
        let charge = self.websockets.try_charge(tenant, 1);
        charge.map_err(|exceeded| throttled(exceeded, "limits.max_admin_connections"))
    }
}

fn throttled(exceeded: ShareExceeded, setting: &str) -> Problem {
    let hint = format!("send fewer requests at once, or ask the operator to raise {setting}");
    Problem::new(429, "throttled", exceeded.to_string(), hint)
}

/// The middleware. Only an authenticated request protects its connection from being replaced by a new one.
pub(super) async fn charge(State(handle): State<AdminHandle>, mut request: Request, next: Next) -> Response {
    // The edge that received it has charged it.
    if request.extensions().get::<Forwarded>().is_some() {
        return next.run(request).await;
    }
    let Ok(wire::Caller { admin, tenant, .. }) = wire::caller(&handle, request.headers()) else {
        return run_anonymous(&handle, request, next).await;
    };
    let charges = tenant.map(|tenant| admin.request_pools.charge_request(&tenant, request.body()));
    let charges = match charges.transpose() {
        Ok(charges) => charges.map(Arc::new),
        Err(problem) => return refuse(problem, request.into_body()).await,
    };
    if let Some(charges) = &charges {
        request.extensions_mut().insert(Arc::clone(charges));
    }
    if let Some(slot) = request.extensions().get::<Slot>() {
        slot.protect();
    }
    next.run(request).await
}

async fn run_anonymous(handle: &AdminHandle, request: Request, next: Next) -> Response {
    let max_body = handle.load_full().map(|admin| admin.request_pools.max_body);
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
