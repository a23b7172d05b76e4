//! Checks the cluster's TLS files when they change, makes a core node's nats-server load them, and reports their expiry.
//!
//! Open connections outlast their certificates, so an expired one is a problem but does not make the node unready.

use crate::credentials::{Credentials, User};
use crate::own_certificate::OwnCertificate;
use crate::{Login, conf, connect, monitor};
use mast_base::clock::Clock;
use mast_base::sync::lock;
use mast_base::task;
use mast_base::validity::EXPIRED_AT;
use mast_config::{Cluster, Config};
use mast_nats::api::Api;
use mast_nats::timeout::AdaptiveTimeout;
use mast_net::listen::member_tls::{FileValidity, MemberTls, Revision};
use mast_obs::certificates::write_validity;
use mast_obs::health::Component;
use mast_obs::{Health, Metrics};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before unchanged files are tried again after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);

const COMPONENT: &str = "certificates";

/// Whether a problem in the cluster's status comes from this module.
pub fn is_about_certificates(problem: &str) -> bool {
    problem.split(": ").nth(1) == Some(COMPONENT)
}

/// Whether it reports an expired certificate.
pub fn reports_expiry(problem: &str) -> bool {
    is_about_certificates(problem) && problem.contains(EXPIRED_AT)
}

fn expiry_problem(file: &FileValidity, now_secs: u64) -> Option<String> {
    let FileValidity { setting, validity } = file;
    let end = validity.overdue_renewal(now_secs)?;
    let consequence = if end.is_expired { ", so new connections to other members fail" } else { "" };
    Some(format!("{setting} {end}{consequence}; replace the file"))
}

/// Watches the files until it is dropped.
pub struct CertificateWatch(JoinHandle<()>);

impl CertificateWatch {
    /// Call this before nats-server starts, so that no change is missed. `None` without TLS between members.
    ///
    /// # Errors
    /// The secret or a TLS file is unusable.
    pub fn start(
        cluster: &Cluster,
        metrics: &Metrics,
        health: &Health,
    ) -> Result<Option<CertificateWatch>, String> {
        CertificateWatch::watch(cluster, None, metrics, health)
    }

    /// Issues the certificate of a node with a token in its server's directory `home`, names the files in `config`, and keeps
    /// renewing them. `None` for other nodes.
    pub(crate) fn issue(
        config: &mut Config,
        credentials: &Credentials,
        home: &Path,
        metrics: &Metrics,
        health: &Health,
    ) -> Result<Option<CertificateWatch>, String> {
        let Some(token) = credentials.authority() else { return Ok(None) };
        let own = OwnCertificate::install(config, token, home)?;
        CertificateWatch::watch(&config.cluster, Some(own), metrics, health)
    }

    fn watch(
        cluster: &Cluster,
        own: Option<OwnCertificate>,
        metrics: &Metrics,
        health: &Health,
    ) -> Result<Option<CertificateWatch>, String> {
        let Some(files) = MemberTls::of(cluster) else { return Ok(None) };
        let revision = files.revision();
        let active = Arc::new(Mutex::new(files.inspect().map_err(|error| error.to_string())?));
        register(metrics, Arc::clone(&active));
        let watcher = Watcher {
            files,
            revision,
            active,
            failure: None,
            own,
            renewal_error: None,
            server: cluster
                .role
                .is_core()
                .then_some((conf::own_url(cluster), Credentials::of(cluster)?.login(User::System))),
        };
        Ok(Some(CertificateWatch(task::spawn(watcher.run(health.register(COMPONENT))))))
    }
}

impl Drop for CertificateWatch {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Labels each file like a listener. No listener's name can have parentheses.
fn register(metrics: &Metrics, active: Arc<Mutex<Vec<FileValidity>>>) {
    metrics.register(move |out| {
        for FileValidity { setting, validity } in lock(&active).iter() {
            let name = format!("({setting})");
            write_validity(*validity, &[("listener", name.as_str())], out);
        }
    });
}

struct Failure {
    error: String,
    at: Instant,
}

struct Watcher {
    files: MemberTls,
    /// The files at the last attempt to load them.
    revision: Revision,
    /// The certificates that the server uses.
    active: Arc<Mutex<Vec<FileValidity>>>,
    failure: Option<Failure>,
    /// `None` if the operator provides the files.
    own: Option<OwnCertificate>,
    renewal_error: Option<String>,
    /// The URL and the system login of a core node's server.
    server: Option<(String, Login)>,
}

impl Watcher {
    /// Unlike SIGHUP, a request tells whether the server has accepted the files.
    async fn reload(&self) -> Result<(), String> {
        let found = self.files.inspect().map_err(|error| error.to_string())?;
        if let Some((url, login)) = &self.server {
            let client = connect(std::slice::from_ref(url), Some(login)).await?;
            let system = Api::new(client, None, "", AdaptiveTimeout::fixed(RELOAD_TIMEOUT));
            monitor::query(&system, "RELOAD", "").await?;
        } else {
            self.files.client_config(Vec::new()).map_err(|error| error.to_string())?;
        }
        *lock(&self.active) = found;
        mast_base::info!("loaded the cluster's changed TLS files");
        Ok(())
    }

    async fn reload_if_due(&mut self) {
        let revision = self.files.revision();
        let is_retry_due =
            self.failure.as_ref().is_some_and(|failure| failure.at.elapsed() >= RETRY_INTERVAL);
        if revision == self.revision && !is_retry_due {
            return;
        }
        self.revision = revision;
        let outcome = tokio::time::timeout(RELOAD_TIMEOUT, self.reload()).await;
        let outcome = outcome.unwrap_or_else(|_| Err("nats-server does not respond".to_owned()));
        self.failure = outcome.err().map(|error| Failure { error, at: Instant::now() });
    }

    /// Empty if there are none.
    fn problems(&self) -> String {
        let now_secs = Clock::wall().0 / 1000;
        let mut problems =
            Vec::from_iter(lock(&self.active).iter().filter_map(|file| expiry_problem(file, now_secs)));
        if let Some(failure) = &self.failure {
            // The server repeats its error for each port.
            let error = failure.error.lines().next().unwrap_or_default();
            problems.push(format!("this node still uses its previous TLS files: {error}"));
        }
        problems.extend(self.renewal_error.clone());
        problems.join("; ")
    }

    async fn run(mut self, health: Component) {
        let mut logged = String::new();
        loop {
            let problems = self.problems();
            if problems.is_empty() {
                health.ready();
            } else {
                health.troubled(&problems);
                if problems != logged {
                    mast_base::warn!("{problems}");
                }
            }
            logged = problems;
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.renewal_error = self.own.as_mut().and_then(|own| own.renew_if_due().err());
            self.reload_if_due().await;
        }
    }
}
