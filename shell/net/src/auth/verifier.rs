//! Checks clients' passwords in the hash pool, with a cache of successes.
//!
//! An argon2id check takes about 50 ms of CPU and 46 MiB. Only a few run at a time, and when the queue is full, further
//! clients are told that the broker is busy. Concurrent logins with identical credentials share one check, so a fleet
//! with shared credentials needs only one hash, even after a restart.
//!
//! The cache key includes the stored hash. The cache therefore need not be cleared when users change: a changed
//! password or a deleted user simply misses it.

use std::{
    collections::HashMap,
    num::NonZeroUsize,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use tokio::{sync::watch, time::Instant};
use zeroize::Zeroizing;

use super::{
    hash::StoredHash,
    hash_pool::{HashPool, NO_TENANT},
    logins::{Credential, Logins},
    success_cache::{Digest, SuccessCache},
};

/// The result of a password login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Login {
    /// The password is correct. Holds the tenant of the user's file, if it has one.
    Accepted(Option<Arc<str>>),
    /// The password is wrong. Holds the tenant of the user's file, if it has one.
    Refused(Option<Arc<str>>),
    /// There is no such user. The check took as long as for a wrong password.
    Unknown,
    /// The tenant has its fair share of the queue. The client should retry later.
    Busy,
    /// The password was not checked, because the login rate limit was reached.
    NotPermitted,
}

/// Limits of a [`PasswordVerifier`].
#[derive(Debug, Clone, Copy)]
pub struct VerifierLimits {
    /// Maximum concurrent checks of one tenant.
    pub parallel: NonZeroUsize,
    /// Maximum queued checks of one tenant.
    pub queue: usize,
    /// How long a success is cached; zero disables the cache.
    pub cache_ttl: Duration,
    /// Maximum number of cached successes.
    pub cache_entries: usize,
}

impl VerifierLimits {
    /// Takes the limits from the configuration. An `auth.hash_parallel` of 0 means the number of CPU cores minus one.
    pub fn from_config(auth: &mast_config::Auth) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let automatic = NonZeroUsize::new(cores.saturating_sub(1)).unwrap_or(NonZeroUsize::MIN);
        Self {
            parallel: NonZeroUsize::new(auth.hash_parallel).unwrap_or(automatic),
            queue: auth.hash_queue,
            cache_ttl: auth.hash_cache_ttl,
            cache_entries: auth.hash_cache_entries,
        }
    }
}

/// Counters for the metrics.
#[derive(Debug, Default)]
pub struct VerifierCounts {
    pub accepted: AtomicU64,
    pub refused: AtomicU64,
    pub busy: AtomicU64,
    pub cache_hits: AtomicU64,
}

/// Checks passwords against the current password files.
pub struct PasswordVerifier {
    logins: ArcSwap<Logins>,
    pool: HashPool,
    checks: Mutex<Checks>,
    pub counts: VerifierCounts,
}

/// A stored user's successful login against a weak hash.
pub struct WeakLogin<'a> {
    pub tenant: &'a str,
    pub user: &'a str,
    pub password: &'a [u8],
    pub hash: &'a StoredHash,
}

