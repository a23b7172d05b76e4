//! Finds the open logins that a change can affect.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};
use std::sync::Weak;

/// Stands for a user name. A collision costs only a needless check.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct UserKey(u64);

impl UserKey {
    fn of(name: &str) -> UserKey {
        let mut hasher = DefaultHasher::new();
        hasher.write(name.as_bytes());
        UserKey(hasher.finish())
    }
}

/// The logins of one tenant that have to be checked again.
enum Scope {
    Tenant,
    Users(BTreeSet<UserKey>),
}

/// The logins that have to be checked again.
#[derive(Default)]
pub(super) struct Changes {
    pub affects_all: bool,
    tenants: BTreeMap<String, Scope>,
}

impl Changes {
    pub(super) fn add_tenant(&mut self, tenant: &str) {
        self.tenants.insert(tenant.to_owned(), Scope::Tenant);
    }

    pub(super) fn add_user(&mut self, tenant: &str, user: &str) {
        let scope = self.tenants.entry(tenant.to_owned()).or_insert(Scope::Users(BTreeSet::new()));
        if let Scope::Users(users) = scope {
            users.insert(UserKey::of(user));
        }
    }
}

/// Logins by tenant, each with its user.
pub(super) struct LoginIndex<T> {
    tenants: BTreeMap<String, Vec<(UserKey, Weak<T>)>>,
    /// The number of logins that were open at the last pruning.
    kept: usize,
    /// The number of logins since then.
    added: usize,
}

impl<T> LoginIndex<T> {
    pub(super) const fn new() -> LoginIndex<T> {
        LoginIndex { tenants: BTreeMap::new(), kept: 0, added: 0 }
    }

    pub(super) fn add(&mut self, tenant: &str, user: &str, login: Weak<T>) {
        let entry = (UserKey::of(user), login);
        if let Some(logins) = self.tenants.get_mut(tenant) {
            logins.push(entry);
        } else {
            self.tenants.insert(tenant.to_owned(), vec![entry]);
        }
        self.added += 1;
    }

    pub(super) const fn has_doubled(&self) -> bool {
        self.added > self.kept
    }

    /// Removes the logins of closed connections.
    pub(super) fn prune(&mut self) {
        self.tenants.retain(|_, logins| {
            logins.retain(|(_, login)| login.strong_count() > 0);
            logins.shrink_to(2 * logins.len());
            !logins.is_empty()
        });
        self.kept = self.tenants.values().map(Vec::len).sum();
        self.added = 0;
    }

    pub(super) fn affected_by(&self, changes: &Changes) -> Vec<Weak<T>> {
        if changes.affects_all {
            return self.tenants.values().flatten().map(|(_, login)| Weak::clone(login)).collect();
        }
        let mut affected = Vec::new();
        for (tenant, scope) in &changes.tenants {
            for (user, login) in self.tenants.get(tenant).into_iter().flatten() {
                let is_affected = match scope {
                    Scope::Tenant => true,
                    Scope::Users(users) => users.contains(user),
                };
                if is_affected {
                    affected.push(Weak::clone(login));
                }
            }
        }
        affected
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn a_change_affects_only_the_logins_of_its_user_or_tenant() {
        let logins = [("a", "ann"), ("a", "bob"), ("a", "ann"), ("b", "ann"), ("c", "eve")].map(Arc::new);
        let mut index = LoginIndex::new();
        for login in &logins {
            index.add(login.0, login.1, Arc::downgrade(login));
        }
        let affected = |changes: &Changes| {
            Vec::from_iter(index.affected_by(changes).iter().filter_map(Weak::upgrade).map(|login| *login))
        };
        let mut changes = Changes::default();
        assert!(affected(&changes).is_empty());
        changes.add_user("a", "ann");
        assert_eq!(affected(&changes), [("a", "ann"), ("a", "ann")]);
        changes.add_tenant("c");
        changes.add_user("c", "other");
        assert_eq!(affected(&changes), [("a", "ann"), ("a", "ann"), ("c", "eve")]);
        changes.affects_all = true;
        assert_eq!(affected(&changes).len(), logins.len());
    }
}
