//! A tenant's token issuer. Its key set is fetched only for a login or an open connection, so an idle tenant causes no requests.

use super::{Egress, Endpoint, RequestError};
use crate::auth::jwt::{self, JwtVerifier, Token};
use crate::auth::jwt_keys::{Key, MIN_SECRET_BYTES, parse_set, usable_keys};
use crate::auth::key_fetch::{KEYS_MAY_BE_OUTDATED, KeyFetch};
use arc_swap::ArcSwap;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use http_body_util::Full;
use hyper::{Request, header::ACCEPT};
use mast_base::user_file::pki::Pem;
use mast_config::Jwt;
use mast_config::tenant_identity::{InvalidSetting, JwtSettings};
use mast_core::time::Wall;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::{sync::Mutex, time::Instant};

/// The most keys in a key set. A token without `kid` is checked against each.
const MAX_KEYS: usize = 16;
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The `iss` claim of a token, unverified.
pub(super) fn claimed(token: &[u8]) -> Option<String> {
    #[derive(serde::Deserialize)]
    struct Claims {
        iss: String,
    }
    jwt::header(token)?;
    let payload = URL_SAFE_NO_PAD.decode(token.split(|byte| *byte == b'.').nth(1)?).ok()?;
    serde_json::from_slice(&payload).ok().map(|claims: Claims| claims.iss)
}

fn check_count(keys: Vec<Key>) -> Result<Vec<Key>, String> {
    if keys.len() > MAX_KEYS {
        return Err(format!("{} keys exceed the limit of {MAX_KEYS}", keys.len()));
    }
    Ok(keys)
}

/// A key set in the settings. They can be read, so it must hold nothing that signs tokens.
fn public_key_set(text: &str) -> Result<(Vec<Key>, Vec<String>), String> {
    let set: Value =
        serde_json::from_str(text).map_err(|e| format!("line {}: invalid key set (JWKS)", e.line()))?;
    let all = set["keys"].as_array().map_or(&[][..], Vec::as_slice);
    if all.iter().any(|key| ["d", "p", "q", "k"].iter().any(|field| key.get(field).is_some())) {
        return Err("it contains a private or symmetric key; send public keys only, or use secret".to_owned());
    }
    match usable_keys(text.as_bytes())? {
        (keys, warnings) if !keys.is_empty() => Ok((check_count(keys)?, warnings)),
        _ if all.is_empty() => Err(format!("{NO_USABLE_KEY}: its list of keys is empty")),
        _ => Err(format!(
            "{NO_USABLE_KEY}: each is for encryption, has an unsupported kty or alg, or lacks a parameter such as n or e"
        )),
    }
}

const NO_USABLE_KEY: &str = "the key set has no key that can verify signatures";

/// The keys in use, and the outcome of the last fetch.
struct Keys {
    verifier: JwtVerifier,
    fetched: Vec<Key>,
    /// The last fetch. `None` before the first.
    attempted: Option<KeyFetch>,
    /// Why it failed.
    failure: Option<&'static str>,
}

pub struct Issuer {
    name: String,
    settings: Jwt,
    /// The keys in the settings.
    fixed: Vec<Key>,
    key_warnings: Vec<String>,
    endpoint: Option<Endpoint>,
    keys: ArcSwap<Keys>,
    /// Held during a fetch.
    fetching: Mutex<()>,
}

impl Issuer {
    pub(super) fn new(settings: JwtSettings<'_>, egress: Egress) -> Result<Issuer, InvalidSetting> {
        let JwtSettings { issuer, jwt, secret, public_key, jwks, ca } = settings;
        let (mut fixed, key_warnings) = jwks
            .map_or(Ok(Default::default()), public_key_set)
            .map_err(|e| InvalidSetting::new("jwks", e))?;
        if let Some(secret) = secret {
            let too_short =
                || InvalidSetting::new("secret", format!("it needs at least {MIN_SECRET_BYTES} bytes"));
            fixed.push(Key::from_secret(secret.as_bytes()).ok_or_else(too_short)?);
        }
        if let Some(text) = public_key {
            let pem =
                Pem::decode(text.as_bytes()).map_err(|error| InvalidSetting::new("public_key", error))?;
            let problem = "expected an RSA, P-256, P-384 or Ed25519 public key in PEM format";
            fixed.push(Key::from_pem(&pem).ok_or_else(|| InvalidSetting::new("public_key", problem))?);
        }
        let endpoint = match (&jwt.jwks_url, ca) {
            (Some(url), _) => Some(Endpoint::new(("jwks_url", url), ca, FETCH_TIMEOUT, egress)?),
            (None, Some(_)) => return Err(InvalidSetting::new("ca", "it has no effect without jwks_url")),
            (None, None) => None,
        };
        let verifier = JwtVerifier::with_keys(&jwt, fixed.clone());
        if endpoint.is_none() && !verifier.has_usable_key() {
            return Err(InvalidSetting::new(
                "algorithms",
                "none of the keys can be used with these algorithms",
            ));
        }
        let keys =
            ArcSwap::from_pointee(Keys { verifier, fetched: Vec::new(), attempted: None, failure: None });
        Ok(Issuer {
            name: issuer.to_owned(),
            settings: jwt,
            fixed,
            key_warnings,
            endpoint,
            keys,
            fetching: Mutex::default(),
        })
    }

    /// The `iss` claim of its tokens.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The keys in the settings that cannot be used, each with its cause.
    pub fn key_warnings(&self) -> &[String] {
        &self.key_warnings
    }

