//! Decides whether a login still holds, as far as lookups in memory can tell.

use crate::auth::AuthState;
use crate::auth::chain::User;
use crate::auth::hash::StoredHash;
use crate::auth::login_basis::{Evidence, LoginBasis, PasswordProof, Proof, Withdrawal};
use mast_config::{Authenticator, Listener};
use mast_core::time::Wall;
use std::sync::Arc;

pub(super) const PASSWORD_CHANGED: Withdrawal = "the user's password has changed";
const USER_GONE: Withdrawal = "the user was deleted or disabled, or is no longer in the password file";

/// A login that is not known to have failed.
pub(super) enum Standing {
    Valid,
    /// It has the previous password of a rotation that ends then.
    ValidUntil(Wall),
    /// Its password has to be checked against a new hash.
    NewHash,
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
        match &evidence.proof {
            Proof::Anonymous if configured.is_some_and(|listener| !listener.allow_anonymous) => {
                Err("the listener no longer allows anonymous clients")
            }
            Proof::Anonymous => Ok(Standing::Valid),
            Proof::Password(proof) => {
                require(Authenticator::Password)?;
                self.hashes(basis, proof, &evidence.user, now)?.standing(proof)
            }
        }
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
