//! Checks a password against the hash in a database, under the login rate limits. An outage is not a failed login.

use super::row::{self, Row};
use super::{Database, Owner};
use crate::auth::chain::{ChainRunner, Credentials, Denial, HASH_QUEUE_FULL, RATE_LIMITED, User};
use crate::auth::hash::StoredHash;
use crate::auth::hash_pool::NO_TENANT;
use crate::auth::login_basis::{PasswordProof, Proof, RowProof};
use crate::auth::login_rate::Permit;
use crate::auth::logins::Credential;
use crate::auth::tenant_identity::RequestError;
use crate::auth::{self, AuthState, Login, LoginDiagnostics};
use mast_base::shares::{Shares, Turn};
use mast_core::time::{Now, Wall};
use std::sync::Arc;

const POSTGRES: &str = "postgres";
const NO_USER: &str = "no such user, or its row has expired or has no hash";

/// A login, and the database that may have its user.
pub(in crate::auth) struct DatabaseLogin<'a> {
    pub database: &'a Database,
    pub credentials: Credentials<'a>,
    /// The tenant whose share it uses.
    pub tenant: Option<&'a str>,
    /// Whether an unknown user is refused instead of being passed on.
    pub is_final: bool,
}

impl DatabaseLogin<'_> {
    async fn row(&self, turn: Turn, name: &str, now: Now) -> Result<Option<Row>, RequestError> {
        let found = self.database.find(turn, name, self.credentials.circumstances.client_id).await?;
        let Some(json) = found else { return Ok(None) };
        self.database.parse(&json, name, now.wall).map_err(RequestError::Failed)
    }

    fn proof(&self, name: &str, hash: Option<Arc<StoredHash>>) -> Proof {
        Proof::Row(RowProof {
            login: PasswordProof::new(self.credentials.tenant, name, hash, self.credentials.password),
            addressed: self.tenant.map(Box::from),
            is_tenants: matches!(self.database.owner, Owner::Tenant(_)),
        })
    }
}

impl Database {
    fn parse(&self, json: &str, name: &str, now: Wall) -> Result<Option<Row>, String> {
        let row = row::parse(json, name, now, &self.owner)?;
        if let (Some(row), Owner::Tenant(_)) = (&row, &self.owner) {
            row.hash.check_cost().map_err(|cost| format!("the hash is too expensive: {cost}"))?;
        }
        Ok(row)
    }

    /// A tenant's database admits users only to that tenant, whatever the row says.
    fn tenant_of(
        &self,
        user: &User,
        listener_tenant: Option<&str>,
        addressed: Option<&str>,
    ) -> Option<String> {
        match &self.owner {
            Owner::Node { default_tenant } => {
                user.tenant.as_deref().or(listener_tenant).or(default_tenant.as_deref()).map(str::to_owned)
            }
            Owner::Tenant(_) => addressed.map(str::to_owned),
        }
    }

    /// Raises the alarm, and returns its cause.
    fn record_failure(&self, error: &RequestError) -> String {
        let cause = format!("{:.300}", error.to_string().replace(char::is_control, " "));
        self.failure.store(Some(Arc::new(cause.clone())));
        cause
    }

    /// The hash and the user that a connected client's row has now. `None` if no login could use that row.
    pub(in crate::auth) async fn read_again(
        &self,
        shares: &Arc<Shares>,
        proof: &RowProof,
        client_id: &str,
        now: Wall,
    ) -> Result<Option<(StoredHash, User)>, RequestError> {
        let (login, addressed) = (&proof.login, proof.addressed.as_deref());
        let turn = self.turn(shares, addressed.unwrap_or(NO_TENANT)).await?;
        let found = self.find(turn, &login.name, client_id).await;
        match &found {
            Ok(_) => self.failure.store(None),
            Err(RequestError::Busy) => {}
            Err(error) => drop(self.record_failure(error)),
        }
        let row = found?.and_then(|json| self.parse(&json, &login.name, now).ok().flatten());
        Ok(row.map(|Row { hash, user }| {
            (hash, User { tenant: self.tenant_of(&user, login.tenant.as_deref(), addressed), ..user })
        }))
    }
}

