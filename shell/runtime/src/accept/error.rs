//! Why a handshake failed.

use mast_core::codec::Violation;
use mast_net::listen::admission::Refusal;
use mast_net::listen::tls;
use std::io;

/// Why a client's certificate was refused, if that is what ended a TLS handshake.
pub(super) fn certificate_problem(error: &io::Error) -> Option<&'static str> {
    use rustls::CertificateError::{
        Expired, ExpiredContext, Revoked, UnknownIssuer, UnknownRevocationStatus,
    };
    Some(match error.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(Revoked) => "it is revoked",
        rustls::Error::InvalidCertificate(Expired | ExpiredContext { .. }) => "it has expired",
        rustls::Error::InvalidCertificate(UnknownIssuer) => "its issuer is not trusted",
        rustls::Error::InvalidCertificate(UnknownRevocationStatus) => "there is no valid CRL for it",
        rustls::Error::InvalidCertificate(_) => "it is invalid; the node's log has the cause",
        rustls::Error::NoCertificatesPresented => "the client sent none",
        _ => return None,
    })
}

/// Classifies a TLS error. Only a failure of the connection itself is routine, and not logged as a warning.
pub(super) fn classify_tls_error(error: io::Error, subject: Option<&str>) -> HandshakeError {
    match error.get_ref().and_then(|e| e.downcast_ref::<rustls::Error>()) {
        Some(why @ (rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented)) => {
            let subject = subject.map(|subject| format!("; its subject is {subject:?}")).unwrap_or_default();
            HandshakeError::Refused(format!("client certificate: {}{subject}", tls::explain(why)))
        }
        Some(why @ rustls::Error::PeerIncompatible(_)) => {
            HandshakeError::Refused(format!("TLS: {}", tls::explain(why)))
        }
        Some(rustls::Error::AlertReceived(alert)) => {
            use rustls::AlertDescription::{
                BadCertificate, CertificateExpired, CertificateUnknown, UnknownCA,
            };
            let hint = match alert {
                UnknownCA => {
                    ": give it the CA, and put any intermediate certificates into the listener's cert file"
                }
                BadCertificate | CertificateUnknown => {
                    ": it must trust the listener's CA, and connect to a name that the certificate lists"
                }
                CertificateExpired => ": renew the listener's certificate, or correct the client's clock",
                _ => "",
            };
            HandshakeError::Tls(format!("the client ended the handshake with the alert {alert:?}{hint}"))
        }
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => {
            HandshakeError::Tls("the client does not use TLS, but this listener requires it".to_owned())
        }
        Some(why) => HandshakeError::Tls(tls::explain(why)),
        None => HandshakeError::Io(error),
    }
}

/// Why a connection ended before it was admitted.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0} timed out")]
    TimedOut(&'static str),
    #[error("the peer closed the connection")]
    PeerClosed,
    #[error("{0}")]
    Refused(String),
    /// The client has given up the TLS handshake, or sent something else.
    #[error("TLS: {0}")]
    Tls(String),
    /// A connection limit was reached after the accept.
    #[error("{}", .0.reason())]
    Limit(Refusal),
    #[error("{}", .0.why)]
    Violation(Violation),
}
