//! The enabled users of the store, indexed for logins. A change costs the same however many users there are.

use super::hash::StoredHash;
use super::logins::Credential;
use super::state::{Profile, StoredUser};
use mast_core::conn::handshake::{Attributes, Claims};
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

#[derive(Debug, Default)]
pub(crate) struct StoredUsers(RwLock<Users>);

#[derive(Debug, Default)]
struct Users {
    /// Only tenants that have users.
    tenants: BTreeMap<Arc<str>, Tenant>,
    /// The tenant that each user name refers to without a `tenant:` prefix.
    holders: BTreeMap<Box<str>, Arc<str>>,
    decoys: Decoys,
    /// Without the hashes that would delay other tenants' logins too much.
    affordable_decoys: Decoys,
}

#[derive(Debug, Default)]
struct Tenant {
    users: BTreeMap<Box<str>, Entry>,
    decoys: Decoys,
}

#[derive(Debug)]
struct Entry {
    hash: Arc<StoredHash>,
    profile: Option<Box<Profile>>,
}

/// For each cost of a hash in use: how many users have it, and one such hash. Hashes that the admin API would
/// refuse for their cost are left out.
#[derive(Debug, Default)]
struct Decoys(BTreeMap<u64, (usize, Arc<StoredHash>)>);

impl Decoys {
    fn add(&mut self, hash: &Arc<StoredHash>) {
        if hash.check_cost().is_ok() {
            self.0.entry(hash.cost_us()).or_insert_with(|| (0, Arc::clone(hash))).0 += 1;
        }
    }

    fn remove(&mut self, hash: &StoredHash) {
        if hash.check_cost().is_ok()
            && let Some((users, _)) = self.0.get_mut(&hash.cost_us())
        {
            *users -= 1;
            if *users == 0 {
                self.0.remove(&hash.cost_us());
            }
        }
    }

    fn most_expensive(&self) -> Option<Arc<StoredHash>> {
        self.0.last_key_value().map(|(_, (_, hash))| Arc::clone(hash))
    }
}

impl Entry {
    fn of(user: StoredUser) -> Entry {
        let client_id = user.client_id.map(|pattern| pattern.replace("%u", &user.name));
        let attributes: Attributes =
            user.attributes.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        let attributes = (!attributes.is_empty()).then(|| Arc::new(attributes));
        let groups =
            (!user.groups.is_empty()).then(|| user.groups.iter().map(|group| Box::from(&**group)).collect());
        let claims = Claims { superuser: user.superuser, attributes, groups, ..Claims::default() };
        let has_profile = client_id.is_some() || claims != Claims::default();
        Entry {
            hash: Arc::new(user.hash),
            profile: has_profile.then(|| Box::new(Profile { client_id, claims })),
        }
    }
}

impl Users {
    fn set(&mut self, tenant: &str, name: &str, entry: Option<Entry>, holder: Option<&str>) {
        let own = self.tenants.entry(tenant.into()).or_default();
        if let Some(former) = own.users.remove(name) {
            own.decoys.remove(&former.hash);
            self.decoys.remove(&former.hash);
            self.affordable_decoys.remove(&former.hash);
        }
        if let Some(entry) = entry {
            own.decoys.add(&entry.hash);
            self.decoys.add(&entry.hash);
            if !entry.hash.is_too_expensive() {
                self.affordable_decoys.add(&entry.hash);
            }
            own.users.insert(name.into(), entry);
        } else if own.users.is_empty() {
            self.tenants.remove(tenant);
        }
        match holder.map(|holder| {
            self.tenants.get_key_value(holder).map_or_else(|| holder.into(), |(t, _)| Arc::clone(t))
        }) {
            Some(holder) => self.holders.insert(name.into(), holder),
            None => self.holders.remove(name),
        };
    }
}

impl StoredUsers {
    fn read(&self) -> RwLockReadGuard<'_, Users> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets or removes a user. `holder` is the tenant that the bare name now refers to.
    pub fn set(&self, tenant: &str, name: &str, user: Option<StoredUser>, holder: Option<&str>) {
        let entry = user.map(Entry::of);
        self.0.write().unwrap_or_else(PoisonError::into_inner).set(tenant, name, entry, holder);
    }

    pub fn is_empty(&self) -> bool {
        self.read().tenants.is_empty()
    }

    pub fn has_tenant(&self, tenant: &str) -> bool {
        self.read().tenants.contains_key(tenant)
    }

    /// The user's credential, or the tenant's decoy. `None` if the tenant has no users.
    pub fn find(&self, tenant: &str, user: &str) -> Option<Credential> {
        let users = self.read();
        let (tenant, own) = users.tenants.get_key_value(tenant)?;
        Some(match own.users.get(user) {
            Some(entry) => Credential {
                owner: Some(Arc::clone(tenant)),
                hash: Some(Arc::clone(&entry.hash)),
                known: true,
            },
            None => Credential { hash: own.decoys.most_expensive(), ..Credential::default() },
        })
    }

    pub fn holder(&self, user: &str) -> Option<Arc<str>> {
        self.read().holders.get(user).cloned()
    }

    /// The most expensive hash that any tenant's valid login may have to wait for.
    pub fn decoy(&self) -> Option<Arc<StoredHash>> {
        self.read().affordable_decoys.most_expensive()
    }

    /// The most expensive hash of all tenants.
    pub fn most_expensive_decoy(&self) -> Option<Arc<StoredHash>> {
        self.read().decoys.most_expensive()
    }

    pub fn profile(&self, tenant: &str, user: &str) -> Option<Profile> {
        self.read().tenants.get(tenant)?.users.get(user)?.profile.as_deref().cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_django_hash_is_a_decoy_except_for_valid_logins_of_other_tenants() {
        let text = format!("pbkdf2_sha256$1000000$salt${}", "A".repeat(43));
        let hash = Arc::new(StoredHash::parse(&text).expect("a hash"));
        let mut all = Users::default();
        all.set("a", "x", Some(Entry { hash, profile: None }), Some("a"));
        let users = StoredUsers(RwLock::new(all));
        assert!(users.find("a", "unknown").expect("a tenant").hash.is_some());
        assert!(users.most_expensive_decoy().is_some());
        assert!(users.decoy().is_none());
        users.set("a", "x", None, None);
        assert!(users.most_expensive_decoy().is_none());
    }

    #[test]
    fn the_decoy_follows_the_most_expensive_hash_in_use() {
        let users = StoredUsers::default();
        let user = |cost| StoredUser {
            tenant: "a".into(),
            name: String::new(),
            hash: StoredHash::Bcrypt { text: String::new(), cost },
            client_id: None,
            attributes: BTreeMap::new(),
            superuser: false,
            groups: Vec::new(),
        };
        let decoy = || users.decoy().map(|hash| hash.cost_us());
        for (name, cost) in [("x", 4), ("y", 6), ("z", 6), ("too dear", 16)] {
            users.set("a", name, Some(user(cost)), Some("a"));
        }
        users.set("a", "y", None, None);
        assert_eq!(decoy(), Some(user(6).hash.cost_us()));
        users.set("a", "z", Some(user(4)), Some("a"));
        assert_eq!(decoy(), Some(user(4).hash.cost_us()));
        ["x", "z", "too dear"].into_iter().for_each(|name| users.set("a", name, None, None));
        assert!(users.is_empty() && decoy().is_none() && users.holder("x").is_none());
    }
}
