//! Certificates, revocation lists and private keys, in PEM or DER.

use super::{EncodingError, Limit, normalize};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use std::path::Path;
use zeroize::Zeroizing;

/// Why a file is unusable. The caller adds its name.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Encoding(#[from] EncodingError),
    #[error("invalid PEM: {}", describe(.0))]
    Pem(#[from] pem::Error),
    #[error("there is no {0} in it")]
    Missing(&'static str),
    #[error("line {0}: the private key is encrypted; decrypt it with `openssl pkey -in FILE -out NEW_FILE`")]
    Encrypted(usize),
    #[error(
        "not a certificate, revocation list or unencrypted key; convert PKCS#12 and encrypted keys with openssl"
    )]
    UnknownDer,
    #[error(
        "line {0} may hold a revocation list that is not in PEM; convert each list to PEM before joining them"
    )]
    StrayData(usize),
}

/// The contents of a PEM or DER file as clean PEM.
pub struct Pem(Zeroizing<String>);

impl Pem {
    pub fn read(path: impl AsRef<Path>) -> Result<Pem, PkiError> {
        Pem::decode(&Limit::TEXT.read(path)?)
    }

    pub fn decode(bytes: &[u8]) -> Result<Pem, PkiError> {
        // DER starts with a SEQUENCE.
        let text = if bytes.first() == Some(&0x30) && !bytes.windows(10).any(|window| window == b"-----BEGIN")
        {
            let label = der_label(bytes).ok_or(PkiError::UnknownDer)?;
            format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(bytes))
        } else {
            let normalized = normalize(bytes)?;
            let text = String::from_utf8_lossy(&normalized);
            // Appending to a file without a final newline joins two sections.
            let lines = text.lines().flat_map(|line| match line.find("-----BEGIN ") {
                Some(at) if line[..at].contains("-----END ") => [Some(&line[..at]), Some(&line[at..])],
                _ => [Some(line), None],
            });
            lines.flatten().flat_map(|line| [line.trim().trim_end_matches('\u{FEFF}'), "\n"]).collect()
        };
        Ok(Pem(Zeroizing::new(text)))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn certificates(self) -> Result<Vec<CertificateDer<'static>>, PkiError> {
        self.items("certificate")
    }

    /// If it has a single certificate: the intermediates among `authorities` that lead from it to a root.
    pub fn missing_intermediates(&self, authorities: &Pem) -> Vec<CertificateDer<'static>> {
        let names = |der: &CertificateDer<'_>| {
            let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
            Some([certificate.subject(), certificate.issuer()].map(|name| name.as_raw().to_vec()))
        };
        let mut chain: Vec<CertificateDer<'static>> = self.items("certificate").unwrap_or_default();
        if chain.len() != 1 {
            return Vec::new();
        }
        let mut candidates: Vec<CertificateDer<'static>> =
            authorities.items("certificate").unwrap_or_default();
        candidates.retain(|der| names(der).is_some_and(|[subject, issuer]| subject != issuer));
        while let Some([_, issuer]) = chain.last().and_then(names)
            && let Some(at) =
                candidates.iter().position(|der| names(der).is_some_and(|[subject, _]| subject == issuer))
        {
            chain.push(candidates.remove(at));
        }
        chain.split_off(1)
    }

    /// The PEM text of these certificates.
    pub fn encode(certificates: &[CertificateDer<'_>]) -> String {
        let mut text = String::new();
        for der in certificates {
            text += "-----BEGIN CERTIFICATE-----\n";
            // 48 bytes give a line of 64 characters.
            text.extend(der.chunks(48).map(|bytes| STANDARD.encode(bytes) + "\n"));
            text += "-----END CERTIFICATE-----\n";
        }
        text
    }

    /// Only the certificate sections of the text.
    pub fn certificate_sections(&self) -> String {
        let mut inside = false;
        let lines = self.0.lines().filter(|line| {
            if line.starts_with("-----") {
                let was_inside = std::mem::replace(&mut inside, *line == "-----BEGIN CERTIFICATE-----");
                return inside || was_inside && *line == "-----END CERTIFICATE-----";
            }
            inside
        });
        lines.flat_map(|line| [line, "\n"]).collect()
    }

    pub fn revocation_lists(self) -> Result<Vec<CertificateRevocationListDer<'static>>, PkiError> {
        let lists = self.items("revocation list")?;
        self.first_stray_line().map_or(Ok(lists), |line| Err(PkiError::StrayData(line)))
    }

    /// The PEM parser skips what is outside the sections that it knows. Text such as that of `openssl crl -text` is harmless,
    /// but skipping binary data or a damaged section could ignore a revocation.
    fn first_stray_line(&self) -> Option<usize> {
        let mut end_marker: Option<String> = None;
        let stray = self.0.lines().position(|line| {
            // Some editors end a file with Ctrl-Z or NUL.
            let line = line.trim_end_matches(['\0', '\x1A']);
            if end_marker.is_some() {
                return end_marker.take_if(|marker| marker == line).is_none() && line.contains("-----");
            }
            let label = line.strip_prefix("-----BEGIN ").and_then(|rest| rest.strip_suffix("-----"));
            let known =
                label.filter(|label| matches!(*label, "X509 CRL" | "CERTIFICATE") || label.ends_with("KEY"));
            end_marker = known.map(|label| format!("-----END {label}-----"));
            let is_base64 = line.len() >= 64 && STANDARD.decode(line).is_ok();
            let is_marker = line.contains("--BEGIN") || line.contains("--END");
            known.is_none()
                && (is_marker || is_base64 || line.contains(|c: char| c.is_control() && c != '\t'))
        });
        stray.map(|index| index + 1)
    }

    pub fn private_key(self) -> Result<PrivateKeyDer<'static>, PkiError> {
        let encrypted =
            |line: &str| line.starts_with("-----BEGIN ENCRYPTED") || line == "Proc-Type: 4,ENCRYPTED";
        match self.items("private key") {
            Ok(mut keys) => Ok(keys.swap_remove(0)),
            Err(error) => {
                Err(self.0.lines().position(encrypted).map_or(error, |at| PkiError::Encrypted(at + 1)))
            }
        }
    }

    fn items<T: PemObject>(&self, name: &'static str) -> Result<Vec<T>, PkiError> {
        let items = T::pem_slice_iter(self.0.as_bytes()).collect::<Result<Vec<T>, _>>()?;
        if items.is_empty() { Err(PkiError::Missing(name)) } else { Ok(items) }
    }
}

