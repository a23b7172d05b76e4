//! The local connector, which publishes copies into its own tenant.
//!
//! All messages have the same delay, so the backlog is ordered by due time, and only its oldest message needs a timer. The broker's
//! reason codes are unambiguous, so a message reaches the dispatcher only when its outcome is known.

pub(crate) mod copies;
mod newest;
mod publisher;
mod stored;

pub(crate) use stored::StoredCopies;

use super::pacer::Pacer;
use super::resources::FREE_BYTES;
use super::{Failure, Link, State, Target};
use copies::Packets;
use futures_util::future::BoxFuture;
use mast_core::codec::Reason;
use mast_core::connector::Delivery;
use mast_core::connector::dispatch::{self, Outcome, RejectionCause};
use mast_core::message::Message;
use mast_core::store::position::Position;
use mast_core::store::read::LogEntry;
use mast_core::time::{Now, Wall};
use mast_core::timeline::Timeline;
use mast_expression::BYTES_PER_UNIT;
use mast_net::listen::memory::MemorySocket;
use newest::Newest;
use publisher::{Publisher, Receipt};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How often a waiting message is compared with the system clock, which can be set.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// A connector's access to its own tenant.
pub trait OwnTenant: Send + Sync {
    /// Opens a connection for copies. `connect` is its encoded CONNECT.
    fn connect(&self, connect: &[u8]) -> io::Result<MemorySocket>;

    /// Adds the QoS 0 messages that the connector held when it stopped to the tenant's drop statistics.
    fn count_interrupted(&self, count: u64);

    /// The same for those that were erased.
    fn count_erased(&self, count: u64);

    /// The steps of the clock that stamps its messages.
    fn timeline(&self) -> Arc<Timeline>;

    /// A position that covers the acknowledged messages of these filters.
    fn log_end<'a>(&'a self, filters: &'a [&'a str]) -> BoxFuture<'a, io::Result<Position>>;

    /// The next stored messages of the connector's filters, and the position at which they end.
    fn log_page<'a>(
        &'a self,
        filters: &'a [&'a str],
        after: &'a Position,
    ) -> BoxFuture<'a, io::Result<(Vec<LogEntry>, Position)>>;

    /// The retained message of a topic.
    fn retained<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, io::Result<Option<Arc<Message>>>>;
}

/// The number of a message's copies, or why it has none.
type Plan = Result<usize, Outcome>;

pub(super) async fn run(link: &Link, target: &Target, stored: &mut StoredCopies) -> Result<!, Failure> {
    let connector = &target.connector;
    link.set_delaying(false);
    let _socket = link.account().sockets(1)?;
    let mut publisher = Publisher::open(link, target).await?;
    let mut newest = Newest::default();
    let mut pacer = Pacer::default();
    // Batches start small, so that each retry of a refused message does not repeat the copies that follow it.
    let mut batch_size = 1;
    link.target_connected();
    loop {
        let due = next_due(link, connector.keys.delay, batch_size).await;
        if connector.keys.latest {
            newest.update(link, target, &due).await?;
        }
        let mut replaced = Vec::with_capacity(due.len());
        for delivery in &due {
            replaced.push(connector.keys.latest && target.timed(is_replaced(link, &newest, delivery)).await?);
        }
        let mut packets = Packets::new(publisher.max_packet());
        let encode = || {
            let now = link.now();
            let mut plans: Vec<Plan> = Vec::new();
            let mut work = 0;
            for (delivery, skip) in due.iter().zip(&replaced) {
                plans.push(if delivery.is_erased() {
                    Err(Outcome::Skipped)
                } else if *skip {
                    Err(Outcome::Filtered)
                } else {
                    packets.add(connector, delivery, stored, now, &mut work)
                });
                if packets.bytes().len() >= FREE_BYTES
                    || work * BYTES_PER_UNIT >= super::requests::ENCODE_BYTES
                {
                    break;
                }
            }
            plans
        };
        let plans = link.account().in_turn(encode).await;
        // A short backlog must not shrink the next batch, because each batch waits for the disk.
        let least = if plans.len() == due.len() { batch_size } else { 1 };
        batch_size = connector.keys.batch.min(least.max(2 * plans.len()));
        let receipt = publisher.send(target, &packets).await?;
        let counts = Vec::from_iter(plans.iter().map(|plan| *plan.as_ref().unwrap_or(&0)));
        let (outcomes, refusal) = outcomes_of(plans, &receipt);
        let finished = outcomes.len();
        if connector.keys.latest {
            newest.finish(&due[..finished]);
        }
        if let Some(count) = counts.get(finished) {
            let earlier: usize = counts[..finished].iter().sum();
            stored.record(due[finished].id(), receipt.acks.iter().skip(earlier).take(*count).copied());
        } else {
            *stored = StoredCopies::default();
        }
        link.update(|session| {
            for (delivery, outcome) in due.iter().zip(outcomes) {
                session.dispatcher().push(dispatch::Message::new(None, 0, delivery.size()), Some(outcome));
            }
            session.settle();
        });
        if let Some(reason) = refusal.filter(|reason| !is_permanent(*reason)) {
            return Err(Failure::new(format!("this broker cannot store a copy now: {reason}")));
        }
        if receipt.closed.is_some() {
            publisher = Publisher::open(link, target).await?;
            batch_size = 1;
        }
        link.set_state(State::Connected);
        pacer.spend(packets.bytes().len()).await;
    }
}

