//! A scenario: everything that a run is made from, as data. Producers are a seed ([`generate`]), a test,
//! a fuzzer or a hand; the executor is [`crate::world::run`]. Times are milliseconds of virtual time.

mod cluster;
mod file;
pub mod generate;
mod guests;
pub mod joint;
mod later;
mod limits;
pub mod new_groups;
pub mod pipelined;
pub mod quiet;

pub use joint::{JointKnobs, LinkFault};
pub use limits::TimedLimits;
use serde::{Deserialize, Serialize};

/// A whole run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Draws of network, store and shards come from it.
    pub seed: u64,
    /// Who takes part.
    pub topology: Topology,
    /// What an operator would have set.
    pub knobs: Knobs,
    /// Temper of network and store.
    pub world: WorldKnobs,
    /// What clients do, by time.
    pub ops: Vec<TimedOp>,
    /// What goes wrong, by time.
    pub faults: Vec<TimedFault>,
    /// When the safety phase ends: faults stop, everybody reconnects and drains.
    pub calm_at_ms: u64,
    /// Who may do what, from when on, by time; the first from the beginning. None: all is allowed.
    #[serde(default)]
    pub rights: Vec<TimedRules>,
    /// How much tenants may have, from when on, by time. None: as much as they like.
    #[serde(default)]
    pub limits: Vec<TimedLimits>,
    /// Nothing goes wrong and nobody is in a hurry: clients get exactly what the reference broker says.
    #[serde(default)]
    pub quiet: bool,
    /// If set, the nodes run on the real cluster store instead of the model store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joint: Option<JointKnobs>,
}

const fn one() -> u16 {
    1
}

/// Nodes, shards and clients.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topology {
    /// Nodes; more than one share a store.
    #[serde(default = "one")]
    pub nodes: u16,
    /// Log partitions of a cluster's store; 0 for the single stream of format 1.
    #[serde(default)]
    pub partitions: u8,
    /// Shards of each node.
    pub shards: u16,
    /// Tenants; their clients have equal names.
    pub tenants: u8,
    /// By tenant: it sits on one shard. Those beyond are spread over all, but for the third.
    #[serde(default)]
    pub one_shard: Vec<bool>,
    /// All clients; a client's number is its place here.
    pub clients: Vec<ClientSpec>,
}

/// A client, for the whole run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientSpec {
    /// Its tenant.
    pub tenant: u8,
    /// MQTT client id.
    pub name: String,
    /// MQTT 5, or else 3.1.1.
    pub v5: bool,
    /// Session Expiry Interval in seconds; for 3.1.1: 0 = clean session.
    pub expiry_secs: u32,
    /// Receive Maximum announced; 0 = none.
    pub receive_maximum: u16,
    /// Topic Alias Maximum announced.
    pub alias_maximum: u16,
    /// Maximum Packet Size announced; 0 = none.
    pub max_packet: u32,
    /// Keep alive, seconds.
    pub keep_alive: u16,
    /// What it is there for.
    pub role: Role,
    /// Comes back by itself after its connection was lost, so many ms later; 0 = only when told.
    pub reconnect_ms: u64,
    /// Steps of enhanced authentication with which it connects (MQTT 5); 0 = with a password.
    #[serde(default)]
    pub auth_steps: u8,
}

/// What a client does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Publishes and subscribes as it is told.
    Any,
    /// Member of one shared group and of nothing else.
    Worker,
    /// Well-behaved witness of wills.
    Observer,
    /// Sends the bytes that it is told and keeps no state. It is judged by the broker's staying whole and by
    /// what others see; its tenant is its own.
    Stranger,
}

/// Settings drawn small on purpose; see `mast_core::settings`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "named as the settings they set")]
pub struct Knobs {
    pub receive_maximum: u16,
    pub max_inflight_out: u16,
    pub topic_alias_max: u16,
    pub topic_alias_out_max: u16,
    pub out_high_water: usize,
    pub queue_messages: usize,
    pub queue_bytes: usize,
    pub step_budget: u32,
    pub gate_deadline_ms: u64,
    pub cursor_flush_ms: u64,
    pub stall_ms: u64,
    /// 0 memory, 1 stored, 2 synced.
    pub durability: u8,
    pub offline_messages: u64,
    /// Beyond, publishes are refused instead of old messages dropped.
    #[serde(default)]
    pub offline_refuse_new: bool,
    #[serde(default)]
    pub keep_qos0: bool,
    /// 0 round robin, 1 random, 2 sticky, 3 hash of client, 4 hash of topic.
    pub share_strategy: u8,
    pub share_absence_ms: u64,
    pub sys_interval_ms: u64,
}