impl ChainRunner {
    /// Checks a login with a tenant's database. Returns `None` to pass an unknown user on.
    pub async fn tenant_database(
        &self,
        auth: &AuthState,
        tenant: &str,
        credentials: Credentials<'_>,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> Option<Result<User, Denial>> {
        let database = auth.identities().database(tenant)?;
        let is_final = auth.identities().http(tenant).is_none()
            && auth.database().is_none()
            && !credentials.chain.contains(&mast_config::Authenticator::Http);
        let scope = Some(tenant);
        let source = credentials.source.map(|ip| (scope, ip));
        let mut permit = self.rates.scoped_permit(source, credentials.user.map(|name| (scope, name)), now);
        diagnostics.owner = Some(auth::Owner::Tenant(tenant.to_owned()));
        let login = DatabaseLogin { database: &database, credentials, tenant: scope, is_final };
        let verdict = self.database(auth, login, now, &mut permit, diagnostics).await;
        match verdict {
            Some(Err(Denial::BadUserNameOrPassword)) => permit.fail(),
            Some(_) | None => permit.give_back(),
        }
        verdict
    }

    pub(in crate::auth) async fn database(
        &self,
        auth: &AuthState,
        login: DatabaseLogin<'_>,
        now: Now,
        permit: &mut Permit<'_>,
        diagnostics: &mut LoginDiagnostics,
    ) -> Option<Result<User, Denial>> {
        let (Some(name), Some(password)) = (login.credentials.user, login.credentials.password) else {
            diagnostics.record(POSTGRES, "it needs a user name and a password");
            return None;
        };
        let database = login.database;
        let (verifier, addressed) = (auth.verifier(), login.tenant.unwrap_or(NO_TENANT));
        let row = match database.turn(auth.shares(), addressed).await {
            // This follows the wait, so that earlier failures count. Guesses do not lock out a client that has logged in before.
            Ok(_)
                if !permit.is_available() && !verifier.is_known_database_login(addressed, name, password) =>
            {
                diagnostics.record(POSTGRES, RATE_LIMITED);
                return Some(Err(Denial::TooManyAttempts));
            }
            Ok(turn) => login.row(turn, name, now).await,
            Err(error) => Err(error),
        };
        let row = match row {
            Ok(row) => row,
            Err(error @ RequestError::Busy) => {
                diagnostics.record(POSTGRES, error.cause());
                return Some(Err(Denial::Busy));
            }
            Err(error) => {
                let cause = database.record_failure(&error);
                let (limit, tenant, advice) = match database.owner {
                    Owner::Node { .. } => ("the login database", None, "the lookup failed; see the log"),
                    Owner::Tenant(_) => (
                        "a tenant's login database",
                        login.tenant,
                        "the lookup failed; see `mast identity show postgres`",
                    ),
                };
                if let Some(held_back) = self.may_log(limit, now) {
                    mast_base::warn!(tenant, cause, held_back, "failed to look a user up in PostgreSQL");
                }
                diagnostics.record(POSTGRES, advice);
                return Some(Err(Denial::Unavailable));
            }
        };
        database.failure.store(None);
        let (credential, user) = match row {
            Some(Row { hash, user }) => {
                let tenant = database.tenant_of(&user, login.credentials.tenant, login.tenant);
                let hash = Some(Arc::new(hash));
                database.decoy.store(hash.clone());
                let credential = Credential { owner: tenant.as_deref().map(Arc::from), hash, known: true };
                (credential, Some(User { tenant, ..user }))
            }
            None if login.is_final => {
                (Credential { hash: database.decoy.load_full(), ..Credential::default() }, None)
            }
            None => {
                verifier.record_database_login(addressed, name, password, false);
                diagnostics.record(POSTGRES, NO_USER);
                return None;
            }
        };
        let hash = credential.hash.clone();
        let checked = verifier.verify(credential, login.tenant, name, password, || permit.take()).await;
        if checked != Login::Busy {
            verifier.record_database_login(addressed, name, password, matches!(checked, Login::Accepted(_)));
        }
        let (why, denial) = match checked {
            Login::Accepted(_) => {
                return user.map(|user| Ok(diagnostics.accept(login.proof(name, hash), user)));
            }
            Login::Refused(owner) => {
                diagnostics.owner = Some(
                    owner.map_or(auth::Owner::Default, |tenant| auth::Owner::Tenant(tenant.to_string())),
                );
                ("wrong password", Denial::BadUserNameOrPassword)
            }
            Login::Unknown => (NO_USER, Denial::BadUserNameOrPassword),
            Login::Busy => (HASH_QUEUE_FULL, Denial::Busy),
            Login::NotPermitted => (RATE_LIMITED, Denial::TooManyAttempts),
        };
        diagnostics.record(POSTGRES, why);
        Some(Err(denial))
    }
}
