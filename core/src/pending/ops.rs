//! Pending operations and the state needed to complete them. Each has a deadline, so it completes even
//! without a response.

use crate::admin_request::inspect::PurgeCounts;
use crate::conn::handshake::Admission;
use crate::ids::{ConnId, NodeId, OpId, SessionId, TenantId};
use crate::message::Message;
use crate::peer::GroupName;
use crate::pending::fallback::Fallback;
use crate::receipt::Receipt;
use crate::session::ClientKey;
use crate::session::will::Will;
use crate::slab::Slab;
use crate::store::position::{Partition, Position, Seq};
use crate::store::read::LogEntry;
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// A CONNECT whose session must be stored before the CONNACK.
#[derive(Debug)]
pub(crate) struct Connecting {
    pub conn: ConnId,
    pub session: SessionId,
    /// The record is stored even for a clean session, so that a crash does not lose its disconnect event.
    pub owes_event: bool,
    pub present: bool,
    pub admission: Box<Admission>,
    pub fallback: Fallback,
    /// The will that was pending before this CONNECT. It is restored if the CONNECT fails.
    pub previous: Option<Box<Will>>,
}

/// The packet ID of an inbound QoS 2 message that is being committed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InboundId {
    pub session: SessionId,
    pub packet_id: u16,
    /// An earlier attempt got no response from the store.
    pub again: bool,
}

/// The part of a session's backlog that precedes its read position.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BacklogInMemory {
    pub inflight: u32,
    pub queued: u32,
    pub queued_bytes: u64,
}

crate::field::fields! { BacklogInMemory { inflight, queued, queued_bytes } }

/// A delayed publish that is being appended to the queue with this session.
#[derive(Debug)]
pub(crate) struct DelayedAppend {
    pub tenant: TenantId,
    pub queue: SessionId,
    pub size: u64,
}

crate::field::fields! { DelayedAppend { tenant, queue, size } }

/// The tenant and topic of a retained publish that has reserved quota.
pub(crate) type RetainReservation = (TenantId, Box<str>);

