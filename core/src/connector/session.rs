//! A connector's MQTT session with its own broker.

mod dead_letters;
mod delivery;
mod envelope;
mod erasures;
mod flow;
mod previews;
mod rejected;
mod routes;
mod side_queue;
mod subscriptions;

pub use dead_letters::Room;
pub use delivery::{Delivery, Prepared, WaitingSince};
pub use envelope::DeadLetter;
pub use flow::Incoming;

use delivery::decode;

use crate::codec::{
    self, AckKind, Connect, Packet, Property, Props, PropsBuf, Publish, Reason, SubOptions, Version,
};
use crate::conn::flow_control::PreviewMark;
use crate::connector::dispatch::{Dispatcher, Outcome, RejectionCause};
use crate::connector::next_id;
use crate::message::QoS;
use crate::settings::Settings;
use crate::shard::publish_checks::check_publish;
use crate::time::Mono;
use crate::topic;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::BytesMut;
use core::fmt;

/// The session outlives a broker that is down for this long.
const EXPIRY_SECS: u32 = 30 * 24 * 3600;
const PING_INTERVAL_MS: u64 = 20_000;
/// Reading pauses at this many bytes of unconfirmed messages.
const MAX_PENDING_BYTES: usize = 8 << 20;
/// Reading pauses at this many messages beyond the window, which bounds only QoS 1.
const MAX_PENDING_QOS_0: usize = 1000;
/// Publishing pauses at this many unwritten bytes or unacknowledged messages.
const MAX_OUTPUT_BYTES: usize = 256 << 10;
const MAX_UNACKNOWLEDGED: usize = 30_000;
/// Subscription changes use this packet ID and publishes never do.
const SUBSCRIPTION_ID: u16 = u16::MAX;

/// The settings of a [`Session`].
#[derive(Clone, Debug)]
pub struct SessionOptions {
    /// The most QoS 1 messages that await the target's acknowledgement.
    pub window: u16,
    /// Receives the messages that the target rejects.
    pub dead_letter_topic: Option<String>,
    /// The broker's settings, so that a message that would close the connection is dropped instead.
    pub broker: Arc<Settings>,
}

/// Why the connection cannot be used any more. A new one resumes the session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionError {
    /// CONNACK or DISCONNECT had this reason.
    Closed(Reason),
    /// The broker refused this filter.
    Filter(String, Reason),
    /// A dead letter was not stored.
    DeadLetter(Reason),
    /// The broker sent an unexpected packet.
    Protocol,
}

impl fmt::Display for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SessionError::Closed(reason) => write!(f, "this broker closed the connector's session: {reason}"),
            SessionError::Filter(filter, reason) => {
                write!(f, "this broker refused the filter {filter}: {reason}")
            }
            SessionError::DeadLetter(reason) => write!(f, "a dead letter was not stored: {reason}"),
            SessionError::Protocol => f.write_str("unexpected packet in the connector's session"),
        }
    }
}

/// Message counts since the last [`Session::take_counts`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Acknowledged by the target.
    pub delivered: u64,
    /// Received from the target and stored.
    pub received: u64,
    /// Rejected and stored as dead letters.
    pub dead_lettered: u64,
    /// Rejected by either side, or expired.
    pub dropped: u64,
    /// That of the latest rejected message among these.
    pub rejection_cause: Option<RejectionCause>,
}

/// The outcome of [`Session::publish`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Inbound {
    /// The message with this tag was stored or dropped, so the target may forget it.
    Done(u32),
    /// The broker cannot store it now, so the target must send it again.
    Failed(Reason),
}

/// Why a PUBACK is awaited.
#[derive(Clone, Copy, Debug)]
enum Awaited {
    Inbound(u32),
    /// An inbound message that was dropped without being sent. It keeps its place among the outcomes.
    Dropped(u32),
    /// With the number of the rejection.
    DeadLetter(u64),
    /// With the packet ID of the delivery that goes to the side queue.
    SetAside(u16),
    Nothing,
}

/// Whether a remote broker has this broker's retained messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Retained {
    Sent,
    /// They have just been requested, and no message has been finished since [`Session::finished`] had this value.
    Requested(u64),
    Lost,
}

/// Whether sending the same message again cannot succeed.
fn is_permanent(reason: Reason) -> bool {
    matches!(reason, Reason::NOT_AUTHORIZED | Reason::TOPIC_NAME_INVALID | Reason::PAYLOAD_FORMAT_INVALID)
}

