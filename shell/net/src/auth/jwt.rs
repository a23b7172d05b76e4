//! Verifies JSON web tokens sent in the password field: first the algorithm and signature, then the claims.
//!
//! The library checks only the signature. The claims are validated here, against the time that the caller passes, so
//! that no library default can weaken the checks. An unlisted algorithm, a duplicate claim and a tenant claim that is
//! not a single string are all refused.

use super::claim;
use super::key_fetch::KEYS_MAY_BE_OUTDATED;
use super::refused::Owner;
use super::token_purpose;
use mast_core::identity::ClientType;
use serde_json::Map;
use std::fmt;
use std::time::Duration;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, Validation, decode};
use mast_core::{conn::handshake, tenant::registry::check_name, time::Wall};
use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use serde_json::Value;

use super::{
    chain::User,
    http::{emqx, wire},
    jwt_keys::{JwtKeys, JwtKeysError, Key, checksum},
};
use mast_config::Jwt;

/// Maximum length of the user name in a token.
const MAX_USER_BYTES: usize = 256;

/// The refusal reason when no key matches the token's algorithm and `kid`.
const NO_KEY: &str = "no key matches its algorithm and kid";
const BAD_SIGNATURE: &str = "its signature or format is invalid";
const BAD_ALGORITHM: &str = "its algorithm is not accepted";

/// The cause of a refusal as an operator sees it.
pub(super) fn with_remedy(why: &'static str) -> &'static str {
    match why {
        BAD_ALGORITHM => "its algorithm is not accepted: its alg header is not in the setting algorithms",
        other => other,
    }
}

/// Checks tokens.
pub struct JwtVerifier {
    settings: Jwt,
    settings_checksum: u64,
    algorithms: Vec<Algorithm>,
    keys: JwtKeys,
}

/// The result of checking a password as a JWT.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Token {
    /// The password is not a JWT.
    NotMine,
    /// The token is invalid. Holds the reason, for the log.
    Refused(&'static str),
    /// The token refers to an unknown key. The keys at the JWKS URL may have changed.
    UnknownKey,
    Accepted(User),
}

impl Token {
    /// An issuer may rotate a key that has no `kid`, or keep the `kid`.
    pub(super) fn may_need_new_key(&self) -> bool {
        matches!(self, Token::UnknownKey | Token::Refused(BAD_SIGNATURE))
    }
}

/// A token's claims. Deserialization fails if a claim appears twice.
struct Claims(Map<String, Value>);

impl<'de> Deserialize<'de> for Claims {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct UniqueClaims;
        impl<'de> Visitor<'de> for UniqueClaims {
            type Value = Map<String, Value>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object with unique member names")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut claims = Map::new();
                while let Some((name, value)) = map.next_entry::<String, Value>()? {
                    if claims.insert(name, value).is_some() {
                        // Duplicates are ambiguous: with two tenant claims, either could be the intended one.
                        return Err(A::Error::custom("duplicate claim"));
                    }
                }
                Ok(claims)
            }
        }
        deserializer.deserialize_map(UniqueClaims).map(Claims)
    }
}

impl JwtVerifier {
    /// Reads the keys.
    pub fn new(settings: &Jwt) -> Result<Self, JwtKeysError> {
        JwtKeys::read(settings).map(|keys| Self::of(settings, keys))
    }

    /// A verifier with these keys, in place of those that `settings` name.
    pub(super) fn with_keys(settings: &Jwt, keys: Vec<Key>) -> Self {
        Self::of(settings, JwtKeys::fixed(keys))
    }

    fn of(settings: &Jwt, keys: JwtKeys) -> Self {
        let settings_checksum = checksum(format!("{settings:?}"));
        Self { settings: settings.clone(), settings_checksum, algorithms: settings.algorithms(), keys }
    }

    /// Changes with the keys and the settings. Until then, an accepted token stays valid unless it expires.
    pub(super) fn version(&self) -> u64 {
        self.keys.checksum(self.settings_checksum)
    }

    /// Like [`JwtVerifier::verify`]. `None` if the token may need a key of a JWKS URL that has not been fetched yet.
    pub(super) fn verify_if_keys_known(&self, token: &[u8], now: Wall) -> Option<Token> {
        let is_unknown = self.keys.url().is_some_and(|set| set.is_unknown());
        Some(self.verify(token, now)).filter(|verdict| !(is_unknown && verdict.may_need_new_key()))
    }

