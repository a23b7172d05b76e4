//! Admin queries and commands for a shard: sessions, subscriptions, retained messages and tenant deletion.
//! Each request does a bounded amount of work; a longer task continues from the position in the response. A
//! request names its tenant and never returns another tenant's data. Only [`AdminRequest::DropSums`],
//! [`AdminRequest::Connections`] and [`AdminRequest::Nodes`] cover all tenants; they return only numbers, for the admin layer's
//! own use.

pub mod inspect;
pub mod lockout;
pub mod narrowed;

pub use crate::conn::disconnected::Disconnected;

use crate::authz::Denied;
use crate::codec::{Reason, SubOptions, Version};
use crate::identity::ClientType;
use crate::ids::{ConnId, NodeId, TenantId};
use crate::message::Message;
use crate::store::port::CommitResult;
use crate::sys::drops::TenantDrops;
use crate::sys::{TenantCounters, TenantUsage};
use crate::time::Wall;
use crate::topic::RetainedCursor;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Selects sessions. The default matches all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionFilter {
    /// Matches client IDs with this prefix.
    pub client_prefix: Box<str>,
    /// Matches sessions owned by this user.
    pub user: Option<Box<str>>,
    /// Matches only online (true) or offline (false) sessions.
    pub connected: Option<bool>,
}

/// An admin query or command.
#[derive(Clone, Debug)]
pub enum AdminRequest {
    /// Examines or changes a queue, a group or the statistics.
    Inspect(inspect::Inspection),
    /// Changes the session of a client that can no longer log in.
    Lockout(lockout::Lockout),
    /// Does nothing. The response confirms that all earlier inputs have been handled.
    Fence,
    /// Counts the connections of all tenants. Answered with [`AdminResponse::Connections`].
    Connections,
    /// Lists the cluster's nodes. Answered with [`AdminResponse::Nodes`], or with [`AdminResponse::Missing`] on a single
    /// node.
    Nodes,
    /// Lists a page of sessions. Answered with [`AdminResponse::Sessions`].
    Sessions {
        /// The tenant to query.
        tenant: TenantId,
        /// The session slot at which to start.
        from: u32,
        /// Maximum number of sessions in the page.
        max: u32,
        /// The sessions to include.
        filter: SessionFilter,
    },
    /// Like [`AdminRequest::Session`], but counts the session's messages in the log: `lag` is their number, and `queued` and
    /// `queued_bytes` include them.
    SessionWithBacklog {
        /// The session's tenant.
        tenant: TenantId,
        /// The client ID.
        client: Box<str>,
    },
    /// Counts the offline sessions that are not yet taken over from departed nodes. Answered with [`AdminResponse::Loading`].
    Orphans,
    /// From now on, new sessions and subscriptions wait if their tenant has a limit on them, because the node has not counted
    /// its offline sessions yet.
    BeginLoading,
    /// Decides what has waited since [`AdminRequest::BeginLoading`].
    EndLoading,
    /// Describes one session. Answered with [`AdminResponse::Session`].
    Session {
        /// The session's tenant.
        tenant: TenantId,
        /// The client ID.
        client: Box<str>,
    },
    /// Lists a session's subscriptions in filter order. Answered with [`AdminResponse::Subscriptions`].
    Subscriptions {
        /// The session's tenant.
        tenant: TenantId,
        /// The client ID.
        client: Box<str>,
        /// Start after this filter.
        after: Option<Box<str>>,
        /// Maximum number of subscriptions in the page.
        max: u32,
    },
    /// Disconnects a client. The session treats this as an abnormal disconnect.
    Disconnect {
        /// The client's tenant.
        tenant: TenantId,
        /// The client ID.
        client: Box<str>,
        /// Sent to an MQTT 5 client. An MQTT 3.x connection is just closed.
        reason: Reason,
    },
    /// Ends an offline session, which publishes any pending will. The response follows once that is stored.
    EndSession {
        /// The session's tenant.
        tenant: TenantId,
        /// The client ID.
        client: Box<str>,
    },
    /// Lists retained messages. Must be sent to the tenant's home shard. Answered with [`AdminResponse::Retained`].
    Retained {
        /// The tenant to query.
        tenant: TenantId,
        /// The filter and the position at which to start.
        cursor: Box<RetainedCursor>,
        /// Maximum number of messages in the page.
        max: u32,
    },
    /// Removes a topic's retained message, like an empty retained publish. Must be sent to the tenant's home
    /// shard. The response follows once that is stored.
    RemoveRetained {
        /// The topic's tenant.
        tenant: TenantId,
        /// The topic.
        topic: Box<str>,
    },
    /// Reads the tenant's counters on this shard.
    Usage {
        /// The tenant to query.
        tenant: TenantId,
    },
    /// Reads the tenant's limits and its usage on this shard. Answered with [`AdminResponse::Limits`].
    Limits {
        /// The tenant to query.
        tenant: TenantId,
    },
    /// Lists the tenant's authorization denials on this shard. Answered with [`AdminResponse::Denials`].
    Denials {
        /// The tenant to query.
        tenant: TenantId,
    },
    /// Reads the tenant's drop statistics on this shard. Answered with [`AdminResponse::Drops`].
    Drops {
        /// The tenant to query.
        tenant: TenantId,
    },
    /// Counts each tenant's dropped messages on this shard. Answered with [`AdminResponse::DropSums`].
    DropSums,
    /// Runs one step of a tenant's deletion: disconnects clients, ends sessions without their wills and
    /// removes retained messages. Answered with [`AdminResponse::Left`] once the step is stored.
    ///
    /// Send it only after the tenant's clients are being refused, and repeat it until nothing is left. When
    /// all shards are empty, send it to each once more: a client on one shard may have left a retained
    /// message on a shard that finished earlier. In a cluster it clears only memory; the tenant's stored data
    /// is removed in one operation after all nodes have finished.
    EndTenant {
        /// The tenant being deleted.
        tenant: TenantId,
    },
    /// Frees a deleted tenant's remaining state: groups, interest and counters. Send it once nothing of the
    /// tenant is left on any node.
    ForgetTenant {
        /// The deleted tenant.
        tenant: TenantId,
    },
}

