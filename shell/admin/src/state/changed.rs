//! Tracks which tenants have changed, so that work that is derived from the stored objects visits only those.

use crate::objects::kinds::{PlanObject, ServiceObject, SharedConnectorObject};
use mast_base::model::kinds::is_statistics;
use mast_base::model::records::Object;
use mast_base::model::scope::Scope;
use mast_config::Config;
use mast_core::ids::TenantId;
use mast_core::tenant::registry::Registry;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The broker's objects that can apply to any tenant.
const SHARED_KINDS: [&str; 3] = [PlanObject::KIND, ServiceObject::KIND, SharedConnectorObject::KIND];

/// Takes the changes at its own pace.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Follower {
    Policies,
    Memberships,
    Plans,
}

/// The tenants that one follower has yet to visit.
#[derive(Debug, Default)]
pub(crate) struct Changed {
    is_all: bool,
    tenants: BTreeSet<String>,
}

impl Changed {
    pub fn add(&mut self, tenant: &str) {
        if !self.tenants.contains(tenant) {
            self.tenants.insert(tenant.to_owned());
        }
    }
}

/// The [`Changed`] of each follower.
#[derive(Debug, Default)]
pub(super) struct Pending([Changed; 3]);

impl Pending {
    /// Notes that an object was written or deleted.
    pub fn note(&mut self, kind: &str, scope: Scope<'_>) {
        if is_statistics(kind) {
            return;
        }
        for changed in &mut self.0 {
            match scope {
                Scope::Tenant(tenant) => changed.add(tenant),
                Scope::Global => changed.is_all |= SHARED_KINDS.contains(&kind),
            }
        }
    }

    pub fn take(&mut self, follower: Follower) -> Changed {
        std::mem::take(&mut self.0[follower as usize])
    }
}

/// The configuration and the tenants at a follower's previous visit.
#[derive(Default)]
pub(crate) struct Seen {
    config: Option<Arc<Config>>,
    registry: Registry,
}

impl Seen {
    /// The tenants to visit: those in `changed`, and those that have joined or left the registry. A new configuration affects
    /// all of them.
    pub fn advance(
        &mut self,
        changed: &Changed,
        config: &Arc<Config>,
        registry: &Registry,
    ) -> BTreeSet<TenantId> {
        let mut tenants = registry.changed_since(&self.registry);
        let has_same_config = self.config.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, config));
        if changed.is_all || !has_same_config {
            tenants.extend(registry.ids());
        } else {
            tenants.extend(changed.tenants.iter().filter_map(|name| registry.id(name)));
        }
        *self = Seen { config: Some(Arc::clone(config)), registry: registry.clone() };
        tenants
    }
}
