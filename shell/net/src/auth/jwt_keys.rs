//! The keys that verify JWTs: a shared secret, a public key, a JWKS file that is reloaded when it changes, and a JWKS
//! URL.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mast_base::user_file::pki::Pem;
use mast_base::user_file::{self, Limit};
use serde_json::Value;
use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use arc_swap::ArcSwap;
use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey,
    jwk::{Jwk, PublicKeyUse},
};
use zeroize::Zeroizing;

use super::jwks_url::RemoteJwks;
use mast_config::Jwt;

/// Minimum secret length: the output size of HS256 (RFC 7518, 3.2).
pub(super) const MIN_SECRET_BYTES: usize = 32;
/// The most unusable keys of one set that are reported.
const MAX_WARNINGS: usize = 8;
/// 2048 bits in Base64.
const MIN_MODULUS_CHARS: usize = 342;
/// Maximum size of a key set.
pub(super) const MAX_JWKS_BYTES: u64 = 1 << 20;

/// Why keys cannot be loaded. Never contains key material.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", path.display())]
pub struct JwtKeysError {
    path: PathBuf,
    problem: String,
}

/// A verification key, with its optional id and algorithm.
#[derive(Clone)]
pub(super) struct Key {
    pub(super) kid: Option<String>,
    /// The only algorithm that the key may be used with; `None` allows all in its family.
    algorithm: Option<Algorithm>,
    key: DecodingKey,
    /// The [`checksum`] of the text that it was read from.
    source: u64,
}

