//! Combines the node's password file with those of the tenants, and selects the file that applies to a login.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use super::{hash::StoredHash, password_file::PasswordFile, stored_users::StoredUsers};

/// The password files in use.
#[derive(Debug, Default)]
pub struct Logins {
    /// The node's password file, whose users belong to no particular tenant.
    shared: Option<Arc<PasswordFile>>,
    tenants: BTreeMap<Arc<str>, Arc<PasswordFile>>,
    /// The file that contains each user name. Empty if no tenant has a file.
    owners: HashMap<String, Owner>,
    /// The most expensive hash of all files. Passwords of unknown users are checked against it, to hide timing
    /// differences.
    decoy: Option<Arc<StoredHash>>,
    /// The users of the store. A tenant's password file takes precedence over them.
    stored: Arc<StoredUsers>,
}

/// Which file contains a user name.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Owner {
    Shared,
    Tenant(Arc<str>),
    Several,
}

/// The hash that a login's password is checked against.
#[derive(Debug, Clone, Default)]
pub struct Credential {
    /// The tenant whose file contains the user; `None` for the node's file or an unknown user.
    pub owner: Option<Arc<str>>,
    /// `None` if there is no applicable file, or it has no hash to use as a decoy.
    pub hash: Option<Arc<StoredHash>>,
    /// Whether the user exists. If not, `hash` is a decoy that makes the check take as long as a real one.
    pub known: bool,
}

impl Credential {
    /// Whether the password is correct. Blocks while it is hashed.
    pub fn verify(&self, password: &[u8]) -> bool {
        let right = self.hash.as_ref().is_some_and(|hash| hash.verify(password));
        std::hint::black_box(right) & self.known
    }
}

fn credential_in(file: &PasswordFile, owner: Option<&Arc<str>>, user: &str) -> Credential {
    match file.find(user) {
        Some(hash) => Credential { owner: owner.cloned(), hash: Some(Arc::clone(hash)), known: true },
        None => Credential { hash: file.decoy().cloned(), ..Credential::default() },
    }
}

impl Logins {
    pub fn new(shared: Option<PasswordFile>, tenants: BTreeMap<Arc<str>, PasswordFile>) -> Self {
        let tenants = tenants.into_iter().map(|(tenant, file)| (tenant, Arc::new(file))).collect();
        Self::from_files(shared.map(Arc::new), tenants)
    }

    fn from_files(shared: Option<Arc<PasswordFile>>, tenants: BTreeMap<Arc<str>, Arc<PasswordFile>>) -> Self {
        let mut owners: HashMap<String, Owner> = HashMap::new();
        let mut add = |user: &str, owner: Owner| {
            owners.entry(user.to_owned()).and_modify(|o| *o = Owner::Several).or_insert(owner);
        };
        // The name index is needed only if tenants have their own files.
        if !tenants.is_empty() {
            shared.iter().flat_map(|file| file.users()).for_each(|user| add(user, Owner::Shared));
            for (tenant, file) in &tenants {
                file.users().for_each(|user| add(user, Owner::Tenant(Arc::clone(tenant))));
            }
        }
        let decoys = shared.iter().chain(tenants.values()).filter_map(|file| file.decoy());
        let decoy = decoys.max_by_key(|hash| hash.cost_us()).cloned();
        Self { shared, tenants, owners, decoy, stored: Arc::default() }
    }

    /// Uses only the node's password file.
    pub fn shared(file: PasswordFile) -> Self {
        Self::new(Some(file), BTreeMap::new())
    }

    /// Looks up a user on a listener of `tenant`, which is `None` if the listener has no fixed tenant.
    ///
    /// A tenant's listener uses that tenant's file, or the node's file if the tenant has none. Other listeners use the
    /// file that contains the name. There, a name that appears in several files is ambiguous and treated as unknown.
    pub fn find(&self, tenant: Option<&str>, user: &str) -> Credential {
        let in_shared = || self.shared.as_ref().map(|file| credential_in(file, None, user));
        if let Some(tenant) = tenant {
            return self.find_in_tenant(tenant, user).or_else(in_shared).unwrap_or_default();
        }
        // A bare name refers to the user in a password file if there is one, or else to the stored user that holds it.
        let found = match self.owners.get(user) {
            Some(Owner::Tenant(tenant)) => self.find_in_tenant(tenant, user),
            Some(Owner::Several) => None,
            Some(Owner::Shared) | None => in_shared()
                .filter(|found| found.known)
                .or_else(|| self.find_in_tenant(&self.stored.holder(user)?, user)),
        };
        found.filter(|found| found.known).unwrap_or_else(|| {
            let decoys = self.decoy.clone().into_iter().chain(self.stored.decoy());
            Credential { hash: decoys.max_by_key(|hash| hash.cost_us()), ..Credential::default() }
        })
    }

