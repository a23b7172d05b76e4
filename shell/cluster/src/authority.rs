//! Derives a cluster's CA from its token, and issues a node's certificate with it. It does no I/O.
//!
//! Ed25519 signatures are deterministic, and the node's key is derived too. So the files depend only on the arguments, and a node
//! checks its files by issuing them again.

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac::{HMAC_SHA256, Key, sign};
use mast_config::cluster_token::Token;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, Error,
    ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose,
};
use time::OffsetDateTime;

const DAY_SECS: u64 = 86_400;
const LIFETIME_SECS: u64 = 90 * DAY_SECS;
const RENEWAL_AGE_SECS: u64 = 30 * DAY_SECS;
/// A certificate is valid for this long before it was issued, so that a node with a slow clock accepts it.
const BACKDATING_SECS: u64 = 30 * DAY_SECS;
/// A smaller step back of the clock does not renew the certificate.
const MAX_STEP_BACK_SECS: u64 = 3600;

/// Starts the first line of a node's file. PEM readers skip it.
const ISSUED_AT: &str = "Issued by mast at ";
/// What precedes an Ed25519 seed in PKCS #8 (RFC 8410, section 7).
const PKCS8_HEADER: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];

/// The node that a certificate is for.
pub(crate) struct Subject {
    pub name: String,
    /// The host names and IP addresses at which other nodes may dial it.
    pub hosts: Vec<String>,
}

/// The contents of a node's PEM files.
pub(crate) struct Issued {
    /// The certificate and its key. They share a file, so that they are replaced together.
    pub node: String,
    /// One CA for each of the token's secrets.
    pub authorities: String,
}

fn derive_key(secret: &str, purpose: &str) -> Result<KeyPair, Error> {
    let seed = sign(&Key::new(HMAC_SHA256, secret.as_bytes()), purpose.as_bytes());
    KeyPair::try_from([&PKCS8_HEADER, seed.as_ref()].concat())
}

fn common_name(name: String) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}

fn time_of(secs: u64) -> Result<OffsetDateTime, Error> {
    i64::try_from(secs)
        .ok()
        .and_then(|secs| OffsetDateTime::from_unix_timestamp(secs).ok())
        .ok_or(Error::Time)
}

/// All versions of mast must derive the same key and name. The CA is valid for as long as the secret is in use.
fn authority(secret: &str) -> Result<CertifiedIssuer<'static, KeyPair>, Error> {
    let key = derive_key(secret, "mast cluster certificate authority")?;
    let hash = digest(&SHA256, key.public_key_raw());
    let id = String::from_iter(hash.as_ref()[..8].iter().map(|byte| format!("{byte:02x}")));
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(format!("mast cluster CA {id}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.not_before = OffsetDateTime::UNIX_EPOCH;
    params.not_after = rcgen::date_time_ymd(9999, 12, 31);
    CertifiedIssuer::self_signed(params, key)
}

/// Times are seconds since 1970.
pub(crate) fn issue(token: &Token, subject: &Subject, issued_at: u64) -> Result<Issued, Error> {
    let (secret, second) = token.secrets();
    let signer = authority(secret)?;
    let key = derive_key(secret, &format!("mast cluster node key {issued_at} {}", subject.name))?;
    let mut params = CertificateParams::new(subject.hosts.clone())?;
    params.distinguished_name = common_name(format!("mast node {}", subject.name));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.not_before = time_of(issued_at.saturating_sub(BACKDATING_SECS))?;
    params.not_after = time_of(issued_at.saturating_add(LIFETIME_SECS))?;
    let certificate = params.signed_by(&key, &signer)?;
    let mut authorities = signer.pem();
    if let Some(second) = second {
        authorities += &authority(second)?.pem();
    }
    let node = format!("{ISSUED_AT}{issued_at}\n{}{}", certificate.pem(), key.serialize_pem());
    Ok(Issued { node, authorities })
}

/// When the contents of a node's file were issued.
pub(crate) fn issued_at(node: &str) -> Option<u64> {
    node.lines().next()?.strip_prefix(ISSUED_AT)?.parse().ok()
}

/// Whether a certificate is old enough to be renewed, or the clock has stepped back since it was issued.
pub(crate) fn is_due(issued_at: u64, now: u64) -> bool {
    now.saturating_sub(issued_at) >= RENEWAL_AGE_SECS || issued_at.saturating_sub(now) > MAX_STEP_BACK_SECS
}
