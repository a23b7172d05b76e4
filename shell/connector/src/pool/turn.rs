//! One tenant's use of a pool. In each turn it sends one round of requests, which hold only its own messages. Their time starts
//! with the turn, so waiting for one is never a failure.

use super::health::Health;
use super::{Availability, Pool, turns_per_tenant};
use crate::requests::{self, Records, Sink};
use crate::{Failure, Link, State, Target};
use futures_util::FutureExt;
use mast_base::shares::Turn;
use mast_core::connector::Session;
use mast_core::connector::dispatch::{Channel, Reply};
use mast_core::time::Mono;
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{MutexGuard, SemaphorePermit};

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
struct Lane<'a> {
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
    async fn lane(&self, tenant: &str) -> Result<Lane<'_>, Failure> {
        let demand = Demand::new(self);
        Ok(Lane { _turn: self.turns.wait(tenant).await.map_err(Failure::new)?, _demand: demand })
    }

    /// A further lane, if no other tenant wants it.
    fn spare_lane(&self, tenant: &str) -> Option<Lane<'_>> {
        if self.demand.load(Ordering::Relaxed) >= self.target.connector.keys.concurrency {
            return None;
        }
        self.lane(tenant).now_or_never()?.ok()
    }

    async fn retry(&self, link: &Link) -> Retry<'_> {
        let permit = self.retries.acquire().await.ok();
        if !self.health.borrow().is_outage() {
            return Retry { _permit: permit, _probe: None };
        }
        let probe = self.probe.lock().await;
        let mut health = self.health.subscribe();
        let Some(time) = health.borrow().next_probe() else { return Retry { _permit: permit, _probe: None } };
        let recovered = async { drop(health.wait_for(|health| !health.is_outage()).await) };
        let is_probe = tokio::time::timeout(until(link, time), recovered).await.is_err();
        Retry { _permit: permit, _probe: is_probe.then_some(probe) }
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
        if self.health.send_if_modified(Health::succeeded) {
            mast_base::info!(connector = self.target.connector.name, "shared connector delivers again");
        }
    }

    fn note_failure(&self, tenant: &str, error: Option<String>, lanes: usize) {
        let is_alone = self.demand.load(Ordering::Relaxed) <= lanes;
        self.health.send_if_modified(|health| {
            let was_outage = health.is_outage();
            health.failed(self.clock.mono(), tenant, error, is_alone);
            if health.is_outage() && !was_outage {
                let connector = &self.target.connector.name;
                let error = health.error();
                mast_base::warn!(
                    connector,
                    error,
                    "shared connector fails for several tenants; keeping their backlogs and retrying"
                );
            }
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
    /// The target has taken no message in its last turn.
    is_failing: &'a mut bool,
    /// What the dispatcher is connected to.
    channel: Option<Channel>,
}

/// Sends a tenant's messages until a request has failed or the pool is down. `is_failing` outlives that.
pub(crate) async fn serve(
    pool: &Pool,
    link: &Link,
    target: &Target,
    records: &mut Records,
    is_failing: &mut bool,
) -> Result<Infallible, Failure> {
    let is_up = |availability: &Availability| *availability == Availability::Up;
    let was_told = link.state() == State::Retrying;
    let up = async { drop(pool.availability.subscribe().wait_for(is_up).await) };
    tokio::select! {
        () = up => {}
        failure = pool.down(), if !was_told => return Err(failure),
    }
    link.target_connected();
    let mut tenant = Tenant { pool, link, target, records, is_failing, channel: None };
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
    async fn take_turns(&mut self) -> Result<Infallible, Failure> {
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
                // Its state is large, and an idle tenant must be cheap.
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
        let tenant = &target.connector.tenant;
        let _retry = if *self.is_failing { Some(pool.retry(link).await) } else { None };
        let mut lanes = vec![pool.lane(tenant).await?];
        let guard = pool.connection.read().await;
        let Some(connection) = &*guard else {
            // The pool is trying its next address.
            return Ok(false);
        };
        let mut channel = connection.channel();
        if let Channel::Lanes { count, batch, fail_separately: false } = &mut channel {
            // Each lane is a request, so a tenant takes only as many as it can fill.
            let pending = link.inspect(|session| session.pending().len());
            let most = turns_per_tenant(target.connector.keys.concurrency).min(*count);
            let wanted = if *self.is_failing { 1 } else { (2 * pending / (*batch + 1)).min(most) };
            while lanes.len() < wanted
                && let Some(lane) = pool.spare_lane(tenant)
            {
                lanes.push(lane);
            }
            *count = lanes.len();
        }
        if self.channel.replace(channel) != Some(channel) {
            link.inspect(|session| session.dispatcher().connected(channel));
        }
        let accepted = |session: &mut Session| session.dispatcher().accepted();
        let accepted_before = link.inspect(accepted);
        let round = requests::send_round(connection, link, target, self.records).await;
        if link.inspect(accepted) != accepted_before {
            *self.is_failing = false;
            pool.note_success();
        } else if round.as_ref().is_ok_and(|round| round.has_sent) || round.is_err() {
            *self.is_failing = true;
            pool.note_failure(tenant, round.as_ref().err().map(Failure::to_string), lanes.len());
        }
        round.map(|round| round.has_sent || round.has_encoded)
    }
}
