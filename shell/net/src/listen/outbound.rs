//! The client side of TLS and of the WebSocket upgrade, for connectors and the command line clients.

pub use super::server_verifier::{Exceptions, HostCheck};

use super::server_verifier::Verifier;
use super::ws::accept_value;
use base64::{Engine, engine::general_purpose::STANDARD};
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, Error as RustlsError, RootCertStore};
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const MAX_RESPONSE_BYTES: usize = 16_384;

/// Any byte stream.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

/// Why a WebSocket upgrade failed.
#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Http(#[from] httparse::Error),
    #[error("refused with {status}")]
    Refused { status: u16, body: String },
    #[error("the response does not match the request")]
    Mismatch,
    #[error("the response headers exceed the limit of {MAX_RESPONSE_BYTES} bytes")]
    TooLong,
    #[error("the connection was closed")]
    Closed,
}

/// Performs the WebSocket upgrade, and returns the bytes that followed the response.
pub async fn upgrade(
    io: &mut Box<dyn Io>,
    host: &str,
    path: &str,
    subprotocol: &str,
) -> Result<Vec<u8>, UpgradeError> {
    let mut nonce = [0; 16];
    aws_lc_rs::rand::fill(&mut nonce).map_err(|_| io::Error::other("failed to get random bytes"))?;
    let key = STANDARD.encode(nonce);
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Key: {key}\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: {subprotocol}\r\n\r\n"
    );
    io.write_all(request.as_bytes()).await?;
    io.flush().await?;
    let mut received = Vec::new();
    loop {
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut response = httparse::Response::new(&mut headers);
        match response.parse(&received)? {
            httparse::Status::Complete(length) if response.code != Some(101) => {
                let body = String::from_utf8_lossy(&received[length..]).trim().to_owned();
                return Err(UpgradeError::Refused { status: response.code.unwrap_or(0), body });
            }
            httparse::Status::Complete(length) => {
                let accepted = accept_value(&key);
                let matches = response.headers.iter().any(|header| {
                    header.name.eq_ignore_ascii_case("sec-websocket-accept")
                        && header.value == accepted.as_bytes()
                });
                return if matches { Ok(received.split_off(length)) } else { Err(UpgradeError::Mismatch) };
            }
            httparse::Status::Partial if received.len() > MAX_RESPONSE_BYTES => {
                return Err(UpgradeError::TooLong);
            }
            httparse::Status::Partial => {
                if io.read_buf(&mut received).await? == 0 {
                    return Err(UpgradeError::Closed);
                }
            }
        }
    }
}

pub(crate) type ClientIdentity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

pub fn tls_config(
    roots: RootCertStore,
    check: HostCheck,
    identity: Option<ClientIdentity>,
) -> Result<ClientConfig, RustlsError> {
    tls_config_with(roots, (check, Exceptions::default()), identity)
}

pub fn tls_config_with(
    roots: RootCertStore,
    (check, exceptions): (HostCheck, Exceptions),
    identity: Option<ClientIdentity>,
) -> Result<ClientConfig, RustlsError> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let chain = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build();
    let chain = chain.map_err(|error| RustlsError::General(error.to_string()))?;
    let identity =
        identity.map(|(chain, key)| super::x509_v1::certified_key(chain, key, &provider)).transpose()?;
    let verifier =
        Verifier { chain, check, exceptions, algorithms: provider.signature_verification_algorithms };
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    Ok(match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
        None => builder.with_no_client_auth(),
    })
}