/// Reads a file that holds a setting. A certificate, key or revocation list in DER is converted to PEM.
pub fn read_as_text(path: impl AsRef<Path>, limit: Limit) -> std::io::Result<String> {
    let bytes = limit.read(path)?;
    if std::str::from_utf8(&bytes).is_err() && der_label(&bytes).is_some() {
        return Pem::decode(&bytes).map(|pem| pem.as_str().to_owned()).map_err(std::io::Error::other);
    }
    Ok(super::decode(&bytes)?)
}

fn der_label(der: &[u8]) -> Option<&'static str> {
    use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
    match PrivateKeyDer::try_from(der) {
        Ok(PrivateKeyDer::Pkcs1(_)) => Some("RSA PRIVATE KEY"),
        Ok(PrivateKeyDer::Sec1(_)) => Some("EC PRIVATE KEY"),
        Ok(_) => Some("PRIVATE KEY"),
        Err(_) if matches!(x509_parser::parse_x509_certificate(der), Ok(([], _))) => Some("CERTIFICATE"),
        Err(_) if matches!(x509_parser::parse_x509_crl(der), Ok(([], _))) => Some("X509 CRL"),
        Err(_) => SubjectPublicKeyInfo::from_der(der).ok().map(|_| "PUBLIC KEY"),
    }
}

/// Describes a PEM error. The library's own messages print labels as lists of numbers.
fn describe(error: &pem::Error) -> String {
    match error {
        pem::Error::MissingSectionEnd { .. } => {
            "a section has no END line; the file may be truncated".to_owned()
        }
        pem::Error::IllegalSectionStart { .. } => "a BEGIN line is malformed".to_owned(),
        other => other.to_string(),
    }
}