/// Temper of what surrounds the shards.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorldKnobs {
    /// Largest delay of a network hop, µs.
    pub net_delay_us: u64,
    /// Largest chunk in which bytes arrive.
    pub chunk: usize,
    /// Bytes that a socket takes before it would block.
    pub socket_buffer: usize,
    /// Chance in 100 that a write takes only a part.
    pub partial_write: u8,
    /// Chance in 100 that a client's end is a reset, behind all that the server read.
    #[serde(default)]
    pub resets: u8,
    /// Chance in 100 that a shard takes in what comes next before it has done all that follows from the last.
    #[serde(default)]
    pub busy: u8,
    /// Largest delay between shards, µs.
    pub peer_delay_us: u64,
    /// Largest time of a commit until it is applied, µs.
    pub store_delay_us: u64,
    /// Largest time of an fsync, µs.
    pub sync_us: u64,
    /// Largest delay of authentication, µs.
    pub auth_us: u64,
    /// The store keeps all of its log, as if its retention were long; otherwise what nobody needs goes at once.
    #[serde(default = "yes")]
    pub keeps_unneeded: bool,
    /// A foreign decoder reads every packet beside ours.
    #[serde(default = "yes")]
    pub foreign: bool,
}

/// An operation of a client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TimedOp {
    /// When.
    pub at_ms: u64,
    /// Whose.
    pub client: usize,
    /// What.
    pub op: Op,
}

/// What a client may do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Op {
    /// Connect; over a connection that it has, this is a takeover.
    Connect {
        /// Clean Start.
        clean: bool,
        /// A will.
        will: Option<WillSpec>,
    },
    /// SUBSCRIBE.
    Subscribe {
        /// Filters.
        filters: Vec<FilterSpec>,
        /// Subscription Identifier; 0 = none.
        id: u32,
    },
    /// UNSUBSCRIBE.
    Unsubscribe {
        /// Filters.
        filters: Vec<String>,
    },
    /// Several PUBLISH in a row.
    Publish {
        /// Topic name.
        topic: String,
        /// 0, 1 or 2.
        qos: u8,
        /// RETAIN.
        retain: bool,
        /// Message Expiry Interval in seconds; 0 = none.
        expiry_secs: u32,
        /// Padding of the payload, bytes.
        pad: usize,
        /// Use a topic alias (MQTT 5).
        alias: bool,
        /// How many.
        count: u32,
        /// Empty payload: removes the retained message.
        clear: bool,
    },
    /// DISCONNECT, then close.
    Disconnect {
        /// Reason 0x04 (MQTT 5): the will shall go out.
        with_will: bool,
    },
    /// The socket closes; what was on its way is cut at a random byte.
    Cut,
    /// The client vanishes without a FIN.
    Vanish,
    /// Stops reading for so long.
    StopReading {
        /// ms.
        ms: u64,
    },
    /// Stops acknowledging for so long.
    StopAcking {
        /// ms.
        ms: u64,
    },
    /// Sends bytes that are no MQTT.
    Garbage {
        /// They follow from it.
        seed: u64,
    },
    /// PINGREQ.
    Ping,
    /// Bytes of a stranger, over the connection that it has or a new one.
    Raw {
        /// They need not be MQTT.
        bytes: Vec<u8>,
        /// Over a new connection; the old one stays open.
        anew: bool,
    },
    /// AUTH 0x19, where the connection began with enhanced authentication.
    Reauthenticate,
    /// Several operations at one instant, without waiting for responses.
    Pipeline {
        /// In the order of their packets.
        ops: Vec<Op>,
    },
    /// CONNECT, a QoS 0 PUBLISH and DISCONNECT, then close without waiting for CONNACK.
    PublishAndClose {
        /// Topic of the PUBLISH.
        topic: String,
        /// Will of the CONNECT.
        will: Option<WillSpec>,
    },
}

/// A will.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WillSpec {
    /// 0, 1 or 2.
    pub qos: u8,
    /// RETAIN.
    pub retain: bool,
    /// Will Delay Interval, seconds (MQTT 5).
    pub delay_secs: u32,
}

/// A filter with its options.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FilterSpec {
    /// The filter, `$share/…` included.
    pub filter: String,
    /// 0, 1 or 2.
    pub qos: u8,
    /// No Local (MQTT 5).
    pub no_local: bool,
    /// Retain As Published (MQTT 5).
    pub rap: bool,
    /// Retain Handling (MQTT 5).
    pub retain_handling: u8,
}

/// A fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TimedFault {
    /// When.
    pub at_ms: u64,
    /// What.
    pub fault: Fault,
}

