//! The precedence among the places that can set a tenant's limit. The API, the shards and the fair shares all take their
//! values from [`LimitLayers::resolve`].

use crate::objects::kinds::{LimitObject, PlanObject};
use mast_config::Config;
use mast_config::tenant_limits::node_default;
use mast_core::tenant::limits::{Limit, Row};

/// The layer that a limit's value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitSource {
    /// `[tenant.<name>.limits]` in the configuration.
    Configured,
    /// The tenant's value in the store, which the API sets.
    Stored,
    /// The tenant's plan.
    Plan,
    /// `[tenant_limits]` in the configuration.
    AllTenants,
}

/// The value that applies to a tenant, and its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResolvedLimit {
    /// As the source sets it. [`Limit::NONE`] exempts the tenant from the lower layers.
    pub limit: Limit,
    pub source: LimitSource,
}

impl ResolvedLimit {
    /// The limit, unless the source exempts the tenant.
    pub fn active(self) -> Option<Limit> {
        (self.limit.value != Limit::NONE).then_some(self.limit)
    }
}

/// The value that each layer has for one limit of one tenant.
#[derive(Clone, Copy, Debug)]
pub struct LimitLayers {
    configured: Option<Limit>,
    stored: Option<Limit>,
    plan: Option<Limit>,
    all_tenants: Option<Limit>,
}

impl LimitLayers {
    pub(crate) fn new(
        config: &Config,
        tenant: &str,
        id: Row,
        stored: Option<Limit>,
        plan: Option<Limit>,
    ) -> LimitLayers {
        LimitLayers {
            configured: config.own_limit(tenant, id),
            stored,
            plan,
            all_tenants: config.tenant_limits.get(id),
        }
    }

    /// The highest layer that has a value. It also decides whether the limit is only observed.
    pub fn resolve(self) -> Option<ResolvedLimit> {
        let highest_first = [
            (self.configured, LimitSource::Configured),
            (self.stored, LimitSource::Stored),
            (self.plan, LimitSource::Plan),
            (self.all_tenants, LimitSource::AllTenants),
        ];
        highest_first
            .into_iter()
            .find_map(|(limit, source)| limit.map(|limit| ResolvedLimit { limit, source }))
    }

    /// The limit that the tenant would have without a value of its own.
    pub fn inherited(self) -> Option<Limit> {
        LimitLayers { configured: None, stored: None, ..self }.resolve().and_then(ResolvedLimit::active)
    }
}

/// The value that is enforced for a tenant with this stored limit and plan. `u64::MAX` means no limit.
pub(crate) fn enforced(
    config: &Config,
    tenant: &str,
    row: Row,
    stored: Option<&LimitObject>,
    plan: Option<&PlanObject>,
) -> u64 {
    let stored = stored.map(|limit| Limit { value: limit.value, observe: limit.observe });
    let layers = LimitLayers::new(config, tenant, row, stored, plan.and_then(|plan| plan.limit(row)));
    match layers.resolve().and_then(ResolvedLimit::active) {
        Some(limit) if !limit.observe => limit.value,
        Some(_) | None => match node_default(config, row) {
            // That key's value for "no limit".
            Some(0) if row == Row::LogBytes => u64::MAX,
            value => value.unwrap_or(u64::MAX),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNSET: LimitLayers = LimitLayers { configured: None, stored: None, plan: None, all_tenants: None };
    const ALL_SET: LimitLayers = LimitLayers {
        configured: Some(Limit::enforced(20)),
        stored: Some(Limit::enforced(30)),
        plan: None,
        all_tenants: Some(Limit::enforced(10)),
    };

    #[test]
    fn the_configuration_overrides_the_store_and_both_override_the_default() {
        let cases = [
            (ALL_SET, 20, LimitSource::Configured),
            (LimitLayers { stored: None, ..ALL_SET }, 20, LimitSource::Configured),
            (LimitLayers { configured: None, ..ALL_SET }, 30, LimitSource::Stored),
            (LimitLayers { configured: None, stored: None, ..ALL_SET }, 10, LimitSource::AllTenants),
        ];
        for (layers, value, source) in cases {
            assert_eq!(layers.resolve(), Some(ResolvedLimit { limit: Limit::enforced(value), source }));
        }
    }

    #[test]
    fn a_plan_overrides_only_the_default_for_all_tenants() {
        let plan = Some(Limit::enforced(40));
        let source = |layers: LimitLayers| layers.resolve().map(|resolved| resolved.source);
        assert_eq!(source(LimitLayers { configured: None, plan, ..ALL_SET }), Some(LimitSource::Stored));
        assert_eq!(
            source(LimitLayers { configured: None, stored: None, plan, ..ALL_SET }),
            Some(LimitSource::Plan)
        );
        assert_eq!(LimitLayers { plan, ..ALL_SET }.inherited(), plan);
    }

    #[test]
    fn a_limit_that_no_layer_sets_has_no_source() {
        assert_eq!(UNSET.resolve(), None);
    }

    #[test]
    fn an_exemption_hides_the_lower_layers_and_keeps_its_source() {
        let exempt = Some(Limit::enforced(Limit::NONE));
        let cases = [
            (LimitLayers { configured: exempt, ..ALL_SET }, LimitSource::Configured),
            (LimitLayers { configured: None, stored: exempt, ..ALL_SET }, LimitSource::Stored),
        ];
        for (layers, source) in cases {
            let resolved = layers.resolve().expect("a layer has a value");
            assert_eq!(resolved.source, source);
            assert_eq!(resolved.active(), None);
        }
    }

    #[test]
    fn the_layer_that_sets_the_value_also_decides_whether_it_is_observed() {
        let enforced = Some(Limit::enforced(1));
        let observed = Some(Limit::observed(2));
        for (stored, all_tenants) in [(enforced, observed), (observed, enforced)] {
            let layers = LimitLayers { stored, all_tenants, ..UNSET };
            assert_eq!(layers.resolve().and_then(ResolvedLimit::active), stored);
        }
    }

    #[test]
    fn the_inherited_limit_ignores_the_tenants_own_values() {
        assert_eq!(ALL_SET.inherited(), Some(Limit::enforced(10)));
        assert_eq!(LimitLayers { all_tenants: None, ..ALL_SET }.inherited(), None);
    }
}
