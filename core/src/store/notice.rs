//! What a store tells the shards about itself.

use super::position::{Position, Seq};
use alloc::boxed::Box;

/// One event of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum StoreNotice {
    /// The log is about to be trimmed. Each shard replies with [`Read::LowWater`](super::read::Read).
    ReportLowWater { request: u64 },
    /// This node was cut off while the log was trimmed. Messages up to `end` will not be announced.
    Gap { end: Position },
    /// On a single node, a limit has deleted a tenant's undelivered messages up to `end`.
    Trimmed { tenant: Box<str>, end: Seq },
    /// A majority of the store's nodes is known to be gone, and the shards have to serve without it.
    QuorumLost,
    /// They no longer have to.
    QuorumRegained,
    /// The store is slow but making progress, so pending operations get more time.
    Progress,
    /// Like `Trimmed`, but only for the groups with this filter.
    GroupsTrimmed { tenant: Box<str>, filter: Box<str>, end: Seq },
}

crate::field::variants! {
    StoreNotice { 0 ReportLowWater { request }, 1 Gap { end }, 2 Trimmed { tenant, end }, 3 QuorumLost, 4 QuorumRegained, 5 Progress,
        6 GroupsTrimmed { tenant, filter, end } }
}
