//! The HTTP server of the admin endpoint. It limits the number of connections, and the time for a request's headers, an
//! idle connection and a response. When it is full, a new connection replaces one that has no authenticated request in
//! progress, so holding connections open cannot block a health check. The replaced one may still finish a request.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use axum::Router;
use axum::extract::ConnectInfo;
use hyper::{Request, body::Incoming, server::conn::http1, service::Service};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::Metrics;
use super::http_slots::{Slot, Slots};
use mast_base::model::problem::Problem;

/// The longest time from a request's headers to the start of its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time a connection closes once its current response is complete. A client that reads that response too slowly
/// is disconnected.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(300);
/// How long a stopping server waits for its last responses, and how often it looks.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The pause after a failed accept, for example when file descriptors have run out.
const ACCEPT_ERROR_PAUSE: Duration = Duration::from_millis(100);
/// The size of a connection's read buffer, which bounds a request's headers.
const MAX_BUFFER_BYTES: usize = 128 << 10;

/// The limits of an [`HttpServer`].
#[derive(Clone, Copy, Debug)]
pub struct ServerLimits {
    /// The time that a client has to send a request's headers.
    pub head_timeout: Duration,
    pub max_connections: usize,
    /// The process's memory budget in bytes, if it is known.
    pub memory_budget: Option<u64>,
}

/// The number of unauthenticated connections that fit into an eighth of the open files and a quarter of the memory budget.
fn affordable_connections(limits: ServerLimits) -> usize {
    let by_files = super::process::open_file_limit().unwrap_or(u64::MAX) / 8;
    let by_memory = limits.memory_budget.unwrap_or(u64::MAX) / 4 / MAX_BUFFER_BYTES as u64;
    usize::try_from(by_files.min(by_memory)).unwrap_or(usize::MAX)
}

/// A connection, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// Runs the TLS handshake of a connection.
pub type Secure = Box<
    dyn Fn(TcpStream) -> futures_util::future::BoxFuture<'static, io::Result<Box<dyn Stream>>> + Send + Sync,
>;

/// Marks a response whose body may take longer than a connection's lifetime, for as long as its producer is alive.
#[derive(Clone, Default)]
pub struct Streaming(pub std::sync::Weak<()>);

/// The server's limits and its open connections.
pub struct HttpServer {
    head_timeout: Duration,
    slots: Arc<Slots>,
    secure: Option<Secure>,
    closed_timeout: AtomicU64,
    closed_full: AtomicU64,
    is_stopping: watch::Sender<bool>,
}

// The TLS acceptor is only read.
impl std::panic::UnwindSafe for HttpServer {}
impl std::panic::RefUnwindSafe for HttpServer {}

impl HttpServer {
    /// A server without TLS.
    pub fn new(limits: ServerLimits) -> Arc<HttpServer> {
        HttpServer::with_tls(limits, None)
    }

    pub fn with_tls(limits: ServerLimits, secure: Option<Secure>) -> Arc<HttpServer> {
        Arc::new(HttpServer {
            head_timeout: limits.head_timeout,
            slots: Slots::new(limits.max_connections, affordable_connections(limits)),
            secure,
            closed_timeout: AtomicU64::new(0),
            closed_full: AtomicU64::new(0),
            is_stopping: watch::Sender::new(false),
        })
    }

    /// Registers the count of connections that the server closed.
    pub fn register(self: &Arc<Self>, metrics: &Metrics) {
        let server = Arc::clone(self);
        metrics.register(move |out| {
            let help = "Connections to the administration endpoint closed by the broker, by reason.";
            for (reason, count) in [("timeout", &server.closed_timeout), ("full", &server.closed_full)] {
                let count = count.load(Ordering::Relaxed);
                out.counter("mast_admin_connections_cut_total", help, &[("reason", reason)], count);
            }
        });
    }

    /// Serves one socket until the task is dropped. Needs a tokio runtime.
    ///
    /// # Errors
    /// The runtime cannot register the socket.
    pub async fn serve(self: Arc<Self>, socket: TcpListener, router: Router) -> io::Result<()> {
        let socket = tokio::net::TcpListener::from_std(socket)?;
        loop {
            match socket.accept().await {
                Ok((stream, peer)) => {
                    self.admit(stream, peer, router.clone());
                    // Lets the connection read its request before a burst of newer ones can replace it.
                    tokio::task::yield_now().await;
                }
                Err(error) => {
                    mast_base::warn!(%error, "failed to accept a connection at the administration endpoint");
                    tokio::time::sleep(ACCEPT_ERROR_PAUSE).await;
                }
            }
        }
    }

