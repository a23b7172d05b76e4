//! Verifies a server's certificate, with the exceptions that OpenSSL clients such as Mosquitto make by default.

use super::x509_v1;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use std::sync::Arc;
use x509_parser::prelude::{GeneralName, X509Certificate, parse_x509_certificate};

/// The name that a server's certificate must have. Its chain is always verified.
#[derive(Debug)]
pub enum HostCheck {
    /// The host that the client connects to.
    Dialled,
    /// That host or, if it is an IP address, one of these.
    DialledOr(Vec<ServerName<'static>>),
    Off,
}

/// Certificates that are accepted although the Web PKI rules reject them.
#[derive(Debug, Default)]
pub struct Exceptions {
    /// The CA certificates that `pinned` and `v1` refer to.
    pub authorities: Vec<CertificateDer<'static>>,
    /// One of `authorities` itself.
    pub pinned: bool,
    /// One without a Subject Alternative Name, whose Common Name is the host.
    pub common_name: bool,
    /// One of X.509 version 1 that one of `authorities` has signed.
    pub v1: bool,
}

#[derive(Debug)]
pub(super) struct Verifier {
    pub chain: Arc<WebPkiServerVerifier>,
    pub check: HostCheck,
    pub exceptions: Exceptions,
    pub algorithms: WebPkiSupportedAlgorithms,
}

fn is_name_error(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
        )
    )
}

/// Whether the Common Name is the host. It counts only if no Subject Alternative Name names one (RFC 6125, 6.4.4).
fn has_common_name(leaf: &X509Certificate<'_>, host: &str) -> bool {
    let is_host =
        |name: &GeneralName<'_>| matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_));
    let matches = |name: &str| match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) if host.parse::<std::net::IpAddr>().is_err() => {
            domain.eq_ignore_ascii_case(rest)
        }
        _ => name.eq_ignore_ascii_case(host),
    };
    leaf.subject_alternative_name()
        .is_ok_and(|names| names.is_none_or(|names| !names.value.general_names.iter().any(is_host)))
        && leaf.subject().iter_common_name().next().and_then(|name| name.as_str().ok()).is_some_and(matches)
}

impl Verifier {
    /// Verifies a chain that webpki has rejected with `error`.
    fn check_chain(
        &self,
        der: &CertificateDer<'_>,
        leaf: &X509Certificate<'_>,
        now: UnixTime,
        error: Error,
    ) -> Result<(), Error> {
        let Exceptions { authorities, pinned, v1, .. } = &self.exceptions;
        let is_v1 = x509_v1::parse_v1(der).is_some();
        if is_name_error(&error) {
            Ok(())
        } else if *pinned && authorities.iter().any(|authority| authority == der) {
            Ok(x509_v1::check_validity(leaf, now)?)
        } else if *v1 && is_v1 {
            Ok(x509_v1::verify_issued(leaf, authorities, &self.algorithms, now)?)
        } else {
            Err(error)
        }
    }

    fn check_name(
        &self,
        der: &CertificateDer<'_>,
        leaf: &X509Certificate<'_>,
        dialled: &ServerName<'_>,
    ) -> Result<(), Error> {
        if matches!(self.check, HostCheck::Off)
            || self.exceptions.common_name && has_common_name(leaf, &dialled.to_str())
        {
            return Ok(());
        }
        let parsed = ParsedCertificate::try_from(der).map_err(|_| CertificateError::NotValidForName)?;
        if let (HostCheck::DialledOr(others), ServerName::IpAddress(_)) = (&self.check, dialled)
            && others.iter().any(|name| rustls::client::verify_server_name(&parsed, name).is_ok())
        {
            return Ok(());
        }
        rustls::client::verify_server_name(&parsed, dialled)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        dialled: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Err(error) = self.chain.verify_server_cert(der, intermediates, dialled, ocsp_response, now)
        else {
            return Ok(ServerCertVerified::assertion());
        };
        let Ok((_, leaf)) = parse_x509_certificate(der) else { return Err(error) };
        self.check_chain(der, &leaf, now, error)?;
        self.check_name(der, &leaf, dialled).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match x509_v1::parse_v1(der) {
            Some(leaf) => x509_v1::verify_tls12_signature(&leaf, message, signed, &self.algorithms),
            None => self.chain.verify_tls12_signature(message, der, signed),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match x509_v1::parse_v1(der) {
            Some(leaf) => x509_v1::verify_tls13_signature(&leaf, message, signed, &self.algorithms),
            None => self.chain.verify_tls13_signature(message, der, signed),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}