/// QoS 1 even for QoS 0 routes, so that their QoS 1 messages survive an outage.
const fn subscription_options(retain_handling: u8) -> SubOptions {
    SubOptions { qos: QoS::AtLeastOnce, no_local: true, retain_as_published: true, retain_handling }
}

/// The properties that travel with a message.
pub(super) fn forwarded(props: Props<'_>, expiry: Option<u32>) -> PropsBuf {
    let travels = |property: &Property<'_>| {
        !matches!(
            property,
            Property::SubscriptionId(_) | Property::TopicAlias(_) | Property::MessageExpiry(_)
        )
    };
    let mut out = PropsBuf::new();
    for property in props.iter().filter(travels).chain(expiry.map(Property::MessageExpiry)) {
        // Each was decoded from a packet, so it fits into one.
        out.push(&property).unwrap_or_default();
    }
    out
}

/// One connection of a connector to its own broker.
#[derive(Debug)]
pub struct Session {
    options: SessionOptions,
    connected: bool,
    /// From CONNACK.
    max_packet: u32,
    retain_available: bool,
    max_qos: QoS,
    /// The filters of the subscription changes that are not acknowledged. Only one request is outstanding.
    changes: VecDeque<(String, Option<SubOptions>)>,
    output: Vec<u8>,
    pending: VecDeque<Delivery>,
    pending_bytes: usize,
    awaited: VecDeque<Awaited>,
    outcomes: VecDeque<Inbound>,
    last_id: u16,
    ping_at: Mono,
    counts: Counts,
    filtered: u64,
    /// A bridge sends only the messages that [`Session::prepare`] has seen.
    needs_preparation: bool,
    warning: Option<String>,
    flow: flow::Flow,
    dispatcher: Dispatcher,
    retained: Retained,
    dead_letters: dead_letters::DeadLetters,
    rejected: rejected::Rejected,
    side: side_queue::SideQueue,
    previews: previews::Previews,
    erasures: erasures::Erasures,
    /// See [`Session::take_news`].
    has_news: bool,
}

impl Session {
    /// A connection whose CONNECT is [`Session::connect_packet`].
    #[must_use]
    pub fn new(options: SessionOptions, now: Mono) -> Session {
        Session {
            options,
            connected: false,
            max_packet: u32::MAX,
            retain_available: true,
            max_qos: QoS::AtLeastOnce,
            changes: VecDeque::new(),
            output: Vec::new(),
            pending: VecDeque::new(),
            pending_bytes: 0,
            awaited: VecDeque::new(),
            outcomes: VecDeque::new(),
            last_id: 0,
            ping_at: now.after_millis(PING_INTERVAL_MS),
            counts: Counts::default(),
            filtered: 0,
            needs_preparation: false,
            warning: None,
            flow: flow::Flow::default(),
            dispatcher: Dispatcher::default(),
            retained: Retained::Sent,
            dead_letters: dead_letters::DeadLetters::default(),
            rejected: rejected::Rejected::default(),
            side: side_queue::SideQueue::default(),
            previews: previews::Previews::default(),
            erasures: erasures::Erasures::default(),
            has_news: false,
        }
    }

    /// The CONNECT that resumes the session. With `discard`, it ends the session instead.
    #[must_use]
    pub fn connect_packet(client_id: &str, window: u16, discard: bool) -> Vec<u8> {
        Session::connect_with(client_id, window, discard, PropsBuf::new())
    }

    fn connect_with(client_id: &str, window: u16, discard: bool, mut props: PropsBuf) -> Vec<u8> {
        props.push(&Property::SessionExpiry(if discard { 0 } else { EXPIRY_SECS })).unwrap_or_default();
        props.push(&Property::ReceiveMaximum(window.max(1))).unwrap_or_default();
        let connect = Connect {
            version: Version::V5,
            bridge: false,
            clean_start: discard,
            keep_alive: 0,
            props: props.as_props(),
            client_id,
            will: None,
            username: None,
            password: None,
        };
        let mut packet = Vec::new();
        Packet::Connect(connect).encode(Version::V5, &mut packet).unwrap_or_default();
        packet
    }

