//! Decides which node is the janitor.
//!
//! Normally it is the core node that leads the state bucket, so that no data crosses an edge's link. Each edge sends that
//! core a [`Request`] periodically, and learns from the [`Response`] whether it serves. Cores do not know the edges'
//! settings, so the running edge whose name sorts first adds the [`Policy`]. If no core serves, the best-connected edge is
//! the janitor. Two janitors at once only waste work.

use crate::api::ApiError;
use crate::log::streams::scan::retry;
use crate::log::{Log, LogSettings};
use async_nats::HeaderMap;
use mast_base::sync::lock;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// How often an edge sends its request.
const REQUEST_INTERVAL: Duration = Duration::from_secs(2);
/// The shortest time between two requests.
const MIN_REQUEST_INTERVAL: Duration = Duration::from_millis(20);
/// How long an edge relies on a core's response. It covers the election of another core.
const RESPONSE_VALIDITY: Duration = Duration::from_secs(15);

/// The subject on which the core with this server name receives requests.
pub(in crate::log) fn subject(server: &str) -> String {
    format!("mast.core.janitor.{server}")
}

/// The edges' settings that a trim depends on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::log) struct Policy {
    /// The process of the edge that these settings come from.
    run: String,
    trim_interval: Duration,
    max_age: Duration,
    applications: Vec<Box<str>>,
    default_log_bytes: u64,
    /// The enforced limits, by tenant name.
    log_bytes: BTreeMap<String, u64>,
}

impl Policy {
    fn of(log: &Log) -> Policy {
        let settings = log.settings.load();
        let options = &log.state.options;
        Policy {
            run: log.state.life.clone(),
            trim_interval: settings.trim_interval,
            max_age: log.max_age(),
            applications: settings.applications.clone(),
            default_log_bytes: options.tenant_bytes,
            log_bytes: log.quotas.space.enforced_limits(),
        }
    }

    fn checksum(&self) -> u32 {
        crc32fast::hash(json!(self).to_string().as_bytes())
    }
}

/// Asks a core to be the janitor.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::log) struct Request {
    /// The longest subject that the edge writes, which the core must be able to write too.
    pub max_subject: usize,
    /// Sent with its checksum, and only if the core has another.
    pub policy: Option<(u32, Policy)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::log) struct Response {
    /// The core is the janitor, or is about to be.
    pub serves: bool,
    /// The checksum of the core's policy.
    pub policy: Option<u32>,
}

enum Role {
    Edge {
        /// Until this time, a core counts as the janitor.
        served_until: Option<Instant>,
    },
    Core {
        /// The name of the core's nats-server.
        server: String,
        policy: Option<Arc<Policy>>,
    },
}

/// This node's part in choosing the janitor.
pub(in crate::log) struct Duty {
    role: Mutex<Role>,
    /// The policy or the state bucket's leader may have changed.
    changed: Notify,
}

impl Duty {
    pub fn of_edge() -> Duty {
        Duty { role: Mutex::new(Role::Edge { served_until: None }), changed: Notify::new() }
    }

    pub fn of_core(server: String) -> Duty {
        Duty { role: Mutex::new(Role::Core { server, policy: None }), changed: Notify::new() }
    }

    pub fn is_core(&self) -> bool {
        matches!(*lock(&self.role), Role::Core { .. })
    }

    /// Sends the next request early.
    pub fn refresh(&self) {
        self.changed.notify_one();
    }

    /// The policy that a core has received. `None` on an edge, which uses its own settings.
    fn received(&self) -> Option<Arc<Policy>> {
        match &*lock(&self.role) {
            Role::Core { policy, .. } => policy.clone(),
            Role::Edge { .. } => None,
        }
    }
}

