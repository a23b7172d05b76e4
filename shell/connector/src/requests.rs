//! The loop that all connectors but bridges share. It encodes the session's messages, sends the requests that the
//! [dispatcher](mast_core::connector::dispatch) chooses, and reports their replies.

use super::pacer::Pacer;
use super::read_ahead::ENCODED_COPIES;
use super::record::Record;
use super::resources::FREE_BYTES;
use super::{Failure, Link, State, Target};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use mast_core::connector::Session;
use mast_core::connector::dispatch::{Channel, Item, Message, Reply, RequestId};
use mast_core::time::Mono;
use mast_expression::BYTES_PER_UNIT;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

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
pub(super) struct Request {
    pub id: RequestId,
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
        requests: Vec<Request>,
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

    /// Adds further pending messages to the dispatcher. Returns its work, in bytes.
    fn encode(&mut self, session: &mut Session, sink: &impl Sink, target: &Target) -> usize {
        let max_bytes = max_encoded_bytes(session);
        let ((dispatcher, pending), mut bytes) = (session.dispatch(), 0);
        for delivery in pending.range(dispatcher.len()..) {
            if bytes >= ENCODE_BYTES || self.bytes > max_bytes {
                break;
            }
            let mut work = 0;
            let (record, outcome) = match Record::new(&target.connector, delivery, &mut work) {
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

    fn take_requests(&self, session: &mut Session, now: Mono) -> Vec<Request> {
        let requests = std::iter::from_fn(|| session.dispatcher().next_request(now)).map(|request| {
            let records = request.items.iter().map(|item| (Arc::clone(&self.records[item.index]), *item));
            Request { id: request.id, lane: request.lane, records: records.collect() }
        });
        requests.collect()
    }
}

/// The result of one look at the session.
struct Step {
    requests: Vec<Request>,
    encoded_bytes: usize,
    wake_at: Option<Mono>,
    /// The last request has succeeded.
    is_working: bool,
}

fn step(
    session: &mut Session,
    records: &mut Records,
    (sink, target): (&impl Sink, &Target),
    now: Mono,
) -> Result<Step, Failure> {
    session.dispatcher().pause(now, sink.take_pause().as_millis() as u64);
    let has_timed_out = session.dispatcher().time_out(now);
    if has_timed_out && matches!(sink.channel(), Channel::Pipeline { .. }) {
        session.dispatcher().disconnected();
    }
    session.settle();
    records.follow(session);
    if let Some(failure) = session.dispatcher().take_failure() {
        return Err(Failure::new(failure));
    }
    let encoded_bytes = records.encode(session, sink, target);
    let requests = records.take_requests(session, now);
    session.settle();
    if let Some(failure) = session.dispatcher().take_failure() {
        return Err(Failure::new(failure));
    }
    let dispatcher = session.dispatcher();
    Ok(Step {
        requests,
        encoded_bytes,
        wake_at: dispatcher.wake_at(now),
        is_working: dispatcher.failures() == 0 && !dispatcher.has_unproven_holds(),
    })
}

/// Sends messages until a request has failed and the others have ended.
pub(super) async fn run(
    sink: &impl Sink,
    link: &Link,
    target: &Target,
    records: &mut Records,
) -> Result<Infallible, Failure> {
    let (mut pacer, mut changes, mut replies) = (Pacer::default(), link.changes(), Replies::new());
    let mut answered = Vec::new();
    link.update(|session| session.dispatcher().connected(sink.channel()));
    link.target_connected();
    loop {
        let mut advance = || {
            let now = link.now();
            link.update(|session| {
                answered
                    .drain(..)
                    .for_each(|(request, reply)| session.dispatcher().reply(now, request, reply));
                step(session, records, (sink, target), now)
            })
        };
        let step = if target.connector.mapping.is_empty() {
            advance()
        } else {
            link.account().in_turn(advance).await
        }?;
        // After a failure, a new connection alone does not show that the target works.
        if step.is_working || !link.has_backlog() {
            link.set_state(State::Connected);
        }
        if !step.requests.is_empty() {
            target.timed(sink.submit(step.requests, &mut replies)).await?;
        }
        if step.encoded_bytes > 0 {
            pacer.spend(step.encoded_bytes).await;
        }
        if step.encoded_bytes < ENCODE_BYTES {
            let wait = step.wake_at.map(|at| Duration::from_micros(at.micros_since(link.now())));
            tokio::select! {
                biased;
                Some(first) = replies.next() => answered.extend(first),
                _ = changes.changed() => {}
                () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {}
            }
        }
        while let Some(Some(more)) = replies.next().now_or_never() {
            answered.extend(more);
        }
    }
}
