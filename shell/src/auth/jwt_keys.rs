//! Keys of tokens: a secret, a public key, a set of keys that is read again when its file changes, and one that is
//! fetched from a server.

use crate::user_file::{self, Limit, pki::Pem};
use std::{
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

use super::jwks_url::UrlSet;
use crate::config::Jwt;

/// Shortest secret: what HS256 itself has (RFC 7518, 3.2).
const MIN_SECRET: usize = 32;
/// Largest set that is read, bytes.
pub(super) const MAX_SET: u64 = 1 << 20;

/// Why keys cannot be used. Never holds their text.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", path.display())]
pub struct JwtKeysError {
    path: PathBuf,
    problem: String,
}

/// A key, and what it is for.
pub(super) struct Key {
    pub(super) kid: Option<String>,
    /// The one algorithm it is for; `None`: all of its family.
    algorithm: Option<Algorithm>,
    key: DecodingKey,
}

impl Key {
    fn is_for(&self, algorithm: Algorithm, kid: Option<&str>) -> bool {
        self.key.family() == algorithm.family()
            && self.algorithm.is_none_or(|a| a == algorithm)
            // A key without a name may have signed any token; a token without a name may be of any key.
            && (self.kid.is_none() || kid.is_none() || self.kid.as_deref() == kid)
    }
}

/// What tells one state of a file from another: inode, size, time of change.
type Stamp = (u64, u64, i64, i64);

/// A set of keys in a file.
struct SetFile {
    path: PathBuf,
    stamp: Mutex<Option<Stamp>>,
    keys: ArcSwap<Vec<Key>>,
}

/// All keys.
pub struct JwtKeys {
    fixed: Vec<Key>,
    set: Option<SetFile>,
    url: Option<UrlSet>,
    remarks: Vec<String>,
}

impl JwtKeys {
    /// Reads what the configuration names.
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
                let keys = ArcSwap::from_pointee(read_set(path)?);
                Some(SetFile { path: path.clone(), stamp: Mutex::new(Some(stamp)), keys })
            }
        };
        let url = UrlSet::new(settings).map_err(|e| {
            let path = settings.jwks_ca_file.clone().unwrap_or_else(|| "jwt.jwks_url".into());
            problem(&path, e)
        })?;
        Ok(Self { fixed, set, url, remarks })
    }

    /// The keys that may have signed a token.
    pub fn candidates(&self, algorithm: Algorithm, kid: Option<&str>) -> Vec<DecodingKey> {
        let sets = [self.set.as_ref().map(SetFile::current), self.url.as_ref().map(UrlSet::current)];
        let all = self.fixed.iter().chain(sets.iter().flatten().flat_map(|keys| keys.iter()));
        all.filter(|key| key.is_for(algorithm, kid)).map(|key| key.key.clone()).collect()
    }
}

impl JwtKeys {
    /// Warnings about the files.
    pub(super) fn remarks(&self) -> &[String] {
        &self.remarks
    }

    /// The set that is fetched, if there is one.
    pub fn url(&self) -> Option<&UrlSet> {
        self.url.as_ref()
    }
}

impl SetFile {
    /// The keys as the file has them now. It is asked at every token (one system call), so that a key that was taken out
    /// is out at once. A file that cannot be used leaves the keys as they were, and is reported once for each change.
    fn current(&self) -> Arc<Vec<Key>> {
        let now = stamp(&self.path).ok();
        let mut seen = self.stamp.lock().unwrap_or_else(PoisonError::into_inner);
        if *seen != now {
            *seen = now;
            match read_set(&self.path) {
                Ok(keys) => {
                    tracing::info!(file = %self.path.display(), keys = keys.len(), "token keys reloaded");
                    self.keys.store(Arc::new(keys));
                }
                Err(error) => {
                    tracing::error!("failed to reload token keys; keeping the previous ones: {error}")
                }
            }
        }
        self.keys.load_full()
    }
}

