//! Messages between shards. They are small, ordered per pair of shards, and carry MQTT messages as shared
//! pointers. Those for shared subscriptions are also sent between nodes.
//!
//! A shard's *interest* is the leading levels of its subscribers' filters, which tells the other shards what
//! to forward to it. A tenant's *home shard* holds its retained messages and counts its quotas. A *group* is
//! a shared subscription, and its *leader* is the shard that assigns its messages to the member sessions.

pub(crate) mod batch;
pub mod broadcast;
pub(crate) mod delivery;
pub(crate) mod quota;
pub mod sequenced;

use crate::ids::{ConnId, NodeId, SessionId, SessionUid, ShardIx, TenantId};
use crate::message::{Message, QoS};
use crate::peer::batch::RouteBatch;
use crate::peer::quota::QuotaMsg;
use crate::store::position::{Partition, Position, Seq};
use crate::topic::{CoarseKey, RetainedCursor};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Which kind of interest a shard announces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum InterestKind {
    /// A subscriber on the sending shard wants live messages.
    Live,
    /// A persistent session or durable group on the sending shard needs the messages logged.
    Durable,
}

/// A change of a shard's coarse interest.
#[derive(Clone, Debug)]
pub struct InterestChange {
    /// The tenant that owns the topics.
    pub tenant: TenantId,
    /// Live or durable.
    pub kind: InterestKind,
    /// Identifies the leading levels of the filter.
    pub key: CoarseKey,
    /// True if the interest begins, false if it ends.
    pub on: bool,
}

/// Identifies a shared group by its slot on the shard that leads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupRef {
    /// The shard that leads the group.
    pub leader: ShardIx,
    /// Slot in the leader's table.
    pub idx: u32,
    /// Generation of the slot.
    pub generation: u32,
}

/// A session that is a member of a group. It can be on any shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberRef {
    /// The shard that owns the session.
    pub shard: ShardIx,
    /// The session's handle on that shard.
    pub session: SessionId,
    /// The session's unique ID, which is stable across slot reuse and restarts.
    pub uid: SessionUid,
}

/// A session's request to join a group.
#[derive(Clone, Debug)]
pub struct GroupJoin {
    /// The tenant of the session and the group.
    pub tenant: TenantId,
    /// The ShareName from `$share/<group>/…`.
    pub group: Box<str>,
    /// The filter without the `$share/<group>/` prefix.
    pub filter: Box<str>,
    /// The joining session.
    pub member: MemberRef,
    /// Maximum QoS of its subscription.
    pub qos: QoS,
    /// The session outlives its connections.
    pub persistent: bool,
    /// Maximum number of unacknowledged messages that it may hold; 0 if it is not connected.
    pub window: u16,
    /// The start of its subscription if that was restored from the store; `None` for a new one.
    pub start: Option<Position>,
    /// The revision of the session's record. Of two joins, the one with the later revision has the session's
    /// current location.
    pub since: Seq,
    /// The log positions of the QoS 2 group messages that it has started, and that their groups may not have stored as finished.
    pub holds: Vec<(Partition, Seq)>,
    /// Returned in [`PeerMsg::Joined`].
    pub token: u64,
}

/// How a delivery to a group member ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settled {
    /// Acknowledged, or sent at QoS 0.
    Done,
    /// The member returns it unsent or unacknowledged, so that another member can receive it.
    Returned,
    /// The session moved to another node while the start of a QoS 2 delivery was being stored. The `holds` of
    /// its next join show whether that write was applied.
    Unsure,
}

