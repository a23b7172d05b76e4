//! Sequenced messages between shards of different nodes, used by shared subscriptions.

use crate::ids::{NodeId, ShardIx};
use crate::shard::peer::PeerMsg;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// One letter. The driver sends it at most once, to one shard of one node.
#[derive(Clone, Debug)]
pub struct Letter {
    /// Names the correspondence: a later one begins anew, after one side took the other for gone.
    pub run: u64,
    /// Counts letters of the run from 1, those whose message has become void too; 0 = it only says what was heard.
    pub number: u64,
    /// The latest run of the receiver's that is known, and up to where its letters were taken in.
    pub heard: (u64, u64),
    /// Which shards the message is about: its numbers of shards are places in this list.
    pub places: Vec<(NodeId, ShardIx)>,
    /// The message.
    pub msg: Option<Box<PeerMsg>>,
}
