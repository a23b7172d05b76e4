//! The quota that one connection holds or waits for.

use alloc::boxed::Box;

/// Why reading from a connection is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// The tenant's publish rate is exhausted.
    Rate,
    /// A quota request to the home shard is pending.
    Home,
}

/// The home shard's response for a retained publish.
#[derive(Clone, Debug)]
pub(crate) struct Answered {
    pub topic: Box<str>,
    pub size: u64,
    /// Quota was reserved.
    pub held: bool,
    pub refused: bool,
}

/// The quota state of one connection.
#[derive(Debug, Default)]
pub(crate) struct ConnQuota {
    /// The tenant has packet limits.
    pub limited: bool,
    /// The tenant has delivery limits.
    pub out_limited: bool,
    /// The connection counts towards the connection limit.
    pub slot: bool,
    /// Quota is reserved for a persistent session that has not been created yet.
    pub session_slot: bool,
    /// The session came from another node, which is about to release its slot.
    pub moved: bool,
    /// The CONNECT has been checked and counted towards the rate.
    pub checked: bool,
    pub wait: Option<Wait>,
    /// Publishes left in this connection's turn while others wait.
    pub turn: u32,
    /// The session is waiting for delivery tokens.
    pub out_waiting: bool,
    /// Deliveries left in the session's turn while others wait.
    pub out_turn: u32,
    /// The number of new filters granted by the home shard.
    pub filters: Option<u32>,
    /// The home shard's response for the next retained publish.
    pub retain: Option<Box<Answered>>,
}
