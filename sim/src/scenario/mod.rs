//! A scenario: the data that fully determines a run. It comes from a seed ([`generate`]), a test, a fuzzer or a file,
//! and [`crate::world::run`] executes it. Times are milliseconds of simulated time.

mod cluster;
pub mod declared;
mod extras;
mod file;
pub mod generate;
pub mod joint;
mod layout;
mod limits;
pub mod new_groups;
pub mod operated;
pub mod pipelined;
mod presence;
pub mod quiet;
pub(crate) mod receipts;
mod strained;
mod tenant_deletion;

pub use joint::{JointKnobs, LinkFault};
pub use layout::{Layout, LinkShape};
pub use limits::TimedLimits;
use serde::{Deserialize, Serialize};

/// The description of one run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Seeds the random choices of the network, the store and the shards.
    pub seed: u64,
    /// The nodes, tenants and clients.
    pub topology: Topology,
    /// The broker's settings.
    pub knobs: Knobs,
    /// The behaviour of the simulated network and store.
    pub world: WorldKnobs,
    /// Client operations, in time order.
    pub ops: Vec<TimedOp>,
    /// Injected faults, in time order.
    pub faults: Vec<TimedFault>,
    /// When faults stop. All clients then reconnect and finish their work.
    pub calm_at_ms: u64,
    /// Authorization rule sets, in time order; the first applies from the start. If empty, everything is allowed.
    #[serde(default)]
    pub permissions: Vec<TimedRules>,
    /// Changes of tenant limits, in time order. If empty, there are no limits.
    #[serde(default)]
    pub limits: Vec<TimedLimits>,
    /// Whether the run has only one correct outcome, so that deliveries must match the reference broker exactly.
    #[serde(default)]
    pub quiet: bool,
    /// If set, the nodes run on the real cluster store instead of the model store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joint: Option<JointKnobs>,
}

const fn default_nodes() -> u16 {
    1
}

/// Nodes, shards and clients.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topology {
    /// Number of nodes. Several nodes share a store.
    #[serde(default = "default_nodes")]
    pub nodes: u16,
    /// Log partitions of a cluster's store, which has at least one.
    #[serde(default)]
    pub partitions: u8,
    /// Number of shards per node.
    pub shards: u16,
    /// Number of tenants. Different tenants use the same client IDs.
    pub tenants: u8,
    /// For each tenant, whether it is placed on a single shard. Without an entry, tenant 2 is on a single shard and
    /// every other tenant is spread over all shards.
    #[serde(default)]
    pub one_shard: Vec<bool>,
    /// All clients. Operations and facts refer to a client by its index here.
    pub clients: Vec<ClientSpec>,
}

/// A client's configuration, which is fixed for the whole run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientSpec {
    /// Index of its tenant.
    pub tenant: u8,
    /// MQTT client id.
    pub name: String,
    /// True for MQTT 5, false for 3.1.1.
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
    /// Its role in the run.
    pub role: Role,
    /// Delay before it reconnects after losing its connection, ms; 0 = only on a `Connect` operation.
    pub reconnect_ms: u64,
    /// Number of enhanced authentication steps when it connects (MQTT 5); 0 = it uses a password.
    #[serde(default)]
    pub auth_steps: u8,
}

/// The role of a client in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// An ordinary client, which publishes and subscribes.
    Any,
    /// Subscribes to one shared group and nothing else.
    Worker,
    /// A well-behaved client that subscribes to all wills.
    Observer,
    /// A raw client: sends arbitrary bytes and keeps no session state. It has a separate tenant. The oracles check that
    /// the broker survives and that other clients are unaffected.
    Stranger,
}

