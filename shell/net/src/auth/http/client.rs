//! The HTTP client for authentication servers and JWKS endpoints. It limits response time and size, and verifies TLS
//! against the system's CAs or a CA file. It does not follow redirects, so a response always comes from the configured
//! server.

use crate::https_proxy::Proxy;
use mast_base::user_file::pki::Pem;
use std::{path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::header::{HeaderValue, USER_AGENT};
use hyper::{Request, Response, StatusCode, body::Incoming};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{self, Client, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};
use rustls::{ClientConfig, RootCertStore};

/// How long an idle pooled connection stays open.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The limit on a response's status line and headers.
const MAX_HEAD_BYTES: usize = 64 << 10;

/// The `User-Agent` of requests that do not set their own. Some firewalls reject requests without one.
const DEFAULT_USER_AGENT: &str = concat!("mast/", env!("CARGO_PKG_VERSION"));

/// Why the client cannot be created. The message names the file at fault.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct HttpSetupError(String);

/// Why a request failed; for the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    #[error("timed out")]
    Late,
    #[error("{0}")]
    Failed(String),
    #[error("the response is too long or truncated")]
    Body,
}

type Connections = Client<HttpsConnector<HttpConnector>, Full<Bytes>>;

/// An HTTP client that reuses connections. A server may close an idle connection just as a request arrives, so a request
/// whose connection ends before the response is sent once more, on a new connection.
pub struct HttpClient {
    /// `None` if requests may have side effects.
    pooled: Option<Connections>,
    /// Opens a connection for each request.
    fresh: Connections,
    tls: Arc<ClientConfig>,
    timeout: Duration,
    max_response_bytes: usize,
}

impl HttpClient {
    /// `ca_file` replaces the system's CAs. A response must arrive within `timeout` and have at most `max_response_bytes`
    /// bytes.
    pub fn new(
        url: &str,
        ca_file: Option<&Path>,
        timeout: Duration,
        max_response_bytes: usize,
    ) -> Result<Self, HttpSetupError> {
        let roots = match (url.starts_with("https:"), ca_file) {
            (false, _) => RootCertStore::empty(),
            (true, Some(path)) => read_ca_file(path)?,
            (true, None) => system_roots()?,
        };
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|e| HttpSetupError(e.to_string()))?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(timeout));
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls.clone())
            .https_or_http()
            .enable_http1()
            .wrap_connector(tcp);
        let pooled = Client::builder(TokioExecutor::new())
            .http1_max_buf_size(MAX_HEAD_BYTES)
            .pool_idle_timeout(POOL_IDLE_TIMEOUT)
            .pool_timer(TokioTimer::new())
            .build(connector.clone());
        let fresh = Client::builder(TokioExecutor::new())
            .http1_max_buf_size(MAX_HEAD_BYTES)
            .pool_max_idle_per_host(0)
            .build(connector);
        Ok(Self { pooled: Some(pooled), fresh, tls: Arc::new(tls), timeout, max_response_bytes })
    }

    /// For requests that must not be applied twice: never reuses a connection, and repeats only GET and HEAD requests.
    #[doc(hidden)]
    pub fn for_changes(self) -> Self {
        Self { pooled: None, ..self }
    }

    /// Sends a request. The caller limits the time and the body.
    #[doc(hidden)]
    pub async fn request(&self, mut request: Request<Full<Bytes>>) -> Result<Response<Incoming>, HttpError> {
        request.headers_mut().entry(USER_AGENT).or_insert(HeaderValue::from_static(DEFAULT_USER_AGENT));
        let repeatable = self.pooled.is_some() || request.method().is_safe();
        let response = match self.pooled.as_ref().unwrap_or(&self.fresh).request(request.clone()).await {
            Err(error) if repeatable && is_connection_lost(&error) => self.fresh.request(request).await,
            response => response,
        };
        response.map_err(|error| match hyper_cause(&error) {
            Some(cause) if cause.is_parse_too_large() => HttpError::Failed(format!(
                "the response headers exceed the limit of {MAX_HEAD_BYTES} bytes or 100 fields"
            )),
            _ => HttpError::Failed(describe_with_causes(&error) + super::tls_advice::for_error(&error)),
        })
    }

    /// Starts a download, through the proxy in `HTTPS_PROXY` if it applies. The caller limits the time and the body.
    #[doc(hidden)]
    pub async fn download(&self, url: &str) -> Result<Response<Incoming>, Box<dyn std::error::Error>> {
        let uri: hyper::Uri = url.parse()?;
        let host = uri.host().ok_or("the URL has no host")?;
        let authority = format!("{host}:{}", uri.port_u16().unwrap_or(443));
        let proxy = if uri.scheme_str() == Some("https") { Proxy::of(&authority) } else { None };
        let Some(proxy) = proxy else {
            return Ok(self.request(Request::get(url).body(Full::default())?).await?);
        };
        let name = host.trim_matches(['[', ']']).to_owned().try_into()?;
        let connector = tokio_rustls::TlsConnector::from(Arc::clone(&self.tls));
        let stream = connector.connect(name, proxy.tunnel(&authority).await?).await?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(hyper_util::rt::TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let request = Request::get(uri.path_and_query().map_or("/", |path| path.as_str()))
            .header(hyper::header::HOST, authority.trim_end_matches(":443"))
            .header(USER_AGENT, DEFAULT_USER_AGENT);
        Ok(sender.send_request(request.body(Full::<Bytes>::default())?).await?)
    }

    /// Sends a request and reads the whole response.
    pub async fn send(&self, request: Request<Full<Bytes>>) -> Result<(StatusCode, Bytes), HttpError> {
        let exchange = async {
            let response = self.request(request).await?;
            let status = response.status();
            let body = Limited::new(response.into_body(), self.max_response_bytes).collect().await;
            let body = body.map_err(|error| match error.is::<LengthLimitError>() {
                true => HttpError::Failed(format!(
                    "the response exceeds the limit of {} bytes",
                    self.max_response_bytes
                )),
                false => HttpError::Body,
            })?;
            Ok((status, body.to_bytes()))
        };
        tokio::time::timeout(self.timeout, exchange).await.unwrap_or(Err(HttpError::Late))
    }
}

fn hyper_cause(error: &legacy::Error) -> Option<&hyper::Error> {
    std::error::Error::source(error).and_then(|cause| cause.downcast_ref())
}

fn is_connection_lost(error: &legacy::Error) -> bool {
    !error.is_connect() && hyper_cause(error).is_some_and(|cause| !cause.is_parse() && !cause.is_user())
}

/// Formats an error with all its causes, because the outermost error alone is rarely informative.
fn describe_with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}

fn read_ca_file(path: &Path) -> Result<RootCertStore, HttpSetupError> {
    let bad = |e: &dyn std::fmt::Display| HttpSetupError(format!("{}: {e}", path.display()));
    let mut roots = RootCertStore::empty();
    for certificate in Pem::read(path).and_then(Pem::certificates).map_err(|e| bad(&e))? {
        roots.add(certificate).map_err(|e| bad(&e))?;
    }
    Ok(roots)
}

fn system_roots() -> Result<RootCertStore, HttpSetupError> {
    let mut roots = RootCertStore::empty();
    // System certificate stores often contain unparsable certificates; skip those.
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        let text = "the system has no certificate authorities (package ca-certificates); specify a CA file";
        return Err(HttpSetupError(text.to_owned()));
    }
    Ok(roots)
}
