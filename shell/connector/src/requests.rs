//! The loop that all connectors but bridges share. It encodes the session's messages, sends the requests that the
//! [dispatcher](mast_core::connector::dispatch) chooses, and reports their replies.

use super::pacer::Pacer;
use super::read_ahead::ENCODED_COPIES;
use super::record::Record;
use super::resources::FREE_BYTES;
use super::{Account, Failure, Link, State, Target};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use mast_core::connector::Session;
use mast_core::connector::dispatch::{Channel, Item, Message, Reply, RequestId};
use mast_core::time::Mono;
use mast_expression::BYTES_PER_UNIT;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// One step encodes about this much, so that other connectors get their turn.
pub(super) const ENCODE_BYTES: usize = 512 << 10;

/// Expressions can turn a small message into a large record, so encoding waits at the memory that the connector is
/// charged for.
pub(super) fn max_encoded_bytes(session: &Session) -> usize {
    FREE_BYTES + ENCODED_COPIES * session.buffered()
}

/// The replies that are awaited. One future can yield those of several requests.
pub(super) type Replies<'a> = FuturesUnordered<BoxFuture<'a, Vec<(RequestId, Reply)>>>;

/// Records to send together.
pub(super) struct Request<'a> {
    pub id: RequestId,
    /// The tenant whose records they are. A shared connector's connections belong to none.
    pub account: &'a Account,
    pub lane: usize,
    pub records: Vec<(Arc<Record>, Item)>,
}

/// A connected target.
pub(super) trait Sink: Sync {
    fn channel(&self) -> Channel;

    /// Records with the same key stay in order.
    fn key(&self, record: &Record) -> u32 {
        crc32fast::hash(record.order_key().as_bytes())
    }

    /// Starts the requests in order, and adds their replies to `replies`. An error ends the connection.
    fn submit<'a>(
        &'a self,
        requests: Vec<Request<'a>>,
        replies: &mut Replies<'a>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;

    /// The pause that the target has asked for with a successful reply.
    fn take_pause(&self) -> Duration {
        Duration::ZERO
    }
}

/// The encoded form of each message in the dispatcher. It outlives a failed attempt, so that a retry has the same ID.
#[derive(Default)]
pub(super) struct Records {
    records: VecDeque<Arc<Record>>,
    bytes: usize,
    /// [`Session::finished`] when the first record's message was the oldest.
    finished: u64,
    /// [`Session::erasure_hits`] when the records of erased messages were last freed.
    erasure_hits: u64,
}

impl Records {
    /// Frees the records of messages that are finished or erased, or were returned to the broker.
    pub fn follow(&mut self, session: &mut Session) {
        let finished = session.finished() - std::mem::replace(&mut self.finished, session.finished());
        let size = |record: Arc<Record>| record.size();
        self.bytes -=
            self.records.drain(..self.records.len().min(finished as usize)).map(size).sum::<usize>();
        self.bytes -=
            self.records.drain(self.records.len().min(session.dispatcher().len())..).map(size).sum::<usize>();
        if std::mem::replace(&mut self.erasure_hits, session.erasure_hits()) != session.erasure_hits() {
            for (record, delivery) in self.records.iter_mut().zip(session.pending()) {
                if delivery.is_erased() {
                    self.bytes -= std::mem::take(record).size();
                }
            }
        }
    }

    pub fn shrink(&mut self) {
        self.records.shrink_to_fit();
    }

    /// Adds further pending messages to the dispatcher. Returns its work, in bytes.
    fn encode(&mut self, session: &mut Session, sink: &impl Sink, target: &Target) -> usize {
        let max_bytes = max_encoded_bytes(session);
        let ((dispatcher, pending), mut bytes) = (session.dispatch(), 0);
        for delivery in pending.range(dispatcher.len()..) {
            if bytes >= ENCODE_BYTES || self.bytes > max_bytes {
                break;
            }
            let mut work = 0;
            let (record, outcome) = match Record::new(target, delivery, &mut work) {
                Ok(record) => (record, None),
                Err(outcome) => (Record::default(), Some(outcome)),
            };
            let size = record.size().max(delivery.size());
            let mut message = Message::new(delivery.id(), sink.key(&record), size);
            message.expires = delivery.expires_at();
            message.is_resent = delivery.is_resent();
            dispatcher.push(message, outcome);
            self.bytes += record.size();
            self.records.push_back(Arc::new(record));
            bytes += size + work * BYTES_PER_UNIT;
        }
        bytes
    }

    fn take_requests<'a>(&self, session: &mut Session, account: &'a Account, now: Mono) -> Vec<Request<'a>> {
        let requests = std::iter::from_fn(|| session.dispatcher().next_request(now)).map(|request| {
            let records = request.items.iter().map(|item| (Arc::clone(&self.records[item.index]), *item));
            Request { id: request.id, account, lane: request.lane, records: records.collect() }
        });
        requests.collect()
    }
}