/// What may go wrong.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Fault {
    /// The process dies and comes back.
    Crash {
        /// The power fails with it: what was not synced may be lost.
        power: bool,
        /// How long it is away, ms.
        down_ms: u64,
        /// The moment.
        #[serde(default)]
        moment: Moment,
    },
    /// Commits with appends are refused for so long.
    StoreFull {
        /// ms.
        ms: u64,
    },
    /// The store refuses all for so long.
    StoreDown {
        /// ms.
        ms: u64,
    },
    /// Commits get no answer for so long; they may be applied or not.
    StoreSilent {
        /// ms.
        ms: u64,
    },
    /// The next fsync takes so long.
    SlowSync {
        /// ms.
        ms: u64,
    },
    /// A tenant of strangers ends.
    EndTenant {
        /// Which.
        tenant: u8,
    },
    /// A node of a cluster sends its clients to the others, or lets them in again.
    SendAway {
        /// Which.
        node: u16,
        /// Whether it does.
        on: bool,
    },
    /// The node that has a client's connection stands still, and then goes on as if nothing had been.
    StandStill {
        /// Whose.
        client: usize,
        /// ms.
        ms: u64,
    },
    /// The wall clock is set forward or back; the monotonic clock does not notice.
    SetClock {
        /// ms.
        by_ms: i64,
    },
    /// Some streams have no leader for a while. This and the following faults need [`Scenario::joint`].
    ChangeLeaders {
        /// How long the election takes.
        ms: u64,
        /// The old leader's server has failed, and the consumers with it.
        server_fails: bool,
    },
    /// The cores lose some requests and responses.
    LoseMessages {
        /// For how long.
        ms: u64,
    },
    /// The link between an edge and the cores fails.
    Link {
        /// It is the edge that has this client's connection.
        client: usize,
        /// For how long.
        ms: u64,
        /// How it fails.
        fault: LinkFault,
    },
    /// The edge that trims the log dies right after one of its next writes.
    CrashJanitor {
        /// The writes that it completes before that one.
        after_writes: u8,
        /// How long it stays down.
        down_ms: u64,
    },
    /// An operator raises the number of log partitions.
    AddPartitions {
        /// The new number.
        count: u8,
    },
}

impl Fault {
    /// The client through which the fault chooses its node.
    const fn client_mut(&mut self) -> Option<&mut usize> {
        match self {
            Fault::StandStill { client, .. } | Fault::Link { client, .. } => Some(client),
            _ => None,
        }
    }

    /// Whether only the real cluster store can have it.
    #[must_use]
    pub const fn needs_joint(&self) -> bool {
        matches!(
            self,
            Fault::ChangeLeaders { .. }
                | Fault::LoseMessages { .. }
                | Fault::Link { .. }
                | Fault::CrashJanitor { .. }
                | Fault::AddPartitions { .. }
        )
    }
}

/// When a process dies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Moment {
    /// At its time, whatever happens then: mostly nothing.
    #[default]
    Any,
    /// When the store has next written something, and nobody knows yet.
    Commit,
    /// The same, with a watermark among it: cursors of sessions may be on their way.
    Watermark,
}

/// Rules that are in use from some time on, until the next.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TimedRules {
    /// From when.
    pub at_ms: u64,
    /// All of the list; what none allows is forbidden.
    pub rules: Vec<RuleSpec>,
    /// Ordered rules before the list.
    #[serde(default)]
    pub ordered: Vec<OrderedSpec>,
}

/// An ordered rule; see `mast_core::authz::ordered`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OrderedSpec {
    /// Of the node, and not of each tenant.
    pub node: bool,
    /// What it says.
    pub allow: bool,
    /// About what.
    pub about: AboutSpec,
    /// For one user alone.
    pub user: Option<String>,
    /// For users of one group alone.
    pub group: Option<String>,
    /// About which topics; with `%c`, `%u` and `${home}`.
    pub filter: String,
}

/// What an ordered rule is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "named for what they are about")]
pub enum AboutSpec {
    Publish,
    Subscribe,
    Receive,
    All,
}

/// A rule; see `mast_core::authz`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RuleSpec {
    /// For one user, or for all, with `%c` for the client's id.
    pub user: Option<String>,
    /// What it says.
    pub grant: GrantSpec,
    /// About which topics.
    pub filter: String,
}

/// What a rule says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "named for what they grant")]
pub enum GrantSpec {
    Read,
    Write,
    ReadWrite,
    Deny,
}

/// For scenarios that were written down before a knob was there.
fn yes() -> bool {
    true
}
