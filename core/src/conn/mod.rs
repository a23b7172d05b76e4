//! The shard's state for one client connection, which lives as long as the socket.

pub mod handshake;
pub mod outbuf;

pub(crate) mod acks;
pub(crate) mod alias;
pub(crate) mod disconnected;
pub(crate) mod message_id;
pub(crate) mod pipeline;
pub(crate) mod quota;

pub use crate::identity;

use crate::codec::{Reason, Version, Violation};
use crate::conn::acks::AckQueue;
use crate::conn::alias::{AliasesIn, AliasesOut};
use crate::conn::outbuf::OutBuf;
use crate::conn::pipeline::{Fence, Pipeline};
use crate::conn::quota::ConnQuota;
use crate::ids::{ConnId, SessionId};
use crate::route_cache::RouteCache;
use crate::sys::traffic::Traffic;
use crate::tenant::mount::Mount;
use crate::time::{Mono, Now, Wall};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// The lifecycle stage of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// CONNACK is waiting for the store. No packets are processed.
    Connecting,
    /// CONNACK has been sent.
    Online,
    /// The driver was told to close the socket. Further input is ignored.
    Closing,
}

/// The state of re-authentication (MQTT 5, 4.12.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reauth {
    /// No step is in progress.
    #[default]
    Idle,
    /// An AUTH packet is being checked.
    Asked,
    /// Another AUTH arrived during the check. It and all later packets wait.
    Followed,
}

/// The state of one client connection.
#[derive(Debug)]
pub(crate) struct Conn {
    pub id: ConnId,
    pub phase: Phase,
    pub version: Version,
    pub mount: Mount,
    pub session: SessionId,
    pub out: OutBuf,
    /// Limit on buffered output in bytes, excluding shared payloads; see [`Conn::is_deaf`].
    pub out_max: usize,
    /// The largest shared payload since the output was last empty. One large message does not make a slow consumer.
    pub out_largest: u32,
    /// The connection is in the plane's dirty list.
    pub dirty: bool,
    /// The driver was told to stop reading.
    pub paused: bool,
    /// The driver has stopped reading for its own reasons.
    pub unread: bool,
    /// Unprocessed input: an incomplete frame, or bytes received while processing was blocked.
    pub hold: Vec<u8>,
    /// In a cluster, the position of its CONNECT in the store's order.
    pub arrived: crate::store::position::Seq,
    /// The client has closed its side. The connection ends once `hold` is processed.
    pub ended: bool,
    /// The fence state of the next packet in `hold`.
    pub fence: Fence,
    /// Maximum time without a packet, in µs; 0 means no limit.
    pub keep_alive_micros: u64,
    pub last_seen: Mono,
    /// When its CONNECT was admitted.
    pub since: Wall,
    /// When the current packet was first seen to be incomplete.
    pub partial_since: Option<Mono>,
    /// Since when pending output has made no progress.
    pub stalled_since: Option<Mono>,
    /// The client's Maximum Packet Size, in bytes.
    pub max_packet_out: u32,
    /// The client accepts Reason Strings and User Properties [MQTT-3.1.2-29].
    pub problem_info: bool,
    pub aliases_in: AliasesIn,
    pub aliases_out: AliasesOut,
    /// Cached results for the topic of its last PUBLISH.
    pub route: Option<Box<RouteCache>>,
    pub acks: AckQueue,
    /// Number of unfinished QoS 1 and 2 publishes received on this connection (MQTT 5, 4.9).
    pub open_publishes: u32,
    /// The broker's Receive Maximum for this client.
    pub acks_max: u16,
    /// Number of this connection's appends in flight, per hash of topic and QoS.
    pub appends: Vec<(u64, u32)>,
    pub appends_total: u32,
    pub username: Option<Box<str>>,
    /// Client ID and address, kept until CONNACK to log a refusal.
    pub applicant: Option<Box<(Box<str>, Option<core::net::IpAddr>)>>,
    /// When the client's credential expires.
    pub expires: Option<Wall>,
    /// A bridge: its subscriptions imply No Local and Retain As Published.
    pub bridge: bool,
    pub auth_method: Option<Box<str>>,
    pub reauth: Reauth,
    /// The Maximum Packet Size announced to the client, in bytes.
    pub max_packet_in: u32,
    pub quota: ConnQuota,
    pub pipeline: Pipeline,
    /// Not yet added to the tenant's counters.
    pub traffic: Traffic,
}

impl Conn {
    /// Whether the client keeps sending requests without reading the responses. Its input is paused until it
    /// reads them.
    pub fn is_deaf(&self) -> bool {
        self.out.own_len() >= self.out_max
    }

    /// Whether this is a connector's own connection. MQTT 5 has no bridge flag that a client could set.
    #[inline]
    pub fn is_connector(&self) -> bool {
        self.bridge && self.version == Version::V5
    }

    pub fn new(id: ConnId, version: Version, mount: Mount, session: SessionId, now: Now) -> Conn {
        Conn {
            id,
            phase: Phase::Connecting,
            version,
            mount,
            session,
            out: OutBuf::default(),
            out_max: usize::MAX,
            out_largest: 0,
            dirty: false,
            paused: false,
            unread: false,
            hold: Vec::new(),
            arrived: crate::store::position::Seq(0),
            ended: false,
            fence: Fence::Open,
            keep_alive_micros: 0,
            last_seen: now.mono,
            since: now.wall,
            partial_since: None,
            stalled_since: None,
            max_packet_out: u32::MAX,
            problem_info: true,
            aliases_in: AliasesIn::default(),
            aliases_out: AliasesOut::default(),
            route: None,
            acks: AckQueue::default(),
            open_publishes: 0,
            acks_max: u16::MAX,
            appends: Vec::new(),
            appends_total: 0,
            username: None,
            applicant: None,
            expires: None,
            bridge: false,
            auth_method: None,
            reauth: Reauth::Idle,
            max_packet_in: u32::MAX,
            quota: ConnQuota::default(),
            pipeline: Pipeline::default(),
            traffic: Traffic::default(),
        }
    }
}

pub(crate) const fn protocol_error(why: &'static str, statement: &'static str) -> Violation {
    Violation { reason: Reason::PROTOCOL_ERROR, why, statement }
}