    /// Whether CONNACK has arrived and all subscription changes are stored.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.connected && self.changes.is_empty()
    }

    /// Whether the caller should read from the broker. While it does not, the backlog stays in the log.
    #[must_use]
    pub fn wants_input(&self) -> bool {
        self.pending_bytes < MAX_PENDING_BYTES
            && self.received_len() < usize::from(self.window()) + MAX_PENDING_QOS_0
    }

    /// Consumes the complete packets at the start of `input`.
    ///
    /// # Errors
    /// The connection cannot be used any more.
    pub fn receive(&mut self, now: Mono, input: &mut BytesMut) -> Result<(), SessionError> {
        while self.admits(input)
            && let Some(frame) = codec::cut(input, u32::MAX).map_err(|_| SessionError::Protocol)?
        {
            let packet = input.split_to(frame.total).freeze();
            match decode(&packet).ok_or(SessionError::Protocol)? {
                Packet::Publish(publish) => {
                    let delivery = Delivery::new(self.detached_if_paused(packet.clone()), &publish, now);
                    let is_returned = self.dead_letters.is_retry_topic(publish.topic);
                    let delivery =
                        is_returned.then(|| envelope::unwrapped(&delivery)).flatten().unwrap_or(delivery);
                    let delivery = self.erasures.applied_to(delivery);
                    if self.previews.is_receiving() {
                        self.previews.add(delivery);
                    } else {
                        self.replace_preview(&delivery);
                        self.pending_bytes += delivery.size();
                        self.pending.push_back(delivery);
                    }
                }
                Packet::PubAck(ack) => self.acknowledged(ack.reason)?,
                Packet::ConnAck(ack) if ack.code.is_error() => return Err(SessionError::Closed(ack.code)),
                Packet::ConnAck(ack) => {
                    self.connected = true;
                    self.max_packet = ack.props.maximum_packet_size().unwrap_or(u32::MAX);
                    self.retain_available = ack.props.retain_available().unwrap_or(true);
                    if ack.props.maximum_qos() == Some(0) {
                        self.max_qos = QoS::AtMostOnce;
                    }
                }
                Packet::SubAck(ack) | Packet::UnsubAck(ack) => self.changes_acknowledged(now, ack.codes)?,
                Packet::Disconnect(packet) => return Err(SessionError::Closed(packet.reason)),
                Packet::Auth(auth) => match PreviewMark::decode(&auth) {
                    Some(mark) => self.preview_marked(mark)?,
                    None => self.pause_confirmed()?,
                },
                Packet::PingResp => self.erasures.ping_answered(),
                _ => return Err(SessionError::Protocol),
            }
        }
        Ok(())
    }

    /// Handles a PUBACK. It belongs to the oldest awaited publish, because the broker acknowledges in order.
    fn acknowledged(&mut self, reason: Reason) -> Result<(), SessionError> {
        match self.awaited.pop_front().ok_or(SessionError::Protocol)? {
            Awaited::Inbound(_) if reason.is_error() && !is_permanent(reason) => {
                self.outcomes.push_back(Inbound::Failed(reason));
            }
            Awaited::Inbound(tag) => {
                self.outcomes.push_back(Inbound::Done(tag));
                if reason.is_error() {
                    self.count_drop(format!("this broker refused a message: {reason}"));
                } else {
                    self.counts.received += 1;
                }
            }
            Awaited::DeadLetter(number) => self.dead_letter_acknowledged(number, reason)?,
            Awaited::SetAside(packet_id) => self.aside_acknowledged(packet_id, reason)?,
            Awaited::Dropped(_) | Awaited::Nothing => {}
        }
        self.release_dropped();
        Ok(())
    }

    fn release_dropped(&mut self) {
        while let Some(Awaited::Dropped(tag)) = self.awaited.front() {
            self.outcomes.push_back(Inbound::Done(*tag));
            self.awaited.pop_front();
        }
    }

    fn count_drop(&mut self, why: String) {
        self.counts.dropped += 1;
        self.warning = Some(why);
    }

    fn acknowledge(&mut self, packet_id: u16) {
        if packet_id != 0 {
            codec::put_ack(AckKind::PubAck, packet_id, Reason::SUCCESS, Version::V5, &mut self.output);
        }
    }

    /// The bytes to write to the broker.
    pub fn take_output(&mut self, now: Mono) -> Vec<u8> {
        self.dead_letters.tick(now);
        self.grow_window();
        if now >= self.ping_at {
            self.ping_at = now.after_millis(PING_INTERVAL_MS);
            self.ping();
        }
        core::mem::take(&mut self.output)
    }

    /// The messages that the target has yet to acknowledge, oldest first.
    #[must_use]
    pub const fn pending(&self) -> &VecDeque<Delivery> {
        &self.pending
    }

    /// Decides which pending messages to send.
    pub const fn dispatcher(&mut self) -> &mut Dispatcher {
        &mut self.dispatcher
    }

    /// The dispatcher with the pending messages. Those from index [`Dispatcher::len`] on have yet to be pushed.
    pub const fn dispatch(&mut self) -> (&mut Dispatcher, &VecDeque<Delivery>) {
        (&mut self.dispatcher, &self.pending)
    }

    /// Makes a bridge wait for [`Session::prepare`] before it sends a message.
    pub const fn require_preparation(&mut self) {
        self.needs_preparation = true;
    }

    pub(super) const fn needs_preparation(&self) -> bool {
        self.needs_preparation
    }

    /// Whether a pending message has not reached the dispatcher.
    #[must_use]
    pub fn has_new_messages(&self) -> bool {
        self.pending.len() > self.dispatcher.len()
    }

    /// Shows new messages to `decide` until it returns `None`, or the payloads that it has returned for pending messages
    /// exceed `max_bytes`.
    pub fn prepare(&mut self, max_bytes: usize, mut decide: impl FnMut(&Delivery) -> Option<Prepared>) {
        let size = |delivery: &Delivery| delivery.new_payload().map_or(0, <[u8]>::len);
        let mut bytes = 0;
        for delivery in &mut self.pending {
            if delivery.prepared().is_none() {
                let Some(prepared) = (bytes <= max_bytes).then(|| decide(delivery)).flatten() else { return };
                delivery.set_prepared(prepared);
            }
            bytes += size(delivery);
        }
    }

    /// Resets the count of messages that ended as [`Outcome::Filtered`], and returns it.
    pub const fn take_filtered(&mut self) -> u64 {
        core::mem::replace(&mut self.filtered, 0)
    }

    /// Finishes the oldest pending messages for which the dispatcher has an outcome.
    pub fn settle(&mut self) {
        self.retry_dead_letters();
        self.finish_oldest();
        self.follow_search();
    }

    fn finish_oldest(&mut self) {
        while self.received_len() > 0 && self.rejected.blocking().is_none() {
            if self.set_front_aside() {
                continue;
            }
            let Some(outcome) = self.dispatcher.front_outcome() else { return };
            match outcome {
                Outcome::Delivered => self.confirm(),
                Outcome::Rejected(cause, why) => {
                    let (cause, why) = (*cause, why.clone());
                    if self.rejected.is_full() || !self.can_reject() {
                        return;
                    }
                    self.reject(cause, why);
                }
                Outcome::Expired => self.expire(),
                Outcome::Skipped if self.pending.front().is_some_and(Delivery::is_erased) => {
                    self.skip_erased()
                }
                Outcome::Skipped => self.skip(),
                Outcome::Filtered => {
                    self.filtered += 1;
                    self.skip();
                }
            }
        }
    }

    /// Since when the first message has waited that is pending, or whose dead letter was refused.
    #[must_use]
    pub fn oldest(&self) -> Option<WaitingSince> {
        self.rejected.blocking().or(self.pending.front()).map(Delivery::waiting_since)
    }

    fn pop(&mut self) -> Option<Delivery> {
        self.dispatcher.pop();
        let delivery = self.pending.pop_front()?;
        self.pending_bytes -= delivery.size();
        self.flow.count_finished();
        self.side.note_finished(&delivery);
        Some(delivery)
    }

    /// The target has acknowledged the oldest pending message.
    pub fn confirm(&mut self) {
        self.counts.delivered += u64::from(!self.pending.is_empty());
        self.skip();
    }

    /// The oldest pending message is not meant for the target.
    pub fn skip(&mut self) {
        if let Some(delivery) = self.pop() {
            self.acknowledge(delivery.packet_id());
        }
    }

    /// The oldest pending message expired before it could be sent.
    pub fn expire(&mut self) {
        self.counts.dropped += 1;
        self.skip();
    }

    /// The properties and payload of a packet for a connector that stay with the message when it is published again.
    #[must_use]
    pub fn travelling_parts<'a>(publish: &Publish<'a>) -> (PropsBuf, &'a [u8]) {
        let (_, has_origin) = crate::conn::message_id::decode(publish.props.subscription_ids());
        (
            forwarded(publish.props, None),
            if has_origin { crate::origin::split(publish.payload).1 } else { publish.payload },
        )
    }

    /// Whether there is room for [`Session::publish`].
    #[must_use]
    pub fn can_publish(&self) -> bool {
        self.output.len() + self.flow.unwritten() < MAX_OUTPUT_BYTES
            && self.awaited.len() < MAX_UNACKNOWLEDGED
    }

    /// Publishes a message from the target. Unless it has QoS 0, [`Session::take_outcome`] returns `tag` later.
    pub fn publish(&mut self, publish: Publish<'_>, tag: u32) {
        let props = forwarded(publish.props, publish.props.message_expiry());
        let qos = publish.qos.min(QoS::AtLeastOnce);
        if publish.topic.starts_with(crate::identity::RESERVED_PREFIX) {
            return self.drop_inbound(
                qos,
                tag,
                "a message for a topic of the connectors' own queues was dropped",
            );
        }
        match self.send(Publish { props: props.as_props(), ..publish }, qos, Awaited::Inbound(tag)) {
            Ok(()) => self.counts.received += u64::from(qos == QoS::AtMostOnce),
            Err(why) => {
                self.drop_inbound(qos, tag, &format!("a message for {} was dropped: {why}", publish.topic))
            }
        }
    }

    /// Counts a message from the target that cannot be published. Its outcome is reported like any other.
    pub fn drop_inbound(&mut self, qos: QoS, tag: u32, why: &str) {
        self.count_drop(why.into());
        self.skip_inbound(qos, tag);
    }

    /// Like [`Session::drop_inbound`], for a message that this broker already has.
    pub(super) fn filter_inbound(&mut self, qos: QoS, tag: u32) {
        self.filtered += 1;
        self.skip_inbound(qos, tag);
    }

    fn skip_inbound(&mut self, qos: QoS, tag: u32) {
        if qos > QoS::AtMostOnce {
            self.awaited.push_back(Awaited::Dropped(tag));
            self.release_dropped();
        }
    }

    /// Publishes the retained state of the connection to the target: `1` or `0`.
    pub fn publish_state(&mut self, topic: &str, connected: bool) {
        let state = state_message(topic, connected);
        if let Err(why) = self.send(state, QoS::AtLeastOnce, Awaited::Nothing) {
            self.warn(format!("cannot publish the state on {topic}: {why}"));
        }
    }

    fn send(&mut self, publish: Publish<'_>, qos: QoS, awaited: Awaited) -> Result<(), &'static str> {
        if qos > self.max_qos {
            return Err("the tenant's QoS limit is 0");
        }
        let packet_id =
            if qos == QoS::AtMostOnce { 0 } else { next_id(self.last_id % (SUBSCRIPTION_ID - 1)) };
        let retain = publish.retain && self.retain_available;
        let publish = Publish { dup: false, qos, packet_id, retain, ..publish };
        topic::check_name(publish.topic, &self.options.broker.topic_limits).map_err(|error| error.why())?;
        check_publish(&self.options.broker, &publish, publish.topic, true)
            .map_err(|violation| violation.why)?;
        let packet = Packet::Publish(publish);
        // A dead letter or a message for the side queue has passed its tenant's limit already.
        let is_copy = publish.topic.starts_with(crate::identity::RESERVED_PREFIX);
        let max_packet =
            if is_copy { self.max_packet.max(self.options.broker.max_packet) } else { self.max_packet };
        if packet.encoded_len(Version::V5) > max_packet as usize {
            return Err("it exceeds this broker's maximum packet size");
        }
        packet.encode(Version::V5, &mut self.output).map_err(|_| "it cannot be encoded")?;
        if packet_id != 0 {
            self.last_id = packet_id;
            self.awaited.push_back(awaited);
        }
        Ok(())
    }

    /// The next outcome of [`Session::publish`], in the order of the calls.
    pub fn take_outcome(&mut self) -> Option<Inbound> {
        self.outcomes.pop_front()
    }

    /// Discards the outcomes of earlier publishes, because their connection to the target has ended.
    pub fn forget_outcomes(&mut self) {
        self.outcomes.clear();
        self.awaited.retain(|awaited| !matches!(awaited, Awaited::Dropped(_)));
        for awaited in self.awaited.iter_mut().filter(|awaited| matches!(awaited, Awaited::Inbound(_))) {
            *awaited = Awaited::Nothing;
        }
    }

    /// The largest packet that the broker accepts.
    #[must_use]
    pub const fn max_packet(&self) -> u32 {
        self.max_packet
    }

    /// Reports a problem that does not stop the connector.
    pub fn warn(&mut self, warning: String) {
        self.warning = Some(warning);
    }

    /// Resets the counts, and returns them with the latest warning.
    pub fn take_counts(&mut self) -> (Counts, Option<String>) {
        (core::mem::take(&mut self.counts), self.warning.take())
    }
}

/// The retained message that reports whether a connector is connected.
pub(super) fn state_message(topic: &str, connected: bool) -> Publish<'_> {
    Publish {
        dup: false,
        qos: QoS::AtLeastOnce,
        retain: true,
        topic,
        packet_id: 0,
        props: Props::EMPTY,
        payload: if connected { b"1" } else { b"0" },
    }
}
