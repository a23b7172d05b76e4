//! The checks that take time. A tenant's logins are checked one at a time, so that they leave room for new ones.

use super::issuers::TokenIssuer;
use super::standing::{Hashes, NO_HTTP, PASSWORD_CHANGED, Standing};
use crate::auth::AuthState;
use crate::auth::chain::User;
use crate::auth::hash::StoredHash;
use crate::auth::http::wire::Verdict;
use crate::auth::jwt::Token;
use crate::auth::login_basis::{
    Evidence, HttpProof, LoginBasis, PasswordProof, Proof, RowProof, Secret, TokenProof, Withdrawal,
};
use mast_base::clock::Clock;
use mast_core::time::Wall;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The clients of one user are checked in a row, and have only a few different passwords.
const REMEMBERED_RESULTS: usize = 8;
const HTTP_REFUSED: Withdrawal = "the HTTP authenticator no longer accepts the client";
const PAUSE_AFTER_FAILED_QUERY: Duration = Duration::from_secs(1);

/// Limits the queries to a database that fails. No login is left out, so those whose query always fails cannot hide the others.
async fn pause_on_failure<T, E>(query: impl Future<Output = Result<T, E>>) -> Option<T> {
    let result = query.await.ok();
    if result.is_none() {
        tokio::time::sleep(PAUSE_AFTER_FAILED_QUERY).await;
    }
    result
}

/// One run over some of a tenant's logins.
pub(super) struct Recheck {
    auth: Arc<AuthState>,
    /// The tenant of the logins, which is charged for the hashes.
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
                Ok(self.check_password(proof, &evidence.user, hashes).await?.map(Proof::Password))
            }
            Proof::Row(proof) => Ok(self.check_row(basis, proof, &evidence.user, now).await?.map(Proof::Row)),
            Proof::Token(proof) => Ok(self.check_token(basis, proof, &evidence.user, now)?.map(Proof::Token)),
            Proof::Http(proof) => self.check_http(basis, proof, &evidence.user, now).await.map(|()| None),
            Proof::TenantHttp(proof) => {
                self.check_tenant_http(basis, proof, &evidence.user, now).await.map(|()| None)
            }
            Proof::Anonymous | Proof::Certificate { .. } | Proof::TenantCertificate(_) => Ok(None),
        }
    }

    /// A service that cannot be asked disconnects nobody.
    async fn check_http(
        &self,
        basis: &LoginBasis,
        proof: &HttpProof,
        user: &User,
        now: Wall,
    ) -> Result<(), Withdrawal> {
        let server = self.auth.http().ok_or(NO_HTTP)?;
        let client = proof.request(&basis.place);
        let outcome = match server.ask_again(self.auth.shares(), &self.tenant, &client, now).await {
            None => Ok(()),
            Some(Verdict::Allow(current)) => basis.check_access(user, &current),
            Some(Verdict::Deny | Verdict::Ignore) => Err(HTTP_REFUSED),
        };
        outcome.inspect_err(|_| server.forget(&client, user))
    }

    /// Likewise. The user belongs to the service's tenant, whatever the response says.
    async fn check_tenant_http(
        &self,
        basis: &LoginBasis,
        proof: &HttpProof,
        user: &User,
        now: Wall,
    ) -> Result<(), Withdrawal> {
        let server = self.auth.identities().http(&self.tenant).ok_or(NO_HTTP)?;
        let client = proof.request(&basis.place);
        let outcome = match server.ask_again(&client, now).await {
            None => Ok(()),
            Some(Verdict::Allow(current)) => {
                basis.check_access(user, &User { tenant: user.tenant.clone(), ..*current })
            }
            Some(Verdict::Deny | Verdict::Ignore) => Err(HTTP_REFUSED),
        };
        outcome.inspect_err(|_| server.forget(&client))
    }

    /// A database that cannot be asked disconnects nobody.
    async fn check_row(
        &mut self,
        basis: &LoginBasis,
        proof: &RowProof,
        user: &User,
        now: Wall,
    ) -> Result<Option<RowProof>, Withdrawal> {
        let database = self.auth.database_of(basis, proof)?;
        let query = database.read_again(self.auth.shares(), proof, &basis.place.client_id, now);
        let Some(row) = pause_on_failure(query).await else { return Ok(None) };
        let (hash, current) = row.ok_or("the user's row is gone, has expired or is invalid")?;
        basis.check_access(user, &current)?;
        let hashes = Hashes { current: Arc::new(hash), previous: None };
        let login = self.check_password(&proof.login, user, hashes).await?;
        Ok(login.map(|login| RowProof {
            login,
            addressed: proof.addressed.clone(),
            is_tenants: proof.is_tenants,
        }))
    }

    /// Neither does a key set that cannot be fetched.
    fn check_token(
        &self,
        basis: &LoginBasis,
        proof: &TokenProof,
        user: &User,
        now: Wall,
    ) -> Result<Option<TokenProof>, Withdrawal> {
        let issuer = TokenIssuer::find(&self.auth, proof.tenant.as_deref())?;
        let version = issuer.version();
        if version == proof.version {
            return Ok(None);
        }
        match issuer.verify(&proof.token, now) {
            None => Ok(None),
            Some(Token::Accepted(mut current)) => {
                if let Some(tenant) = proof.tenant.as_deref() {
                    current.tenant = Some(tenant.to_owned());
                }
                basis.check_access(user, &current)?;
                Ok(Some(TokenProof { version, ..proof.clone() }))
            }
            Some(Token::NotMine | Token::Refused(_) | Token::UnknownKey) => {
                Err("the token is no longer valid under its issuer's keys and settings")
            }
        }
    }

    async fn check_password(
        &mut self,
        proof: &PasswordProof,
        user: &User,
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
                self.auth.open_logins().check_user(&self.tenant, &user.name);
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::ready;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn only_a_failed_query_delays_the_next_one() {
        let start = Instant::now();
        assert_eq!(pause_on_failure(ready(Ok::<u8, ()>(7))).await, Some(7));
        assert_eq!(start.elapsed(), Duration::ZERO);
        assert_eq!(pause_on_failure(ready(Err::<u8, ()>(()))).await, None);
        assert!(start.elapsed() >= PAUSE_AFTER_FAILED_QUERY);
    }
}