type WeakLoginObserver = Arc<dyn Fn(&WeakLogin<'_>) + Send + Sync>;

struct Checks {
    observer: Option<WeakLoginObserver>,
    successes: SuccessCache<()>,
    /// The logins that a database has accepted. Unlike `successes`, they can be found without the user's hash.
    database_logins: SuccessCache<()>,
    /// Running and queued checks. Each channel reports whether the password is correct.
    in_progress: HashMap<Digest, watch::Sender<Option<bool>>>,
}

impl Checks {
    fn digest(&self, credential: &Credential, user: &str, password: &[u8]) -> Digest {
        let hash = credential.hash.as_ref().map(|hash| hash.to_string()).unwrap_or_default();
        // The empty string is not a valid tenant name, so it cannot collide with one.
        let owner = credential.owner.as_deref().unwrap_or_default();
        // The key includes whether the user is known. An unknown user's decoy hash may be that same user's real hash on
        // another listener, and a success cached there must not apply here.
        let known = [u8::from(credential.known)];
        let parts = [&known[..], owner.as_bytes(), hash.as_bytes(), user.as_bytes(), password];
        self.successes.digest(parts)
    }
}

/// The operating system's random number generator failed.
#[derive(Debug, thiserror::Error)]
#[error("the operating system's random number generator failed")]
pub struct NoRandom;

/// Where the result of a login comes from.
enum Lookup {
    Cached,
    /// The login must run this new check.
    Started(Check),
    /// The login waits for a check in progress with identical credentials.
    Shared(watch::Receiver<Option<bool>>),
}

/// A check that other logins can share. If it is dropped without a result, one of them starts another.
struct Check {
    verifier: Arc<PasswordVerifier>,
    digest: Digest,
    tenant: String,
    result: watch::Sender<Option<bool>>,
}

impl Check {
    /// Waits for its turn, then hashes the password. An error is the result of a login whose password was not checked.
    /// `permitted` is called only after the wait, so that queued logins with correct passwords do not use up the rate limit.
    async fn run(
        self,
        credential: Credential,
        password: &[u8],
        permitted: impl FnOnce() -> bool,
    ) -> Result<bool, Login> {
        let cost = credential.hash.as_ref().map(|hash| hash.cost_of_check(password)).unwrap_or_default();
        let Ok(reservation) = self.verifier.pool.reserve(&self.tenant, cost).await else {
            self.verifier.counts.busy.fetch_add(1, Ordering::Relaxed);
            return Err(Login::Busy);
        };
        // A password that was correct before bypasses the rate limit, so that an attack on a user name does not lock
        // out the real user.
        let was_correct = self.verifier.checks().successes.had(&self.digest);
        if !was_correct && !permitted() {
            return Err(Login::NotPermitted);
        }
        let password = Zeroizing::new(password.to_vec());
        let correct = reservation.run(move || credential.verify(&password)).await.unwrap_or(false);
        if correct {
            self.verifier.checks().successes.put_for(&self.tenant, self.digest, (), Instant::now(), None);
        }
        self.result.send_replace(Some(correct));
        Ok(correct)
    }
}

impl Drop for Check {
    fn drop(&mut self) {
        self.verifier.checks().in_progress.remove(&self.digest);
    }
}

impl PasswordVerifier {
    pub fn new(logins: Logins, limits: VerifierLimits) -> Result<Self, NoRandom> {
        Self::with_pool(logins, limits, HashPool::new(&Arc::default(), &limits, u64::MAX))
    }

    pub(super) fn with_pool(
        logins: Logins,
        limits: VerifierLimits,
        pool: HashPool,
    ) -> Result<Self, NoRandom> {
        let successes = SuccessCache::new(limits.cache_ttl, limits.cache_entries)?;
        let database_logins = SuccessCache::new(limits.cache_ttl, limits.cache_entries)?;
        Ok(Self {
            logins: ArcSwap::from_pointee(logins),
            pool,
            checks: Mutex::new(Checks {
                observer: None,
                successes,
                database_logins,
                in_progress: HashMap::new(),
            }),
            counts: VerifierCounts::default(),
        })
    }

    /// The pool in which all of the broker's passwords are hashed.
    pub const fn pool(&self) -> &HashPool {
        &self.pool
    }

    /// Sets the function that learns of weak logins. It must not block.
    pub fn observe_weak_logins(&self, observer: impl Fn(&WeakLogin<'_>) + Send + Sync + 'static) {
        self.checks().observer = Some(Arc::new(observer));
    }

    pub(super) fn report_weak_login(&self, login: &WeakLogin<'_>) {
        let observer = self.checks().observer.clone();
        if let Some(observer) = observer {
            observer(login);
        }
    }

    /// Replaces the users.
    pub fn replace(&self, logins: Logins) {
        self.logins.store(Arc::new(logins));
    }

    /// Checks a login on a listener of `tenant` against `credential`. It can be awaited on any runtime, and computes all
    /// but the cheapest hashes on a blocking thread. `permitted` checks the rate limit. It is not called if the result is
    /// cached, an identical check is in progress, or the password was correct before.
    pub(crate) async fn verify(
        self: &Arc<Self>,
        credential: Credential,
        tenant: Option<&str>,
        user: &str,
        password: &[u8],
        permitted: impl FnOnce() -> bool,
    ) -> Login {
        let (correct, shared) = loop {
            match self.begin(tenant, &credential, user, password) {
                Lookup::Cached => break (true, true),
                Lookup::Shared(mut result) => {
                    if let Ok(correct) = result.wait_for(Option::is_some).await {
                        break (*correct == Some(true), true);
                    }
                }
                Lookup::Started(check) => match check.run(credential.clone(), password, permitted).await {
                    Ok(correct) => break (correct, false),
                    Err(unchecked) => return unchecked,
                },
            }
        };
        if !correct {
            self.counts.refused.fetch_add(1, Ordering::Relaxed);
            return if credential.known { Login::Refused(credential.owner) } else { Login::Unknown };
        }
        self.counts.accepted.fetch_add(1, Ordering::Relaxed);
        self.counts.cache_hits.fetch_add(u64::from(shared), Ordering::Relaxed);
        Login::Accepted(credential.owner)
    }

    /// Whether this password has matched the credential before.
    pub(super) fn has_accepted(&self, credential: &Credential, user: &str, password: &[u8]) -> bool {
        let checks = self.checks();
        checks.successes.had(&checks.digest(credential, user, password))
    }

    /// Whether a database has accepted this login, which addresses `tenant`, the last time.
    pub(super) fn is_known_database_login(&self, tenant: &str, user: &str, password: &[u8]) -> bool {
        let logins = &self.checks().database_logins;
        logins.had(&logins.digest([tenant.as_bytes(), user.as_bytes(), password]))
    }

    pub(super) fn record_database_login(&self, tenant: &str, user: &str, password: &[u8], is_accepted: bool) {
        let logins = &mut self.checks().database_logins;
        let digest = logins.digest([tenant.as_bytes(), user.as_bytes(), password]);
        if is_accepted {
            logins.put_for(tenant, digest, (), Instant::now(), None);
        } else {
            logins.remove(tenant, &digest);
        }
    }

    /// Looks for a cached result or an identical check in progress, and otherwise starts a new check.
    fn begin(
        self: &Arc<Self>,
        tenant: Option<&str>,
        credential: &Credential,
        user: &str,
        password: &[u8],
    ) -> Lookup {
        let mut checks = self.checks();
        let digest = checks.digest(credential, user, password);
        if checks.successes.get(&digest, Instant::now()).is_some() {
            return Lookup::Cached;
        }
        if let Some(answer) = checks.in_progress.get(&digest) {
            return Lookup::Shared(answer.subscribe());
        }
        let tenant = tenant.or(credential.owner.as_deref()).unwrap_or(NO_TENANT).to_owned();
        let result = watch::Sender::new(None);
        checks.in_progress.insert(digest, result.clone());
        Lookup::Started(Check { verifier: Arc::clone(self), digest, tenant, result })
    }

    /// The current users.
    pub fn logins(&self) -> Arc<Logins> {
        self.logins.load_full()
    }

    fn checks(&self) -> MutexGuard<'_, Checks> {
        // The state stays consistent even if a holder of the lock panicked.
        self.checks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::auth::PasswordFile;

    fn file(password: &[u8]) -> Logins {
        let hash = bcrypt::hash(password, 4).ok().and_then(|t| StoredHash::parse(&t).ok());
        let text = hash.map(|h| format!("ann:{h}")).unwrap_or_default();
        Logins::shared(PasswordFile::parse(&text).unwrap_or_default())
    }

    fn verifier(parallel: usize, queue: usize, entries: usize) -> Arc<PasswordVerifier> {
        let limits = VerifierLimits {
            parallel: NonZeroUsize::new(parallel).unwrap_or(NonZeroUsize::MIN),
            queue,
            cache_ttl: Duration::from_secs(300),
            cache_entries: entries,
        };
        Arc::new(PasswordVerifier::new(file(b"secret"), limits).expect("random bytes"))
    }

    fn hits(v: &PasswordVerifier) -> u64 {
        v.counts.cache_hits.load(Ordering::Relaxed)
    }

    fn in_progress(v: &PasswordVerifier) -> usize {
        v.checks().in_progress.len()
    }

    async fn check(
        v: &Arc<PasswordVerifier>,
        tenant: Option<&str>,
        user: &str,
        password: &[u8],
        permitted: impl FnOnce() -> bool,
    ) -> Login {
        v.verify(v.logins().find(tenant, user), tenant, user, password, permitted).await
    }

    async fn login(v: &Arc<PasswordVerifier>, user: &str, password: &[u8]) -> Login {
        check(v, None, user, password, || true).await
    }

    #[tokio::test]
    async fn a_successful_password_check_is_cached_and_a_failed_one_is_not() {
        let v = verifier(1, 8, 10);
        assert_eq!(login(&v, "ann", b"wrong").await, Login::Refused(None));
        assert_eq!(login(&v, "ann", b"wrong").await, Login::Refused(None));
        assert_eq!(login(&v, "eve", b"secret").await, Login::Unknown);
        assert_eq!(hits(&v), 0);
        assert_eq!(login(&v, "ann", b"secret").await, Login::Accepted(None));
        assert_eq!(login(&v, "ann", b"secret").await, Login::Accepted(None));
        assert_eq!(hits(&v), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_cached_successful_login_expires() {
        let v = verifier(1, 8, 10);
        assert_eq!(login(&v, "ann", b"secret").await, Login::Accepted(None));
        tokio::time::advance(Duration::from_secs(299)).await;
        assert_eq!(login(&v, "ann", b"secret").await, Login::Accepted(None));
        assert_eq!(hits(&v), 1);
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(login(&v, "ann", b"secret").await, Login::Accepted(None));
        assert_eq!(hits(&v), 1, "a cache hit does not extend the entry");
    }

    #[tokio::test]
    async fn changing_other_users_keeps_the_cache_and_a_new_password_applies_immediately() {
        let v = verifier(1, 8, 10);
        assert_eq!(login(&v, "ann", b"secret").await, Login::Accepted(None));
        let same = v.logins.load_full();
        let with_eve = BTreeMap::from([(Arc::from("acme"), Arc::new(PasswordFile::default()))]);
        v.replace(same.with(&with_eve));
        assert_eq!(login(&v, "ann", b"secret").await, Login::Accepted(None));
        assert_eq!(hits(&v), 1);
        v.replace(file(b"other"));
        assert_eq!(login(&v, "ann", b"secret").await, Login::Refused(None));
        assert_eq!(login(&v, "ann", b"other").await, Login::Accepted(None));
        v.replace(Logins::default());
        assert_eq!(login(&v, "ann", b"other").await, Login::Unknown);
    }

    #[tokio::test]
    async fn a_success_cached_on_one_listener_does_not_apply_where_the_user_is_unknown() {
        let v = verifier(1, 8, 10);
        // The name appears in two files, so a listener without a tenant checks it against the decoy: the node's hash
        // for this user.
        let weak = StoredHash::Sha512 { salt: vec![1], hash: vec![2; 64] };
        let acme = PasswordFile::of([("ann".to_owned(), weak)]);
        v.replace(v.logins.load().with(&BTreeMap::from([(Arc::from("acme"), Arc::new(acme))])));
        let verify = async |listener_tenant| check(&v, listener_tenant, "ann", b"secret", || true).await;
        assert_eq!(verify(Some("initech")).await, Login::Accepted(None));
        assert_eq!(verify(None).await, Login::Unknown);
        assert_eq!(verify(Some("acme")).await, Login::Refused(Some(Arc::from("acme"))));
    }

    #[tokio::test]
    async fn a_full_queue_returns_busy_and_queued_checks_still_complete() {
        // The blocking turn is the one running check.
        let v = verifier(1, 2, 0);
        let held = v.pool.block().await;
        let begin = |password: &'static [u8]| {
            let v = Arc::clone(&v);
            tokio::spawn(async move { login(&v, "ann", password).await })
        };
        let waiters = [begin(b"secret"), begin(b"wrong")];
        while in_progress(&v) < 2 {
            tokio::task::yield_now().await;
        }
        assert_eq!(login(&v, "ann", b"third").await, Login::Busy);
        drop(held);
        let results = [Login::Accepted(None), Login::Refused(None)];
        for (waiter, answer) in waiters.into_iter().zip(results) {
            assert_eq!(waiter.await.expect("no panic"), answer);
        }
        assert_eq!(in_progress(&v), 0);
    }

    #[tokio::test]
    async fn a_cancelled_password_check_leaves_the_queue() {
        let v = verifier(1, 1, 0);
        let held = v.pool.block().await;
        let cancelled = tokio::time::timeout(Duration::from_millis(1), login(&v, "ann", b"secret")).await;
        assert!(cancelled.is_err());
        while in_progress(&v) > 0 {
            tokio::task::yield_now().await;
        }
        drop(held);
        assert_eq!(login(&v, "ann", b"secret").await, Login::Accepted(None));
    }

    #[tokio::test]
    async fn concurrent_identical_logins_share_one_check_and_one_permit() {
        for (password, answer) in [(&b"secret"[..], Login::Accepted(None)), (b"wrong", Login::Refused(None))]
        {
            let v = verifier(1, 1, 0);
            let permits = Arc::new(AtomicU64::new(0));
            let held = v.pool.block().await;
            let logins: Vec<_> = (0..400)
                .map(|_| {
                    let (v, permits) = (Arc::clone(&v), Arc::clone(&permits));
                    let permit = move || permits.fetch_add(1, Ordering::Relaxed) == 0;
                    tokio::spawn(async move { check(&v, None, "ann", password, permit).await })
                })
                .collect();
            while v.checks().in_progress.values().map(watch::Sender::receiver_count).sum::<usize>() < 399 {
                tokio::task::yield_now().await;
            }
            drop(held);
            for login in logins {
                assert_eq!(login.await.expect("no panic"), answer);
            }
            assert_eq!(permits.load(Ordering::Relaxed), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_previously_correct_password_bypasses_the_rate_limit() {
        let v = verifier(1, 8, 10);
        let verify = async |password: &'static [u8]| check(&v, None, "ann", password, || false).await;
        assert_eq!(verify(b"secret").await, Login::NotPermitted);
        assert_eq!(login(&v, "ann", b"secret").await, Login::Accepted(None));
        assert_eq!(verify(b"wrong").await, Login::NotPermitted);
        tokio::time::advance(Duration::from_secs(600)).await;
        assert_eq!(verify(b"secret").await, Login::Accepted(None));
        assert_eq!(hits(&v), 0, "it was checked again");
    }
}
