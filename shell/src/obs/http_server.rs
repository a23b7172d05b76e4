//! The HTTP server of the admin endpoint. It limits the number of connections, and the time for a request's headers, an
//! idle connection and a response. When it is full, it closes the oldest idle connection, so holding connections open
//! cannot block a health check.

use std::{
    collections::BTreeMap,
    io,
    net::TcpListener,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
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
use tokio::{net::TcpStream, task::AbortHandle};

use super::Metrics;
use crate::config::Limits;

/// The longest time from a request's headers to the start of its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time a connection closes once its current response is complete. A client that reads that response too slowly
/// is disconnected.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(300);
/// The pause after a failed accept, for example when file descriptors have run out.
const ACCEPT_ERROR_PAUSE: Duration = Duration::from_millis(100);

/// A connection, with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// Runs the TLS handshake of a connection.
pub(crate) type Secure = Box<
    dyn Fn(TcpStream) -> futures_util::future::BoxFuture<'static, io::Result<Box<dyn Stream>>> + Send + Sync,
>;

/// Marks a response whose body may take longer than a connection's lifetime, for as long as its producer is alive.
#[derive(Clone, Default)]
pub(crate) struct Streaming(pub std::sync::Weak<()>);

/// One open connection.
struct Slot {
    /// A request is in progress, so the connection is not closed to make room.
    busy: Arc<AtomicBool>,
    task: AbortHandle,
}

#[derive(Default)]
struct Slots {
    next: u64,
    /// By sequence number, so the oldest is first.
    open: BTreeMap<u64, Slot>,
}

/// The server's limits and its open connections.
pub struct HttpServer {
    max_connections: usize,
    head_timeout: Duration,
    slots: Mutex<Slots>,
    secure: Option<Secure>,
    closed_timeout: AtomicU64,
    closed_full: AtomicU64,
}

// The TLS acceptor is only read.
impl std::panic::UnwindSafe for HttpServer {}
impl std::panic::RefUnwindSafe for HttpServer {}

/// Removes a connection's slot when its task ends or is aborted.
struct SlotGuard(Arc<HttpServer>, u64);

impl Drop for SlotGuard {
    fn drop(&mut self) {
        self.0.slots.lock().unwrap_or_else(PoisonError::into_inner).open.remove(&self.1);
    }
}

impl HttpServer {
    /// A server without TLS.
    pub fn new(limits: &Limits) -> Arc<HttpServer> {
        HttpServer::with_tls(limits, None)
    }

    pub(crate) fn with_tls(limits: &Limits, secure: Option<Secure>) -> Arc<HttpServer> {
        Arc::new(HttpServer {
            max_connections: limits.max_admin_connections,
            head_timeout: limits.admin_timeout,
            slots: Mutex::default(),
            secure,
            closed_timeout: AtomicU64::new(0),
            closed_full: AtomicU64::new(0),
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
                Ok((stream, _)) => self.admit(stream, router.clone()),
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection at the administration endpoint");
                    tokio::time::sleep(ACCEPT_ERROR_PAUSE).await;
                }
            }
        }
    }

    /// Starts serving a connection. If the server is full, this replaces the oldest idle connection, or is closed if none
    /// is idle.
    fn admit(self: &Arc<Self>, stream: TcpStream, router: Router) {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        if slots.open.len() >= self.max_connections {
            self.closed_full.fetch_add(1, Ordering::Relaxed);
            let idle = slots.open.iter().find(|(_, slot)| !slot.busy.load(Ordering::Relaxed));
            let Some(number) = idle.map(|(number, _)| *number) else { return };
            if let Some(slot) = slots.open.remove(&number) {
                slot.task.abort();
            }
        }
        let number = slots.next;
        slots.next += 1;
        let busy = Arc::new(AtomicBool::new(false));
        let guard = SlotGuard(Arc::clone(self), number);
        let run = Arc::clone(self).run(stream, router, Arc::clone(&busy));
        let task = tokio::spawn(async move {
            let _guard = guard;
            run.await;
        });
        slots.open.insert(number, Slot { busy, task: task.abort_handle() });
    }

    async fn run(self: Arc<Self>, stream: TcpStream, router: Router, busy: Arc<AtomicBool>) {
        let Ok(peer) = stream.set_nodelay(true).and(stream.peer_addr()) else { return };
        let stream: Box<dyn Stream> = match &self.secure {
            None => Box::new(stream),
            Some(secure) => match tokio::time::timeout(self.head_timeout, secure(stream))
                .await
                .unwrap_or_else(|late| Err(late.into()))
            {
                Ok(stream) => stream,
                Err(error) => {
                    return tracing::debug!(%error, %peer, "TLS handshake failed at the admin endpoint");
                }
            },
        };
        let streaming = Arc::new(Mutex::new(Streaming::default()));
        let service = TimedRouter {
            inner: TowerToHyperService::new(router),
            busy,
            peer,
            streaming: Arc::clone(&streaming),
        };
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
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
            Err(error) => tracing::debug!(%error, "a connection to the administration endpoint ended"),
        }
    }
}

/// The router, with a deadline for each request.
struct TimedRouter {
    inner: TowerToHyperService<Router>,
    peer: std::net::SocketAddr,
    busy: Arc<AtomicBool>,
    streaming: Arc<Mutex<Streaming>>,
}

impl Service<Request<Incoming>> for TimedRouter {
    type Response = axum::response::Response;
    type Error = std::convert::Infallible;
    type Future = std::pin::Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        use axum::{
            http::{StatusCode, header::CONNECTION},
            response::IntoResponse,
        };
        request.extensions_mut().insert(ConnectInfo(self.peer));
        self.busy.store(true, Ordering::Relaxed);
        let (response, busy) = (self.inner.call(request), Arc::clone(&self.busy));
        let streaming = Arc::clone(&self.streaming);
        Box::pin(async move {
            let response = tokio::time::timeout(RESPONSE_TIMEOUT, response).await;
            match response.iter().flatten().find_map(|response| response.extensions().get::<Streaming>()) {
                Some(body) => streaming.lock().unwrap_or_else(PoisonError::into_inner).clone_from(body),
                None => busy.store(false, Ordering::Relaxed),
            }
            response.unwrap_or_else(|_| {
                let close = [(CONNECTION, "close")];
                Ok((StatusCode::REQUEST_TIMEOUT, close, "the request timed out\n").into_response())
            })
        })
    }
}

// Released path.
pub use HttpServer as HttpDoor;
