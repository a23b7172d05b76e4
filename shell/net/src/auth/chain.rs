//! Authenticates a CONNECT: runs the listener's authenticator chain, decides on anonymous access and limits the rate of
//! failed logins.

use super::rotations::PasswordLogin;
use std::{net::IpAddr, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use mast_core::{
    codec::Version,
    conn::handshake::Claims,
    tenant::registry::Registry,
    time::{Now, Wall},
};

use super::{
    AuthState, Login,
    database::DatabaseLogin,
    http::{HttpLogin, wire::AuthRequest},
    jwt::Token,
    login_basis::{HttpProof, PasswordProof, Proof, TokenProof},
    login_rate::{LoginRates, Permit},
    refused::{LoginDiagnostics, Owner},
    scram::{self, Exchange},
};
use mast_config::{Authenticator, Limits};
use mast_obs::log::RateLimited;

const CERTIFICATE: &str = Authenticator::Certificate.as_str();
const JWT: &str = Authenticator::Jwt.as_str();
const HTTP: &str = Authenticator::Http.as_str();
const PASSWORD: &str = Authenticator::Password.as_str();
pub(super) const RATE_LIMITED: &str = "too many attempts from this address or for this user";
pub(super) const HASH_QUEUE_FULL: &str =
    "too many password checks are queued for this tenant (auth.hash_queue)";

/// The credentials of a CONNECT, its source and the listener's authentication settings.
#[derive(Debug, Clone, Copy)]
pub struct Credentials<'a> {
    pub user: Option<&'a str>,
    pub password: Option<&'a [u8]>,
    /// The user derived from the verified client certificate, if the listener maps certificates to users.
    pub certificate: Option<&'a User>,
    /// `None`: a unix socket.
    pub source: Option<IpAddr>,
    /// The authenticators of the listener, in order.
    pub chain: &'a [Authenticator],
    /// The listener's tenant, if it has a fixed one.
    pub tenant: Option<&'a str>,
    /// Whether the listener accepts anonymous clients.
    pub allow_anonymous: bool,
    /// Further details of the connection.
    pub circumstances: ConnectionDetails<'a>,
}

/// Details of a connection other than its credentials. They are sent to an HTTP authentication server.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionDetails<'a> {
    pub client_id: &'a str,
    /// The source port, or 0 if it is unknown.
    pub port: u16,
    pub version: Version,
    pub clean_start: bool,
    /// Name of the listener.
    pub listener: &'a str,
    /// Common name of the verified client certificate.
    pub certificate_cn: Option<&'a str>,
}

/// An authenticated user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    /// The tenant that the credential specifies. `None` means the listener's tenant, or else the default tenant.
    pub tenant: Option<String>,
    /// Pattern that the client id must match; `*` matches any text.
    pub client_id: Option<String>,
    /// When the credential expires. The connection is closed at that time.
    pub expires: Option<Wall>,
    /// The credential's other claims, for authorization rules. Their `source` is ignored in favour of the connection's
    /// address.
    pub claims: Claims,
}

/// The identity of an accepted client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Identity {
    /// Accepted without an authenticated user name.
    Anonymous,
    User(User),
}

/// Why a client is refused. Each variant lists its CONNACK code for MQTT 5 and 3.x.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Denial {
    /// 0x86 (3.x: 4): wrong user name or password. The client is not told which.
    BadUserNameOrPassword,
    /// 0x87 (3.x: 5): for example, no user name on a listener that refuses anonymous clients.
    NotAuthorized,
    /// 0x97 (3.x: 3): the queue of password checks is full.
    Busy,
    /// 0x85 (3.x: 2): the client id does not match the credential's pattern.
    ClientId,
    /// 0x88 (3.x: 3): the authentication server or JWKS endpoint is unavailable.
    Unavailable,
    /// 0x8A (3.x: 5): the client is banned.
    Banned,
    /// 0x9F (3.x: 3): too many attempts from this source or for this user.
    TooManyAttempts,
}

impl Denial {
    /// The label `reason` of `mast_auth_failures_total`.
    pub fn reason(self) -> &'static str {
        match self {
            Denial::BadUserNameOrPassword => "bad_user_name_or_password",
            Denial::NotAuthorized => "not_authorized",
            Denial::ClientId => "client_id",
            Denial::Busy => "hash_queue",
            Denial::Unavailable => "unavailable",
            Denial::Banned => "banned",
            Denial::TooManyAttempts => "login_rate",
        }
    }
}