/// The result of one look at the session.
struct Step<'a> {
    requests: Vec<Request<'a>>,
    encoded_bytes: usize,
    wake_at: Option<Mono>,
    in_flight: usize,
    /// The last request has succeeded.
    is_working: bool,
}

/// The requests that a session has open at a sink.
struct Exchange<'a, S> {
    sink: &'a S,
    link: &'a Link,
    target: &'a Target,
    records: &'a mut Records,
    pacer: Pacer,
    changes: watch::Receiver<()>,
    replies: Replies<'a>,
    completed: Vec<(RequestId, Reply)>,
}

impl<'a, S: Sink> Exchange<'a, S> {
    fn new(sink: &'a S, link: &'a Link, target: &'a Target, records: &'a mut Records) -> Exchange<'a, S> {
        Exchange {
            sink,
            link,
            target,
            records,
            pacer: Pacer::default(),
            changes: link.changes(),
            replies: Replies::new(),
            completed: Vec::new(),
        }
    }

    fn step(&mut self, session: &mut Session, may_send: bool) -> Result<Step<'a>, Failure> {
        let now = self.link.now();
        for (request, reply) in self.completed.drain(..) {
            session.dispatcher().reply(now, request, reply);
        }
        session.dispatcher().pause(now, self.sink.take_pause().as_millis() as u64);
        let has_timed_out = session.dispatcher().time_out(now);
        if has_timed_out && matches!(self.sink.channel(), Channel::Pipeline { .. }) {
            session.dispatcher().disconnected();
        }
        session.settle();
        self.records.follow(session);
        if let Some(failure) = session.dispatcher().take_failure() {
            return Err(Failure::new(failure));
        }
        let mut encoded_bytes = 0;
        let mut requests = Vec::new();
        if may_send {
            encoded_bytes = self.records.encode(session, self.sink, self.target);
            requests = self.records.take_requests(session, self.link.account(), now);
            session.settle();
        }
        if let Some(failure) = session.dispatcher().take_failure() {
            return Err(Failure::new(failure));
        }
        let dispatcher = session.dispatcher();
        Ok(Step {
            requests,
            encoded_bytes,
            wake_at: dispatcher.wake_at(now),
            in_flight: dispatcher.in_flight(),
            is_working: dispatcher.failures() == 0 && !dispatcher.has_unproven_holds(),
        })
    }

    /// Handles the replies that have arrived, and with `may_send` starts the next requests. They are no longer in the result.
    async fn advance(&mut self, may_send: bool) -> Result<Step<'a>, Failure> {
        let link = self.link;
        let has_expressions = may_send && !self.target.connector.mapping.is_empty();
        let mut step = || link.update(|session| self.step(session, may_send));
        let mut step = if has_expressions { link.account().in_turn(step).await } else { step() }?;
        // After a failure, a new connection alone does not show that the target works.
        if step.is_working || !link.has_backlog() {
            link.set_state(State::Connected);
        }
        if !step.requests.is_empty() {
            let requests = std::mem::take(&mut step.requests);
            self.target.timed(self.sink.submit(requests, &mut self.replies)).await?;
        }
        if step.encoded_bytes > 0 {
            self.pacer.spend(step.encoded_bytes).await;
        }
        Ok(step)
    }

    /// Waits for a reply, a change of the session or `wake_at`.
    async fn wait(&mut self, wake_at: Option<Mono>) {
        let wait = wake_at.map(|at| Duration::from_micros(at.micros_since(self.link.now())));
        tokio::select! {
            biased;
            Some(first) = self.replies.next() => self.completed.extend(first),
            _ = self.changes.changed() => {}
            () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {}
        }
    }

    fn collect_replies(&mut self) {
        while let Some(Some(more)) = self.replies.next().now_or_never() {
            self.completed.extend(more);
        }
    }
}

/// Sends messages until a request has failed and the others have ended.
pub(super) async fn run(
    sink: &impl Sink,
    link: &Link,
    target: &Target,
    records: &mut Records,
) -> Result<!, Failure> {
    let mut exchange = Exchange::new(sink, link, target, records);
    link.update(|session| session.dispatcher().connected(sink.channel()));
    link.target_connected();
    loop {
        let step = exchange.advance(true).await?;
        if step.encoded_bytes < ENCODE_BYTES {
            exchange.wait(step.wake_at).await;
        }
        exchange.collect_replies();
    }
}

/// Sends the requests that may start now, and returns when they have ended. The result tells whether there was anything to
/// do. The dispatcher must be connected.
pub(super) async fn send_round(
    sink: &impl Sink,
    link: &Link,
    target: &Target,
    records: &mut Records,
) -> Result<bool, Failure> {
    let mut exchange = Exchange::new(sink, link, target, records);
    let mut step = exchange.advance(true).await?;
    let has_worked = step.in_flight > 0 || step.encoded_bytes > 0;
    while step.in_flight > 0 {
        exchange.wait(step.wake_at).await;
        exchange.collect_replies();
        step = exchange.advance(false).await?;
    }
    Ok(has_worked)
}
