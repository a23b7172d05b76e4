//! One connection to a remote MQTT broker.
//!
//! Messages travel at QoS 1 at most, so a connection has no state that outlives it. The session knows which messages the
//! next one must send.

mod echoes;
mod loops;
mod outbound;
mod subscriptions;

use super::dispatch::Channel;
use super::route::Routes;
use super::session::{Inbound, Session, state_message};
use crate::codec::{
    self, AckKind, ConnAck, Connect, Frame, Packet, PacketType, Property, Props, PropsBuf, Publish, Reason,
    Version, Will,
};
use crate::message::QoS;
use crate::time::Mono;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::{Buf, BytesMut};
use core::fmt;

/// Encoding pauses at this many unwritten bytes.
const MAX_OUTPUT_BYTES: usize = 256 << 10;
/// A remote broker has 65,535 packet IDs, so one that leaves more responses unread is flooding.
const MAX_UNWRITTEN_RESPONSES: usize = 2 << 16;
/// Marks the tag of an inbound QoS 2 message. The low bits are its packet ID.
const QOS_2_TAG: u32 = 1 << 16;

/// The settings of a [`Bridge`].
#[derive(Clone, Debug)]
pub struct BridgeOptions {
    /// The protocol version.
    pub version: Version,
    /// Ask an MQTT 3.x broker not to echo messages and to keep their RETAIN flag, as Mosquitto's bridges do.
    pub bridge_flag: bool,
    /// The client ID at the remote broker.
    pub client_id: String,
    /// The user name.
    pub username: Option<String>,
    /// The password.
    pub password: Option<String>,
    /// Discard the remote session when connecting.
    pub clean_start: bool,
    /// The remote session's expiry interval, in seconds.
    pub session_expiry: u32,
    /// Keep alive, in seconds.
    pub keep_alive: u16,
    /// How long a response may take, in milliseconds.
    pub timeout_ms: u64,
    /// The most unacknowledged messages in each direction.
    pub window: u16,
    /// The topics to carry.
    pub routes: Routes,
    /// The remote topic for the connection's retained state.
    pub state_topic: Option<String>,
    /// Forward the RETAIN flag.
    pub retain: bool,
    /// Larger outbound packets are rejected without being sent.
    pub max_packet: u32,
}

/// Why a connection cannot be used any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BridgeError {
    /// CONNACK had this reason, in MQTT 5 terms.
    Refused(Reason),
    /// The remote broker sent DISCONNECT.
    Disconnected(Reason),
    /// The remote broker cannot accept a message now.
    RemoteBusy(Reason),
    /// This broker cannot store a message now.
    LocalBusy(Reason),
    /// The remote broker does not respond.
    TimedOut,
    /// The remote broker broke the protocol.
    Protocol(&'static str),
}

impl fmt::Display for BridgeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BridgeError::Refused(reason) => write!(f, "the connection was refused: {reason}"),
            BridgeError::Disconnected(reason) => write!(f, "the remote broker disconnected: {reason}"),
            BridgeError::RemoteBusy(reason) => {
                write!(f, "the remote broker cannot accept a message: {reason}")
            }
            BridgeError::LocalBusy(reason) => write!(f, "this broker cannot store a message: {reason}"),
            BridgeError::TimedOut => f.write_str("the remote broker does not respond"),
            BridgeError::Protocol(why) => {
                write!(f, "invalid MQTT from the remote broker: {why}; check the URL's scheme and port")
            }
        }
    }
}

/// The limits that the remote broker announced in CONNACK.
#[derive(Clone, Copy, Debug)]
struct Limits {
    window: usize,
    max_qos: QoS,
    retain: bool,
    max_packet: u32,
    keep_alive_ms: u64,
}

/// One connection to a remote MQTT broker.
#[derive(Debug)]
pub struct Bridge {
    options: BridgeOptions,
    /// `None` before CONNACK.
    limits: Option<Limits>,
    has_started: bool,
    output: Vec<u8>,
    outbound: outbound::Outbound,
    echoes: echoes::Echoes,
    loops: loops::Loops,
    /// The number of acknowledgements in `output`.
    unwritten_responses: usize,
    last_id: u16,
    /// The packet ID of the state message, until it is acknowledged.
    state_id: Option<u16>,
    subscriptions: subscriptions::Subscriptions,
    /// Bytes of an oversized packet that have yet to be discarded.
    discarding: usize,
    last_received: Mono,
    last_ping: Mono,
    /// The number of PINGREQ packets that were sent, and of PINGRESP packets that have arrived.
    pings: (u64, u64),
}

