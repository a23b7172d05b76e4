//! The server's side of a backend's connection: its terms, output, delivery window and deadlines.

use super::failures::MessageKey;
use super::publishes::MAX_UNACKNOWLEDGED;
use super::window::{Source, Window};
use crate::codec::{
    self, ConnAck, Connect, Disconnect, Packet, Property, PropsBuf, PublishHead, Reason, Version, Violation,
};
use crate::conn::handshake::put_refusal;
use crate::message::QoS;
use crate::settings::Settings;
use crate::time::Mono;
use alloc::vec;
use alloc::vec::Vec;

/// Deliveries pause at this many unwritten bytes.
const MAX_OUTPUT_BYTES: usize = 64 << 10;
/// Input pauses at this many bytes of unwritten responses.
const MAX_RESPONSE_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct Backend {
    version: Version,
    max_packet: u32,
    pub window: Window,
    /// 0 means none.
    keep_alive: u16,
    output: Vec<u8>,
    response_bytes: usize,
    heard_at: Mono,
    /// When it last acknowledged a message, or had none to acknowledge.
    progress_at: Mono,
}

impl Backend {
    pub fn new(connect: &Connect<'_>, settings: &Settings, now: Mono) -> Backend {
        let is_capped = connect.keep_alive == 0 || connect.keep_alive > settings.keep_alive_max;
        // Only MQTT 5 can tell a client of another keep alive.
        let is_replaced = is_capped && connect.version.is_v5() && settings.keep_alive_max > 0;
        let receive_maximum = connect.props.receive_maximum().unwrap_or(u16::MAX);
        Backend {
            version: connect.version,
            max_packet: connect.props.maximum_packet_size().unwrap_or(u32::MAX),
            window: Window::new(receive_maximum, settings.max_inflight_out, now),
            keep_alive: if is_replaced { settings.keep_alive_max } else { connect.keep_alive },
            output: Vec::new(),
            response_bytes: 0,
            heard_at: now,
            progress_at: now,
        }
    }

    pub const fn version(&self) -> Version {
        self.version
    }

    /// Sends CONNACK, which accepts the client unless the result is an error.
    pub fn accept(
        &mut self,
        connect: &Connect<'_>,
        assigned_id: Option<&str>,
        settings: &Settings,
    ) -> Result<(), Violation> {
        let mut props = PropsBuf::new();
        if connect.will.is_some() {
            let refusal = Violation::new(Reason::NOT_AUTHORIZED, "a service cannot have a will", "");
            props.push(&Property::ReasonString(refusal.why)).unwrap_or_default();
            put_refusal(refusal.reason, props.as_props(), self.version, self.max_packet, &mut self.output);
            return Err(refusal);
        }
        let mut list = vec![
            Property::ReceiveMaximum(MAX_UNACKNOWLEDGED),
            Property::MaximumQos(settings.max_qos.min(QoS::AtLeastOnce) as u8),
            Property::MaximumPacketSize(settings.max_packet.min(codec::MAX_REMAINING as u32)),
            Property::TopicAliasMaximum(settings.topic_alias_max),
            Property::SharedAvailable(false),
        ];
        list.extend(assigned_id.map(Property::AssignedClientId));
        list.extend(connect.props.session_expiry().map(|_| Property::SessionExpiry(0)));
        list.extend(
            (self.keep_alive != connect.keep_alive).then_some(Property::ServerKeepAlive(self.keep_alive)),
        );
        list.extend((!settings.retain_available).then_some(Property::RetainAvailable(false)));
        for property in &list {
            props.push(property).unwrap_or_default();
        }
        self.respond(&Packet::ConnAck(ConnAck {
            session_present: false,
            code: Reason::SUCCESS,
            props: props.as_props(),
        }))
    }

