//! Opens a leaf connection: TCP, the server's INFO, TLS, compression and the login.

use super::LeafSettings;
use super::peer::Peer;
use super::protocol::{Info, Operation, PING};
use super::wire::Wire;
use mast_base::entropy::entropy;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError};
use serde_json::json;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

/// The limit on a name's lookup, and on everything after the server's first INFO, which includes all its subscriptions.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);
/// A connection is compressed if its first INFO takes this long, which is two round trips.
const FAR: Duration = Duration::from_millis(20);
/// JetStream's responses exceed the server's `max_payload`, because they add headers or use base64.
const RESPONSE_OVERHEAD_BYTES: usize = 1 << 20;

/// Why a member does not accept another's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Distrust {
    UnknownAuthority,
    NotYetValid,
    Other,
}

/// A mistake in the configuration that keeps two members apart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// The address is that of a client port or a route port.
    WrongPort,
    /// Only the other member uses TLS.
    UnexpectedTls,
    /// Only this member uses TLS.
    MissingTls,
    /// This member rejects the other's certificate, with this error.
    TheirCertificate(Distrust, String),
    /// The other member rejects this one's certificate, with this error.
    OwnCertificate(String),
    Secret,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("{0:?}")]
    Refused(Mismatch),
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for DialError {
    fn from(error: io::Error) -> DialError {
        let mismatch = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(cause @ rustls::Error::InvalidCertificate(kind)) => {
                let distrust = match kind {
                    CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                        Distrust::UnknownAuthority
                    }
                    CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                        Distrust::NotYetValid
                    }
                    _ => Distrust::Other,
                };
                Mismatch::TheirCertificate(distrust, cause.to_string())
            }
            Some(
                cause @ rustls::Error::AlertReceived(
                    AlertDescription::BadCertificate
                    | AlertDescription::CertificateExpired
                    | AlertDescription::CertificateRequired
                    | AlertDescription::UnknownCA,
                ),
            ) => Mismatch::OwnCertificate(cause.to_string()),
            _ => return DialError::Io(error),
        };
        DialError::Refused(mismatch)
    }
}

fn in_time<T, E: From<io::Error>>(result: Result<Result<T, E>, tokio::time::error::Elapsed>) -> Result<T, E> {
    result.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "no response in time").into()))
}

/// The name that the certificate at `host:port` must have.
///
/// # Errors
/// The host is neither a DNS name nor an IP address.
pub fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)
}

/// A connection whose server has accepted the login and sent its subscriptions.
pub(super) struct Opened {
    pub peer: Arc<Peer>,
    pub wire: Wire,
    pub announced: Vec<String>,
}

/// Connects to one of the IP addresses of a name, and reads the server's INFO.
async fn greet(address: &str, limit: Duration) -> io::Result<(Wire, Info, Duration)> {
    let found = Vec::from_iter(in_time(timeout(STEP_TIMEOUT, lookup_host(address)).await)?);
    let (early, late) = found.split_at(entropy()? as usize % found.len().max(1));
    let started = Instant::now();
    let read_info = async {
        let socket = TcpStream::connect(&*[late, early].concat()).await?;
        socket.set_nodelay(true)?;
        let mut wire = Wire::new(Box::new(socket));
        loop {
            match wire.reader.next()? {
                Some(Operation::Info(info)) => return Ok((wire, info, started.elapsed())),
                Some(_) => return Err(io::Error::other("it is not a NATS server")),
                None => wire.reader.fill().await?,
            }
        }
    };
    in_time(timeout(limit, read_info).await)
}

impl LeafSettings {
    /// Connects as the leaf node `name`. The server has `limit` to send its INFO.
    pub(super) async fn dial(&self, address: &str, name: &str, limit: Duration) -> Result<Opened, DialError> {
        let (wire, info, took) = greet(address, limit).await?;
        if info.client_id == 0 || info.leafnode_urls.is_none() {
            return Err(DialError::Refused(Mismatch::WrongPort));
        }
        let handshake = async {
            let mut wire = match (&self.tls, info.tls_required) {
                (None, false) => wire,
                (None, true) => return Err(DialError::Refused(Mismatch::UnexpectedTls)),
                (Some(_), false) => return Err(DialError::Refused(Mismatch::MissingTls)),
                (Some(tls), true) => {
                    let connector = TlsConnector::from(tls());
                    Wire::new(Box::new(connector.connect(server_name(address)?, wire.into_socket()).await?))
                }
            };
            if took >= FAR && info.compression.starts_with("s2_") {
                wire.start_compression().await?;
            }
            self.log_in(wire, name).await
        };
        in_time(timeout(STEP_TIMEOUT, handshake).await)
    }

    /// Trusts only the INFO that follows the login, because the first one is sent before TLS.
    async fn log_in(&self, mut wire: Wire, name: &str) -> Result<Opened, DialError> {
        let (user, password) = &self.login;
        // Servers send neither a message nor a subscription back to the `cluster` that it came from, on any connection.
        let connect =
            json!({ "user": user, "pass": password, "name": name, "cluster": name, "headers": true });
        wire.writer.write(&[format!("CONNECT {connect}\r\n").as_bytes(), PING].concat()).await?;
        let mut session = None;
        loop {
            match (wire.reader.next()?, &session) {
                (None, _) => wire.reader.fill().await?,
                (Some(Operation::Error(text)), _) if text == "Authorization Violation" => {
                    return Err(DialError::Refused(Mismatch::Secret));
                }
                (Some(Operation::Error(text)), _) => return Err(io::Error::other(text).into()),
                (Some(Operation::Info(info)), None) => {
                    session = Some((Peer::new(info.server_name.clone()), info))
                }
                (Some(Operation::Subscribe(interest)), Some((peer, _))) => {
                    peer.add_interest(&interest).map_err(io::Error::other)?;
                }
                (Some(Operation::Unsubscribe(interest)), Some((peer, _))) => peer.remove_interest(&interest),
                (Some(Operation::Ping), Some((peer, _))) => peer.ping_received(),
                (Some(Operation::Pong), _) => break,
                (Some(_), _) => {}
            }
        }
        let (peer, info) =
            session.ok_or_else(|| io::Error::other("the server has not confirmed the login"))?;
        wire.reader.max_message = info.max_payload.saturating_mul(2).saturating_add(RESPONSE_OVERHEAD_BYTES);
        Ok(Opened { peer: Arc::new(peer), wire, announced: info.leafnode_urls.unwrap_or_default() })
    }
}
