//! The checks that take time. A tenant's logins are checked one at a time, so that they leave room for new ones.

use super::standing::{Hashes, PASSWORD_CHANGED, Standing};
use crate::auth::AuthState;
use crate::auth::hash::StoredHash;
use crate::auth::login_basis::{Evidence, LoginBasis, PasswordProof, Proof, Secret, Withdrawal};
use mast_base::clock::Clock;
use mast_core::time::Wall;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

/// The clients of one user are checked in a row, and have only a few different passwords.
const REMEMBERED_RESULTS: usize = 8;

/// One run over some of a tenant's logins.
pub(super) struct Recheck {
    auth: Arc<AuthState>,
    /// It is charged for the hashes.
    tenant: String,
    /// The latest hashes and passwords, and whether they have matched.
    results: VecDeque<(String, Secret, bool)>,
}

impl Recheck {
    pub(super) const fn new(auth: Arc<AuthState>, tenant: String) -> Recheck {
        Recheck { auth, tenant, results: VecDeque::new() }
    }

    pub(super) async fn run(mut self, mut logins: Vec<Weak<LoginBasis>>, clock: Clock) {
        logins.sort_by_cached_key(|login| login.upgrade().and_then(|basis| basis.user()));
        for login in logins {
            let Some(basis) = login.upgrade().filter(|basis| basis.withdrawal().is_none()) else { continue };
            let evidence = basis.evidence();
            match self.check(&basis, &evidence, clock.now().wall).await {
                Ok(Some(proof)) => basis.settle(&evidence, Ok(proof)),
                Ok(None) => {}
                Err(cause) => self.auth.open_logins().withdraw(&basis, &evidence, cause),
            }
            tokio::task::yield_now().await;
        }
    }

    /// Returns the proof that replaces the present one, if there is any.
    async fn check(
        &mut self,
        basis: &LoginBasis,
        evidence: &Evidence,
        now: Wall,
    ) -> Result<Option<Proof>, Withdrawal> {
        match &evidence.proof {
            Proof::Password(proof) => {
                let hashes = self.auth.hashes(basis, proof, &evidence.user, now)?;
                Ok(self.check_password(proof, hashes).await?.map(Proof::Password))
            }
            Proof::Anonymous => Ok(None),
        }
    }

    async fn check_password(
        &mut self,
        proof: &PasswordProof,
        hashes: Hashes,
    ) -> Result<Option<PasswordProof>, Withdrawal> {
        let (Standing::NewHash, Some(password)) = (hashes.standing(proof)?, &proof.password) else {
            return Ok(None);
        };
        let previous = hashes.previous.map(|(hash, _)| (hash, true));
        for (hash, is_previous) in [Some((hashes.current, false)), previous].into_iter().flatten() {
            let is_match = self.verify(&hash, password).await;
            // The watcher has to repeat the check, or to learn when the rotation ends.
            if is_match.is_none() || is_previous {
                self.auth.open_logins().check_again();
            }
            match is_match {
                Some(true) => return Ok(Some(proof.with_hash(hash))),
                Some(false) => {}
                None => return Ok(None),
            }
        }
        Err(PASSWORD_CHANGED)
    }

    /// `None` if the tenant's queue of hashes is full.
    async fn verify(&mut self, hash: &Arc<StoredHash>, password: &Secret) -> Option<bool> {
        let text = hash.to_string();
        if let Some((_, _, is_match)) =
            self.results.iter().find(|known| known.0 == text && known.1 == *password)
        {
            return Some(*is_match);
        }
        let pool = self.auth.verifier().pool();
        let reservation = pool.reserve(&self.tenant, hash.cost_of_check(password)).await.ok()?;
        let (own_hash, own_password) = (Arc::clone(hash), password.clone());
        let is_match = reservation.run(move || own_hash.verify(&own_password)).await?;
        self.results.truncate(REMEMBERED_RESULTS - 1);
        self.results.push_front((text, password.clone(), is_match));
        Some(is_match)
    }
}