/// A message between shards.
#[derive(Clone, Debug)]
pub enum PeerMsg {
    /// Asks the home shard to load the retained messages of a SUBSCRIBE. It responds with [`PeerMsg::Fence`].
    RetainedLoad {
        /// The subscriber's tenant.
        tenant: TenantId,
        /// The filters that receive retained messages.
        filters: Vec<Box<str>>,
        /// The subscriber's connection.
        conn: ConnId,
    },
    /// Asks or reports whether a departed node still owns sessions that map to the queried shard.
    Remains {
        /// The departed node.
        node: NodeId,
        /// `None` in the request; the result in the response.
        any: Option<bool>,
    },
    /// The sender's interest changed. The response is `InterestSeen` with the same token. An empty list means
    /// that the sender has announced all its restored interest.
    Interest {
        /// Matches the response to this request.
        token: u64,
        /// The changes, in order.
        changes: Vec<InterestChange>,
    },
    /// Unblocks a connection's SUBSCRIBE. A shard sends it to itself, after the messages already queued for
    /// it, or as the response to [`PeerMsg::RetainedLoad`].
    Fence {
        /// The waiting connection.
        conn: ConnId,
    },
    /// The sender has applied an interest change.
    InterestSeen {
        /// The request's token.
        token: u64,
    },
    /// The backlog of one of the sender's offline sessions became full, or has room again.
    Full {
        /// The session's tenant.
        tenant: TenantId,
        /// The offline session.
        session: SessionUid,
        /// Its durable filters.
        filters: Arc<[Box<str>]>,
        /// Whether the backlog is now full.
        full: bool,
    },
    /// An unlogged message for the receiver's matching subscribers.
    Route {
        /// The message to fan out.
        message: Arc<Message>,
    },
    /// Several unlogged messages, in order.
    Routes(Box<RouteBatch>),
    /// Requests a page of retained messages from a tenant's home shard.
    RetainedRead {
        /// The tenant whose messages are read.
        tenant: TenantId,
        /// The scan position. Each response returns it advanced.
        cursor: Box<RetainedCursor>,
        /// Wait until the index has passed this sequence of this partition.
        fence: (Partition, Seq),
        /// Maximum number of messages in the page.
        max: u32,
        /// Matches the response to this request.
        token: u64,
    },
    /// A page of retained messages.
    RetainedPage {
        /// The request's token.
        token: u64,
        /// Where the next page begins.
        cursor: Box<RetainedCursor>,
        /// Messages with their sequence.
        entries: Vec<(Seq, Arc<Message>)>,
        /// This is the last page.
        done: bool,
    },
    /// Requests retained messages by topic, to reload the bodies that were in flight when the node failed.
    RetainedGet {
        /// The tenant whose messages are read.
        tenant: TenantId,
        /// The sender's session that needs them.
        session: SessionId,
        /// Wait until the index has passed this sequence of this partition.
        fence: (Partition, Seq),
        /// The topics to read.
        names: Vec<Box<str>>,
    },
    /// The requested retained messages that still exist.
    RetainedGot {
        /// The session from the request.
        session: SessionId,
        /// Messages with their sequence.
        entries: Vec<(Seq, Arc<Message>)>,
    },
    /// Adds a member to a group, or updates an existing member.
    GroupJoin(Box<GroupJoin>),
    /// The response to a join.
    Joined {
        /// The request's token.
        token: u64,
        /// The joining session.
        member: SessionId,
        /// The group.
        group: GroupRef,
        /// False if the group is full.
        ok: bool,
    },
    /// Removes a member from a group permanently.
    GroupLeave {
        /// The group.
        group: GroupRef,
        /// The leaving member.
        member: MemberRef,
    },
    /// A member came online (window above 0) or went offline (window 0).
    GroupPresence {
        /// The group.
        group: GroupRef,
        /// The member whose state changed.
        member: MemberRef,
        /// Maximum number of unacknowledged messages that it may hold.
        window: u16,
    },
    /// Assigns a message to one member.
    GroupDeliver {
        /// The group.
        group: GroupRef,
        /// The encoded number and properties of this delivery.
        delivery: u64,
        /// The receiving member.
        member: MemberRef,
        /// The message.
        message: Arc<Message>,
        /// Its position in the log, if it is logged.
        seq: Option<(Partition, Seq)>,
        /// Effective QoS.
        qos: QoS,
    },
    /// Asks an offline member to return its unacknowledged QoS 1 messages. With the `uid` 0, a connected member is
    /// disconnected first.
    GroupRecall {
        /// The group.
        group: GroupRef,
        /// The offline member.
        member: MemberRef,
    },
    /// Asks a member to join again if it is still subscribed. Sent if the group ended on the sender, if it
    /// does not know the member, or if the link to the member's shard restarted and may have lost messages.
    GroupRequest {
        /// The group.
        group: GroupRef,
        /// The member that should rejoin.
        member: MemberRef,
    },
    /// A member reports the end of a delivery.
    GroupSettled {
        /// The group.
        group: GroupRef,
        /// The encoded delivery, with the details of the outcome.
        delivery: u64,
        /// The reporting member.
        member: MemberRef,
        /// Whether the message was delivered or returned.
        outcome: Settled,
    },
    /// A group's stored cursor shows these QoS 2 deliveries as finished. Only a member that has asked for it gets this.
    GroupStored {
        /// The group.
        group: GroupRef,
        /// The member that has completed them.
        member: MemberRef,
        /// Their numbers, ascending.
        numbers: Vec<u64>,
    },
    /// The size of a tenant's delayed publishes that wait on the sender's shard.
    DelayedBytes {
        /// The tenant.
        tenant: TenantId,
        /// The sender's current total.
        bytes: u64,
    },
    /// Quota accounting for a tenant that is spread over the shards.
    Quota(Box<QuotaMsg>),
    /// Counters of a tenant on the sender's shard, for `$SYS` on its home shard.
    SysReport {
        /// The tenant that the counters belong to.
        tenant: TenantId,
        /// The sender's current values.
        counters: Box<crate::sys::TenantCounters>,
    },
}

/// Tenant, group and filter.
pub(crate) type GroupName = (TenantId, Box<str>, Box<str>);