/// The response to an [`AdminRequest`].
#[derive(Clone, Debug)]
pub enum AdminResponse {
    /// The result of an inspection.
    Inspected(inspect::Inspected),
    /// The request succeeded.
    Done,
    /// The requested object does not exist.
    Missing,
    /// Number of clients that are connected or connecting.
    Connections(u64),
    /// The cluster's nodes, as far as this node knows.
    Nodes {
        /// This node.
        own: NodeId,
        /// The nodes that hold a lease, including this one.
        there: Vec<NodeId>,
    },
    /// Not possible now, for example because the client is connected or its record is being written.
    Busy,
    /// The store refused the operation or timed out.
    Failed(CommitResult),
    /// The store could not be read.
    ReadFailed,
    /// A page of sessions, and where the next page begins.
    Sessions {
        /// The sessions, in slot order.
        sessions: Vec<SessionInfo>,
        /// The slot at which to continue; `None` on the last page.
        next: Option<u32>,
    },
    /// One session.
    Session(Box<SessionInfo>),
    /// A page of subscriptions.
    Subscriptions {
        /// The subscriptions, in filter order.
        subscriptions: Vec<SubscriptionInfo>,
        /// Whether more subscriptions follow.
        more: bool,
    },
    /// A page of retained messages.
    Retained {
        /// The messages, in topic order.
        messages: Vec<Arc<Message>>,
        /// Where to continue; `None` on the last page.
        next: Option<Box<RetainedCursor>>,
    },
    /// A tenant's counters on this shard.
    Usage(Box<TenantCounters>),
    /// A tenant's limits, usage and limit hits on this shard.
    Limits(Box<TenantUsage>),
    /// A tenant's recent denials, in no particular order.
    Denials(Vec<Denied>),
    /// A tenant's drop statistics; `None` if nothing was dropped.
    Drops(Option<Box<TenantDrops>>),
    /// The number of dropped messages of each tenant that has any.
    DropSums(Vec<(TenantId, u64)>),
    /// How far this shard has loaded the state of departed nodes.
    Loading(LoadingProgress),
    /// The work that remains on this shard, for example in a tenant's deletion.
    Left {
        /// Number of sessions, plus retained messages on the home shard.
        count: u64,
    },
}

/// How far a shard has loaded what its node's lists and limits need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoadingProgress {
    /// The sessions that are known to be left. An unfinished search for them counts as one more.
    pub pending: u64,
    /// The sessions that have been loaded since the start, except those for which a client waited.
    pub loaded: u64,
    /// The tenants whose retained messages are being loaded whole.
    pub retained_tenants: u64,
}

/// A snapshot of a session, for the admin API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionInfo {
    /// The client ID.
    pub client: Box<str>,
    /// The user that owns it; `None` if anonymous.
    pub user: Option<Box<str>>,
    /// The address of its last connection, if known.
    pub source: Option<core::net::IpAddr>,
    /// Its connection, if it has one.
    pub connection: Option<ConnectionInfo>,
    /// When it went offline.
    pub away_since: Option<Wall>,
    /// It outlives its connections.
    pub persistent: bool,
    /// Selects its backlog limits.
    pub client_type: ClientType,
    /// Session Expiry Interval in seconds; `u32::MAX` means never.
    pub expiry_secs: u32,
    /// Number of subscriptions.
    pub subscriptions: u32,
    /// Number of messages sent but not yet acknowledged.
    pub inflight: u32,
    /// The limit on `inflight`.
    pub inflight_max: u16,
    /// Number of QoS 2 messages received but not yet released.
    pub inbound: u32,
    /// Number of messages queued in memory.
    pub queued: u32,
    /// Size of the queued messages, in bytes.
    pub queued_bytes: u64,
    /// If it is reading from the log, its distance from the head. This counts the log entries of all tenants.
    pub lag: Option<u64>,
    /// It has a will.
    pub will: bool,
    /// Increases with each connection.
    pub epoch: u64,
    /// How its last connection on this node ended.
    pub last_disconnect: Option<Disconnected>,
}

/// A snapshot of a connection, for the admin API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionInfo {
    /// The driver's handle, with which it can look up the address.
    pub id: ConnId,
    /// Protocol version.
    pub version: Version,
    /// Keep alive in seconds; 0 if disabled.
    pub keep_alive: u32,
    /// When its CONNECT was admitted.
    pub since: Wall,
    /// When its credential expires.
    pub expires: Option<Wall>,
    /// Pending output, in bytes.
    pub out_bytes: u64,
}

/// A snapshot of a subscription, for the admin API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriptionInfo {
    /// The filter as the client sent it.
    pub filter: Box<str>,
    /// Its options.
    pub options: SubOptions,
    /// Subscription Identifier; 0 = none.
    pub id: u32,
}
