//! The rules and limits that the shards use. They combine the configuration with the store, and change tenant by tenant.

use super::limit_layers::{LimitLayers, LimitSource};
use super::plan_policies::PlanPolicies;
use crate::objects::rules::NODE;
use crate::state::State;
use mast_base::model::records::LimitObject;
use mast_config::Config;
use mast_core::authz::RuleList;
use mast_core::ids::TenantId;
use mast_core::tenant::Tenancy;
use mast_core::tenant::limits::{BadLimit, Limit, Limits, TenantLimits};
use mast_core::tenant::registry::Registry;
use mast_net::auth::permissions::Permissions;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct Policies {
    /// Stored rules by tenant. The node rules are under [`NODE`].
    rules: BTreeMap<String, Arc<RuleList>>,
    /// Stored limits by tenant.
    limits: BTreeMap<String, TenantLimits>,
    plans: PlanPolicies,
    /// The tenants, or [`NODE`], whose changes `active` does not reflect yet.
    changed: BTreeSet<String>,
    active: Tenancy,
}

/// Collects the stored limits of one tenant.
pub(crate) fn limits_from<'a>(stored: impl Iterator<Item = &'a LimitObject>) -> TenantLimits {
    let mut limits = TenantLimits::default();
    for LimitObject { tenant, name, value, observe } in stored {
        let limit = Limit { value: *value, observe: *observe };
        if let Err(BadLimit(problem)) = limits.set(name, Some(limit)) {
            mast_base::error!(tenant, limit = name, "failed to apply limit: {problem}");
        }
    }
    limits
}

/// The limits in which a tenant departs from the default for all tenants. The shards share one copy of that default.
fn overrides(
    config: &Config,
    tenant: &str,
    stored: Option<&TenantLimits>,
    plan: Option<&TenantLimits>,
) -> TenantLimits {
    TenantLimits::from_fn(|row| {
        let [stored, plan] = [stored, plan].map(|limits| limits?.value(row));
        let resolved = LimitLayers::new(config, tenant, row, stored, plan).resolve()?;
        (resolved.source != LimitSource::AllTenants).then_some(resolved.limit)
    })
}

impl Policies {
    pub const fn active(&self) -> &Tenancy {
        &self.active
    }

    /// Sets or removes the stored rules of a tenant or of [`NODE`].
    pub fn set_rules(&mut self, of: &str, list: Option<Arc<RuleList>>) {
        match list {
            Some(list) => self.rules.insert(of.to_owned(), list),
            None => self.rules.remove(of),
        };
        self.changed.insert(of.to_owned());
    }

    pub fn set_limits(&mut self, tenant: &str, limits: TenantLimits) {
        match limits == TenantLimits::default() {
            false => self.limits.insert(tenant.to_owned(), limits),
            true => self.limits.remove(tenant),
        };
        self.changed.insert(tenant.to_owned());
    }

    pub fn follow_plan_of(&mut self, state: &State, tenant: &str) {
        self.plans.follow(state, tenant);
        self.changed.insert(tenant.to_owned());
    }

    pub fn forget_deleted_plans(&mut self, state: &State) {
        self.plans.forget_deleted(state);
    }

    pub fn clear_rules(&mut self) {
        self.changed.extend(std::mem::take(&mut self.rules).into_keys());
    }

    pub fn clear_limits(&mut self) {
        self.changed.extend(std::mem::take(&mut self.limits).into_keys());
    }

    /// Starts again from a configuration that may have changed. [`Policies::update`] must follow.
    pub fn reset(&mut self, config: &Config, permissions: &Permissions) {
        let (registry, limits) = (Registry::default(), Limits::shared(config.tenant_limits.clone()));
        self.active = Tenancy { rules: permissions.rules(&registry), registry, limits };
        self.changed.insert(NODE.to_owned());
    }

