//! HTTP requests to a server that a tenant chose. A connection is reused only briefly and keeps its charge meanwhile, so a
//! tenant holds no socket that is not charged to it. Redirects are not followed.

use crate::auth::http::tls_advice;
use crate::auth::responses::Responses;
use crate::egress::dial;
use crate::egress::http::{self, AGENT, BodyError, Driver, RequestSender};
use crate::listen::outbound::{self, HostCheck, Io};
use bytes::Bytes;
use futures_util::future::{BoxFuture, Fuse, FusedFuture as _, FutureExt as _};
use http_body_util::Full;
use hyper::header::{HOST, HeaderValue, USER_AGENT};
use hyper::{Request, StatusCode, Uri};
use mast_base::shares::{Charge, Pool};
use mast_base::sync::lock;
use mast_base::task;
use mast_base::user_file::pki::Pem;
use mast_config::tenant_identity::InvalidSetting;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

const MAX_REQUESTS_PER_ENDPOINT: usize = 64;
const MAX_HEAD_BYTES: usize = 16 << 10;
const MAX_BODY_BYTES: usize = 64 << 10;
/// Enough that a busy endpoint does not use up the local ports.
const MAX_IDLE_TIME: Duration = Duration::from_millis(20);
/// After this, the connection's charge returns to the pool that all tenants share.
pub(in crate::auth) const MAX_CONNECTION_AGE: Duration = Duration::from_secs(1);

/// Returns the addresses of a host and port that may be reached, or why there are none.
pub type Resolver =
    Arc<dyn Fn(String, u16) -> BoxFuture<'static, Result<Vec<SocketAddr>, String>> + Send + Sync>;

/// Why a request failed. The tenant sees the message, so it never contains a response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("the tenant is using its fair share of identity_requests")]
    Busy,
    #[error("{0}")]
    Destination(String),
    #[error("timed out")]
    TimedOut,
    #[error("the response exceeds {} KiB", MAX_BODY_BYTES >> 10)]
    TooLarge,
    #[error("{0}")]
    Failed(String),
}

impl RequestError {
    pub(in crate::auth) fn failed(error: impl ToString) -> RequestError {
        RequestError::Failed(error.to_string())
    }

    /// The cause for the list of refused logins.
    pub(in crate::auth) fn cause(&self) -> &'static str {
        match self {
            RequestError::Busy => "the tenant is using its fair share of identity_requests",
            RequestError::Destination(_) => "the tenant's server is unknown or not in connectors.allow",
            RequestError::TimedOut => "the tenant's server timed out",
            RequestError::TooLarge => "the response of the tenant's server exceeds 64 KiB",
            RequestError::Failed(_) => "the tenant's server is unreachable, or its response is invalid",
        }
    }
}

/// Whom requests are charged to, and where they may go.
pub struct Egress {
    tenant: String,
    pool: Arc<Pool>,
    resolver: Resolver,
}

impl Egress {
    pub(super) fn new(tenant: &str, pool: Arc<Pool>, resolver: Resolver) -> Egress {
        Egress { tenant: tenant.to_owned(), pool, resolver }
    }

    /// Waits for the right to hold one socket, for as long as the server keeps responding to other requests.
    pub(in crate::auth) async fn charge(
        &self,
        responses: &Responses,
        timeout: Duration,
    ) -> Result<Charge, RequestError> {
        match responses.wait(timeout, self.pool.charge(&self.tenant, 1)).await {
            Some(charge) => Ok(charge),
            // The last attempt counts the refusal.
            None => self.pool.try_charge(&self.tenant, 1).map_err(|_| RequestError::Busy),
        }
    }

    /// A name lookup occupies a thread and cannot be cancelled, so it keeps `slot` even after a timeout.
    pub(in crate::auth) async fn resolve<T: Send + 'static>(
        &self,
        host: &str,
        port: u16,
        slot: T,
    ) -> Result<(Vec<SocketAddr>, T), RequestError> {
        let lookup = (self.resolver)(host.to_owned(), port);
        let task = task::spawn(async move { lookup.await.map(|addresses| (addresses, slot)) });
        task.await.map_err(RequestError::failed)?.map_err(RequestError::Destination)
    }
}

/// The right to send one request.
pub(in crate::auth) struct Slot {
    _own: OwnedSemaphorePermit,
    shared: Charge,
    connection: Option<Connection>,
}

struct Connection {
    sender: RequestSender,
    driver: Fuse<Driver>,
    opened: Instant,
}

struct Idle {
    connection: Connection,
    charge: Charge,
    since: Instant,
}

