//! Divides the time of a few workers among tenants. The waiting tenant that has used the least time runs next.

use super::{Charge, Pool, ShareExceeded, Shares};
use crate::sync::lock;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The time used by at most this many idle tenants is remembered.
const MAX_IDLE_TENANTS: usize = 1024;

/// A weighted fair queue of jobs, which are charged for the time that they hold their [`Turn`].
#[derive(Debug)]
pub struct Turns {
    shares: Arc<Shares>,
    /// Bounds the waiting and running jobs.
    queue: Arc<Pool>,
    workers: usize,
    workers_per_tenant: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    running: usize,
    /// The used time of the tenant that started last. An idle tenant resumes from here, so it cannot save up time.
    baseline: Duration,
    tenants: BTreeMap<Arc<str>, Tenant>,
    /// The tenants with a waiting job that may start.
    ready: BTreeSet<Rank>,
    /// The tenants without a job.
    idle: BTreeSet<Rank>,
}

/// The order in which tenants get their turn.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    used: Duration,
    running: usize,
    tenant: Arc<str>,
}

#[derive(Debug, Default)]
struct Tenant {
    /// Worker time divided by the tenant's weight.
    used: Duration,
    running: usize,
    waiting: VecDeque<oneshot::Sender<Worker>>,
}

/// The permission to run one job. Dropping it charges the elapsed time and starts the next job.
#[derive(Debug)]
#[must_use]
pub struct Turn {
    _worker: Worker,
    _queued: Charge,
}

#[derive(Debug)]
struct Worker {
    /// `None` if the job was cancelled before it received this.
    turns: Option<Arc<Turns>>,
    tenant: Arc<str>,
    started: Instant,
}

impl Turns {
    /// Runs `workers` jobs at once, at most `workers_per_tenant` for one tenant, and holds `capacity` jobs in all.
    pub fn new(
        shares: &Arc<Shares>,
        resource: &'static str,
        (workers, workers_per_tenant): (usize, usize),
        capacity: usize,
    ) -> Arc<Turns> {
        Turns::with_queue(shares, shares.pool(resource, capacity as u64), workers, workers_per_tenant)
    }

    /// Like [`Turns::new`], for a resource of which a node has several, and whose users bound the queue. It has no metrics.
    pub fn unlisted(
        shares: &Arc<Shares>,
        resource: &'static str,
        workers: usize,
        workers_per_tenant: usize,
    ) -> Arc<Turns> {
        let queue = Arc::new(Pool::new(Arc::clone(shares), resource, u32::MAX.into()));
        Turns::with_queue(shares, queue, workers, workers_per_tenant)
    }

    fn with_queue(
        shares: &Arc<Shares>,
        queue: Arc<Pool>,
        workers: usize,
        workers_per_tenant: usize,
    ) -> Arc<Turns> {
        Arc::new(Turns {
            shares: Arc::clone(shares),
            queue,
            workers,
            workers_per_tenant,
            state: Mutex::default(),
        })
    }

    /// Waits until a job of `tenant` may run.
    ///
    /// # Errors
    /// The queue is nearly full, and the tenant has its fair share of it.
    pub async fn wait(self: &Arc<Turns>, tenant: &str) -> Result<Turn, ShareExceeded> {
        let queued = self.queue.try_charge(tenant, 1)?;
        let (sender, receiver) = oneshot::channel();
        {
            let mut state = lock(&self.state);
            let baseline = state.baseline;
            self.edit(&mut state, &Arc::from(tenant), |own| {
                own.used = own.used.max(baseline);
                while own.waiting.back().is_some_and(oneshot::Sender::is_closed) {
                    own.waiting.pop_back();
                }
                if own.waiting.len() as u64 >= 2 * self.queue.capacity() {
                    own.waiting.retain(|job| !job.is_closed());
                }
                own.waiting.push_back(sender);
            });
            self.start_jobs(&mut state);
        }
        let worker = receiver.await.map_err(|_| ShareExceeded { resource: self.queue.resource() })?;
        Ok(Turn { _worker: worker, _queued: queued })
    }

