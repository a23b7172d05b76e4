//! The connections of a shared connector on one node. Its tenants take turns at them (`turn.rs`), and only the pool connects,
//! so an outage costs one retry loop however many tenants wait.

mod connection;
mod health;
mod overdue;
mod turn;

pub(super) use turn::{Standing, serve};

use crate::attempts::RETURN_INTERVALS;
use crate::{Account, Failure, Resources, State, Target};
use connection::{Connection, SharedState};
use futures_util::future::BoxFuture;
use health::Health;
use mast_base::clock::Clock;
use mast_base::shares::Turns;
use mast_base::sync::lock;
use mast_config::connector::Connector;
use overdue::Overdue;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::Instant;

/// Pays for the sockets of all pools. No tenant can have this name.
const ACCOUNT: &str = "_global";

/// Whether a pool can be used.
enum Availability {
    /// It has no member, or is making its first attempt.
    Unknown,
    /// A turn keeps its connection even if the pool replaces that meanwhile, so a hanging request delays no other tenant.
    Up(Arc<Open>),
    /// It is replacing a connection that may have worked.
    Reopening,
    Down(String),
}

struct Open {
    connection: Connection,
    /// Begins its errors.
    authority: String,
}

pub struct Pool {
    /// It has no tenant.
    target: Arc<Target>,
    account: Arc<Account>,
    clock: Clock,
    shared_state: SharedState,
    availability: watch::Sender<Availability>,
    /// Its receivers are woken only when an outage ends or the connection becomes suspect.
    health: watch::Sender<Health>,
    /// A request gives up its turn once it is overdue.
    turns: Arc<Turns>,
    /// A tenant whose last round was overdue needs one of these too, so that a slow target gets only `concurrency` requests.
    slow_turns: Arc<Turns>,
    overdue: Overdue,
    /// The turns that are held or awaited.
    demand: AtomicUsize,
    /// Tenants whose last turn has failed hold at most half of the turns.
    retries: Semaphore,
    /// The same for tenants whose requests have hung. They wait separately, because each round can last until its timeout.
    hung_retries: Semaphore,
    probe: Mutex<()>,
    /// The number of links that use it.
    members: watch::Sender<usize>,
    /// Whether its task runs. An edge that serves none of its tenants needs no task, and so no connector thread.
    has_task: std::sync::Mutex<bool>,
}

/// A tenant's part in a shared connector.
#[derive(Clone)]
pub struct Member {
    pool: Arc<Pool>,
    joined: u64,
    is_leaving: bool,
}

impl Member {
    pub const fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    /// Tells this membership from the tenant's earlier ones.
    pub const fn joined(&self) -> u64 {
        self.joined
    }

    /// Whether it only delivers its backlog.
    pub const fn is_leaving(&self) -> bool {
        self.is_leaving
    }
}

impl PartialEq for Member {
    fn eq(&self, other: &Member) -> bool {
        Arc::ptr_eq(&self.pool, &other.pool)
            && self.joined == other.joined
            && self.is_leaving == other.is_leaving
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member")
            .field("joined", &self.joined)
            .field("is_leaving", &self.is_leaving)
            .finish_non_exhaustive()
    }
}

/// Keeps a pool connected until it is dropped.
pub(super) struct Attachment(Arc<Pool>);

impl Drop for Attachment {
    fn drop(&mut self) {
        self.0.members.send_modify(|count| *count -= 1);
    }
}

/// Why a connection is replaced.
enum ReplaceCause {
    Failed(Failure),
    /// Requests have failed, but perhaps not because of it.
    Suspect,
    /// The first address works again.
    FirstIsBack,
    /// Its partitions have changed, or it has no member left.
    Outdated,
}

/// Leaves a quarter of the turns for the other tenants.
const fn turns_per_tenant(concurrency: usize) -> usize {
    if concurrency == 1 { 1 } else { concurrency - concurrency.div_ceil(4) }
}

