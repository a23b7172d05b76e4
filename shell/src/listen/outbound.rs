//! The client side of TLS and of the WebSocket upgrade, for connectors and the command line clients.

use super::ws::accept_value;
use base64::{Engine, engine::general_purpose::STANDARD};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error as RustlsError, RootCertStore,
    SignatureScheme,
};
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const MAX_RESPONSE_BYTES: usize = 16_384;

/// Any byte stream.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

/// Why a WebSocket upgrade failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UpgradeError {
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
pub(crate) async fn upgrade(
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

/// The name that a server's certificate must have. Its chain is always verified.
#[derive(Debug)]
pub(crate) enum HostCheck {
    /// The host that the client connects to.
    Dialled,
    Off,
}

pub(crate) fn tls_config(
    roots: RootCertStore,
    check: HostCheck,
    identity: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
) -> Result<ClientConfig, RustlsError> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let chain = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build();
    let chain = chain.map_err(|error| RustlsError::General(error.to_string()))?;
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(Verifier { chain, check }));
    match identity {
        Some((certificates, key)) => builder.with_client_auth_cert(certificates, key),
        None => Ok(builder.with_no_client_auth()),
    }
}

#[derive(Debug)]
struct Verifier {
    chain: Arc<WebPkiServerVerifier>,
    check: HostCheck,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        dialled: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, RustlsError> {
        match self.chain.verify_server_cert(end_entity, intermediates, dialled, ocsp_response, now) {
            Err(RustlsError::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if matches!(self.check, HostCheck::Off) => Ok(ServerCertVerified::assertion()),
            other => other,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, RustlsError> {
        self.chain.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, RustlsError> {
        self.chain.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}
