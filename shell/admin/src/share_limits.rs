//! Applies the tenants' weights and reservations. A value in the configuration takes precedence over a stored one.

use super::Admin;
use mast_base::model::records::LimitObject;
use mast_config::share_limits::{ShareLimit, ShareLimits};

impl Admin {
    /// The values that the configuration sets for a tenant.
    #[doc(hidden)]
    pub fn configured_share_limits(&self, tenant: &str) -> ShareLimits {
        self.control.config().additions().share_limits.get(tenant).copied().unwrap_or_default()
    }

    /// A tenant's active values.
    #[doc(hidden)]
    pub fn share_limits_of(&self, tenant: &str) -> ShareLimits {
        let mut stored = ShareLimits::default();
        for limit in ShareLimit::ALL {
            if let Some(object) = self.state().get::<LimitObject>(&[tenant, limit.name()]) {
                stored.set(limit, object.value.value);
            }
        }
        self.configured_share_limits(tenant).over(stored)
    }

    /// Applies the values of all tenants.
    pub(super) fn apply_share_limits(&self) {
        let mut tenants = Vec::from_iter(self.control.config().additions().share_limits.keys().cloned());
        let state = self.state();
        let stored = state.limits.values().filter(|stored| ShareLimit::named(&stored.value.name).is_some());
        tenants.extend(stored.map(|stored| stored.value.tenant.clone()));
        drop(state);
        let entitlements =
            tenants.into_iter().map(|tenant| (self.share_limits_of(&tenant).entitlement(), tenant));
        self.control
            .auth
            .shares()
            .set_entitlements(entitlements.map(|(entitlement, tenant)| (tenant, entitlement)).collect());
    }
}
