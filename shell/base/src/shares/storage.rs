//! Decides whether a tenant may store another message, on a single node and in a cluster. See docs/adr/0018-storage-space.md.

use super::Entitlement;

/// A tenant of weight 1 may store this many times the space that is still free, so it can fill nine tenths of a store.
pub const STORED_PER_FREE: u64 = 9;

/// Multiplies a tenant's weight for a write that drains the backlog that fills its share, such as a dead letter.
pub const DRAINING_WEIGHT: u32 = 2;

/// The bytes that a tenant may store while tenants compete for `contested` free bytes.
pub fn storage_share(contested: u64, weight: u32) -> u64 {
    contested.saturating_mul(STORED_PER_FREE * u64::from(weight))
}

/// What is left of a store for messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageRoom {
    Free {
        /// The free bytes outside the store's reserve and the tenants' unused reservations.
        contested: u64,
    },
    /// The store is full, but more than half of its reserve is left.
    Reserve,
    /// The rest of the reserve is for delivery progress and deletions.
    Exhausted,
}

impl StorageRoom {
    /// Whether a tenant may reach `usage` bytes. Up to `small` bytes, every tenant is treated as if it had reserved them.
    pub fn admits(self, usage: u64, entitlement: Entitlement, small: u64) -> bool {
        let is_protected = usage <= entitlement.reserved_storage.max(small);
        match self {
            StorageRoom::Free { contested } => {
                is_protected || usage <= storage_share(contested, entitlement.weight)
            }
            StorageRoom::Reserve => is_protected,
            StorageRoom::Exhausted => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_tenants_are_refused_first_and_those_within_a_reservation_last() {
        let reserving = Entitlement { reserved_storage: 1000, ..Entitlement::default() };
        let admitted = |room: StorageRoom| {
            let [large, medium, small] =
                [901, 900, 10].map(|usage| room.admits(usage, Entitlement::default(), 10));
            [large, medium, small, room.admits(1000, reserving, 10)]
        };
        assert_eq!(admitted(StorageRoom::Free { contested: 100 }), [false, true, true, true]);
        assert_eq!(admitted(StorageRoom::Reserve), [false, false, true, true]);
        assert_eq!(admitted(StorageRoom::Exhausted), [false; 4]);
    }
}
