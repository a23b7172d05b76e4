//! Looks up a tenant's limits in the running node, and applies those that set its fair share.

use super::limit_layers::{LimitLayers, ResolvedLimit};
use crate::Admin;
use mast_base::model::records::LimitObject;
use mast_base::shares::Entitlement;
use mast_core::tenant::limits::{Limit, MAX_WEIGHT, Row};
use std::collections::BTreeSet;

impl Admin {
    /// A tenant's active limit, if it has one.
    pub fn limit(&self, tenant: &str, id: Row) -> Option<Limit> {
        self.limit_layers(tenant, id).resolve().and_then(ResolvedLimit::active)
    }

    /// The values that the configuration and the store have for a tenant's limit.
    pub fn limit_layers(&self, tenant: &str, id: Row) -> LimitLayers {
        let of_plan = self.state().plan_of(tenant).and_then(|plan| plan.limit(id));
        LimitLayers::new(&self.control.config(), tenant, id, self.stored_limit(tenant, id), of_plan)
    }

    fn stored_limit(&self, tenant: &str, id: Row) -> Option<Limit> {
        let state = self.state();
        let stored = &state.get::<LimitObject>(&[tenant, id.name()])?.value;
        Some(Limit { value: stored.value, observe: stored.observe })
    }

    /// Applies the weights and reservations of all tenants.
    pub(crate) fn apply_share_limits(&self) {
        let config = self.control.config();
        let mut tenants = BTreeSet::new();
        for id in Row::all().filter(|id| id.is_share()) {
            let configured =
                config.tenant_sections.keys().filter(|tenant| config.own_limit(tenant, id).is_some());
            tenants.extend(configured.cloned());
            let state = self.state();
            let stored = state.limits.values().filter(|stored| stored.value.name == id.name());
            tenants.extend(stored.map(|stored| stored.value.tenant.clone()));
        }
        let state = self.state();
        for plan in state.plans().filter(|plan| plan.has_share_limits()) {
            tenants.extend(state.tenants_of_plan(&plan.name));
        }
        drop(state);
        let entitlements = tenants.iter().map(|tenant| (tenant.clone(), self.entitlement(tenant)));
        self.control.auth.shares().set_entitlements(entitlements.collect());
    }

    fn entitlement(&self, tenant: &str) -> Entitlement {
        let value = |id| self.limit(tenant, id).map(|limit| limit.value);
        Entitlement {
            weight: value(Row::Weight).unwrap_or(1).clamp(1, MAX_WEIGHT) as u32,
            reserved_memory: value(Row::ReservedMemory).unwrap_or(0),
            reserved_storage: value(Row::ReservedStorage).unwrap_or(0),
        }
    }
}
