//! Tenant limits as data: their definitions ([`table`]), their names and each tenant's values. Nothing is
//! enforced here.

pub mod table;

use super::map::TenantMap;
use super::registry::Registry;
use crate::ids::TenantId;
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
pub use table::{ABSOLUTE_LIMITS, LIMITS, LimitDef, LimitKind, MAX_WEIGHT, Row, Unit};

/// A limit of one tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// In the unit of its row. [`Limit::NONE`] means unlimited, even if a default for all tenants is set.
    pub value: u64,
    /// Count hits without refusing or delaying anything.
    pub observe: bool,
}

impl Limit {
    /// The value that overrides the default for all tenants with no limit.
    pub const NONE: u64 = u64::MAX;

    /// A limit that is enforced.
    #[must_use]
    pub const fn enforced(value: u64) -> Limit {
        Limit { value, observe: false }
    }

    /// A limit whose hits are counted but not enforced.
    #[must_use]
    pub const fn observed(value: u64) -> Limit {
        Limit { value, observe: true }
    }
}

/// One tenant's limits. A row that is `None` falls back to the default for all tenants, or to the node's
/// setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TenantLimits {
    /// Indexed by [`Row`].
    pub rows: [Option<Limit>; LIMITS.len()],
}

/// The error message for an invalid limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadLimit(pub String);

impl TenantLimits {
    /// Creates the limits from each row's value.
    pub fn from_fn(mut limit_of: impl FnMut(Row) -> Option<Limit>) -> TenantLimits {
        TenantLimits { rows: LIMITS.map(|def| limit_of(def.row)) }
    }

    /// The value of a row, even if it is the exemption [`Limit::NONE`].
    #[must_use]
    pub const fn value(&self, row: Row) -> Option<Limit> {
        self.rows[row as usize]
    }

    /// The limit of a row, if one is set.
    #[must_use]
    pub fn get(&self, row: Row) -> Option<Limit> {
        self.rows[row as usize].filter(|l| l.value != Limit::NONE)
    }

    /// Sets or clears the limit of the row called `name`.
    ///
    /// # Errors
    /// The row does not exist or the value is out of range. The message says how to fix it.
    pub fn set(&mut self, name: &str, limit: Option<Limit>) -> Result<(), BadLimit> {
        let Some(row) = Row::named(name) else {
            let mut text = String::from("no limit is called \"");
            text.extend(name.chars().take(64).flat_map(char::escape_debug));
            text.push_str("\"; `mast limits reference` lists them");
            return Err(BadLimit(text));
        };
        if let Some(limit) = limit {
            row.check(limit.value)?;
        }
        self.rows[row as usize] = limit;
        Ok(())
    }

    /// These limits, with unset rows taken from `others`.
    #[must_use]
    pub fn over(&self, others: &TenantLimits) -> TenantLimits {
        let mut merged = self.clone();
        for (mine, other) in merged.rows.iter_mut().zip(others.rows) {
            *mine = mine.or(other);
        }
        merged
    }

    /// Whether no row has a limit.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        Row::all().all(|row| self.get(row).is_none())
    }
}

impl Row {
    /// All rows, in the order of the table.
    pub fn all() -> impl Iterator<Item = Row> {
        LIMITS.iter().map(|l| l.row)
    }

    /// The row with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Row> {
        LIMITS.iter().find(|l| l.name == name).map(|l| l.row)
    }

    /// The row's name in configuration, metrics and the admin API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        LIMITS[self as usize].name
    }

    /// The row's definition.
    #[must_use]
    pub const fn definition(self) -> &'static LimitDef {
        &LIMITS[self as usize]
    }

    /// Whether it is a [`LimitKind::Share`].
    #[must_use]
    pub const fn is_share(self) -> bool {
        matches!(self.definition().kind, LimitKind::Share)
    }

    /// The key of the node setting that applies if the limit is not set.
    #[must_use]
    pub fn default_key(self) -> Option<&'static str> {
        match self.definition().kind {
            LimitKind::Absolute { default: "none", .. } | LimitKind::Share => None,
            LimitKind::Absolute { default, .. } => Some(default),
        }
    }

    /// Checks a value for this row. [`Limit::NONE`] is always valid.
    ///
    /// # Errors
    /// The value is out of range. The message states the range.
    pub fn check(self, value: u64) -> Result<(), BadLimit> {
        let def = self.definition();
        let (min, max) = def.range;
        if value == Limit::NONE || (min..=max).contains(&value) {
            return Ok(());
        }
        let mut text = String::from(def.name);
        text.push_str(" takes ");
        text.push_str(&min.to_string());
        text.push_str(" to ");
        text.push_str(&max.to_string());
        text.push_str(", not ");
        text.push_str(&value.to_string());
        Err(BadLimit(text))
    }
}

