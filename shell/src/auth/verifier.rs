//! Password checks off the I/O threads: bounded in parallel and in the queue, with a cache of successes.
//!
//! A check of an argon2id password takes about 50 ms of CPU and 46 MiB. So few run at a time, a bounded number
//! waits, and the rest is told that the broker is busy rather than being let pile up. Who asks what is being checked
//! already waits for the same answer: a fleet that shares its credentials needs one hash, also after a restart.
//!
//! What is remembered is known by the stored hash too. So a change of users need not empty the cache: a changed password
//! and a deleted user miss it by themselves.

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
    hash_queue::{HashQueue, Place},
    logins::{Credential, Logins},
    successes::{Digest, Successes},
};

/// The answer to a login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Login {
    /// With the tenant of the user's file, if it has one.
    Accepted(Option<Arc<str>>),
    /// The password is wrong; with the same tenant.
    Refused(Option<Arc<str>>),
    /// There is no such user. Finding it out took as long as a refusal.
    Unknown,
    /// Too many checks wait already. The client should come again later.
    Busy,
    /// It needs a check, and the caller permitted none.
    NotPermitted,
}

/// Bounds of a [`PasswordVerifier`].
#[derive(Debug, Clone, Copy)]
pub struct VerifierLimits {
    /// Checks at the same time.
    pub parallel: NonZeroUsize,
    /// Checks that wait.
    pub queue: usize,
    /// How long a success is remembered; zero: never.
    pub cache_ttl: Duration,
    /// How many successes are remembered.
    pub cache_entries: usize,
}

impl VerifierLimits {
    /// From the configuration; `auth.hash_parallel` 0 is one less than there are cores.
    pub fn from_config(auth: &crate::config::Auth) -> Self {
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
    queue: Arc<HashQueue>,
    checks: Mutex<Checks>,
    pub counts: VerifierCounts,
}

struct Checks {
    successes: Successes<()>,
    /// Those that run or wait for their turn. They tell whether the password is right.
    under_way: HashMap<Digest, watch::Sender<Option<bool>>>,
}

/// Random bytes were not to be had.
#[derive(Debug, thiserror::Error)]
#[error("the operating system gave no random bytes")]
pub struct NoRandom;

/// How a login gets its answer.
enum Way {
    Known,
    /// By a check of its own.
    Checked(Check),
    /// By that of another one who said the same.
    Shared(watch::Receiver<Option<bool>>),
    Busy,
}

/// A check that other logins can share. If it is dropped without a result, one of them starts another.
struct Check {
    verifier: Arc<PasswordVerifier>,
    digest: Digest,
    tenant: String,
    place: Place,
    result: watch::Sender<Option<bool>>,
}

impl Check {
    /// Waits for its turn and hashes. Returns `None` if `permitted` refuses. It is called only then, so that waiting
    /// logins with correct passwords do not use up the budget for guesses.
    async fn run(
        self,
        credential: Credential,
        password: &[u8],
        permitted: impl FnOnce() -> bool,
    ) -> Option<bool> {
        let turn = self.place.turn().await;
        // A password that was correct before is not a guess, so guessing at a name does not lock out its owner.
        let was_correct = self.verifier.checks().successes.had(&self.digest);
        if !was_correct && !permitted() {
            return None;
        }
        let password = Zeroizing::new(password.to_vec());
        // The turn is held until this login resumes, and with it returns its permit.
        let hashed = tokio::task::spawn_blocking(move || (credential.verify(&password), turn)).await;
        let right = matches!(hashed, Ok((true, _)));
        if right {
            self.verifier.checks().successes.put_for(&self.tenant, self.digest, (), Instant::now(), None);
        }
        self.result.send_replace(Some(right));
        Some(right)
    }
}

impl Drop for Check {
    fn drop(&mut self) {
        self.verifier.checks().under_way.remove(&self.digest);
    }
}

impl PasswordVerifier {
    pub fn new(logins: Logins, limits: VerifierLimits) -> Result<Self, NoRandom> {
        let successes = Successes::new(limits.cache_ttl, limits.cache_entries)?;
        Ok(Self {
            logins: ArcSwap::from_pointee(logins),
            queue: HashQueue::new(limits.parallel.get(), limits.queue),
            checks: Mutex::new(Checks { successes, under_way: HashMap::new() }),
            counts: VerifierCounts::default(),
        })
    }

