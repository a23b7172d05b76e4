//! X.509 version 1 certificates, which `openssl x509 -req` issues without extensions and webpki does not parse.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, InconsistentKeys, SignatureScheme,
};
use std::sync::Arc;
use x509_parser::prelude::{X509Certificate, X509Version, parse_x509_certificate};

pub(super) fn parse_v1(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (rest, certificate) = parse_x509_certificate(der).ok()?;
    (rest.is_empty() && certificate.version() == X509Version::V1 && certificate.extensions().is_empty())
        .then_some(certificate)
}

/// Pairs a certificate of any version with its key.
pub(super) fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, Error> {
    let Some(leaf) = chain.first().and_then(|der| parse_v1(der)) else {
        return CertifiedKey::from_der(chain, key, provider);
    };
    let key = provider.key_provider.load_private_key(key)?;
    if key.public_key().is_some_and(|public| *public != *leaf.public_key().raw) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Whether `key`, a SubjectPublicKeyInfo in DER, has signed the message.
pub(super) fn has_signed(
    key: &[u8],
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let spki = SubjectPublicKeyInfoDer::from(key);
    webpki::RawPublicKeyEntity::try_from(&spki).is_ok_and(|key| {
        algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
    })
}

pub(super) fn check_validity(leaf: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < leaf.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > leaf.validity().not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    Ok(())
}

/// Checks that a certificate is valid, and that one of `authorities` has signed it directly.
pub(super) fn verify_issued(
    leaf: &X509Certificate<'_>,
    authorities: &[CertificateDer<'_>],
    algorithms: &WebPkiSupportedAlgorithms,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let (signed, signature) = (leaf.tbs_certificate.as_ref(), &leaf.signature_value.data);
    let issued = |ca: X509Certificate<'_>| {
        ca.subject().as_raw() == leaf.issuer().as_raw()
            // Name constraints are not evaluated here, so such a CA cannot issue version 1.
            && matches!(ca.name_constraints(), Ok(None))
            && has_signed(ca.public_key().raw, algorithms.all, signed, signature)
    };
    if !authorities.iter().any(|der| parse_x509_certificate(der).is_ok_and(|(_, ca)| issued(ca))) {
        return Err(CertificateError::UnknownIssuer);
    }
    check_validity(leaf, now)
}

pub(super) fn verify_tls12_signature(
    leaf: &X509Certificate<'_>,
    message: &[u8],
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let scheme = algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    if scheme.is_some_and(|(_, algorithms)| {
        has_signed(leaf.public_key().raw, algorithms, message, signed.signature())
    }) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

pub(super) fn verify_tls13_signature(
    leaf: &X509Certificate<'_>,
    message: &[u8],
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    verify_tls13_signature_with_raw_key(message, &leaf.public_key().raw.into(), signed, algorithms)
}

/// Accepts version 1 certificates signed directly by a configured CA, and leaves other versions to `standard`.
#[derive(Debug)]
pub(super) struct V1Verifier {
    standard: Arc<dyn ClientCertVerifier>,
    authorities: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl V1Verifier {
    pub fn new(
        standard: Arc<dyn ClientCertVerifier>,
        authorities: Vec<CertificateDer<'static>>,
        provider: &CryptoProvider,
    ) -> V1Verifier {
        V1Verifier { standard, authorities, algorithms: provider.signature_verification_algorithms }
    }
}

impl ClientCertVerifier for V1Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.standard.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.standard.root_hint_subjects()
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }

    fn verify_client_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Some(leaf) = parse_v1(der) else {
            return self.standard.verify_client_cert(der, intermediates, now);
        };
        verify_issued(&leaf, &self.authorities, &self.algorithms, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(leaf) = parse_v1(der) else {
            return self.standard.verify_tls12_signature(message, der, signed);
        };
        verify_tls12_signature(&leaf, message, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(leaf) = parse_v1(der) else {
            return self.standard.verify_tls13_signature(message, der, signed);
        };
        verify_tls13_signature(&leaf, message, signed, &self.algorithms)
    }
}
