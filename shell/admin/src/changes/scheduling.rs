//! Divides the admin layer's time among tenants: the right to make a change, and the threads for heavy computations.

use super::consequences::review::{self, Review};
use super::propagation;
use crate::Admin;
use futures_util::future::BoxFuture;
use mast_base::model::problem::Problem;
use mast_base::shares::{Charge, Pool, ShareExceeded, Shares, Turn, Turns};
use mast_base::task;
use mast_core::ids::TenantId;
use mast_core::tenant::registry::OWN;
use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The account of global callers. No tenant can have this name.
const GLOBAL: &str = "_global";
const MAX_QUEUED_CHANGES: usize = 4096;
const MAX_QUEUED_COMPUTATIONS: usize = 4096;
/// Requests that wait with several megabytes of parsed input.
const MAX_LARGE_REQUESTS: u64 = 8;
/// Computations that run at once: in all, and for one tenant.
const COMPUTE_THREADS: (usize, usize) = (2, 1);
/// The pause before the broker's own work asks again for a place in a full queue.
const QUEUE_RETRY_PAUSE: Duration = Duration::from_millis(10);

pub(crate) struct Scheduler {
    /// The change lock: its turn is held by the task that is making a change.
    changes: Arc<Turns>,
    computations: Arc<Turns>,
    large_requests: Arc<Pool>,
}

impl Scheduler {
    pub fn new(shares: &Arc<Shares>) -> Scheduler {
        Scheduler {
            changes: Turns::new(shares, "admin_changes", (1, 1), MAX_QUEUED_CHANGES),
            computations: Turns::new(shares, "admin_computations", COMPUTE_THREADS, MAX_QUEUED_COMPUTATIONS),
            large_requests: shares.pool("admin_large_requests", MAX_LARGE_REQUESTS),
        }
    }
}

fn throttled(exceeded: ShareExceeded) -> Problem {
    Problem::new(429, "throttled", exceeded.to_string(), "send fewer requests at once")
}

/// Runs work on behalf of a tenant, or of the global operator, and charges the time to it.
pub struct Requester {
    admin: Arc<Admin>,
    account: String,
    /// See [`Requester::created_before`].
    next_tenant: Option<TenantId>,
}

impl Admin {
    /// `tenant` is `None` for a global caller.
    pub fn on_behalf_of(self: &Arc<Admin>, tenant: Option<&str>) -> Requester {
        Requester { admin: Arc::clone(self), account: tenant.unwrap_or(GLOBAL).to_owned(), next_tenant: None }
    }

    /// Takes the change lock for work of the broker itself, which cannot be refused.
    pub(crate) async fn lock_changes(&self) -> Turn {
        loop {
            match self.scheduler.changes.wait(OWN).await {
                Ok(turn) => return turn,
                Err(_) => tokio::time::sleep(QUEUE_RETRY_PAUSE).await,
            }
        }
    }
}

impl Requester {
    /// Refuses a change unless the tenant still exists when its turn comes, with an ID below `next_tenant`. While a request
    /// waits, or the edge catches up, the name may pass to another tenant.
    #[must_use]
    pub fn created_before(self, next_tenant: TenantId) -> Requester {
        Requester { next_tenant: Some(next_tenant), ..self }
    }

    /// Takes a place for a request that holds much memory while it waits.
    pub fn admit_large_request(&self) -> Result<Charge, Problem> {
        self.admin.scheduler.large_requests.try_charge(&self.account, 1).map_err(throttled)
    }

    /// Runs a change under the change lock. Once it has the lock it gets a task of its own, so that a cancelled request
    /// cannot leave it half done.
    pub async fn change<F, R>(self, what: impl FnOnce(Arc<Admin>) -> F) -> Result<R, Problem>
    where
        F: Future<Output = Result<R, Problem>> + Send + 'static,
        R: Send + 'static,
    {
        self.admin.this.get_or_init(|| Arc::downgrade(&self.admin));
        let work = review::within(Review::current(), what(Arc::clone(&self.admin)));
        downcast(self.run_change(Box::pin(async move { erase(work.await) })).await)
    }

    async fn run_change(self, work: BoxFuture<'static, AnyResult>) -> AnyResult {
        let Requester { admin, account, next_tenant } = self;
        let deadline = Instant::now() + crate::CHANGE_TIMEOUT;
        admin.catch_up().await;
        let turn = timeout_at(deadline, admin.scheduler.changes.wait(&account)).await;
        let turn = turn.map_err(|_| Problem::slow())?.map_err(throttled)?;
        let task = task::spawn(async move {
            let _change_lock = turn;
            admin.next.store(admin.state().next_change(), Ordering::Relaxed);
            // A deletion that arrives after this check has used that audit number, which fails the commit.
            if let Some(next) = next_tenant
                && (admin.control.id_of(&account).is_none_or(|id| id.0 >= next.0)
                    || admin.control.is_unloaded(&account))
            {
                return (Err(Problem::missing("tenant")), None);
            }
            (work.await, admin.progress.take_stored())
        });
        let Ok(Ok((done, stored))) = timeout_at(deadline, task).await else { return Err(Problem::slow()) };
        stored.into_iter().for_each(propagation::record);
        done
    }

    /// Runs a computation on a blocking thread, so that it delays neither logins nor health checks.
    pub async fn compute<R: Send + 'static>(
        self,
        work: impl FnOnce() -> Result<R, Problem> + Send + 'static,
    ) -> Result<R, Problem> {
        downcast(self.run_computation(Box::new(|| erase(work()))).await)
    }

    async fn run_computation(self, work: Box<dyn FnOnce() -> AnyResult + Send>) -> AnyResult {
        let turn = self.admin.scheduler.computations.wait(&self.account).await.map_err(throttled)?;
        // The turn goes with the work, which continues if the request is cancelled.
        task::spawn_blocking(move || (work(), turn).0).await.map_err(|_| Problem::slow())?
    }
}

/// The scheduling code is compiled once for this type, rather than for the result of each route.
type AnyResult = Result<Box<dyn Any + Send>, Problem>;

fn erase<R: Send + 'static>(result: Result<R, Problem>) -> AnyResult {
    Ok(Box::new(result?))
}

fn downcast<R: 'static>(result: AnyResult) -> Result<R, Problem> {
    Ok(*result?.downcast().expect("the result has the type that was erased"))
}
