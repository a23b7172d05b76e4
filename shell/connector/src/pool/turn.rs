//! One tenant's use of a pool. In each turn it sends one round of requests, which hold only its own messages. Their time starts
//! with the turn, so waiting for one is never a failure.

use super::connection::Connection;
use super::{Availability, Open, Pool, turns_per_tenant};
use crate::requests::{self, Records, Sink};
use crate::{Account, Failure, Link, State, Target};
use futures_util::FutureExt;
use mast_base::shares::Turn;
use mast_core::connector::Session;
use mast_core::connector::dispatch::{Channel, Reply};
use mast_core::time::Mono;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{MutexGuard, SemaphorePermit};
use tokio::time::Instant;

/// After a turn has hung, its tenant counts as failing for this many timeouts, even if it also has good messages.
const HUNG_TIMEOUTS: u32 = 4;

/// How a tenant's recent turns have gone. It outlives a failure.
#[derive(Default)]
pub(crate) struct Standing {
    /// The last one has failed, and the target has taken no message since.
    has_failed: bool,
    hung_until: Mono,
    /// How long its latest requests took.
    last_round: Duration,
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
    /// `None` once the request is overdue.
    turn: Option<Turn>,
    /// Only for a tenant whose last round was overdue.
    slow_turn: Option<Turn>,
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
    async fn slot(&self, tenant: &str, last_round: Duration) -> Result<RequestSlot<'_>, Failure> {
        let demand = Demand::new(self);
        let mut slow_turn = None;
        if last_round >= self.overdue.after() {
            slow_turn = Some(self.slow_turns.wait(tenant).await.map_err(Failure::new)?);
        }
        let turn = self.turns.wait(tenant).await.map_err(Failure::new)?;
        Ok(RequestSlot { turn: Some(turn), slow_turn, _demand: demand })
    }

    /// A further lane, if no other tenant wants it.
    fn spare_slot(&self, tenant: &str, last_round: Duration) -> Option<RequestSlot<'_>> {
        self.slot(tenant, last_round).now_or_never()?.ok()
    }

    /// Runs beside a round. Once that is overdue, it charges the round's sockets to its tenant and passes its turns on.
    async fn give_way(
        &self,
        lanes: &mut [RequestSlot<'_>],
        connection: &Connection,
        account: &Account,
        last_round: Duration,
    ) -> ! {
        let started = Instant::now();
        let _charges = loop {
            tokio::time::sleep(self.overdue.after()).await;
            if let Some(places) = self.overdue.admit(lanes.len())
                && let Some(sockets) = account.try_sockets(connection.sockets_for(lanes.len()))
            {
                break (places, sockets);
            }
        };
        loop {
            // Repeated for a request that was still waiting for a connection.
            account.notify_overdue();
            let is_slower_than_usual = started.elapsed() >= 2 * last_round;
            for lane in &mut *lanes {
                drop(lane.turn.take());
                if is_slower_than_usual {
                    drop(lane.slow_turn.take());
                }
            }
            tokio::time::sleep(self.overdue.after()).await;
        }
    }

    /// Only a tenant that `has_failed` waits for the probe.
    async fn retry(&self, link: &Link, has_failed: bool, has_hung: bool) -> Retry<'_> {
        let permits = if has_hung { &self.hung_retries } else { &self.retries };
        let permit = permits.acquire().await.ok();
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

    fn note_success(&self, duration: Duration) {
        self.overdue.note_success(duration);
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
        let timeout = target.connector.keys.timeout;
        let Standing { has_failed, hung_until, last_round } = *self.standing;
        let has_hung = last_round >= timeout / 2 || link.now() < hung_until;
        let is_restricted = has_failed || has_hung;
        let _retry = if is_restricted { Some(pool.retry(link, has_failed, has_hung).await) } else { None };
        let mut lanes = vec![pool.slot(tenant, last_round).await?];
        let open = pool.up().await;
        let connection = &open.connection;
        let mut channel = connection.channel();
        if let Channel::Lanes { count, batch, fail_separately: false } = &mut channel {
            // Each lane is a request, so a tenant takes only as many as it can fill.
            let pending = link.inspect(|session| session.pending().len());
            let most = turns_per_tenant(target.connector.keys.concurrency).min(*count);
            let wanted = if is_restricted { 1 } else { (2 * pending / (*batch + 1)).min(most) };
            while lanes.len() < wanted
                && let Some(slot) = pool.spare_slot(tenant, last_round)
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
        let sending = requests::send_round(connection, link, target, self.records).boxed();
        let giving_way = pool.give_way(&mut lanes, connection, link.account(), last_round).boxed();
        let round = tokio::select! {
            biased;
            round = sending => round,
            never = giving_way => match never {},
        };
        let round = round.map_err(|failure| Failure::new(format!("{}: {failure}", open.authority)));
        let duration = Duration::from_micros(link.now().micros_since(started));
        if duration >= timeout / 2 {
            self.standing.hung_until = link.now().after(HUNG_TIMEOUTS * timeout);
        }
        let has_succeeded = link.inspect(accepted) != accepted_before;
        // A quick round without a result may have had no request.
        if has_succeeded || round.is_err() || duration >= pool.overdue.after() {
            self.standing.last_round = duration;
        }
        if has_succeeded {
            self.standing.has_failed = false;
            pool.note_success(duration);
        } else if let Err(failure) = &round {
            self.standing.has_failed = true;
            pool.note_failure(tenant, failure.to_string(), lanes.len());
        }
        round
    }
}