/// Broker settings, often deliberately small; see `mast_core::settings`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "named after the settings")]
pub struct Knobs {
    pub receive_maximum: u16,
    pub max_inflight_out: u16,
    pub topic_alias_max: u16,
    pub topic_alias_out_max: u16,
    pub out_high_water: usize,
    pub queue_messages: usize,
    pub queue_bytes: usize,
    pub step_budget: u32,
    pub store_deadline_ms: u64,
    pub cursor_flush_ms: u64,
    pub stall_ms: u64,
    /// 0 memory, 1 stored, 2 synced.
    pub durability: u8,
    pub offline_messages: u64,
    /// `offline.max_bytes`, unless it has its default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offline_bytes: Option<u64>,
    /// Refuse new publishes when an offline queue is full, instead of dropping its oldest messages.
    #[serde(default)]
    pub offline_refuse_new: bool,
    #[serde(default)]
    pub keep_qos0: bool,
    /// `mqtt.emqx_prefixes`, which [`Op::PublishDelayed`] needs.
    #[serde(default)]
    pub emqx_prefixes: bool,
    pub share_absence_ms: u64,
    pub sys_interval_ms: u64,
}

/// The behaviour of the simulated network, store and authenticator.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorldKnobs {
    /// Largest delay of a network hop, µs.
    pub net_delay_us: u64,
    /// Largest chunk in which bytes arrive.
    pub chunk: usize,
    /// Bytes that a socket accepts before a write would block.
    pub socket_buffer: usize,
    /// Percentage of socket writes that are partial.
    pub partial_write: u8,
    /// Percentage of client closes that reach the server as a reset, after all the bytes that it has read.
    #[serde(default)]
    pub resets: u8,
    /// Probability, in percent, that a shard gets its next input before it has finished the work for the previous one.
    #[serde(default)]
    pub busy: u8,
    /// Largest delay between shards, µs.
    pub peer_delay_us: u64,
    /// Largest delay until a commit is applied, µs.
    pub store_delay_us: u64,
    /// Largest duration of an fsync, µs.
    pub sync_us: u64,
    /// Largest delay of authentication, µs.
    pub auth_us: u64,
    /// The store keeps its whole log, as with a long retention. Otherwise it immediately trims entries that no session
    /// needs.
    #[serde(default = "default_true")]
    pub keeps_unneeded: bool,
    /// A third-party decoder also reads every packet that clients receive.
    #[serde(default = "default_true")]
    pub foreign: bool,
}

/// A client operation and its time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TimedOp {
    /// When it runs.
    pub at_ms: u64,
    /// Index of the client.
    pub client: usize,
    /// The operation.
    pub op: Op,
}

/// An operation of a client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Op {
    /// Opens a connection and sends CONNECT. If the client is already connected, this is a takeover.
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
    /// Sends one or more PUBLISH packets in a row.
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
        /// Number of messages.
        count: u32,
        /// Empty payload: removes the retained message.
        clear: bool,
    },
    /// Sends one PUBLISH to `$delayed/SECONDS/TOPIC`.
    PublishDelayed {
        /// The topic on which it is delivered.
        topic: String,
        /// 0, 1 or 2.
        qos: u8,
        /// How long it waits.
        delay_secs: u32,
    },
    /// DISCONNECT, then close.
    Disconnect {
        /// Use reason code 0x04 (MQTT 5), which asks the server to publish the will.
        with_will: bool,
    },
    /// Closes the socket. Bytes in transit are truncated at a random point.
    Cut,
    /// The client vanishes without a FIN.
    Vanish,
    /// Stops reading from the socket for a while.
    StopReading {
        /// Duration.
        ms: u64,
    },
    /// Stops acknowledging messages for a while.
    StopAcking {
        /// Duration.
        ms: u64,
    },
    /// Sends bytes that are not valid MQTT.
    Garbage {
        /// Seed that generates the bytes.
        seed: u64,
    },
    /// PINGREQ.
    Ping,
    /// Sends bytes from a raw client, on its current connection or a new one.
    Raw {
        /// The bytes, which need not be valid MQTT.
        bytes: Vec<u8>,
        /// Use a new connection, and leave the old one open.
        anew: bool,
    },
    /// Sends AUTH 0x19 (Re-authenticate) if the connection uses enhanced authentication.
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

/// A fault and its time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TimedFault {
    /// When it is injected.
    pub at_ms: u64,
    /// The fault.
    pub fault: Fault,
}

