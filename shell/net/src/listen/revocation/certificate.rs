//! The parts of a certificate that revocation depends on.

use rustls::CertificateError;
use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::{
    DistributionPointName, GeneralName, ParsedExtension, X509Certificate, parse_x509_certificate,
};

pub(super) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    parse_x509_certificate(der).map(|(_, certificate)| certificate).map_err(|_| CertificateError::BadEncoding)
}

/// Identifies a certificate to a CRL.
#[derive(Debug)]
pub(super) struct CertificateId {
    /// The issuer's name, in DER.
    pub issuer: Vec<u8>,
    pub serial: BigUint,
    /// The URIs of its complete, direct CRLs; `None` if it has no distribution points.
    pub distribution_points: Option<Vec<String>>,
}

impl CertificateId {
    pub fn of(certificate: &X509Certificate<'_>) -> CertificateId {
        let points =
            certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
                ParsedExtension::CRLDistributionPoints(points) => Some(points),
                _ => None,
            });
        CertificateId {
            issuer: certificate.issuer().as_raw().to_vec(),
            serial: certificate.serial.clone(),
            distribution_points: points.map(|points| {
                let complete =
                    points.iter().filter(|point| point.reasons.is_none() && point.crl_issuer.is_none());
                complete.filter_map(|point| point.distribution_point.as_ref()).flat_map(uris).collect()
            }),
        }
    }
}

pub(super) fn uris(point: &DistributionPointName<'_>) -> Vec<String> {
    let DistributionPointName::FullName(names) = point else { return Vec::new() };
    let uri = |name: &GeneralName<'_>| match name {
        GeneralName::URI(uri) => Some((*uri).to_owned()),
        _ => None,
    };
    names.iter().filter_map(uri).collect()
}

pub(super) fn subject_key_id<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a [u8]> {
    certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
        _ => None,
    })
}
