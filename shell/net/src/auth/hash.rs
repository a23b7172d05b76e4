//! Password hashes: Mosquitto's `$6$`, `$7$` and `$argon2id$`, bcrypt, SCRAM verifiers and those of other systems.
//! Passwords are arbitrary bytes and are never truncated.

use std::num::NonZeroU32;

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::{digest, pbkdf2, rand};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD, STANDARD_NO_PAD},
};
use subtle::ConstantTimeEq;

use super::foreign_hash::ForeignHash;
use super::scram::{self, ScramKeys};

/// Argon2id cost of new hashes: mosquitto 2.1's default, about 48 ms of CPU and 46 MiB each.
const NEW_MEMORY_KIB: u32 = 47_104;
const NEW_PASSES: u32 = 1;
const NEW_LANES: u32 = 1;

/// PBKDF2 iterations for a random secret, which needs no expensive hash against guessing.
const RANDOM_ITERATIONS: NonZeroU32 = NonZeroU32::new(101).unwrap();
/// The hexadecimal digits of 128 bits.
const MIN_RANDOM_DIGITS: usize = 32;
/// That many random digits almost always have more different ones. A padded counter does not.
const MIN_DIFFERENT_DIGITS: usize = 10;

/// Upper bounds on a hash's cost parameters, so that one line in a password file cannot stall the broker.
const MAX_MEMORY_KIB: u32 = 1 << 20;
const MAX_PASSES: u32 = 64;
const MAX_LANES: u32 = 16;
pub(super) const MAX_ITERATIONS: u32 = 10_000_000;
const MAX_BCRYPT_COST: u32 = 16;
/// Maximum cost of a tenant-supplied hash, as a multiple of the cost of a new hash. This admits common defaults:
/// argon2id with 64 MiB and 3 passes, bcrypt with cost 12, and 600,000 rounds of `$7$`.
const MAX_TENANT_COST_FACTOR: u64 = 6;
const MAX_TENANT_MICROS: u64 = MAX_TENANT_COST_FACTOR * HashCost::NEW.micros;
/// Django's default exceeds that, and rises with each release. This admits two million of its iterations.
const MAX_FOREIGN_MICROS: u64 = 600_000;
/// Maximum memory of a tenant-supplied hash.
pub(super) const MAX_TENANT_MEMORY_BYTES: u64 = 64 << 20;
/// bcrypt ignores password bytes beyond this length.
const BCRYPT_MAX_PASSWORD: usize = 72;

/// A stored password hash.
#[derive(Clone)]
pub enum StoredHash {
    /// `$6$salt$hash`: SHA-512 of password and salt, as old mosquitto versions wrote it.
    Sha512 { salt: Vec<u8>, hash: Vec<u8> },
    /// `$7$iterations$salt$hash`: PBKDF2 with HMAC-SHA-512.
    Pbkdf2 { iterations: NonZeroU32, salt: Vec<u8>, hash: Vec<u8> },
    /// `$argon2id$v=19$m=…,t=…,p=…$salt$hash`.
    Argon2id { params: Params, version: Version, salt: Vec<u8>, hash: Vec<u8> },
    /// `$2a$`, `$2b$`, `$2x$` or `$2y$`.
    Bcrypt { text: String, cost: u32 },
    /// `SCRAM-SHA-256$…`.
    Scram(ScramKeys),
    /// The salted SHA-2 or PBKDF2 hash of another system.
    Foreign(ForeignHash),
}

/// Why a string is not a usable hash. Never contains the string, which could be a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HashProblem {
    #[error(
        "not a password hash (a plain text password?); expected $6$, $7$, $argon2id$ or bcrypt, or $sha256$, $sha512$ or PBKDF2"
    )]
    UnknownScheme,
    #[error("malformed {0} hash")]
    Malformed(&'static str),
    #[error("the cost of this {0} hash is out of bounds")]
    Cost(&'static str),
    #[error("hashing failed")]
    Failed,
}

/// The estimated resources for computing one hash.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HashCost {
    /// CPU time.
    pub micros: u64,
    pub memory_bytes: u64,
}