    /// Like [`Logins::find`], if an unknown user will be refused. Its decoy then delays no valid login, so it can be
    /// any tenant's most expensive hash.
    pub(super) fn find_final(&self, tenant: Option<&str>, user: &str) -> Credential {
        let found = self.find(tenant, user);
        if found.known || tenant.is_some() {
            return found;
        }
        let decoys = found.hash.into_iter().chain(self.stored.most_expensive_decoy());
        Credential { hash: decoys.max_by_key(|hash| hash.cost_us()), ..Credential::default() }
    }

    /// Whether a password file has this bare name for a tenant other than `tenant`. The node's file has it for `default_tenant`.
    pub fn is_in_other_file(&self, tenant: &str, user: &str, default_tenant: Option<&str>) -> bool {
        match self.owners.get(user) {
            Some(Owner::Tenant(owner)) => **owner != *tenant,
            Some(Owner::Several) => true,
            Some(Owner::Shared) | None => {
                default_tenant != Some(tenant)
                    && self.shared.as_ref().is_some_and(|file| file.find(user).is_some())
            }
        }
    }

    pub(super) fn has_file_user(&self, tenant: &str, user: &str) -> bool {
        self.shared.iter().chain(self.tenants.get(tenant)).any(|file| file.find(user).is_some())
    }

    /// The tenant's own file, or else the node's.
    pub(super) fn file_for(&self, tenant: Option<&str>) -> Option<&Arc<PasswordFile>> {
        tenant.and_then(|tenant| self.tenants.get(tenant)).or(self.shared.as_ref())
    }

    pub(super) fn has_file_of(&self, credential: &Credential) -> bool {
        credential.owner.as_ref().is_some_and(|tenant| self.tenants.contains_key(tenant))
    }

    /// `None` if the tenant has neither a file nor stored users.
    fn find_in_tenant(&self, tenant: &str, user: &str) -> Option<Credential> {
        match self.tenants.get_key_value(tenant) {
            Some((tenant, file)) => Some(credential_in(file, Some(tenant), user)),
            None => self.stored.find(tenant, user),
        }
    }

    /// Returns a copy with the stored users added. For a tenant that has a password file, the file takes precedence.
    pub fn with(&self, stored: &BTreeMap<Arc<str>, Arc<PasswordFile>>) -> Self {
        let mut tenants = stored.clone();
        tenants.extend(self.tenants.clone());
        Self::from_files(self.shared.clone(), tenants)
    }

    /// Adds the users of the store. Later changes to them apply at once.
    pub(super) fn with_stored(self, stored: &Arc<StoredUsers>) -> Self {
        Self { stored: Arc::clone(stored), ..self }
    }

