//! The routes of the admin endpoint: `/metrics`, `/livez`, `/readyz`, the console, and the API under `/api/v1`.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use axum::{
    Router,
    extract::{DefaultBodyLimit, State},
    http::{HeaderMap, StatusCode, Uri, header},
    response::{IntoResponse, Response},
    routing::get,
};
use subtle::ConstantTimeEq;

use mast_api::wire::{self, AdminHandle};
use mast_cluster::members::Part;
use mast_cluster::status::health_of;
use mast_obs::http_server::{Secure, Stream};

use mast_obs::health::Health;
use mast_obs::metrics::{CONTENT_TYPE, Metrics};

/// Connections that wait in the kernel to be accepted. A backend may open one for each of its concurrent requests.
const BACKLOG: u32 = 4096;
/// A comment in the metrics that a request without a token gets.
const TENANTS_OMITTED: &str = "# Tenants' series need a bearer token: admin.token or an API token.\n";

/// The state behind the routes.
#[derive(Clone)]
pub struct HttpState {
    pub metrics: Metrics,
    pub health: Health,
    /// Bearer token for `/metrics`.
    pub token: Option<String>,
    /// The admin API's handle. It is empty until the engine is running.
    pub admin: AdminHandle,
}

/// Builds the router, including the admin API and the console.
pub fn router(state: HttpState, max_body: usize) -> Router {
    let admin = Arc::clone(&state.admin);
    Router::new()
        .route("/metrics", get(metrics))
        .route("/livez", get(|| async { "alive\n" }))
        .route("/readyz", get(readyz))
        .with_state(state)
        .merge(mast_api::router(admin))
        .merge(super::console::router())
        .layer(DefaultBodyLimit::max(max_body))
}

async fn metrics(State(state): State<HttpState>, headers: HeaderMap) -> Response {
    // An API token also works: a tenant's token gets that tenant's series, and a global token gets all.
    if let Ok(caller) = wire::caller(&state.admin, &headers) {
        let text = match &caller.tenant {
            Some(tenant) => mast_api::tenants::metrics(&caller.admin, tenant).await,
            None => Ok(state.metrics.render()),
        };
        return match text {
            Ok(text) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
            Err(problem) => problem.into_response(),
        };
    }
    let Some(token) = &state.token else {
        let text = format!("{TENANTS_OMITTED}{}", state.metrics.render_without_tenants());
        return ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response();
    };
    let given = headers.get(header::AUTHORIZATION).and_then(|v| v.as_bytes().strip_prefix(b"Bearer "));
    let authorized = given.is_some_and(|g| bool::from(g.ct_eq(token.as_bytes())));
    if !authorized {
        let challenge = [(header::WWW_AUTHENTICATE, "Bearer")];
        return (StatusCode::UNAUTHORIZED, challenge, "a bearer token is needed (admin.token)\n")
            .into_response();
    }
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], state.metrics.render()).into_response()
}

/// Accepts TLS connections with the admin endpoint's certificate.
pub(super) fn secure(tls: Arc<mast_net::listen::tls::TlsListener>) -> Secure {
    Box::new(move |stream| {
        let tls = Arc::clone(&tls);
        Box::pin(async move {
            Ok(Box::new(tls.accept(stream, mast_base::clock::Clock::wall()).await?) as Box<dyn Stream>)
        })
    })
}

async fn readyz(State(state): State<HttpState>, uri: Uri) -> Response {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    let is_for_clients = parameters.any(|parameter| parameter.split('=').next() == Some("clients"));
    let health = if is_for_clients { health_for_clients(&state) } else { state.health };
    let status = if health.is_ready() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, health.report()).into_response()
}

/// Whether a load balancer may send clients here. Those with clean sessions need neither the store nor a quorum.
fn health_for_clients(state: &HttpState) -> Health {
    let health = health_of(Part::Edge, &state.health).without(&["store"]);
    match state.admin.load_full() {
        None => health.register("clients").not_ready("this node is starting, or is only a core node"),
        Some(admin) if admin.edge.get().is_some_and(|edge| !edge.reaches_cluster()) => {
            health.register("link").not_ready("no core node or NATS server responds");
        }
        Some(_) => {}
    }
    health
}

/// Why the endpoint cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen on {address} for metrics and health: {source}; choose another address with admin.bind, or none \
     with admin.bind = []"
)]
pub struct HttpBindError {
    pub address: SocketAddr,
    pub source: std::io::Error,
}

/// Listens on each address.
pub fn bind(addresses: &[SocketAddr]) -> Result<Vec<TcpListener>, HttpBindError> {
    addresses
        .iter()
        .map(|a| {
            mast_net::listen::bind::tcp(*a, BACKLOG).map_err(|source| HttpBindError { address: *a, source })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_config::obs_settings::server_limits;
    use mast_config::{Limits, Place, Sources};
    use mast_obs::http_server::HttpServer;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    fn limits() -> Limits {
        let sources = Sources { place: Place { is_root: true, ..Place::default() }, ..Sources::default() };
        sources.load().unwrap_or_else(|e| panic!("{e}")).limits
    }

    async fn request(state: &HttpState, request: &str) -> String {
        let socket = bind(&[([127, 0, 0, 1], 0).into()]).expect("a free port").pop().expect("one socket");
        let address = socket.local_addr().expect("address");
        let http = HttpServer::new(server_limits(&limits()));
        let server = tokio::spawn(http.serve(socket, router(state.clone(), 1024)));
        let mut client = tokio::net::TcpStream::connect(address).await.expect("connect");
        let text = format!("{request}\r\nHost: x\r\nConnection: close\r\n\r\n");
        client.write_all(text.as_bytes()).await.expect("write");
        let mut response = String::new();
        client.read_to_string(&mut response).await.expect("read");
        server.abort();
        response
    }

    #[tokio::test]
    async fn readyz_returns_503_until_every_component_is_ready() {
        let state = HttpState {
            metrics: Metrics::default(),
            health: Health::default(),
            token: None,
            admin: AdminHandle::default(),
        };
        let store = state.health.register("store");
        let response = request(&state, "GET /readyz HTTP/1.1").await;
        assert!(
            response.starts_with("HTTP/1.1 503") && response.ends_with("store: not ready: starting\n"),
            "{response}"
        );
        store.ready();
        assert!(request(&state, "GET /readyz HTTP/1.1").await.starts_with("HTTP/1.1 200"));
        assert!(request(&state, "GET /livez HTTP/1.1").await.starts_with("HTTP/1.1 200"));
        assert!(request(&state, "GET /other HTTP/1.1").await.starts_with("HTTP/1.1 404"));
    }

    #[tokio::test]
    async fn metrics_require_the_token_if_one_is_configured() {
        let mut state = HttpState {
            metrics: Metrics::default(),
            health: Health::default(),
            token: None,
            admin: AdminHandle::default(),
        };
        mast_obs::process::register(&state.metrics, "n1");
        let response = request(&state, "GET /metrics HTTP/1.1").await;
        assert!(response.starts_with("HTTP/1.1 200") && response.contains("mast_build_info"), "{response}");
        state.token = Some("t0ken".into());
        assert!(request(&state, "GET /metrics HTTP/1.1").await.starts_with("HTTP/1.1 401"));
        let wrong = request(&state, "GET /metrics HTTP/1.1\r\nAuthorization: Bearer t0kem").await;
        assert!(wrong.starts_with("HTTP/1.1 401"));
        let authorized = request(&state, "GET /metrics HTTP/1.1\r\nAuthorization: Bearer t0ken").await;
        assert!(authorized.starts_with("HTTP/1.1 200"));
    }
}