impl HashCost {
    /// The cost of [`StoredHash::create`].
    pub const NEW: HashCost = HashCost {
        micros: NEW_MEMORY_KIB as u64 * NEW_PASSES as u64,
        memory_bytes: (NEW_MEMORY_KIB as u64) << 10,
    };
    /// The cost of [`StoredHash::create_for_random`].
    pub const NEW_FOR_RANDOM: HashCost =
        HashCost { micros: pbkdf2_micros(RANDOM_ITERATIONS), memory_bytes: 0 };
    /// The cost of [`StoredHash::create_scram`].
    pub const NEW_SCRAM: HashCost =
        HashCost { micros: scram_micros(scram::ITERATIONS.get()), memory_bytes: 0 };
}

const fn pbkdf2_micros(iterations: NonZeroU32) -> u64 {
    iterations.get() as u64 * 45 / 100
}

const fn scram_micros(iterations: u32) -> u64 {
    iterations as u64 * 30 / 100
}

/// Whether a secret has the form of at least 128 random bits in hexadecimal digits.
pub fn looks_random(secret: &[u8]) -> bool {
    let is_used = |digit: &&u8| secret.iter().any(|byte| byte.eq_ignore_ascii_case(digit));
    secret.len() >= MIN_RANDOM_DIGITS
        && secret.iter().all(u8::is_ascii_hexdigit)
        && b"0123456789abcdef".iter().filter(is_used).count() >= MIN_DIFFERENT_DIGITS
}

/// Why a hash is too expensive to be set through the admin API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ExcessiveCost {
    #[error("it needs {kib} KiB of memory, and the limit is {} KiB", MAX_TENANT_MEMORY_BYTES >> 10)]
    Memory { kib: u64 },
    #[error("it takes about {millis} ms, and the limit is {limit} ms")]
    Time { millis: u64, limit: u64 },
}

impl StoredHash {
    /// Parses the part of a password file line after the colon.
    pub fn parse(text: &str) -> Result<Self, HashProblem> {
        if let Some(rest) = text.strip_prefix("$6$") {
            parse_sha512(rest)
        } else if let Some(rest) = text.strip_prefix("$7$") {
            parse_pbkdf2(rest)
        } else if let Some(rest) = text.strip_prefix("$argon2id$") {
            parse_argon2id(rest)
        } else if ["$2a$", "$2b$", "$2x$", "$2y$"].iter().any(|p| text.starts_with(p)) {
            parse_bcrypt(text)
        } else if let Some(rest) = text.strip_prefix("SCRAM-SHA-256$") {
            ScramKeys::parse(rest).map(Self::Scram)
        } else {
            ForeignHash::parse(text).map(Self::Foreign)
        }
    }

    /// A new random password with its hash. The password has 120 bits, so it needs no expensive hash against guessing.
    pub fn generate() -> Result<(String, StoredHash), HashProblem> {
        const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
        let mut random = [0; 24];
        rand::fill(&mut random).map_err(|_| HashProblem::Failed)?;
        let password =
            String::from_iter(random.map(|byte| char::from(ALPHABET[usize::from(byte) % ALPHABET.len()])));
        let hash = Self::create_for_random(password.as_bytes())?;
        Ok((password, hash))
    }

