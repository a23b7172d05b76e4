//! Decides which of a connector's pending messages to send, and what each reply means for them. All connector types use it.
//!
//! - Every request has a deadline.
//! - After a failure, nothing is sent until all requests have ended. Only the failed messages are then sent again.
//! - Batch size and concurrency shrink after a failure and grow with each success (`pace.rs`).
//! - A message that keeps failing moves to a side queue with the rest of its key, if the connector has one (`holds.rs`).
//! - Messages are given up only while the target takes others (`rejections.rs`, `evidence.rs`).
//! - A run of bad messages is tried once without pauses, however long it is, to find one that the target takes (`sweep.rs`).
//! - The last copies of the messages with one key are in order (`queue.rs`).

mod evidence;
mod holds;
mod interface;
mod isolation;
mod pace;
mod queue;
mod rejections;
mod sweep;

pub use interface::{
    Channel, DeliveryBug, Item, Message, Outcome, Policy, RejectionCause, Reply, Request, RequestId,
};
pub(super) use sweep::Search;

use crate::time::Mono;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use pace::{Backoff, Rate, Window};
use queue::Queue;
use smallvec::SmallVec;

/// Kafka's default limit is 1 MiB per batch, and many HTTP servers have the same.
const MAX_BATCH_BYTES: usize = 512 << 10;
/// A retry that travels alone has time to cross a link of this many bytes per second, so that a slow link is not taken for
/// a bad message.
const SLOWEST_BYTES_PER_SECOND: u64 = 4 << 10;
const TIMED_OUT: &str = "timed out";

/// A request that awaits its reply.
#[derive(Debug)]
struct Flight {
    lane: usize,
    seqs: SmallVec<u64, 1>,
    sent_at: Mono,
    timeout_ms: u64,
    /// No other request may be sent until it has ended.
    is_exclusive: bool,
    is_witness: bool,
}

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Replied,
    /// It has timed out or lost its connection.
    Broken,
}

/// The delivery state of one connector. It outlives the connections to the target.
#[derive(Debug, Default)]
pub struct Dispatcher {
    policy: Policy,
    /// `None` without a connection.
    channel: Option<Channel>,
    queue: Queue,
    flights: BTreeMap<RequestId, Flight>,
    busy_lanes: Vec<bool>,
    last_request: RequestId,
    /// The oldest request's time runs from here, if that is after it was sent.
    progress_at: Mono,
    window: Window,
    rate: Rate,
    backoff: Backoff,
    isolation: isolation::Isolation,
    rejections: rejections::Rejections,
    sweep: sweep::Sweep,
    holds: holds::Holds,
    /// Messages have to be sent again, and other requests have yet to end.
    is_draining: bool,
    /// Nothing is sent before this.
    resume_at: Mono,
    /// The reason of the latest failure, until it is taken.
    failure: Option<String>,
    /// The failures since the last success. Those of concurrent requests count once.
    failures: u32,
    /// A request has failed since [`Dispatcher::take_pause`].
    has_pause: bool,
    accepted: u64,
}

impl Dispatcher {
    /// Replaces the default policy.
    pub const fn set_policy(&mut self, policy: Policy) {
        self.policy = policy;
    }

    /// The current policy.
    #[must_use]
    pub const fn policy(&self) -> &Policy {
        &self.policy
    }

    /// The factor by which the session's window should grow.
    pub(super) const fn window_scale(&self) -> u16 {
        self.window.scale()
    }