    /// Responds to the requests that are still in progress, before the process ends.
    pub async fn stop(&self) {
        self.is_stopping.send_replace(true);
        let served = async {
            while self.slots.has_requests() {
                tokio::time::sleep(STOP_POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(STOP_TIMEOUT, served).await.unwrap_or_default();
    }

    /// Starts serving a connection. If the server is full, this replaces another one.
    fn admit(self: &Arc<Self>, stream: TcpStream, peer: SocketAddr, router: Router) {
        if self.slots.admit(peer.ip(), |slot| Arc::clone(self).run(stream, peer, router, slot)) {
            self.closed_full.fetch_add(1, Ordering::Relaxed);
        }
    }

    async fn run(self: Arc<Self>, stream: TcpStream, peer: SocketAddr, router: Router, slot: Slot) {
        let Ok(()) = stream.set_nodelay(true) else { return };
        let stream: Box<dyn Stream> = match &self.secure {
            None => Box::new(stream),
            Some(secure) => match tokio::time::timeout(self.head_timeout, secure(stream))
                .await
                .unwrap_or_else(|late| Err(late.into()))
            {
                Ok(stream) => stream,
                Err(error) => {
                    return mast_base::debug!(%error, %peer, "TLS handshake failed at the admin endpoint");
                }
            },
        };
        let streaming = Arc::new(Mutex::new(Streaming::default()));
        let service = TimedRouter {
            inner: TowerToHyperService::new(router),
            slot,
            peer,
            streaming: Arc::clone(&streaming),
            is_stopping: self.is_stopping.subscribe(),
        };
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            // A client may close its side after the request, and still wait for the response.
            .half_close(true)
            .max_buf_size(MAX_BUFFER_BYTES)
            .header_read_timeout(self.head_timeout)
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades();
        tokio::pin!(connection);
        let ended = tokio::select! {
            ended = connection.as_mut() => ended,
            () = tokio::time::sleep(CONNECTION_LIFETIME) => {
                connection.as_mut().graceful_shutdown();
                loop {
                    let producing = streaming.lock().unwrap_or_else(PoisonError::into_inner).0.strong_count() > 0;
                    match tokio::time::timeout(RESPONSE_TIMEOUT, connection.as_mut()).await {
                        Ok(ended) => break ended,
                        Err(_) if producing => {}
                        Err(_) => {
                            self.closed_timeout.fetch_add(1, Ordering::Relaxed);
                            return;
                        }
                    }
                }
            }
        };
        match ended {
            Ok(()) => {}
            Err(error) if error.is_timeout() => {
                self.closed_timeout.fetch_add(1, Ordering::Relaxed);
            }
            // The client disconnected, or did not speak HTTP.
            Err(error) => mast_base::debug!(%error, "a connection to the administration endpoint ended"),
        }
    }
}

/// The router, with a deadline for each request.
struct TimedRouter {
    inner: TowerToHyperService<Router>,
    peer: SocketAddr,
    slot: Slot,
    streaming: Arc<Mutex<Streaming>>,
    is_stopping: watch::Receiver<bool>,
}

fn stopping() -> Problem {
    Problem::new(
        503,
        "stopping",
        "the broker stopped during the request; the change may still have been applied",
        "check the result once the broker is back, then repeat the request if needed",
    )
}

impl Service<Request<Incoming>> for TimedRouter {
    type Response = axum::response::Response;
    type Error = !;
    type Future = std::pin::Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        use axum::{http::header::CONNECTION, response::IntoResponse};
        request.extensions_mut().insert(ConnectInfo(self.peer));
        request.extensions_mut().insert(self.slot.clone());
        self.slot.start_request();
        let (response, slot) = (self.inner.call(request), self.slot.clone());
        let streaming = Arc::clone(&self.streaming);
        let mut is_stopping = self.is_stopping.clone();
        Box::pin(async move {
            let response = tokio::select! {
                biased;
                Ok(response) = response => Ok(response),
                () = tokio::time::sleep(RESPONSE_TIMEOUT) => Err(Problem::slow()),
                Ok(()) = async { is_stopping.wait_for(|is_stopping| *is_stopping).await.map(drop) } => Err(stopping()),
            };
            match response.iter().find_map(|response| response.extensions().get::<Streaming>()) {
                Some(body) => {
                    slot.stream(body.0.clone());
                    streaming.lock().unwrap_or_else(PoisonError::into_inner).clone_from(body);
                }
                None => slot.end_request(),
            }
            let close = [(CONNECTION, "close")];
            Ok(match response {
                // An upgrade takes the connection out of this server.
                Ok(response) if slot.is_leaving() && !response.status().is_informational() => {
                    (close, response).into_response()
                }
                Ok(response) => response,
                Err(problem) => (close, problem).into_response(),
            })
        })
    }
}
