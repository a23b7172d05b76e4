//! SCRAM-SHA-256 (RFC 7677) as an MQTT 5 authentication method, without channel binding.

use super::hash::{HashProblem, StoredHash};
use super::login_basis::PasswordProof;
use super::logins::Logins;
use aws_lc_rs::{digest, hmac, pbkdf2, rand};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rsasl::callback::{Context, Request, SessionCallback, SessionData};
use rsasl::mechanisms::scram::SCRAM_SHA256;
use rsasl::mechanisms::scram::properties::ScramStoredPassword;
use rsasl::prelude::{Mechanism, Registry, SASLConfig, SASLServer, Session, SessionError, Validation};
use rsasl::validate::{Validate, ValidationError};
use std::fmt;
use std::num::NonZeroU32;
use std::sync::{Arc, LazyLock};
use subtle::ConstantTimeEq;

pub const METHOD: &str = "SCRAM-SHA-256";
/// The client computes the iterations, so a higher number would slow down small devices. PostgreSQL and Kafka use the
/// same default.
pub(super) const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).unwrap();
const MAX_ITERATIONS: u32 = 10_000_000;
const SALT_BYTES: usize = 16;
/// The longest client message.
const MAX_MESSAGE_BYTES: usize = 2048;

static MECHANISMS: [Mechanism; 1] = [SCRAM_SHA256];
/// Derives the salts of unknown users, which must be as stable as real ones.
static DECOY_KEY: LazyLock<hmac::Key> = LazyLock::new(|| {
    hmac::Key::generate(hmac::HMAC_SHA256, &rand::SystemRandom::new())
        .unwrap_or_else(|_| hmac::Key::new(hmac::HMAC_SHA256, &[]))
});

/// A SCRAM verifier, written as `SCRAM-SHA-256$iterations:salt$stored key:server key` (RFC 5803).
#[derive(Clone)]
pub struct ScramKeys {
    iterations: NonZeroU32,
    salt: Vec<u8>,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

impl ScramKeys {
    fn derive(password: &[u8], salt: Vec<u8>, iterations: NonZeroU32) -> ScramKeys {
        // Clients normalize the password with SASLprep.
        let prepared = std::str::from_utf8(password).ok().and_then(|text| stringprep::saslprep(text).ok());
        let mut salted = zeroize::Zeroizing::new([0; 32]);
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            iterations,
            &salt,
            prepared.as_deref().map_or(password, str::as_bytes),
            &mut *salted,
        );
        let key = hmac::Key::new(hmac::HMAC_SHA256, &*salted);
        let stored_key =
            digest::digest(&digest::SHA256, hmac::sign(&key, b"Client Key").as_ref()).as_ref().to_vec();
        ScramKeys {
            iterations,
            salt,
            stored_key,
            server_key: hmac::sign(&key, b"Server Key").as_ref().to_vec(),
        }
    }

    pub(super) fn create(password: &[u8]) -> Result<ScramKeys, HashProblem> {
        let mut salt = vec![0; SALT_BYTES];
        rand::fill(&mut salt).map_err(|_| HashProblem::Failed)?;
        Ok(ScramKeys::derive(password, salt, ITERATIONS))
    }

    /// Parses what follows `SCRAM-SHA-256$`.
    pub(super) fn parse(text: &str) -> Result<ScramKeys, HashProblem> {
        let parse = || {
            let [iterations, salt, stored_key, server_key] = Vec::from_iter(text.split(['$', ':']))[..]
            else {
                return None;
            };
            let key = |text| STANDARD.decode(text).ok().filter(|key| key.len() == 32);
            let salt = STANDARD.decode(salt).ok().filter(|salt| !salt.is_empty())?;
            Some(ScramKeys {
                iterations: iterations.parse().ok()?,
                salt,
                stored_key: key(stored_key)?,
                server_key: key(server_key)?,
            })
        };
        let keys = parse().ok_or(HashProblem::Malformed(METHOD))?;
        if keys.iterations() > MAX_ITERATIONS { Err(HashProblem::Cost(METHOD)) } else { Ok(keys) }
    }

    /// Checks a password that was sent in plain text.
    pub(super) fn verify(&self, password: &[u8]) -> bool {
        let derived = ScramKeys::derive(password, self.salt.clone(), self.iterations);
        // HMAC pads its key with zeros, so trailing NUL bytes would not change the result.
        bool::from(derived.stored_key.ct_eq(&self.stored_key)) & !password.ends_with(&[0])
    }

    pub(super) const fn iterations(&self) -> u32 {
        self.iterations.get()
    }

