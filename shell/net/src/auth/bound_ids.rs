//! The client IDs that stored users are bound to. Nobody else may connect with them, whether or not they have a session.

use mast_core::authz::client_binding::binds;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

/// By tenant. It includes disabled users, and only the tenants that have a bound user.
#[derive(Debug, Default)]
pub struct BoundIds(RwLock<BTreeMap<Box<str>, Bindings>>);

#[derive(Debug, Default)]
struct Bindings {
    /// Each bound user's client ID.
    of_user: BTreeMap<Arc<str>, Arc<str>>,
    /// The number of users that are bound to each client ID.
    holders: BTreeMap<Arc<str>, usize>,
}

impl Bindings {
    fn remove(&mut self, user: &str) {
        if let Some(client_id) = self.of_user.remove(user)
            && let Some(holders) = self.holders.remove(&client_id)
            && holders > 1
        {
            self.holders.insert(client_id, holders - 1);
        }
    }

    fn insert(&mut self, user: &str, client_id: Arc<str>) {
        let user = if user == &*client_id { Arc::clone(&client_id) } else { Arc::from(user) };
        *self.holders.entry(Arc::clone(&client_id)).or_default() += 1;
        self.of_user.insert(user, client_id);
    }

    fn is_bound(&self, user: &str, client_id: &str) -> bool {
        self.of_user.get(user).is_some_and(|own| &**own == client_id)
    }
}

impl BoundIds {
    /// Follows a user's client ID pattern; `None` if it has none, or was deleted.
    pub fn set(&self, tenant: &str, user: &str, pattern: Option<&str>) {
        let mut tenants = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let own = tenants.entry(tenant.into()).or_default();
        own.remove(user);
        if let Some(pattern) = pattern.filter(|pattern| binds(pattern)) {
            own.insert(user, pattern.replace("%u", user).into());
        }
        if own.of_user.is_empty() {
            tenants.remove(tenant);
        }
    }

    fn read<T>(&self, tenant: &str, look_up: impl FnOnce(&Bindings) -> T) -> Option<T> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(tenant).map(look_up)
    }

    /// Whether a user may have only this client ID.
    pub fn is_bound(&self, tenant: &str, user: &str, client_id: &str) -> bool {
        self.read(tenant, |own| own.is_bound(user, client_id)).unwrap_or(false)
    }

    /// The user of a client ID, if exactly one is bound to it. This may visit all the tenant's bound users.
    pub fn user_of(&self, tenant: &str, client_id: &str) -> Option<String> {
        let find = |own: &Bindings| {
            own.holders.get(client_id).filter(|holders| **holders == 1)?;
            let (user, _) = own.of_user.iter().find(|(_, bound)| &***bound == client_id)?;
            Some(user.to_string())
        };
        self.read(tenant, find).flatten()
    }

    /// Whether a client ID is bound, but not to this user. `None` is an anonymous client.
    pub fn belongs_to_another(&self, tenant: &str, user: Option<&str>, client_id: &str) -> bool {
        let is_taken = |own: &Bindings| {
            own.holders.contains_key(client_id) && user.is_none_or(|user| !own.is_bound(user, client_id))
        };
        self.read(tenant, is_taken).unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_id_is_free_once_its_last_user_has_another_pattern() {
        let ids = BoundIds::default();
        let is_taken = |tenant, user| ids.belongs_to_another(tenant, user, "door");
        ids.set("a", "door", Some("%u"));
        ids.set("a", "twin", Some("door"));
        assert!(is_taken("a", Some("bob")) && is_taken("a", None));
        assert!(!is_taken("a", Some("door")) && !is_taken("a", Some("twin")) && !is_taken("b", None));
        ids.set("a", "door", None);
        assert!(is_taken("a", Some("door")));
        ids.set("a", "twin", Some("door*"));
        assert!(!is_taken("a", None));
    }
}