/// The absolute limits of all tenants of a node.
#[derive(Clone, Debug, Default)]
pub struct Limits {
    all: Arc<TenantLimits>,
    own: TenantMap<Arc<TenantLimits>>,
}

crate::field::fields! { Limits { all, own } }

impl Limits {
    /// Creates the limits with `all` as the default for every tenant.
    #[must_use]
    pub fn shared(all: TenantLimits) -> Limits {
        Limits { all: Arc::new(all), own: TenantMap::default() }
    }

    /// Sets a tenant's own limits, except for its shares. Unset rows use the default for all tenants.
    pub fn give(&mut self, tenant: TenantId, mut limits: TenantLimits) {
        limits.rows[ABSOLUTE_LIMITS..].fill(None);
        self.own.set(tenant, (limits != TenantLimits::default()).then(|| Arc::new(limits)));
    }

    /// Removes a tenant's own limits.
    pub fn remove(&mut self, tenant: TenantId) {
        self.own.set(tenant, None);
    }

    /// The tenants whose limits have to be applied again: those whose limits or entry in `registry` differ from before.
    #[must_use]
    pub fn changed_since(&self, registry: &Registry, former: (&Limits, &Registry)) -> BTreeSet<TenantId> {
        let mut changed = registry.changed_since(former.1);
        self.own.differing(&former.0.own, &mut changed);
        if self.all != former.0.all {
            changed.extend(registry.ids());
        }
        changed
    }

    /// The effective limits of `tenant`.
    #[must_use]
    pub fn of(&self, tenant: TenantId) -> TenantLimits {
        let own = self.own.get(tenant);
        own.map_or_else(|| TenantLimits::clone(&self.all), |own| own.over(&self.all))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tenant_limit_definition_is_at_its_enum_index_and_has_a_unique_name() {
        for (index, def) in LIMITS.iter().enumerate() {
            assert_eq!(def.row as usize, index, "{}", def.name);
            assert_eq!(Row::named(def.name), Some(def.row));
            assert_eq!(def.row.is_share(), index >= ABSOLUTE_LIMITS, "{}", def.name);
            assert!(def.meaning.ends_with('.'), "{}", def.name);
            if let LimitKind::Absolute { v5, v3, .. } = def.kind {
                assert!(v5.ends_with('.') && v3.ends_with('.'), "{}", def.name);
            }
        }
    }

    #[test]
    fn a_tenants_own_limit_overrides_or_removes_the_default() {
        let mut all = TenantLimits::default();
        all.set("connections", Some(Limit::enforced(5))).expect("good");
        all.set("subscriptions", Some(Limit::enforced(9))).expect("good");
        let mut own = TenantLimits::default();
        own.set("connections", Some(Limit::enforced(Limit::NONE))).expect("good");
        let mut limits = Limits::shared(all);
        limits.give(TenantId(1), own);
        assert_eq!(limits.of(TenantId(0)).get(Row::Connections), Some(Limit::enforced(5)));
        assert_eq!(limits.of(TenantId(1)).get(Row::Connections), None);
        assert_eq!(limits.of(TenantId(1)).get(Row::Subscriptions), Some(Limit::enforced(9)));
    }

    #[test]
    fn shares_do_not_reach_the_shards() {
        let mut own = TenantLimits::default();
        own.set("weight", Some(Limit::enforced(5))).expect("good");
        assert!(own.set("weight", Some(Limit::enforced(0))).is_err());
        assert!(!own.is_empty());
        let mut limits = Limits::default();
        limits.give(TenantId(1), own);
        assert!(limits.of(TenantId(1)).is_empty());
    }

    #[test]
    fn unknown_names_and_out_of_range_values_are_rejected_without_a_change() {
        let mut limits = TenantLimits::default();
        let unknown = limits.set("conections", Some(Limit::enforced(1))).expect_err("no such row");
        assert!(unknown.0.contains("conections"), "{}", unknown.0);
        let range = limits.set("max_qos", Some(Limit::enforced(3))).expect_err("out of range");
        assert_eq!(range.0, "max_qos takes 0 to 2, not 3");
        assert!(limits.is_empty());
    }
}
