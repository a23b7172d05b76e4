//! The previous passwords that still work, and which password each of their users' clients last logged in with.

use super::hash::StoredHash;
use super::login_rate::Permit;
use super::logins::{Credential, Logins};
use super::verifier::WeakLogin;
use super::{AuthState, Login};
use mast_base::sync::lock;
use mast_core::time::Wall;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

/// The most logins that are listed for a tenant.
const MAX_LOGINS: usize = 10_000;
const MAX_CLIENT_ID_BYTES: usize = 128;

/// A client's latest login.
#[derive(Clone, Copy, Debug)]
pub struct LatestLogin {
    pub at: Wall,
    pub address: Option<IpAddr>,
    pub used_previous: bool,
}

struct Rotation {
    previous: Arc<StoredHash>,
    started: Wall,
    until: Wall,
    /// By client ID.
    logins: BTreeMap<String, LatestLogin>,
}

#[derive(Default)]
struct Tenant {
    users: BTreeMap<String, Rotation>,
    logins: usize,
    /// A login with a previous password found no room.
    is_incomplete: bool,
}

#[derive(Default)]
pub struct Rotations(Mutex<BTreeMap<String, Tenant>>);

/// The form of a client ID under which its login is listed.
pub fn listed_id(client_id: &str) -> &str {
    &client_id[..client_id.floor_char_boundary(MAX_CLIENT_ID_BYTES)]
}

impl Rotations {
    /// Sets a user's previous hash with the start and the deadline of the rotation, or removes it.
    pub fn set(&self, tenant: &str, user: &str, rotation: Option<(StoredHash, Wall, Wall)>) {
        let mut tenants = lock(&self.0);
        let own = tenants.entry(tenant.to_owned()).or_default();
        let former = own.users.remove(user);
        own.logins -= former.as_ref().map_or(0, |former| former.logins.len());
        if let Some((previous, started, until)) = rotation {
            let logins = former
                .filter(|former| former.started == started)
                .map(|former| former.logins)
                .unwrap_or_default();
            own.logins += logins.len();
            own.users
                .insert(user.to_owned(), Rotation { previous: Arc::new(previous), started, until, logins });
        } else if own.users.is_empty() {
            tenants.remove(tenant);
        }
    }

    /// The previous hash of the user whose credential in `logins` is `current`, and when it stops working.
    pub(super) fn previous(
        &self,
        logins: &Logins,
        current: &Credential,
        user: &str,
        now: Wall,
    ) -> Option<(Arc<StoredHash>, Wall)> {
        // A password file replaces its tenant's stored users.
        let tenant = current.owner.as_deref().filter(|_| !logins.has_file_of(current))?;
        let tenants = lock(&self.0);
        let rotation = tenants.get(tenant)?.users.get(user).filter(|rotation| now < rotation.until)?;
        Some((Arc::clone(&rotation.previous), rotation.until))
    }

    fn record(&self, tenant: &str, user: &str, client_id: &str, login: LatestLogin) {
        let mut tenants = lock(&self.0);
        let Some(own) = tenants.get_mut(tenant) else { return };
        let Some(rotation) = own.users.get_mut(user) else { return };
        // Half of the room is left to the clients that have yet to change.
        let room = if login.used_previous { MAX_LOGINS } else { MAX_LOGINS / 2 };
        if let Some(known) = rotation.logins.get_mut(listed_id(client_id)) {
            *known = login;
        } else if own.logins < room {
            rotation.logins.insert(listed_id(client_id).to_owned(), login);
            own.logins += 1;
        } else {
            own.is_incomplete |= login.used_previous;
        }
    }

    /// A tenant's logins with their user and client ID, and whether some are missing.
    pub fn logins(&self, tenant: &str) -> (Vec<(String, String, LatestLogin)>, bool) {
        let tenants = lock(&self.0);
        let Some(own) = tenants.get(tenant) else { return (Vec::new(), false) };
        let all = own.users.iter().flat_map(|(user, rotation)| {
            rotation.logins.iter().map(|(client, login)| (user.clone(), client.clone(), *login))
        });
        (all.collect(), own.is_incomplete)
    }
}

pub(super) struct PasswordLogin<'a> {
    /// The tenant in which to look for the user.
    pub tenant: Option<&'a str>,
    pub user: &'a str,
    pub password: &'a [u8],
    pub client_id: &'a str,
    pub address: Option<IpAddr>,
    /// Whether no other authenticator follows in the chain.
    pub is_final: bool,
}

impl PasswordLogin<'_> {
    /// Checks the password against the user's hash and, during a rotation, its previous one. Also returns the hash that
    /// was checked last.
    pub async fn verify(
        self,
        auth: &AuthState,
        logins: &Logins,
        now: Wall,
        permit: &mut Permit<'_>,
    ) -> (Login, Option<Arc<StoredHash>>) {
        let PasswordLogin { tenant, user, password, client_id, address, is_final } = self;
        let verifier = auth.verifier();
        let current = if is_final { logins.find_final(tenant, user) } else { logins.find(tenant, user) };
        let Some((previous, _)) = auth.rotations().previous(logins, &current, user, now) else {
            let result = verifier.verify(current.clone(), tenant, user, password, || permit.take()).await;
            if let Login::Accepted(Some(tenant)) = &result
                && let Some(hash) = &current.hash
                && hash.is_weak()
                && !logins.has_file_of(&current)
            {
                verifier.report_weak_login(&WeakLogin { tenant, user, password, hash });
            }
            return (result, current.hash);
        };
        let previous = Credential { hash: Some(previous), ..current.clone() };
        // Failures are not cached, so a fleet with the previous password would otherwise need a hash for each login.
        let is_known = verifier.has_accepted(&previous, user, password);
        let (mut result, mut hash) = (Login::Unknown, None);
        for (credential, used_previous) in
            [(current, false), (previous, true)].into_iter().skip(is_known.into())
        {
            hash.clone_from(&credential.hash);
            result = verifier.verify(credential, tenant, user, password, || permit.take()).await;
            if let Login::Accepted(Some(owner)) = &result {
                auth.rotations().record(
                    owner,
                    user,
                    client_id,
                    LatestLogin { at: now, address, used_previous },
                );
            }
            if !matches!(result, Login::Refused(_)) {
                break;
            }
        }
        (result, hash)
    }
}
