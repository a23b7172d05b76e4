//! A node's state for services: their connections, and the metrics of those.

use super::dead_letters::Shared;
use super::recent_tenants::RecentTenants;
use mast_base::sync::lock;
use mast_core::connector::relay::Counts;
use mast_core::time::Mono;
use mast_obs::metrics::Samples;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// A service's connections on one node. Each costs a session in every selected tenant.
const MAX_CONNECTIONS: u64 = 64;
/// Further logins of a service from one address are not audited for this long, so that a reconnect loop cannot fill the audit log.
const AUDIT_INTERVAL_MS: u64 = 60_000;
/// The most logins of a service that are audited in that time.
const MAX_AUDITED: usize = 64;
/// The alarm names a tenant for this long after its next timeout would have been due.
const TIMEOUT_MARGIN_MS: u64 = 60_000;

#[derive(Default)]
struct Counters {
    connections: AtomicU64,
    logins: AtomicU64,
    delivered: AtomicU64,
    published: AtomicU64,
    refused: AtomicU64,
    dropped: AtomicU64,
    link_failures: AtomicU64,
    missing_tenants: AtomicU64,
    timeouts: Mutex<RecentTenants>,
    dead_letters: Arc<Shared>,
    /// When a login from each address was last audited.
    audited: Mutex<BTreeMap<Option<IpAddr>, u64>>,
}

#[derive(Default)]
pub struct Services {
    counters: Mutex<BTreeMap<String, Arc<Counters>>>,
    /// Held from reading the secrets until they are applied.
    pub(super) login_lock: Mutex<()>,
    group_failure: Mutex<Option<String>>,
}

/// Counts one connection until it is dropped.
pub(super) struct Registration {
    counters: Arc<Counters>,
    missing_tenants: u64,
}

impl Services {
    /// Why this node's latest attempt to update the groups failed, while that is still to do.
    pub fn group_failure(&self) -> Option<String> {
        lock(&self.group_failure).clone()
    }

    pub(crate) fn set_group_failure(&self, cause: Option<String>) {
        *lock(&self.group_failure) = cause;
    }

    /// The alarm's text, if the service's connections on this node have recently left messages unacknowledged.
    pub(super) fn timeout_warning(&self, service: &str, now: Mono) -> Option<String> {
        let counters = Arc::clone(lock(&self.counters).get(service)?);
        let tenants = lock(&counters.timeouts).describe(now)?;
        // The tenants come last, because the first words identify an alarm.
        Some(format!(
            "service {service} did not acknowledge messages within its ack_timeout, so they are delivered again; \
             check the backend's log for {tenants}"
        ))
    }

    /// `None` if the service has not connected to this node.
    pub(super) fn dead_letters(&self, service: &str) -> Option<Arc<Shared>> {
        lock(&self.counters).get(service).map(|counters| Arc::clone(&counters.dead_letters))
    }

    /// `None` if the service has too many connections.
    pub(super) fn register(&self, service: &str) -> Option<Registration> {
        let counters = Arc::clone(lock(&self.counters).entry(service.to_owned()).or_default());
        let earlier = counters.connections.fetch_add(1, Ordering::Relaxed);
        let registration = Registration { counters, missing_tenants: 0 };
        if earlier >= MAX_CONNECTIONS {
            return None;
        }
        registration.counters.logins.fetch_add(1, Ordering::Relaxed);
        Some(registration)
    }

    /// The number of a service's connections on this node.
    pub fn connections(&self, service: &str) -> u64 {
        lock(&self.counters).get(service).map_or(0, |counters| counters.connections.load(Ordering::Relaxed))
    }

    /// `names` are the services that exist. The counters of all others are discarded.
    pub(crate) fn write_metrics(&self, names: &[String], out: &mut Samples) {
        let mut all = lock(&self.counters);
        all.retain(|name, _| names.contains(name));
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        for name in names {
            let counters = all.entry(name.clone()).or_default();
            let labels = [("service", name.as_str())];
            out.gauge(
                "mast_service_connections",
                "A service's connections on this node.",
                &labels,
                read(&counters.connections),
            );
            out.counter(
                "mast_service_logins_total",
                "A service's accepted logins.",
                &labels,
                read(&counters.logins),
            );
            for (outcome, counter) in [
                ("delivered", &counters.delivered),
                ("published", &counters.published),
                ("refused", &counters.refused),
                ("dropped", &counters.dropped),
                ("dead_lettered", &counters.dead_letters.stored),
            ] {
                let help = "Messages to and from a service's connections.";
                out.counter(
                    "mast_service_messages_total",
                    help,
                    &[labels[0], ("outcome", outcome)],
                    read(counter),
                );
            }
            let help = "Internal connections of a service that a tenant has refused or closed.";
            out.counter("mast_service_link_failures_total", help, &labels, read(&counters.link_failures));
            let help =
                "Tenants in which a subscription is not in place, summed over a service's connections.";
            out.gauge("mast_service_missing_tenants", help, &labels, read(&counters.missing_tenants));
        }
    }
}

impl Registration {
    pub fn add(&self, counts: Counts) {
        let own = &*self.counters;
        for (counter, count) in [
            (&own.delivered, counts.delivered),
            (&own.published, counts.published),
            (&own.refused, counts.refused),
            (&own.dropped, counts.dropped),
            (&own.link_failures, counts.link_failures),
        ] {
            if count > 0 {
                counter.fetch_add(count, Ordering::Relaxed);
            }
        }
    }

    pub fn dead_letters(&self) -> Arc<Shared> {
        Arc::clone(&self.counters.dead_letters)
    }

    pub fn add_timeouts(&self, tenants: BTreeSet<Box<str>>, now: Mono, ack_timeout_ms: u64) {
        if !tenants.is_empty() {
            lock(&self.counters.timeouts).record(tenants, now, ack_timeout_ms + TIMEOUT_MARGIN_MS);
        }
    }

    pub fn set_missing_tenants(&mut self, count: u64) {
        self.counters.missing_tenants.fetch_add(count, Ordering::Relaxed);
        self.counters.missing_tenants.fetch_sub(self.missing_tenants, Ordering::Relaxed);
        self.missing_tenants = count;
    }

    /// Whether this login needs an audit record. `now` is in milliseconds on the monotonic clock.
    pub fn takes_audit_turn(&self, address: Option<IpAddr>, now: u64) -> bool {
        let mut audited = lock(&self.counters.audited);
        audited.retain(|_, at| now < *at + AUDIT_INTERVAL_MS);
        if audited.len() >= MAX_AUDITED || audited.contains_key(&address) {
            return false;
        }
        audited.insert(address, now);
        true
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.set_missing_tenants(0);
        self.counters.connections.fetch_sub(1, Ordering::Relaxed);
    }
}