/// Whether a password file or the store has the user.
fn is_local_user(logins: Option<&super::Logins>, credentials: Credentials<'_>) -> bool {
    let (Some(logins), Some(name)) = (logins, credentials.user) else { return false };
    let (tenant, name) = logins.resolve(credentials.tenant, name);
    logins.find(tenant, name).known
}

/// Runs authenticator chains and enforces the login rate limits. There is one per process.
pub struct ChainRunner {
    pub(super) rates: LoginRates,
    /// The tenants that a user name can claim.
    tenants: ArcSwap<Registry>,
    /// Rate limiter for log lines about clients, by cause.
    log_limit: Arc<RateLimited<&'static str>>,
}

impl ChainRunner {
    pub fn new(limits: &Limits, log_limit: Arc<RateLimited<&'static str>>) -> Self {
        Self { rates: LoginRates::new(limits), tenants: ArcSwap::default(), log_limit }
    }

    pub fn set_tenants(&self, tenants: Registry) {
        self.tenants.store(Arc::new(tenants));
    }

    /// The tenant of the listener, or else the one in a `tenant:user` name. It is not verified, so it only decides whose
    /// share a login uses.
    fn claimed_tenant<'a>(&self, credentials: &Credentials<'a>) -> Option<&'a str> {
        let prefix = || Some(credentials.user?.split_once(':')?.0);
        credentials.tenant.or_else(|| prefix().filter(|name| self.tenants.load().id(name).is_some()))
    }

    /// Applies new login rate limits.
    pub fn reconfigure(&self, limits: &Limits) {
        self.rates.reconfigure(limits);
    }

    /// Tries the listener's authenticators in order until one accepts or refuses the client. Records in `diagnostics` why
    /// each of them did not accept it.
    pub async fn decide(
        &self,
        auth: &AuthState,
        credentials: Credentials<'_>,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> Result<Identity, Denial> {
        let logins = auth.logins_at(credentials.circumstances.listener);
        let resolve = |name| {
            logins
                .as_ref()
                .map_or((credentials.tenant, name), |logins| logins.resolve(credentials.tenant, name))
        };
        let user = credentials.user.map(resolve);
        let user_tenant =
            logins.as_ref().zip(user).and_then(|(logins, (tenant, name))| logins.find(tenant, name).owner);
        let user = user.map(|(tenant, name)| (tenant.or(user_tenant.as_deref()), name));
        let mut permit =
            self.rates.scoped_permit(credentials.source.map(|ip| (credentials.tenant, ip)), user, now);
        let result = self.run_chain(auth, credentials, now, &mut permit, diagnostics).await;
        match result {
            // Successful logins and unchecked passwords do not count against the rate limit.
            Ok(_) | Err(Denial::Busy) => permit.give_back(),
            // This includes `Unavailable`, so the rate limit also protects a failing authentication server.
            Err(_) => permit.fail(),
        }
        if let (Err(Denial::Busy | Denial::TooManyAttempts), Some(user_tenant)) = (&result, user_tenant) {
            diagnostics.owner = Some(Owner::Tenant(user_tenant.to_string()));
        }
        if credentials.password.is_some() {
            // A cheap hash ran on this thread. In a burst, let the other logins run theirs first: the connections then
            // reach their shard together, instead of waking it one by one.
            tokio::task::yield_now().await;
        }
        result
    }

    async fn run_chain(
        &self,
        auth: &AuthState,
        credentials: Credentials<'_>,
        now: Now,
        permit: &mut Permit<'_>,
        diagnostics: &mut LoginDiagnostics,
    ) -> Result<Identity, Denial> {
        // Whether the client presented credentials that some authenticator handles. If none recognizes them, the client
        // is refused instead of being treated as anonymous.
        let mut has_credentials = false;
        let mut refused_in = None;
        for authenticator in credentials.chain {
            let verdict = match authenticator {
                Authenticator::Certificate => {
                    if credentials.certificate.is_none() {
                        diagnostics.record(CERTIFICATE, "no certificate that maps to a user");
                    }
                    credentials.certificate.map(|user| Ok(user.clone()))
                }
                Authenticator::Jwt => {
                    has_credentials |= credentials.password.is_some();
                    self.token_in_password(auth, credentials, now, diagnostics).await
                }
                Authenticator::Http => {
                    has_credentials |= credentials.user.is_some() || credentials.password.is_some();
                    self.http(auth, credentials, now, permit, diagnostics).await
                }
                Authenticator::Password => {
                    let logins = auth
                        .logins_at(credentials.circumstances.listener)
                        .filter(|logins| logins.applies_to(credentials.tenant));
                    let database = auth.database_at(credentials.circumstances.listener);
                    has_credentials |= credentials.user.is_some() && (logins.is_some() || database.is_some());
                    // The database's users are spared the check against a decoy.
                    let is_local = database.is_none() || is_local_user(logins.as_deref(), credentials);
                    let mut verdict = None;
                    if is_local {
                        verdict = self
                            .password(auth, logins.as_deref(), credentials, now, permit, diagnostics)
                            .await;
                    }
                    // The database or a later authenticator may know a user of the same name in another tenant.
                    if let (Some(Err(Denial::BadUserNameOrPassword)), Some(Owner::Tenant(tenant)), None) =
                        (&verdict, &diagnostics.owner, credentials.tenant)
                    {
                        refused_in = Some(tenant.clone());
                        verdict = None;
                    }
                    if let (None, Some(database)) = (&verdict, &database) {
                        let tenant = self.claimed_tenant(&credentials);
                        let is_final = credentials.chain.last() == Some(authenticator);
                        let login = DatabaseLogin { database, credentials, tenant, is_final };
                        verdict = Box::pin(self.database(auth, login, now, permit, diagnostics)).await;
                    }
                    verdict
                }
            };
            match verdict {
                Some(Ok(user))
                    if refused_in.is_some() && (user.tenant.is_none() || user.tenant == refused_in) =>
                {
                    break;
                }
                Some(Ok(user)) => return Ok(Identity::User(user)),
                Some(Err(denial)) => return Err(denial),
                // This authenticator does not know the client, so try the next.
                None => {}
            }
        }
        match (has_credentials, credentials.allow_anonymous) {
            (true, _) => Err(Denial::BadUserNameOrPassword),
            // A user name that no authenticator can check is ignored, so that rules for that user do not apply.
            (false, true) => Ok(Identity::Anonymous),
            (false, false) => {
                let why = match credentials.password {
                    Some(_) => "not allowed on this listener for a client with this password",
                    None => "not allowed on this listener",
                };
                diagnostics.record("anonymous", why);
                Err(Denial::NotAuthorized)
            }
        }
    }

    async fn token_in_password(
        &self,
        auth: &AuthState,
        credentials: Credentials<'_>,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> Option<Result<User, Denial>> {
        let Some(password) = credentials.password else {
            diagnostics.record(JWT, "no token was sent");
            return None;
        };
        let verdict = self.token(auth, password, credentials.source, now, diagnostics).await?;
        if let Ok(user) = &verdict
            && !auth.tokens()?.accepts_user_name(user, credentials.user)
        {
            diagnostics.record(JWT, "the user name differs from the token's (match_user_name)");
            diagnostics.owner = Some(user.tenant.clone().map_or(Owner::Default, Owner::Tenant));
            return Some(Err(Denial::BadUserNameOrPassword));
        }
        Some(verdict)
    }

    /// Verifies a JWT. Returns `None` if `token` is not a JWT or JWT authentication is not configured.
    pub async fn token(
        &self,
        auth: &AuthState,
        token: &[u8],
        source: Option<IpAddr>,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> Option<Result<User, Denial>> {
        let Some(tokens) = auth.tokens() else {
            diagnostics.record(JWT, "it is not configured");
            return None;
        };
        let version = tokens.version();
        let verdict = match tokens.verify_login(token, now.wall).await {
            Ok(verdict) => auth.unless_console_token(token, verdict),
            // Many clients stop reconnecting after "bad user name or password".
            Err(cause) => {
                diagnostics.record(JWT, cause);
                return Some(Err(Denial::Unavailable));
            }
        };
        let why = match verdict {
            Token::NotMine => {
                diagnostics.record(JWT, "the credential is not a token");
                return None;
            }
            Token::Accepted(user) => {
                return Some(Ok(
                    diagnostics.accept(Proof::Token(TokenProof::new(None, token, version)), user)
                ));
            }
            Token::Refused(why) => super::jwt::with_remedy(why),
            Token::UnknownKey => "no matching signing key",
        };
        mast_base::debug!("token refused: {why}");
        diagnostics.record(JWT, why);
        // Only invalid tokens count against the rate limit: valid ones are cheap to check, and fleets reconnect all at
        // once.
        let mut permit = self.rates.permit(source, None, now);
        let within_limit = permit.take();
        permit.fail();
        if within_limit {
            diagnostics.owner = tokens.owner(token);
        }
        Some(Err(if within_limit { Denial::BadUserNameOrPassword } else { Denial::TooManyAttempts }))
    }

    async fn http(
        &self,
        auth: &AuthState,
        credentials: Credentials<'_>,
        now: Now,
        permit: &mut Permit<'_>,
        diagnostics: &mut LoginDiagnostics,
    ) -> Option<Result<User, Denial>> {
        let Some(server) = auth.http() else {
            diagnostics.record(HTTP, "it is not configured");
            return None;
        };
        let ConnectionDetails { client_id, port, version, clean_start, listener, certificate_cn } =
            credentials.circumstances;
        let client = AuthRequest {
            client_id,
            user: credentials.user,
            password: credentials.password,
            address: credentials.source,
            port,
            version,
            clean_start,
            listener,
            certificate_cn,
        };
        let share = (auth.shares(), self.claimed_tenant(&credentials));
        let user = match server.remembers(&client, now.wall) {
            Some(user) => user,
            None => match server.request(share, &client, now.wall, || permit.take()).await {
                HttpLogin::Accepted(user) => user,
                HttpLogin::Refused => {
                    diagnostics.record(HTTP, "denied by the server");
                    return Some(Err(Denial::BadUserNameOrPassword));
                }
                HttpLogin::NotPermitted => {
                    diagnostics.record(HTTP, RATE_LIMITED);
                    return Some(Err(Denial::TooManyAttempts));
                }
                HttpLogin::Unavailable(why) => {
                    if let Some(held_back) = self.may_log("the authentication server", now) {
                        mast_base::warn!(held_back, "the authentication server cannot be used: {why}");
                    }
                    diagnostics.record(HTTP, "the server cannot be used; see the log");
                    return Some(Err(Denial::Unavailable));
                }
                HttpLogin::Unknown => {
                    diagnostics.record(HTTP, "the server does not know this client");
                    return None;
                }
            },
        };
        if user.tenant.is_none() && credentials.tenant.is_none() && server.can_name_tenant() {
            if let Some(held_back) = self.may_log("no tenant by the authentication server", now) {
                mast_base::warn!(
                    listener,
                    held_back,
                    "the authentication server returned no tenant, and the listener has none configured"
                );
            }
            diagnostics.record(HTTP, "the server returned no tenant");
            return Some(Err(Denial::NotAuthorized));
        }
        Some(Ok(diagnostics.accept(Proof::Http(HttpProof::of(&client)), user)))
    }

    async fn password(
        &self,
        auth: &AuthState,
        logins: Option<&super::Logins>,
        credentials: Credentials<'_>,
        now: Now,
        permit: &mut Permit<'_>,
        diagnostics: &mut LoginDiagnostics,
    ) -> Option<Result<User, Denial>> {
        let (Some(logins), Some(name)) = (logins, credentials.user) else {
            diagnostics.record(
                PASSWORD,
                if credentials.user.is_none() { "no user name" } else { "there are no users" },
            );
            return None;
        };
        let (tenant, user) = logins.resolve(credentials.tenant, name);
        let Some(password) = credentials.password else {
            diagnostics.record(PASSWORD, "no password was sent");
            let credential = logins.find(tenant, user);
            diagnostics.owner = credential.owner.map(|tenant| Owner::Tenant(tenant.to_string()));
            return credential.known.then_some(Err(Denial::BadUserNameOrPassword));
        };
        let attempt = PasswordLogin {
            tenant,
            user,
            password,
            client_id: credentials.circumstances.client_id,
            address: credentials.source,
            is_final: credentials.chain.last() == Some(&Authenticator::Password),
        };
        let (login, hash) = attempt.verify(auth, logins, now.wall, permit).await;
        match login {
            Login::Accepted(tenant) => {
                let proof = PasswordProof::new(credentials.tenant, name, hash, Some(password));
                Some(Ok(diagnostics.accept(Proof::Password(proof), auth.user(tenant.as_deref(), user))))
            }
            Login::Refused(owner) => {
                diagnostics.record(PASSWORD, "wrong password");
                diagnostics.owner =
                    Some(owner.map_or(Owner::Default, |tenant| Owner::Tenant(tenant.to_string())));
                Some(Err(Denial::BadUserNameOrPassword))
            }
            Login::Unknown => {
                diagnostics.record(PASSWORD, "no such user");
                None
            }
            Login::Busy => {
                diagnostics.record(PASSWORD, HASH_QUEUE_FULL);
                Some(Err(Denial::Busy))
            }
            Login::NotPermitted => {
                diagnostics.record(PASSWORD, RATE_LIMITED);
                Some(Err(Denial::TooManyAttempts))
            }
        }
    }

    /// Checks the proof of a SCRAM exchange, and returns the user and the server's own proof.
    pub fn scram(
        &self,
        auth: &AuthState,
        logins: &super::Logins,
        (mut exchange, proof): (Exchange, &[u8]),
        source: Option<(Option<&str>, IpAddr)>,
        now: Now,
        diagnostics: &mut LoginDiagnostics,
    ) -> Result<(User, Vec<u8>), Denial> {
        let (tenant, name) = (exchange.tenant.clone(), exchange.user.clone());
        diagnostics.owner = tenant.as_ref().map(|tenant| Owner::Tenant(tenant.to_string()));
        // Check the rate limit first; otherwise an attacker could keep guessing until the password was right.
        let mut permit = self.rates.scoped_permit(source, Some((tenant.as_deref(), &name)), now);
        if !permit.take() {
            diagnostics.record(scram::METHOD, RATE_LIMITED);
            return Err(Denial::TooManyAttempts);
        }
        let Some(response) = exchange.finish(logins, proof) else {
            permit.fail();
            diagnostics.record(
                scram::METHOD,
                if exchange.has_verifier() { "wrong password" } else { "no such user with a SCRAM verifier" },
            );
            return Err(Denial::BadUserNameOrPassword);
        };
        permit.give_back();
        let user = auth.user(tenant.as_deref(), &name);
        Ok((diagnostics.accept(Proof::Password(exchange.into_proof()), user), response))
    }

    /// Returns `None` if the log line must be suppressed, or else the number suppressed since the last one.
    pub fn may_log(&self, cause: &'static str, now: Now) -> Option<u64> {
        self.log_limit.permit(cause, Duration::from_micros(now.mono.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::Checked;
    use mast_config::{Config, Place, Sources};

    fn setup(passwords: Option<&str>) -> (AuthState, ChainRunner) {
        let dir = tempfile::tempdir().expect("temporary directory");
        let mut variables = std::collections::BTreeMap::new();
        if let Some(text) = passwords {
            let path = dir.path().join("passwd");
            std::fs::write(&path, text).expect("write");
            variables.insert("MAST__AUTH__PASSWORD_FILE".to_owned(), path.display().to_string());
        }
        variables.insert("MAST__LIMITS__LOGIN_RATE_PER_SOURCE".to_owned(), "1".to_owned());
        let sources = Sources { place: Place { variables, is_root: true }, ..Sources::default() };
        let config: Config = sources.load().unwrap_or_else(|e| panic!("{e}"));
        let state = Checked::read(&config).and_then(AuthState::new).unwrap_or_else(|e| panic!("{e}"));
        let log_limit = Arc::new(RateLimited::new(Duration::from_secs(5), 8));
        (state, ChainRunner::new(&config.limits, log_limit))
    }

    fn credentials<'a>(
        user: Option<&'a str>,
        password: Option<&'a [u8]>,
        allow_anonymous: bool,
    ) -> Credentials<'a> {
        Credentials {
            user,
            password,
            certificate: None,
            chain: &Authenticator::ALL,
            tenant: None,
            source: Some([192, 0, 2, 1].into()),
            allow_anonymous,
            circumstances: ConnectionDetails {
                client_id: "c",
                port: 0,
                version: Version::V5,
                clean_start: true,
                listener: "main",
                certificate_cn: None,
            },
        }
    }

    fn passwords() -> String {
        format!("ann:{}\n", bcrypt::hash("secret", 4).unwrap_or_default())
    }

    #[tokio::test]
    async fn a_user_name_is_trusted_only_if_its_password_is_correct() {
        let (auth, chains) = setup(Some(&passwords()));
        let decide =
            async |g| chains.decide(&auth, g, Now::default(), &mut LoginDiagnostics::default()).await;
        let ann = Ok(Identity::User(User { name: "ann".into(), ..User::default() }));
        assert_eq!(decide(credentials(Some("ann"), Some(b"secret"), false)).await, ann);
        let bad = Err(Denial::BadUserNameOrPassword);
        assert_eq!(decide(credentials(Some("ann"), Some(b"wrong"), true)).await, bad);
        assert_eq!(decide(credentials(Some("ann"), None, true)).await, bad);
        assert_eq!(decide(credentials(Some("eve"), Some(b"secret"), true)).await, bad);
        assert_eq!(decide(credentials(None, None, true)).await, Ok(Identity::Anonymous));
        assert_eq!(decide(credentials(None, None, false)).await, Err(Denial::NotAuthorized));
    }

    #[tokio::test]
    async fn without_a_password_file_user_names_are_ignored_and_clients_are_anonymous() {
        let (auth, chains) = setup(None);
        let decide = async |mut g: Credentials<'static>| {
            // No password authenticator is in the chain.
            g.chain = &[Authenticator::Certificate];
            chains.decide(&auth, g, Now::default(), &mut LoginDiagnostics::default()).await
        };
        assert_eq!(decide(credentials(Some("admin"), Some(b"x"), true)).await, Ok(Identity::Anonymous));
        assert_eq!(decide(credentials(Some("admin"), Some(b"x"), false)).await, Err(Denial::NotAuthorized));
    }

    #[tokio::test]
    async fn the_chain_order_decides_between_certificate_and_password() {
        let (auth, chains) = setup(Some(&passwords()));
        let dev = User { name: "dev1".into(), ..User::default() };
        let mut both = credentials(Some("ann"), Some(b"secret"), false);
        both.certificate = Some(&dev);
        let name = async |chain, credentials: Credentials<'_>| {
            let result = chains
                .decide(
                    &auth,
                    Credentials { chain, ..credentials },
                    Now::default(),
                    &mut LoginDiagnostics::default(),
                )
                .await;
            result.map(|who| match who {
                Identity::User(user) => user.name,
                Identity::Anonymous => String::new(),
            })
        };
        assert_eq!(name(&Authenticator::ALL, both).await.as_deref(), Ok("dev1"));
        let reversed = [Authenticator::Password, Authenticator::Certificate];
        assert_eq!(name(&reversed, both).await.as_deref(), Ok("ann"));
        // An unknown user falls through to the next authenticator; a wrong password does not.
        assert_eq!(name(&reversed, Credentials { user: Some("eve"), ..both }).await.as_deref(), Ok("dev1"));
        let wrong = Credentials { password: Some(b"wrong"), ..both };
        assert_eq!(name(&reversed, wrong).await, Err(Denial::BadUserNameOrPassword));
        let without = Credentials { user: None, password: None, ..both };
        assert_eq!(name(&[Authenticator::Password], without).await, Err(Denial::NotAuthorized));
    }

    #[tokio::test]
    async fn wrong_passwords_are_rate_limited_and_correct_ones_are_not() {
        let (auth, chains) = setup(Some(&passwords()));
        let refused = async |user: &'static str, password: &'static [u8]| {
            let mut refused = 0;
            for _ in 0..12 {
                let credentials = credentials(Some(user), Some(password), false);
                let result =
                    chains.decide(&auth, credentials, Now::default(), &mut LoginDiagnostics::default()).await;
                refused += u32::from(result == Err(Denial::TooManyAttempts));
            }
            refused
        };
        assert_eq!(refused("ann", b"secret").await, 0);
        assert_eq!(refused("eve", b"x").await, 1, "one first attempt and ten retries are checked");
        assert_eq!(refused("ann", b"secret").await, 0, "a previously accepted password is still accepted");
        assert_eq!(refused("ann", b"x").await, 11, "the address has no retries left");
    }
}
