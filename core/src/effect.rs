//! The actions that a shard asks its driver to perform.

use crate::admin_request::AdminResponse;
use crate::conn::handshake::CredentialCheck;
use crate::conn::owner::OwnerCheck;
use crate::conn::service::ServiceRequest;
use crate::ids::{ConnId, NodeId, OpId, ShardIx, TenantId};
use crate::peer::PeerMsg;
use crate::peer::broadcast::Broadcast;
use crate::peer::sequenced::SequencedMessage;
use crate::store::port::{Durability, Write};
use crate::store::position::Position;
use crate::store::read::Read;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// An action for the driver. It must execute all effects in order before the next input.
#[derive(Debug)]
pub enum Effect {
    /// Close a socket, either with a FIN after writing its output or immediately.
    Close {
        /// The connection to close.
        conn: ConnId,
        /// Write the pending output first.
        flush: bool,
    },
    /// Stop reading this socket.
    Pause {
        /// The connection to pause.
        conn: ConnId,
    },
    /// Resume reading this socket.
    Resume {
        /// The connection to resume.
        conn: ConnId,
    },
    /// Send a message to another shard.
    Peer {
        /// The receiving shard, on this node.
        to: ShardIx,
        /// The message to deliver as [`Input::Peer`](crate::shard::input::Input::Peer).
        msg: PeerMsg,
    },
    /// Broadcast to every shard of every other node, at most once.
    Broadcast(Broadcast),
    /// Send a sequenced message to a shard of another node, at most once.
    Sequenced {
        /// The receiving node.
        to: NodeId,
        /// The receiving shard's index on that node.
        shard: ShardIx,
        /// The message with its link header.
        sequenced: SequencedMessage,
    },
    /// Commit to the store.
    Commit {
        /// The ID to return in [`Input::CommitDone`](crate::shard::input::Input::CommitDone).
        op: OpId,
        /// The writes, applied atomically.
        writes: Vec<Write>,
        /// The durability required before the commit counts as done.
        class: Durability,
    },
    /// Read from the store.
    Read {
        /// The ID to return in [`Input::ReadDone`](crate::shard::input::Input::ReadDone).
        op: OpId,
        /// The read request.
        read: Read,
    },
    /// Pass an established connection's AUTH packet to the authenticator.
    Auth {
        /// The ID to return in [`Input::AuthDone`](crate::shard::input::Input::AuthDone).
        op: OpId,
        /// The connection that is re-authenticating.
        conn: ConnId,
        /// The authentication step to check.
        credential_check: CredentialCheck,
    },
    /// Ask the authorization service of the connection's tenant.
    Authorize {
        /// The ID to return in [`Input::Decided`](crate::shard::input::Input::Decided).
        op: OpId,
        /// The connection that waits.
        conn: ConnId,
        /// The client and its operation.
        request: Box<ServiceRequest>,
    },
    /// Look up the user whose session a CONNECT would take over, and respond with
    /// [`Input::OwnerChecked`](crate::shard::input::Input::OwnerChecked).
    CheckOwner(Box<OwnerCheck>),
    /// Report a low-water mark, below which the store may trim the tenant's log.
    Floor {
        /// The tenant that the mark applies to.
        tenant: TenantId,
        /// This shard needs none of the tenant's messages at or below this position.
        floor: Position,
    },
    /// The response to an [`Input::AdminRequest`](crate::shard::input::Input::AdminRequest).
    AdminResponse {
        /// The request's token.
        token: u64,
        /// The result of the request.
        response: AdminResponse,
    },
    /// Log an event for the operator.
    Log(LogEvent),
}

/// Events for the log. The driver renders, rate-limits and escapes them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEvent {
    /// An authenticated client was refused, for example by a limit of its tenant.
    Refused {
        /// Name of its tenant.
        tenant: Box<str>,
        /// Its client ID.
        client_id: Box<str>,
        /// Its user name.
        user: Option<Box<str>>,
        /// Its address; `None` on a Unix socket.
        source: Option<core::net::IpAddr>,
        /// The reason code of the CONNACK.
        reason: crate::codec::Reason,
    },
    /// A client violated the protocol and was disconnected.
    Violation {
        /// The offending connection.
        conn: ConnId,
        /// MQTT 5 reason code.
        reason: u8,
        /// A description of the violation.
        why: &'static str,
        /// The ID of the violated specification statement; may be empty.
        statement: &'static str,
    },
    /// A connection was taken over by another with the same client ID.
    TakenOver {
        /// The connection that was displaced.
        conn: ConnId,
    },
    /// A store operation failed, and the request that waited for it received an error.
    StoreTrouble {
        /// What the operation was for.
        what: &'static str,
        /// A short description of the failure.
        outcome: &'static str,
    },
    /// A stored record could not be decoded. It was ignored and left in the store.
    BadRecord {
        /// The record's key space.
        space: &'static str,
    },
    /// An internal invariant was violated. One session may have been ended to contain the damage.
    Invariant {
        /// A description of the violation.
        what: &'static str,
    },
}
