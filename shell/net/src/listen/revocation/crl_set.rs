//! The CRLs of one file, and the choice of those that count for an issuer's key.

use super::certificate::{self, CertificateId, subject_key_id};
use super::crl::{Crl, CrlProblem};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use x509_parser::prelude::X509Certificate;

/// Issuer keys per name whose CRL signatures are remembered. Clients supply the keys of intermediate CAs.
const MAX_CACHED_KEYS: usize = 64;

/// Why a file of CRLs is refused. The caller adds its name.
#[derive(Debug, thiserror::Error)]
#[error("CRL {position} {problem}")]
pub(crate) struct CrlError {
    /// The CRL's position in the file, counted from 1.
    position: usize,
    problem: CrlProblem,
}

/// The `nextUpdate` of a CRL that no newer one replaces.
#[derive(Clone, Debug)]
pub struct CrlExpiry {
    pub issuer: String,
    /// In seconds since 1970.
    pub expires: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Good,
    Revoked,
    /// No usable CRL covers the certificate as a client's.
    Unknown,
}

/// The CRLs that one key has signed, as indices into [`CrlSet::crls`].
#[derive(Debug)]
struct Selection {
    signed: Vec<usize>,
    /// Those that no other one replaces.
    current: Vec<usize>,
    /// A newer CRL claims this key but has a bad signature, so revocations may be missing.
    damaged: bool,
}

/// The CRLs with one issuer name.
#[derive(Debug, Default)]
struct Issuer {
    crls: Vec<usize>,
    by_key: Mutex<HashMap<Vec<u8>, Arc<Selection>>>,
}

#[derive(Debug)]
pub(crate) struct CrlSet {
    crls: Vec<Crl>,
    by_name: HashMap<Vec<u8>, Issuer>,
    expiries: Vec<CrlExpiry>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl CrlSet {
    /// Fails on any CRL that is not fully understood. The CRLs of CAs outside `authorities` are verified once a client
    /// presents the CA. `now` is in seconds since 1970.
    pub fn new(
        ders: &[CertificateRevocationListDer<'_>],
        authorities: &[CertificateDer<'_>],
        algorithms: WebPkiSupportedAlgorithms,
        now: i64,
    ) -> Result<CrlSet, CrlError> {
        let mut set = CrlSet { crls: Vec::new(), by_name: HashMap::new(), expiries: Vec::new(), algorithms };
        for (index, der) in ders.iter().enumerate() {
            let crl = Crl::parse(der, now).map_err(|problem| CrlError { position: index + 1, problem })?;
            set.by_name.entry(crl.issuer().to_vec()).or_default().crls.push(index);
            set.crls.push(crl);
        }
        let authorities = Vec::from_iter(authorities.iter().filter_map(|der| certificate::parse(der).ok()));
        for index in 0..set.crls.len() {
            let is_current = set.is_current(index, &authorities);
            let is_current = is_current.map_err(|problem| CrlError { position: index + 1, problem })?;
            let crl = &set.crls[index];
            if let Some(expires) = crl.next_update().filter(|_| is_current) {
                let expires = u64::try_from(expires).unwrap_or(0);
                set.expiries.push(CrlExpiry { issuer: crl.issuer_text().to_owned(), expires });
            }
        }
        Ok(set)
    }

    /// Whether a CRL can count. Fails if it may be the newest of a CA in `authorities`, but has a bad signature.
    fn is_current(&self, index: usize, authorities: &[X509Certificate<'_>]) -> Result<bool, CrlProblem> {
        let crl = &self.crls[index];
        let is_replaced = |by: &[usize]| by.iter().any(|other| self.crls[*other].supersedes(crl));
        let mut named = Vec::new();
        for authority in authorities.iter().filter(|ca| ca.subject().as_raw() == crl.issuer()) {
            let Some(selection) = self.select(crl.issuer(), authority.public_key().raw) else { continue };
            if selection.signed.contains(&index) {
                return Ok(selection.current.contains(&index));
            }
            named.push((subject_key_id(authority), selection));
        }
        // Unless both state a key identifier, another key of the same CA looks like a damaged CRL.
        named.retain(|(key_id, _)| key_id.zip(crl.key_id()).is_none_or(|(own, claimed)| own == claimed));
        if named.is_empty() {
            let same_key = |other: &&Crl| other.issuer() == crl.issuer() && other.key_id() == crl.key_id();
            Ok(!self.crls.iter().filter(same_key).any(|other| other.supersedes(crl)))
        } else if named.iter().all(|(_, selection)| is_replaced(&selection.current)) {
            Ok(false)
        } else {
            Err(CrlProblem::Signature(crl.issuer_text().to_owned()))
        }
    }

    fn select(&self, name: &[u8], key: &[u8]) -> Option<Arc<Selection>> {
        let issuer = self.by_name.get(name)?;
        let cache = || issuer.by_key.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(selection) = cache().get(key) {
            return Some(Arc::clone(selection));
        }
        let (signed, others): (Vec<usize>, Vec<usize>) =
            issuer.crls.iter().partition(|index| self.crls[**index].is_signed_by(key, self.algorithms.all));
        let is_newest =
            |index: &usize| !signed.iter().any(|by| self.crls[*by].supersedes(&self.crls[*index]));
        let claims_key = |index: &usize| {
            let claimed = self.crls[*index].key_id();
            claimed.is_some() && signed.iter().any(|own| self.crls[*own].key_id() == claimed)
        };
        let current = signed.iter().copied().filter(is_newest).collect();
        let damaged = others.iter().any(|index| claims_key(index) && is_newest(index));
        let selection = Arc::new(Selection { signed, current, damaged });
        let mut cache = cache();
        if cache.len() >= MAX_CACHED_KEYS {
            cache.clear();
        }
        cache.insert(key.to_vec(), Arc::clone(&selection));
        Some(selection)
    }

    /// `issuer_key` is the SubjectPublicKeyInfo of the CA that has signed the certificate.
    pub(super) fn status(&self, certificate: &CertificateId, issuer_key: &[u8]) -> Status {
        let Some(selection) = self.select(&certificate.issuer, issuer_key) else { return Status::Unknown };
        let mut current = selection.current.iter().map(|index| &self.crls[*index]);
        if current.clone().any(|crl| crl.lists(certificate)) {
            Status::Revoked
        } else if !selection.damaged && current.any(|crl| crl.covers_client(certificate)) {
            Status::Good
        } else {
            Status::Unknown
        }
    }

    /// A quick check that verifies no signatures. If it returns false, the certificate is not revoked.
    pub(super) fn may_revoke(&self, certificate: &CertificateId) -> bool {
        let issuer = self.by_name.get(&certificate.issuer);
        issuer.is_some_and(|issuer| issuer.crls.iter().any(|index| self.crls[*index].lists(certificate)))
    }

    /// The issuer of the first CRL that none of `keys` has signed.
    pub fn first_not_signed_by<'a>(&self, keys: impl Iterator<Item = &'a [u8]> + Clone) -> Option<&str> {
        let is_signed = |crl: &&Crl| keys.clone().any(|key| crl.is_signed_by(key, self.algorithms.all));
        self.crls.iter().find(|crl| !is_signed(crl)).map(Crl::issuer_text)
    }

    pub fn expiries(&self) -> &[CrlExpiry] {
        &self.expiries
    }
}
