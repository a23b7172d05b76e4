//! The login `_enroll:NAME`, with which a device creates its own user. Its client ID is its serial number, and its password
//! is `CODE.SECRET`. The admin layer knows the codes and stores the user. See docs/enrollment.md.

use super::chain::{ChainRunner, Credentials, Denial, HASH_QUEUE_FULL, RATE_LIMITED, User};
use super::hash::StoredHash;
use super::login_basis::{PasswordProof, Proof};
use super::refused::{LoginDiagnostics, Owner};
use super::rotations::PasswordLogin;
use super::verifier::NoRandom;
use super::{AuthState, Login};
use aws_lc_rs::{digest, rand};
use data_encoding::HEXLOWER;
use futures_util::future::BoxFuture;
use mast_config::Listener;
use mast_core::identity::is_reserved_user;
use mast_core::time::Now;
use mast_obs::metrics::Metrics;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Begins the user name of an enrolling device.
pub const LOGIN_PREFIX: &str = "_enroll:";
/// Names this step in the causes of a refusal.
pub const ENROLLMENT: &str = "enrollment";
pub const SERIAL_RULE: &str = "a serial number is 1 to 128 of A-Z, a-z, 0-9, _, -, ., : and @";
pub const WRONG_CODE: &str = "no enrollment has this name and code";
pub const STORE_UNAVAILABLE: &str = "the store is unavailable";
/// The length of a code's random part.
const CODE_CHARACTERS: usize = 32;
const MAX_SERIAL_BYTES: usize = 128;
/// Applies only to new devices, so that an enrolled one can always repeat its login.
const MIN_SECRET_BYTES: usize = 16;
const SHORT_SECRET: &str = "the device's secret is shorter than 16 bytes";
/// The longest password that the API accepts.
const MAX_SECRET_BYTES: usize = 1024;

/// A new code. A tenant's codes start with its name, so no other tenant can declare the same one and capture its devices.
pub fn generate_code(tenant: Option<&str>) -> Result<String, NoRandom> {
    let mut bytes = [0; CODE_CHARACTERS / 2];
    rand::fill(&mut bytes).map_err(|_| NoRandom)?;
    let random = HEXLOWER.encode(&bytes);
    Ok(match tenant {
        Some(tenant) => format!("{tenant}-{random}"),
        None => random,
    })
}

/// The stored form of a code. For a random code, SHA-256 is as safe as a slow hash.
pub fn digest_of(code: &str) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, code.as_bytes()).as_ref())
}

/// The tenant that a code names, and its random part. A factory code names none.
fn split_code(code: &str) -> (Option<&str>, &str) {
    code.rsplit_once('-').map_or((None, code), |(tenant, random)| (Some(tenant), random))
}

/// Whether a code has the form of those that [`generate_code`] gives this owner.
pub fn is_code_of(tenant: Option<&str>, code: &str) -> bool {
    let (owner, random) = split_code(code);
    owner == tenant
        && random.len() >= CODE_CHARACTERS
        && random.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Whether a client ID can be a user name, a client ID pattern that matches only itself, and one topic level.
pub fn is_serial(text: &str) -> bool {
    (1..=MAX_SERIAL_BYTES).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.:@".contains(&byte))
        && !is_reserved_user(text)
}

/// Whether a connection has TLS, cannot leave the machine, or comes from a trusted proxy, which has to require TLS itself.
pub fn is_private(listener: &Listener, is_from_http_proxy: bool) -> bool {
    listener.tls.is_some() || listener.local_only() || listener.proxy.is_some() || is_from_http_proxy
}

/// What a device asks for. It contains neither the code nor the secret.
#[derive(Clone, Debug)]
pub struct Request {
    /// The tenant that the code names. `None` for a factory code.
    pub tenant: Option<String>,
    /// The enrollment's name.
    pub name: String,
    pub digest: String,
    pub serial: String,
}

impl Request {
    /// Returns the request and the device's secret, unless the password is malformed.
    fn parse<'a>(name: &str, serial: &str, password: &'a [u8]) -> Option<(Request, &'a [u8])> {
        let dot = password.iter().position(|byte| *byte == b'.')?;
        let code = std::str::from_utf8(&password[..dot]).ok()?;
        let secret = &password[dot + 1..];
        let request = Request {
            tenant: split_code(code).0.map(str::to_owned),
            name: name.to_owned(),
            digest: digest_of(code),
            serial: serial.to_owned(),
        };
        (1..=MAX_SECRET_BYTES).contains(&secret.len()).then_some((request, secret))
    }
}