impl Bridge {
    /// Starts a connection. Its first output is CONNECT.
    #[must_use]
    pub fn new(options: BridgeOptions, now: Mono) -> Bridge {
        let mut props = PropsBuf::new();
        if options.version.is_v5() {
            let expiry = if options.clean_start { 0 } else { options.session_expiry };
            props.push(&Property::SessionExpiry(expiry)).unwrap_or_default();
            props.push(&Property::ReceiveMaximum(options.window.max(1))).unwrap_or_default();
        }
        let will = options.state_topic.as_deref().map(|topic| Will {
            qos: QoS::AtLeastOnce,
            retain: options.retain,
            props: Props::EMPTY,
            topic,
            payload: b"0",
        });
        let connect = Connect {
            version: options.version,
            bridge: options.bridge_flag,
            clean_start: options.clean_start,
            keep_alive: options.keep_alive,
            props: props.as_props(),
            client_id: &options.client_id,
            will,
            username: options.username.as_deref(),
            password: options.password.as_deref().map(str::as_bytes),
        };
        let mut output = Vec::new();
        Packet::Connect(connect).encode(options.version, &mut output).unwrap_or_default();
        Bridge {
            echoes: echoes::Echoes::new(!options.version.is_v5() && !options.bridge_flag, options.timeout_ms),
            loops: loops::Loops::new(&options.client_id, now),
            options,
            limits: None,
            has_started: false,
            output,
            outbound: outbound::Outbound::default(),
            unwritten_responses: 0,
            last_id: 0,
            state_id: None,
            subscriptions: subscriptions::Subscriptions::default(),
            discarding: 0,
            last_received: now,
            last_ping: now,
            pings: (0, 0),
        }
    }

