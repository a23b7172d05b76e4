//! Decides when anonymous access has ended. Only an explicit setting opens it again: neither a reload nor the deletion of the
//! last user does.

use mast_config::Config;
use std::collections::{BTreeMap, BTreeSet};

const TURNED_OFF: &str = "the listener no longer allows anonymous clients";
const ENDED_BY_USER: &str =
    "anonymous access ended with the tenant's first user; the listener's allow_anonymous = true keeps it";

/// What a configured listener does with anonymous clients.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Access {
    Allowed,
    /// Allowed by default, until this tenant has a user.
    UntilFirstUser(String),
    Refused,
}

/// Where users exist or have existed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserHistory {
    /// In any tenant.
    pub anywhere: bool,
    /// Of the tenants with users, at least those to which a listener can assign anonymous clients.
    pub tenants: BTreeSet<String>,
}

/// The anonymous access of the node's listeners.
#[derive(Debug, Clone, Default)]
pub struct AnonymousAccess {
    /// A listener that leaves the configuration stays, because it runs until a restart.
    listeners: BTreeMap<String, Access>,
    users: UserHistory,
    /// The node's password file or database has users for every tenant.
    has_had_node_users: bool,
}

impl AnonymousAccess {
    pub(super) fn new(config: &Config) -> AnonymousAccess {
        let listeners = config.listeners.iter().map(|listener| {
            let access = match listener.tenant.as_ref().or(config.default_tenant.as_ref()) {
                Some(tenant) if listener.is_anonymous_by_default => Access::UntilFirstUser(tenant.clone()),
                _ if listener.allow_anonymous => Access::Allowed,
                _ => Access::Refused,
            };
            (listener.name.clone(), access)
        });
        let with_file = config.tenant_sections.iter().filter(|(_, tenant)| tenant.password_file.is_some());
        let tenants = BTreeSet::from_iter(with_file.map(|(name, _)| name.clone()));
        AnonymousAccess {
            listeners: listeners.collect(),
            users: UserHistory { anywhere: !tenants.is_empty(), tenants },
            has_had_node_users: config.auth.password_file.is_some() || config.postgres_auth.url.is_some(),
        }
    }

    pub(super) fn reload(&mut self, new: AnonymousAccess) {
        for (name, access) in new.listeners {
            let was_refused = self.listeners.get(&name) == Some(&Access::Refused);
            if !(was_refused && matches!(access, Access::UntilFirstUser(_))) {
                self.listeners.insert(name, access);
            }
        }
        self.has_had_node_users |= new.has_had_node_users;
        self.add_users(new.users);
    }

    /// Returns whether that ends a listener's anonymous access.
    pub(super) fn add_users(&mut self, users: UserHistory) -> bool {
        let closed = self.closed_listeners();
        self.users.anywhere |= users.anywhere;
        self.users.tenants.extend(users.tenants);
        self.closed_listeners() > closed
    }

    fn closed_listeners(&self) -> usize {
        self.listeners.keys().filter(|name| self.refusal(name).is_some()).count()
    }

    /// Why a configured listener refuses anonymous clients now, whatever its settings were when it accepted a connection.
    pub fn refusal(&self, listener: &str) -> Option<&'static str> {
        match self.listeners.get(listener)? {
            Access::Allowed => None,
            Access::UntilFirstUser(tenant) => self.users.tenants.contains(tenant).then_some(ENDED_BY_USER),
            Access::Refused => Some(TURNED_OFF),
        }
    }

    /// Whether a user name may be that of a present or former user, on a listener of `tenant`. Such a client is not anonymous.
    pub fn has_had_users(&self, tenant: Option<&str>) -> bool {
        self.has_had_node_users
            || tenant.map_or(self.users.anywhere, |tenant| self.users.tenants.contains(tenant))
    }
}
