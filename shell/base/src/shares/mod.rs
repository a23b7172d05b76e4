//! Charges the node's shared resources to the tenants that use them. See docs/adr/0011-fair-shares.md.
//!
//! A [`Pool`] divides something that is held, such as bytes or sockets. [`Turns`] divides time. Both weigh tenants by
//! their [`Entitlement`].

mod fanouts;
mod pool;
mod refusals;
mod resumptions;
mod storage;
mod turns;

pub use pool::{Charge, Pool};
pub use refusals::RecentRefusals;
pub(crate) use resumptions::Resumptions;
pub use storage::{DRAINING_WEIGHT, STORED_PER_FREE, StorageRoom, storage_share};
pub use turns::{Turn, Turns};

use arc_swap::ArcSwap;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// A tenant of weight 1 may hold this many times the amount that is still free.
const HELD_PER_FREE: u64 = 3;

/// Whether a tenant that would then hold `held`, leaving `free`, stays within its fair share. One tenant can take three
/// quarters of a resource, several converge to shares in proportion to their weights, and some always remains free.
pub fn is_within_share(held: u64, free: u64, weight: u32) -> bool {
    held <= free.saturating_mul(HELD_PER_FREE * u64::from(weight))
}

/// The smallest capacity of which one tenant of weight 1 can hold `amount`.
pub fn capacity_for_one_tenant(amount: usize) -> usize {
    amount.saturating_add(amount.div_ceil(HELD_PER_FREE as usize))
}

/// A tenant's claim on shared resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entitlement {
    /// Its size of a contended resource, relative to other tenants. At least 1.
    pub weight: u32,
    /// Bytes of the memory budget that other tenants cannot take.
    pub reserved_memory: u64,
    /// Bytes of the store that other tenants cannot take.
    pub reserved_storage: u64,
}

impl Default for Entitlement {
    fn default() -> Entitlement {
        Entitlement { weight: 1, reserved_memory: 0, reserved_storage: 0 }
    }
}

/// A refusal, because the tenant already has its fair share of a resource that is nearly used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the tenant is using its fair share of {resource}")]
pub struct ShareExceeded {
    /// The resource's name, which is also its metric label.
    pub resource: &'static str,
}

/// One tenant's use of one resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Account {
    /// In the resource's unit.
    pub held: u64,
    pub refusals: u64,
}

/// The tenants' entitlements and the list of all pools. A broker has one.
#[derive(Debug, Default)]
pub struct Shares {
    /// Only tenants that differ from the default.
    entitlements: ArcSwap<BTreeMap<String, Entitlement>>,
    pools: Mutex<Vec<Weak<Pool>>>,
    fanouts: fanouts::Fanouts,
    resumptions: Resumptions,
}

impl Shares {
    pub const fn fanouts(&self) -> &fanouts::Fanouts {
        &self.fanouts
    }

    pub const fn resumptions(&self) -> &Resumptions {
        &self.resumptions
    }

    pub fn entitlement(&self, tenant: &str) -> Entitlement {
        self.entitlements.load().get(tenant).copied().unwrap_or_default()
    }

    /// The entitlements that differ from the default, by tenant.
    pub fn entitlements(&self) -> Arc<BTreeMap<String, Entitlement>> {
        self.entitlements.load_full()
    }

    pub fn set_entitlements(&self, entitlements: BTreeMap<String, Entitlement>) {
        self.entitlements.store(Arc::new(entitlements));
    }

    /// Creates a pool of `capacity` units, and reports it in the metrics under the name `resource`.
    pub fn pool(self: &Arc<Shares>, resource: &'static str, capacity: u64) -> Arc<Pool> {
        let pool = Arc::new(Pool::new(Arc::clone(self), resource, capacity));
        let mut pools = self.pools.lock().unwrap_or_else(PoisonError::into_inner);
        pools.retain(|pool| pool.strong_count() > 0);
        pools.push(Arc::downgrade(&pool));
        pool
    }

    /// All pools that are in use.
    pub fn pools(&self) -> Vec<Arc<Pool>> {
        self.pools.lock().unwrap_or_else(PoisonError::into_inner).iter().filter_map(Weak::upgrade).collect()
    }
}