    /// Sends a packet that cannot be left out.
    pub fn respond(&mut self, packet: &Packet<'_>) -> Result<(), Violation> {
        let size = packet.encoded_len(self.version);
        if size > self.max_packet as usize {
            let why = "a response exceeds the client's Maximum Packet Size";
            return Err(Violation::new(Reason::PACKET_TOO_LARGE, why, "MQTT-3.1.2-24"));
        }
        packet.encode(self.version, &mut self.output).unwrap_or_default();
        self.response_bytes += size;
        Ok(())
    }

    /// Sends DISCONNECT, if the version has it.
    pub fn disconnect(&mut self, cause: Violation) {
        if !self.version.is_v5() {
            return;
        }
        let mut props = PropsBuf::new();
        props.push(&Property::ReasonString(cause.why)).unwrap_or_default();
        let packet = |props| Packet::Disconnect(Disconnect { reason: cause.reason, props });
        if self.respond(&packet(props.as_props())).is_err() {
            self.respond(&packet(codec::Props::EMPTY)).unwrap_or_default();
        }
    }

    /// Whether it leaves too many responses unread to be sent more.
    pub const fn is_congested(&self) -> bool {
        self.response_bytes >= MAX_RESPONSE_BYTES
    }

    pub fn has_room(&self) -> bool {
        self.window.has_room() && self.output.len() < MAX_OUTPUT_BYTES
    }

    /// Sends a message, with a new packet ID at QoS 1. Returns false if it is too large for the backend.
    pub fn deliver(&mut self, now: Mono, mut head: PublishHead<'_>, payload: &[u8], source: Source) -> bool {
        if head.qos != QoS::AtMostOnce {
            head.packet_id = self.window.free_id();
        }
        let was_idle = self.is_idle();
        if codec::publish_len(&head, self.version) > self.max_packet as usize
            || codec::put_publish_head(&head, self.version, &mut self.output).is_err()
        {
            return false;
        }
        self.output.extend_from_slice(payload);
        if was_idle {
            self.progress_at = now;
        }
        if head.qos != QoS::AtMostOnce {
            self.window.insert(head.packet_id, source);
        }
        true
    }

    /// Handles a PUBACK. `None` if no message has this ID. A message that has timed out has only a key, and no source.
    pub fn acknowledged(
        &mut self,
        now: Mono,
        packet_id: u16,
    ) -> Option<(Option<MessageKey>, Option<Source>)> {
        let source = self.window.acknowledged(packet_id);
        let key = source.map(|source| source.key).or_else(|| self.window.release_abandoned(packet_id))?;
        self.progress_at = now;
        Some((key, source))
    }

    pub fn take_output(&mut self, now: Mono) -> Vec<u8> {
        if self.window.is_empty() {
            self.progress_at = now;
        }
        self.response_bytes = 0;
        core::mem::take(&mut self.output)
    }

    pub const fn heard(&mut self, now: Mono) {
        self.heard_at = now;
    }

    /// Restarts the deadlines, because the relay itself is not reading the backend's packets.
    pub const fn excuse(&mut self, now: Mono) {
        self.heard_at = now;
        self.progress_at = now;
    }

    fn is_idle(&self) -> bool {
        self.window.is_empty() && self.output.is_empty()
    }

    pub fn check_keep_alive(&self, now: Mono) -> Result<(), Violation> {
        if self.keep_alive > 0 && now > self.heard_at.after_millis(u64::from(self.keep_alive) * 1500) {
            return Err(Violation::new(
                Reason::KEEP_ALIVE_TIMEOUT,
                "the keep alive has passed",
                "MQTT-3.1.2-22",
            ));
        }
        Ok(())
    }

    /// Whether it has messages, and has acknowledged none for this long.
    pub fn has_timed_out(&mut self, now: Mono, ack_timeout_ms: u64) -> bool {
        if self.is_idle() {
            self.progress_at = now;
        }
        self.is_silent(now, ack_timeout_ms)
    }

    pub fn is_silent(&self, now: Mono, millis: u64) -> bool {
        now > self.progress_at.after_millis(millis)
    }
}
