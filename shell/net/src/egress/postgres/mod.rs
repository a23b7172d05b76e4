//! Opens a connection to PostgreSQL and logs in, with TLS and channel binding as the URL's parameters ask.

pub mod errors;
mod guard;
mod unverified;

use super::dial;
use aws_lc_rs::digest;
use errors::describe;
use futures_util::FutureExt;
use guard::Guarded;
use mast_config::connector::Address;
use percent_encoding::percent_decode_str;
use rustls::pki_types::ServerName;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_postgres::config::{ChannelBinding, SslMode, SslNegotiation};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::TlsConnect;
use tokio_postgres::{Client, Config};
use tokio_rustls::client::TlsStream;
use x509_parser::oid_registry as oid;

const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// A server, and how its client reaches it.
pub trait Server: Sync {
    fn address(&self) -> &Address;
    fn username(&self) -> &str;
    fn password(&self) -> &str;
    fn dial(&self) -> impl Future<Output = Result<TcpStream, String>> + Send;
    /// Starts TLS and verifies the server. It is called only if the address requires TLS.
    fn secure(&self, stream: TcpStream) -> impl Future<Output = Result<TlsStream<TcpStream>, String>> + Send;
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    /// The server allows no further connection.
    #[error("{0}")]
    TooMany(String),
    /// It may work with TLS if this was without, or the other way round.
    #[error("{0}")]
    Encryption(String),
    #[error("{0}")]
    Other(String),
}

impl From<std::io::Error> for LoginError {
    fn from(error: std::io::Error) -> LoginError {
        LoginError::Other(error.to_string())
    }
}

/// Stands in for the client library's TLS, because [`open_stream`] has negotiated it.
struct Negotiated;

impl TlsConnect<Guarded> for Negotiated {
    type Stream = Guarded;
    type Error = !;
    type Future = std::future::Ready<Result<Guarded, !>>;

    fn connect(self, stream: Guarded) -> Self::Future {
        std::future::ready(Ok(stream))
    }
}

/// The `tls-server-end-point` of RFC 5929.
fn end_point(certificate: &[u8]) -> Option<Vec<u8>> {
    let signature = x509_parser::parse_x509_certificate(certificate).ok()?.1.signature_algorithm.algorithm;
    let hashes = [
        (&digest::SHA256, [oid::OID_PKCS1_SHA256WITHRSA, oid::OID_SIG_ECDSA_WITH_SHA256]),
        (&digest::SHA384, [oid::OID_PKCS1_SHA384WITHRSA, oid::OID_SIG_ECDSA_WITH_SHA384]),
        (&digest::SHA512, [oid::OID_PKCS1_SHA512WITHRSA, oid::OID_SIG_ECDSA_WITH_SHA512]),
    ];
    let (hash, _) = hashes.iter().find(|(_, signatures)| signatures.contains(&signature))?;
    Some(digest::digest(hash, certificate).as_ref().to_vec())
}

async fn start_unverified_tls(host: &str, stream: TcpStream) -> Result<TlsStream<TcpStream>, String> {
    let config = unverified::tls_config().map_err(|error| error.to_string())?;
    let name = ServerName::try_from(host.to_owned()).map_err(|_| "the host name is not valid for TLS")?;
    dial::start_tls(Arc::new(config), name, stream).await.map_err(|error| format!("TLS: {error}"))
}

async fn open_stream(server: &impl Server, uses_tls: bool) -> Result<Guarded, LoginError> {
    let mut stream = server.dial().await.map_err(LoginError::Other)?;
    if !uses_tls {
        return Ok(Guarded::new(Box::new(stream), None));
    }
    stream.write_all(&SSL_REQUEST).await?;
    if stream.read_u8().await? != b'S' {
        return Err(LoginError::Encryption("the server does not offer TLS".to_owned()));
    }
    let address = server.address();
    let secured = if address.tls {
        server.secure(stream).await
    } else {
        // The URL would allow plain text as well.
        start_unverified_tls(&address.host, stream).await
    };
    let stream = secured.map_err(LoginError::Encryption)?;
    let binding = stream.get_ref().1.peer_certificates().and_then(|chain| end_point(chain.first()?));
    Ok(Guarded::new(Box::new(stream), binding))
}

async fn attempt(server: &impl Server, uses_tls: bool) -> Result<(Client, JoinSet<()>), LoginError> {
    let address = server.address();
    let database = address.path.split('?').next().unwrap_or_default().trim_start_matches('/');
    let mut config = Config::new();
    config
        .user(server.username())
        .password(server.password())
        .dbname(percent_decode_str(database).decode_utf8_lossy())
        .application_name("mast")
        .ssl_mode(SslMode::Require)
        .ssl_negotiation(SslNegotiation::Direct)
        .channel_binding(match address.parameter("channel_binding") {
            Some("require") => ChannelBinding::Require,
            Some("prefer") => ChannelBinding::Prefer,
            _ => ChannelBinding::Disable,
        });
    let stream = open_stream(server, uses_tls).await?;
    let (client, connection) = config.connect_raw(stream, Negotiated).await.map_err(|error| {
        let cause = describe(&error);
        match error.code() {
            Some(&SqlState::TOO_MANY_CONNECTIONS) => LoginError::TooMany(cause),
            // PgBouncer uses the second code for all its errors.
            Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION | &SqlState::PROTOCOL_VIOLATION) => {
                LoginError::Encryption(cause)
            }
            _ => LoginError::Other(cause),
        }
    })?;
    Ok((client, JoinSet::from_iter([connection.map(drop)])))
}

/// Returns the client, and a set that owns the connection's task.
pub async fn connect(server: &impl Server) -> Result<(Client, JoinSet<()>), LoginError> {
    let address = server.address();
    let mode = address.parameter("sslmode");
    if address.tls || mode == Some("disable") {
        return attempt(server, address.tls).await;
    }
    let prefers_tls = mode != Some("allow") || address.parameter("channel_binding") == Some("require");
    let first = match attempt(server, prefers_tls).await {
        Err(LoginError::Encryption(cause)) => cause,
        outcome => return outcome,
    };
    attempt(server, !prefers_tls).await.map_err(|error| match error {
        LoginError::Encryption(second) => LoginError::Other(format!("{first}; then: {second}")),
        other => other,
    })
}
