//! The HTTP client for authentication servers and JWKS endpoints. It limits response time and size, and verifies TLS
//! against the system's CAs or a CA file. It does not follow redirects, so a response always comes from the configured
//! server.

use crate::egress::dial;
use crate::egress::http::{AGENT, BodyError, HEAD_TOO_LARGE, MAX_HEAD_BYTES, handshake, read_body};
use crate::https_proxy::Proxy;
use mast_base::user_file::pki::Pem;
use std::{path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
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

/// The limit on the status line and headers of a download through a proxy. It is hyper's default.
const MAX_PROXIED_HEAD_BYTES: usize = 408 << 10;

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
    pub fn for_changes(self) -> Self {
        Self { pooled: None, ..self }
    }

    /// Sends a request. The caller limits the time and the body.
    pub async fn request(&self, mut request: Request<Full<Bytes>>) -> Result<Response<Incoming>, HttpError> {
        request.headers_mut().entry(USER_AGENT).or_insert(HeaderValue::from_static(AGENT));
        let repeatable = self.pooled.is_some() || request.method().is_safe();
        let response = match self.pooled.as_ref().unwrap_or(&self.fresh).request(request.clone()).await {
            Err(error) if repeatable && is_connection_lost(&error) => self.fresh.request(request).await,
            response => response,
        };
        response.map_err(|error| match hyper_cause(&error) {
            Some(cause) if cause.is_parse_too_large() => HttpError::Failed(HEAD_TOO_LARGE.to_owned()),
            _ => HttpError::Failed(describe_with_causes(&error) + super::tls_advice::for_error(&error)),
        })
    }

    /// Starts a download, through the proxy in `HTTPS_PROXY` if it applies. The caller limits the time and the body.
    pub async fn download(&self, url: &str) -> Result<Response<Incoming>, Box<dyn std::error::Error>> {
        let uri: hyper::Uri = url.parse()?;
        let host = uri.host().ok_or("the URL has no host")?;
        let authority = format!("{host}:{}", uri.port_u16().unwrap_or(443));
        let proxy = if uri.scheme_str() == Some("https") { Proxy::of(&authority) } else { None };
        let Some(proxy) = proxy else {
            return Ok(self.request(Request::get(url).body(Full::default())?).await?);
        };
        let name = host.trim_matches(['[', ']']).to_owned().try_into()?;
        let tunnel = proxy.tunnel(&authority).await?;
        let stream = dial::start_tls(Arc::clone(&self.tls), name, tunnel).await?;
        let (mut sender, driver) = handshake(Box::new(stream), MAX_PROXIED_HEAD_BYTES).await?;
        // The task outlives this call, because the caller reads the body.
        tokio::spawn(driver);
        let request = Request::get(uri.path_and_query().map_or("/", |path| path.as_str()))
            .header(hyper::header::HOST, authority.trim_end_matches(":443"))
            .header(USER_AGENT, AGENT);
        Ok(sender.send_request(request.body(Full::<Bytes>::default())?).await?)
    }

    /// Sends a request and reads the whole response.
    pub async fn send(&self, request: Request<Full<Bytes>>) -> Result<(StatusCode, Bytes), HttpError> {
        let exchange = async {
            let response = self.request(request).await?;
            let status = response.status();
            let body = read_body(response.into_body(), self.max_response_bytes).await;
            let body = body.map_err(|error| match error {
                BodyError::TooLarge => HttpError::Failed(format!(
                    "the response exceeds the limit of {} bytes",
                    self.max_response_bytes
                )),
                BodyError::Failed(_) => HttpError::Body,
            })?;
            Ok((status, body))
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
    let roots = dial::system_roots();
    if roots.is_empty() {
        let text = "the system has no certificate authorities (package ca-certificates); specify a CA file";
        return Err(HttpSetupError(text.to_owned()));
    }
    Ok(roots)
}
