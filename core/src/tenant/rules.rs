//! The rules of a node: whose lists are whose. The operator's ordered rules are for every tenant; a tenant has
//! ordered rules of its own, and a list in mosquitto's form, its own or the one that all others share.

use crate::authz::{Acl, Policy, RuleList};
use crate::ids::TenantId;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;

/// Which rules are for which tenant.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    node: Option<Arc<RuleList>>,
    shared: Option<Arc<Acl>>,
    own: BTreeMap<TenantId, Arc<Acl>>,
    ordered: BTreeMap<TenantId, Arc<RuleList>>,
    allow_otherwise: bool,
}

crate::field::fields! { Rules { node, shared, own, ordered, allow_otherwise } }

impl Rules {
    /// A list for every tenant that has none of its own; `None` = everything is allowed there.
    #[must_use]
    pub fn shared(acl: Option<Arc<Acl>>) -> Rules {
        Rules { shared: acl, ..Rules::default() }
    }

    /// Gives `tenant` its own list, which stands instead of the shared one, not beside it.
    pub fn give(&mut self, tenant: TenantId, acl: Arc<Acl>) {
        self.own.insert(tenant, acl);
    }

    /// Gives `tenant` ordered rules; they are asked before its list.
    pub fn give_ordered(&mut self, tenant: TenantId, rules: Arc<RuleList>) {
        self.ordered.insert(tenant, rules);
    }

    /// Rules of the node's operator; they are asked before those of any tenant. `None` = none.
    pub fn set_node(&mut self, rules: Option<Arc<RuleList>>) {
        self.node = rules;
    }

    /// Whether that is allowed which no rule decides, for tenants that no list stands for.
    pub fn set_allow_otherwise(&mut self, allow: bool) {
        self.allow_otherwise = allow;
    }

    /// What of all this stands for `tenant`; `None` = everything is allowed.
    #[must_use]
    pub fn of(&self, tenant: TenantId) -> Option<Policy<'_>> {
        Some(self.policy(tenant)).filter(|policy| !policy.is_open())
    }

    /// A tenant's policy, even if it has no rules.
    pub(crate) fn policy(&self, tenant: TenantId) -> Policy<'_> {
        let list = self.own.get(&tenant).or(self.shared.as_ref()).map(|acl| &**acl);
        Policy {
            node: self.node.as_deref(),
            tenant: self.ordered.get(&tenant).map(|rules| &**rules),
            list: list.filter(|acl| !acl.is_open()),
            allow_otherwise: self.allow_otherwise,
        }
    }

    /// For whom other rules stand than in `former`.
    #[must_use]
    pub fn changed_since(&self, former: &Rules) -> Changed {
        let common = |rules: &Rules| (rules.node.clone(), rules.shared.clone(), rules.allow_otherwise);
        if common(self) != common(former) {
            return Changed::All;
        }
        let mut changed = BTreeSet::new();
        differing(&self.own, &former.own, &mut changed);
        differing(&self.ordered, &former.ordered, &mut changed);
        Changed::Tenants(changed)
    }
}

/// Adds the tenants whose lists differ. Lists are compared by what they say: where nothing changed they are usually the same
/// in memory, which is seen at once, but a replay has copies.
fn differing<T: Eq>(
    now: &BTreeMap<TenantId, Arc<T>>,
    before: &BTreeMap<TenantId, Arc<T>>,
    out: &mut BTreeSet<TenantId>,
) {
    let differs = |id: &&TenantId| now.get(id) != before.get(id);
    out.extend(now.keys().chain(before.keys()).filter(differs));
}

/// Tenants with other rules than before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Changed {
    /// All of them: what they have in common changed.
    All,
    /// These.
    Tenants(BTreeSet<TenantId>),
}

impl Changed {
    /// Whether there is none.
    #[must_use]
    pub fn is_none(&self) -> bool {
        matches!(self, Changed::Tenants(tenants) if tenants.is_empty())
    }

    /// Whether a tenant is among them.
    #[must_use]
    pub fn has(&self, tenant: TenantId) -> bool {
        match self {
            Changed::All => true,
            Changed::Tenants(tenants) => tenants.contains(&tenant),
        }
    }
}