/// The purpose of a pending operation.
#[derive(Debug)]
pub(crate) enum Op {
    /// Writes the session record for a CONNECT.
    Connect(Box<Connecting>),
    /// Commits a client's publish. `number` is its entry in the acknowledgement queue, or `None` for QoS 0.
    /// `key` hashes its topic and QoS; later publishes with the same key must not overtake it.
    Publish {
        conn: ConnId,
        number: Option<u64>,
        key: u64,
        /// The message, if connected subscribers get it even from a full store.
        live: Option<Arc<Message>>,
        inbound: Option<InboundId>,
        retained: Option<RetainReservation>,
    },
    /// Like [`Op::Publish`], for a delayed publish.
    DelayedPublish {
        conn: ConnId,
        number: Option<u64>,
        key: u64,
        inbound: Option<InboundId>,
        append: Box<DelayedAppend>,
    },
    /// Moves the will of a [holder](crate::session::holder) to a queue of delayed publishes.
    MoveHolder { holder: SessionId, will: Box<Will>, append: Box<DelayedAppend> },
    /// A read of the job that runs on a tenant's queues of delayed publishes.
    DelayedRead { tenant: TenantId },
    /// A commit of that job.
    DelayedCommit { tenant: TenantId },
    /// Deletes a packet ID after PUBREL, before PUBCOMP is sent.
    Release { conn: ConnId, session: SessionId, packet_id: u16 },
    /// A commit that a pending SUBACK or UNSUBACK waits for.
    Subscription { idx: u32, generation: u32 },
    /// Asks whether the scan with this index in a pending SUBACK would find a retained message.
    RetainedProbe { ack: (u32, u32), index: usize },
    /// Asks whether messages after a replay's position were evicted. If so, the pending SUBACK gets `note`.
    ReplayGap { ack: (u32, u32), note: String },
    /// Writes a session's cursor and window as of `version`. With `flush`, the watermark waits for it.
    Cursor { session: SessionId, version: u64, flush: bool },
    /// Writes the cursors of several sessions for a flush, each as of its version.
    CursorPage { members: Vec<(SessionId, u64)> },
    /// Appends a spilled message for a session.
    Spill { session: SessionId },
    /// Reads a page of the log for a session.
    Page { session: SessionId },
    /// Reads the page after `from` for a connector's previews.
    Preview { conn: ConnId, session: SessionId, from: Box<Position>, max_bytes: u32 },
    /// Applies the offline limits to a session's backlog before its first page is read.
    Bound { session: SessionId },
    /// Measures an offline session's backlog.
    Backlog { session: SessionId },
    /// Reads the oldest messages of a session that went offline in this epoch.
    Expire { session: SessionId, epoch: u64 },
    /// Counts a session's backlog for the admin request with this token.
    Count { session: SessionId, token: u64, in_memory: BacklogInMemory },
    /// Reads a page of a discarded backlog, to count it.
    Discarded,
    /// Reloads the bodies of in-flight messages after a restart.
    Reload { session: SessionId },
    /// Writes the record of an offline session.
    Offline {
        session: SessionId,
        /// The commit includes the cursor.
        cursor: bool,
    },
    /// Rewrites filters whose stored state is unknown.
    RewriteFilters { session: SessionId, filters: Vec<Box<str>> },
    /// Deletes an ended session's records and publishes its will.
    End {
        fallback: Fallback,
        /// Published by this commit or not at all.
        will: Option<Arc<Message>>,
    },
    /// Repeats an [`Op::End`] in a cluster without its messages, which connected subscribers get if this succeeds.
    EndWithoutMessages { fallback: Fallback },
    /// Publishes a will. `again` is set if an earlier attempt timed out.
    Will {
        tenant: TenantId,
        session: SessionId,
        will: Box<Will>,
        /// See [`Op::Publish`].
        live: Option<Arc<Message>>,
        again: bool,
    },
    /// Rewrites the record of a session whose will a full cluster has refused. Connected subscribers get `message` if this succeeds.
    WillCheck { session: SessionId, will: Box<Will>, message: Arc<Message> },
    /// Appends a spilled message for a group.
    GroupSpill { idx: u32, generation: u32 },
    /// Reads a page of the log for a group.
    GroupPage { idx: u32, generation: u32 },
    /// Any other read for a group.
    GroupRead { id: (u32, u32), purpose: GroupRead },
    /// Writes a group's cursor.
    GroupCursor { idx: u32, generation: u32 },
    /// Writes the position that this shard's idle live sessions have reached.
    Watermark,
    /// A read barrier: waits until this shard has seen everything written before a CONNECT was admitted.
    ConnectBarrier { conn: ConnId, admission: Box<Admission> },
    /// A read barrier for a SUBSCRIBE.
    Fence { conn: ConnId },
    /// A read barrier before a SUBSCRIBE requests new topics.
    CatchUp { conn: ConnId },
    /// Reads or claims a session that this node is taking over.
    Takeover { client: ClientKey },
    /// Claims the leadership of a group for this shard.
    Lead { name: GroupName },
    /// Removes the record of a group that this shard led and that has ended.
    Resign { name: GroupName },
    /// Writes a group's cursor as its leader in a cluster.
    LeaderCursor { idx: u32, generation: u32, name: GroupName },
    /// Renews this node's lease, or deletes another node's expired lease.
    Lease,
    /// Commits the writes of an admin request.
    Admin { token: u64, purpose: AdminCommit },
    /// Re-authenticates a connection.
    Auth { conn: ConnId },
    /// A request to the authorization service with this revision of its settings.
    Authorize { conn: ConnId, revision: u64 },
    /// The same for the will of a CONNECT.
    AuthorizeWill { conn: ConnId, admission: Box<Admission> },
    /// Reads a page of a departed node's sessions.
    Owned { node: NodeId },
    /// Checks for a stored session of a client that was accepted without the store.
    Verify { client: ClientKey },
    /// Loads a page of retained messages.
    Retained { tenant: TenantId, filter: Box<str>, token: u64 },
    /// Waits for this shard's earlier commits, and then reports its low-water marks.
    LowWaterBarrier { request: u64 },
    /// Passes the low-water marks to the store.
    LowWaterReport,
    /// A read for an admin request.
    Inspect { token: u64, purpose: AdminRead },
    /// The append of a presence message, possibly with a write of the session record.
    Presence { session: SessionId, is_online: bool, has_record: bool },
    /// The append of a receipt.
    Receipt(Receipt),
    /// An append that no connection waits for: a client event, or a retained QoS 0 message without a quorum.
    Event { message: Arc<Message> },
    /// Reads the retained messages of a page that are not in memory.
    Payloads(Box<crate::pending::retained_page::Page>),
}

/// The pending operations, each with its deadline.
#[derive(Debug, Default)]
pub(crate) struct Ops {
    slab: Slab<(Mono, Op)>,
}

crate::field::fields! { Ops { slab } }

impl Ops {
    pub fn begin(&mut self, deadline: Mono, op: Op) -> OpId {
        let (idx, generation) = self.slab.insert((deadline, op));
        OpId { idx, generation }
    }

    /// Removes the CONNECTs that wait for the lookup of their session.
    pub fn take_lookups(&mut self) -> Vec<(ConnId, Box<Admission>)> {
        let lookups = self.slab.iter().filter(|(_, _, (_, op))| matches!(op, Op::ConnectBarrier { .. }));
        let ids = Vec::from_iter(lookups.map(|(idx, generation, _)| OpId { idx, generation }));
        ids.into_iter()
            .filter_map(|id| match self.end(id) {
                Some(Op::ConnectBarrier { conn, admission }) => Some((conn, admission)),
                _ => None,
            })
            .collect()
    }

    /// Removes and returns an operation; `None` if it has already timed out.
    pub fn end(&mut self, id: OpId) -> Option<Op> {
        self.slab.remove(id.idx, id.generation).map(|(_, op)| op)
    }

    pub fn is_empty(&self) -> bool {
        self.slab.len() == 0
    }

    /// Number of pending operations, excluding lease writes, which recur forever.
    pub fn len(&self) -> usize {
        self.slab.iter().filter(|(_, _, (_, op))| !matches!(op, Op::Lease)).count()
    }

