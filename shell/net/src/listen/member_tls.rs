//! The TLS files of a cluster member. A core node's nats-server reads them itself.

use super::outbound::{Exceptions, HostCheck, tls_config_with};
use super::tls::TlsError;
use super::x509_v1;
use mast_base::user_file::pki::Pem;
use mast_base::validity::Validity;
use mast_config::Cluster;
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, InconsistentKeys, RootCertStore};
use std::path::{Path, PathBuf};
use x509_parser::prelude::X509Certificate;

/// `cluster.tls_cert`, `tls_key` and `tls_ca`.
#[derive(Clone, Debug)]
pub struct MemberTls {
    cert: PathBuf,
    key: PathBuf,
    ca: PathBuf,
}

/// The validity of the certificates in one file.
#[derive(Clone, Copy, Debug)]
pub struct FileValidity {
    /// The configuration key that names the file.
    pub setting: &'static str,
    pub validity: Validity,
}

/// Differs once a file has been written or replaced.
#[derive(Debug, PartialEq, Eq)]
pub struct Revision([super::rotation::Stamp; 3]);

fn unusable(path: &Path, problem: impl std::fmt::Display) -> TlsError {
    TlsError::File { path: path.to_owned(), problem: problem.to_string() }
}

fn read(path: &Path) -> Result<Pem, TlsError> {
    // A pipe would block nats-server.
    if path.metadata().is_ok_and(|file| !file.is_file()) {
        return Err(unusable(path, "not a regular file"));
    }
    Pem::read(path).map_err(|error| unusable(path, error))
}

fn parse<'a>(certificates: &'a [CertificateDer<'static>]) -> Vec<X509Certificate<'a>> {
    certificates.iter().filter_map(|der| Some(x509_parser::parse_x509_certificate(der).ok()?.1)).collect()
}

impl MemberTls {
    /// `None` unless this node uses TLS with other members.
    pub fn of(cluster: &Cluster) -> Option<MemberTls> {
        if cluster.role == mast_config::Role::AllInOne || cluster.nats.is_some() {
            return None;
        }
        Some(MemberTls {
            cert: cluster.tls_cert.clone()?,
            key: cluster.tls_key.clone()?,
            ca: cluster.tls_ca.clone()?,
        })
    }

    pub fn revision(&self) -> Revision {
        Revision([&self.cert, &self.key, &self.ca].map(|path| super::rotation::stamp(path)))
    }

    /// The settings for dialling a core node. One that is dialled by an IP address may have the certificate of any of `cores`.
    pub fn client_config(&self, cores: Vec<ServerName<'static>>) -> Result<ClientConfig, TlsError> {
        let chain = read(&self.cert)?.certificates().map_err(|error| unusable(&self.cert, error))?;
        let key = read(&self.key)?.private_key().map_err(|error| unusable(&self.key, error))?;
        let authorities = read(&self.ca)?.certificates().map_err(|error| unusable(&self.ca, error))?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities.iter().cloned());
        if roots.is_empty() {
            return Err(unusable(&self.ca, "no certificate can be parsed"));
        }
        // Like nats-server, it accepts a self-signed certificate that the CA file lists.
        let checks =
            (HostCheck::DialledOr(cores), Exceptions { authorities, pinned: true, ..Exceptions::default() });
        let mut config = tls_config_with(roots, checks, Some((chain, key))).map_err(|error| {
            TlsError::Pair { cert: self.cert.clone(), key: self.key.clone(), problem: error.to_string() }
        })?;
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    /// Checks the files, and returns the validity of this member's chain and of the CA that signed it. Other CAs do not
    /// count, so a retired one can stay in the file.
    pub fn inspect(&self) -> Result<Vec<FileValidity>, TlsError> {
        let chain = read(&self.cert)?.certificates().map_err(|error| unusable(&self.cert, error))?;
        let key = read(&self.key)?.private_key().map_err(|error| unusable(&self.key, error))?;
        let authorities = read(&self.ca)?.certificates().map_err(|error| unusable(&self.ca, error))?;
        let paired =
            x509_v1::certified_key(chain.clone(), key, &rustls::crypto::aws_lc_rs::default_provider());
        // nats-server judges everything else, because it supports more kinds of keys than rustls.
        if matches!(paired, Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch))) {
            return Err(TlsError::Pair {
                cert: self.cert.clone(),
                key: self.key.clone(),
                problem: "the key does not belong to the certificate".to_owned(),
            });
        }
        let chain = parse(&chain);
        let own = chain.iter().map(Validity::of).min_by_key(|validity| validity.expires());
        let own = own.ok_or_else(|| unusable(&self.cert, "the certificate cannot be parsed"))?;
        let signer = parse(&authorities)
            .iter()
            .filter(|ca| {
                chain.iter().any(|certificate| certificate.issuer().as_raw() == ca.subject().as_raw())
            })
            .map(Validity::of)
            .max_by_key(|validity| validity.expires());
        let mut found = vec![FileValidity { setting: "cluster.tls_cert", validity: own }];
        found.extend(signer.map(|validity| FileValidity { setting: "cluster.tls_ca", validity }));
        Ok(found)
    }
}
