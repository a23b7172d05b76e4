//! Queries behind the console's views.
#![allow(missing_docs, reason = "each type describes its fields")]

use crate::admin_request::SubscriptionInfo;
use crate::admin_request::narrowed::NarrowedSession;
use crate::conn::service::ServiceRequest;
use crate::ids::{SessionUid, TenantId};
use crate::message::Message;
use crate::store::position::Position;
use crate::tenant::rules::Rules;
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The most messages that [`Inspection::Queue`] returns.
pub const MAX_SHOWN: usize = 100;

#[derive(Clone, Debug)]
pub enum Inspection {
    /// The counters of all tenants that have had a session or a retained message.
    Totals,
    /// The subscriptions of the sessions from slot `from` on, optionally only those that match a topic.
    Subscriptions { tenant: TenantId, from: u32, topic: Option<Box<str>> },
    /// The shared groups that this shard leads.
    Groups { tenant: TenantId },
    /// Counts the messages that a group has yet to read from the log.
    GroupLag { tenant: TenantId, name: Box<str>, filter: Box<str> },
    /// The first messages that a session is owed.
    Queue { tenant: TenantId, client: Box<str> },
    /// Drops a session's unacknowledged messages. Answered with [`Inspected::Purged`].
    Purge { tenant: TenantId, client: Box<str> },
    /// Adds the traffic of the connections from slot `from` on to their tenants' meters.
    CollectTraffic { from: u32 },
    /// The meters of the tenants from the ID `from` on. Each starts a new connection peak.
    Meters { from: u32 },
    /// Acts on a group. The response is `AdminResponse::Missing` unless this shard leads it.
    Group { tenant: TenantId, name: Box<str>, filter: Box<str>, action: GroupAction },
    /// The sessions from slot `from` on that subscribe to this filter, which includes its `$share` prefix.
    Members { tenant: TenantId, filter: Box<str>, from: u32 },
    /// At most `max` messages of a filter that follow `after` and were received at or after `since`. With a `max` of 0, the
    /// page is empty and covers everything that has been acknowledged.
    History { tenant: TenantId, filter: Box<str>, after: Position, since: Wall, max: u32 },
    /// The sessions from slot `from` on whose client ID or user name contains `text`, in one tenant or in all. ASCII case is
    /// ignored.
    Find { tenant: Option<TenantId>, text: Box<str>, from: u32 },
    /// The sessions from slot `from` on that have been connected since `since`, and have subscriptions that need the permission of
    /// the tenant's authorization service.
    Subscribers { tenant: TenantId, since: Wall, from: u32 },
    /// The offline sessions from slot `from` on, of any tenant, whose queued messages `rules` may deny in place of the active ones.
    Narrowed { rules: Arc<Rules>, from: u32 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupAction {
    /// Answered with [`Inspected::Group`].
    Show,
    /// Answered with [`Inspected::Queue`].
    Peek,
    /// Drops the messages that no member has. Answered with [`Inspected::Purged`].
    Purge,
    /// Delivers the messages since this time again. Answered with `AdminResponse::Done`.
    Rewind(Wall),
    /// Searches the part of the backlog that is only in the log. Answered with [`Inspected::Oldest`].
    Oldest,
}

crate::field::variants! {
    Inspection {
        0 Totals, 1 Subscriptions { tenant, from, topic }, 2 Groups { tenant }, 3 GroupLag { tenant, name, filter },
        4 Queue { tenant, client }, 5 Purge { tenant, client }, 6 CollectTraffic { from }, 7 Meters { from },
        8 Group { tenant, name, filter, action }, 9 Members { tenant, filter, from },
        10 History { tenant, filter, after, since, max }, 11 Find { tenant, text, from },
        12 Subscribers { tenant, since, from }, 13 Narrowed { rules, from }
    }
    GroupAction { 0 Show, 1 Peek, 2 Purge, 3 Rewind(since), 4 Oldest }
}

/// The response to an [`Inspection`].
#[derive(Clone, Debug)]
pub enum Inspected {
    Totals(Vec<(TenantId, Totals)>),
    /// Each with its client and whether that is connected, and the slot at which to continue.
    Subscriptions(Vec<(Box<str>, bool, SubscriptionInfo)>, Option<u32>),
    Groups(Vec<GroupInfo>),
    /// Each message with whether it is in flight.
    Queue(Vec<(Arc<Message>, bool)>),
    Count(u64),
    Purged(PurgeCounts),
    /// The meters that are not all zero, and the value of `from` with which to continue.
    Meters(Vec<(TenantId, Meters)>, Option<u32>),
    Group(GroupState),
    /// The receive time of the oldest message that was found.
    Oldest(Option<Wall>),
    /// Each with its client ID, and the slot at which to continue.
    Members(Vec<(SessionUid, Box<str>)>, Option<u32>),
    History(HistoryPage),
    /// Each with its client ID and whether it is connected, and the slot at which to continue.
    Found(Vec<(TenantId, Box<str>, bool)>, Option<u32>),
    /// The sessions, and the slot at which to continue.
    Narrowed(Vec<NarrowedSession>, Option<u32>),
    /// The sessions, and the slot at which to continue.
    Subscribers(Vec<Subscriber>, Option<u32>),
}

/// The outcome of a purge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PurgeCounts {
    pub dropped: u64,
    /// The messages in flight that may still arrive, including those at QoS 2 that lack only their PUBREL. A message can
    /// count as both dropped and in flight.
    pub inflight: u64,
}

crate::field::fields! { PurgeCounts { dropped, inflight } }

/// A session, and its filters with the requests that ask the authorization service about them.
#[derive(Clone, Debug)]
pub struct Subscriber {
    pub client: Box<str>,
    pub uid: SessionUid,
    pub requests: Vec<(Box<str>, ServiceRequest)>,
}

/// A group's state in memory. `waiting` messages are with no member; if it `is_behind`, the log has more. `oldest` is the
/// receive time of the oldest unacknowledged one in memory.
#[derive(Clone, Debug)]
pub struct GroupState {
    pub members: Vec<MemberState>,
    pub waiting: u64,
    pub inflight: u64,
    pub oldest: Option<Wall>,
    pub is_behind: bool,
}

/// `waiting` messages have a key that this member holds. `acknowledged` counts since it joined the current leader.
#[derive(Clone, Copy, Debug)]
pub struct MemberState {
    pub uid: SessionUid,
    pub is_receiving: bool,
    pub inflight: u64,
    pub waiting: u64,
    pub oldest: Option<Wall>,
    pub acknowledged: u64,
}

/// The next page follows `upto`. `has_gap` if messages before it are evicted or damaged.
#[derive(Clone, Debug)]
pub struct HistoryPage {
    pub messages: Vec<Arc<Message>>,
    pub upto: Position,
    pub has_gap: bool,
    pub is_last: bool,
}

/// A tenant's billable usage on one shard. Times, messages and MQTT bytes count from the shard's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Meters {
    pub connections: u64,
    pub peak_connections: u64,
    pub connection_millis: u64,
    pub messages_in: u64,
    pub messages_out: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub retained_bytes: u64,
}

/// A tenant's counters on one shard. `queued` messages wait in memory or are in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub connections: u64,
    pub sessions: u64,
    pub subscriptions: u64,
    pub retained: u64,
    pub published: u64,
    pub delivered: u64,
    pub dropped: u64,
    pub queued: u64,
}

/// A shared group. If it is `behind`, it has more messages in the log.
#[derive(Clone, Debug)]
pub struct GroupInfo {
    pub name: Box<str>,
    pub filter: Box<str>,
    pub members: usize,
    pub connected: usize,
    pub queued: usize,
    pub inflight: usize,
    pub behind: bool,
}