/// Detects that keys or settings have changed.
pub(super) fn checksum(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

impl Key {
    /// `None` if the secret is too short.
    pub(super) fn from_secret(secret: &[u8]) -> Option<Key> {
        let key = DecodingKey::from_secret(secret).ok().filter(|_| secret.len() >= MIN_SECRET_BYTES)?;
        Some(Key { kid: None, algorithm: None, key, source: checksum(secret) })
    }

    pub(super) fn from_pem(pem: &Pem) -> Option<Key> {
        let text = pem.as_str().as_bytes();
        let key = DecodingKey::from_rsa_pem(text)
            .or_else(|_| DecodingKey::from_ec_pem(text))
            .or_else(|_| DecodingKey::from_ed_pem(text));
        Some(Key { kid: None, algorithm: None, key: key.ok()?, source: checksum(text) })
    }

    fn is_for(&self, algorithm: Algorithm, kid: Option<&str>) -> bool {
        self.key.family() == algorithm.family()
            && self.algorithm.is_none_or(|a| a == algorithm)
            // The `kid` must match only if both the key and the token have one.
            && (self.kid.is_none() || kid.is_none() || self.kid.as_deref() == kid)
    }
}

/// Detects changes to a file: its inode, size and modification time (seconds, nanoseconds).
type FileStamp = (u64, u64, i64, i64);

/// A key set loaded from a file.
struct JwksFile {
    path: PathBuf,
    stamp: Mutex<Option<FileStamp>>,
    keys: ArcSwap<Vec<Key>>,
}

/// The keys from all configured sources.
pub struct JwtKeys {
    fixed: Vec<Key>,
    set: Option<JwksFile>,
    url: Option<RemoteJwks>,
    remarks: Vec<String>,
}

impl JwtKeys {
    /// Reads the configured key files.
    pub fn read(settings: &Jwt) -> Result<Self, JwtKeysError> {
        let (mut fixed, mut remarks) = (Vec::new(), Vec::new());
        if let Some(path) = &settings.secret_file {
            fixed.extend(secret(path, &mut remarks)?);
        }
        if let Some(path) = &settings.key_file {
            fixed.push(public_key(path)?);
        }
        let set = match &settings.jwks_file {
            None => None,
            Some(path) => {
                let stamp = stamp(path)?;
                let text = Limit::SMALL.read(path).map_err(|e| problem(path, e))?;
                let (keys, warnings) = usable_keys(&text).map_err(|e| problem(path, e))?;
                remarks.extend(warnings.iter().map(|warning| format!("{}: {warning}", path.display())));
                let keys = ArcSwap::from_pointee(keys);
                Some(JwksFile { path: path.clone(), stamp: Mutex::new(Some(stamp)), keys })
            }
        };
        let url = RemoteJwks::new(settings).map_err(|e| {
            let path = settings.jwks_ca_file.clone().unwrap_or_else(|| "jwt.jwks_url".into());
            problem(&path, e)
        })?;
        Ok(Self { fixed, set, url, remarks })
    }

    /// The keys that may have signed a token.
    pub fn candidates(&self, algorithm: Algorithm, kid: Option<&str>) -> Vec<DecodingKey> {
        let sets = self.sets();
        let all = self.fixed.iter().chain(sets.iter().flatten().flat_map(|keys| keys.iter()));
        all.filter(|key| key.is_for(algorithm, kid)).map(|key| key.key.clone()).collect()
    }

    fn sets(&self) -> [Option<Arc<Vec<Key>>>; 2] {
        [self.set.as_ref().map(JwksFile::current), self.url.as_ref().map(RemoteJwks::current)]
    }

    /// Extends the checksum `seed` with all keys.
    pub(super) fn checksum(&self, seed: u64) -> u64 {
        let sets = self.sets();
        let all = self.fixed.iter().chain(sets.iter().flatten().flat_map(|keys| keys.iter()));
        all.fold(seed, |sum, key| checksum((sum, key.source)))
    }
}

impl JwtKeys {
    pub(super) fn fixed(fixed: Vec<Key>) -> Self {
        Self { fixed, set: None, url: None, remarks: Vec::new() }
    }

    /// Warnings about the files.
    pub(super) fn remarks(&self) -> &[String] {
        &self.remarks
    }

    /// The key set from the JWKS URL, if one is configured.
    pub fn url(&self) -> Option<&RemoteJwks> {
        self.url.as_ref()
    }
}

impl JwksFile {
    /// Returns the keys, reloading the file if it has changed. This runs for every token, at the cost of one system
    /// call, so that removing a key takes effect immediately. If the file is invalid, the previous keys stay in use and
    /// the error is logged once per change.
    fn current(&self) -> Arc<Vec<Key>> {
        let now = stamp(&self.path).ok();
        let mut seen = self.stamp.lock().unwrap_or_else(PoisonError::into_inner);
        if *seen != now {
            *seen = now;
            match read_set(&self.path) {
                Ok(keys) => {
                    mast_base::info!(file = %self.path.display(), keys = keys.len(), "token keys reloaded");
                    self.keys.store(Arc::new(keys));
                }
                Err(error) => {
                    mast_base::error!("failed to reload token keys; keeping the previous ones: {error}")
                }
            }
        }
        self.keys.load_full()
    }
}

fn problem(path: &Path, problem: impl ToString) -> JwtKeysError {
    JwtKeysError { path: path.to_owned(), problem: problem.to_string() }
}

fn stamp(path: &Path) -> Result<FileStamp, JwtKeysError> {
    let found = std::fs::metadata(path).map_err(|e| problem(path, e))?;
    if found.len() > MAX_JWKS_BYTES {
        return Err(problem(path, "a key set must be at most 1 MiB"));
    }
    Ok((found.ino(), found.len(), found.mtime(), found.mtime_nsec()))
}

/// Reads the secret: the file's bytes without one trailing line ending. If an editor seems to have added a byte order
/// mark, UTF-16 encoding or white space, the cleaned text is accepted as a second key.
fn secret(path: &Path, remarks: &mut Vec<String>) -> Result<Vec<Key>, JwtKeysError> {
    let text = Limit::SMALL.read(path).map_err(|e| problem(path, e))?;
    let secret = text.strip_suffix(b"\n").unwrap_or(&text);
    let secret = secret.strip_suffix(b"\r").unwrap_or(secret);
    if secret.len() < MIN_SECRET_BYTES {
        return Err(problem(
            path,
            format!("a secret of {} bytes; at least {MIN_SECRET_BYTES} are needed", secret.len()),
        ));
    }
    let decoded = user_file::decode(&text).ok().map(Zeroizing::new);
    let clean = decoded.as_ref().map(|text| text.trim().as_bytes()).filter(|clean| *clean != secret);
    let usable = clean.filter(|clean| clean.len() >= MIN_SECRET_BYTES);
    if clean.is_some() {
        let accepted = if usable.is_some() {
            "both the raw bytes and the clean text are"
        } else {
            "the clean text is too short, so only the raw bytes are"
        };
        remarks.push(format!(
            "{}: the JWT secret has a byte order mark, UTF-16 or extra white space; {accepted} accepted",
            path.display()
        ));
    }
    let key = |secret: &[u8]| {
        DecodingKey::from_secret(secret).map(|key| Key {
            kid: None,
            algorithm: None,
            key,
            source: checksum(secret),
        })
    };
    [secret].into_iter().chain(usable).map(|secret| key(secret).map_err(|e| problem(path, e))).collect()
}

fn public_key(path: &Path) -> Result<Key, JwtKeysError> {
    let pem = Pem::read(path).map_err(|e| problem(path, e))?;
    let text = pem.as_str().as_bytes();
    if text.windows(11).any(|w| w == b"PRIVATE KEY") {
        return Err(problem(path, "this is a private key; the broker needs only the public key"));
    }
    Key::from_pem(&pem).ok_or_else(|| {
        problem(path, "this file contains no RSA, P-256, P-384 or Ed25519 public key in PEM format")
    })
}

fn read_set(path: &Path) -> Result<Vec<Key>, JwtKeysError> {
    let text = Limit::SMALL.read(path).map_err(|e| problem(path, e))?;
    parse_set(&text).map_err(|e| problem(path, e))
}

/// Keys are parsed one by one, so that an unknown type does not keep revoked keys valid.
#[derive(serde::Deserialize)]
struct KeySet {
    keys: Vec<serde_json::Value>,
}

/// Like [`usable_keys`], for a JWKS that replaces the active keys even if it has none.
pub(super) fn parse_set(text: &[u8]) -> Result<Vec<Key>, String> {
    let (keys, warnings) = usable_keys(text)?;
    for warning in warnings {
        mast_base::warn!("{warning}");
    }
    Ok(keys)
}

/// Parses a JWKS and returns the keys that can verify signatures, and warnings about the others.
pub(super) fn usable_keys(text: &[u8]) -> Result<(Vec<Key>, Vec<String>), String> {
    let text = user_file::normalize(text).map_err(|e| e.to_string())?;
    let set: KeySet = serde_json::from_slice(&text)
        // Report only the line: the parser's message could quote key material.
        .map_err(|e| format!("line {}: invalid key set (JWKS)", e.line()))?;
    let mut keys = Vec::new();
    let mut warnings = Vec::new();
    for (number, jwk) in (1..).zip(set.keys).filter(|(_, jwk)| jwk["use"] != "enc") {
        let kid = jwk["kid"].to_string();
        let is_short = jwk["n"].as_str().is_some_and(|modulus| modulus.len() < MIN_MODULUS_CHARS);
        let cause = match key_from_jwk(jwk) {
            Ok(key) => {
                // A short key verifies nothing, but stored settings that have one must stay valid.
                keys.push(key);
                is_short.then_some("an RSA key needs at least 2048 bits")
            }
            Err(cause) => Some(cause),
        };
        if let Some(cause) = cause
            && warnings.len() < MAX_WARNINGS
        {
            warnings.push(format!("key {number} of the JWKS (kid {kid:.66}) is not used: {cause}"));
        }
    }
    if keys.is_empty() {
        warnings.push("the JWKS has no usable key; tokens signed by its earlier keys are refused".to_owned());
    }
    Ok((keys, warnings))
}

/// Rewrites a key's numbers as RFC 7518 requires. Some issuers use padding, standard Base64 or a leading zero for the sign.
fn normalize(jwk: &mut Value) -> Result<(), &'static str> {
    for name in ["n", "e", "x", "y", "k"] {
        let Some(Value::String(text)) = jwk.get_mut(name) else { continue };
        let url_safe = text.replace(['=', ' ', '\r', '\n'], "").replace('+', "-").replace('/', "_");
        let bytes = URL_SAFE_NO_PAD.decode(url_safe).map_err(|_| "a parameter is not Base64")?;
        let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
        let skipped = match name {
            "n" | "e" => zeros,
            "x" | "y" if [33, 49].contains(&bytes.len()) => zeros.min(1),
            _ => 0,
        };

        *text = URL_SAFE_NO_PAD.encode(&bytes[skipped..]);
    }
    Ok(())
}

fn key_from_jwk(mut jwk: Value) -> Result<Key, &'static str> {
    const UNSUPPORTED: &str = "its kty, crv or alg is not supported, or it lacks a parameter such as n or e";
    normalize(&mut jwk)?;
    let source = checksum(jwk.to_string());
    let jwk: Jwk = serde_json::from_value(jwk).map_err(|_| UNSUPPORTED)?;
    let common = &jwk.common;
    if matches!(common.public_key_use, Some(PublicKeyUse::Encryption | PublicKeyUse::Other(_))) {
        return Err("its use is not sig");
    }
    let algorithm = common.key_algorithm.map(Algorithm::try_from).transpose().map_err(|_| UNSUPPORTED)?;
    let key = DecodingKey::from_jwk(&jwk).map_err(|_| UNSUPPORTED)?;
    if algorithm.is_some_and(|algorithm| algorithm.family() != key.family()) {
        return Err("its alg does not suit its kty");
    }
    if key.family() == AlgorithmFamily::Hmac
        && key.try_get_as_bytes().map_or(0, <[u8]>::len) < MIN_SECRET_BYTES
    {
        return Err("its secret is shorter than 32 bytes");
    }
    Ok(Key { kid: common.key_id.clone(), algorithm, key, source })
}