    /// Changes a tenant, and keeps it at its rank.
    fn edit<R>(&self, state: &mut State, tenant: &Arc<str>, change: impl FnOnce(&mut Tenant) -> R) -> R {
        let own = state.tenants.entry(Arc::clone(tenant)).or_default();
        let former = Rank { used: own.used, running: own.running, tenant: Arc::clone(tenant) };
        state.ready.remove(&former);
        state.idle.remove(&former);
        let result = change(own);
        let rank = Rank { used: own.used, running: own.running, tenant: former.tenant };
        if own.waiting.is_empty() && own.running == 0 {
            state.idle.insert(rank);
        } else if !own.waiting.is_empty() && own.running < self.workers_per_tenant {
            state.ready.insert(rank);
        }
        result
    }

    fn start_jobs(self: &Arc<Turns>, state: &mut State) {
        while state.running < self.workers {
            let Some(tenant) = state.ready.first().map(|rank| Arc::clone(&rank.tenant)) else { break };
            let used = self.edit(state, &tenant, |own| {
                let job = own.waiting.pop_front()?;
                let turns = Some(Arc::clone(self));
                if let Err(mut unused) =
                    job.send(Worker { turns, tenant: Arc::clone(&tenant), started: Instant::now() })
                {
                    unused.turns = None;
                    return None;
                }
                own.running += 1;
                Some(own.used)
            });
            if let Some(used) = used {
                state.running += 1;
                state.baseline = state.baseline.max(used);
            }
        }
        let is_crowded = state.tenants.len() > MAX_IDLE_TENANTS;
        while state.idle.first().is_some_and(|rank| is_crowded || rank.used <= state.baseline)
            && let Some(rank) = state.idle.pop_first()
        {
            state.tenants.remove(&rank.tenant);
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let Some(turns) = self.turns.take() else { return };
        let weight = turns.shares.entitlement(&self.tenant).weight.max(1);
        let mut state = lock(&turns.state);
        state.running -= 1;
        turns.edit(&mut state, &self.tenant, |own| {
            own.running -= 1;
            own.used += self.started.elapsed() / weight;
        });
        turns.start_jobs(&mut state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test(start_paused = true)]
    async fn tenants_share_time_and_not_the_number_of_jobs() {
        let turns = Turns::new(&Arc::default(), "hashing", (1, 1), 100);
        let order = Mutex::new(String::new());
        let job = async |(tenant, millis): (&str, u64)| {
            let _turn = turns.wait(tenant).await.expect("the queue has room");
            tokio::time::sleep(Duration::from_millis(millis)).await;
            order.lock().expect("not poisoned").push_str(tenant);
        };
        let jobs = [("a", 1000); 3].into_iter().chain([("b", 2); 5]);
        futures_util::future::join_all(jobs.map(job)).await;
        assert_eq!(*order.lock().expect("not poisoned"), "abbbbbaa");
    }

    #[tokio::test(start_paused = true)]
    async fn many_waiting_tenants_all_run_and_few_are_remembered() {
        let turns = Turns::unlisted(&Arc::default(), "reads", 2, 1);
        let job = async |number: usize| {
            let _turn = turns.wait(&format!("t{number}")).await.expect("the queue has room");
            tokio::time::sleep(Duration::from_millis(1)).await;
        };
        futures_util::future::join_all((0..2 * MAX_IDLE_TENANTS).map(job)).await;
        let state = lock(&turns.state);
        assert!(state.ready.is_empty());
        assert_eq!(state.idle.len(), state.tenants.len());
        assert!(state.tenants.len() <= MAX_IDLE_TENANTS);
    }

    #[tokio::test]
    async fn a_cancelled_job_frees_its_place_and_its_worker() {
        let turns = Turns::new(&Arc::default(), "hashing", (1, 1), 4);
        let running = turns.wait("a").await.expect("the queue has room");
        for _ in 0..20 {
            assert!(turns.wait("a").now_or_never().is_none());
        }
        drop(running);
        assert!(turns.wait("b").now_or_never().is_some_and(|turn| turn.is_ok()));
    }
}
