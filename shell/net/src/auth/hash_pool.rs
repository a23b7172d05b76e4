//! Runs all of a broker's password hashing within limits on threads and memory, and divides the time among tenants.

use super::hash::{HashCost, MAX_TENANT_MEMORY_BYTES};
use super::verifier::VerifierLimits;
use mast_base::shares::{self, Charge, Pool, ShareExceeded, Shares, Turn, Turns};
use mast_base::task;
use mast_obs::reclaim::release_free_memory;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Is charged for logins whose tenant is not known. Parentheses cannot occur in a tenant's name.
pub(crate) const NO_TENANT: &str = "(none)";

/// A hash up to this cost runs on the caller's thread. Waking a worker and being woken by it takes about as long.
const MAX_INLINE_MICROS: u64 = 100;
/// Hashes may use one of this many parts of the memory budget.
const BUDGET_PARTS: u64 = 2;
/// Memory is charged in multiples of this, so that what a tenant must leave free is enough for another tenant's hash.
const MEMORY_UNIT: u64 = MAX_TENANT_MEMORY_BYTES;
/// The number of workers is a sufficient bound for hashes up to this size.
const MAX_UNCHARGED_BYTES: u64 = 1 << 20;

/// The workers and the memory for password hashes.
#[derive(Debug)]
pub struct HashPool {
    turns: Arc<Turns>,
    memory: Arc<Pool>,
    /// One job per tenant waits for memory, so that a tenant with many workers is not ahead of others many times.
    memory_lines: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

/// The resources for one hash.
#[must_use]
pub struct Reservation {
    /// Released before the turn, so that a job that is waiting for memory gets it before one that has yet to start.
    memory: Option<Charge>,
    /// `None` for a hash that runs on the caller's thread.
    turn: Option<Turn>,
}

impl HashPool {
    /// One tenant can fill `limits`. One more worker, and a third more of the queue, remain for the others.
    pub fn new(shares: &Arc<Shares>, limits: &VerifierLimits, memory_budget: u64) -> HashPool {
        let parallel = limits.parallel.get();
        let capacity = shares::capacity_for_one_tenant(parallel.saturating_add(limits.queue));
        let memory_units = (memory_budget / BUDGET_PARTS / MEMORY_UNIT).max(1);
        HashPool {
            turns: Turns::new(shares, "hash_queue", (parallel.saturating_add(1), parallel), capacity),
            memory: shares.pool("hash_memory", memory_units * MEMORY_UNIT),
            memory_lines: Mutex::default(),
        }
    }

    /// Waits until `tenant` may compute a hash. A stored hash that needs more memory than the pool has takes all of it.
    ///
    /// # Errors
    /// The tenant has its fair share of the queue.
    pub async fn reserve(&self, tenant: &str, cost: HashCost) -> Result<Reservation, ShareExceeded> {
        if cost.micros <= MAX_INLINE_MICROS {
            return Ok(Reservation { memory: None, turn: None });
        }
        let turn = self.turns.wait(tenant).await?;
        let memory = match cost.memory_bytes {
            ..=MAX_UNCHARGED_BYTES => None,
            bytes => {
                let _first_in_line = self.memory_line(tenant).lock_owned().await;
                Some(self.memory.charge(tenant, bytes.next_multiple_of(MEMORY_UNIT)).await)
            }
        };
        Ok(Reservation { memory, turn: Some(turn) })
    }

    fn memory_line(&self, tenant: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut lines = self.memory_lines.lock().unwrap_or_else(PoisonError::into_inner);
        lines.retain(|_, line| Arc::strong_count(line) > 1);
        Arc::clone(lines.entry(tenant.to_owned()).or_default())
    }