/// A fault that the simulator can inject.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Fault {
    /// The process crashes and restarts.
    Crash {
        /// The power also fails, so unsynced writes may be lost.
        power: bool,
        /// How long the node stays down.
        down_ms: u64,
        /// The event that triggers the crash.
        #[serde(default)]
        moment: Moment,
    },
    /// The store refuses commits that append messages.
    StoreFull {
        /// Duration.
        ms: u64,
    },
    /// The store refuses all requests.
    StoreDown {
        /// Duration.
        ms: u64,
    },
    /// Commits get no response; they may or may not be applied.
    StoreSilent {
        /// Duration.
        ms: u64,
    },
    /// The next fsync is slow.
    SlowSync {
        /// Duration of the fsync.
        ms: u64,
    },
    /// A tenant of raw clients is deleted.
    EndTenant {
        /// Index of the tenant.
        tenant: u8,
    },
    /// A cluster node starts or stops redirecting its clients to other nodes.
    SendAway {
        /// Index of the node.
        node: u16,
        /// True to start redirecting, false to accept clients again.
        on: bool,
    },
    /// The node that has a client's connection stalls, and then resumes without knowing that it stalled.
    StandStill {
        /// Index of the client.
        client: usize,
        /// Duration.
        ms: u64,
    },
    /// The wall clock is set forward or back. The monotonic clock is unaffected.
    SetClock {
        /// The step; negative sets the clock back.
        by_ms: i64,
    },
    /// All nodes are off for a long time, which passes only on the wall clock.
    Outage {
        /// Duration.
        ms: u64,
    },
    /// An operator or the shell acts on tenant 0. It needs the model store.
    Operator(operated::Action),
    /// Some streams have no leader for a while. This and the following faults need [`Scenario::joint`].
    ChangeLeaders {
        /// How long the election takes.
        ms: u64,
        /// The old leader's server has failed, and the consumers with it.
        server_fails: bool,
    },
    /// The core nodes lose some requests and responses.
    LoseMessages {
        /// Duration.
        ms: u64,
    },
    /// The link between an edge and the core nodes fails.
    Link {
        /// Selects the edge that has this client's connection.
        client: usize,
        /// Duration.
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

    /// Whether this fault requires the real cluster store ([`Scenario::joint`]).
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

/// The trigger of a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Moment {
    /// Exactly at the scheduled time, when the node is usually idle.
    #[default]
    Any,
    /// After the store's next write, before the shards learn of it.
    Commit,
    /// Like `Commit`, but after a write that includes a watermark, when session cursors may be in flight.
    Watermark,
}

/// A set of authorization rules that applies until the next set replaces it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TimedRules {
    /// When it starts to apply.
    pub at_ms: u64,
    /// The ACL. Anything that it does not allow is denied.
    pub rules: Vec<RuleSpec>,
    /// Ordered rules, which are evaluated before the ACL.
    #[serde(default)]
    pub ordered: Vec<OrderedSpec>,
}

/// An ordered rule; see `mast_core::authz::ordered`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OrderedSpec {
    /// True for a node rule, false for a rule of every tenant.
    pub node: bool,
    /// True to allow, false to deny.
    pub allow: bool,
    /// The action that it applies to.
    pub about: AboutSpec,
    /// Restricts the rule to one user.
    pub user: Option<String>,
    /// Restricts the rule to the users in one group.
    pub group: Option<String>,
    /// Topic filter, which may contain `%c`, `%u` and `${home}`.
    pub filter: String,
}

/// The action that an ordered rule applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "named after the actions")]
pub enum AboutSpec {
    Publish,
    Subscribe,
    Receive,
    All,
}

/// An ACL rule; see `mast_core::authz`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RuleSpec {
    /// The user that it applies to. `None` means all users, with `%c` in the filter standing for the client ID.
    pub user: Option<String>,
    /// The access that it grants or denies.
    pub grant: GrantSpec,
    /// Topic filter.
    pub filter: String,
}

/// The access that an ACL rule grants or denies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "named for what they grant")]
pub enum GrantSpec {
    Read,
    Write,
    ReadWrite,
    Deny,
}

/// Default for options that older scenario files do not contain.
fn default_true() -> bool {
    true
}