impl Pool {
    pub fn new(target: Target, resources: &Arc<Resources>, clock: Clock) -> Arc<Pool> {
        let keys = &target.connector.keys;
        let per_tenant = turns_per_tenant(keys.concurrency);
        let new_turns =
            || Turns::unlisted(resources.shares(), "shared_connector", keys.concurrency, per_tenant);
        Arc::new(Pool {
            account: Account::new(resources, ACCOUNT, Arc::default()),
            clock,
            shared_state: SharedState::default(),
            availability: watch::Sender::new(Availability::Unknown),
            health: watch::Sender::new(Health::new(
                keys.retry_min,
                keys.retry_max,
                2 * (keys.retry_max + keys.timeout),
            )),
            turns: new_turns(),
            slow_turns: new_turns(),
            overdue: Overdue::new(target.connector.kind, keys.concurrency),
            demand: AtomicUsize::new(0),
            retries: Semaphore::new(keys.concurrency.div_ceil(2)),
            hung_retries: Semaphore::new(keys.concurrency.div_ceil(2)),
            probe: Mutex::new(()),
            members: watch::Sender::new(0),
            has_task: std::sync::Mutex::new(false),
            target: Arc::new(target),
        })
    }

    /// The settings of its connections.
    pub const fn target(&self) -> &Arc<Target> {
        &self.target
    }

    /// The connector that runs in one tenant. See [`Member`] for the other parameters.
    pub fn target_of(self: &Arc<Pool>, tenant: &str, joined: u64, is_leaving: bool) -> Target {
        let Target { connector, reach, owner, identity, cluster, .. } = &*self.target;
        Target {
            tenant: tenant.to_owned(),
            connector: Arc::clone(connector),
            reach: reach.clone(),
            owner: *owner,
            identity: identity.clone(),
            cluster: cluster.clone(),
            member: Some(Member { pool: Arc::clone(self), joined, is_leaving }),
        }
    }

    pub fn state(&self) -> State {
        if !self.target.connector.keys.enabled {
            State::Disabled
        } else if *self.members.borrow() == 0 {
            State::Standby
        } else if self.error().is_some() {
            State::Retrying
        } else if matches!(*self.availability.borrow(), Availability::Unknown) {
            State::Connecting
        } else {
            State::Connected
        }
    }

    /// Why its state is [`State::Retrying`].
    pub fn error(&self) -> Option<String> {
        if let Availability::Down(error) = &*self.availability.borrow() {
            return Some(error.clone());
        }
        self.health.borrow().error(self.clock.mono()).map(str::to_owned)
    }

    /// Forgets the error of its last request, which can quote a message.
    pub fn forget_error(&self) {
        self.health.send_modify(Health::forget_error);
    }

    /// The first member starts the pool's task on its own runtime.
    pub(super) fn attach(self: &Arc<Pool>) -> Attachment {
        let mut has_task = lock(&self.has_task);
        self.members.send_modify(|count| *count += 1);
        if self.target.connector.keys.enabled && !std::mem::replace(&mut *has_task, true) {
            mast_base::task::spawn(Arc::clone(self).keep_connected());
        }
        Attachment(Arc::clone(self))
    }

    /// Returns true if it has no member. Its task must then end.
    fn release_if_unused(&self) -> bool {
        let mut has_task = lock(&self.has_task);
        if *self.members.borrow() == 0 {
            self.set_availability(Availability::Unknown);
            *has_task = false;
        }
        !*has_task
    }

    /// Returns when it has no member.
    async fn unused(&self) {
        drop(self.members.subscribe().wait_for(|count| *count == 0).await);
    }

    /// Waits before the next attempt, unless no member is left to wait for it.
    async fn pause(&self, backoff: Duration) {
        tokio::time::timeout(jittered(backoff), self.unused()).await.unwrap_or_default();
    }

    #[cfg(feature = "kafka")]
    pub(super) fn kafka_state(&self) -> Arc<crate::kafka::State> {
        Arc::clone(&self.shared_state.kafka)
    }