/// The time until a message is due. The time spent in memory also counts, so a time from a wrong clock does not stop the backlog.
fn remaining(delivery: &Delivery, delay: Duration, now: Now, timeline: &Timeline) -> Duration {
    let in_memory = Duration::from_micros(now.mono.micros_since(delivery.received()));
    if in_memory >= delay || delivery.is_erased() {
        return Duration::ZERO;
    }
    // The origin's time and a step's size are both rounded.
    let age = delivery.origin().map_or(0, |origin| timeline.least_age(origin.time, now).saturating_sub(2));
    delay.saturating_sub(in_memory.max(Duration::from_millis(age)))
}

/// Waits until the oldest message without an outcome is due. Returns up to `max` due messages.
async fn next_due(link: &Link, delay: Duration, max: usize) -> Vec<Delivery> {
    loop {
        if !link.has_backlog() {
            link.set_state(State::Connected);
        }
        link.watch(|session| session.has_new_messages()).await;
        let mut due = Vec::new();
        let now = Now { mono: link.now(), wall: Wall(link.wall_ms()) };
        let timeline = link.own_tenant().timeline();
        let wait = link.update(|session| {
            let (dispatcher, pending) = session.dispatch();
            for delivery in pending.range(dispatcher.len()..).take(max) {
                let wait = remaining(delivery, delay, now, &timeline);
                if !wait.is_zero() {
                    return wait;
                }
                due.push(delivery.clone());
            }
            Duration::ZERO
        });
        link.set_delaying(due.is_empty());
        if !due.is_empty() {
            return due;
        }
        link.set_state(State::Connected);
        tokio::time::sleep(wait.min(CLOCK_INTERVAL)).await;
    }
}

/// Whether a message has a successor on its topic. For a retained one, that includes its deletion.
async fn is_replaced(link: &Link, newest: &Newest, delivery: &Delivery) -> Result<bool, Failure> {
    let publish = delivery.publish();
    if !publish.retain {
        return Ok(newest.is_replaced(delivery));
    }
    let Some(current) = link.own_tenant().retained(publish.topic).await.map_err(Failure::new)? else {
        return Ok(!publish.payload.is_empty());
    };
    let current_serial = current.origin().map(|origin| origin.serial);
    Ok(current_serial != delivery.origin().map(|origin| origin.serial))
}

/// Whether the broker would refuse the same copy again.
fn is_permanent(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::NOT_AUTHORIZED
            | Reason::TOPIC_NAME_INVALID
            | Reason::PAYLOAD_FORMAT_INVALID
            | Reason::PACKET_TOO_LARGE
    )
}

/// The outcomes of a batch's first messages, and the reason why the next one has none.
fn outcomes_of(plans: Vec<Plan>, receipt: &Receipt) -> (Vec<Outcome>, Option<Reason>) {
    let rejected = |reason: Reason| {
        Outcome::Rejected(RejectionCause::Target, format!("this broker refused its copy: {reason}"))
    };
    // DISCONNECT does not say which message has caused it.
    let is_cause_known = plans.len() == 1;
    let mut outcomes = Vec::with_capacity(plans.len());
    let mut acks = &receipt.acks[..];
    for plan in plans {
        let count = match plan {
            Ok(count) => count,
            Err(outcome) => {
                outcomes.push(outcome);
                continue;
            }
        };
        let Some((own, later)) = acks.split_at_checked(count) else {
            if is_cause_known
                && let Some(reason) = receipt.closed
                && is_permanent(reason)
            {
                return (vec![rejected(reason)], None);
            }
            return (outcomes, receipt.closed);
        };
        acks = later;
        match own.iter().copied().find(|reason| reason.is_error()) {
            None => outcomes.push(Outcome::Delivered),
            Some(reason) if is_permanent(reason) => outcomes.push(rejected(reason)),
            Some(reason) => return (outcomes, Some(reason)),
        }
    }
    (outcomes, None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn a_message_is_finished_only_when_all_its_copies_are_stored() {
        let plans = vec![Ok(1), Err(Outcome::Filtered), Ok(2), Ok(1)];
        let finished = vec![Outcome::Delivered, Outcome::Filtered];
        let stored = Reason::SUCCESS;
        let full = Receipt { acks: vec![stored, stored, Reason::QUOTA_EXCEEDED, stored], closed: None };
        assert_eq!(outcomes_of(plans.clone(), &full), (finished.clone(), Some(Reason::QUOTA_EXCEEDED)));
        let closed = Receipt { acks: vec![stored, stored], closed: Some(Reason::TOPIC_NAME_INVALID) };
        assert_eq!(outcomes_of(plans, &closed), (finished, closed.closed));
        assert_matches!(outcomes_of(vec![Ok(3)], &closed).0[..], [Outcome::Rejected(..)]);
    }
}