    /// Postpones the deadlines of the operations that may be waiting for a slow link.
    pub fn extend_transfers(&mut self, until: Mono) {
        for (deadline, op) in self.slab.values_mut() {
            // These never wait for the link's turn, or have a better alternative to waiting.
            if !matches!(
                op,
                Op::Lease
                    | Op::Auth { .. }
                    | Op::Authorize { .. }
                    | Op::AuthorizeWill { .. }
                    | Op::Fence { .. }
                    | Op::CatchUp { .. }
                    | Op::ConnectBarrier { .. }
            ) {
                *deadline = until.max(*deadline);
            }
        }
    }

    /// Removes and returns the operations whose deadline has passed, in slot order.
    pub fn overdue(&mut self, now: Mono) -> alloc::vec::Vec<(OpId, Op)> {
        let late: alloc::vec::Vec<(u32, u32)> = self
            .slab
            .iter()
            .filter(|(_, _, (deadline, _))| *deadline <= now)
            .map(|(idx, generation, _)| (idx, generation))
            .collect();
        late.into_iter()
            .filter_map(|(idx, generation)| {
                let (_, op) = self.slab.remove(idx, generation)?;
                Some((OpId { idx, generation }, op))
            })
            .collect()
    }
}

/// Selects the response to an admin request once its commit succeeds.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AdminCommit {
    /// The request is complete.
    Once,
    /// One step of this tenant's deletion is complete.
    Tenant(TenantId),
    /// A session's purge is stored, unless its cursor is still being written.
    Purge(PendingPurge),
}

/// A purge whose messages are dropped, but whose cursor may not be stored yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingPurge {
    pub session: SessionId,
    pub counts: PurgeCounts,
    /// The number of commits so far.
    pub attempts: u8,
    /// The latest commit writes the cursor.
    pub has_cursor: bool,
}

crate::field::fields! { PendingPurge { session, counts, attempts, has_cursor } }

/// The purpose of a read for an admin request.
#[derive(Clone, Debug)]
pub(crate) enum AdminRead {
    Count,
    Peek(SessionId),
    /// Includes the position at which the purge ends, and the number of messages dropped so far.
    Purge(SessionId, Position, u64),
    /// A page of a history, which is complete once it reaches this position.
    History(Position),
    /// The in-flight messages that a peek lacks.
    Bodies(SessionId),
    /// A peek that has read them.
    PeekWithBodies(SessionId, Vec<LogEntry>),
    /// A peek that reads on, past messages that only a history holds.
    PeekFurther(SessionId, Box<PeekProgress>),
}

/// What a peek has read so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeekProgress {
    /// The in-flight messages that were not in memory.
    pub bodies: Vec<LogEntry>,
    /// The queued messages from the log.
    pub queued: Vec<LogEntry>,
    /// The number of pages requested after the first.
    pub further_pages: u64,
}

crate::field::fields! { PeekProgress { bodies, queued, further_pages } }

/// The purpose of an [`Op::GroupRead`]. Admin requests have their token.
#[derive(Debug)]
pub(crate) enum GroupRead {
    /// Measures the backlog against the group's limits.
    Limits,
    /// Measures the backlog that a purge drops. Includes the number of messages that a rewind would have repeated before it.
    Purge(u64, u64),
    Survey(Box<Survey>),
    /// Finds the position of a time.
    Rewind(u64, crate::time::Wall),
    /// Counts the backlog with which the group of this name has ended.
    Discarded(TenantId, Box<str>),
    /// The same for an undeclared group, whose last member has left.
    Unsubscribed(TenantId, Box<str>),
    /// Reads the messages at these log positions, for their keys.
    Keys(Vec<(Partition, Seq)>),
}

/// An admin request that reads a group's backlog in the log, without moving the group.
#[derive(Debug)]
pub(crate) struct Survey {
    pub token: u64,
    pub goal: SurveyGoal,
    /// The next page follows this.
    pub position: Position,
    /// The end of the log when the request arrived.
    pub end: Position,
    /// The number of pages requested so far.
    pub pages: u64,
}

/// The purpose of a [`Survey`], with its result so far.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SurveyGoal {
    /// Lists the first messages.
    Peek,
    /// Counts the messages that a rewind has yet to repeat, before a purge cancels it.
    Repeats(u64),
    /// Finds the receive time of the oldest message.
    Oldest(Option<crate::time::Wall>),
}

crate::field::fields! { Survey { token, goal, position, end, pages } }

crate::field::variants! {
    SurveyGoal { 0 Peek, 1 Repeats(count), 2 Oldest(time) }
    AdminRead {
        0 Count, 1 Peek(session), 2 Purge(session, end, count), 3 History(end), 4 Bodies(session),
        5 PeekWithBodies(session, bodies), 6 PeekFurther(session, progress)
    }
    GroupRead {
        0 Limits, 1 Purge(token, repeats), 2 Survey(survey), 3 Rewind(token, since), 4 Discarded(tenant, name),
        5 Unsubscribed(tenant, name), 6 Keys(positions)
    }
}
