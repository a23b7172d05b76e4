//! Facts: the events that clients cause or observe, and the faults of the node. They are the oracles' only input. The
//! report of a failed run lists the most recent ones.
//!
//! The names of variants and fields are part of the history file format, so they cannot change.

use crate::scenario::FilterSpec;
use serde::{Deserialize, Serialize};

/// Identifies a publication. It is unique within a run and is part of the payload.
pub type Uid = u32;

/// How a connection ended, as its client saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// DISCONNECT 0x00.
    Clean,
    /// DISCONNECT 0x04.
    WithWill,
    /// The client closed the socket without DISCONNECT, or sent malformed bytes.
    Cut,
    /// The client disappeared without closing the socket, so the server has not noticed.
    Vanished,
    /// The server closed the connection.
    ByServer,
    /// The client opened a newer connection and stopped using this one.
    Abandoned,
    /// The node crashed.
    Crash,
}

/// The authenticator's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthVerdict {
    /// The client is authenticated.
    Accept,
    /// The exchange needs another step.
    Continue,
    /// The client is refused with this reason code.
    Refuse(u8),
    /// The authenticator never responds.
    Silence,
}

/// A PUBLISH as a client received it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delivery {
    /// Index of the receiving client.
    pub client: usize,
    /// Number of the connection on which it arrived.
    pub link: usize,
    /// The publication named in the payload; `None` if the payload is empty or the broker generated it.
    pub uid: Option<Uid>,
    /// Topic name, after resolving any alias.
    pub topic: String,
    /// QoS of the packet.
    pub qos: u8,
    /// The DUP flag, which the server sets on any resend.
    pub dup: bool,
    /// RETAIN.
    pub retain: bool,
    /// Packet id; 0 for QoS 0.
    pub packet_id: u16,
    /// Subscription identifiers.
    pub ids: Vec<u32>,
    /// Message Expiry Interval, seconds.
    pub expiry: Option<u32>,
    /// A QoS 2 retransmission of a packet ID that the client already holds. The application does not see it again.
    /// Unlike `dup`, this depends on what the client remembers.
    pub repeated: bool,
}

/// An event in a run. `client` is the index of a client, and `link` is the number of a connection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "most fields are named after MQTT packet fields")]
pub enum Fact {
    /// The client sent CONNECT. `clean` is Clean Start, and `will` identifies its will.
    ConnectSent { client: usize, link: usize, clean: bool, will: Option<Uid> },
    /// The client received a successful CONNACK. `present` is Session Present.
    Connected { client: usize, link: usize, present: bool },
    /// The client received a CONNACK that refuses the connection.
    Refused { client: usize, link: usize, reason: u8 },
    /// The server sent DISCONNECT.
    Goodbye { client: usize, reason: u8 },
    /// The connection ended for the client. `was_online` means that it had received a successful CONNACK.
    Ended { client: usize, link: usize, end: End, was_online: bool },
    /// The client's next connection took over before the server had read all of this one.
    Overtaken { client: usize, link: usize },
    /// The server has read the end of the connection, but the packets before it must first wait for a rate limit or the
    /// store.
    EndWaits { client: usize, link: usize },
    /// A connection that the client had abandoned was accepted after a newer one. No client observed what that did to
    /// the session.
    LateConnect { client: usize, link: usize },
    /// The client sent SUBSCRIBE. `id` is the subscription identifier.
    SubscribeSent { client: usize, packet_id: u16, filters: Vec<FilterSpec>, id: u32 },
    /// The client received SUBACK.
    Subscribed { client: usize, packet_id: u16, codes: Vec<u8> },
    /// The client sent UNSUBSCRIBE.
    UnsubscribeSent { client: usize, packet_id: u16, filters: Vec<String> },
    /// The client received UNSUBACK.
    Unsubscribed { client: usize, packet_id: u16, codes: Vec<u8> },
    /// The client sent or resent PUBLISH.
    PublishSent { client: usize, uid: Uid, packet_id: u16, dup: bool },
    /// The client received PUBACK or PUBREC.
    PublishAcked { client: usize, uid: Uid, packet_id: u16, reason: u8 },
    /// The client received PUBCOMP.
    PublishDone { client: usize, uid: Uid },
    /// The client discarded an unfinished publish together with its session state.
    PublishForgotten { client: usize, uid: Uid },
    /// The client received PUBLISH.
    Delivered(Delivery),
    /// The authenticator has responded for a connection.
    AuthDecided { client: usize, link: usize, verdict: AuthVerdict },
    /// The client violates the rules of enhanced authentication; the server must refuse it with the reason code `due`.
    AuthSpoiled { client: usize, link: usize, due: u8 },
    /// The client received AUTH 0x18 (Continue authentication).
    AuthContinued { client: usize, link: usize },
    /// The client received AUTH 0x00: re-authentication succeeded.
    Reauthenticated { client: usize, link: usize },
    /// The node's wall clock was set.
    ClockSet { by_ms: i64 },
    /// A node crashed. `power` means a power failure, as opposed to a killed process.
    Crashed { power: bool },
    /// A crashed node started again.
    Restarted,
    /// Fault injection has stopped.
    Calm,
    /// Every client has disconnected permanently.
    AllGone,
}

