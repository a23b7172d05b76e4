//! Decides whether a login still holds, as far as lookups in memory can tell.

use super::issuers::TokenIssuer;
use crate::auth::AuthState;
use crate::auth::certificate::{self, CertificateNames};
use crate::auth::chain::User;
use crate::auth::database::Database;
use crate::auth::hash::StoredHash;
use crate::auth::login_basis::{Evidence, LoginBasis, PasswordProof, Proof, RowProof, Withdrawal};
use crate::auth::tenant_identity::Prepared;
use mast_config::tenant_identity::Part;
use mast_config::{Authenticator, Listener, UsernameFrom};
use mast_core::time::Wall;
use std::sync::Arc;

pub(super) const PASSWORD_CHANGED: Withdrawal = "the user's password has changed";
const USER_GONE: Withdrawal = "the user was deleted or disabled, or is no longer in the password file";
const NO_MAPPING: Withdrawal = "the client certificate no longer maps to a user";
pub(super) const NO_HTTP: Withdrawal = "the HTTP authenticator was removed";

/// The field of a client's certificate that holds its user name on this listener.
fn username_from(basis: &LoginBasis, listener: &Listener) -> Result<UsernameFrom, Withdrawal> {
    if listener.proxy_identity {
        return Ok(UsernameFrom::Cn);
    }
    let tls = basis.place.tls.as_ref().filter(|tls| tls.verifies_clients());
    tls.map(|tls| tls.username_from()).ok_or("the listener no longer verifies client certificates")
}

/// A login that is not known to have failed.
pub(super) enum Standing {
    Valid,
    /// It has the previous password of a rotation that ends then.
    ValidUntil(Wall),
    /// Its password has to be checked against a new hash.
    NewHash,
    /// Its token has to be verified again if its issuer's keys or settings have changed.
    Token,
    /// Only its database or HTTP authenticator knows.
    Remote,
}

/// The hashes that a user's password may match.
pub(super) struct Hashes {
    pub current: Arc<StoredHash>,
    /// During a rotation, with its deadline.
    pub previous: Option<(Arc<StoredHash>, Wall)>,
}

impl Hashes {
    pub(super) fn standing(&self, proof: &PasswordProof) -> Result<Standing, Withdrawal> {
        if proof.has_matched(&self.current) {
            return Ok(Standing::Valid);
        }
        match &self.previous {
            Some((hash, until)) if proof.has_matched(hash) => Ok(Standing::ValidUntil(*until)),
            Some(_) | None if proof.password.is_some() => Ok(Standing::NewHash),
            Some(_) | None => Err(PASSWORD_CHANGED),
        }
    }
}

impl AuthState {
    /// Why a login on its way to a shard would now fail.
    pub fn withdrawal(&self, basis: &LoginBasis, now: Wall) -> Option<Withdrawal> {
        basis.withdrawal().or_else(|| self.standing(basis, &basis.evidence(), now).err())
    }

    pub(super) fn standing(
        &self,
        basis: &LoginBasis,
        evidence: &Evidence,
        now: Wall,
    ) -> Result<Standing, Withdrawal> {
        let rules = self.open_logins().rules.load();
        let opened: &Listener = &basis.place.listener;
        let configured = rules.listeners.iter().find(|listener| listener.name == opened.name);
        let listener = configured.unwrap_or(opened);
        // While a listener waits for a restart, only closing it to anonymous clients takes effect.
        let is_active = listener.has_same_sockets(opened);
        let require = |kind: Authenticator| {
            let is_selected = !is_active || self.is_selected(listener, kind);
            if is_selected { Ok(()) } else { Err("the listener no longer has this authenticator") }
        };
        let tenants = listener.tenant.as_ref().zip(evidence.user.tenant.as_ref());
        if is_active && tenants.is_some_and(|(fixed, own)| fixed != own) {
            return Err("the listener now belongs to another tenant");
        }
        let (user, own_tenant) = (&evidence.user, evidence.user.tenant.as_deref().unwrap_or_default());
        // A user without a tenant has been admitted to its host name's.
        let is_own = |tenant: String| user.tenant.is_none() || tenant == own_tenant;
        if basis
            .place
            .host
            .as_ref()
            .is_some_and(|host| !self.identities().host_tenant(host).is_some_and(is_own))
        {
            return Err("the tenant no longer has this host name");
        }
        match &evidence.proof {
            Proof::Anonymous => self.anonymous().refusal(&opened.name).map_or(Ok(Standing::Valid), Err),
            Proof::Password(proof) => {
                require(Authenticator::Password)?;
                self.hashes(basis, proof, user, now)?.standing(proof)
            }
            Proof::Row(proof) => {
                require(Authenticator::Password)?;
                self.database_of(basis, proof).map(|_| Standing::Remote)
            }
            Proof::Token(proof) => {
                require(Authenticator::Jwt)?;
                TokenIssuer::find(self, proof.tenant.as_deref()).map(|_| Standing::Token)
            }
            Proof::Certificate { names, issuers } => {
                require(Authenticator::Certificate)?;
                let from = username_from(basis, if is_active { listener } else { opened })?;
                let current = certificate::map_or_name(&rules.certificate_rules, names, issuers, from);
                basis.check_access(user, &current.ok().flatten().ok_or(NO_MAPPING)?).map(|()| Standing::Valid)
            }
            Proof::TenantCertificate(names) => {
                require(Authenticator::Certificate)?;
                basis.check_access(user, &self.certified_user(own_tenant, names)?).map(|()| Standing::Valid)
            }
            Proof::Http(_) => {
                require(Authenticator::Http)?;
                self.http().map(|_| Standing::Remote).ok_or(NO_HTTP)
            }
            Proof::TenantHttp(_) => {
                require(Authenticator::Http)?;
                self.identities().http(own_tenant).map(|_| Standing::Remote).ok_or(NO_HTTP)
            }
        }
    }

    fn certified_user(&self, tenant: &str, names: &CertificateNames) -> Result<User, Withdrawal> {
        let Some(Prepared::Ca(ca)) = self.identities().get(tenant, Part::Ca) else {
            return Err("the tenant's CA was removed");
        };
        let user = ca.user(names).ok().flatten().ok_or(NO_MAPPING)?;
        Ok(User { tenant: Some(tenant.to_owned()), ..user })
    }

    pub(super) fn database_of(
        &self,
        basis: &LoginBasis,
        proof: &RowProof,
    ) -> Result<Arc<Database>, Withdrawal> {
        let database = match &proof.addressed {
            Some(tenant) if proof.is_tenants => self.identities().database(tenant),
            Some(_) | None => self.database_at(&basis.place.listener.name),
        };
        database.ok_or("the login database was removed")
    }

    /// Looks the user up as a new login would.
    pub(super) fn hashes(
        &self,
        basis: &LoginBasis,
        proof: &PasswordProof,
        user: &User,
        now: Wall,
    ) -> Result<Hashes, Withdrawal> {
        let logins = self.logins_at(&basis.place.listener.name).ok_or(USER_GONE)?;
        let (tenant, name) = logins.resolve(proof.tenant.as_deref(), &proof.name);
        let credential = logins.find(tenant, name);
        let current = credential.hash.clone().filter(|_| credential.known).ok_or(USER_GONE)?;
        basis.check_access(user, &self.user(credential.owner.as_deref(), name))?;
        Ok(Hashes { current, previous: self.rotations().previous(&logins, &credential, name, now) })
    }
}