/// What the stored objects allow a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The device may create its user.
    New { tenant: String },
    /// This code has created the device's user. The secret has yet to be checked.
    Enrolled { tenant: String },
    /// Only admins learn the cause. `tenant` is known if the code or an assignment names it.
    Refused { tenant: Option<String>, why: &'static str },
}

/// A refused login, and its cause for the admins.
#[derive(Clone, Copy, Debug)]
pub struct Refusal {
    pub denial: Denial,
    pub why: &'static str,
}

impl Refusal {
    pub const fn unavailable(why: &'static str) -> Refusal {
        Refusal { denial: Denial::Unavailable, why }
    }

    const fn wrong(why: &'static str) -> Refusal {
        Refusal { denial: Denial::BadUserNameOrPassword, why }
    }
}

/// The admin layer's part in an enrollment.
pub trait Registrar: Send + Sync {
    /// Decides from what this node knows.
    fn look_up(&self, request: &Request) -> Verdict;

    /// Reads what other nodes have stored so far.
    fn catch_up(&self) -> BoxFuture<'_, Result<(), Refusal>>;

    /// Waits until the users that this node has read can log in.
    fn await_users(&self) -> BoxFuture<'_, Result<(), Refusal>>;

    /// Stores the device's user in `tenant`. Returns false if the verdict has changed meanwhile.
    fn enroll<'a>(
        &'a self,
        request: &'a Request,
        tenant: &'a str,
        secret: &'a [u8],
    ) -> BoxFuture<'a, Result<bool, Refusal>>;
}

/// Checks whether a user that does not exist yet could connect. It is called before anything is stored.
pub type AdmissionCheck<'a> = dyn Fn(User, &mut LoginDiagnostics) -> Result<(), Denial> + Sync + 'a;

#[derive(Clone, Copy)]
enum Outcome {
    Enrolled,
    Repeated,
    Refused,
    Unavailable,
}

const OUTCOMES: [(Outcome, &str); 4] = [
    (Outcome::Enrolled, "enrolled"),
    (Outcome::Repeated, "repeated"),
    (Outcome::Refused, "refused"),
    (Outcome::Unavailable, "unavailable"),
];

/// Enrollment's part of the authentication state.
#[derive(Default)]
pub struct Enrollments {
    registrar: OnceLock<Arc<dyn Registrar>>,
    exist: AtomicBool,
    counts: Arc<[AtomicU64; OUTCOMES.len()]>,
}

impl Enrollments {
    pub fn set_registrar(&self, registrar: Arc<dyn Registrar>) {
        self.registrar.get_or_init(|| registrar);
    }

    pub(super) fn exist(&self) -> bool {
        self.exist.load(Ordering::Relaxed)
    }

    pub(super) fn set_exist(&self, exist: bool) {
        self.exist.store(exist, Ordering::Relaxed);
    }

    fn count(&self, outcome: Outcome) {
        self.counts[outcome as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Registers the `mast_enrollments_total` metric.
    pub fn register(&self, metrics: &Metrics) {
        let counts = Arc::clone(&self.counts);
        metrics.register(move |out| {
            for (outcome, result) in OUTCOMES {
                let count = counts[outcome as usize].load(Ordering::Relaxed);
                let help = "Logins with an enrollment code, by result.";
                out.counter("mast_enrollments_total", help, &[("result", result)], count);
            }
        });
    }
}

/// One CONNECT whose user name is `_enroll:NAME`.
pub struct EnrollmentLogin<'a> {
    pub chains: &'a ChainRunner,
    pub auth: &'a AuthState,
    pub name: &'a str,
    pub credentials: Credentials<'a>,
    pub listener: &'a Listener,
    pub is_from_http_proxy: bool,
    pub now: Now,
}

impl EnrollmentLogin<'_> {
    /// Returns the device's user, once that is stored.
    pub async fn run(
        &self,
        admits: &AdmissionCheck<'_>,
        diagnostics: &mut LoginDiagnostics,
    ) -> Result<User, Denial> {
        let enrollments = self.auth.enrollments();
        match self.identify(admits, diagnostics).await {
            Ok((user, outcome)) => {
                enrollments.count(outcome);
                Ok(user)
            }
            Err(Refusal { denial, why }) => {
                diagnostics.record(ENROLLMENT, why);
                let is_unavailable = matches!(denial, Denial::Unavailable | Denial::Busy);
                enrollments.count(if is_unavailable { Outcome::Unavailable } else { Outcome::Refused });
                Err(denial)
            }
        }
    }

