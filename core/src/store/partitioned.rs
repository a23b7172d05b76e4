//! The keys and conventions of a cluster's partitioned store (docs/adr/0007).
//!
//! Partition 0 orders the keys, and the store
//! chooses each message's partition. Partitions are announced independently, and commits may complete out of order.
//! Sessions and retained messages are not restored at startup; shards query them.

use alloc::format;
use alloc::vec::Vec;

use super::key::{Key, Space};
use super::port::CommittedRecord;
use crate::ids::NodeId;

/// In place of a filter: all topics of a tenant, including those that start with `$`.
pub const ALL_TOPICS: &str = "";
/// The value of an owner key whose client is disconnected.
pub const OFFLINE: &[u8] = b"offline";
/// The value of an owner key whose client may be connected. The session record says whether it is.
pub const ONLINE: &[u8] = b"online";

/// The number and size of a tenant's retained messages. They are stored in [`Space::Watermark`], because every edge follows
/// that key space. The store may append its own data to the value.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the type describes its fields")]
pub struct RetainedTotals {
    pub count: u64,
    pub bytes: u64,
}

impl RetainedTotals {
    const NAME: &[u8] = b"retained-totals";

    /// The key and value for a tenant.
    pub fn encode(self, tenant: &str) -> (Key, Vec<u8>) {
        (
            Key::new(Space::Watermark, tenant, &[Self::NAME]),
            [self.count, self.bytes].map(u64::to_be_bytes).concat(),
        )
    }

    pub(crate) fn decode(record: &CommittedRecord) -> Option<(&str, RetainedTotals)> {
        let (Space::Watermark, tenant, Self::NAME) = record.key.split()? else { return None };
        let [count, bytes] =
            record.value.as_deref()?.as_chunks::<8>().0.first_chunk::<2>()?.map(u64::from_be_bytes);
        Some((tenant, RetainedTotals { count, bytes }))
    }
}

/// The key that lists a session under its owner.
pub fn owner_key(tenant: &str, node: NodeId, client: &[u8]) -> Key {
    Key::new(Space::Owner, tenant, &[format!("{:016x}", node.0).as_bytes(), client])
}

/// The tenant, owner and client ID in an [`owner_key`].
pub fn parse_owner_key(key: &Key) -> Option<(&str, NodeId, &str)> {
    let (Space::Owner, tenant, rest) = key.split()? else { return None };
    let (node, client) = core::str::from_utf8(rest).ok()?.split_once('\0')?;
    Some((tenant, NodeId(u64::from_str_radix(node, 16).ok()?), client))
}