    /// A new hash that is quick to check, and so only for a secret that cannot be guessed.
    pub fn create_for_random(secret: &[u8]) -> Result<Self, HashProblem> {
        let mut salt = vec![0; 12];
        rand::fill(&mut salt).map_err(|_| HashProblem::Failed)?;
        let mut hash = vec![0; 64];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA512, RANDOM_ITERATIONS, &salt, secret, &mut hash);
        Ok(Self::Pbkdf2 { iterations: RANDOM_ITERATIONS, salt, hash })
    }

    /// A new argon2id hash with a random salt.
    pub fn create(password: &[u8]) -> Result<Self, HashProblem> {
        let mut salt = vec![0; 16];
        rand::fill(&mut salt).map_err(|_| HashProblem::Failed)?;
        let params =
            Params::new(NEW_MEMORY_KIB, NEW_PASSES, NEW_LANES, None).map_err(|_| HashProblem::Failed)?;
        let mut hash = vec![0; 32];
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params.clone())
            .hash_password_into(password, &salt, &mut hash)
            .map_err(|_| HashProblem::Failed)?;
        Ok(Self::Argon2id { params, version: Version::V0x13, salt, hash })
    }

    /// A new SCRAM-SHA-256 verifier with a random salt.
    pub fn create_scram(password: &[u8]) -> Result<Self, HashProblem> {
        ScramKeys::create(password).map(Self::Scram)
    }

    /// Whether `password` is correct. Takes the scheme's full time either way, so do not call it on an I/O thread.
    pub fn verify(&self, password: &[u8]) -> bool {
        #[cfg(test)]
        VERIFIED.with(|count| count.set(count.get() + 1));
        match self {
            Self::Sha512 { salt, hash } => {
                let mut context = digest::Context::new(&digest::SHA512);
                context.update(password);
                context.update(salt);
                context.finish().as_ref().ct_eq(hash).into()
            }
            Self::Pbkdf2 { iterations, salt, hash } => {
                let mut computed = vec![0; hash.len()];
                pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA512, *iterations, salt, password, &mut computed);
                // HMAC pads its key with zeros, so trailing NUL bytes would not change the result.
                bool::from(computed.ct_eq(hash)) & !password.ends_with(&[0])
            }
            Self::Argon2id { params, version, salt, hash } => {
                let mut computed = vec![0; hash.len()];
                let argon = Argon2::new(Algorithm::Argon2id, *version, params.clone());
                argon.hash_password_into(password, salt, &mut computed).is_ok() && computed.ct_eq(hash).into()
            }
            Self::Scram(keys) => keys.verify(password),
            Self::Foreign(hash) => hash.verify(password),
            Self::Bcrypt { text, .. } => {
                // bcrypt would accept a longer password on its first 72 bytes alone. It also repeats the password with
                // NUL in between, so `a\0a` would match `a`.
                let is_representable = password.len() <= BCRYPT_MAX_PASSWORD && !password.contains(&0);
                let head = &password[..password.len().min(BCRYPT_MAX_PASSWORD)];
                bcrypt::verify(head, text).unwrap_or(false) & is_representable
            }
        }
    }

    /// Estimated CPU time of a check, in microseconds. Used to find the most expensive hash in a file.
    pub fn cost_us(&self) -> u64 {
        match self {
            Self::Sha512 { .. } => 1,
            Self::Pbkdf2 { iterations, .. } => pbkdf2_micros(*iterations),
            Self::Argon2id { params, .. } => u64::from(params.m_cost()) * u64::from(params.t_cost()),
            Self::Bcrypt { cost, .. } => 57 << cost,
            Self::Scram(keys) => scram_micros(keys.iterations()),
            Self::Foreign(hash) => hash.cost_us(),
        }
    }

    /// The cost of checking `password`. Preparing a long one for SCRAM takes noticeable time, whatever the iterations.
    pub fn cost_of_check(&self, password: &[u8]) -> HashCost {
        HashCost { micros: self.cost_us() + password.len() as u64 / 16, memory_bytes: self.memory_bytes() }
    }

    fn memory_bytes(&self) -> u64 {
        match self {
            Self::Argon2id { params, .. } => u64::from(params.m_cost()) << 10,
            Self::Sha512 { .. }
            | Self::Pbkdf2 { .. }
            | Self::Bcrypt { .. }
            | Self::Scram(_)
            | Self::Foreign(_) => 0,
        }
    }

    /// Checks the limits for hashes that are set through the admin API.
    pub fn check_cost(&self) -> Result<(), ExcessiveCost> {
        self.check_cost_within(if self.is_foreign() { MAX_FOREIGN_MICROS } else { MAX_TENANT_MICROS })
    }

    fn check_cost_within(&self, max_micros: u64) -> Result<(), ExcessiveCost> {
        if self.memory_bytes() > MAX_TENANT_MEMORY_BYTES {
            Err(ExcessiveCost::Memory { kib: self.memory_bytes() >> 10 })
        } else if self.cost_us() > max_micros {
            Err(ExcessiveCost::Time { millis: self.cost_us().div_ceil(1000), limit: max_micros / 1000 })
        } else {
            Ok(())
        }
    }

    /// Whether the hash is too expensive to be the decoy of a login that may be another tenant's valid one.
    pub fn is_too_expensive(&self) -> bool {
        self.check_cost_within(MAX_TENANT_MICROS).is_err()
    }

    /// Whether the scheme is outdated, so that the password should be set again.
    pub fn is_weak(&self) -> bool {
        match self {
            Self::Sha512 { .. } => true,
            Self::Foreign(hash) => hash.is_weak(),
            Self::Pbkdf2 { .. } | Self::Argon2id { .. } | Self::Bcrypt { .. } | Self::Scram(_) => false,
        }
    }

    pub const fn is_scram(&self) -> bool {
        matches!(self, Self::Scram(_))
    }

    pub const fn is_foreign(&self) -> bool {
        matches!(self, Self::Foreign(_))
    }
}

