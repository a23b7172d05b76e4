//! A cache of successful logins, so that a client that reconnects with identical credentials is not checked again.
//! Cache keys are HMAC digests, so no password is held in memory. Failures are never cached.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use aws_lc_rs::{hmac, rand};
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::verifier::NoRandom;

/// A cache key: the HMAC of the credentials.
pub type Digest = [u8; 32];

/// A bounded cache of successful logins. When it is full, the oldest entry of the tenant with the most entries is
/// evicted.
pub struct SuccessCache<V> {
    key: hmac::Key,
    ttl: Duration,
    entries: usize,
    /// Values with their expiry times. Expired entries stay until they are evicted; see [`SuccessCache::had`].
    by_digest: HashMap<Digest, (Instant, V)>,
    /// By tenant, in the order of insertion.
    order: HashMap<String, VecDeque<Digest>>,
}

impl<V: Clone> SuccessCache<V> {
    /// Creates a cache with a random HMAC key. A `ttl` or `entries` of zero disables it.
    pub fn new(ttl: Duration, entries: usize) -> Result<Self, NoRandom> {
        let mut secret = Zeroizing::new([0u8; 32]);
        rand::fill(secret.as_mut()).map_err(|_| NoRandom)?;
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_ref());
        Ok(Self { key, ttl, entries, by_digest: HashMap::new(), order: HashMap::new() })
    }

    /// Computes a cache key. Each part is prefixed with its length, so that different splits give different keys.
    pub fn digest<'a>(&self, parts: impl IntoIterator<Item = &'a [u8]>) -> Digest {
        let mut context = hmac::Context::with_key(&self.key);
        for part in parts {
            context.update(&(part.len() as u64).to_be_bytes());
            context.update(part);
        }
        let mut digest = Digest::default();
        digest.copy_from_slice(context.sign().as_ref());
        digest
    }

    /// Returns the cached value unless it has expired.
    pub fn get(&self, digest: &Digest, now: Instant) -> Option<V> {
        self.by_digest.get(digest).filter(|(until, _)| now < *until).map(|(_, value)| value.clone())
    }

    /// Whether the cache has an entry for `digest`, even an expired one.
    pub fn had(&self, digest: &Digest) -> bool {
        self.by_digest.contains_key(digest)
    }

    /// Caches a success. `at_most` can shorten its lifetime.
    pub fn put(&mut self, digest: Digest, value: V, now: Instant, at_most: Option<Duration>) {
        self.put_for("", digest, value, now, at_most);
    }

    /// Like [`SuccessCache::put`], within the share of `tenant`.
    pub(crate) fn put_for(
        &mut self,
        tenant: &str,
        digest: Digest,
        value: V,
        now: Instant,
        at_most: Option<Duration>,
    ) {
        let ttl = at_most.map_or(self.ttl, |most| most.min(self.ttl));
        if self.entries == 0 || ttl.is_zero() {
            return;
        }
        if let Some(entry) = self.by_digest.get_mut(&digest) {
            // Never extend a live entry: otherwise a frequent client would never be checked again.
            if entry.0 <= now {
                *entry = (now + ttl, value);
            }
            return;
        }
        while self.by_digest.len() >= self.entries
            && let Some(oldest) =
                self.order.values_mut().max_by_key(|own| own.len()).and_then(VecDeque::pop_front)
        {
            self.by_digest.remove(&oldest);
            self.order.retain(|_, own| !own.is_empty());
        }
        self.by_digest.insert(digest, (now + ttl, value));
        self.order.entry(tenant.to_owned()).or_default().push_back(digest);
    }

    /// Removes an entry that was put for `tenant`.
    pub(super) fn remove(&mut self, tenant: &str, digest: &Digest) {
        if self.by_digest.remove(digest).is_some()
            && let Some(own) = self.order.get_mut(tenant)
        {
            own.retain(|other| other != digest);
        }
    }

    /// The number of entries, including expired ones.
    pub fn len(&self) -> usize {
        self.by_digest.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_digest.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_cache_is_bounded_and_evicts_the_oldest_entries() {
        let mut successes = SuccessCache::new(Duration::from_secs(1), 3).expect("random bytes");
        let now = Instant::now();
        for i in 0..50 {
            successes.put([i; 32], i, now, None);
            assert!(successes.len() <= 3 && successes.order.len() <= 3);
        }
        assert_eq!((successes.get(&[49; 32], now), successes.get(&[0; 32], now)), (Some(49), None));
    }

    #[tokio::test]
    async fn an_entry_expires_with_its_credential_and_can_be_cached_again() {
        let mut successes = SuccessCache::new(Duration::from_secs(60), 3).expect("random bytes");
        let now = Instant::now();
        successes.put([1; 32], 1, now, Some(Duration::from_secs(1)));
        successes.put([1; 32], 2, now, None);
        let later = now + Duration::from_secs(1);
        assert_eq!((successes.get(&[1; 32], now), successes.get(&[1; 32], later)), (Some(1), None));
        assert!(successes.had(&[1; 32]) && !successes.had(&[2; 32]));
        successes.put([1; 32], 3, later, None);
        assert_eq!((successes.get(&[1; 32], later), successes.len()), (Some(3), 1));
        successes.put([2; 32], 4, now, Some(Duration::ZERO));
        assert!(successes.get(&[2; 32], now).is_none(), "the credential has already expired");
    }

    #[test]
    fn different_splits_of_the_same_bytes_have_different_digests() {
        let successes: SuccessCache<()> = SuccessCache::new(Duration::from_secs(1), 1).expect("random bytes");
        let digest = |parts: &[&str]| successes.digest(parts.iter().map(|p| p.as_bytes()));
        assert_ne!(digest(&["a", "bc"]), digest(&["ab", "c"]));
        assert_eq!(digest(&["a", "bc"]), digest(&["a", "bc"]));
    }
}