    /// Keys that no password matches.
    fn decoy(name: &str) -> ScramKeys {
        let salt = hmac::sign(&DECOY_KEY, name.as_bytes()).as_ref()[..SALT_BYTES].to_vec();
        ScramKeys { iterations: ITERATIONS, salt, stored_key: vec![0; 32], server_key: vec![0; 32] }
    }
}

impl fmt::Display for ScramKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [salt, stored_key, server_key] =
            [&self.salt, &self.stored_key, &self.server_key].map(|bytes| STANDARD.encode(bytes));
        write!(f, "{METHOD}${}:{salt}${stored_key}:{server_key}", self.iterations)
    }
}

struct Proven;

impl Validation for Proven {
    type Value = ();
}

impl SessionCallback for ScramKeys {
    fn callback(
        &self,
        _: &SessionData,
        _: &Context<'_>,
        request: &mut Request<'_>,
    ) -> Result<(), SessionError> {
        let stored =
            ScramStoredPassword::new(self.iterations(), &self.salt, &self.stored_key, &self.server_key);
        request.satisfy::<ScramStoredPassword<'static>>(&stored).map(drop)
    }

    /// The library calls this only after a correct proof.
    fn validate(
        &self,
        _: &SessionData,
        _: &Context<'_>,
        validate: &mut Validate<'_>,
    ) -> Result<(), ValidationError> {
        validate.finalize::<Proven>(());
        Ok(())
    }
}

/// An exchange that awaits the client's proof.
pub struct Exchange {
    session: Session<Proven>,
    /// The name as the client sent it.
    pub login: String,
    /// The user's name without its tenant.
    pub user: String,
    /// The tenant of the user's password file.
    pub tenant: Option<Arc<str>>,
    /// The tenant of the listener.
    listener_tenant: Option<Box<str>>,
    /// The verifier, if the user has one.
    hash: Option<Arc<StoredHash>>,
}

impl Exchange {
    /// Takes the client's first message and returns the challenge. An unknown user gets one too.
    pub fn start(logins: &Logins, tenant: Option<&str>, first: &[u8]) -> Option<(Exchange, Vec<u8>)> {
        let text = std::str::from_utf8(first).ok().filter(|text| text.len() <= MAX_MESSAGE_BYTES)?;
        let [_, "", name, ..] = Vec::from_iter(text.split(','))[..] else { return None };
        let login = name.strip_prefix("n=")?.replace("=2C", ",").replace("=3D", "=");
        let listener_tenant = tenant.map(Box::from);
        let (tenant, user) = logins.resolve(tenant, &login);
        let credential = logins.find(tenant, user);
        let hash = credential.hash.filter(|hash| credential.known && hash.is_scram());
        let keys = match hash.as_deref() {
            Some(StoredHash::Scram(keys)) => keys.clone(),
            _ => ScramKeys::decoy(&login),
        };
        let config = SASLConfig::builder()
            .with_registry(Registry::with_mechanisms(&MECHANISMS))
            .with_callback(keys)
            .ok()?;
        let mut session = SASLServer::<Proven>::new(config).start_suggested(SCRAM_SHA256.mechanism).ok()?;
        let mut challenge = Vec::new();
        session.step(Some(first), &mut challenge).ok()?;
        Some((
            Exchange {
                session,
                user: user.to_owned(),
                login,
                tenant: credential.owner,
                listener_tenant,
                hash,
            },
            challenge,
        ))
    }

    pub(super) fn into_proof(self) -> PasswordProof {
        PasswordProof::new(self.listener_tenant.as_deref(), &self.login, self.hash, None)
    }

    pub const fn has_verifier(&self) -> bool {
        self.hash.is_some()
    }

    /// Takes the client's proof, and returns the server's if it is correct and the password has not changed since.
    pub fn finish(&mut self, logins: &Logins, proof: &[u8]) -> Option<Vec<u8>> {
        let mut response = Vec::new();
        (proof.len() <= MAX_MESSAGE_BYTES).then(|| self.session.step(Some(proof), &mut response))?.ok()?;
        self.session.validation()?;
        let current = logins.find(self.tenant.as_deref(), &self.user);
        let unchanged = current.known && current.hash?.to_string() == self.hash.as_ref()?.to_string();
        unchanged.then_some(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The salt and password of the example in RFC 7677.
    #[test]
    fn scram_keys_are_derived_as_in_the_standard_and_parse_back() {
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").expect("base64");
        let text = ScramKeys::derive(b"pencil", salt, ITERATIONS).to_string();
        assert!(
            text.ends_with(
                "$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="
            ),
            "{text}"
        );
        let hash = StoredHash::parse(&text).expect("a verifier");
        assert!(hash.verify(b"pencil") && !hash.verify(b"pencil\0") && !hash.verify(b"pen"));
        assert_eq!(hash.to_string(), text);
    }
}
