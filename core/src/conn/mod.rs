//! A client connection inside its shard: what lives as long as the socket.

pub(crate) mod events;
pub mod handshake;
pub(crate) mod message_id;
pub mod outbuf;

pub(crate) mod acks;
pub(crate) mod admit;
pub(crate) mod alias;
pub(crate) mod close;
pub(crate) mod pipeline;
pub(crate) mod receive;
pub(crate) mod timing;

pub use crate::identity;

use crate::codec::Version;
use crate::conn::acks::AckQueue;
use crate::conn::alias::{AliasesIn, AliasesOut};
use crate::conn::outbuf::OutBuf;
use crate::conn::pipeline::Pipeline;
use crate::ids::{ConnId, SessionId};
use crate::publish::cache::RouteCache;
use crate::quota::ConnQuota;
use crate::subscribe::fence::Fence;
use crate::sys::traffic::Traffic;
use crate::tenant::mount::Mount;
use crate::time::{Mono, Now, Wall};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Where a connection is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// CONNACK waits for the store: nothing is read from the client's stream.
    Connecting,
    /// CONNACK is out.
    Online,
    /// Nothing more is read; the driver was told to close.
    Closing,
}

/// Where a re-authentication stands (MQTT 5, 4.12.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reauth {
    /// None is under way.
    #[default]
    Idle,
    /// An AUTH waits for its answer.
    Asked,
    /// Another AUTH is next meanwhile; nothing behind it is handled.
    Followed,
}

/// A connection.
#[derive(Debug)]
pub(crate) struct Conn {
    pub id: ConnId,
    pub phase: Phase,
    pub version: Version,
    pub mount: Mount,
    pub session: SessionId,
    pub out: OutBuf,
    /// Largest output of its own, bytes; see [`Conn::is_deaf`].
    pub out_max: usize,
    /// The largest shared payload since the output was last empty. One large message does not make a slow consumer.
    pub out_largest: u32,
    /// In the dirty list.
    pub dirty: bool,
    /// The driver was told to stop reading.
    pub paused: bool,
    /// The driver itself does not read it for now.
    pub unread: bool,
    /// Bytes not yet processed: an incomplete frame, or whatever came while nothing could be processed.
    pub hold: Vec<u8>,
    /// Where its CONNECT stands in the order of a store that several nodes share.
    pub arrived: crate::store::position::Seq,
    /// The client sends nothing more: the connection ends when `hold` is handled.
    pub ended: bool,
    /// Of the SUBSCRIBE that is next in `hold`, if one is.
    pub fence: Fence,
    /// Silence allowed, µs; 0 = any.
    pub keep_alive_micros: u64,
    pub last_seen: Mono,
    /// Its CONNECT was admitted then.
    pub since: Wall,
    /// Since when an incomplete packet is known to wait for its rest.
    pub partial_since: Option<Mono>,
    /// Since when output waits without any progress.
    pub stalled_since: Option<Mono>,
    /// Maximum Packet Size of the client, bytes.
    pub max_packet_out: u32,
    /// The client wants reason strings and user properties [MQTT-3.1.2-29].
    pub problem_info: bool,
    pub aliases_in: AliasesIn,
    pub aliases_out: AliasesOut,
    /// What is known of the topic it published to last.
    pub route: Option<Box<RouteCache>>,
    pub acks: AckQueue,
    /// QoS 1 and 2 publishes received on this connection that are not finished (MQTT 5, 4.9).
    pub open_publishes: u32,
    /// Our Receive Maximum towards this client.
    pub acks_max: u16,
    /// Appends of this connection that the store has not answered.
    pub appends: Vec<(u64, u32)>,
    pub appends_total: u32,
    pub username: Option<Box<str>>,
    /// Client id and address, until CONNACK, to report a refusal.
    pub applicant: Option<Box<(Box<str>, Option<core::net::IpAddr>)>>,
    /// When what the client proved itself with ends.
    pub expires: Option<Wall>,
    /// A stock bridge: its subscriptions act as no-local and retain-as-published.
    pub bridge: bool,
    pub auth_method: Option<Box<str>>,
    pub reauth: Reauth,
    /// Largest packet from the client, as it was told.
    pub max_packet_in: u32,
    pub quota: ConnQuota,
    pub pipeline: Pipeline,
    /// Not yet added to the tenant's counters.
    pub traffic: Traffic,
}

impl Conn {
    /// It goes on sending what has to be answered, and reads no answers: it is read no further until it does.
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