fn problem(path: &Path, problem: impl ToString) -> JwtKeysError {
    JwtKeysError { path: path.to_owned(), problem: problem.to_string() }
}

fn stamp(path: &Path) -> Result<Stamp, JwtKeysError> {
    let found = std::fs::metadata(path).map_err(|e| problem(path, e))?;
    if found.len() > MAX_SET {
        return Err(problem(path, "a key set must be at most 1 MiB"));
    }
    Ok((found.ino(), found.len(), found.mtime(), found.mtime_nsec()))
}

/// The file's bytes without one line ending. If an editor seems to have added more, the clean text is a second key.
fn secret(path: &Path, remarks: &mut Vec<String>) -> Result<Vec<Key>, JwtKeysError> {
    let text = Limit::SMALL.read(path).map_err(|e| problem(path, e))?;
    let secret = text.strip_suffix(b"\n").unwrap_or(&text);
    let secret = secret.strip_suffix(b"\r").unwrap_or(secret);
    if secret.len() < MIN_SECRET {
        return Err(problem(
            path,
            format!("a secret of {} bytes; at least {MIN_SECRET} are needed", secret.len()),
        ));
    }
    let decoded = user_file::decode(&text).ok().map(Zeroizing::new);
    let clean = decoded.as_ref().map(|text| text.trim().as_bytes()).filter(|clean| *clean != secret);
    let usable = clean.filter(|clean| clean.len() >= MIN_SECRET);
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
    let key = |secret| DecodingKey::from_secret(secret).map(|key| Key { kid: None, algorithm: None, key });
    [secret].into_iter().chain(usable).map(|secret| key(secret).map_err(|e| problem(path, e))).collect()
}

fn public_key(path: &Path) -> Result<Key, JwtKeysError> {
    let pem = Pem::read(path).map_err(|e| problem(path, e))?;
    let text = pem.as_str().as_bytes();
    if text.windows(11).any(|w| w == b"PRIVATE KEY") {
        return Err(problem(path, "this is a private key; the broker needs only the public key"));
    }
    let key = DecodingKey::from_rsa_pem(text)
        .or_else(|_| DecodingKey::from_ec_pem(text))
        .or_else(|_| DecodingKey::from_ed_pem(text))
        .map_err(|_| {
            problem(path, "this file contains no RSA, P-256, P-384 or Ed25519 public key in PEM format")
        })?;
    Ok(Key { kid: None, algorithm: None, key })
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

/// The keys of a set that can verify tokens.
pub(super) fn parse_set(text: &[u8]) -> Result<Vec<Key>, String> {
    let text = user_file::normalize(text).map_err(|e| e.to_string())?;
    let set: KeySet = serde_json::from_slice(&text)
        // The library's message may quote the text.
        .map_err(|e| format!("line {}: invalid key set (JWKS)", e.line()))?;
    let keys: Vec<Key> =
        set.keys.into_iter().filter_map(|key| set_key(&serde_json::from_value(key).ok()?)).collect();
    if keys.is_empty() {
        tracing::warn!("the JWKS has no usable key; tokens signed by its earlier keys are refused");
    }
    Ok(keys)
}

/// A key of a set; `None` for those of other uses or kinds.
fn set_key(jwk: &Jwk) -> Option<Key> {
    let common = &jwk.common;
    if matches!(common.public_key_use, Some(PublicKeyUse::Encryption | PublicKeyUse::Other(_))) {
        return None;
    }
    let algorithm = match common.key_algorithm {
        Some(name) => Some(Algorithm::try_from(name).ok()?),
        None => None,
    };
    let key = DecodingKey::from_jwk(jwk).ok()?;
    if key.family() == AlgorithmFamily::Hmac && key.try_get_as_bytes().ok()?.len() < MIN_SECRET {
        return None;
    }
    Some(Key { kid: common.key_id.clone(), algorithm, key })
}
