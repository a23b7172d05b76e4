//! The messages that a bridge sends: it turns the dispatcher's requests into PUBLISH packets, and the remote broker's
//! responses into replies.

use super::{Bridge, BridgeError, Limits, MAX_OUTPUT_BYTES, loops};
use crate::codec::{Packet, Property, PropsBuf, Publish, Reason};
use crate::connector::dispatch::{DeliveryBug, Message, Outcome, Reply, RequestId};
use crate::connector::next_id;
use crate::connector::session::{Delivery, Prepared, Session, forwarded};
use crate::message::QoS;
use crate::time::Mono;
use crate::topic;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::hash::BuildHasher;

/// After this many failures in a row the connection is ended, so that another address gets its chance.
const MAX_FAILURES: u32 = 4;

/// A PINGREQ that was sent after a request. Until it is answered, the request may still be crossing a slow link, or its
/// acknowledgement may be queued after inbound messages.
#[derive(Clone, Copy, Debug)]
struct Probe {
    request: RequestId,
    /// The count of PINGREQ packets that includes it.
    ping: u64,
    sent_at: Mono,
    is_answered: bool,
}

#[derive(Debug, Default)]
pub(super) struct Outbound {
    /// The requests by packet ID.
    awaited: BTreeMap<u16, RequestId>,
    /// The QoS 0 requests in the output, and those in output that has been taken.
    unwritten: Vec<RequestId>,
    written: Vec<RequestId>,
    /// A QoS 0 message may be what makes the remote broker disconnect.
    has_sent_qos0: bool,
    /// The latest message had been sent before.
    last_was_retry: bool,
    probe: Option<Probe>,
    /// The latest error in a PUBACK.
    refusal: Option<Reason>,
}

impl Outbound {
    pub fn output_taken(&mut self) {
        self.written.append(&mut self.unwritten);
    }
}

/// Whether the remote broker blames the message itself.
const fn is_about_the_message(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::MALFORMED_PACKET
            | Reason::TOPIC_NAME_INVALID
            | Reason::PACKET_TOO_LARGE
            | Reason::PAYLOAD_FORMAT_INVALID
            | Reason::RETAIN_NOT_SUPPORTED
    )
}

/// The reply for an error that does not blame the message.
fn failure(reason: Reason, text: String) -> Reply {
    match reason {
        Reason::SERVER_UNAVAILABLE
        | Reason::SERVER_BUSY
        | Reason::SERVER_SHUTTING_DOWN
        | Reason::KEEP_ALIVE_TIMEOUT
        | Reason::SESSION_TAKEN_OVER
        | Reason::RECEIVE_MAXIMUM_EXCEEDED
        | Reason::MESSAGE_RATE_TOO_HIGH
        | Reason::QUOTA_EXCEEDED
        | Reason::ADMINISTRATIVE_ACTION
        | Reason::USE_ANOTHER_SERVER
        | Reason::SERVER_MOVED
        | Reason::CONNECTION_RATE_EXCEEDED
        | Reason::MAXIMUM_CONNECT_TIME => Reply::Busy { reason: text, retry_after_ms: 0 },
        _ => Reply::Failed(text),
    }
}

impl Bridge {
    /// Handles a PUBACK with any reason code, even one that MQTT does not define for it.
    pub(super) fn acknowledged(
        &mut self,
        now: Mono,
        (packet_id, reason): (u16, Reason),
        session: &mut Session,
    ) -> Result<(), BridgeError> {
        let dispatcher = session.dispatcher();
        if reason.is_error()
            && !reason.in_puback()
            && dispatcher.policy().has_bug(DeliveryBug::UnexpectedCodeEndsConnection)
        {
            dispatcher.disconnected();
            return Err(BridgeError::Protocol("unexpected reason code"));
        }
        if self.state_id.take_if(|id| *id == packet_id).is_some() && reason.is_error() {
            session.warn(format!("the remote broker refused the state message: {reason}"));
        } else if let Some(request) = self.outbound.awaited.remove(&packet_id) {
            let reply = if !reason.is_error() {
                Reply::Accepted
            } else if is_about_the_message(reason)
                || matches!(reason, Reason::NOT_AUTHORIZED | Reason::IMPLEMENTATION_SPECIFIC_ERROR)
            {
                Reply::Rejected(reason.to_string())
            } else {
                self.outbound.refusal = Some(reason);
                match failure(reason, BridgeError::RemoteBusy(reason).to_string()) {
                    Reply::Failed(_) if !reason.in_puback() => Reply::Rejected(reason.to_string()),
                    reply => reply,
                }
            };
            dispatcher.reply(now, request, reply);
        }
        Ok(())
    }