/// Formats the hash as it appears in a password file.
impl std::fmt::Display for StoredHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Sha512 { salt, hash } => {
                write!(f, "$6${}${}", STANDARD.encode(salt), STANDARD.encode(hash))
            }
            Self::Pbkdf2 { iterations, salt, hash } => {
                write!(f, "$7${iterations}${}${}", STANDARD.encode(salt), STANDARD.encode(hash))
            }
            Self::Argon2id { params, version, salt, hash } => write!(
                f,
                "$argon2id$v={}$m={},t={},p={}${}${}",
                u32::from(*version),
                params.m_cost(),
                params.t_cost(),
                params.p_cost(),
                STANDARD_NO_PAD.encode(salt),
                STANDARD_NO_PAD.encode(hash)
            ),
            Self::Bcrypt { text, .. } => f.write_str(text),
            Self::Scram(keys) => keys.fmt(f),
            Self::Foreign(hash) => hash.fmt(f),
        }
    }
}

/// Redacted, so that hashes cannot end up in logs by accident.
impl std::fmt::Debug for StoredHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("StoredHash(..)")
    }
}

fn decode(text: &str, scheme: &'static str) -> Result<Vec<u8>, HashProblem> {
    let bytes = STANDARD.decode(text).map_err(|_| HashProblem::Malformed(scheme))?;
    if bytes.is_empty() { Err(HashProblem::Malformed(scheme)) } else { Ok(bytes) }
}

fn parse_sha512(rest: &str) -> Result<StoredHash, HashProblem> {
    let (salt, hash) = rest.split_once('$').ok_or(HashProblem::Malformed("$6$"))?;
    let (salt, hash) = (decode(salt, "$6$")?, decode(hash, "$6$")?);
    if hash.len() != 64 {
        return Err(HashProblem::Malformed("$6$"));
    }
    Ok(StoredHash::Sha512 { salt, hash })
}

fn parse_pbkdf2(rest: &str) -> Result<StoredHash, HashProblem> {
    let malformed = HashProblem::Malformed("$7$");
    let mut parts = rest.split('$');
    let (Some(iterations), Some(salt), Some(hash), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(malformed);
    };
    let iterations: NonZeroU32 = iterations.parse().map_err(|_| malformed)?;
    if iterations.get() > MAX_ITERATIONS {
        return Err(HashProblem::Cost("$7$"));
    }
    let (salt, hash) = (decode(salt, "$7$")?, decode(hash, "$7$")?);
    if hash.len() != 64 {
        return Err(malformed);
    }
    Ok(StoredHash::Pbkdf2 { iterations, salt, hash })
}

