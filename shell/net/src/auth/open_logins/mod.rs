//! The logins of open connections. Each is checked again when something that it may rest on changes, and is withdrawn if it
//! would now fail or give other access. The shards then close its connection.

mod index;
mod issuers;
mod recheck;
mod schedule;
mod standing;
mod watcher;

pub use watcher::watch;

use super::login_basis::{Evidence, LoginBasis, LoginPlace, Withdrawal};
use arc_swap::ArcSwap;
use index::Changes;
use mast_base::sync::lock;
use mast_config::certificate_rule::CertificateRule;
use mast_config::{Config, Listener};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// The settings of the configuration file that open connections are checked against.
pub(super) struct LoginRules {
    listeners: Vec<Listener>,
    certificate_rules: Vec<CertificateRule>,
    default_tenant: Option<String>,
    recheck_interval: Duration,
}

impl LoginRules {
    pub(super) fn of(config: &Config) -> LoginRules {
        LoginRules {
            listeners: config.listeners.clone(),
            certificate_rules: config.certificate_rules.clone(),
            default_tenant: config.default_tenant.clone(),
            recheck_interval: config.auth.recheck_interval,
        }
    }
}

/// Connects logins, changes and the shards with [`watch`].
pub struct OpenLogins {
    rules: ArcSwap<LoginRules>,
    /// The logins since the watcher's last round.
    new: Mutex<Vec<Weak<LoginBasis>>>,
    /// Likewise, those that have re-authenticated.
    renewed: Mutex<Vec<Weak<LoginBasis>>>,
    changes: Mutex<Changes>,
    /// Whether a login was withdrawn since the shards were last notified.
    has_withdrawals: AtomicBool,
}

impl OpenLogins {
    pub(super) fn new(rules: LoginRules) -> OpenLogins {
        OpenLogins {
            rules: ArcSwap::from_pointee(rules),
            new: Mutex::default(),
            renewed: Mutex::default(),
            changes: Mutex::default(),
            has_withdrawals: AtomicBool::new(false),
        }
    }

    pub(super) fn set_rules(&self, rules: LoginRules) {
        self.rules.store(Arc::new(rules));
        self.check_again();
    }

    /// How often databases and HTTP services are asked about open connections.
    pub fn recheck_interval(&self) -> Duration {
        self.rules.load().recheck_interval
    }

    /// Watches a login until the result is dropped.
    pub fn track(&self, place: LoginPlace, evidence: Arc<Evidence>) -> Arc<LoginBasis> {
        let basis = Arc::new(LoginBasis::new(place, evidence));
        lock(&self.new).push(Arc::downgrade(&basis));
        basis
    }

    /// From now on, the connection rests on the credential with which it has re-authenticated.
    pub fn renew(&self, basis: &Arc<LoginBasis>, evidence: Arc<Evidence>) {
        basis.renew(evidence);
        // That credential may have been withdrawn while it was being checked.
        lock(&self.renewed).push(Arc::downgrade(basis));
    }

    /// Call it after applying a change that can make any tenant's login fail.
    pub fn check_again(&self) {
        lock(&self.changes).affects_all = true;
    }

    /// Like [`OpenLogins::check_again`], for a change to one tenant.
    pub fn check_tenant(&self, tenant: &str) {
        lock(&self.changes).add_tenant(tenant);
    }

    /// Like [`OpenLogins::check_again`], for a change to one user.
    pub fn check_user(&self, tenant: &str, user: &str) {
        lock(&self.changes).add_user(tenant, user);
    }

    fn withdraw(&self, basis: &LoginBasis, checked: &Arc<Evidence>, cause: Withdrawal) {
        basis.settle(checked, Err(cause));
        self.has_withdrawals.store(true, Ordering::Release);
    }
}