    fn check_listener(&self) -> Result<(), Refusal> {
        let why = if !is_private(self.listener, self.is_from_http_proxy) {
            "the connection has no TLS"
        } else if !self.auth.is_open_to_tenants(self.listener, mast_config::Authenticator::Password) {
            "this listener does not accept stored users"
        } else {
            return Ok(());
        };
        Err(Refusal { denial: Denial::NotAuthorized, why })
    }

    async fn identify(
        &self,
        admits: &AdmissionCheck<'_>,
        diagnostics: &mut LoginDiagnostics,
    ) -> Result<(User, Outcome), Refusal> {
        self.check_listener()?;
        let serial = self.credentials.circumstances.client_id;
        if !is_serial(serial) {
            return Err(Refusal { denial: Denial::ClientId, why: SERIAL_RULE });
        }
        let (request, secret) =
            Request::parse(self.name, serial, self.credentials.password.unwrap_or_default())
                .ok_or(Refusal::wrong("the password is not CODE.SECRET"))?;
        let registrar =
            self.auth.enrollments().registrar.get().ok_or(Refusal::unavailable("the node is starting"))?;
        let registrar: &dyn Registrar = registrar.as_ref();
        let mut verdict = self.check_code(registrar, &request).await?;
        if let Verdict::New { tenant } = &verdict {
            diagnostics.owner = Some(Owner::Tenant(tenant.clone()));
            if secret.len() < MIN_SECRET_BYTES {
                return Err(Refusal::wrong(SHORT_SECRET));
            }
            let user = User { name: serial.to_owned(), tenant: Some(tenant.clone()), ..User::default() };
            admits(user, diagnostics).map_err(|denial| Refusal { denial, why: "no user was created" })?;
            if registrar.enroll(&request, tenant, secret).await? {
                let hash = self.auth.verifier().logins().find(Some(tenant.as_str()), serial).hash;
                return Ok((self.accept(tenant, hash, secret, diagnostics), Outcome::Enrolled));
            }
            verdict = registrar.look_up(&request);
        }
        match verdict {
            Verdict::Enrolled { tenant } => {
                diagnostics.owner = Some(Owner::Tenant(tenant.clone()));
                if !self.auth.has_password_user(&tenant, serial) {
                    registrar.await_users().await?;
                }
                let hash = self.check_secret(&tenant, serial, secret).await?;
                Ok((self.accept(&tenant, hash, secret, diagnostics), Outcome::Repeated))
            }
            Verdict::Refused { tenant, why } => {
                diagnostics.owner = tenant.map(Owner::Tenant);
                Err(Refusal::wrong(why))
            }
            Verdict::New { .. } => Err(Refusal::unavailable("the enrollment was changed during the login")),
        }
    }

    /// From now on, the connection rests on the device's user, and not on the code.
    fn accept(
        &self,
        tenant: &str,
        hash: Option<Arc<StoredHash>>,
        secret: &[u8],
        diagnostics: &mut LoginDiagnostics,
    ) -> User {
        let serial = self.credentials.circumstances.client_id;
        let proof = PasswordProof::new(Some(tenant), serial, hash, Some(secret));
        diagnostics.accept(Proof::Password(proof), self.auth.user(Some(tenant), serial))
    }