    /// Whether the remote broker has accepted the connection and answered all subscriptions so far.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.limits.is_some() && self.subscriptions.are_settled()
    }

    /// The bytes to write. Call it again only after they are written.
    pub fn take_output(&mut self) -> Vec<u8> {
        self.outbound.output_taken();
        self.unwritten_responses = 0;
        core::mem::take(&mut self.output)
    }

    /// Reports that a blocked transfer has made progress, so that a slow link does not time out.
    pub const fn progress(&mut self, now: Mono) {
        self.last_received = now;
    }

    /// Consumes CONNACK, if `input` starts with a whole one.
    ///
    /// # Errors
    /// The connection was refused.
    pub fn receive_connack(&mut self, input: &mut BytesMut) -> Result<bool, BridgeError> {
        if self.limits.is_some() {
            return Ok(true);
        }
        let invalid = |violation: codec::Violation| BridgeError::Protocol(violation.why);
        let Some(frame) = codec::cut(input, 1 << 16).map_err(invalid)? else { return Ok(false) };
        let total = frame.total;
        // An MQTT 3.x broker answers MQTT 5 in its own format.
        let version = if frame.body.len() == 2 && self.options.version.is_v5() {
            Version::V311
        } else {
            self.options.version
        };
        let Packet::ConnAck(ack) = codec::decode(&frame, version).map_err(invalid)? else {
            return Err(BridgeError::Protocol("the first packet is not CONNACK"));
        };
        self.accept(&ack, version)?;
        input.advance(total);
        Ok(true)
    }

    fn accept(&mut self, ack: &ConnAck<'_>, version: Version) -> Result<(), BridgeError> {
        let reason = match ack.code.0 {
            _ if version.is_v5() => ack.code,
            0 => Reason::SUCCESS,
            1 => Reason::UNSUPPORTED_PROTOCOL_VERSION,
            2 => Reason::CLIENT_IDENTIFIER_NOT_VALID,
            4 => Reason::BAD_USER_NAME_OR_PASSWORD,
            5 => Reason::NOT_AUTHORIZED,
            _ => Reason::SERVER_UNAVAILABLE,
        };
        if reason.is_error() {
            return Err(BridgeError::Refused(reason));
        }
        let (options, props) = (&self.options, ack.props);
        let limits = Limits {
            window: props.receive_maximum().unwrap_or(u16::MAX).min(options.window).max(1).into(),
            max_qos: if props.maximum_qos() == Some(0) { QoS::AtMostOnce } else { QoS::AtLeastOnce },
            retain: options.retain && props.retain_available().unwrap_or(true),
            max_packet: props.maximum_packet_size().unwrap_or(u32::MAX).min(options.max_packet),
            keep_alive_ms: 1000
                * u64::from(props.server_keep_alive().filter(|s| *s > 0).unwrap_or(options.keep_alive)),
        };
        self.limits = Some(limits);
        self.subscriptions.connected(ack.session_present);
        Ok(())
    }

    /// Starts to use a connection that the remote broker has accepted.
    fn start(&mut self, now: Mono, session: &mut Session, limits: Limits) {
        self.last_received = now;
        session.forget_outcomes();
        let mut policy = *session.dispatcher().policy();
        policy.timeout_ms = self.options.timeout_ms;
        session.dispatcher().set_policy(policy);
        // The remote broker's window does not apply to QoS 0, so the bridge enforces it.
        session.dispatcher().connected(Channel::Pipeline { depth: usize::MAX });
        self.update_subscriptions(now, session);
        if let Some(topic) = self.options.state_topic.clone() {
            let state = Publish { retain: limits.retain, ..state_message(&topic, true) };
            self.state_id = self.send(state, limits.max_qos, limits).ok().filter(|id| *id != 0);
        }
    }

    /// Sends PINGREQ, and returns how many have been sent.
    fn ping(&mut self, now: Mono) -> u64 {
        (self.last_ping, self.pings.0) = (now, self.pings.0 + 1);
        Packet::PingReq.encode(self.options.version, &mut self.output).unwrap_or_default();
        self.pings.0
    }

    /// Reports that the socket has failed or was closed, after [`Bridge::poll`] has seen its last input.
    pub fn closed(&self, now: Mono, why: &str, session: &mut Session) {
        self.ended(now, None, why.into(), session);
    }

    /// Consumes packets from `input`, moves messages in both directions and checks the deadlines.
    ///
    /// # Errors
    /// The connection cannot be used any more.
    pub fn poll(
        &mut self,
        now: Mono,
        input: &mut BytesMut,
        session: &mut Session,
    ) -> Result<(), BridgeError> {
        let polled = self.step(now, input, session);
        match &polled {
            Ok(()) => session.settle(),
            Err(error @ BridgeError::Disconnected(reason)) => {
                self.ended(now, Some(*reason), error.to_string(), session)
            }
            Err(error @ (BridgeError::TimedOut | BridgeError::Protocol(_))) => {
                self.closed(now, &error.to_string(), session)
            }
            Err(BridgeError::Refused(_) | BridgeError::RemoteBusy(_) | BridgeError::LocalBusy(_)) => {
                session.dispatcher().disconnected();
                session.settle();
            }
        }
        polled
    }

    fn step(&mut self, now: Mono, input: &mut BytesMut, session: &mut Session) -> Result<(), BridgeError> {
        self.receive(now, input, session)?;
        let Some(limits) = self.limits else {
            let late = now > self.last_received.after_millis(self.options.timeout_ms);
            return if late { Err(BridgeError::TimedOut) } else { Ok(()) };
        };
        while let Some(outcome) = session.take_outcome() {
            match outcome {
                Inbound::Done(tag) if tag & QOS_2_TAG == 0 => self.acknowledge(AckKind::PubAck, tag as u16),
                Inbound::Done(tag) => self.acknowledge(AckKind::PubRec, tag as u16),
                Inbound::Failed(reason) => return Err(BridgeError::LocalBusy(reason)),
            }
        }
        if self.unwritten_responses > MAX_UNWRITTEN_RESPONSES {
            return Err(BridgeError::Protocol("it leaves more than 131072 acknowledgements unread"));
        }
        self.check_outbound(now, session)?;
        if session.can_publish() {
            self.echoes.expire(now);
        }
        let silent_at = self.last_received.after_millis(limits.keep_alive_ms + self.options.timeout_ms);
        if now > silent_at && session.dispatcher().transfer_ends().is_none_or(|at| now > at) {
            return Err(BridgeError::TimedOut);
        }
        session.settle();
        self.update_subscriptions(now, session);
        self.forward(now, session, limits);
        if now >= self.last_ping.after_millis(limits.keep_alive_ms) {
            self.ping(now);
        }
        Ok(())
    }

    fn acknowledge(&mut self, kind: AckKind, packet_id: u16) {
        self.unwritten_responses += 1;
        codec::put_ack(kind, packet_id, Reason::SUCCESS, self.options.version, &mut self.output);
    }

    fn receive(&mut self, now: Mono, input: &mut BytesMut, session: &mut Session) -> Result<(), BridgeError> {
        if !self.has_started {
            let (true, Some(limits)) = (self.receive_connack(input)?, self.limits) else { return Ok(()) };
            self.has_started = true;
            self.start(now, session, limits);
        }
        let invalid = |violation: codec::Violation| BridgeError::Protocol(violation.why);
        while session.can_publish() {
            let discarded = self.discarding.min(input.len());
            input.advance(discarded);
            self.discarding -= discarded;
            let Some(header) = codec::header(input).map_err(invalid)? else { break };
            if header.total() > session.max_packet() as usize {
                if !self.discard(header, input, session)? {
                    break;
                }
                continue;
            }
            let Some(frame) = codec::cut(input, u32::MAX).map_err(invalid)? else { break };
            let total = frame.total;
            self.last_received = now;
            match any_puback(&frame) {
                Some(ack) => self.acknowledged(now, ack, session)?,
                None => {
                    self.handle(now, codec::decode(&frame, self.options.version).map_err(invalid)?, session)?
                }
            }
            input.advance(total);
        }
        Ok(())
    }

    /// Starts to discard a PUBLISH that this broker would refuse, because closing the connection would only cause it to
    /// be resent. Returns false if its packet ID has not arrived yet.
    fn discard(
        &mut self,
        header: codec::Header,
        input: &[u8],
        session: &mut Session,
    ) -> Result<bool, BridgeError> {
        let qos = QoS::from_bits(header.first >> 1 & 3)
            .filter(|_| PacketType::of_first_byte(header.first) == Some(PacketType::Publish))
            .ok_or(BridgeError::Protocol("the packet is too large"))?;
        let number = |at: usize| input.get(at..)?.first_chunk().copied().map(u16::from_be_bytes);
        let packet_id = number(header.len).and_then(|topic_len| match qos {
            QoS::AtMostOnce => Some(0),
            QoS::AtLeastOnce | QoS::ExactlyOnce => number(header.len + 2 + usize::from(topic_len)),
        });
        let Some(packet_id) = packet_id else { return Ok(false) };
        self.discarding = header.total();
        let why = format!("a message of {} bytes exceeds this broker's maximum packet size", header.total());
        session.drop_inbound(qos, tag(qos, packet_id), &why);
        Ok(true)
    }

    fn handle(&mut self, now: Mono, packet: Packet<'_>, session: &mut Session) -> Result<(), BridgeError> {
        match packet {
            Packet::Publish(publish) => {
                let tag = tag(publish.qos, publish.packet_id);
                match self.options.routes.to_local(publish.topic) {
                    // A broker sets RETAIN only for a new subscription.
                    Some(_) if !publish.retain && self.echoes.take(now, publish.topic, publish.payload) => {
                        session.filter_inbound(publish.qos, tag);
                    }
                    Some(topic) => session.publish(Publish { topic: &topic, ..publish }, tag),
                    None => {
                        let why = format!(
                            "the remote session has a subscription without a route: {}",
                            publish.topic
                        );
                        session.drop_inbound(publish.qos, tag, &why);
                    }
                }
            }
            // A session that another client left behind can still hold QoS 2 messages.
            Packet::PubRel(ack) => self.acknowledge(AckKind::PubComp, ack.packet_id),
            Packet::SubAck(ack) => {
                self.subscriptions.answered(ack.packet_id, ack.codes.first().copied().map(Reason), session);
            }
            Packet::Disconnect(packet) => return Err(BridgeError::Disconnected(packet.reason)),
            Packet::PingResp => self.pings.1 += 1,
            _ => return Err(BridgeError::Protocol("unexpected packet type")),
        }
        Ok(())
    }
}

/// The packet ID and reason code of a PUBACK. Brokers send codes that MQTT does not define for it.
fn any_puback(frame: &Frame<'_>) -> Option<(u16, Reason)> {
    let (packet_id, rest) = frame.body.split_first_chunk().filter(|_| frame.first == 0x40)?;
    Some((u16::from_be_bytes(*packet_id), rest.first().copied().map_or(Reason::SUCCESS, Reason)))
}

fn tag(qos: QoS, packet_id: u16) -> u32 {
    u32::from(packet_id) | if qos == QoS::ExactlyOnce { QOS_2_TAG } else { 0 }
}