    /// Reports that the connection has ended, with the reason in the remote broker's DISCONNECT if there was one.
    pub(super) fn ended(&self, now: Mono, reason: Option<Reason>, text: String, session: &mut Session) {
        let is_certain = self.outbound.last_was_retry && !self.outbound.has_sent_qos0;
        let reply = match reason {
            _ if self.has_own_requests() => Reply::Busy { reason: text, retry_after_ms: 0 },
            Some(reason) if is_about_the_message(reason) && is_certain => Reply::Rejected(text),
            Some(reason) => failure(reason, text),
            None => Reply::Failed(text),
        };
        session.dispatcher().connection_lost(now, reply);
        session.dispatcher().take_failure();
        session.settle();
    }

    /// Whether a packet other than a forwarded message is unanswered, and could be why the connection ends.
    fn has_own_requests(&self) -> bool {
        self.state_id.is_some() || self.subscriptions.are_unanswered()
    }

    /// Fails if the remote broker keeps refusing messages, or has left one unacknowledged.
    pub(super) fn check_outbound(&mut self, now: Mono, session: &mut Session) -> Result<(), BridgeError> {
        let is_reading = session.can_publish();
        let dispatcher = session.dispatcher();
        self.outbound.written.drain(..).for_each(|request| dispatcher.reply(now, request, Reply::Accepted));
        if let Some(failure) = dispatcher.take_failure() {
            let gives_up = dispatcher.failures().is_multiple_of(MAX_FAILURES) && dispatcher.failures() > 0;
            session.warn(failure);
            return self
                .outbound
                .refusal
                .take()
                .filter(|_| gives_up)
                .map(BridgeError::RemoteBusy)
                .map_or(Ok(()), Err);
        }
        let half_ms = self.options.timeout_ms / 2;
        let (Some(request), Some(deadline)) = (dispatcher.oldest_request(), dispatcher.deadline()) else {
            return Ok(());
        };
        if now.after_millis(half_ms) < deadline {
            return Ok(());
        }
        let Some(probe) = self.outbound.probe.as_mut().filter(|probe| probe.request == request) else {
            let ping = self.ping(now);
            self.outbound.probe = Some(Probe { request, ping, sent_at: now, is_answered: false });
            return Ok(());
        };
        if !probe.is_answered {
            probe.is_answered = self.pings.1 >= probe.ping;
            let is_moving = !is_reading || self.last_received > probe.sent_at;
            if probe.is_answered || is_moving {
                // The remote broker gets half of the timeout after it is known to have the message.
                probe.sent_at = now;
                dispatcher.extend(Mono(now.0.saturating_sub(if probe.is_answered {
                    1000 * half_ms
                } else {
                    0
                })));
            }
            // A silent connection is left to the keep alive, which allows for a full socket buffer.
            return Ok(());
        }
        if dispatcher.time_out(now) { Err(BridgeError::TimedOut) } else { Ok(()) }
    }

    /// Sends pending messages, as far as the dispatcher and the remote broker's window allow.
    pub(super) fn forward(&mut self, now: Mono, session: &mut Session, limits: Limits) {
        let needs_preparation = session.needs_preparation();
        let (dispatcher, pending) = session.dispatch();
        let is_ready = |delivery: &&Delivery| !needs_preparation || delivery.prepared().is_some();
        for delivery in pending.range(dispatcher.len()..).take_while(is_ready) {
            let (message, outcome) = self.describe(delivery, limits);
            dispatcher.push(message, outcome);
        }
        if dispatcher.failures() > 0 && self.has_own_requests() {
            return;
        }
        while self.outbound.awaited.len() + usize::from(self.state_id.is_some()) < limits.window
            && self.output.len() < MAX_OUTPUT_BYTES
            && let Some(request) = dispatcher.next_request(now)
        {
            let item = request.items[0];
            self.outbound.last_was_retry = item.is_retry;
            match self.send_delivery(now, &pending[item.index], limits) {
                Ok(0) => {
                    self.outbound.unwritten.push(request.id);
                    self.outbound.has_sent_qos0 = true;
                }
                Ok(packet_id) => _ = self.outbound.awaited.insert(packet_id, request.id),
                Err(why) => dispatcher.reply(now, request.id, Reply::Unsendable(why.into())),
            }
        }
    }

