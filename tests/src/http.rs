//! A small HTTP server for tests. It passes each request to a handler function and records it.

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use rustls::{
    ServerConfig, ServerConnection, StreamOwned,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};

use crate::{broker::DEADLINE, certs::Pair};

/// A received request.
#[derive(Clone, Debug)]
pub struct Request {
    /// The request line.
    pub line: String,
    /// The request line and headers, in lower case.
    pub head: String,
    /// The body.
    pub body: String,
}

/// The response that a handler returns.
#[derive(Clone, Debug)]
pub struct Response {
    /// The status code. With `None`, the server closes the connection without responding.
    pub status: Option<u16>,
    /// Body.
    pub body: String,
    /// The delay before responding.
    pub after: Duration,
}

impl Response {
    /// Creates a 200 response.
    pub fn ok(body: impl ToString) -> Response {
        Response::with(200, body)
    }

    /// Creates a response with the given status.
    pub fn with(status: u16, body: impl ToString) -> Response {
        Response { status: Some(status), body: body.to_string(), after: Duration::ZERO }
    }
}

type Handler = Arc<dyn Fn(&Request) -> Response + Send + Sync>;

/// A running server, stopped on drop.
pub struct Server {
    address: SocketAddr,
    seen: Arc<Mutex<Vec<Request>>>,
    stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    scheme: &'static str,
}

impl Server {
    /// Starts a plain HTTP server on a free loopback port.
    pub fn start(handler: impl Fn(&Request) -> Response + Send + Sync + 'static) -> Server {
        Server::run(None, Arc::new(handler))
    }

    /// Starts an HTTPS server on a free loopback port.
    pub fn start_tls(pair: &Pair, handler: impl Fn(&Request) -> Response + Send + Sync + 'static) -> Server {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let cert = CertificateDer::from_pem_slice(pair.cert.as_bytes()).expect("PEM");
        let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).expect("PEM");
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("protocol versions")
            .with_no_client_auth()
            .with_single_cert(vec![cert], key)
            .expect("a certificate");
        Server::run(Some(Arc::new(config)), Arc::new(handler))
    }

    fn run(tls: Option<Arc<ServerConfig>>, handler: Handler) -> Server {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = socket.local_addr().expect("an address");
        let (seen, stopped) = (Arc::<Mutex<Vec<Request>>>::default(), Arc::new(AtomicBool::new(false)));
        let scheme = if tls.is_some() { "https" } else { "http" };
        let (requests, stop_flag) = (Arc::clone(&seen), Arc::clone(&stopped));
        let thread = std::thread::spawn(move || {
            for stream in socket.incoming().map_while(Result::ok) {
                if stop_flag.load(Ordering::SeqCst) {
                    return;
                }
                let (requests, handler, tls) = (Arc::clone(&requests), Arc::clone(&handler), tls.clone());
                std::thread::spawn(move || {
                    stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
                    match tls.map(|config| ServerConnection::new(config).expect("TLS")) {
                        None => serve(stream, &requests, &*handler),
                        Some(tls) => serve(StreamOwned::new(tls, stream), &requests, &*handler),
                    }
                });
            }
        });
        Server { address, seen, stopped, thread: Some(thread), scheme }
    }

    /// Returns the URL of `path` on this server.
    pub fn url(&self, path: &str) -> String {
        format!("{}://localhost:{}{path}", self.scheme, self.address.port())
    }

    /// Returns the requests received so far.
    pub fn seen(&self) -> Vec<Request> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::SeqCst);
        // Wake the accepting thread. If the connect fails, the thread has already exited.
        drop(TcpStream::connect(self.address));
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap_or_default();
        }
    }
}

/// Serves one request and closes the connection.
fn serve(mut stream: impl Read + Write, seen: &Mutex<Vec<Request>>, handler: &dyn Fn(&Request) -> Response) {
    let Some(request) = read(&mut stream) else { return };
    seen.lock().unwrap_or_else(PoisonError::into_inner).push(request.clone());
    let response = handler(&request);
    std::thread::sleep(response.after);
    if let Some(status) = response.status {
        let body = &response.body;
        let text = format!(
            "HTTP/1.1 {status} X\r\ncontent-type: application/json\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
            body.len()
        );
        // The client may have timed out.
        stream.write_all(text.as_bytes()).and_then(|()| stream.flush()).unwrap_or_default();
    }
}

/// Reads one request. Returns `None` if the connection ends first.
pub fn read(stream: &mut impl Read) -> Option<Request> {
    let mut all = Vec::new();
    let mut block = [0; 4096];
    loop {
        if let Some(end) = all.windows(4).position(|w| w == b"\r\n\r\n") {
            let head = String::from_utf8_lossy(&all[..end]).to_lowercase();
            let length = head.lines().find_map(|l| l.strip_prefix("content-length:"));
            let length: usize = length.map_or(Some(0), |l| l.trim().parse().ok())?;
            if all.len() >= end + 4 + length {
                let line = String::from_utf8_lossy(&all[..end]).lines().next()?.to_owned();
                let body = String::from_utf8_lossy(&all[end + 4..end + 4 + length]).into_owned();
                return Some(Request { line, head, body });
            }
        }
        match stream.read(&mut block) {
            Ok(0) | Err(_) => return None,
            Ok(n) => all.extend_from_slice(&block[..n]),
        }
    }
}
