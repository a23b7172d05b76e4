//! One tenant's use of a pool. In each turn it sends one round of requests, which hold only its own messages. Their time starts
//! with the turn, so waiting for one is never a failure.

use super::{Availability, Open, Pool, turns_per_tenant};
use crate::requests::{self, Records, Sink};
use crate::{Failure, Link, State, Target};
use futures_util::FutureExt;
use mast_base::shares::Turn;
use mast_core::connector::Session;
use mast_core::connector::dispatch::{Channel, Reply};
use mast_core::time::Mono;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{MutexGuard, SemaphorePermit};

/// After a turn has hung, its tenant counts as failing for this many timeouts, even if it also has good messages.
const HUNG_TIMEOUTS: u32 = 4;

/// How a tenant's recent turns have gone. It outlives a failure.
#[derive(Default)]
pub(crate) struct Standing {
    /// The last one has failed, and the target has taken no message since.
    has_failed: bool,
    hung_until: Mono,
}

/// Counts as one of a pool's turns that are held or awaited, until it is dropped.
struct Demand<'a>(&'a Pool);

impl Demand<'_> {
    fn new(pool: &Pool) -> Demand<'_> {
        pool.demand.fetch_add(1, Ordering::Relaxed);
        Demand(pool)
    }
}

impl Drop for Demand<'_> {
    fn drop(&mut self) {
        self.0.demand.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The permission for one request at a time.
struct RequestSlot<'a> {
    _turn: Turn,
    _demand: Demand<'a>,
}

/// The permission to try again after a failure.
struct Retry<'a> {
    _permit: Option<SemaphorePermit<'a>>,
    _probe: Option<MutexGuard<'a, ()>>,
}

fn until(link: &Link, time: Mono) -> Duration {
    Duration::from_micros(time.micros_since(link.now()))
}

impl Pool {
    async fn slot(&self, tenant: &str) -> Result<RequestSlot<'_>, Failure> {
        let demand = Demand::new(self);
        Ok(RequestSlot { _turn: self.turns.wait(tenant).await.map_err(Failure::new)?, _demand: demand })
    }

    /// A further lane, if no other tenant wants it.
    fn spare_slot(&self, tenant: &str) -> Option<RequestSlot<'_>> {
        if self.demand.load(Ordering::Relaxed) >= self.target.connector.keys.concurrency {
            return None;
        }
        self.slot(tenant).now_or_never()?.ok()
    }

    /// Only a tenant that `has_failed` waits for the probe.
    async fn retry(&self, link: &Link, has_failed: bool) -> Retry<'_> {
        let permit = self.retries.acquire().await.ok();
        if !has_failed || !self.health.borrow().is_outage(link.now()) {
            return Retry { _permit: permit, _probe: None };
        }
        let probe = self.probe.lock().await;
        let mut health = self.health.subscribe();
        let next_probe = health.borrow().next_probe(link.now());
        let Some(time) = next_probe else { return Retry { _permit: permit, _probe: None } };
        let recovered = async { drop(health.wait_for(|health| !health.is_outage(link.now())).await) };
        let is_probe = tokio::time::timeout(until(link, time), recovered).await.is_err();
        Retry { _permit: permit, _probe: is_probe.then_some(probe) }
    }

    /// Returns its connection once it has one.
    async fn up(&self) -> Arc<Open> {
        let mut availability = self.availability.subscribe();
        loop {
            if let Availability::Up(open) = &*availability.borrow_and_update() {
                return Arc::clone(open);
            }
            availability.changed().await.unwrap_or_default();
        }
    }

    /// Returns its error once it is down.
    async fn down(&self) -> Failure {
        let mut availability = self.availability.subscribe();
        loop {
            if let Availability::Down(error) = &*availability.borrow_and_update() {
                return Failure::new(error);
            }
            // The sender lives as long as `self`.
            availability.changed().await.unwrap_or_default();
        }
    }

    fn note_success(&self) {
        self.health.send_if_modified(|health| health.succeeded(self.clock.mono()));
    }

    fn note_failure(&self, tenant: &str, error: String, lanes: usize) {
        let is_alone = self.demand.load(Ordering::Relaxed) <= lanes;
        self.health.send_if_modified(|health| {
            health.failed(self.clock.mono(), tenant, error, is_alone);
            health.suspects_connection()
        });
    }
}

