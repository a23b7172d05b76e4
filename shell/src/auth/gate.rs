//! The answer to what a CONNECT says of its user: the listener's chain of authenticators, anonymous access, rate of
//! attempts.

use std::{net::IpAddr, sync::Arc, time::Duration};

use mast_core::{
    codec::Version,
    conn::handshake::Claims,
    time::{Now, Wall},
};

use super::{
    AuthState, Login,
    http::{HttpLogin, wire::Asked},
    jwt::Token,
    login_rate::{LoginRates, Permit},
    refused::{Owner, Trail},
    scram::{self, Exchange},
};
use crate::{
    config::{Authenticator, Limits},
    obs::log::RateLimited,
};

const CERTIFICATE: &str = Authenticator::Certificate.as_str();
const JWT: &str = Authenticator::Jwt.as_str();
const HTTP: &str = Authenticator::Http.as_str();
const PASSWORD: &str = Authenticator::Password.as_str();
const TOO_MANY: &str = "too many attempts from this address or for this user";

/// What a CONNECT says of its user, and where it comes from.
#[derive(Debug, Clone, Copy)]
pub struct Credentials<'a> {
    pub user: Option<&'a str>,
    pub password: Option<&'a [u8]>,
    /// Whom the verified client certificate stands for, where the listener takes that from it.
    pub certificate: Option<&'a User>,
    /// `None`: a unix socket.
    pub source: Option<IpAddr>,
    /// The authenticators of the listener, in order.
    pub chain: &'a [Authenticator],
    /// The listener's tenant, if it has a fixed one.
    pub tenant: Option<&'a str>,
    /// Whether the listener takes anonymous clients.
    pub allow_anonymous: bool,
    /// What else a server is told that is asked about it.
    pub circumstances: Circumstances<'a>,
}

/// How a client comes, besides what it says of its user.
#[derive(Debug, Clone, Copy)]
pub struct Circumstances<'a> {
    pub client_id: &'a str,
    pub version: Version,
    pub clean_start: bool,
    /// Name of the listener.
    pub listener: &'a str,
    /// Common name of its verified certificate.
    pub certificate_cn: Option<&'a str>,
}

/// A proven user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    /// The tenant that the proof names. `None`: that of the listener, or the default one.
    pub tenant: Option<String>,
    /// What the client id must match, with `*` for any text.
    pub client_id: Option<String>,
    /// When the proof ends, and the connection with it.
    pub expires: Option<Wall>,
    /// What the proof says besides, for rules. Its address is not looked at: that is the connection's.
    pub claims: Claims,
}

/// Who the client is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Identity {
    /// Let in without a proven name.
    Anonymous,
    User(User),
}

/// Why it is not let in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Denial {
    /// 0x86 (3.x: 4): wrong user name or password. Which of them is not told.
    BadUserNameOrPassword,
    /// 0x87 (3.x: 5): no user name, and anonymous clients are not taken.
    NotAuthorized,
    /// 0x97 (3.x: 3): too many checks wait.
    Busy,
    /// 0x85 (3.x: 2): the certificate's rule wants another client id.
    ClientId,
    /// 0x88 (3.x: 3): the server that knows it cannot be asked.
    Unavailable,
    /// 0x8A (3.x: 5): it is banned.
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

/// See the module. One for the process.
pub struct LoginGate {
    rates: LoginRates,
    /// Log lines about clients, by cause.
    log_limit: Arc<RateLimited<&'static str>>,
}

impl LoginGate {
    pub fn new(limits: &Limits, log_limit: Arc<RateLimited<&'static str>>) -> Self {
        Self { rates: LoginRates::new(limits), log_limit }
    }

    /// Puts new rates in force.
    pub fn reconfigure(&self, limits: &Limits) {
        self.rates.reconfigure(limits);
    }

    /// Decides: asks the listener's authenticators in their order until one knows the client. What each of them says is
    /// written down in `trail`.
    pub async fn decide(
        &self,
        auth: &AuthState,
        given: Credentials<'_>,
        now: Now,
        trail: &mut Trail,
    ) -> Result<Identity, Denial> {
        let logins = auth.logins_at(given.circumstances.listener);
        let resolve =
            |name| logins.as_ref().map_or((given.tenant, name), |logins| logins.resolve(given.tenant, name));
        let user = given.user.map(resolve);
        let holder =
            logins.as_ref().zip(user).and_then(|(logins, (tenant, name))| logins.find(tenant, name).owner);
        let user = user.map(|(tenant, name)| (tenant.or(holder.as_deref()), name));
        let mut permit = self.rates.scoped_permit(given.source.map(|ip| (given.tenant, ip)), user, now);
        let decided = self.ask_chain(auth, given, now, &mut permit, trail).await;
        match decided {
            // No guess, or none that was looked at.
            Ok(_) | Err(Denial::Busy) => permit.give_back(),
            // A server that is not well is spared as well.
            Err(_) => permit.fail(),
        }
        if let (Err(Denial::Busy | Denial::TooManyAttempts), Some(holder)) = (&decided, holder) {
            trail.owner = Some(Owner::Tenant(holder.to_string()));
        }
        decided
    }

