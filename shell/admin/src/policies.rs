//! The rules and limits that the shards use. They combine the configuration with the store, and change tenant by tenant.

use super::rules::NODE;
use mast_base::model::records::LimitObject;
use mast_config::Config;
use mast_config::limit_table::LimitValues;
use mast_config::tenant_limits;
use mast_core::authz::RuleList;
use mast_core::ids::TenantId;
use mast_core::tenant::Tenancy;
use mast_core::tenant::limits::{Limit, Limits, TenantLimits};
use mast_core::tenant::registry::Registry;
use mast_net::auth::permissions::Rights;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Policies {
    /// Stored rules by tenant. The node rules are under [`NODE`].
    rules: BTreeMap<String, Arc<RuleList>>,
    /// Stored limits by tenant.
    limits: BTreeMap<String, TenantLimits>,
    /// The keys of `rules` and `limits` that `active` does not reflect yet.
    changed: BTreeSet<String>,
    active: Tenancy,
}

/// Collects the stored limits of one tenant.
pub(super) fn limits_from<'a>(stored: impl Iterator<Item = &'a LimitObject>) -> TenantLimits {
    let mut limits = LimitValues::default();
    for LimitObject { tenant, name, value, observe } in stored {
        let limit = Limit { value: *value, observe: *observe };
        if let Err(problem) = tenant_limits::named(name).and_then(|id| limits.set(id, limit)) {
            mast_base::error!(tenant, limit = name, "failed to apply limit: {problem}");
        }
    }
    limits.take_rows()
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

    pub fn clear_rules(&mut self) {
        self.changed.extend(std::mem::take(&mut self.rules).into_keys());
    }

    pub fn clear_limits(&mut self) {
        self.changed.extend(std::mem::take(&mut self.limits).into_keys());
    }

    /// Starts again from a configuration that may have changed. [`Policies::update`] must follow.
    pub fn reset(&mut self, config: &Config, rights: &Rights) {
        let (registry, limits) = (Registry::default(), Limits::shared(config.tenant_limits.clone()));
        self.active = Tenancy { rules: rights.rules(&registry), registry, limits };
        self.changed.insert(NODE.to_owned());
    }

    /// Activates the changes since the last call, and those of the served tenants. Returns the number of tenants visited.
    pub fn update(&mut self, registry: Registry, config: &Config, rights: &Rights) -> usize {
        let mut tenants = registry.changed_since(&self.active.registry);
        tenants.extend(self.changed.iter().filter_map(|name| registry.id(name)));
        if std::mem::take(&mut self.changed).contains(NODE) {
            self.active.rules.set_node(rights.node_rules().or(self.rules.get(NODE)).cloned());
        }
        for id in &tenants {
            self.active.rules.remove(*id);
            self.active.limits.remove(*id);
            if let Some(name) = registry.name(*id) {
                self.activate(*id, name, config, rights);
            }
        }
        self.active.registry = registry;
        tenants.len()
    }

    /// A tenant's rules and limits in the configuration take precedence over its stored ones.
    fn activate(&mut self, id: TenantId, name: &str, config: &Config, rights: &Rights) {
        rights.give_tenant(&mut self.active.rules, id, name, self.rules.get(name));
        let own = match (config.own_limits.get(name), self.limits.get(name)) {
            (Some(file), Some(stored)) => file.over(stored),
            (Some(only), None) | (None, Some(only)) => only.clone(),
            (None, None) => return,
        };
        self.active.limits.give(id, own);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_config::{Place, Sources};
    use mast_core::tenant::limits::Row;

    #[test]
    fn a_change_visits_only_its_own_tenant() {
        let place = Place { is_root: true, ..Place::default() };
        let config = Sources { place, ..Sources::default() }.load().expect("the default configuration");
        let rights = Rights::read(&config).expect("no files");
        let (mut policies, mut registry) = (Policies::default(), Registry::default());
        let mut limits = TenantLimits::default();
        limits.set("connections", Some(Limit::enforced(5))).expect("a valid limit");
        for name in (0..500).map(|n| format!("t{n}")) {
            registry = registry.with(&name).expect("a valid name");
            assert_eq!(policies.update(registry.clone(), &config, &rights), 1);
            let former = policies.active().clone();
            policies.set_rules(&name, Some(Arc::default()));
            policies.set_limits(&name, limits.clone());
            assert_eq!(policies.update(registry.clone(), &config, &rights), 1);
            assert_eq!(
                policies.active().limits.changed_since(&registry, (&former.limits, &former.registry)).len(),
                1
            );
        }
        assert_eq!(policies.update(registry.without(TenantId(7)), &config, &rights), 1);
        let Tenancy { rules, limits, .. } = policies.active();
        let has =
            |id| (rules.of(TenantId(id)).is_some(), limits.of(TenantId(id)).get(Row::Connections).is_some());
        assert_eq!([has(7), has(8)], [(false, false), (true, true)]);
    }
}
