//! What the admin API needs from the process around the engine: health, certificates and reloads.

use crate::Admin;
use crate::changes::consequences::review::Review;
use mast_base::task;
use mast_base::validity::Validity;
use mast_net::listen::tls::TlsListener;
use mast_obs::certificates::write_validity;
use mast_obs::health::Health;
use mast_obs::metrics::{Metrics, Samples};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// The name of the admin endpoint in the list of TLS listeners. No configured listener can have this name.
pub const ADMIN_LISTENER: &str = "(admin)";
/// The label `listener` of a tenant's own host certificate.
const HOST_LISTENER: &str = "(host)";

/// The warnings of a reload, or its error message.
type Outcome = Result<Vec<String>, String>;
pub type Reloads = mpsc::Receiver<ReloadRequest>;

pub struct ReloadRequest {
    pub review: Option<Arc<Review>>,
    pub reply: oneshot::Sender<Outcome>,
}

pub struct Process {
    health: Health,
    tls: BTreeMap<String, Arc<TlsListener>>,
    reloads: mpsc::Sender<ReloadRequest>,
}

impl Process {
    pub fn new(health: Health, tls: BTreeMap<String, Arc<TlsListener>>) -> (Process, Reloads) {
        let (reloads, requests) = mpsc::channel(1);
        (Process { health, tls, reloads }, requests)
    }

    /// Hands this to `admin`, starts sampling the history and usage, and registers the admin metrics.
    pub fn attach(self, admin: &Arc<Admin>, metrics: &Metrics) {
        admin.process.get_or_init(|| self);
        crate::statistics::usage::start(admin);
        admin.control.auth.enrollments().register(metrics);
        let admin = Arc::downgrade(admin);
        task::spawn(crate::statistics::history::record(admin.clone()));
        task::spawn(crate::statistics::activity::follow(admin.clone()));
        task::spawn(crate::jobs::backup_schedule::run(admin.clone()));
        task::spawn(crate::node::http_clients::close_idle(admin.clone()));
        metrics.register(move |out| {
            let Some(admin) = admin.upgrade() else { return };
            let registry = admin.control.registry();
            let first_other = registry.ids().nth(admin.control.config().limits.max_tenant_labels);
            let label_of = |name: &str| {
                registry.id(name).map(|id| {
                    if first_other.is_none_or(|first| id < first) {
                        name
                    } else {
                        mast_runtime::driver::metrics::OTHER
                    }
                    .to_owned()
                })
            };
            let mut unrouted = BTreeMap::<String, u64>::new();
            for (tenant, count) in admin.control.auth.activity().unrouted() {
                if let Some(label) = registry.name(tenant).and_then(label_of) {
                    *unrouted.entry(label).or_default() += count;
                }
            }
            for (tenant, count) in unrouted {
                let help = "Messages that are known to have had neither a connected subscriber nor a queue.";
                out.counter("mast_unrouted_total", help, &[("tenant", &tenant)], count);
            }
            admin.http_clients.write_metrics(out);
            let services = Vec::from_iter(admin.state().services().map(|service| service.name.clone()));
            admin.services.write_metrics(&services, out);
            admin.past_alarms.write_metrics(out);
            admin.history.write_metrics(label_of, out);
            admin.write_connector_metrics(out);
            out.counter(
                "mast_activity_skipped_total",
                "Device events and traffic samples that came too fast to be recorded.",
                &[],
                admin.control.auth.activity().skipped(),
            );
            if let Some(usage) = admin.usage.get() {
                usage.write_metrics(out);
            }
            admin.write_host_certificate_metrics(label_of, out);
            for (listener, tls) in admin.tls_listeners() {
                if let Some(validity) = tls.validity(admin.clock.now().wall) {
                    write_validity(validity, &[("listener", &listener)], out);
                }
                if let Some(expires) = tls.crl_expiries().iter().map(|crl| crl.expires).min() {
                    out.gauge(
                        "mast_crl_expiry_timestamp_seconds",
                        "When the first of a listener's current CRLs expires.",
                        &[("listener", &listener)],
                        expires,
                    );
                }
            }
        });
    }
}

impl Admin {
    /// Of the tenants that share a label, the one whose renewal is due first stands for all.
    pub fn write_host_certificate_metrics(
        &self,
        label_of: impl Fn(&str) -> Option<String>,
        out: &mut Samples,
    ) {
        let mut by_label = BTreeMap::<String, Validity>::new();
        for (tenant, validity) in self.control.auth.identities().host_certificates() {
            let Some(label) = label_of(&tenant) else { continue };
            let first = by_label.entry(label).or_insert(validity);
            if validity.renewal_due() < first.renewal_due() {
                *first = validity;
            }
        }
        for (label, validity) in by_label {
            write_validity(validity, &[("tenant", label.as_str()), ("listener", HOST_LISTENER)], out);
        }
    }

    /// The open TLS listeners by name, including the admin endpoint.
    pub fn tls_listeners(&self) -> impl Iterator<Item = (String, Arc<TlsListener>)> {
        self.process
            .get()
            .into_iter()
            .flat_map(|process| process.tls.clone())
            .chain(self.listeners().tls_listeners())
    }

    /// Each TLS listener with the expiry of its certificate, in seconds since 1970.
    pub fn certificates(&self) -> Vec<(String, u64)> {
        self.tls_listeners()
            .filter_map(|(name, tls)| Some((name, tls.expires(self.clock.now().wall)?)))
            .collect()
    }

    pub fn health_problems(&self) -> Vec<String> {
        self.process.get().map(|process| process.health.problems()).unwrap_or_default()
    }

    /// Reloads the configuration and returns the outcome. `None` while the process starts or stops.
    pub async fn reload(&self) -> Option<Outcome> {
        let (reply, outcome) = oneshot::channel();
        self.process.get()?.reloads.send(ReloadRequest { review: Review::current(), reply }).await.ok()?;
        outcome.await.ok()
    }
}