    async fn ask_chain(
        &self,
        auth: &AuthState,
        given: Credentials<'_>,
        now: Now,
        permit: &mut Permit<'_>,
        trail: &mut Trail,
    ) -> Result<Identity, Denial> {
        // Whether the client showed something that one of the chain could have known: then it does not become
        // anonymous by being unknown.
        let mut tried = false;
        let mut refused_in = None;
        for authenticator in given.chain {
            let verdict = match authenticator {
                Authenticator::Certificate => {
                    if given.certificate.is_none() {
                        trail.say(CERTIFICATE, "no certificate that maps to a user");
                    }
                    given.certificate.map(|user| Ok(user.clone()))
                }
                Authenticator::Jwt => {
                    tried |= given.password.is_some();
                    match given.password {
                        Some(password) => self.token(auth, password, given.source, now, trail).await,
                        None => {
                            trail.say(JWT, "no token was sent");
                            None
                        }
                    }
                }
                Authenticator::Http => {
                    tried |= given.user.is_some() || given.password.is_some();
                    self.http(auth, given, now, permit, trail).await
                }
                Authenticator::Password => {
                    let logins = auth
                        .logins_at(given.circumstances.listener)
                        .filter(|logins| logins.applies_to(given.tenant));
                    tried |= given.user.is_some() && logins.is_some();
                    match (self.password(auth, logins, given, permit, trail).await, &trail.owner) {
                        // A later authenticator may know a user of the same name in another tenant.
                        (Some(Err(Denial::BadUserNameOrPassword)), Some(Owner::Tenant(tenant)))
                            if given.tenant.is_none() =>
                        {
                            refused_in = Some(tenant.clone());
                            None
                        }
                        (verdict, _) => verdict,
                    }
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
                // Not its own: the next one is asked.
                None => {}
            }
        }
        match (tried, given.allow_anonymous) {
            (true, _) => Err(Denial::BadUserNameOrPassword),
            // A name that nothing can check is no name: rules for users must not apply to it.
            (false, true) => Ok(Identity::Anonymous),
            (false, false) => {
                trail.say("anonymous", "not allowed on this listener");
                Err(Denial::NotAuthorized)
            }
        }
    }

    /// Checks a token; `None` if it is none.
    pub async fn token(
        &self,
        auth: &AuthState,
        token: &[u8],
        source: Option<IpAddr>,
        now: Now,
        trail: &mut Trail,
    ) -> Option<Result<User, Denial>> {
        let Some(tokens) = auth.tokens() else {
            trail.say(JWT, "it is not configured");
            return None;
        };
        let why = match tokens.verify_fetching(token, now.wall).await {
            // Many clients stop reconnecting after "bad user name or password".
            refused if tokens.lacks_keys_for(&refused) => {
                trail.say(JWT, "the signing keys cannot be fetched; see the log");
                return Some(Err(Denial::Unavailable));
            }
            Token::NotMine => {
                trail.say(JWT, "the credential is not a token");
                return None;
            }
            Token::Accepted(user) => return Some(Ok(user)),
            Token::Refused(why) => why,
            Token::UnknownKey => "no matching signing key",
        };
        tracing::debug!("token refused: {why}");
        trail.say(JWT, why);
        // Only bad ones count: good tokens cost no hash, and fleets come back together.
        let mut permit = self.rates.permit(source, None, now);
        let within = permit.take();
        permit.fail();
        if within {
            trail.owner = tokens.owner(token);
        }
        Some(Err(if within { Denial::BadUserNameOrPassword } else { Denial::TooManyAttempts }))
    }

    async fn http(
        &self,
        auth: &AuthState,
        given: Credentials<'_>,
        now: Now,
        permit: &mut Permit<'_>,
        trail: &mut Trail,
    ) -> Option<Result<User, Denial>> {
        let Some(server) = auth.http() else {
            trail.say(HTTP, "it is not configured");
            return None;
        };
        let Circumstances { client_id, version, clean_start, listener, certificate_cn } = given.circumstances;
        let asked = Asked {
            client_id,
            user: given.user,
            password: given.password,
            address: given.source,
            version,
            clean_start,
            listener,
            certificate_cn,
        };
        let user = match server.remembers(&asked, now.wall) {
            Some(user) => user,
            None => match server.ask(&asked, now.wall, || permit.take()).await {
                HttpLogin::Accepted(user) => user,
                HttpLogin::Refused => {
                    trail.say(HTTP, "denied by the server");
                    return Some(Err(Denial::BadUserNameOrPassword));
                }
                HttpLogin::NotPermitted => {
                    trail.say(HTTP, TOO_MANY);
                    return Some(Err(Denial::TooManyAttempts));
                }
                HttpLogin::Unavailable(why) => {
                    if let Some(held_back) = self.may_log("the authentication server", now) {
                        tracing::warn!(held_back, "the authentication server cannot be used: {why}");
                    }
                    trail.say(HTTP, "the server cannot be used; see the log");
                    return Some(Err(Denial::Unavailable));
                }
                HttpLogin::Unknown => {
                    trail.say(HTTP, "the server does not know this client");
                    return None;
                }
            },
        };
        if user.tenant.is_none() && given.tenant.is_none() && server.can_name_tenant() {
            if let Some(held_back) = self.may_log("no tenant by the authentication server", now) {
                tracing::warn!(
                    listener,
                    held_back,
                    "the authentication server returned no tenant, and the listener has none configured"
                );
            }
            trail.say(HTTP, "the server returned no tenant");
            return Some(Err(Denial::NotAuthorized));
        }
        Some(Ok(user))
    }

    async fn password(
        &self,
        auth: &AuthState,
        logins: Option<Arc<super::Logins>>,
        given: Credentials<'_>,
        permit: &mut Permit<'_>,
        trail: &mut Trail,
    ) -> Option<Result<User, Denial>> {
        let (Some(logins), Some(user)) = (logins, given.user) else {
            trail.say(PASSWORD, if given.user.is_none() { "no user name" } else { "there are no users" });
            return None;
        };
        let (tenant, user) = logins.resolve(given.tenant, user);
        let Some(password) = given.password else {
            trail.say(PASSWORD, "no password was sent");
            let credential = logins.find(tenant, user);
            trail.owner = credential.owner.map(|tenant| Owner::Tenant(tenant.to_string()));
            return credential.known.then_some(Err(Denial::BadUserNameOrPassword));
        };
        match auth.verifier().verify_among(&logins, tenant, user, password, || permit.take()).await {
            Login::Accepted(tenant) => Some(Ok(auth.user(tenant.as_deref(), user))),
            Login::Refused(owner) => {
                trail.say(PASSWORD, "wrong password");
                trail.owner = Some(owner.map_or(Owner::Default, |tenant| Owner::Tenant(tenant.to_string())));
                Some(Err(Denial::BadUserNameOrPassword))
            }
            Login::Unknown => {
                trail.say(PASSWORD, "no such user");
                None
            }
            Login::Busy => {
                trail.say(PASSWORD, "too many password checks are queued");
                Some(Err(Denial::Busy))
            }
            Login::NotPermitted => {
                trail.say(PASSWORD, TOO_MANY);
                Some(Err(Denial::TooManyAttempts))
            }
        }
    }

    /// Checks the proof of a SCRAM exchange, and returns the user and the server's own proof.
    pub(crate) fn scram(
        &self,
        auth: &AuthState,
        logins: &super::Logins,
        (mut exchange, proof): (Exchange, &[u8]),
        source: Option<(Option<&str>, IpAddr)>,
        now: Now,
        trail: &mut Trail,
    ) -> Result<(User, Vec<u8>), Denial> {
        let (tenant, name) = (exchange.tenant.clone(), exchange.user.clone());
        trail.owner = tenant.as_ref().map(|tenant| Owner::Tenant(tenant.to_string()));
        // The budget is checked first, or a guesser could go on until it hit the password.
        let mut permit = self.rates.scoped_permit(source, Some((tenant.as_deref(), &name)), now);
        if !permit.take() {
            trail.say(scram::METHOD, TOO_MANY);
            return Err(Denial::TooManyAttempts);
        }
        let Some(response) = exchange.finish(logins, proof) else {
            permit.fail();
            trail.say(
                scram::METHOD,
                if exchange.has_verifier() { "wrong password" } else { "no such user with a SCRAM verifier" },
            );
            return Err(Denial::BadUserNameOrPassword);
        };
        permit.give_back();
        Ok((auth.user(tenant.as_deref(), &name), response))
    }

    pub(crate) fn may_log(&self, cause: &'static str, now: Now) -> Option<u64> {
        self.log_limit.permit(cause, Duration::from_micros(now.mono.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        auth::Checked,
        config::{Config, Place, Sources},
    };

    fn setup(passwords: Option<&str>) -> (AuthState, LoginGate) {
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
        (state, LoginGate::new(&config.limits, log_limit))
    }

    fn given<'a>(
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
            circumstances: Circumstances {
                client_id: "c",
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
    async fn a_name_is_believed_only_if_its_password_was_checked() {
        let (auth, gate) = setup(Some(&passwords()));
        let decide = async |g| gate.decide(&auth, g, Now::default(), &mut Trail::default()).await;
        let ann = Ok(Identity::User(User { name: "ann".into(), ..User::default() }));
        assert_eq!(decide(given(Some("ann"), Some(b"secret"), false)).await, ann);
        let bad = Err(Denial::BadUserNameOrPassword);
        assert_eq!(decide(given(Some("ann"), Some(b"wrong"), true)).await, bad);
        assert_eq!(decide(given(Some("ann"), None, true)).await, bad);
        assert_eq!(decide(given(Some("eve"), Some(b"secret"), true)).await, bad);
        assert_eq!(decide(given(None, None, true)).await, Ok(Identity::Anonymous));
        assert_eq!(decide(given(None, None, false)).await, Err(Denial::NotAuthorized));
    }

    #[tokio::test]
    async fn without_a_password_file_every_client_is_anonymous_whatever_it_says() {
        let (auth, gate) = setup(None);
        let decide = async |mut g: Credentials<'static>| {
            // What an automatic chain is without files.
            g.chain = &[Authenticator::Certificate];
            gate.decide(&auth, g, Now::default(), &mut Trail::default()).await
        };
        assert_eq!(decide(given(Some("admin"), Some(b"x"), true)).await, Ok(Identity::Anonymous));
        assert_eq!(decide(given(Some("admin"), Some(b"x"), false)).await, Err(Denial::NotAuthorized));
    }

    #[tokio::test]
    async fn a_certificate_counts_where_and_when_the_chain_says() {
        let (auth, gate) = setup(Some(&passwords()));
        let dev = User { name: "dev1".into(), ..User::default() };
        let mut both = given(Some("ann"), Some(b"secret"), false);
        both.certificate = Some(&dev);
        let name = async |chain, given: Credentials<'_>| {
            let answer = gate
                .decide(&auth, Credentials { chain, ..given }, Now::default(), &mut Trail::default())
                .await;
            answer.map(|who| match who {
                Identity::User(user) => user.name,
                Identity::Anonymous => String::new(),
            })
        };
        assert_eq!(name(&Authenticator::ALL, both).await.as_deref(), Ok("dev1"));
        let reversed = [Authenticator::Password, Authenticator::Certificate];
        assert_eq!(name(&reversed, both).await.as_deref(), Ok("ann"));
        // An unknown name is handed on; a wrong password is not.
        assert_eq!(name(&reversed, Credentials { user: Some("eve"), ..both }).await.as_deref(), Ok("dev1"));
        let wrong = Credentials { password: Some(b"wrong"), ..both };
        assert_eq!(name(&reversed, wrong).await, Err(Denial::BadUserNameOrPassword));
        let without = Credentials { user: None, password: None, ..both };
        assert_eq!(name(&[Authenticator::Password], without).await, Err(Denial::NotAuthorized));
    }

    #[tokio::test]
    async fn guesses_have_a_rate_and_right_passwords_have_none() {
        let (auth, gate) = setup(Some(&passwords()));
        let refused = async |user: &'static str, password: &'static [u8]| {
            let mut refused = 0;
            for _ in 0..12 {
                let given = given(Some(user), Some(password), false);
                let answer = gate.decide(&auth, given, Now::default(), &mut Trail::default()).await;
                refused += u32::from(answer == Err(Denial::TooManyAttempts));
            }
            refused
        };
        assert_eq!(refused("ann", b"secret").await, 0);
        assert_eq!(refused("eve", b"x").await, 1, "one first attempt and ten retries are checked");
        assert_eq!(refused("ann", b"secret").await, 0, "who was in before comes in again");
        assert_eq!(refused("ann", b"x").await, 11, "the address has no retries left");
    }
}
