//! The password hashes of EMQX, Django and mosquitto-go-auth: salted SHA-2 and PBKDF2.

use super::hash::{HashProblem, MAX_ITERATIONS, StoredHash};
use aws_lc_rs::{digest, pbkdf2, rand};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use std::fmt;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::str::FromStr;
use subtle::ConstantTimeEq;

const SALTED: &str = "salted SHA-2";
const PBKDF2: &str = "PBKDF2";
const MAX_TEXT_BYTES: usize = 1024;
/// A shorter key would match wrong passwords too often.
const KEY_BYTES: RangeInclusive<usize> = 16..=128;
/// PBKDF2 with fewer iterations counts as weak.
const MIN_STRONG_ITERATIONS: u32 = 10_000;

#[derive(Debug, Clone, Copy)]
enum Function {
    Sha1,
    Sha256,
    Sha384,
    Sha512,
}

impl Function {
    fn parse(name: &str) -> Option<Function> {
        match name {
            "sha" | "sha1" => Some(Self::Sha1),
            "sha256" => Some(Self::Sha256),
            "sha384" => Some(Self::Sha384),
            "sha512" => Some(Self::Sha512),
            _ => None,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Sha1 => "sha1",
            Self::Sha256 => "sha256",
            Self::Sha384 => "sha384",
            Self::Sha512 => "sha512",
        }
    }

