//! The tenant limits that set a tenant's share of contended resources. The shell enforces them, so they are not rows of
//! the table in `mast-core`, but they are configured and stored like those.

use mast_base::shares::Entitlement;
use mast_core::tenant::limits::{Limit, Unit};

const MAX_WEIGHT: u64 = 1000;

/// Identifies one of these limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareLimit {
    Weight,
    ReservedMemory,
    ReservedStorage,
}

impl ShareLimit {
    pub const ALL: [ShareLimit; 3] =
        [ShareLimit::Weight, ShareLimit::ReservedMemory, ShareLimit::ReservedStorage];

    pub fn named(name: &str) -> Option<ShareLimit> {
        ShareLimit::ALL.into_iter().find(|limit| limit.name() == name)
    }

    pub const fn name(self) -> &'static str {
        match self {
            ShareLimit::Weight => "weight",
            ShareLimit::ReservedMemory => "reserved_memory",
            ShareLimit::ReservedStorage => "reserved_storage",
        }
    }

    pub const fn unit(self) -> Unit {
        match self {
            ShareLimit::Weight => Unit::Count,
            ShareLimit::ReservedMemory | ShareLimit::ReservedStorage => Unit::Bytes,
        }
    }

    pub const fn meaning(self) -> &'static str {
        match self {
            ShareLimit::Weight => {
                "The tenant's share of a contended resource, relative to other tenants: 1 (the default) to 1000."
            }
            ShareLimit::ReservedMemory => {
                "Bytes of each node's memory budget that other tenants must leave to this one."
            }
            ShareLimit::ReservedStorage => "Bytes of the store that other tenants must leave to this one.",
        }
    }

    /// # Errors
    /// The value is out of range. The message states the range.
    pub fn check(self, value: u64) -> Result<(), String> {
        let (min, max) = if self == ShareLimit::Weight { (1, MAX_WEIGHT) } else { self.unit().range() };
        if value == Limit::NONE || (min..=max).contains(&value) {
            return Ok(());
        }
        Err(format!("{} takes {min} to {max}, not {value}", self.name()))
    }
}

/// The values that one source sets for one tenant. [`Limit::NONE`] restores the built-in default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareLimits([Option<u64>; ShareLimit::ALL.len()]);

impl ShareLimits {
    pub const fn get(&self, limit: ShareLimit) -> Option<u64> {
        self.0[limit as usize]
    }

    pub const fn set(&mut self, limit: ShareLimit, value: u64) {
        self.0[limit as usize] = Some(value);
    }

    /// These values, with unset ones taken from `others`.
    pub fn over(self, others: ShareLimits) -> ShareLimits {
        ShareLimits(ShareLimit::ALL.map(|limit| self.get(limit).or(others.get(limit))))
    }

    pub fn entitlement(self) -> Entitlement {
        let value = |limit| self.get(limit).filter(|value| *value != Limit::NONE);
        Entitlement {
            weight: value(ShareLimit::Weight).unwrap_or(1).clamp(1, MAX_WEIGHT) as u32,
            reserved_memory: value(ShareLimit::ReservedMemory).unwrap_or(0),
            reserved_storage: value(ShareLimit::ReservedStorage).unwrap_or(0),
        }
    }
}
