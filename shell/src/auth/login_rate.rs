//! How often somebody may guess: logins by source address and by user name.
//!
//! A login takes a permit just before its check and returns it on success, so only failures count. Retries for a name
//! that has just failed at an address have their own budget, so one misconfigured device does not lock out the others
//! behind that address.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use mast_core::time::Now;

use super::KeyedRate;
use crate::{config::Limits, listen::admission::source_of};

/// Sources and users remembered for rates.
const MAX_KEYS: usize = 65_536;
/// For this long after a failure, logins with the same name and address are retries.
const RETRY_WINDOW: Duration = Duration::from_secs(60);

/// The rates. One for the process.
pub struct LoginRates {
    buckets: Mutex<Buckets>,
    /// Users are known by a hash: whoever says a name of 64 KiB must not have it kept. Seeded, so that nobody finds a name
    /// that counts for another one.
    names: RandomState,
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
        // A burst of ten seconds: there is always room for the checks that wait at a time.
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
        Self { buckets: Mutex::new(Buckets::new(limits)), names: RandomState::new() }
    }

    /// Puts new rates in force.
    pub fn reconfigure(&self, limits: &Limits) {
        *self.buckets() = Buckets::new(limits);
    }

    /// For one login; nothing is taken yet. `source` = `None`: a unix socket; `user` = `None`: only the source counts.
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
            source: source.map(|(tenant, ip)| (self.names.hash_one((tenant, source_of(ip))), false)),
            user: user.map(|user| self.names.hash_one(user)),
            now: Duration::from_micros(now.mono.0),
            created: tokio::time::Instant::now(),
            taken: false,
        }
    }

    fn buckets(&self) -> MutexGuard<'_, Buckets> {
        self.buckets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The permit of one login, however many of the chain need it.
pub struct Permit<'a> {
    rates: &'a LoginRates,
    source: Option<(u64, bool)>,
    user: Option<u64>,
    now: Duration,
    created: tokio::time::Instant,
    taken: bool,
}

impl Permit<'_> {
    /// Takes it, if that was not done before. False: there is none.
    pub fn take(&mut self) -> bool {
        if self.taken {
            return true;
        }
        let mut buckets = self.rates.buckets();
        let now = self.present();
        if let Some((source, retry)) = &mut self.source {
            *retry = buckets.failed.get(&(*source, self.user)).is_some_and(|at| now < *at + RETRY_WINDOW);
        }
        if !self.source.is_none_or(|source| buckets.sources.take(source, now)) {
            return false;
        }
        self.taken = self.user.is_none_or(|user| buckets.users.take(user, now));
        if let (false, Some(source)) = (self.taken, &self.source) {
            // A name that is being guessed at costs the others behind its address nothing.
            buckets.sources.give_back(source);
        }
        self.taken
    }

    /// The time of the CONNECT plus the whole seconds that the login has waited.
    fn present(&self) -> Duration {
        self.now + Duration::from_secs(self.created.elapsed().as_secs())
    }

    /// The login failed: further attempts are retries.
    pub(crate) fn fail(self) {
        let Some((source, _)) = self.source.filter(|_| self.taken) else { return };
        let failed = &mut self.rates.buckets().failed;
        if failed.len() >= MAX_KEYS {
            failed.clear();
        }
        failed.insert((source, self.user), self.present());
    }

    /// It was no guess.
    pub fn give_back(self) {
        if !self.taken {
            return;
        }
        let mut buckets = self.rates.buckets();
        if let Some(source) = &self.source {
            buckets.sources.give_back(source);
        }
        if let Some(user) = &self.user {
            buckets.users.give_back(user);
        }
    }
}