    /// Puts other password files in place.
    pub fn replace(&self, logins: Logins) {
        self.logins.store(Arc::new(logins));
    }

    /// Checks a login at a door of `tenant`, see [`Logins::find`]. Await it from any runtime; the hash itself runs on a
    /// blocking thread. `permitted` is asked before a check that may be a guess: not where the answer is known, on its
    /// way, or was a yes before.
    pub async fn verify(
        self: &Arc<Self>,
        tenant: Option<&str>,
        user: &str,
        password: &[u8],
        permitted: impl FnOnce() -> bool,
    ) -> Login {
        self.verify_among(&self.logins(), tenant, user, password, permitted).await
    }

    /// Like [`PasswordVerifier::verify`], with other users than its own.
    pub(crate) async fn verify_among(
        self: &Arc<Self>,
        logins: &Logins,
        tenant: Option<&str>,
        user: &str,
        password: &[u8],
        permitted: impl FnOnce() -> bool,
    ) -> Login {
        let credential = logins.find(tenant, user);
        let (right, shared) = loop {
            match self.begin(tenant, &credential, user, password) {
                Way::Known => break (true, true),
                Way::Shared(mut result) => {
                    if let Ok(right) = result.wait_for(Option::is_some).await {
                        break (*right == Some(true), true);
                    }
                }
                Way::Checked(check) => match check.run(credential.clone(), password, permitted).await {
                    Some(right) => break (right, false),
                    None => return Login::NotPermitted,
                },
                Way::Busy => {
                    self.counts.busy.fetch_add(1, Ordering::Relaxed);
                    return Login::Busy;
                }
            }
        };
        if !right {
            self.counts.refused.fetch_add(1, Ordering::Relaxed);
            return if credential.known { Login::Refused(credential.owner) } else { Login::Unknown };
        }
        self.counts.accepted.fetch_add(1, Ordering::Relaxed);
        self.counts.cache_hits.fetch_add(u64::from(shared), Ordering::Relaxed);
        Login::Accepted(credential.owner)
    }

    /// Looks whether the answer is known or on its way, and begins a check otherwise.
    fn begin(
        self: &Arc<Self>,
        tenant: Option<&str>,
        credential: &Credential,
        user: &str,
        password: &[u8],
    ) -> Way {
        let hash = credential.hash.as_ref().map(|hash| hash.to_string()).unwrap_or_default();
        // No tenant's name is empty.
        let owner = credential.owner.as_deref().unwrap_or_default();
        // Where a name is unknown its password is checked against a hash that may be its own at another door.
        let known = [u8::from(credential.known)];
        let mut checks = self.checks();
        let parts = [&known[..], owner.as_bytes(), hash.as_bytes(), user.as_bytes(), password];
        let digest = checks.successes.digest(parts);
        if checks.successes.get(&digest, Instant::now()).is_some() {
            return Way::Known;
        }
        if let Some(answer) = checks.under_way.get(&digest) {
            return Way::Shared(answer.subscribe());
        }
        let tenant = tenant.unwrap_or(owner).to_owned();
        let Some(place) = self.queue.join(&tenant) else { return Way::Busy };
        let result = watch::Sender::new(None);
        checks.under_way.insert(digest, result.clone());
        Way::Checked(Check { verifier: Arc::clone(self), digest, tenant, place, result })
    }

    /// The current users.
    pub(crate) fn logins(&self) -> Arc<Logins> {
        self.logins.load_full()
    }

    fn checks(&self) -> MutexGuard<'_, Checks> {
        // Every state of it is a valid one.
        self.checks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::auth::{PasswordFile, hash::StoredHash};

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

    fn under_way(v: &PasswordVerifier) -> usize {
        v.checks().under_way.len()
    }

    async fn login(v: &Arc<PasswordVerifier>, user: &str, password: &[u8]) -> Login {
        v.verify(None, user, password, || true).await
    }