fn parse_argon2id(rest: &str) -> Result<StoredHash, HashProblem> {
    let malformed = HashProblem::Malformed("$argon2id$");
    let mut parts = rest.split('$').peekable();
    let version = match parts.peek().and_then(|p| p.strip_prefix("v=")) {
        Some("19") => Version::V0x13,
        Some("16") | None => Version::V0x10,
        Some(_) => return Err(malformed),
    };
    if parts.peek().is_some_and(|p| p.starts_with("v=")) {
        parts.next();
    }
    let (Some(costs), Some(salt), Some(hash), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(malformed);
    };
    let (mut m, mut t, mut p) = (None, None, None);
    for cost in costs.split(',') {
        let (name, value) = cost.split_once('=').ok_or(malformed)?;
        let value: u32 = value.parse().map_err(|_| malformed)?;
        match name {
            "m" => m = Some(value),
            "t" => t = Some(value),
            "p" => p = Some(value),
            _ => return Err(malformed),
        }
    }
    let (m, t, p) = (m.ok_or(malformed)?, t.ok_or(malformed)?, p.ok_or(malformed)?);
    if m > MAX_MEMORY_KIB || t > MAX_PASSES || p > MAX_LANES {
        return Err(HashProblem::Cost("$argon2id$"));
    }
    let unpadded = |text: &str| STANDARD_NO_PAD.decode(text.trim_end_matches('=')).map_err(|_| malformed);
    let (salt, hash) = (unpadded(salt)?, unpadded(hash)?);
    if salt.len() < argon2::MIN_SALT_LEN || !(16..=64).contains(&hash.len()) {
        return Err(malformed);
    }
    let params = Params::new(m, t, p, Some(hash.len())).map_err(|_| HashProblem::Cost("$argon2id$"))?;
    Ok(StoredHash::Argon2id { params, version, salt, hash })
}

fn parse_bcrypt(text: &str) -> Result<StoredHash, HashProblem> {
    let malformed = HashProblem::Malformed("bcrypt");
    let parts: bcrypt::HashParts = text.parse().map_err(|_| malformed)?;
    let cost = parts.get_cost();
    if !(4..=MAX_BCRYPT_COST).contains(&cost) {
        return Err(HashProblem::Cost("bcrypt"));
    }
    Ok(StoredHash::Bcrypt { text: text.to_owned(), cost })
}

