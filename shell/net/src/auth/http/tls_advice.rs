//! Says how to fix a server certificate that an HTTPS request has refused.

use rustls::CertificateError;
use std::error::Error;

/// The text to append to the message of `error`. It is empty unless a certificate was the cause.
pub(in crate::auth) fn for_error(error: &(dyn Error + 'static)) -> &'static str {
    match certificate_error(error) {
        Some(CertificateError::UnknownIssuer) => {
            "; put the certificate of the server's CA into the CA setting (ca, ca_file or jwks_ca_file)"
        }
        Some(CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }) => {
            "; the server's certificate must list the URL's host in subjectAltName"
        }
        Some(CertificateError::Other(other)) => match other.0.downcast_ref() {
            Some(webpki::Error::CaUsedAsEndEntity) => {
                "; the server uses a CA certificate as its own: create it again with basicConstraints=CA:FALSE"
            }
            Some(webpki::Error::UnsupportedCertVersion) => {
                "; the server needs an X.509 version 3 certificate, with subjectAltName"
            }
            Some(_) | None => "",
        },
        Some(_) | None => "",
    }
}

fn certificate_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a CertificateError> {
    if let Some(rustls::Error::InvalidCertificate(cause)) = error.downcast_ref() {
        return Some(cause);
    }
    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref::<std::io::Error>() {
        Some(wrapper) => certificate_error(wrapper.get_ref()?),
        None => certificate_error(error.source()?),
    }
}