    /// The number of messages that have been pushed and not popped.
    #[must_use]
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// Whether it holds no message.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn shrink(&mut self) {
        self.queue.shrink();
        // A map that has become empty keeps its last node.
        if self.flights.is_empty() {
            self.flights = BTreeMap::new();
        }
    }

    /// Adds the session's next pending message. One with an `outcome` is not sent.
    pub fn push(&mut self, message: Message, outcome: Option<Outcome>) {
        let seq = self.queue.end();
        let is_useless = self.queue.is_preview(seq) && !message.is_acknowledged;
        let outcome = if is_useless { Some(Outcome::Skipped) } else { outcome };
        if self.queue.push(message, outcome, self.holds.held_slot(message.key)) {
            self.isolation.untried_arrived();
        }
        self.recall_preview(seq);
    }

    pub(super) fn front_outcome(&self) -> Option<&Outcome> {
        self.queue.front_outcome()
    }

    /// Removes the oldest message. A request that holds it is forgotten.
    pub(super) fn pop(&mut self) {
        if let Some((key, outcome)) = self.queue.front_key().zip(self.queue.front_outcome()) {
            self.holds.finished(key, outcome);
        } else if self.queue.front_slot().is_none() {
            self.abandon_flights();
        }
        self.queue.pop();
        self.isolation.end_trial();
    }

    /// Forgets all but the oldest `len` messages until they are pushed again.
    pub(super) fn truncate(&mut self, len: usize) {
        if len < self.len() {
            self.abandon_flights();
            self.queue.truncate(len);
        }
    }

    /// Ends the message at `index` without sending it again. No request may be in flight. Returns its slot if it was to be set
    /// aside.
    pub(super) fn erase(&mut self, index: usize) -> Option<u32> {
        debug_assert!(self.flights.is_empty());
        self.queue.erase(index)
    }

    /// The target's reason for refusing a message can quote it.
    pub(super) fn forget_returned_reasons(&mut self) {
        self.queue.retry_returned();
    }

    /// Starts to send over a new connection. The caller has already waited for [`Dispatcher::take_pause`].
    pub fn connected(&mut self, channel: Channel) {
        self.abandon_flights();
        let lanes = if let Channel::Lanes { count, .. } = channel { count } else { 0 };
        self.busy_lanes = alloc::vec![false; lanes];
        self.holds.connected(channel);
        self.channel = Some(channel);
        self.resume_at = Mono(0);
    }

    /// Ends the connection for a cause that has nothing to do with its messages.
    pub fn disconnected(&mut self) {
        self.abandon_flights();
        self.channel = None;
    }

    /// The target has ended the connection. If only one request was outstanding, `reply` is its reply.
    pub fn connection_lost(&mut self, now: Mono, reply: Reply) {
        let mut acknowledged = self.flights.iter().filter(|(_, flight)| self.awaits_acknowledgement(flight));
        match (acknowledged.next().map(|(id, _)| *id), acknowledged.next().is_some()) {
            (Some(only), false) => self.end_request(now, only, reply, Ending::Broken),
            (Some(_), true) if !self.is_draining => {
                self.window.collapse(&self.policy);
                self.isolation.other_failure();
                self.begin_failure(now, 0);
            }
            (Some(_) | None, _) => {}
        }
        self.disconnected();
    }

    fn awaits_acknowledgement(&self, flight: &Flight) -> bool {
        flight.seqs.iter().any(|seq| self.queue.entry(*seq).message.is_acknowledged)
    }

    fn abandon_flights(&mut self) {
        for flight in core::mem::take(&mut self.flights).into_values() {
            flight.seqs.iter().for_each(|seq| _ = self.queue.unsend(*seq));
        }
        self.busy_lanes.fill(false);
    }

    /// The next request, if one may be sent now. Each must get a [`Dispatcher::reply`] unless the connection ends.
    pub fn next_request(&mut self, now: Mono) -> Option<Request> {
        let channel = self.channel?;
        self.is_draining &= !self.flights.is_empty();
        let (batch, concurrency) = self.window.limits(channel);
        let is_exclusive = self.flights.first_key_value().is_some_and(|(_, flight)| flight.is_exclusive);
        if self.is_draining || is_exclusive || self.flights.len() >= concurrency || now < self.resume_at {
            return None;
        }
        // A batch that is refused shows nothing about its messages.
        let batch = if self.rejections.is_outage() { 1 } else { batch };
        let allowance = self.rate.allowance(now, self.policy.rate).min(batch);
        if allowance == 0 {
            return None;
        }
        let Some(first) = self.first_sendable(now, channel) else {
            let delivered = self.review_rejections(now)?;
            return Some(self.start(now, [delivered].into(), channel, (true, false)));
        };
        if !self.must_travel_alone(first) {
            let seqs = self.batch_from(first, allowance, channel, now);
            return Some(self.start(now, seqs, channel, (false, false)));
        }
        if !self.flights.is_empty() {
            return None;
        }
        let seq = self.suspect_or_witness(now, first, channel)?;
        Some(self.start(now, [seq].into(), channel, (true, seq != first)))
    }

    /// The oldest waiting message whose lane is idle.
    fn first_sendable(&mut self, now: Mono, channel: Channel) -> Option<u64> {
        let mut seq = self.queue.first_waiting()?;
        loop {
            let is_idle = |key| !self.busy_lanes.get(channel.lane_of(key)).is_some_and(|is_busy| *is_busy);
            seq = self.queue.next_waiting(seq, is_idle)?;
            if !self.queue.expire(seq, now) && !self.skip_in_sweep(now, seq) {
                return Some(seq);
            }
        }
    }

    fn must_travel_alone(&self, seq: u64) -> bool {
        let entry = self.queue.entry(seq);
        entry.is_retry() && (entry.failures() > 0 || self.queue.is_overtaken(seq))
    }

    /// `first` and the next messages of its lane.
    fn batch_from(&mut self, first: u64, most: usize, channel: Channel, now: Mono) -> SmallVec<u64, 1> {
        let Message { key, mut bytes, .. } = self.queue.entry(first).message;
        let mut seqs = SmallVec::from([first]);
        let mut last = first;
        while seqs.len() < most
            && let Some(seq) =
                self.queue.next_waiting(last + 1, |other| channel.lane_of(other) == channel.lane_of(key))
        {
            last = seq;
            if self.queue.expire(seq, now) {
                continue;
            }
            bytes += self.queue.entry(seq).message.bytes;
            if bytes > MAX_BATCH_BYTES || self.must_travel_alone(seq) {
                break;
            }
            seqs.push(seq);
        }
        seqs
    }

    fn start(
        &mut self,
        now: Mono,
        seqs: SmallVec<u64, 1>,
        channel: Channel,
        (is_exclusive, is_witness): (bool, bool),
    ) -> Request {
        let Message { key, bytes, .. } = self.queue.entry(seqs[0]).message;
        let transfer_ms = if is_exclusive { bytes as u64 * 1000 / SLOWEST_BYTES_PER_SECOND } else { 0 };
        let lane = channel.lane_of(key);
        let timeout_ms = self.policy.timeout_ms + transfer_ms;
        let items = seqs.iter().map(|seq| self.queue.send(*seq)).collect();
        self.rate.spend(seqs.len(), self.policy.rate);
        self.set_busy(lane, true);
        self.last_request.0 += 1;
        let flight = Flight { lane, seqs, sent_at: now, timeout_ms, is_exclusive, is_witness };
        self.flights.insert(self.last_request, flight);
        Request { id: self.last_request, lane, items }
    }

    fn set_busy(&mut self, lane: usize, is_busy: bool) {
        if let Some(slot) = self.busy_lanes.get_mut(lane) {
            *slot = is_busy;
        }
    }

    /// Ends a request. A reply to one that has already ended is ignored.
    pub fn reply(&mut self, now: Mono, request: RequestId, reply: Reply) {
        self.end_request(now, request, reply, Ending::Replied);
    }

    fn end_request(&mut self, now: Mono, request: RequestId, reply: Reply, ending: Ending) {
        let is_oldest = self.oldest_request() == Some(request);
        let (Some(channel), Some(mut flight)) = (self.channel, self.flights.remove(&request)) else { return };
        self.set_busy(flight.lane, false);
        if is_oldest && matches!(channel, Channel::Pipeline { .. }) {
            self.progress_at = now;
        }
        let first = flight.seqs[0];
        let is_alone = flight.seqs.len() == 1;
        match reply {
            Reply::Accepted => self.accept(now, request, &flight, None, channel),
            Reply::Stored(position) => self.accept(now, request, &flight, Some(position), channel),
            Reply::Partial { rejected, reason }
                if (0..flight.seqs.len()).any(|index| !rejected.contains(&index)) =>
            {
                for (index, seq) in core::mem::take(&mut flight.seqs).into_iter().enumerate() {
                    if rejected.contains(&index) {
                        self.queue.reject(seq, reason.clone());
                    } else {
                        flight.seqs.push(seq);
                    }
                }
                self.accept(now, request, &flight, None, channel);
            }
            Reply::Rejected(reason) | Reply::Partial { reason, .. } if is_alone => {
                self.rejected(now, request, first, reason, channel)
            }
            Reply::Unsendable(reason) if is_alone => self.queue.give_up(first, Outcome::unsendable(reason)),
            Reply::Rejected(_) | Reply::Unsendable(_) | Reply::Partial { .. } => {
                flight.seqs.iter().for_each(|seq| _ = self.queue.unsend(*seq));
                self.window.halve_batch(flight.seqs.len());
            }
            Reply::Busy { reason, retry_after_ms } => {
                if !self.is_draining {
                    self.window.overloaded(self.flights.len() + 1);
                }
                self.window.halve_batch(flight.seqs.len());
                self.fail(now, request, &flight, reason, Some(retry_after_ms), channel);
            }
            Reply::Failed(reason)
                if is_alone
                    && !self.queue.is_preview(first)
                    && self.holds.verdict(self.queue.entry(first).message.key) == holds::Verdict::Overdue =>
            {
                self.give_up_singled_out(first, reason + ", while other messages were accepted");
            }
            Reply::Failed(reason) if is_alone && self.is_swept(now, &flight, ending, channel) => {
                self.fail_in_sweep(now, request, first, &reason, ending, channel);
            }
            // One of its messages may be the cause, so the pause starts only when one fails alone.
            Reply::Failed(_) if !is_alone && self.failures == 0 => {
                flight.seqs.iter().for_each(|seq| _ = self.queue.unsend(*seq));
                self.window.collapse(&self.policy);
                self.isolation.other_failure();
                self.is_draining = true;
            }
            Reply::Failed(reason) => {
                self.window.collapse(&self.policy);
                self.fail(now, request, &flight, reason, None, channel);
            }
        }
    }

    fn accept(
        &mut self,
        now: Mono,
        request: RequestId,
        flight: &Flight,
        position: Option<u64>,
        channel: Channel,
    ) {
        for seq in &flight.seqs {
            let message = self.queue.entry(*seq).message;
            self.rejections.forget(message.key);
            if message.is_acknowledged {
                self.accept_in_sweep(now, *seq);
            }
            if let Some(suspicion) = self.queue.deliver(*seq, position) {
                self.isolation.acquit(now, &suspicion);
            }
        }
        let first = flight.seqs[0];
        let key = self.queue.entry(flight.seqs[0]).message.key;
        if position.is_some() {
            // The repeated messages must not start while later ones are in flight.
            self.is_draining |= self.queue.restore_stream_order(first);
        } else if flight.is_exclusive {
            self.queue.repeat_after(first, |later| later.message.key == key);
        }
        self.accepted += flight.seqs.len() as u64;
        if !self.is_draining {
            self.window.accepted(flight.seqs.len(), now.micros_since(flight.sent_at) / 1000, &self.policy);
        }
        if self.awaits_acknowledgement(flight) {
            self.isolation.accepted(channel.domain_of(key), request);
            self.holds.accepted(now);
            self.note_witness(request);
            self.backoff.reset();
            self.failures = 0;
        }
        if flight.is_witness {
            self.resume_at = now.after_millis(self.isolation.first_pause_ms(now, &self.policy));
        }
    }

    /// Starts the pause after a failure, unless a concurrent request has already done so.
    fn begin_failure(&mut self, now: Mono, retry_after_ms: u64) {
        if !core::mem::replace(&mut self.is_draining, true) {
            self.failures = self.failures.saturating_add(1);
            let pause = self.backoff.next_ms(self.isolation.first_pause_ms(now, &self.policy), &self.policy);
            self.resume_at = now.after_millis(pause);
        }
        self.pause(now, retry_after_ms);
        self.has_pause = true;
    }

    /// Sends nothing for this long, because the target has asked for it.
    pub fn pause(&mut self, now: Mono, millis: u64) {
        self.resume_at = self.resume_at.max(now.after_millis(millis));
    }

    /// A pause or the rate forbids any request before this time.
    #[must_use]
    pub fn resumes_at(&self) -> Mono {
        self.resume_at.max(self.rate.due())
    }

    /// The request that has waited longest for its reply.
    #[must_use]
    pub fn oldest_request(&self) -> Option<RequestId> {
        self.flights.first_key_value().map(|(id, _)| *id)
    }

    /// The number of requests that await their reply.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.flights.len()
    }

    /// When the oldest request times out. In a pipeline, its time starts at the reply to the previous one.
    #[must_use]
    pub fn deadline(&self) -> Option<Mono> {
        let (_, flight) = self.flights.first_key_value()?;
        let has_deadline = !self.policy.has_bug(DeliveryBug::NoDeadline);
        has_deadline.then(|| flight.sent_at.max(self.progress_at).after_millis(flight.timeout_ms))
    }

    /// When a retry that travels alone has had time to cross the slowest link. The target may be silent until then.
    #[must_use]
    pub fn transfer_ends(&self) -> Option<Mono> {
        let (_, flight) = self.flights.first_key_value().filter(|(_, flight)| flight.is_exclusive)?;
        Some(flight.sent_at.after_millis(flight.timeout_ms))
    }

    /// Restarts the oldest request's time at `since`, because the target could not have replied earlier.
    pub fn extend(&mut self, since: Mono) {
        self.progress_at = self.progress_at.max(since);
    }

    /// Fails the oldest request if its deadline has passed, and returns whether it has. Its connection must not be used for
    /// another request.
    pub fn time_out(&mut self, now: Mono) -> bool {
        let Some(request) = self.oldest_request() else { return false };
        if self.deadline().is_none_or(|at| now < at) {
            return false;
        }
        if !self.is_draining {
            self.window.overloaded(self.flights.len());
        }
        self.end_request(now, request, Reply::Failed(TIMED_OUT.into()), Ending::Broken);
        self.failure = Some(TIMED_OUT.into());
        self.is_draining = true;
        true
    }

    /// When to call [`Dispatcher::time_out`] and [`Dispatcher::next_request`] again if nothing else happens.
    #[must_use]
    pub fn wake_at(&self, now: Mono) -> Option<Mono> {
        let gate = Some(self.resumes_at()).filter(|at| *at > now && !self.is_empty());
        let reviews = self.rejections.review_at().into_iter().chain(self.sweep.deadline());
        gate.into_iter().chain(reviews.filter(|at| *at > now)).chain(self.deadline()).min()
    }

    /// The reason of the latest failure, once all requests have ended.
    pub fn take_failure(&mut self) -> Option<String> {
        self.failure.take_if(|_| self.flights.is_empty())
    }

    /// The failures since the target last accepted a message.
    #[must_use]
    pub const fn failures(&self) -> u32 {
        self.failures
    }

    /// The milliseconds to wait before connecting again; `None` if no request has failed since the last call.
    pub fn take_pause(&mut self, now: Mono) -> Option<u64> {
        core::mem::take(&mut self.has_pause).then(|| self.resume_at.micros_since(now) / 1000)
    }

    /// The number of messages that the target has accepted, including repeated ones.
    #[must_use]
    pub const fn accepted(&self) -> u64 {
        self.accepted
    }
}
