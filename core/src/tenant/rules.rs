//! A node's authorization rules by tenant. The operator's ordered rules apply to every tenant. A tenant also
//! has its own ordered rules and a Mosquitto-style ACL, which is either its own or the shared one.

use super::map::TenantMap;
use crate::authz::{Acl, Policy, RuleList};
use crate::identity::Claims;
use crate::ids::TenantId;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;

/// The authorization rules of all tenants.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    node: Option<Arc<RuleList>>,
    shared: Option<Arc<Acl>>,
    own: TenantMap<Arc<Acl>>,
    ordered: TenantMap<Arc<RuleList>>,
    allow_otherwise: bool,
    listeners: BTreeMap<Box<str>, Arc<Acl>>,
}

crate::field::fields! { Rules { node, shared, own, ordered, allow_otherwise, listeners } }

impl Rules {
    /// Creates rules with `acl` for every tenant that has no ACL of its own. With `None`, no ACL restricts
    /// those tenants.
    #[must_use]
    pub fn shared(acl: Option<Arc<Acl>>) -> Rules {
        Rules { shared: acl, ..Rules::default() }
    }

    /// Gives `tenant` its own ACL, which replaces the shared one.
    pub fn give(&mut self, tenant: TenantId, acl: Arc<Acl>) {
        self.own.set(tenant, Some(acl));
    }

    /// Gives a listener its own list. For that listener's clients it replaces the tenant's list.
    pub fn give_listener(&mut self, listener: &str, acl: Arc<Acl>) {
        self.listeners.insert(listener.into(), acl);
    }

    /// The policy for a client with these claims. No default allows an enrolled device anything.
    #[must_use]
    pub fn of_client(&self, tenant: TenantId, claims: &Claims) -> Policy<'_> {
        let policy = self.policy(tenant);
        let own = claims.listener().and_then(|listener| self.listeners.get(listener));
        let allow_otherwise = policy.allow_otherwise && claims.enrolled().is_none();
        Policy { list: own.map(|acl| &**acl).or(policy.list), allow_otherwise, ..policy }
    }

    /// Gives `tenant` ordered rules, which are evaluated before its ACL.
    pub fn give_ordered(&mut self, tenant: TenantId, rules: Arc<RuleList>) {
        self.ordered.set(tenant, Some(rules));
    }

    /// Removes a tenant's ordered rules.
    pub fn remove_ordered(&mut self, tenant: TenantId) {
        self.ordered.set(tenant, None);
    }

    /// Removes a tenant's own ACL and its ordered rules.
    pub fn remove(&mut self, tenant: TenantId) {
        self.own.set(tenant, None);
        self.remove_ordered(tenant);
    }

    /// Sets or clears the operator's rules, which are evaluated before any tenant's.
    pub fn set_node(&mut self, rules: Option<Arc<RuleList>>) {
        self.node = rules;
    }

    /// Sets whether a request that no rule matches is allowed, for tenants without an ACL.
    pub fn set_allow_otherwise(&mut self, allow: bool) {
        self.allow_otherwise = allow;
    }

    /// The policy of `tenant`; `None` if everything is allowed.
    #[must_use]
    pub fn of(&self, tenant: TenantId) -> Option<Policy<'_>> {
        Some(self.policy(tenant)).filter(|policy| !policy.is_open())
    }

    /// A tenant's policy, even if it has no rules.
    pub(crate) fn policy(&self, tenant: TenantId) -> Policy<'_> {
        let list = self.own.get(tenant).or(self.shared.as_ref()).map(|acl| &**acl);
        Policy {
            node: self.node.as_deref(),
            tenant: self.ordered.get(tenant).map(|rules| &**rules),
            list: list.filter(|acl| !acl.is_open()),
            allow_otherwise: self.allow_otherwise,
        }
    }

    /// The tenants whose rules differ from those in `former`.
    #[must_use]
    pub fn changed_since(&self, former: &Rules) -> Changed {
        let common = |rules: &Rules| (rules.node.clone(), rules.shared.clone(), rules.allow_otherwise);
        if common(self) != common(former) || self.listeners != former.listeners {
            return Changed::All;
        }
        let mut changed = BTreeSet::new();
        self.own.differing(&former.own, &mut changed);
        self.ordered.differing(&former.ordered, &mut changed);
        Changed::Tenants(changed)
    }
}

/// The tenants whose rules have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Changed {
    /// All tenants, because shared rules changed.
    All,
    /// Only these tenants.
    Tenants(BTreeSet<TenantId>),
}

impl Changed {
    /// Whether no tenant's rules changed.
    #[must_use]
    pub fn is_none(&self) -> bool {
        matches!(self, Changed::Tenants(tenants) if tenants.is_empty())
    }

    /// Whether this tenant's rules changed.
    #[must_use]
    pub fn has(&self, tenant: TenantId) -> bool {
        match self {
            Changed::All => true,
            Changed::Tenants(tenants) => tenants.contains(&tenant),
        }
    }
}