    /// Looks the code up, within the limits on failed logins. An enrolled device is limited by its secret instead, so that
    /// others' guesses do not lock it out.
    async fn check_code(&self, registrar: &dyn Registrar, request: &Request) -> Result<Verdict, Refusal> {
        let known = registrar.look_up(request);
        if matches!(known, Verdict::Enrolled { .. }) {
            return Ok(known);
        }
        // A whole fleet shares a factory code's name, so its unassigned devices would use up a limit on that name.
        let device = format!("{LOGIN_PREFIX}{}:{}", request.name, request.serial);
        let source = self.credentials.source.map(|ip| (self.credentials.tenant, ip));
        let mut permit = self.chains.rates.scoped_permit(source, Some((None, device.as_str())), self.now);
        if !permit.take() {
            return Err(Refusal { denial: Denial::TooManyAttempts, why: RATE_LIMITED });
        }
        let result = if matches!(known, Verdict::Refused { .. }) {
            // An edge that lags or is cut off cannot tell that a code is wrong.
            registrar.catch_up().await.map(|()| registrar.look_up(request))
        } else {
            Ok(known)
        };
        match result {
            Ok(Verdict::New { .. } | Verdict::Enrolled { .. }) => permit.give_back(),
            Ok(Verdict::Refused { .. }) | Err(_) => permit.fail(),
        }
        result
    }

    /// Returns the hash that has matched.
    async fn check_secret(
        &self,
        tenant: &str,
        serial: &str,
        secret: &[u8],
    ) -> Result<Option<Arc<StoredHash>>, Refusal> {
        let logins = self.auth.verifier().logins();
        let source = self.credentials.source.map(|ip| (self.credentials.tenant, ip));
        let mut permit = self.chains.rates.scoped_permit(source, Some((Some(tenant), serial)), self.now);
        let attempt = PasswordLogin {
            tenant: Some(tenant),
            user: serial,
            password: secret,
            client_id: serial,
            address: self.credentials.source,
            is_final: true,
        };
        let (login, hash) = attempt.verify(self.auth, &logins, self.now.wall, &mut permit).await;
        if matches!(login, Login::Accepted(_) | Login::Busy) {
            permit.give_back();
        } else {
            permit.fail();
        }
        match login {
            Login::Accepted(Some(_)) => Ok(hash),
            // A user without a tenant is a namesake in the node's password file.
            Login::Accepted(None) | Login::Refused(_) | Login::Unknown => {
                Err(Refusal::wrong("this serial number has enrolled with another secret"))
            }
            Login::Busy => Err(Refusal { denial: Denial::Busy, why: HASH_QUEUE_FULL }),
            Login::NotPermitted => Err(Refusal { denial: Denial::TooManyAttempts, why: RATE_LIMITED }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_config::{Endpoint, Place, Sources};

    #[test]
    fn a_code_names_its_tenant_and_the_secret_may_contain_dots() {
        for tenant in [None, Some("acme"), Some("acme-eu")] {
            let code = generate_code(tenant).expect("random bytes");
            assert!(is_code_of(tenant, &code) && !is_code_of(Some("other"), &code), "{code}");
            let password = format!("{code}.a.b");
            let (request, secret) = Request::parse("kit", "SN1", password.as_bytes()).expect("a request");
            assert_eq!(request.tenant.as_deref(), tenant);
            assert_eq!(request.digest, digest_of(&code));
            assert_eq!(secret, b"a.b");
            assert!(Request::parse("kit", "SN1", code.as_bytes()).is_none());
            assert!(Request::parse("kit", "SN1", format!("{code}.").as_bytes()).is_none());
        }
        assert!(!is_code_of(Some("acme"), "acme-short"));
    }

    #[test]
    fn a_serial_number_cannot_be_a_pattern_or_a_reserved_name() {
        assert!(is_serial("SN-1_a.b") && is_serial("00:1B:44:11:3A:B7"));
        for text in ["", "SN*", "%u", "a/b", "+", "#", "a b", "$connector", "console:ann"] {
            assert!(!is_serial(text), "{text}");
        }
        assert!(!is_serial(&"a".repeat(MAX_SERIAL_BYTES + 1)));
    }

    #[test]
    fn plain_text_is_private_only_on_loopback_or_behind_a_trusted_proxy() {
        let place = Place { is_root: true, ..Place::default() };
        let config = Sources { place, ..Sources::default() }.load().expect("the default configuration");
        let mut listener = config.listeners[0].clone();
        assert!(is_private(&listener, false));
        let Endpoint::Tcp { addresses, .. } = &mut listener.endpoint else { panic!("a TCP listener") };
        addresses.push(([192, 0, 2, 1], 1883).into());
        assert!(!is_private(&listener, false));
        assert!(is_private(&listener, true));
        listener.proxy = Some(mast_config::transport::ProxyPolicy { trusted: Vec::new(), max_body: 0 });
        assert!(is_private(&listener, false));
    }
}
