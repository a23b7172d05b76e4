//! Broadcasts between nodes, outside the store. They reach all live nodes at most once, so no guarantee
//! depends on them.

use crate::ids::TenantId;
use crate::message::Message;
use crate::peer::quota::Used;
use crate::store::position::Seq;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// A broadcast to all other nodes. The driver passes it to each of their shards.
#[derive(Clone, Debug)]
pub enum Broadcast {
    /// An unlogged (QoS 0) message for all matching subscribers.
    Route(Arc<Message>),
    /// A client with an unstored session has connected to the sender. A node with an older session for it
    /// drops that session. For a stored session, it announces a takeover, and the owner stores its cursor.
    Claim {
        /// The client's tenant.
        tenant: TenantId,
        /// The client ID.
        client: Box<str>,
        /// The user that owns the session.
        principal: Option<Box<str>>,
        /// The position of its CONNECT in the store's order.
        at: Seq,
    },
    /// Tenant usage on the sender, for cluster-wide limits.
    Used(Vec<(TenantId, Used)>),
}