    /// Whether the holder of `user`'s token may send this user name in CONNECT.
    pub(super) fn accepts_user_name(&self, user: &User, sent: Option<&str>) -> bool {
        !self.settings.match_user_name || sent == Some(user.name.as_str())
    }

    pub(super) const fn binds_client_id(&self) -> bool {
        self.settings.client_id_claim.is_some()
    }

    /// A warning if a token's holder can choose the client ID that its ACL refers to.
    pub fn binding_warning(&self) -> Option<&'static str> {
        (self.settings.acl_claim.is_some() && self.settings.client_id_claim.is_none()).then_some(
            "client_id_claim is not set, so a token whose ACL has ${clientid} reaches the topics of any client ID",
        )
    }

    /// The required `iss` claim.
    pub fn issuer(&self) -> Option<&str> {
        self.settings.issuer.as_deref()
    }

    /// Checks a password that may be a token.
    pub fn verify(&self, password: &[u8], now: Wall) -> Token {
        let Some(header) = header(password) else { return Token::NotMine };
        let user = self.signed_claims(&header, password).and_then(|claims| {
            token_purpose::check_type(&header, &claims.0)?;
            self.user(&claims.0, now)
        });
        match user {
            Ok(user) => Token::Accepted(user),
            Err(NO_KEY) => Token::UnknownKey,
            Err(why) => Token::Refused(why),
        }
    }

    /// Like [`JwtVerifier::verify`], but fetches the JWKS URL and retries if the key is unknown.
    pub async fn verify_fetching(&self, password: &[u8], now: Wall) -> Token {
        match (self.verify(password, now), self.keys.url()) {
            (token, Some(set)) if token.may_need_new_key() => {
                set.refetch().await;
                self.verify(password, now)
            }
            (token, _) => token,
        }
    }

    /// Verifies a client's token, and fetches the keys if it may need a new one. The error is why that was impossible.
    pub(super) async fn verify_login(&self, token: &[u8], now: Wall) -> Result<Token, &'static str> {
        let mut verdict = self.verify(token, now);
        if verdict.may_need_new_key()
            && let Some(set) = self.keys.url()
        {
            let key_age = set.refresh_for_token().await;
            verdict = self.verify(token, now);
            if self.lacks_keys_for(&verdict) {
                return Err("the signing keys cannot be fetched; see the log");
            }
            if key_age.is_some_and(|age| self.newer_keys_may_accept(token, &verdict, age, now)) {
                return Err(KEYS_MAY_BE_OUTDATED);
            }
        }
        Ok(verdict)
    }

    /// Whether a refused token may be valid under a key that its issuer has added within `key_age`.
    pub(super) fn newer_keys_may_accept(
        &self,
        token: &[u8],
        verdict: &Token,
        key_age: Duration,
        now: Wall,
    ) -> bool {
        if !verdict.may_need_new_key() {
            return false;
        }
        let Some((header, claims)) = header(token).zip(unverified_claims(token)) else { return false };
        let names_known_key = *verdict != Token::UnknownKey && header.get("kid").is_some();
        // `iat` is rounded down to a second.
        let fetched_at = now.0.saturating_sub(key_age.as_millis() as u64 + 1000);
        let is_newer = claims.get("iat").and_then(millis).is_some_and(|issued_at| issued_at > fetched_at);
        (!names_known_key || is_newer) && self.user(&claims, now).is_ok()
    }

    /// Whether a token may have been refused only because the JWKS endpoint is unavailable.
    pub(super) fn lacks_keys_for(&self, token: &Token) -> bool {
        self.keys.url().filter(|set| set.is_failing()).is_some_and(|set| match token {
            Token::UnknownKey => true,
            // Only keys from files were tried.
            Token::Refused(why) => *why == BAD_SIGNATURE && set.current().is_empty(),
            Token::NotMine | Token::Accepted(_) => false,
        })
    }

    /// Fetches the keys from the JWKS URL if a refresh is due.
    pub async fn keep_fresh(&self) {
        if let Some(set) = self.keys.url() {
            set.keep_fresh().await;
        }
    }

    /// Copies the fetched keys of the verifier that this one replaces, if the JWKS URL is the same.
    pub fn adopt(&self, previous: &JwtVerifier) {
        if let (Some(set), Some(old)) = (self.keys.url(), previous.keys.url()) {
            set.adopt(old);
        }
    }

    /// The tenant that a correctly signed token names, even if it has expired.
    pub(crate) fn owner(&self, token: &[u8]) -> Option<Owner> {
        let claims = self.signed_claims(&header(token)?, token).ok()?;
        if self.settings.tenant_claim.is_empty() {
            return Some(Owner::Default);
        }
        Some(Owner::Tenant(claim::find(&claims.0, &self.settings.tenant_claim)?.as_str()?.to_owned()))
    }

    /// Warnings about the key files.
    pub fn key_warnings(&self) -> Vec<String> {
        self.keys.remarks().to_vec()
    }

    /// Warnings about the settings and key files.
    pub fn remarks(&self) -> Vec<String> {
        let mut remarks = self.keys.remarks().to_vec();
        if self.settings.audience.is_empty() {
            remarks
                .push("jwt.audience is not set, so tokens issued for other services are accepted too".into());
        }
        remarks.extend(self.binding_warning().map(|warning| format!("jwt.{warning}")));
        remarks
    }

    fn signed_claims(&self, header: &Value, token: &[u8]) -> Result<Claims, &'static str> {
        let algorithm = header.get("alg").and_then(Value::as_str).and_then(|name| name.parse().ok());
        let algorithm = algorithm.filter(|a| self.algorithms.contains(a)).ok_or(BAD_ALGORITHM)?;
        if header.get("crit").is_some() {
            return Err("it has unsupported critical extensions (crit)");
        }
        let kid = match header.get("kid") {
            None => None,
            Some(Value::String(kid)) => Some(kid.as_str()),
            Some(_) => return Err("its kid is not a string"),
        };
        self.verify_signature(algorithm, kid, token)
    }

    /// Whether a key suits one of the accepted algorithms.
    pub(super) fn has_usable_key(&self) -> bool {
        self.algorithms.iter().any(|algorithm| !self.keys.candidates(*algorithm, None).is_empty())
    }

    /// Returns the claims if one of the keys verifies the signature.
    fn verify_signature(
        &self,
        algorithm: Algorithm,
        kid: Option<&str>,
        token: &[u8],
    ) -> Result<Claims, &'static str> {
        let mut validation = Validation::new(algorithm);
        validation.required_spec_claims.clear();
        (validation.validate_exp, validation.validate_aud) = (false, false);
        let keys = self.keys.candidates(algorithm, kid);
        if keys.is_empty() {
            return Err(NO_KEY);
        }
        let found = keys.iter().find_map(|key| decode::<Claims>(token, key, &validation).ok());
        found.map(|data| data.claims).ok_or(BAD_SIGNATURE)
    }

    fn user(&self, claims: &Map<String, Value>, now: Wall) -> Result<User, &'static str> {
        let settings = &self.settings;
        let leeway = u64::try_from(settings.leeway.as_millis()).unwrap_or(u64::MAX);
        let expires = match claims.get("exp") {
            None if self.settings.allow_no_expiry => None,
            exp => Some(exp.and_then(millis).ok_or("it has no expiry")?.saturating_add(leeway)),
        };
        if expires.is_some_and(|at| at <= now.0) {
            return Err("it has expired");
        }
        match claims.get("nbf").map(millis) {
            None => {}
            Some(None) => return Err("its nbf is not a timestamp"),
            Some(Some(from)) if from > now.0.saturating_add(leeway) => return Err("it is not valid yet"),
            Some(Some(_)) => {}
        }
        if let Some(issuer) = &settings.issuer
            && claims.get("iss").and_then(Value::as_str) != Some(issuer)
        {
            return Err("it is from another issuer: its iss claim differs from the setting issuer");
        }
        // Cognito's access tokens name their audience in `client_id`.
        let audience = claims.get("aud").or_else(|| claims.get("client_id"));
        if !self.accepts_audience(audience) {
            return Err("it is for another audience: its aud claim has no value of the setting audience");
        }
        let text = |name: &str| claim::find(claims, name).and_then(Value::as_str);
        let is_valid = |name: &&str| {
            !name.is_empty() && name.len() <= MAX_USER_BYTES && !name.chars().any(char::is_control)
        };
        let name = text(&settings.user_claim)
            .filter(is_valid)
            .ok_or("its user is missing or malformed; check user_claim")?;
        let client_id = self.settings.client_id_claim.as_ref().map(|name| {
            // `*` would make it a pattern.
            let id = text(name).filter(|id| is_valid(id) && !id.contains('*'));
            id.map(str::to_owned).ok_or("its client ID is missing or malformed; check client_id_claim")
        });
        let client_id = match (client_id.transpose()?, emqx::required_client_id(claims)?) {
            (Some(bound), Some(required)) if bound != required => {
                return Err("its clientid_override differs from its client ID");
            }
            (bound, required) => bound.or_else(|| required.map(str::to_owned)),
        };
        let tenant = text(&settings.tenant_claim).filter(|t| check_name(t).is_ok());
        let tenant = if settings.tenant_claim.is_empty() {
            None
        } else {
            Some(tenant.ok_or("its tenant is missing or malformed; add the claim, or change tenant_claim")?)
        };
        let mut for_rules =
            [&settings.groups_claim, &settings.attributes_claim, &settings.acl_claim].into_iter().flatten();
        if for_rules.any(|name| claim::is_overage(claims, name)) {
            return Err("its issuer has left out its groups or another claim for their size (overage)");
        }
        let claim = |name: &Option<String>| name.as_ref().and_then(|name| claim::find(claims, name));
        let superuser = claim(&settings.superuser_claim).is_some_and(emqx::is_true);
        let attributes = wire::attributes(claim(&settings.attributes_claim));
        let rules =
            super::credential_acl::parse(claim(&settings.acl_claim)).map_err(|_| "its ACL is malformed")?;
        let groups = wire::group_list(claim(&settings.groups_claim))?;
        Ok(User {
            name: name.to_owned(),
            tenant: tenant.map(str::to_owned),
            client_id,
            expires: expires.map(Wall),
            claims: handshake::Claims {
                superuser,
                attributes: attributes
                    .map_err(|_| "its attributes are not an object of at most 64 short values")?,
                groups,
                source: None,
            }
            .with_client_type(wire::client_type(claims.get(ClientType::ATTRIBUTE)))
            .with_acl(rules.as_deref()),
        })
    }

    fn accepts_audience(&self, audience: Option<&Value>) -> bool {
        // Only an issuer that an earlier release stored has no audience.
        let accepted = &self.settings.audience;
        if accepted.is_empty() || accepted.iter().any(|name| name == mast_config::audience::ANY) {
            return true;
        }
        let one = |value: &Value| value.as_str().is_some_and(|a| accepted.iter().any(|w| w == a));
        match audience {
            Some(Value::Array(several)) => several.iter().any(one),
            Some(value) => one(value),
            None => false,
        }
    }
}