    pub const fn binds_client_id(&self) -> bool {
        self.settings.client_id_claim.is_some()
    }

    pub fn binding_warning(&self) -> Option<&'static str> {
        self.keys.load().verifier.binding_warning()
    }

    pub fn lacks_audience(&self) -> bool {
        self.settings.audience.is_empty()
    }

    /// Takes over the fetched keys of the issuer that this one replaces, if the URL is the same.
    pub(super) fn adopt(&self, previous: &Issuer) {
        if previous.settings.jwks_url == self.settings.jwks_url {
            self.install(previous.keys.load().fetched.clone(), None, None);
        }
    }

    fn install(&self, fetched: Vec<Key>, attempted: Option<KeyFetch>, failure: Option<&'static str>) {
        let verifier = JwtVerifier::with_keys(&self.settings, [&self.fixed[..], &fetched].concat());
        self.keys.store(Arc::new(Keys { verifier, fetched, attempted, failure }));
    }

    /// Checks that the JWKS URL, if there is one, serves a usable key set.
    pub async fn check(&self) -> Result<(), RequestError> {
        match &self.endpoint {
            Some(endpoint) if self.fetch(endpoint).await?.is_empty() => {
                Err(RequestError::failed(NO_USABLE_KEY))
            }
            Some(_) | None => Ok(()),
        }
    }

    async fn fetch(&self, endpoint: &Endpoint) -> Result<Vec<Key>, RequestError> {
        let request = Request::get(self.settings.jwks_url.as_deref().unwrap_or_default());
        let request = request.header(ACCEPT, "application/json").body(Full::default());
        let (status, body) =
            endpoint.send(endpoint.slot().await?, request.map_err(RequestError::failed)?).await?;
        if !status.is_success() {
            return Err(RequestError::Failed(format!("status {}", status.as_u16())));
        }
        parse_set(&body).and_then(check_count).map_err(RequestError::Failed)
    }

    /// Fetches the key set unless the last attempt ended less than `max_age` ago. A failure keeps the previous keys.
    async fn refresh(&self, endpoint: &Endpoint, max_age: Duration) {
        let is_due = || self.keys.load().attempted.is_none_or(|at| at.elapsed() >= max_age);
        if !is_due() {
            return;
        }
        // While the server is failing, only one login waits for it.
        let is_failing = self.keys.load().failure.is_some();
        let lock = if is_failing { self.fetching.try_lock().ok() } else { Some(self.fetching.lock().await) };
        if lock.is_some() && is_due() {
            let began = Instant::now();
            match self.fetch(endpoint).await {
                Ok(keys) => self.install(keys, Some(KeyFetch::since(began)), None),
                Err(error) => self.install(
                    self.keys.load().fetched.clone(),
                    Some(KeyFetch::since(began)),
                    Some(error.cause()),
                ),
            }
        }
    }

    /// Whether its key set is older than `jwks_refresh`, and is not being fetched.
    pub(crate) fn is_refresh_due(&self) -> bool {
        self.endpoint.is_some()
            && self.keys.load().attempted.is_none_or(|at| at.elapsed() >= self.settings.jwks_refresh)
            && self.fetching.try_lock().is_ok()
    }

    pub(crate) async fn keep_fresh(&self) {
        if let Some(endpoint) = &self.endpoint {
            self.refresh(endpoint, self.settings.jwks_refresh).await;
        }
    }

    /// See [`JwtVerifier::version`].
    pub(crate) fn version(&self) -> u64 {
        self.keys.load().verifier.version()
    }

    /// Fetches nothing. `None` if the token may need a key of a set that has not been fetched yet.
    pub(crate) fn verify_if_keys_known(&self, token: &[u8], now: Wall) -> Option<Token> {
        let keys = self.keys.load();
        let has_succeeded = keys.attempted.is_some() && keys.failure.is_none();
        let is_unknown = self.endpoint.is_some() && keys.fetched.is_empty() && !has_succeeded;
        Some(keys.verifier.verify(token, now)).filter(|verdict| !(is_unknown && verdict.may_need_new_key()))
    }

    /// Verifies a token. The error is why the key that it may need cannot be fetched.
    pub(super) async fn verify(&self, token: &[u8], now: Wall) -> Result<Token, &'static str> {
        let check = || self.keys.load().verifier.verify(token, now);
        let Some(endpoint) = &self.endpoint else { return Ok(check()) };
        let arrived = Instant::now();
        let Jwt { jwks_pause, jwks_refresh, .. } = self.settings;
        let pause = jwks_pause.min(jwks_refresh);
        let is_failing = self.keys.load().failure.is_some();
        self.refresh(endpoint, if is_failing { pause } else { jwks_refresh }).await;
        let mut verdict = check();
        if verdict.may_need_new_key() {
            let attempted = self.keys.load().attempted;
            if let Some(fetch) = attempted {
                fetch.wait_if_due_soon(pause, arrived).await;
            }
            self.refresh(endpoint, pause).await;
            verdict = check();
        }
        let keys = self.keys.load();
        let key_age = keys.attempted.and_then(|fetch| fetch.age_if_before(arrived));
        let may_be_valid = |age| keys.verifier.newer_keys_may_accept(token, &verdict, age, now);
        match keys.failure {
            Some(cause) if verdict == Token::UnknownKey => Err(cause),
            failure if key_age.is_some_and(may_be_valid) => Err(failure.unwrap_or(KEYS_MAY_BE_OUTDATED)),
            Some(_) | None => Ok(verdict),
        }
    }
}
