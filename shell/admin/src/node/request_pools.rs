//! Counts the requests, bodies and WebSockets that each tenant has open on the admin endpoint.

use mast_base::model::problem::Problem;
use mast_base::shares::{Charge, Pool, ShareExceeded, Shares};
use mast_base::sync::lock;
use mast_config::Config;
use mast_config::budget::Budget;
use mast_obs::http_slots::WAITING_FACTOR;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Tenants' request bodies may use one of this many parts of the memory budget.
const BUDGET_PARTS: u64 = 32;
/// The same for the responses that their clients have not read yet.
const RESPONSE_BUDGET_PARTS: u64 = 8;
/// Reserved for a response with messages until its size is known.
const RESERVED_RESPONSE_BYTES: u64 = 16 << 20;
/// How long such a request waits for the caller's earlier responses to be read.
const RESPONSE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
/// However small the budget, this many bodies of the largest size fit.
const MIN_BODIES: u64 = 4;
/// However low `limits.max_admin_connections` is, tenants may open this many WebSockets.
const MIN_WEBSOCKETS: u64 = 64;
/// WebSockets to one tenant, from its own callers and again from global ones. After the upgrade, they no longer count as
/// admin connections.
pub const MAX_OPEN: usize = 32;

/// The resources of the admin endpoint that tenants share.
pub struct RequestPools {
    requests: Arc<Pool>,
    waiting_requests: Arc<Pool>,
    body_bytes: Arc<Pool>,
    response_bytes: Arc<Pool>,
    websockets: Arc<Pool>,
    max_body: u64,
}

/// What a request holds. Its caller shares it, so work that outlives the connection stays charged.
pub struct RequestCharges(Mutex<Held>);

struct Held {
    request: Charge,
    body: Option<Charge>,
}

impl RequestCharges {
    /// Fails if `tenant` has used its share of a resource that this request holds.
    pub fn check_share(&self, tenant: &str) -> Result<(), Problem> {
        let held = lock(&self.0);
        let check = |charge: &Charge, setting: &str| {
            charge.pool().try_charge(tenant, 1).map(drop).map_err(|exceeded| throttled(exceeded, setting))
        };
        check(&held.request, "limits.max_admin_connections")?;
        held.body.as_ref().map_or(Ok(()), |body| check(body, "limits.memory_budget"))
    }

    /// Charges the request to `tenant` from now on.
    pub fn transfer(&self, tenant: &str) {
        let mut held = lock(&self.0);
        held.request.transfer(tenant);
        if let Some(body) = &mut held.body {
            body.transfer(tenant);
        }
    }
}

impl RequestPools {
    pub fn new(shares: &Arc<Shares>, config: &Config) -> RequestPools {
        let connections = config.limits.max_admin_connections as u64;
        let max_body = u64::from(config.limits.max_admin_body);
        let body_bytes = (Budget::of(config).share(BUDGET_PARTS) as u64).max(MIN_BODIES * max_body);
        RequestPools {
            // The last quarter is for global callers, logins and health checks.
            requests: shares.pool("admin_requests", connections * 3 / 4),
            waiting_requests: shares.pool("admin_waiting_requests", connections * WAITING_FACTOR as u64),
            body_bytes: shares.pool("admin_body_bytes", body_bytes),
            response_bytes: shares
                .pool("admin_response_bytes", Budget::of(config).share(RESPONSE_BUDGET_PARTS) as u64),
            websockets: shares.pool("admin_websockets", connections.max(MIN_WEBSOCKETS)),
            max_body,
        }
    }

    /// The size of the largest body, in bytes.
    pub const fn max_body(&self) -> u64 {
        self.max_body
    }

    /// A body of unknown length is charged as one of the largest size. A user import limits what it reads beyond that.
    pub fn charge_request(&self, tenant: &str, body_length: Option<u64>) -> Result<RequestCharges, Problem> {
        self.charge_to(&self.requests, tenant, body_length)
    }

    /// The same for a request that waits for the rates or a device of `tenant`.
    pub fn charge_waiting(&self, tenant: &str, body_length: Option<u64>) -> Result<RequestCharges, Problem> {
        self.charge_to(&self.waiting_requests, tenant, body_length)
    }

    fn charge_to(
        &self,
        requests: &Arc<Pool>,
        tenant: &str,
        body_length: Option<u64>,
    ) -> Result<RequestCharges, Problem> {
        let request = requests.try_charge(tenant, 1);
        let request = request.map_err(|exceeded| throttled(exceeded, "limits.max_admin_connections"))?;
        let bytes = body_length.unwrap_or(u64::MAX).min(self.max_body);
        let body = (bytes > 0).then(|| self.body_bytes.try_charge(tenant, bytes)).transpose();
        let body = body.map_err(|exceeded| throttled(exceeded, "limits.memory_budget"))?;
        Ok(RequestCharges(Mutex::new(Held { request, body })))
    }

    /// Waits for room to build a response with messages.
    pub async fn reserve_response(&self, tenant: &str) -> Result<Charge, Problem> {
        let bytes = RESERVED_RESPONSE_BYTES.min(self.response_bytes.capacity() / 4);
        let reserved =
            tokio::time::timeout(RESPONSE_TIMEOUT, self.response_bytes.charge(tenant, bytes)).await;
        reserved.or_else(|_| self.admit_response(tenant, bytes))
    }

    /// Checks that there is room for a response. However large it is, a quarter of the pool is enough.
    pub fn admit_response(&self, tenant: &str, bytes: u64) -> Result<Charge, Problem> {
        let charge = self.response_bytes.try_charge(tenant, bytes.min(self.response_bytes.capacity() / 4));
        charge.map_err(|exceeded| throttled(exceeded, "limits.memory_budget"))
    }

    pub fn charge_response(&self, tenant: &str, bytes: u64) -> Charge {
        self.response_bytes.force_charge(tenant, bytes)
    }

    pub fn charge_websocket(&self, tenant: &str) -> Result<Charge, Problem> {
        let charge = self.websockets.try_charge(tenant, 1);
        charge.map_err(|exceeded| throttled(exceeded, "limits.max_admin_connections"))
    }
}

fn throttled(exceeded: ShareExceeded, setting: &str) -> Problem {
    let hint = format!("send fewer requests at once, or ask the operator to raise {setting}");
    Problem::new(429, "throttled", exceeded.to_string(), hint)
}

/// Counts the open WebSockets, by tenant and by whether the caller is global.
#[derive(Default)]
pub struct WebSockets(Mutex<BTreeMap<(String, bool), Arc<()>>>);

impl WebSockets {
    pub fn open(&self, tenant: &str, is_global: bool) -> Option<Arc<()>> {
        let mut all = lock(&self.0);
        all.retain(|_, open| Arc::strong_count(open) > 1);
        Some(&*all.entry((tenant.to_owned(), is_global)).or_default())
            .filter(|open| Arc::strong_count(open) <= MAX_OPEN)
            .cloned()
    }
}
