//! A shard's inputs and outputs: the API used by the shell, the simulator, the fuzzers and the tests.

use crate::admin_request::AdminRequest;
use crate::cluster::moving::MoveOrder;
use crate::config::ShardConfig;
use crate::conn::handshake::{Admission, AuthOutcome};
use crate::conn::owner::OwnerStatus;
use crate::conn::service::Decision;
use crate::effect::Effect;
use crate::ids::{ConnId, NodeId, OpId, ShardIx, TenantId};
use crate::peer::PeerMsg;
use crate::peer::broadcast::Broadcast;
use crate::peer::sequenced::SequencedMessage;
use crate::store::notice::StoreNotice;
use crate::store::port::{CommitResult, Committed, Restored};
use crate::store::read::ReadResult;
use crate::tenant::memory::Restrictions;
use crate::time::Mono;
use crate::timeline::Timeline;
use crate::topic::Shapes;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// One event for a shard.
#[derive(Debug)]
pub enum Input<'a> {
    /// Precedes the admission of a connection whose user is in a password file or in the store.
    ListedUser(ConnId),
    /// A connection whose CONNECT was admitted. The driver chooses `conn`, which must be a free slot.
    Admit {
        /// The connection's handle from now on.
        conn: ConnId,
        /// The result of the handshake.
        admission: Box<Admission>,
    },
    /// Bytes were received. The shard consumes all of them.
    Received {
        /// The receiving connection.
        conn: ConnId,
        /// The next bytes of the MQTT stream. They may start or end inside a packet.
        bytes: &'a [u8],
    },
    /// The driver has stopped or resumed reading a connection. Keep alive is suspended meanwhile.
    Unread {
        /// The affected connection.
        conn: ConnId,
        /// True if reading stopped.
        unread: bool,
    },
    /// The client's stream ended, and all its bytes were passed as [`Input::Received`]. The shard processes
    /// any buffered packets and then emits [`Effect::Close`].
    Ended {
        /// The connection whose stream ended.
        conn: ConnId,
    },
    /// The socket is closed: by end of stream, an error or `Effect::Close`. Its slot can then be reused.
    Closed {
        /// The closed connection.
        conn: ConnId,
    },
    /// A message from another shard of this node, in the order it was sent.
    Peer {
        /// The sending shard.
        from: ShardIx,
        /// The message.
        msg: PeerMsg,
    },
    /// Appends were committed. Batches must arrive in sequence order.
    Committed(Arc<Committed>),
    /// Notices of the store, in order with [`Input::Committed`].
    Notices(Vec<StoreNotice>),
    /// An [`Effect::Commit`] completed.
    CommitDone {
        /// The ID from the effect.
        op: OpId,
        /// Whether the commit was applied.
        result: CommitResult,
    },
    /// An [`Effect::Read`] completed.
    ReadDone {
        /// The ID from the effect.
        op: OpId,
        /// The data, or the failure.
        result: ReadResult,
    },
    /// An [`Effect::Auth`] completed.
    AuthDone {
        /// The ID from the effect.
        op: OpId,
        /// The authenticator's response.
        response: AuthOutcome,
    },
    /// An [`Effect::Authorize`] completed.
    Decided {
        /// The ID from the effect.
        op: OpId,
        /// The authorization service's response.
        decision: Decision,
    },
    /// An [`Effect::CheckOwner`] completed.
    OwnerChecked {
        /// The connection that waits.
        conn: ConnId,
        /// What is known about the owner.
        status: OwnerStatus,
    },
    /// A record loaded from the store at startup. These precede all connections and end with
    /// [`Restored::End`]. A running single node also accepts the keys of a tenant without sessions, if every shard gets
    /// all of them before any gets the end.
    Restore(Restored),
    /// A broadcast from another node of the cluster.
    Broadcast {
        /// The sending node.
        from: NodeId,
        /// The broadcast message.
        broadcast_message: Broadcast,
    },
    /// A sequenced message from a shard of another node.
    Sequenced {
        /// The sending node.
        from: NodeId,
        /// The sending shard's index on that node.
        shard: ShardIx,
        /// The message with its link header.
        sequenced: SequencedMessage,
    },
    /// Advances time and runs the timers that are due.
    Tick,
    /// Replaces the steps of the node's clock, so that ages follow steady time. The first must precede all restored records.
    Timeline(Timeline),
    /// Applies a new configuration. Whatever was admitted under the old one keeps it. Every shard must learn of a new tenant
    /// before any shard admits one of its clients.
    Reconfigure(Box<ShardConfig>),
    /// Replaces the measures against a shortage of memory.
    Restrict(Restrictions),
    /// An admin request. The response is an [`Effect::AdminResponse`] with the same token.
    AdminRequest {
        /// Matches the response to this request.
        token: u64,
        /// The query or command.
        request: AdminRequest,
    },
    /// Sheds load under memory pressure: disconnects clients that have a lot of pending output and no
    /// delivery guarantee.
    ShedLoad,
    /// Redirects this node's current and new clients to other nodes; `None` cancels that. Ignored outside a
    /// cluster.
    Move(Option<MoveOrder>),
    /// Disconnects all clients and stores persistent state. [`Outbox::drained`] reports completion.
    Drain {
        /// The reason code sent to MQTT 5 clients.
        reason: crate::codec::Reason,
    },
}

/// The output of one `poll`.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Connections with new output. Each is listed at most once per poll.
    pub dirty: Vec<ConnId>,
    /// The effects to execute, in order.
    pub effects: Vec<Effect>,
    /// In a cluster, the tenants whose shapes changed in this poll. The driver applies them before `effects`. From then on
    /// it may withhold other topics, except for retained updates.
    pub interest: Vec<(TenantId, Shapes)>,
    /// The drain is complete: no store operation is pending and no client is left.
    pub drained: bool,
}

/// Whether a shard has more work after a poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The work budget ran out. Service the sockets, then poll again.
    More,
    /// Nothing to do until an input or `wake`.
    Idle {
        /// When the next timer is due.
        wake: Option<Mono>,
    },
}