    /// Takes a turn for logins without a tenant.
    #[cfg(test)]
    pub async fn block(&self) -> Turn {
        self.turns.wait(NO_TENANT).await.expect("the queue has room")
    }
}

impl Reservation {
    /// Computes the hash. Returns `None` if `hash` panicked or the runtime is stopping.
    ///
    /// The resources are held until the calling task resumes, so it can return its rate limit permit before the next hash
    /// starts. If it was cancelled, they are held until `hash` returns.
    pub async fn run<T: Send + 'static>(self, hash: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        if self.turn.is_none() {
            return Some(hash());
        }
        let work = move || {
            let result = hash();
            // The allocator would keep the memory resident for a second, and might not reuse it for the next hash.
            if self.memory.is_some() {
                release_free_memory();
            }
            (result, self)
        };
        task::spawn_blocking(work).await.ok().map(|(result, _)| result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::num::NonZeroUsize;
    use std::time::Duration;

    const BCRYPT: HashCost = HashCost { micros: 200_000, memory_bytes: 0 };

    fn pool(parallel: usize, queue: usize, budget_mib: u64) -> HashPool {
        let parallel = NonZeroUsize::new(parallel).expect("not zero");
        let limits = VerifierLimits { parallel, queue, cache_ttl: Duration::ZERO, cache_entries: 0 };
        HashPool::new(&Arc::default(), &limits, budget_mib << 20)
    }

    /// Takes all that `tenant` gets without waiting.
    fn take_all(pool: &HashPool, tenant: &str, cost: HashCost) -> Vec<Reservation> {
        std::iter::from_fn(|| pool.reserve(tenant, cost).now_or_never()?.ok()).collect()
    }

    #[tokio::test]
    async fn one_tenant_leaves_a_worker_and_memory_for_another() {
        for (budget_mib, cost, expected) in
            [(256, BCRYPT, [8, 1]), (256, HashCost::NEW, [1, 1]), (512, HashCost::NEW, [3, 1])]
        {
            let pool = pool(8, 100, budget_mib);
            let held = ["a", "b"].map(|tenant| take_all(&pool, tenant, cost));
            assert_eq!(held.each_ref().map(Vec::len), expected, "{budget_mib} MiB, {cost:?}");
        }
    }

    #[tokio::test]
    async fn a_stored_hash_that_exceeds_the_memory_limit_runs_alone() {
        let pool = pool(8, 100, 256);
        let large = take_all(&pool, "a", HashCost { micros: 1 << 20, memory_bytes: 1 << 30 });
        assert_eq!((large.len(), take_all(&pool, "b", HashCost::NEW).len()), (1, 0));
    }

    /// The order in which five hashes of `a` and then one of `b` finish, with memory for one at a time.
    async fn order_of_hashes(parallel: usize, queue: usize) -> String {
        let (pool, order) = (Arc::new(pool(parallel, queue, 64)), Arc::new(Mutex::new(String::new())));
        let tasks = ["a", "a", "a", "a", "a", "b"].map(|tenant| {
            let (pool, order) = (Arc::clone(&pool), Arc::clone(&order));
            tokio::spawn(async move {
                let Ok(_reservation) = pool.reserve(tenant, HashCost::NEW).await else { return };
                tokio::time::sleep(Duration::from_millis(50)).await;
                order.lock().expect("not poisoned").push_str(tenant);
            })
        });
        futures_util::future::join_all(tasks).await;
        order.lock().expect("not poisoned").clone()
    }

    #[tokio::test(start_paused = true)]
    async fn a_tenant_that_fills_the_password_hash_queue_delays_another_by_only_one_hash() {
        assert_eq!(order_of_hashes(1, 3).await, "abaaa");
    }

    #[tokio::test(start_paused = true)]
    async fn a_tenant_with_many_workers_has_one_place_in_the_line_for_memory() {
        assert_eq!(order_of_hashes(8, 100).await, "aabaaa");
    }

    #[tokio::test]
    async fn a_cheap_hash_needs_no_worker() {
        let pool = pool(1, 0, 256);
        let _held = pool.block().await;
        let cheap = HashCost { micros: 45, memory_bytes: 0 };
        let hash =
            async { pool.reserve(NO_TENANT, cheap).await.ok()?.run(|| std::thread::current().id()).await };
        assert_eq!(hash.now_or_never(), Some(Some(std::thread::current().id())));
    }
}