    /// Activates the changes since the last call, and those of the served tenants. Returns the number of tenants visited.
    pub fn update(&mut self, registry: Registry, config: &Config, permissions: &Permissions) -> usize {
        let mut tenants = registry.changed_since(&self.active.registry);
        tenants.extend(self.changed.iter().filter_map(|name| registry.id(name)));
        if std::mem::take(&mut self.changed).contains(NODE) {
            self.active.rules.set_node(permissions.node_rules().or(self.rules.get(NODE)).cloned());
        }
        for id in &tenants {
            self.active.rules.remove(*id);
            self.active.limits.remove(*id);
            if let Some(name) = registry.name(*id) {
                self.activate(*id, name, config, permissions);
            }
        }
        self.active.registry = registry;
        tenants.len()
    }

    /// A tenant's rules and limits in the configuration take precedence over its stored ones. Its plan comes last.
    fn activate(&mut self, id: TenantId, name: &str, config: &Config, permissions: &Permissions) {
        permissions.give_tenant(&mut self.active.rules, id, name, self.rules.get(name));
        let own_rules = config.rules.tenants.get(name).or(self.rules.get(name));
        if let Some(list) = self.plans.rules_of(name, own_rules) {
            self.active.rules.give_ordered(id, list);
        }
        let own = overrides(config, name, self.limits.get(name), self.plans.limits_of(name));
        self.active.limits.give(id, own);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_config::{Place, Sources};
    use mast_core::tenant::limits::Row;

    fn enforced(values: &[(&str, u64)]) -> TenantLimits {
        let mut limits = TenantLimits::default();
        for (name, value) in values {
            limits.set(name, Some(Limit::enforced(*value))).expect("a valid limit");
        }
        limits
    }

    #[test]
    fn the_shards_get_each_limit_from_its_highest_layer() {
        let place = Place { is_root: true, ..Place::default() };
        let mut config = Sources { place, ..Sources::default() }.load().expect("the default configuration");
        config.tenant_limits = enforced(&[
            ("connections", 1),
            ("subscriptions", 2),
            ("retained_messages", 3),
            ("retained_bytes", 4),
        ]);
        config.own_limits.insert("acme".to_owned(), enforced(&[("connections", 10)]));
        let stored =
            enforced(&[("connections", 100), ("subscriptions", 200), ("retained_messages", Limit::NONE)]);
        let permissions = Permissions::read(&config).expect("no files");
        let registry = Registry::default().with("acme").expect("a valid name");
        let id = registry.id("acme").expect("a registered tenant");
        let mut policies = Policies::default();
        policies.reset(&config, &permissions);
        policies.set_limits("acme", stored);
        policies.update(registry, &config, &permissions);
        let active = policies.active().limits.of(id);
        let rows = [Row::Connections, Row::Subscriptions, Row::RetainedMessages, Row::RetainedBytes];
        let values = rows.map(|row| active.get(row).map(|limit| limit.value));
        assert_eq!(values, [Some(10), Some(200), None, Some(4)]);
    }

    #[test]
    fn a_change_visits_only_its_own_tenant() {
        let place = Place { is_root: true, ..Place::default() };
        let config = Sources { place, ..Sources::default() }.load().expect("the default configuration");
        let permissions = Permissions::read(&config).expect("no files");
        let (mut policies, mut registry) = (Policies::default(), Registry::default());
        let mut limits = TenantLimits::default();
        limits.set("connections", Some(Limit::enforced(5))).expect("a valid limit");
        for name in (0..500).map(|n| format!("t{n}")) {
            registry = registry.with(&name).expect("a valid name");
            assert_eq!(policies.update(registry.clone(), &config, &permissions), 1);
            let former = policies.active().clone();
            policies.set_rules(&name, Some(Arc::default()));
            policies.set_limits(&name, limits.clone());
            assert_eq!(policies.update(registry.clone(), &config, &permissions), 1);
            assert_eq!(
                policies.active().limits.changed_since(&registry, (&former.limits, &former.registry)).len(),
                1
            );
        }
        assert_eq!(policies.update(registry.without(TenantId(7)), &config, &permissions), 1);
        let Tenancy { rules, limits, .. } = policies.active();
        let has =
            |id| (rules.of(TenantId(id)).is_some(), limits.of(TenantId(id)).get(Row::Connections).is_some());
        assert_eq!([has(7), has(8)], [(false, false), (true, true)]);
    }
}