/// A published message or a will, as its publisher knows it. The fields that the delivery tracker fills in are not
/// written to histories.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "most fields are named after MQTT packet fields")]
pub struct Publication {
    pub uid: Uid,
    pub client: usize,
    pub tenant: u8,
    pub topic: String,
    pub qos: u8,
    pub retain: bool,
    /// Sequence number among the publications with the same publisher, topic and QoS.
    pub seq: u32,
    pub expiry_secs: u32,
    /// Payload size, bytes.
    pub size: usize,
    /// The payload is empty, so its deliveries carry no UID. With RETAIN, it clears the topic's retained message.
    pub clear: bool,
    /// It is a will.
    pub will: bool,
    /// Will Delay Interval, seconds.
    pub delay_secs: u32,
    /// It is sent to `$delayed` with this delay, unless that is 0.
    #[serde(skip)]
    pub publish_delay_secs: u32,
    /// When it was first sent, µs.
    #[serde(skip)]
    pub sent_at: Option<u64>,
    /// The connection on which it was sent.
    #[serde(skip)]
    pub link: Option<usize>,
    /// When it was successfully acknowledged, µs.
    #[serde(skip)]
    pub acked_at: Option<u64>,
    /// The publisher received an acknowledgement with an error code.
    #[serde(skip)]
    pub refused: bool,
    /// Number of PUBLISH packets sent for it.
    #[serde(skip)]
    pub sends: u32,
    /// It was retransmitted in a session that may differ from the one in which it was first sent. The broker may then
    /// treat the resend as a new message, even at QoS 2.
    #[serde(skip)]
    pub doubtful: bool,
    /// Its publisher started a clean session before the acknowledgement, so it may be delivered after later messages.
    #[serde(skip)]
    pub forgotten: bool,
    /// It has QoS 0 and a normal DISCONNECT followed it, so a later connection of its publisher may inherit it.
    #[serde(skip)]
    pub inheritable: bool,
}

/// Builds the payload of a publication, followed by `pad` bytes of padding.
#[must_use]
pub fn payload(p: &Publication, pad: usize) -> Vec<u8> {
    let text = format!("M|{}|{}|{}|{}|{}|{}|", p.tenant, p.client, p.topic, p.qos, p.seq, p.uid);
    let mut bytes = text.into_bytes();
    bytes.resize(bytes.len() + pad, b'.');
    bytes
}

/// Extracts the tenant, topic and uid from a payload. Returns `None` if [`payload`] did not build it.
#[must_use]
pub fn parse_payload(raw: &[u8]) -> Option<(u8, String, Uid)> {
    let text = std::str::from_utf8(raw).ok()?;
    let parts: Vec<&str> = text.split('|').collect();
    let [mark, tenant, _, topic, _, _, uid, _] = parts.as_slice() else { return None };
    if *mark != "M" {
        return None;
    }
    Some((tenant.parse().ok()?, (*topic).to_owned(), uid.parse().ok()?))
}
