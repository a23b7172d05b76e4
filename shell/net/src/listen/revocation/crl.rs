//! One certificate revocation list, of version 1 or 2 (RFC 5280, section 5).

use super::certificate::{CertificateId, uris};
use crate::listen::x509_v1::has_signed;
use rustls::pki_types::SignatureVerificationAlgorithm;
use std::cmp::Ordering;
use std::collections::HashSet;
use x509_parser::asn1_rs::{Any, FromDer};
use x509_parser::num_bigint::BigUint;
use x509_parser::oid_registry::{
    OID_X509_EXT_DELTA_CRL_INDICATOR, OID_X509_EXT_ISSUER, OID_X509_EXT_ISSUER_DISTRIBUTION_POINT,
};
use x509_parser::prelude::{IssuingDistributionPoint, ParsedExtension, X509Extension, parse_x509_crl};

/// Why a CRL is unusable.
#[derive(Debug, thiserror::Error)]
pub(super) enum CrlProblem {
    #[error("is malformed")]
    Malformed,
    #[error("is a delta CRL, which is not supported; use the CA's complete CRL")]
    Delta,
    #[error("is an indirect CRL, which is not supported; use a CRL signed by the issuing CA")]
    Indirect,
    #[error("covers only some revocation reasons or only attribute certificates; use the CA's complete CRL")]
    Partial,
    #[error("has the unsupported critical extension {0}")]
    CriticalExtension(String),
    #[error(
        "names the issuer {0}, but no CA of that name in client_ca has signed it with a supported algorithm; replace \
         or remove it, or add its CA"
    )]
    Signature(String),
}

/// The certificates that a CRL reports on. The default is all of its issuer's.
#[derive(Debug, Default, PartialEq, Eq)]
struct Scope {
    only_clients: bool,
    only_authorities: bool,
    distribution_point: Option<Vec<String>>,
}

impl Scope {
    fn parse(der: &[u8], parsed: &IssuingDistributionPoint<'_>) -> Result<Scope, CrlProblem> {
        let mut scope = Scope::default();
        // x509-parser skips the fields that it cannot read, which would widen the scope.
        let mut fields = Any::from_der(der).map_err(|_| CrlProblem::Malformed)?.1.data;
        while !fields.is_empty() {
            let (rest, field) = Any::from_der(fields).map_err(|_| CrlProblem::Malformed)?;
            match (field.tag().0, field.data) {
                (0, _) => {
                    let point = parsed.distribution_point.as_ref().ok_or(CrlProblem::Malformed)?;
                    scope.distribution_point = Some(uris(point));
                }
                (1 | 2 | 4 | 5, [0]) => {}
                (1, _) => scope.only_clients = true,
                (2, _) => scope.only_authorities = true,
                (3 | 5, _) => return Err(CrlProblem::Partial),
                (4, _) => return Err(CrlProblem::Indirect),
                _ => return Err(CrlProblem::Malformed),
            }
            fields = rest;
        }
        Ok(scope)
    }
}

/// A parsed CRL whose signature has not been verified.
#[derive(Debug)]
pub(super) struct Crl {
    issuer: Vec<u8>,
    issuer_text: String,
    key_id: Option<Vec<u8>>,
    number: Option<BigUint>,
    this_update: i64,
    next_update: Option<i64>,
    /// `this_update` was in the future when the CRL was loaded.
    postdated: bool,
    scope: Scope,
    serials: HashSet<BigUint>,
    signed: Vec<u8>,
    signature: Vec<u8>,
}