    /// Resolves the user name of a CONNECT, which may be `tenant:user`, to the tenant to search and the bare name.
    pub fn resolve<'a>(&self, listener_tenant: Option<&'a str>, name: &'a str) -> (Option<&'a str>, &'a str) {
        let has = |tenant: &str, user| self.find_in_tenant(tenant, user).is_some_and(|found| found.known);
        // The node's file, or the listener's own tenant, may have a user whose name contains the colon.
        let literal = self.find(listener_tenant, name);
        let is_literal = literal.known && (literal.owner.is_none() || listener_tenant.is_some());
        match name.split_once(':') {
            Some((tenant, user))
                if !is_literal && listener_tenant.is_none_or(|own| own == tenant) && has(tenant, user) =>
            {
                (Some(tenant), user)
            }
            _ => (listener_tenant, name),
        }
    }

    /// Whether any users apply to a listener of `tenant`.
    pub(crate) fn applies_to(&self, tenant: Option<&str>) -> bool {
        self.shared.is_some()
            || tenant.is_none_or(|tenant| self.tenants.contains_key(tenant) || self.stored.has_tenant(tenant))
    }

    /// The user names that appear in several files, sorted.
    pub fn ambiguous(&self) -> Vec<&str> {
        let several = self.owners.iter().filter(|(_, owner)| **owner == Owner::Several);
        let mut names: Vec<&str> = several.map(|(name, _)| name.as_str()).collect();
        names.sort_unstable();
        names
    }

    /// All files, with their tenants.
    pub fn files(&self) -> impl Iterator<Item = (Option<&str>, &PasswordFile)> {
        let shared = self.shared.iter().map(|file| (None, &**file));
        shared.chain(self.tenants.iter().map(|(tenant, file)| (Some(&**tenant), &**file)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(users: &[(&str, &str)]) -> PasswordFile {
        let line = |(user, password): &(&str, &str)| {
            format!("{user}:{}\n", bcrypt::hash(password, 4).unwrap_or_default())
        };
        PasswordFile::parse(&users.iter().map(line).collect::<String>()).unwrap_or_default()
    }

    /// Returns the tenant of the user's file and whether the password is correct, or `None` for an unknown user.
    fn verify(
        logins: &Logins,
        tenant: Option<&str>,
        user: &str,
        password: &str,
    ) -> Option<(Option<Arc<str>>, bool)> {
        let found = logins.find(tenant, user);
        let right = found.verify(password.as_bytes());
        found.known.then_some((found.owner, right))
    }

    #[test]
    fn a_user_belongs_to_the_tenant_whose_file_contains_the_name() {
        let tenants = [
            (Arc::from("acme"), file(&[("ann", "a1"), ("bob", "b1"), ("root", "r1")])),
            (Arc::from("globex"), file(&[("ann", "a2"), ("eve", "e2")])),
        ];
        let logins = Logins::new(Some(file(&[("root", "r0"), ("sue", "s0")])), tenants.into());
        let verify = |tenant, user, password| verify(&logins, tenant, user, password);
        let in_tenant = |tenant: &str, right| Some((Some(Arc::from(tenant)), right));
        assert_eq!(verify(None, "bob", "b1"), in_tenant("acme", true));
        assert_eq!(verify(None, "sue", "s0"), Some((None, true)));
        assert_eq!(verify(None, "eve", "b1"), in_tenant("globex", false));
        // "ann" and "root" are ambiguous, so they are refused whichever password is used.
        assert_eq!(logins.ambiguous(), ["ann", "root"]);
        for password in ["a1", "a2", "r0", "r1"] {
            assert_eq!(verify(None, "ann", password), None);
            assert_eq!(verify(None, "root", password), None);
        }
        // A tenant's listener uses only that tenant's file.
        assert_eq!(verify(Some("acme"), "ann", "a1"), in_tenant("acme", true));
        assert_eq!(verify(Some("acme"), "ann", "a2"), in_tenant("acme", false));
        assert_eq!(verify(Some("acme"), "eve", "e2"), None);
        assert_eq!(verify(Some("acme"), "sue", "s0"), None);
        // A tenant without a file uses the node's file.
        assert_eq!(verify(Some("initech"), "sue", "s0"), Some((None, true)));
        assert_eq!(verify(Some("initech"), "eve", "e2"), None);
    }

    #[test]
    fn an_unknown_user_costs_as_many_hashes_as_a_wrong_password() {
        use crate::auth::hash::VERIFIED;
        let tenants = [("acme", &[("ann", "a1"), ("bob", "b1")][..]), ("globex", &[("ann", "a2")][..])];
        let tenants = tenants.map(|(tenant, users)| (Arc::from(tenant), file(users)));
        let logins = Logins::new(Some(file(&[("sue", "s0")])), tenants.into());
        for tenant in [None, Some("acme"), Some("initech")] {
            for (user, password) in [
                ("bob", "b1"),
                ("bob", "x"),
                ("sue", "x"),
                ("ann", "a1"),
                ("eve", "x"),
                ("", ""),
                ("acme", "x"),
            ] {
                let before = VERIFIED.get();
                verify(&logins, tenant, user, password);
                assert_eq!(VERIFIED.get() - before, 1, "{tenant:?} {user}");
            }
        }
    }
}