#[cfg(test)]
thread_local! {
    /// Number of hash checks on this thread, so that tests can count work instead of measuring time.
    pub static VERIFIED: std::cell::Cell<u32> = const { std::cell::Cell::new(0) };
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHA512: &str = "$6$AQIDBAUGBwgJCgsM$XtaqFTpVqKCBusKxL7SramYPpHVSOw+CXtRUIv0PpX6q57MW1a1RUVsLMxkhMn6XOYi3uYMZcGrMAEzcnh9EoA==";
    const PBKDF2: &str = "$7$101$AQIDBAUGBwgJCgsM$ElKF/yT2lAwrOIqDbqwyDkdEWWjEv9xNCPp7zaw7NgKePlIs4CqOpY89+U/jSu9Z0ymojy1xkdWS2VfMzvRKZw==";
    const ARGON2ID: &str =
        "$argon2id$v=19$m=1024,t=1,p=1$AQIDBAUGBwgJCgsMYWJjZA$AtOBncSFYxkBIWnJSbTPbX7LGmfABdxAdrvhJrp+0HU";
    const BCRYPT: &str = "$2b$04$w5S5CusUKxJwYtSZPdAd1O7GG2Du.SglucOQoCEMNzJLvTaVi3kuG";

    fn accepts(text: &str, password: &[u8]) -> bool {
        StoredHash::parse(text).unwrap_or_else(|e| panic!("{text}: {e}")).verify(password)
    }

    #[test]
    fn only_128_bits_in_hexadecimal_digits_get_a_quick_hash() {
        let secret = b"9f86d081884c7d659a2feaa0c55ad015";
        assert!(looks_random(secret));
        assert!(looks_random(&secret.to_ascii_uppercase()));
        assert!(!looks_random(&secret[1..]));
        assert!(!looks_random(b"00000000000000000000000000012345"));
        assert!(!looks_random(b"correct-horse-battery-staple-0123456789"));
        let hash = StoredHash::create_for_random(secret).expect("random bytes");
        assert!(hash.verify(secret) && !hash.verify(&secret[1..]));
        assert_eq!(hash.cost_us(), StoredHash::generate().expect("random bytes").1.cost_us());
    }

    #[test]
    fn every_scheme_accepts_its_password_and_no_other() {
        // The constants were made with Python (hashlib, argon2-cffi, bcrypt) for the password "secret".
        for text in [SHA512, PBKDF2, ARGON2ID, BCRYPT] {
            assert!(accepts(text, b"secret"), "{text}");
            assert!(!accepts(text, b"secre"), "{text}");
            // HMAC pads a short key with zeros, so PBKDF2 itself cannot detect a trailing NUL.
            assert!(!accepts(text, b"secret\0") || text == PBKDF2, "{text}");
            assert!(!accepts(text, b"secret\0x"), "{text}");
            assert!(!accepts(text, b""), "{text}");
            assert_eq!(StoredHash::parse(text).map(|h| h.to_string()).as_deref(), Ok(text));
        }
    }

    #[test]
    fn a_new_password_hash_parses_back_and_verifies() {
        let created = StoredHash::create(b"p\0q").map(|h| h.to_string()).unwrap_or_default();
        assert!(created.starts_with("$argon2id$v=19$m=47104,t=1,p=1$"), "{created}");
        assert!(accepts(&created, b"p\0q"));
        assert!(!accepts(&created, b"p"));
    }

    #[test]
    fn common_hash_costs_are_acceptable_and_excessive_ones_are_not() {
        let argon = |cost: &str| ARGON2ID.replace("m=1024,t=1", cost);
        let is_expensive =
            |text: &str| StoredHash::parse(text).unwrap_or_else(|e| panic!("{text}: {e}")).is_too_expensive();
        for common in [argon("m=47104,t=1"), argon("m=65536,t=3"), BCRYPT.replace("$04$", "$12$")] {
            assert!(!is_expensive(&common), "{common}");
        }
        for excessive in [argon("m=1048576,t=1"), argon("m=65536,t=64"), BCRYPT.replace("$04$", "$16$")] {
            assert!(is_expensive(&excessive), "{excessive}");
        }
    }

    #[test]
    fn bcrypt_refuses_a_password_longer_than_72_bytes() {
        let long = [b'x'; 73];
        let text = bcrypt::hash(&long[..72], 4).unwrap_or_default();
        assert!(accepts(&text, &long[..72]));
        assert!(!accepts(&text, &long));
    }

    #[test]
    fn malformed_unknown_and_too_expensive_hashes_are_refused() {
        use HashProblem::{Cost, Malformed, UnknownScheme};
        for (text, problem) in [
            ("secret", UnknownScheme),
            ("", UnknownScheme),
            ("$5$abc$def", UnknownScheme),
            ("$6$c2FsdA==", Malformed("$6$")),
            ("$6$c2FsdA==$aGFzaA==", Malformed("$6$")),
            ("$7$0$c2FsdA==$aGFzaA==", Malformed("$7$")),
            ("$7$99999999$c2FsdA==$aGFzaA==", Cost("$7$")),
            ("$argon2id$v=19$m=4294967295,t=1,p=1$c2FsdHNhbHQ$aGFzaA", Cost("$argon2id$")),
            ("$argon2id$v=19$m=1024,t=1$c2FsdHNhbHQ$aGFzaA", Malformed("$argon2id$")),
            ("$argon2id$v=7$m=1024,t=1,p=1$c2FsdHNhbHQ$aGFzaA", Malformed("$argon2id$")),
            (&BCRYPT.replace("$04$", "$31$"), Cost("bcrypt")),
            ("$2b$10$short", Malformed("bcrypt")),
        ] {
            assert_eq!(StoredHash::parse(text).err(), Some(problem), "{text}");
        }
    }
}
