//! Checks each certificate on a client's certification path against the CRLs of its issuer.

use super::certificate::{self, CertificateId};
use super::crl_set::{CrlSet, Status};
use crate::listen::x509_v1::has_signed;
use aws_lc_rs::digest::{SHA256, digest};
use mast_config::certificate_rule::Fingerprint;
use rustls::CertificateError;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use std::cell::Cell;
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::prelude::{X509Certificate, X509Version};

#[derive(Debug)]
struct Authority {
    name: Vec<u8>,
    key: Vec<u8>,
    fingerprint: Fingerprint,
    /// Set if another CA in `client_ca` has issued this one and can revoke it, with the index of that CA.
    issued_by: Option<(CertificateId, usize)>,
}

/// The CAs of `client_ca`.
#[derive(Debug)]
pub(crate) struct Authorities {
    anchors: Vec<TrustAnchor<'static>>,
    /// In the order of `anchors`.
    all: Vec<Authority>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Authorities {
    /// `anchors` were made from `certificates`, in the same order.
    pub fn new(
        anchors: Vec<TrustAnchor<'static>>,
        certificates: &[CertificateDer<'_>],
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Authorities {
        let parsed = Vec::from_iter(certificates.iter().map(|der| certificate::parse(der).ok()));
        let all = anchors.iter().zip(&parsed).zip(certificates).map(|((anchor, own), der)| Authority {
            fingerprint: digest(&SHA256, der).as_ref().try_into().unwrap_or_default(),
            name: own.as_ref().map(|own| own.subject().as_raw().to_vec()).unwrap_or_default(),
            key: webpki::spki_for_anchor(anchor).to_vec(),
            issued_by: None,
        });
        let all = all.collect();
        let mut authorities = Authorities { anchors, all, algorithms };
        for (index, own) in parsed.iter().enumerate() {
            let Some(own) = own else { continue };
            let issuer =
                authorities.issuers(own).find(|issuer| authorities.all[*issuer].key != own.public_key().raw);
            authorities.all[index].issued_by = issuer.map(|issuer| (CertificateId::of(own), issuer));
        }
        authorities
    }

    /// The SubjectPublicKeyInfo of each CA.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.all.iter().map(|authority| &*authority.key)
    }

    /// The fingerprints of the nearest CA above a chain that was valid at `time`. A CA that was renewed with the same key
    /// has several.
    pub(super) fn fingerprints(
        &self,
        chain: &[CertificateDer<'_>],
        time: UnixTime,
    ) -> Option<Vec<Fingerprint>> {
        let (der, intermediates) = chain.split_first()?;
        let client = certificate::parse(der).ok()?;
        let anchor = if client.version() == X509Version::V1 {
            self.issuers(&client).next()?
        } else {
            let (end, usage) = (EndEntityCert::try_from(der).ok()?, KeyUsage::client_auth());
            let path = end
                .verify_for_usage(self.algorithms.all, &self.anchors, intermediates, time, usage, None, None)
                .ok()?;
            self.anchors.iter().position(|anchor| std::ptr::eq(anchor, path.anchor()))?
        };
        let same_key = self.all.iter().filter(|authority| authority.key == self.all[anchor].key);
        Some(same_key.map(|authority| authority.fingerprint).collect())
    }

    /// Whether these CAs would have accepted a chain that `former` accepted at `time`.
    pub(super) fn still_trust(
        &self,
        former: &Authorities,
        chain: &[CertificateDer<'_>],
        time: UnixTime,
    ) -> bool {
        let is_kept = |old: &Authority| self.all.iter().any(|new| new.fingerprint == old.fingerprint);
        std::ptr::eq(self, former)
            || former.all.iter().all(is_kept)
            || self.fingerprints(chain, time).is_some()
    }

    /// The CAs that have signed a certificate directly.
    fn issuers(&self, certificate: &X509Certificate<'_>) -> impl Iterator<Item = usize> {
        let (signed, signature) = (certificate.tbs_certificate.as_ref(), &certificate.signature_value.data);
        (0..self.all.len()).filter(move |index| {
            let Authority { name, key, .. } = &self.all[*index];
            name == certificate.issuer().as_raw() && has_signed(key, self.algorithms.all, signed, signature)
        })
    }

    /// Whether a CA, or one above it in `client_ca`, is revoked.
    fn is_revoked(&self, index: usize, crls: &CrlSet) -> bool {
        let issued_by = |index: usize| self.all[index].issued_by.as_ref();
        // CAs that have signed each other form a cycle.
        std::iter::successors(issued_by(index), |(_, issuer)| issued_by(*issuer))
            .take(self.all.len())
            .any(|(id, issuer)| crls.status(id, &self.all[*issuer].key) == Status::Revoked)
    }

    /// `chain` starts with the client's certificate, which needs a CRL. The others are checked only if they have one,
    /// because few deployments publish a CRL for their root.
    fn path_status(&self, chain: &[&X509Certificate<'_>], anchor: usize, crls: &CrlSet) -> Status {
        let keys = chain.iter().skip(1).map(|issuer| issuer.public_key().raw).chain([&*self.all[anchor].key]);
        let all = Vec::from_iter(
            chain.iter().zip(keys).map(|(own, key)| crls.status(&CertificateId::of(own), key)),
        );
        let may_sign_crls = |issuer: &&X509Certificate<'_>| {
            issuer.key_usage().is_ok_and(|usage| usage.is_none_or(|u| u.value.crl_sign()))
        };
        if all.contains(&Status::Revoked) || self.is_revoked(anchor, crls) {
            Status::Revoked
        } else if all.first() == Some(&Status::Good) && chain.get(1).is_none_or(may_sign_crls) {
            Status::Good
        } else {
            Status::Unknown
        }
    }

    /// The status of a chain that was valid at `time`, revocation aside. One good certification path is enough.
    fn status(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        time: UnixTime,
        crls: &CrlSet,
    ) -> Result<Status, CertificateError> {
        let client = certificate::parse(der)?;
        let rejection = Cell::new(Status::Unknown);
        let is_good = |chain: &[&X509Certificate<'_>], anchor: usize| {
            let status = self.path_status(chain, anchor, crls);
            if status == Status::Revoked {
                rejection.set(status);
            }
            status == Status::Good
        };
        let good = if client.version() == X509Version::V1 {
            self.issuers(&client).any(|anchor| is_good(&[&client], anchor))
        } else {
            let check = |path: &VerifiedPath<'_>| {
                let ders = Vec::from_iter(path.intermediate_certificates().map(webpki::Cert::der));
                let above: Result<Vec<_>, _> = ders.iter().map(|der| certificate::parse(der)).collect();
                let above = above.map_err(|_| webpki::Error::BadDer)?;
                let chain = Vec::from_iter(std::iter::once(&client).chain(&above));
                match self.anchors.iter().position(|anchor| std::ptr::eq(anchor, path.anchor())) {
                    Some(anchor) if is_good(&chain, anchor) => Ok(()),
                    Some(_) | None => Err(webpki::Error::UnknownRevocationStatus),
                }
            };
            let end = EndEntityCert::try_from(der).map_err(|_| CertificateError::BadEncoding)?;
            let (algorithms, usage) = (self.algorithms.all, KeyUsage::client_auth());
            end.verify_for_usage(algorithms, &self.anchors, intermediates, time, usage, None, Some(&check))
                .is_ok()
        };
        Ok(if good { Status::Good } else { rejection.get() })
    }

    /// Whether `crls` revoke a chain that these CAs accepted at `time`.
    pub(super) fn has_revoked(&self, chain: &[CertificateDer<'_>], time: UnixTime, crls: &CrlSet) -> bool {
        let Some((client, intermediates)) = chain.split_first() else { return false };
        let mut presented = chain.iter().filter_map(|der| certificate::parse(der).ok());
        let mut configured = self.all.iter().filter_map(|authority| authority.issued_by.as_ref());
        let suspect = presented.any(|certificate| crls.may_revoke(&CertificateId::of(&certificate)))
            || configured.any(|(id, _)| crls.may_revoke(id));
        suspect && matches!(self.status(client, intermediates, time, crls), Ok(Status::Revoked))
    }

    /// Refuses a chain that `crls` revoke, or whose status is unknown.
    pub fn check_revocation(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        crls: &CrlSet,
    ) -> Result<(), CertificateError> {
        match self.status(der, intermediates, now, crls)? {
            Status::Good => Ok(()),
            Status::Revoked => Err(CertificateError::Revoked),
            Status::Unknown => Err(CertificateError::UnknownRevocationStatus),
        }
    }
}