    fn describe(&mut self, delivery: &Delivery, limits: Limits) -> (Message, Option<Outcome>) {
        let publish = delivery.publish();
        let (topic, qos) = (publish.topic, self.options.routes.outbound_qos(&publish));
        let key = foldhash::fast::FixedState::with_seed(0).hash_one(topic) as u32;
        let message = Message {
            expires: delivery.expires_at(),
            is_resent: delivery.is_resent(),
            is_acknowledged: qos
                .is_some_and(|qos| qos.min(publish.qos).min(limits.max_qos) > QoS::AtMostOnce),
            ..Message::new(delivery.id(), key, delivery.size())
        };
        match delivery.prepared() {
            _ if qos.is_none() => (message, Some(Outcome::Skipped)),
            _ if self.loops.has_returned(publish.props) => {
                (message, Some(Outcome::unsendable(loops::RETURNED)))
            }
            Some(Prepared::Ended(outcome)) => (message, Some(outcome.clone())),
            Some(Prepared::Unchanged | Prepared::Payload(_)) | None => (message, None),
        }
    }

    fn send_delivery(&mut self, now: Mono, delivery: &Delivery, limits: Limits) -> Result<u16, &'static str> {
        let original = delivery.publish();
        let (topic, qos) = self.options.routes.forward(&original).ok_or("it has no route")?;
        let is_v5 = self.options.version.is_v5();
        let mut props = if is_v5 { forwarded(original.props, delivery.expiry(now)) } else { PropsBuf::new() };
        if is_v5 && let Some(mark) = self.loops.mark_for(now, &original) {
            // The mark has a fixed, short length.
            props.push(&Property::UserProperty(loops::PROPERTY, mark)).unwrap_or_default();
        }
        let retain = original.retain && limits.retain;
        let payload = delivery.new_payload().unwrap_or(original.payload);
        let publish = Publish { topic: &topic, retain, props: props.as_props(), payload, ..original };
        let packet_id = self.send(publish, original.qos.min(qos).min(limits.max_qos), limits)?;
        if self.echoes.are_possible() && self.options.routes.to_local(&topic).is_some() {
            self.echoes.expect(now, &topic, payload);
        }
        Ok(packet_id)
    }

    /// A packet ID that is not in use.
    pub(super) fn next_packet_id(&mut self) -> u16 {
        loop {
            self.last_id = next_id(self.last_id);
            if self.state_id != Some(self.last_id) && !self.outbound.awaited.contains_key(&self.last_id) {
                return self.last_id;
            }
        }
    }

    /// Encodes a PUBLISH and returns its packet ID, which is 0 at QoS 0.
    pub(super) fn send(
        &mut self,
        publish: Publish<'_>,
        qos: QoS,
        limits: Limits,
    ) -> Result<u16, &'static str> {
        let any = topic::Limits { max_bytes: u16::MAX, max_levels: u16::MAX, max_plus: 0 };
        topic::check_name(publish.topic, &any).map_err(|error| error.why())?;
        let packet_id = if qos == QoS::AtMostOnce { 0 } else { self.next_packet_id() };
        let packet = Packet::Publish(Publish { dup: false, qos, packet_id, ..publish });
        if packet.encoded_len(self.options.version) > limits.max_packet as usize {
            return Err("it exceeds the remote broker's maximum packet size");
        }
        packet.encode(self.options.version, &mut self.output).map_err(|_| "it cannot be encoded")?;
        Ok(packet_id)
    }
}