impl Crl {
    /// `now` is in seconds since 1970.
    pub fn parse(der: &[u8], now: i64) -> Result<Crl, CrlProblem> {
        let Ok(([], list)) = parse_x509_crl(der) else { return Err(CrlProblem::Malformed) };
        let body = &list.tbs_cert_list;
        if list.version().is_some_and(|version| version.0 > 1) || body.extensions_map().is_err() {
            return Err(CrlProblem::Malformed);
        }
        let (mut key_id, mut scope) = (None, Scope::default());
        for extension in list.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(id) => {
                    key_id = id.key_identifier.as_ref().map(|id| id.0.to_vec());
                }
                ParsedExtension::IssuingDistributionPoint(point) => {
                    scope = Scope::parse(extension.value, point)?
                }
                ParsedExtension::CRLNumber(_) => {}
                _ => check_ignorable(extension)?,
            }
        }
        for extension in list.iter_revoked_certificates().flat_map(|entry| entry.extensions()) {
            match extension.parsed_extension() {
                ParsedExtension::ReasonCode(_) | ParsedExtension::InvalidityDate(_) => {}
                _ => check_ignorable(extension)?,
            }
        }
        Ok(Crl {
            issuer: list.issuer().as_raw().to_vec(),
            issuer_text: list.issuer().to_string(),
            key_id,
            number: list.crl_number().cloned(),
            this_update: list.last_update().timestamp(),
            next_update: list.next_update().map(|time| time.timestamp()),
            postdated: list.last_update().timestamp() > now,
            scope,
            serials: list.iter_revoked_certificates().map(|entry| entry.serial().clone()).collect(),
            signed: body.as_ref().to_vec(),
            signature: list.signature_value.data.to_vec(),
        })
    }

    /// The issuer's name, in DER.
    pub fn issuer(&self) -> &[u8] {
        &self.issuer
    }

    pub fn issuer_text(&self) -> &str {
        &self.issuer_text
    }

    /// The authority key identifier. It is only a claim until the signature is verified.
    pub fn key_id(&self) -> Option<&[u8]> {
        self.key_id.as_deref()
    }

    /// In seconds since 1970.
    pub fn next_update(&self) -> Option<i64> {
        self.next_update
    }

    pub fn is_signed_by(&self, key: &[u8], algorithms: &[&dyn SignatureVerificationAlgorithm]) -> bool {
        has_signed(key, algorithms, &self.signed, &self.signature)
    }

    pub fn lists(&self, certificate: &CertificateId) -> bool {
        self.serials.contains(&certificate.serial)
    }

    /// Whether this client certificate would be listed if it were revoked.
    pub fn covers_client(&self, certificate: &CertificateId) -> bool {
        !self.scope.only_authorities
            && match (&self.scope.distribution_point, &certificate.distribution_points) {
                (Some(own), Some(named)) => named.iter().any(|uri| own.contains(uri)),
                (None, _) | (_, None) => true,
            }
    }

    /// Whether this CRL replaces `other`, given that one key has signed both. If their numbers and dates tie or contradict
    /// each other, neither replaces the other, so both revoke.
    pub fn supersedes(&self, other: &Crl) -> bool {
        let by_date = self.this_update.cmp(&other.this_update);
        let numbers = self.number.as_ref().zip(other.number.as_ref());
        let by_number = numbers.map_or(Ordering::Equal, |(own, other)| own.cmp(other));
        let newer = by_date.is_ge() && by_number.is_ge() && by_date.then(by_number).is_gt();
        newer && !self.postdated && (self.scope == other.scope || self.scope == Scope::default())
    }
}

/// Some extensions change the meaning of a CRL even if their issuer has not marked them critical.
fn check_ignorable(extension: &X509Extension<'_>) -> Result<(), CrlProblem> {
    if extension.oid == OID_X509_EXT_DELTA_CRL_INDICATOR {
        Err(CrlProblem::Delta)
    } else if extension.oid == OID_X509_EXT_ISSUER {
        Err(CrlProblem::Indirect)
    } else if extension.oid == OID_X509_EXT_ISSUER_DISTRIBUTION_POINT {
        Err(CrlProblem::Malformed)
    } else if extension.critical {
        Err(CrlProblem::CriticalExtension(extension.oid.to_id_string()))
    } else {
        Ok(())
    }
}