/// Returns the header if `password` looks like a signed JWT: three parts, the first a JSON object with `alg`.
pub(super) fn header(password: &[u8]) -> Option<Value> {
    let mut parts = password.split(|b| *b == b'.');
    let (first, _, _, None) = (parts.next()?, parts.next()?, parts.next()?, parts.next()) else {
        return None;
    };
    let header: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(first).ok()?).ok()?;
    header.get("alg").is_some().then_some(header)
}

/// The claims of a token, whose signature may be invalid.
pub(super) fn unverified_claims(token: &[u8]) -> Option<Map<String, Value>> {
    let payload = URL_SAFE_NO_PAD.decode(token.split(|byte| *byte == b'.').nth(1)?).ok()?;
    serde_json::from_slice(&payload).ok()
}

/// Converts a time claim (non-negative Unix seconds, possibly fractional or in a string) to milliseconds.
fn millis(value: &Value) -> Option<u64> {
    match value.as_u64() {
        Some(seconds) => Some(seconds.saturating_mul(1000)),
        None => value
            .as_f64()
            .or_else(|| value.as_str()?.parse().ok())
            .filter(|s| s.is_finite() && *s >= 0.0)
            .map(|s| (s * 1000.0) as u64),
    }
}

#[cfg(test)]
#[path = "jwt_tests.rs"]
mod tests;
