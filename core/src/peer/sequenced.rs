//! Sequenced messages between shards of different nodes, used by shared subscriptions.
//!
//! Each such message travels as a [`SequencedMessage`], which adds a sequence number and an acknowledgement.
//! `cluster/links.rs` uses them to retransmit lost messages and to deliver each once and in order.

use crate::ids::{NodeId, ShardIx};
use crate::peer::PeerMsg;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// A sequenced message. The driver sends it at most once, to one shard of one node.
#[derive(Clone, Debug)]
pub struct SequencedMessage {
    /// Link epoch. Increases after either node declares the other dead; sequence numbers then restart at 1.
    pub epoch: u64,
    /// Sequence number within the epoch, starting at 1. Voided messages count too. 0 marks a bare acknowledgement.
    pub number: u64,
    /// The receiver's latest known epoch, and the acknowledged sequence number in that epoch.
    pub acknowledged: (u64, u64),
    /// The shards that the message refers to. The shard numbers in `msg` are indexes into this list.
    pub places: Vec<(NodeId, ShardIx)>,
    /// The payload. `None` in a bare acknowledgement, in an epoch announcement, and in a message that was
    /// voided because its tenant was deleted.
    pub msg: Option<Box<PeerMsg>>,
}