/// What a tenant remembers between its turns.
struct Tenant<'a> {
    pool: &'a Pool,
    link: &'a Link,
    target: &'a Target,
    records: &'a mut Records,
    standing: &'a mut Standing,
    /// What the dispatcher is connected to.
    channel: Option<Channel>,
}

/// Sends a tenant's messages until a request has failed or the pool is down.
pub(crate) async fn serve(
    pool: &Pool,
    link: &Link,
    target: &Target,
    records: &mut Records,
    standing: &mut Standing,
) -> Result<!, Failure> {
    let was_reported = link.state() == State::Retrying;
    tokio::select! {
        _ = pool.up() => {}
        failure = pool.down(), if !was_reported => return Err(failure),
    }
    link.target_connected();
    let mut tenant = Tenant { pool, link, target, records, standing, channel: None };
    tokio::select! {
        ended = tenant.take_turns() => ended,
        failure = pool.down() => {
            // Any tenant's message may have ended the connection.
            if pool.demand.load(Ordering::Relaxed) <= 1 {
                link.update(|session| session.dispatcher().connection_lost(link.now(), Reply::Failed(failure.to_string())));
            }
            Err(failure)
        }
    }
}

impl Tenant<'_> {
    async fn take_turns(&mut self) -> Result<!, Failure> {
        let link = self.link;
        let mut changes = link.changes();
        loop {
            changes.mark_unchanged();
            let resumes_at = link.inspect(|session| {
                self.records.follow(session);
                (!session.pending().is_empty()).then(|| session.dispatcher().resumes_at())
            });
            let wake_at = match resumes_at {
                None => {
                    self.records.shrink();
                    if !link.has_backlog() {
                        link.set_state(State::Connected);
                    }
                    None
                }
                Some(time) if time > link.now() => Some(time),
                // Boxed, because an idle tenant must be cheap.
                Some(_) if self.take_turn().boxed().await? => continue,
                Some(_) => link.inspect(|session| session.dispatcher().wake_at(link.now())),
            };
            let wait = wake_at.map(|time| until(link, time));
            tokio::select! {
                _ = changes.changed() => {}
                () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {}
            }
        }
    }

    /// Returns whether another turn may find more to do.
    async fn take_turn(&mut self) -> Result<bool, Failure> {
        let Tenant { pool, link, target, .. } = *self;
        let tenant = &target.tenant;
        let has_failed = self.standing.has_failed;
        let is_restricted = has_failed || link.now() < self.standing.hung_until;
        let _retry = if is_restricted { Some(pool.retry(link, has_failed).await) } else { None };
        let mut lanes = vec![pool.slot(tenant).await?];
        let open = pool.up().await;
        let connection = &open.connection;
        let mut channel = connection.channel();
        if let Channel::Lanes { count, batch, fail_separately: false } = &mut channel {
            // Each lane is a request, so a tenant takes only as many as it can fill.
            let pending = link.inspect(|session| session.pending().len());
            let most = turns_per_tenant(target.connector.keys.concurrency).min(*count);
            let wanted = if is_restricted { 1 } else { (2 * pending / (*batch + 1)).min(most) };
            while lanes.len() < wanted
                && let Some(slot) = pool.spare_slot(tenant)
            {
                lanes.push(slot);
            }
            *count = lanes.len();
        }
        if self.channel.replace(channel) != Some(channel) {
            link.inspect(|session| session.dispatcher().connected(channel));
        }
        let accepted = |session: &mut Session| session.dispatcher().accepted();
        let accepted_before = link.inspect(accepted);
        let started = link.now();
        // Its state is large, and all tenants can be waiting for a lane at once.
        let round = requests::send_round(connection, link, target, self.records).boxed().await;
        let round = round.map_err(|failure| Failure::new(format!("{}: {failure}", open.authority)));
        let timeout = target.connector.keys.timeout;
        if link.now() >= started.after(timeout / 2) {
            self.standing.hung_until = link.now().after(HUNG_TIMEOUTS * timeout);
        }
        if link.inspect(accepted) != accepted_before {
            self.standing.has_failed = false;
            pool.note_success();
        } else if let Err(failure) = &round {
            self.standing.has_failed = true;
            pool.note_failure(tenant, failure.to_string(), lanes.len());
        }
        round
    }
}