/// One server.
pub struct Endpoint {
    egress: Egress,
    host: String,
    port: u16,
    tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
    timeout: Duration,
    slots: Arc<Semaphore>,
    idle: Arc<Mutex<Vec<Idle>>>,
    /// Counts the responses other than server errors, so that waiting requests can tell a busy server from a broken one.
    responses: Responses,
}

/// Shared by all tenants, because the system's CAs take hundreds of kilobytes.
static SYSTEM_TLS: LazyLock<Option<Arc<ClientConfig>>> =
    LazyLock::new(|| outbound::tls_config(dial::system_roots(), HostCheck::Dialled, None).ok().map(Arc::new));

pub(in crate::auth) fn tls_config(ca: Option<&str>) -> Result<Arc<ClientConfig>, InvalidSetting> {
    let invalid = |error: &dyn std::fmt::Display| InvalidSetting::new("ca", error);
    let Some(ca) = ca else {
        return SYSTEM_TLS.clone().ok_or_else(|| invalid(&"it is required, because the system has no CAs"));
    };
    let mut roots = RootCertStore::empty();
    for certificate in Pem::decode(ca.as_bytes()).and_then(Pem::certificates).map_err(|e| invalid(&e))? {
        roots.add(certificate).map_err(|e| invalid(&e))?;
    }
    outbound::tls_config(roots, HostCheck::Dialled, None).map(Arc::new).map_err(|e| invalid(&e))
}

impl Endpoint {
    /// `url` is the value of the setting `key`. `ca` replaces the system's CAs.
    pub(in crate::auth) fn new(
        (key, url): (&'static str, &str),
        ca: Option<&str>,
        timeout: Duration,
        egress: Egress,
    ) -> Result<Endpoint, InvalidSetting> {
        let uri: Uri = url.parse().map_err(|error| InvalidSetting::new(key, error))?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_ascii_lowercase();
        let tls = if uri.scheme_str() == Some("https") {
            let name = ServerName::try_from(host.clone()).map_err(|error| InvalidSetting::new(key, error))?;
            Some((tls_config(ca)?, name))
        } else if ca.is_some() {
            return Err(InvalidSetting::new("ca", "it has no effect because the URL does not use TLS"));
        } else {
            None
        };
        let port = uri.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 });
        let slots = Arc::new(Semaphore::new(MAX_REQUESTS_PER_ENDPOINT));
        Ok(Endpoint {
            egress,
            host,
            port,
            tls,
            timeout,
            slots,
            idle: Arc::default(),
            responses: Responses::default(),
        })
    }

    /// Checks that the server may be reached, without contacting it.
    pub async fn check(&self) -> Result<(), RequestError> {
        let resolved = self.egress.resolve(&self.host, self.port, self.slot().await?);
        tokio::time::timeout(self.timeout, resolved).await.map_err(|_| RequestError::TimedOut)?.map(drop)
    }

    pub(in crate::auth) const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Waits for a slot, in order of arrival, for as long as the server keeps responding to other requests.
    pub(in crate::auth) async fn slot(&self) -> Result<Slot, RequestError> {
        let own = self.responses.wait(self.timeout, Arc::clone(&self.slots).acquire_owned()).await;
        let own = own.and_then(Result::ok).ok_or(RequestError::Busy)?;
        if let Some(Idle { connection, charge, .. }) = lock(&self.idle).pop() {
            return Ok(Slot { _own: own, shared: charge, connection: Some(connection) });
        }
        let shared = self.egress.charge(&self.responses, self.timeout).await?;
        Ok(Slot { _own: own, shared, connection: None })
    }

    /// Sends a request to this server, whatever host its URI names, and reads the whole response.
    pub(in crate::auth) async fn send(
        &self,
        mut slot: Slot,
        request: Request<Full<Bytes>>,
    ) -> Result<(StatusCode, Bytes), RequestError> {
        let exchange = async {
            // If this fails, the server has probably closed the connection.
            if let Some(mut connection) = slot.connection.take()
                && let Ok(response) = exchange(&mut connection, request.clone()).await
            {
                self.keep(connection, slot);
                return Ok(response);
            }
            let (addresses, slot) = self.egress.resolve(&self.host, self.port, slot).await?;
            let stream = self
                .connect(&addresses)
                .await
                .map_err(|error| RequestError::Failed(format!("{error}{}", tls_advice::for_error(&error))))?;
            let mut connection = handshake(stream).await?;
            let response = exchange(&mut connection, request).await?;
            self.keep(connection, slot);
            Ok(response)
        };
        let response: Result<(StatusCode, Bytes), RequestError> =
            tokio::time::timeout(self.timeout, exchange).await.map_err(|_| RequestError::TimedOut)?;
        if response.as_ref().is_ok_and(|(status, _)| !status.is_server_error()) {
            self.responses.add();
        }
        response
    }

    /// Offers a connection to the next request.
    fn keep(&self, connection: Connection, slot: Slot) {
        if connection.driver.is_terminated() || connection.opened.elapsed() >= MAX_CONNECTION_AGE {
            return;
        }
        lock(&self.idle).push(Idle { connection, charge: slot.shared, since: Instant::now() });
        let idle = Arc::clone(&self.idle);
        task::spawn(async move {
            tokio::time::sleep(MAX_IDLE_TIME).await;
            lock(&idle).retain(|entry| entry.since.elapsed() < MAX_IDLE_TIME);
        });
    }

    async fn connect(&self, addresses: &[SocketAddr]) -> std::io::Result<Box<dyn Io>> {
        let stream = dial::connect_directly(addresses).await?;
        let Some((config, name)) = self.tls.clone() else { return Ok(Box::new(stream)) };
        Ok(Box::new(dial::start_tls(config, name, stream).await?))
    }
}

