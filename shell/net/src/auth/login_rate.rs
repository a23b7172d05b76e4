//! Limits the rate of failed logins per source address and per user name.
//!
//! A login takes a permit just before its check and returns it on success, so only failures count. Retries for a name
//! that has just failed at an address have their own budget, so one misconfigured device does not lock out the others
//! behind that address.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    sync::Mutex,
    time::Duration,
};

use mast_base::sync::lock;
use mast_core::time::Now;

use crate::listen::admission::source_of;
use mast_base::rate::KeyedRate;
use mast_config::Limits;

/// Maximum number of sources, and of users, that are tracked.
const MAX_KEYS: usize = 65_536;
/// For this long after a failure, logins with the same name and address are retries.
const RETRY_WINDOW: Duration = Duration::from_secs(60);

/// The login rate limiters. There is one instance per process.
pub struct LoginRates {
    buckets: Mutex<Buckets>,
    /// Hashes user names and sources, so that a 64 KiB name is never stored. It is randomly seeded, so that an attacker
    /// cannot find a name that collides with another user's.
    hasher: RandomState,
}

struct Buckets {
    /// By source, and whether the login is a retry.
    sources: KeyedRate<(u64, bool)>,
    /// The last failure of each source and user.
    failed: HashMap<(u64, Option<u64>), Duration>,
    users: KeyedRate<u64>,
}

impl Buckets {
    fn new(limits: &Limits) -> Self {
        // Allow a burst of ten seconds' worth, which leaves room for concurrent checks.
        let rate = |n: u32| (n, n.saturating_mul(10));
        let (source, user) = (rate(limits.login_rate_per_source), rate(limits.login_rate_per_user));
        Self {
            sources: KeyedRate::new(source.0, source.1, MAX_KEYS),
            failed: HashMap::new(),
            users: KeyedRate::new(user.0, user.1, MAX_KEYS),
        }
    }
}

impl LoginRates {
    pub fn new(limits: &Limits) -> Self {
        Self { buckets: Mutex::new(Buckets::new(limits)), hasher: RandomState::new() }
    }

    /// Applies new limits and resets all buckets.
    pub fn reconfigure(&self, limits: &Limits) {
        *lock(&self.buckets) = Buckets::new(limits);
    }

    /// Creates the permit for one login; call [`Permit::take`] to take it. `source` is `None` for a unix socket. If
    /// `user` is `None`, only the source is limited.
    pub fn permit(&self, source: Option<IpAddr>, user: Option<&str>, now: Now) -> Permit<'_> {
        self.scoped_permit(source.map(|ip| (None, ip)), user.map(|name| (None, name)), now)
    }

    /// Like [`LoginRates::permit`]. The source counts within the listener's tenant, and the user within its own.
    pub(crate) fn scoped_permit(
        &self,
        source: Option<(Option<&str>, IpAddr)>,
        user: Option<(Option<&str>, &str)>,
        now: Now,
    ) -> Permit<'_> {
        Permit {
            rates: self,
            source: source.map(|(tenant, ip)| (self.hasher.hash_one((tenant, source_of(ip))), false)),
            user: user.map(|user| self.hasher.hash_one(user)),
            now: Duration::from_micros(now.mono.0),
            created: tokio::time::Instant::now(),
            taken: false,
        }
    }
}

/// The rate limit permit of one login. It is taken at most once, however many authenticators need it.
pub struct Permit<'a> {
    rates: &'a LoginRates,
    source: Option<(u64, bool)>,
    user: Option<u64>,
    now: Duration,
    created: tokio::time::Instant,
    taken: bool,
}

impl Permit<'_> {
    /// Takes the permit unless it is already taken. Returns false if a rate limit is reached.
    pub fn take(&mut self) -> bool {
        if self.taken {
            return true;
        }
        let mut buckets = lock(&self.rates.buckets);
        let now = self.current_time();
        if let Some((source, retry)) = &mut self.source {
            *retry = buckets.failed.get(&(*source, self.user)).is_some_and(|at| now < *at + RETRY_WINDOW);
        }
        if !self.source.is_none_or(|source| buckets.sources.take(source, now)) {
            return false;
        }
        self.taken = self.user.is_none_or(|user| buckets.users.take(user, now));
        if let (false, Some(source)) = (self.taken, &self.source) {
            // The user's limit refused the login. Refund the source, so that other clients at that address are
            // unaffected.
            buckets.sources.give_back(source);
        }
        self.taken
    }

    /// Whether [`Permit::take`] would succeed. A burst of valid logins could use up the limit if each held its permit while it waits.
    pub(super) fn is_available(&mut self) -> bool {
        if self.taken {
            return true;
        }
        let is_available = self.take();
        self.release();
        is_available
    }

    /// The time of the CONNECT plus the whole seconds that the login has waited.
    fn current_time(&self) -> Duration {
        self.now + Duration::from_secs(self.created.elapsed().as_secs())
    }

    /// The login failed: further attempts are retries.
    pub fn fail(self) {
        let Some((source, _)) = self.source.filter(|_| self.taken) else { return };
        let failed = &mut lock(&self.rates.buckets).failed;
        if failed.len() >= MAX_KEYS {
            failed.clear();
        }
        failed.insert((source, self.user), self.current_time());
    }

    /// Returns the permit, so that the login does not count as a failure.
    pub fn give_back(mut self) {
        self.release();
    }

    fn release(&mut self) {
        if !std::mem::take(&mut self.taken) {
            return;
        }
        let mut buckets = lock(&self.rates.buckets);
        if let Some(source) = &self.source {
            buckets.sources.give_back(source);
        }
        if let Some(user) = &self.user {
            buckets.users.give_back(user);
        }
    }
}