impl Log {
    pub(in crate::log) fn is_janitor(&self) -> bool {
        let first = self.readers.first();
        let leader = self.quotas.space.leader();
        let served = match &*lock(&self.upkeep.duty.role) {
            // A policy ends with the edge that sent it, so nothing is trimmed while no edge runs.
            Role::Core { server, policy } => {
                return *server == leader
                    && first
                        .zip(policy.as_ref())
                        .is_some_and(|((_, first), policy)| first.run == policy.run);
            }
            Role::Edge { served_until } => Some(Instant::now()) < *served_until,
        };
        !served && self.readers.best_connected().first().is_some_and(|(name, _)| name == self.node())
    }

    /// The age at which queued messages are deleted.
    pub(in crate::log) fn max_age(&self) -> Duration {
        let own = self.settings.load().max_age.unwrap_or(self.state.options.max_age);
        self.upkeep.duty.received().map_or(own, |policy| policy.max_age)
    }

    /// On a core: a tenant's limit on stored messages, in bytes.
    pub(in crate::log) fn received_limit(&self, tenant: &str) -> Option<u64> {
        let policy = self.upkeep.duty.received()?;
        Some(policy.log_bytes.get(tenant).copied().unwrap_or(policy.default_log_bytes))
    }

    /// Applies a policy on a core.
    pub(in crate::log) fn adopt(&self, new: &Arc<Policy>) {
        let Role::Core { policy, .. } = &mut *lock(&self.upkeep.duty.role) else { return };
        if policy.replace(Arc::clone(new)).is_none_or(|old| !Arc::ptr_eq(&old, new)) {
            let trim_interval = new.trim_interval;
            let applications = new.applications.clone();
            self.settings.store(Arc::new(LogSettings {
                trim_interval,
                applications,
                ..LogSettings::default()
            }));
        }
    }
}

async fn send(log: &Log, server: &str, policy: Option<(u32, Policy)>) -> Result<Response, ApiError> {
    let body = json!(Request { max_subject: log.state.options.max_subject, policy }).to_string();
    let response = log.writes.state.publish(subject(server), HeaderMap::new(), body.into()).await?;
    serde_json::from_value(response).map_err(ApiError::local)
}

/// Whether the core that leads the state bucket serves as the janitor. Fails if that is unknown.
async fn ask(log: &Log, with_policy: bool) -> Result<bool, ApiError> {
    let server = log.quotas.space.leader();
    if server.is_empty() {
        return Err(ApiError::Nobody);
    }
    let response = match send(log, &server, None).await {
        // A core that has died is replaced shortly. One that still leads does not serve as the janitor.
        Err(ApiError::Nobody) => {
            let info = retry(|| log.reads.state.stream_request("STREAM.INFO", &Value::Null)).await?;
            let leader = info["cluster"]["leader"].as_str().unwrap_or_default();
            log.leader_seen(leader);
            return if leader == server { Ok(false) } else { Err(ApiError::Nobody) };
        }
        response => response?,
    };
    let policy = with_policy.then(|| Policy::of(log)).map(|policy| (policy.checksum(), policy));
    match policy.filter(|(checksum, _)| response.policy != Some(*checksum)) {
        Some(policy) => Ok(send(log, &server, Some(policy)).await?.serves),
        None => Ok(response.serves),
    }
}

/// Runs on an edge, and keeps asking a core to be the janitor.
pub(in crate::log) async fn delegate(log: Arc<Log>) {
    // An external NATS has no cores.
    if log.state.options.external.is_some() {
        return;
    }
    let started = Instant::now();
    loop {
        let is_first = log.readers.first().is_some_and(|(name, _)| name == log.node());
        // The limits are set just after the start. Without them, the default could evict a tenant that has a higher one.
        let is_starting = is_first && !log.quotas.space.has_limits() && started.elapsed() < REQUEST_INTERVAL;
        if !is_starting && let Ok(serves) = ask(&log, is_first).await {
            let served_until = serves.then(|| Instant::now() + RESPONSE_VALIDITY);
            *lock(&log.upkeep.duty.role) = Role::Edge { served_until };
        }
        sleep(MIN_REQUEST_INTERVAL).await;
        timeout(REQUEST_INTERVAL, log.upkeep.duty.changed.notified()).await.unwrap_or_default();
    }
}
