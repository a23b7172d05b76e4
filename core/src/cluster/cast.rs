//! What nodes tell each other besides the store's records: at most once, to all that are there. Nothing that was promised
//! depends on it.

use crate::ids::TenantId;
use crate::message::Message;
use crate::quota::nodes::Used;
use crate::store::position::Seq;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// A message to all other nodes. The driver gives it to every shard of each.
#[derive(Clone, Debug)]
pub enum Cast {
    /// An unlogged message (QoS 0) for whoever matches.
    Route(Arc<Message>),
    /// A client is connected here with a session that is in no store: whoever has it from before lets it go.
    Claim {
        /// Whose.
        tenant: TenantId,
        /// Its client id.
        client: Box<str>,
        /// The user that owns the session.
        principal: Option<Box<str>>,
        /// Where its CONNECT stands in the store's order.
        at: Seq,
    },
    /// What the clients of tenants use on the sender, for limits that hold for all nodes together.
    Used(Vec<(TenantId, Used)>),
}