    fn digest(self) -> &'static digest::Algorithm {
        match self {
            Self::Sha1 => &digest::SHA1_FOR_LEGACY_USE_ONLY,
            Self::Sha256 => &digest::SHA256,
            Self::Sha384 => &digest::SHA384,
            Self::Sha512 => &digest::SHA512,
        }
    }

    fn digest_of(self, first: &[u8], second: &[u8]) -> digest::Digest {
        let mut context = digest::Context::new(self.digest());
        context.update(first);
        context.update(second);
        context.finish()
    }

    fn pbkdf2(self) -> pbkdf2::Algorithm {
        match self {
            Self::Sha1 => pbkdf2::PBKDF2_HMAC_SHA1,
            Self::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Self::Sha384 => pbkdf2::PBKDF2_HMAC_SHA384,
            Self::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        }
    }

    const fn nanos_per_iteration(self) -> u64 {
        match self {
            Self::Sha1 | Self::Sha256 => 300,
            Self::Sha384 | Self::Sha512 => 450,
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum SaltPosition {
    Prefix,
    Suffix,
    /// The source did not say, so both are tried.
    Either,
    Disable,
}

impl SaltPosition {
    fn parse(name: &str) -> Option<SaltPosition> {
        [Self::Prefix, Self::Suffix, Self::Either, Self::Disable].into_iter().find(|own| own.name() == name)
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Prefix => "prefix",
            Self::Suffix => "suffix",
            Self::Either => "either",
            Self::Disable => "disable",
        }
    }
}

#[derive(Clone)]
enum Method {
    Salted {
        position: SaltPosition,
        salt: Vec<u8>,
    },
    /// `salts` has each possible reading of the salt, the usual one first.
    Pbkdf2 {
        iterations: NonZeroU32,
        salts: Vec<Vec<u8>>,
    },
}

/// A hash in one of the forms that docs/identity.md lists.
#[derive(Clone)]
pub struct ForeignHash {
    text: Box<str>,
    function: Function,
    method: Method,
    key: Vec<u8>,
}

impl ForeignHash {
    pub(super) fn parse(text: &str) -> Result<ForeignHash, HashProblem> {
        if text.starts_with("$sha256$") || text.starts_with("$sha512$") {
            return parse_salted(text).ok_or(HashProblem::Malformed(SALTED));
        }
        if !["PBKDF2$", "pbkdf2_sha", "$pbkdf2-"].iter().any(|prefix| text.starts_with(prefix)) {
            return Err(HashProblem::UnknownScheme);
        }
        let hash = parse_pbkdf2(text).ok_or(HashProblem::Malformed(PBKDF2))?;
        if hash.rounds() > u64::from(MAX_ITERATIONS) { Err(HashProblem::Cost(PBKDF2)) } else { Ok(hash) }
    }

    pub(super) fn verify(&self, password: &[u8]) -> bool {
        match &self.method {
            Method::Salted { position, salt } => {
                let matches = |first: &[u8], second: &[u8]| {
                    bool::from(self.function.digest_of(first, second).as_ref().ct_eq(&self.key))
                };
                match position {
                    SaltPosition::Prefix => matches(salt, password),
                    SaltPosition::Suffix => matches(password, salt),
                    SaltPosition::Either => matches(salt, password) || matches(password, salt),
                    SaltPosition::Disable => matches(password, &[]),
                }
            }
            Method::Pbkdf2 { iterations, salts } => {
                let algorithm = self.function.pbkdf2();
                let is_match = salts
                    .iter()
                    .any(|salt| pbkdf2::verify(algorithm, *iterations, salt, password, &self.key).is_ok());
                // HMAC pads its key with zeros, so trailing NUL bytes would not change the result.
                is_match && !password.ends_with(&[0])
            }
        }
    }

    /// The iterations that a wrong password takes. PBKDF2 repeats them for each block of the key.
    fn rounds(&self) -> u64 {
        match &self.method {
            Method::Salted { .. } => 1,
            Method::Pbkdf2 { iterations, salts } => {
                let blocks = self.key.len().div_ceil(self.function.digest().output_len());
                u64::from(iterations.get()) * (blocks * salts.len()) as u64
            }
        }
    }

    pub(super) fn cost_us(&self) -> u64 {
        (self.rounds() * self.function.nanos_per_iteration()).div_ceil(1000)
    }

    pub(super) fn is_weak(&self) -> bool {
        match &self.method {
            Method::Salted { .. } => true,
            Method::Pbkdf2 { iterations, .. } => iterations.get() < MIN_STRONG_ITERATIONS,
        }
    }
}

impl fmt::Display for ForeignHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn fields(text: &str) -> Option<Vec<&str>> {
    let is_usable = text.len() <= MAX_TEXT_BYTES && !text.contains(char::is_control);
    is_usable.then(|| text.split('$').collect())
}

/// Padding is optional.
fn from_base64(text: &str) -> Option<Vec<u8>> {
    STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

fn parse_salted(text: &str) -> Option<ForeignHash> {
    let ["", function, position, salt, key] = fields(text)?[..] else { return None };
    let function = Function::parse(function)?;
    let method = Method::Salted { position: SaltPosition::parse(position)?, salt: from_base64(salt)? };
    let key = HEX.decode(key.as_bytes()).ok()?;
    (key.len() == function.digest().output_len()).then(|| ForeignHash {
        text: text.into(),
        function,
        method,
        key,
    })
}

fn parse_pbkdf2(text: &str) -> Option<ForeignHash> {
    let fields = fields(text)?;
    let [head @ .., salt, key] = &fields[..] else { return None };
    let key = from_base64(key).filter(|key| KEY_BYTES.contains(&key.len()))?;
    // A setting of mosquitto-go-auth, which its hashes do not record, decides whether the salt is base64 or text.
    let mut salts = Vec::from_iter(from_base64(salt));
    let (function, iterations) = match *head {
        ["PBKDF2", function, iterations] => (function, iterations),
        ["", scheme, options] => {
            let length = format!(",l={}", key.len());
            let iterations = options.strip_suffix(&length).unwrap_or(options).strip_prefix("i=")?;
            (scheme.strip_prefix("pbkdf2-")?, iterations)
        }
        [scheme, iterations] => {
            // Django's salt is always text.
            salts.clear();
            (scheme.strip_prefix("pbkdf2_")?, iterations)
        }
        _ => return None,
    };
    salts.push(salt.as_bytes().to_vec());
    let method = Method::Pbkdf2 { iterations: iterations.parse().ok()?, salts };
    Some(ForeignHash { text: text.into(), function: Function::parse(function)?, method, key })
}

/// How EMQX computed a hash. It stores this in its configuration, and only the hash and the salt with a user.
#[derive(Debug, Clone, Copy)]
pub struct HashFormat(Format);

#[derive(Debug, Clone, Copy)]
enum Format {
    Salted(Function, SaltPosition),
    Pbkdf2(Function, NonZeroU32),
    Bcrypt,
}

impl Format {
    fn parse(text: &str) -> Option<Format> {
        match Vec::from_iter(text.split(':'))[..] {
            [function @ ("sha256" | "sha512"), position] => {
                Some(Format::Salted(Function::parse(function)?, SaltPosition::parse(position)?))
            }
            ["pbkdf2", function, iterations] => {
                Some(Format::Pbkdf2(Function::parse(function)?, iterations.parse().ok()?))
            }
            ["bcrypt"] => Some(Format::Bcrypt),
            _ => None,
        }
    }
}

impl FromStr for HashFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<HashFormat, String> {
        Format::parse(text).map(HashFormat).ok_or_else(|| {
            "unsupported hash format: expected sha256:POSITION or sha512:POSITION with prefix, suffix or disable, \
             pbkdf2:FUNCTION:ITERATIONS with sha, sha256, sha384 or sha512, or bcrypt"
                .to_owned()
        })
    }
}

impl HashFormat {
    /// The likely format of a hash. PBKDF2 cannot be told from salted SHA-2, and is never the result.
    pub fn guess(hash: &str) -> Option<HashFormat> {
        match hash.len() {
            60 if hash.starts_with("$2") => Some(HashFormat(Format::Bcrypt)),
            64 => Some(HashFormat(Format::Salted(Function::Sha256, SaltPosition::Either))),
            128 => Some(HashFormat(Format::Salted(Function::Sha512, SaltPosition::Either))),
            _ => None,
        }
    }

    /// Combines a salt with a hash, which is hexadecimal or bcrypt's text.
    pub fn convert(self, hash: &str, salt: &[u8]) -> Result<StoredHash, HashProblem> {
        let salt = STANDARD.encode(salt);
        let text = match self.0 {
            Format::Salted(function, SaltPosition::Disable) => {
                format!("${}$disable$${hash}", function.name())
            }
            Format::Salted(function, position) => {
                format!("${}${}${salt}${hash}", function.name(), position.name())
            }
            Format::Pbkdf2(function, iterations) => {
                let key = HEX.decode(hash.as_bytes()).map_err(|_| HashProblem::Malformed(PBKDF2))?;
                format!("PBKDF2${}${iterations}${salt}${}", function.name(), STANDARD.encode(key))
            }
            Format::Bcrypt if hash.starts_with("$2") => hash.to_owned(),
            Format::Bcrypt => return Err(HashProblem::Malformed("bcrypt")),
        };
        StoredHash::parse(&text)
    }
}

/// Whether two hashes have the same digest, but differ in how it is said to be computed.
pub fn differ_in_format(first: &str, second: &str) -> bool {
    let Ok(first) = ForeignHash::parse(first) else { return false };
    let Ok(second) = ForeignHash::parse(second) else { return false };
    bool::from(first.key.as_slice().ct_eq(&second.key)) && first.text != second.text
}

/// A weak hash with a random salt, for importing more passwords than Argon2id could hash in time.
pub fn quick_hash(password: &[u8]) -> Result<StoredHash, HashProblem> {
    let mut salt = [0; 16];
    rand::fill(&mut salt).map_err(|_| HashProblem::Failed)?;
    let hash = HEX.encode(Function::Sha256.digest_of(&salt, password).as_ref());
    HashFormat(Format::Salted(Function::Sha256, SaltPosition::Prefix)).convert(&hash, &salt)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn django(iterations: u64, key_bytes: usize) -> Result<StoredHash, HashProblem> {
        StoredHash::parse(&format!("pbkdf2_sha256${iterations}$salt${}", STANDARD.encode(vec![1; key_bytes])))
    }

    #[test]
    fn the_cost_of_pbkdf2_counts_every_block_of_the_key() {
        let usual = django(1_500_000, 32).expect("a hash");
        assert!(usual.check_cost().is_ok() && !usual.is_weak());
        assert!(usual.is_too_expensive(), "it must not become the decoy of other tenants");
        assert!(django(1_500_000, 33).expect("a hash").check_cost().is_err());
        assert_eq!(django(3_000_000, 128).err(), Some(HashProblem::Cost(PBKDF2)));
    }

    #[test]
    fn a_foreign_hash_with_unusable_parameters_is_refused() {
        for hash in [django(0, 32), django(1 << 32, 32), django(1, 0), django(1, 15), django(1, 129)] {
            assert_eq!(hash.err(), Some(HashProblem::Malformed(PBKDF2)));
        }
        for text in ["$sha256$", "$sha256$prefix$$", &format!("$sha512$prefix$${}", "ab".repeat(32))] {
            assert_eq!(StoredHash::parse(text).err(), Some(HashProblem::Malformed(SALTED)));
        }
        for text in ["", "plain", "md5:prefix", "sha:prefix", "sha256", "pbkdf2:md5:1", "pbkdf2:sha256:0"] {
            assert!(text.parse::<HashFormat>().is_err(), "{text}");
        }
    }
}