    /// Connects for as long as it has members.
    fn keep_connected(self: Arc<Pool>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let Connector { keys, addresses, kind, .. } = &*self.target.connector;
            let prefers_first = kind.has_key("round_robin") && !keys.round_robin;
            let mut backoff = keys.retry_min;
            let mut return_interval = RETURN_INTERVALS.0;
            let mut index = 0;
            // The addresses in a row that could not be opened.
            let mut failures = 0;
            while !self.release_if_unused() {
                let opened_at = Instant::now();
                let successes = self.health.borrow().successes();
                let authority = addresses[index].authority();
                let open = match Connection::open(
                    &self.target,
                    &self.account,
                    &addresses[index],
                    &self.shared_state,
                )
                .await
                {
                    Ok(connection) => Arc::new(Open { connection, authority: authority.clone() }),
                    Err(failure) => {
                        index = (index + 1) % addresses.len();
                        failures += 1;
                        if failures % addresses.len() == 0 {
                            self.set_availability(Availability::Down(format!("{authority}: {failure}")));
                            self.pause(backoff).await;
                            backoff = keys.retry_max.min(2 * backoff);
                        }
                        continue;
                    }
                };
                failures = 0;
                self.health.send_modify(Health::reconnected);
                self.set_availability(Availability::Up(Arc::clone(&open)));
                let return_after = (prefers_first && index > 0).then_some(return_interval);
                let cause = self.use_connection(&open.connection, opened_at + backoff, return_after).await;
                drop(open);
                self.set_availability(match &cause {
                    ReplaceCause::Failed(failure) => Availability::Down(format!("{authority}: {failure}")),
                    ReplaceCause::Suspect | ReplaceCause::FirstIsBack | ReplaceCause::Outdated => {
                        Availability::Reopening
                    }
                });
                let has_worked =
                    self.health.borrow().successes() != successes || opened_at.elapsed() > keys.retry_max;
                backoff = if has_worked { keys.retry_min } else { keys.retry_max.min(2 * backoff) };
                match cause {
                    ReplaceCause::Outdated => continue,
                    ReplaceCause::FirstIsBack => {
                        return_interval = RETURN_INTERVALS.1.min(2 * return_interval)
                    }
                    ReplaceCause::Suspect => {}
                    ReplaceCause::Failed(_) => self.pause(backoff).await,
                }
                if has_worked && index == 0 {
                    return_interval = RETURN_INTERVALS.0;
                }
                let starts_over = has_worked || matches!(cause, ReplaceCause::FirstIsBack);
                index = if starts_over { 0 } else { (index + 1) % addresses.len() };
            }
        })
    }

    /// Returns when the connection must be replaced. Failed requests are no reason for that before `earliest_check`.
    async fn use_connection(
        &self,
        connection: &Connection,
        earliest_check: Instant,
        return_after: Option<Duration>,
    ) -> ReplaceCause {
        let suspect = async {
            tokio::time::sleep_until(earliest_check).await;
            drop(self.health.subscribe().wait_for(Health::suspects_connection).await);
        };
        let first_is_back = async {
            let Some(interval) = return_after else { return std::future::pending().await };
            loop {
                tokio::time::sleep(interval).await;
                if self
                    .target
                    .test_address(&self.account, &self.target.connector.addresses[0], None)
                    .await
                    .is_ok()
                {
                    return;
                }
            }
        };
        tokio::select! {
            ended = connection.maintain() => ended.map_or_else(ReplaceCause::Failed, |()| ReplaceCause::Outdated),
            () = suspect => ReplaceCause::Suspect,
            () = self.unused() => ReplaceCause::Outdated,
            () = first_is_back => ReplaceCause::FirstIsBack,
        }
    }

    /// An outage is logged once.
    fn set_availability(&self, new: Availability) {
        let connector = &self.target.connector.name;
        self.availability.send_if_modified(|current| {
            let is_still_down = matches!((&*current, &new), (Availability::Down(_), Availability::Down(_)));
            match (&*current, &new) {
                (Availability::Unknown | Availability::Down(_), Availability::Up(_)) => {
                    mast_base::info!(connector, "shared connector connected");
                }
                (_, Availability::Down(error)) if !is_still_down => {
                    mast_base::warn!(
                        connector,
                        error,
                        "shared connector failed; keeping its tenants' backlogs and retrying"
                    );
                }
                _ => {}
            }
            *current = new;
            !is_still_down
        });
    }
}

/// Keeps many brokers from reconnecting at the same moment.
fn jittered(pause: Duration) -> Duration {
    pause - pause * (mast_base::entropy::entropy().unwrap_or_default() as u32 % 250) / 1000
}
