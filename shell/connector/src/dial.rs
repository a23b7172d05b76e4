//! Opens connections to a target, within the destinations that its connector may reach.

use super::{Failure, Target};
use mast_base::user_file::pki::{Pem, PkiError};
use mast_config::connector::{Address, ConnectorKeys, TLS_EXCEPTIONS};
use mast_net::egress::dial;
use mast_net::listen::outbound::{self, Exceptions, HostCheck, Io};
use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig, RootCertStore};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::TcpStream;

/// Opens a TCP connection, through the proxy if there is one.
pub(super) async fn connect(target: &Target, address: &Address) -> Result<TcpStream, Failure> {
    dial::connect(&target.reach, address, target.connector.keys.use_proxy).await.map_err(Failure::new)
}

/// Loads the PEM setting `key` from its inline text or else from its file. `None` if neither is set.
fn load<T>(
    key: &str,
    (text, file): (&Option<String>, &Option<PathBuf>),
    parse: impl FnOnce(Pem) -> Result<T, PkiError>,
) -> Result<Option<T>, Failure> {
    let (pem, place) = match (text, file) {
        (Some(text), _) => (Pem::decode(text.as_bytes()), key.to_owned()),
        (None, Some(file)) => (Pem::read(file), format!("{key}_file")),
        (None, None) => return Ok(None),
    };
    pem.and_then(parse).map(Some).map_err(|error| Failure::new(format!("{place}: {error}")))
}

fn server_name(host: &str) -> Result<ServerName<'static>, Failure> {
    ServerName::try_from(host.to_owned()).map_err(|_| Failure::new("the host name is not valid for TLS"))
}

pub(super) fn tls_config(keys: &ConnectorKeys) -> Result<ClientConfig, Failure> {
    tls_config_with(keys, false)
}

/// With `adds_system_roots`, `ca` does not replace the system's CAs.
fn tls_config_with(keys: &ConnectorKeys, adds_system_roots: bool) -> Result<ClientConfig, Failure> {
    let authorities = load("ca", (&keys.ca, &keys.ca_file), Pem::certificates)?;
    let mut roots = if authorities.is_none() || adds_system_roots {
        dial::system_roots()
    } else {
        RootCertStore::empty()
    };
    let authorities = authorities.unwrap_or_default();
    roots.add_parsable_certificates(authorities.iter().cloned());
    if roots.is_empty() {
        return Err(Failure::new(
            "there is no usable CA certificate: set ca, or install the package ca-certificates",
        ));
    }
    let chain = load("cert", (&keys.cert, &keys.cert_file), Pem::certificates)?;
    let key = load("key", (&keys.key, &keys.key_file), Pem::private_key)?;
    let check = if keys.verify_host { HostCheck::Dialled } else { HostCheck::Off };
    let [pinned, common_name, v1] =
        TLS_EXCEPTIONS.map(|word| keys.tls_allow.iter().any(|allowed| allowed == word));
    let exceptions = Exceptions { authorities, pinned, common_name, v1 };
    let mut config = outbound::tls_config_with(roots, (check, exceptions), chain.zip(key))
        .map_err(|error| Failure::new(format!("TLS: {error}")))?;
    config.alpn_protocols = keys.alpn.iter().map(|protocol| protocol.clone().into_bytes()).collect();
    Ok(config)
}

/// Opens a TCP connection, with TLS if the address asks for it.
pub(super) async fn open(target: &Target, address: &Address) -> Result<Box<dyn Io>, Failure> {
    let stream = connect(target, address).await?;
    if address.tls { start_tls(target, address, stream).await } else { Ok(Box::new(stream)) }
}

/// Like [`open`], for a server that is not the target, and may therefore have a public certificate.
pub(super) async fn open_other(target: &Target, address: &Address) -> Result<Box<dyn Io>, Failure> {
    let stream = connect(target, address).await?;
    if !address.tls {
        return Ok(Box::new(stream));
    }
    Ok(Box::new(handshake(tls_config_with(&target.connector.keys, true)?, address, stream).await?))
}

pub(super) async fn start_tls(
    target: &Target,
    address: &Address,
    stream: TcpStream,
) -> Result<Box<dyn Io>, Failure> {
    Ok(Box::new(handshake(tls_config(&target.connector.keys)?, address, stream).await?))
}

pub(super) async fn handshake(
    config: ClientConfig,
    address: &Address,
    stream: TcpStream,
) -> Result<tokio_rustls::client::TlsStream<TcpStream>, Failure> {
    let stream = dial::start_tls(Arc::new(config), server_name(&address.host)?, stream).await;
    stream.map_err(|error| Failure::new(format!("TLS: {error}{}", advice(&error))))
}

fn advice(error: &std::io::Error) -> &'static str {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(cause)) => match cause {
            CertificateError::UnknownIssuer => "; set ca to the target's CA certificate",
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "; if the certificate names the host only in its CN, add common_name to tls_allow"
            }
            CertificateError::Other(other) => match other.0.downcast_ref() {
                Some(webpki::Error::CaUsedAsEndEntity) => {
                    "; for a self-signed certificate, put it in ca and add pinned to tls_allow"
                }
                Some(webpki::Error::UnsupportedCertVersion) => {
                    "; for an X.509 version 1 certificate, add v1 to tls_allow"
                }
                Some(_) | None => "",
            },
            _ => "",
        },
        Some(rustls::Error::InvalidMessage(_)) | None => "; check that this port uses TLS",
        Some(_) => "",
    }
}

/// A random suffix for the name of a client library, by which its relay on loopback recognizes it.
pub(super) fn relay_secret() -> Result<String, Failure> {
    let random = || mast_base::entropy::entropy().map_err(Failure::new);
    Ok(format!("-{:016x}{:016x}", random()?, random()?))
}
