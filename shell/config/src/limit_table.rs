//! The list of all tenant limits. The configuration, the admin API, `mast apply` and the reference derive from it. Every
//! new limit goes here, because the released [`Row`] cannot gain a variant.

use crate::Config;
use mast_core::tenant::limits::{LIMITS, Limit, Row, TenantLimits, Unit};
use std::collections::BTreeMap;

pub const MAX_WEIGHT: u64 = 1000;

pub struct Definition {
    pub name: &'static str,
    pub unit: Unit,
    /// The lowest and highest value.
    pub range: (u64, u64),
    /// It sets a share relative to other tenants. Such a limit has no default for all tenants, cannot be observed and
    /// raises no alarm.
    pub is_share: bool,
    pub meaning: &'static str,
}

macro_rules! limits {
    ($($variant:ident => $definition:expr,)*) => {
        /// Identifies a tenant limit.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum LimitId {
            /// One of the released limits, which `mast-core` defines.
            Row(Row),
            $($variant,)*
        }

        const AFTER_ROWS: &[LimitId] = &[$(LimitId::$variant),*];

        impl LimitId {
            pub const fn definition(self) -> Definition {
                match self {
                    LimitId::Row(row) => definition_of(row),
                    $(LimitId::$variant => $definition,)*
                }
            }
        }
    };
}

limits! {
    Weight => Definition {
        name: "weight",
        unit: Unit::Count,
        range: (1, MAX_WEIGHT),
        is_share: true,
        meaning: "The tenant's share of a contended resource, relative to other tenants: 1 (the default) to 1000.",
    },
    ReservedMemory => Definition {
        name: "reserved_memory",
        unit: Unit::Bytes,
        range: Unit::Bytes.range(),
        is_share: true,
        meaning: "Bytes of each node's memory budget that other tenants must leave to this one.",
    },
    ReservedStorage => Definition {
        name: "reserved_storage",
        unit: Unit::Bytes,
        range: Unit::Bytes.range(),
        is_share: true,
        meaning: "Bytes of the store that other tenants must leave to this one.",
    },
}

const fn definition_of(row: Row) -> Definition {
    let row = &LIMITS[row as usize];
    Definition {
        name: row.name,
        unit: row.unit,
        range: row.unit.range(),
        is_share: false,
        meaning: row.meaning,
    }
}

impl LimitId {
    pub const ALL: [LimitId; LIMITS.len() + AFTER_ROWS.len()] = {
        let mut all = [AFTER_ROWS[0]; _];
        let (rows, rest) = all.split_at_mut(LIMITS.len());
        rest.copy_from_slice(AFTER_ROWS);
        let mut index = 0;
        while index < rows.len() {
            rows[index] = LimitId::Row(LIMITS[index].row);
            index += 1;
        }
        all
    };

    pub fn named(name: &str) -> Option<LimitId> {
        LimitId::ALL.into_iter().find(|id| id.name() == name)
    }

    pub const fn name(self) -> &'static str {
        self.definition().name
    }

    /// See [`Definition::is_share`].
    pub const fn is_share(self) -> bool {
        self.definition().is_share
    }

    /// # Errors
    /// The value is neither in range nor [`Limit::NONE`]. The message states the range.
    pub fn check(self, value: u64) -> Result<(), String> {
        let (min, max) = self.definition().range;
        if value == Limit::NONE || (min..=max).contains(&value) {
            return Ok(());
        }
        Err(format!("{} takes {min} to {max}, not {value}", self.name()))
    }
}

/// The limits that one source sets, for one tenant or for all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LimitValues(BTreeMap<LimitId, Limit>);

impl LimitValues {
    pub fn get(&self, id: LimitId) -> Option<Limit> {
        self.0.get(&id).copied()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// # Errors
    /// See [`LimitId::check`].
    pub fn set(&mut self, id: LimitId, limit: Limit) -> Result<(), String> {
        id.check(limit.value)?;
        self.0.insert(id, limit);
        Ok(())
    }

    /// Moves the released limits into the type in which [`Config`] and the shards hold them.
    pub fn take_rows(&mut self) -> TenantLimits {
        TenantLimits { rows: LIMITS.map(|definition| self.0.remove(&LimitId::Row(definition.row))) }
    }
}

impl Config {
    /// The value in `[tenant.<name>.limits]`, which may be [`Limit::NONE`].
    pub fn own_limit(&self, tenant: &str, id: LimitId) -> Option<Limit> {
        match id {
            LimitId::Row(row) => self.own_limits.get(tenant)?.rows[row as usize],
            _ => self.limits_by_tenant.get(tenant)?.get(id),
        }
    }

    /// The limit for tenants that do not have their own.
    pub fn default_limit(&self, id: LimitId) -> Option<Limit> {
        match id {
            LimitId::Row(row) => self.tenant_limits.get(row),
            _ => self.default_limits.get(id).filter(|limit| limit.value != Limit::NONE),
        }
    }
}
