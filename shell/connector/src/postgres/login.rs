//! Opens a connection and logs in, with TLS and channel binding as the URL's parameters ask.

use super::guard::Guarded;
use super::{describe, unverified};
use crate::{Failure, Target, dial};
use aws_lc_rs::digest;
use futures_util::FutureExt;
use mast_config::connector::{Address, ConnectorKeys};
use percent_encoding::percent_decode_str;
use std::convert::Infallible;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio_postgres::config::{ChannelBinding, SslMode, SslNegotiation};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::TlsConnect;
use tokio_postgres::{Client, Config};
use x509_parser::oid_registry as oid;

const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// Why there is no connection.
pub(super) enum LoginError {
    /// The server allows no further connection.
    TooMany(Failure),
    /// It may work with TLS if this was without, or the other way round.
    Encryption(Failure),
    Other(Failure),
}

impl From<Failure> for LoginError {
    fn from(failure: Failure) -> LoginError {
        LoginError::Other(failure)
    }
}

impl From<LoginError> for Failure {
    fn from(error: LoginError) -> Failure {
        let (LoginError::TooMany(failure) | LoginError::Encryption(failure) | LoginError::Other(failure)) =
            error;
        failure
    }
}

/// Stands in for the client library's TLS, because [`open_stream`] has negotiated it.
struct Negotiated;

impl TlsConnect<Guarded> for Negotiated {
    type Stream = Guarded;
    type Error = Infallible;
    type Future = std::future::Ready<Result<Guarded, Infallible>>;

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

async fn open_stream(target: &Target, address: &Address, uses_tls: bool) -> Result<Guarded, LoginError> {
    let mut stream = dial::connect(target, address).await?;
    if !uses_tls {
        return Ok(Guarded::new(Box::new(stream), None));
    }
    stream.write_all(&SSL_REQUEST).await.map_err(Failure::new)?;
    if stream.read_u8().await.map_err(Failure::new)? != b'S' {
        return Err(LoginError::Encryption(Failure::new("the server does not offer TLS")));
    }
    let keys = &target.connector.keys;
    let config = match address.parameter("sslmode") {
        Some("verify-ca") => dial::tls_config(&ConnectorKeys { verify_host: false, ..keys.clone() })?,
        _ if address.tls => dial::tls_config(keys)?,
        // The URL would allow plain text as well.
        _ => unverified::tls_config().map_err(Failure::new)?,
    };
    let stream = dial::handshake(config, address, stream).await.map_err(LoginError::Encryption)?;
    let binding = stream.get_ref().1.peer_certificates().and_then(|chain| end_point(chain.first()?));
    Ok(Guarded::new(Box::new(stream), binding))
}

async fn attempt(
    target: &Target,
    address: &Address,
    uses_tls: bool,
) -> Result<(Client, JoinSet<()>), LoginError> {
    let keys = &target.connector.keys;
    let database = address.path.split('?').next().unwrap_or_default().trim_start_matches('/');
    let mut config = Config::new();
    config
        .user(keys.username.as_deref().unwrap_or_default())
        .password(keys.password.as_deref().unwrap_or_default())
        .dbname(percent_decode_str(database).decode_utf8_lossy())
        .application_name("mast")
        .ssl_mode(SslMode::Require)
        .ssl_negotiation(SslNegotiation::Direct)
        .channel_binding(match address.parameter("channel_binding") {
            Some("require") => ChannelBinding::Require,
            Some("prefer") => ChannelBinding::Prefer,
            _ => ChannelBinding::Disable,
        });
    let stream = open_stream(target, address, uses_tls).await?;
    let (client, connection) = config.connect_raw(stream, Negotiated).await.map_err(|error| {
        let failure = Failure::new(describe(&error));
        match error.code() {
            Some(&SqlState::TOO_MANY_CONNECTIONS) => LoginError::TooMany(failure),
            // PgBouncer uses the second code for all its errors.
            Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION | &SqlState::PROTOCOL_VIOLATION) => {
                LoginError::Encryption(failure)
            }
            _ => LoginError::Other(failure),
        }
    })?;
    Ok((client, JoinSet::from_iter([connection.map(drop)])))
}

/// Returns the client, and a set that owns the connection's task.
pub(super) async fn connect(target: &Target, address: &Address) -> Result<(Client, JoinSet<()>), LoginError> {
    let mode = address.parameter("sslmode");
    if address.tls || mode == Some("disable") {
        return attempt(target, address, address.tls).await;
    }
    let prefers_tls = mode == Some("prefer") || address.parameter("channel_binding") == Some("require");
    let first = match attempt(target, address, prefers_tls).await {
        Err(LoginError::Encryption(failure)) => failure,
        outcome => return outcome,
    };
    attempt(target, address, !prefers_tls).await.map_err(|error| match error {
        LoginError::Encryption(second) => Failure::new(format!("{first}; then: {second}")).into(),
        other => other,
    })
}