async fn handshake(io: Box<dyn Io>) -> Result<Connection, RequestError> {
    let (sender, driver) = http::handshake(io, MAX_HEAD_BYTES).await.map_err(RequestError::failed)?;
    Ok(Connection { sender, driver: driver.fuse(), opened: Instant::now() })
}

async fn exchange(
    connection: &mut Connection,
    mut request: Request<Full<Bytes>>,
) -> Result<(StatusCode, Bytes), RequestError> {
    let uri = request.uri().clone();
    let authority = uri.authority().map_or("", |authority| authority.as_str());
    request.headers_mut().insert(HOST, authority.parse().map_err(RequestError::failed)?);
    request.headers_mut().entry(USER_AGENT).or_insert(HeaderValue::from_static(AGENT));
    let target = uri.query().map_or_else(|| uri.path().to_owned(), |query| format!("{}?{query}", uri.path()));
    *request.uri_mut() = target.parse().map_err(RequestError::failed)?;
    let Connection { sender, driver, .. } = connection;
    let response = async {
        sender.ready().await.map_err(RequestError::failed)?;
        let (head, body) = sender.send_request(request).await.map_err(RequestError::failed)?.into_parts();
        match http::read_body(body, MAX_BODY_BYTES).await {
            Ok(body) => Ok((head.status, body)),
            Err(BodyError::TooLarge) => Err(RequestError::TooLarge),
            Err(BodyError::Failed(cause)) => Err(RequestError::Failed(cause)),
        }
    };
    let mut response = std::pin::pin!(response);
    tokio::select! {
        result = &mut response => return result,
        // Its failure also ends the response.
        _ = driver => {}
    }
    response.await
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_base::shares::Shares;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn requests_share_a_connection_until_the_server_closes_it() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        task::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                for number in 1..=3 {
                    if socket.read(&mut [0; 1024]).await.unwrap() == 0 {
                        break;
                    }
                    socket
                        .write_all(format!("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n{number}").as_bytes())
                        .await
                        .unwrap();
                }
            }
        });
        let pool = Arc::new(Shares::default()).pool("requests", 64);
        let egress =
            Egress::new("acme", pool, Arc::new(move |_, _| async move { Ok(vec![address]) }.boxed()));
        let endpoint =
            Endpoint::new(("url", "http://service"), None, Duration::from_secs(60), egress).unwrap();
        let mut bodies = Vec::new();
        for _ in 0..12 {
            let request = Request::get("http://service/").body(Full::default()).unwrap();
            bodies.extend(endpoint.send(endpoint.slot().await.unwrap(), request).await.unwrap().1);
        }
        assert!(bodies.windows(4).any(|bodies| bodies == b"1231"), "{bodies:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn lookups_that_never_end_use_up_only_their_tenants_slots() {
        let pool = Arc::new(Shares::default()).pool("requests", 128);
        let endpoint = |tenant| {
            let egress =
                Egress::new(tenant, Arc::clone(&pool), Arc::new(|_, _| Box::pin(std::future::pending())));
            Endpoint::new(("url", "http://a.test/"), None, Duration::from_secs(1), egress).expect("valid")
        };
        let noisy = endpoint("noisy");
        for _ in 0..MAX_REQUESTS_PER_ENDPOINT {
            assert!(matches!(noisy.check().await, Err(RequestError::TimedOut)));
        }
        assert!(matches!(noisy.check().await, Err(RequestError::Busy)));
        // New settings do not escape the tenant's share of the pool.
        for _ in 0..64 {
            assert!(endpoint("noisy").check().await.is_err());
        }
        assert!(matches!(endpoint("noisy").slot().await, Err(RequestError::Busy)));
        assert!(endpoint("quiet").slot().await.is_ok());
    }
}