    #[tokio::test]
    async fn a_success_is_remembered_and_a_failure_is_not() {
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
    async fn what_is_remembered_expires() {
        let v = verifier(1, 8, 10);
        assert_eq!(login(&v, "ann", b"secret").await, Login::Accepted(None));
        tokio::time::advance(Duration::from_secs(299)).await;
        assert_eq!(login(&v, "ann", b"secret").await, Login::Accepted(None));
        assert_eq!(hits(&v), 1);
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(login(&v, "ann", b"secret").await, Login::Accepted(None));
        assert_eq!(hits(&v), 1, "the use did not prolong it");
    }

    #[tokio::test]
    async fn a_change_of_users_costs_others_nothing_and_a_changed_password_holds_at_once() {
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
    async fn a_name_that_is_unknown_at_a_door_stays_so_when_it_was_let_in_at_another() {
        let v = verifier(1, 8, 10);
        // The name stands in two files, and the decoy of the common door is the node's hash of it.
        let weak = StoredHash::Sha512 { salt: vec![1], hash: vec![2; 64] };
        let acme = PasswordFile::of([("ann".to_owned(), weak)]);
        v.replace(v.logins.load().with(&BTreeMap::from([(Arc::from("acme"), Arc::new(acme))])));
        let verify = async |door| v.verify(door, "ann", b"secret", || true).await;
        assert_eq!(verify(Some("initech")).await, Login::Accepted(None));
        assert_eq!(verify(None).await, Login::Unknown);
        assert_eq!(verify(Some("acme")).await, Login::Refused(Some(Arc::from("acme"))));
    }

    #[tokio::test]
    async fn beyond_the_queue_the_answer_is_busy_and_waiters_get_their_turn() {
        let v = verifier(1, 1, 0);
        let held = v.queue.block().await;
        let begin = |password: &'static [u8]| {
            let v = Arc::clone(&v);
            tokio::spawn(async move { login(&v, "ann", password).await })
        };
        let waiters = [begin(b"secret"), begin(b"wrong")];
        while under_way(&v) < 2 {
            tokio::task::yield_now().await;
        }
        assert_eq!(login(&v, "ann", b"third").await, Login::Busy);
        drop(held);
        let answers = [Login::Accepted(None), Login::Refused(None)];
        for (waiter, answer) in waiters.into_iter().zip(answers) {
            assert_eq!(waiter.await.expect("no panic"), answer);
        }
        assert_eq!(under_way(&v), 0);
    }

    #[tokio::test]
    async fn a_check_that_nobody_waits_for_any_more_frees_its_place() {
        let v = verifier(1, 1, 0);
        let held = v.queue.block().await;
        let gone = tokio::time::timeout(Duration::from_millis(1), login(&v, "ann", b"secret")).await;
        assert!(gone.is_err());
        while under_way(&v) > 0 {
            tokio::task::yield_now().await;
        }
        drop(held);
        assert_eq!(login(&v, "ann", b"secret").await, Login::Accepted(None));
    }

    #[tokio::test]
    async fn all_who_say_the_same_at_a_time_share_one_check_and_one_permit() {
        for (password, answer) in [(&b"secret"[..], Login::Accepted(None)), (b"wrong", Login::Refused(None))]
        {
            let v = verifier(1, 0, 0);
            let permits = Arc::new(AtomicU64::new(0));
            let held = v.queue.block().await;
            let logins: Vec<_> = (0..400)
                .map(|_| {
                    let (v, permits) = (Arc::clone(&v), Arc::clone(&permits));
                    let permit = move || permits.fetch_add(1, Ordering::Relaxed) == 0;
                    tokio::spawn(async move { v.verify(None, "ann", password, permit).await })
                })
                .collect();
            while v.checks().under_way.values().map(watch::Sender::receiver_count).sum::<usize>() < 399 {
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
    async fn what_was_right_before_needs_no_permit() {
        let v = verifier(1, 8, 10);
        let verify = async |password: &'static [u8]| v.verify(None, "ann", password, || false).await;
        assert_eq!(verify(b"secret").await, Login::NotPermitted);
        assert_eq!(login(&v, "ann", b"secret").await, Login::Accepted(None));
        assert_eq!(verify(b"wrong").await, Login::NotPermitted);
        tokio::time::advance(Duration::from_secs(600)).await;
        assert_eq!(verify(b"secret").await, Login::Accepted(None));
        assert_eq!(hits(&v), 0, "it was checked again");
    }
}
