//! Accepts connections: checks the limits, runs the handshakes and authentication, and then hands each connection to its
//! shard.

pub mod authenticate;
mod enrollment;
mod error;
pub mod failures;
mod handover;
pub mod handshake;
pub mod local;
mod prefixed;
mod scram;
mod service_login;
mod socket;
mod tenant_login;

use crate::accept::authenticate::Authenticator;
use crate::accept::failures::Failures;
use crate::accept::handshake::Handshaker;
use arc_swap::{ArcSwap, ArcSwapOption};
use mast_base::clock::Clock;
use mast_base::task;
use mast_config::{Config, Endpoint, Listener};
use mast_core::conn::handshake::HandshakeConfig;
use mast_mailbox::Mailbox;
use mast_net::listen::OpenListener;
use mast_net::listen::admission::{Admission, Refusal};
use mast_net::listen::bind::{self, Bound};
use mast_net::listen::socket::Socket;
use mast_obs::log::RateLimited;

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::UnixListener;
use tokio::task::JoinHandle;

/// The acceptor's settings, which a reload replaces.
pub struct ActiveConfig {
    /// The configuration.
    pub config: Arc<Config>,
    /// The limits for CONNECT.
    pub handshake: Arc<HandshakeConfig>,
}

/// The state that all listeners share.
pub struct Acceptor {
    /// The configuration in use.
    pub active: ArcSwap<ActiveConfig>,
    /// Authenticates clients.
    pub authenticator: Arc<Authenticator>,
    /// Enforces the connection limits.
    pub admission: Arc<Admission>,
    /// Counts failed handshakes.
    pub failures: Arc<Failures>,
    /// Mailboxes of the shards.
    pub shards: Vec<Arc<Mailbox>>,
    /// Rate limits log lines about clients, by cause.
    pub log_limit: Arc<RateLimited<&'static str>>,
    /// The broker's clock.
    pub clock: Clock,
}

/// A raw connection, just accepted.
pub struct Accepted {
    /// The socket, non-blocking.
    pub socket: Socket,
    /// The peer's address; `None` for Unix sockets.
    pub ip: Option<IpAddr>,
    /// The peer's port; 0 for Unix sockets.
    pub port: u16,
    /// The peer's address as text, for log lines.
    pub peer: String,
}

/// The pause after a failed accept, for example when file descriptors have run out.
const ACCEPT_ERROR_PAUSE: Duration = Duration::from_millis(100);

impl Acceptor {
    /// Starts listening on a listener's sockets, and spawns their accept loops.
    ///
    /// # Errors
    /// A socket cannot listen, or the runtime cannot register it.
    pub fn listen(self: &Arc<Self>, open: OpenListener) -> io::Result<Vec<JoinHandle<()>>> {
        let OpenListener { settings, sockets, tls } = open;
        let backlog = self.active.load().config.limits.backlog;
        bind::listen(&settings, &sockets, backlog).map_err(io::Error::other)?;
        if let Some(tls) = &tls {
            task::spawn(Arc::clone(tls).watch());
        }
        let name: Arc<str> = Arc::from(settings.name.as_str());
        let shards = self.shards.iter().map(handover::Handover::new).collect();
        let handshaker = Arc::new(Handshaker {
            acceptor: Arc::clone(self),
            name,
            shards,
            opened: Arc::new(settings),
            tls,
            anonymous: ArcSwapOption::empty(),
        });
        let mut loops = Vec::new();
        match sockets {
            Bound::Tcp(sockets) => {
                for socket in sockets {
                    let socket = AcceptSocket::register(socket)?;
                    loops.push(task::spawn(Acceptor::tcp_loop(
                        Arc::clone(self),
                        Arc::clone(&handshaker),
                        socket,
                    )));
                }
            }
            Bound::Unix(unix) => {
                let socket = UnixListener::from_std(unix.socket.try_clone()?)?;
                let (acceptor, handshaker) = (Arc::clone(self), Arc::clone(&handshaker));
                loops.push(task::spawn(async move {
                    // The socket file is removed when this guard is dropped.
                    let _file = unix;
                    Acceptor::unix_loop(acceptor, handshaker, socket).await;
                }));
            }
            Bound::Other(mut accepted) => {
                let (acceptor, handshaker) = (Arc::clone(self), Arc::clone(&handshaker));
                loops.push(task::spawn(async move {
                    while let Some((stream, address)) = accepted.recv().await {
                        let (ip, port, peer) =
                            (Some(canonical(address.ip())), address.port(), address.to_string());
                        acceptor
                            .admit(&handshaker, Accepted { socket: Socket::Other(stream), ip, port, peer });
                    }
                }));
            }
        }
        Ok(loops)
    }

    async fn tcp_loop(self: Arc<Self>, handshaker: Arc<Handshaker>, socket: AcceptSocket) {
        loop {
            match socket.accept().await {
                Ok((stream, address)) => {
                    let (ip, port, peer) =
                        (Some(canonical(address.ip())), address.port(), address.to_string());
                    self.admit(&handshaker, Accepted { socket: Socket::Tcp(stream), ip, port, peer });
                }
                Err(error) => self.accept_failed(&handshaker.name, &error).await,
            }
        }
    }

    async fn unix_loop(self: Arc<Self>, handshaker: Arc<Handshaker>, socket: UnixListener) {
        loop {
            match socket.accept().await {
                Ok((stream, _)) => match stream.into_std() {
                    Ok(stream) => {
                        let peer = unix_peer(&handshaker.opened);
                        self.admit(
                            &handshaker,
                            Accepted { socket: Socket::Unix(stream), ip: None, port: 0, peer },
                        );
                    }
                    Err(error) => mast_base::debug!(%error, "connection closed before the handshake"),
                },
                Err(error) => self.accept_failed(&handshaker.name, &error).await,
            }
        }
    }

    /// Applies a configuration to new connections.
    pub fn reconfigure(&self, active: ActiveConfig) {
        self.admission.reconfigure(&active.config.limits);
        self.authenticator.chains.reconfigure(&active.config.limits);
        self.active.store(Arc::new(active));
    }

    /// Starts the handshake of a connection, or closes it if a limit refuses it.
    fn admit(&self, handshaker: &Arc<Handshaker>, accepted: Accepted) {
        let now = Duration::from_micros(self.clock.mono().0);
        let active = self.active.load_full();
        let listener = handshaker.listener(&active.config);
        // A trusted proxy is exempt from per-source limits. They apply to each client once the proxy has named it.
        let behind_proxy = |ip: &IpAddr| {
            listener.proxy.as_ref().is_some_and(|proxy| proxy.trusts(*ip))
                || listener.ws.is_some() && active.config.auth.trusts_proxy(*ip)
        };
        let source = accepted.ip.filter(|ip| !behind_proxy(ip));
        match self.admission.admit(&handshaker.name, listener.max_connections, source, now) {
            Ok(admitted) => {
                // The large future is created when it runs, so a burst of handshakes that finish at once reuses its memory.
                let handshaker = Arc::clone(handshaker);
                task::spawn(
                    async move { Box::pin(handshaker.run(accepted, admitted, listener, active)).await },
                );
            }
            Err(refusal) => self.log_refusal(&accepted.peer, refusal),
        }
    }

    fn log_refusal(&self, peer: &str, refusal: Refusal) {
        let now = Duration::from_micros(self.clock.mono().0);
        if let Some(held_back) = self.log_limit.permit(refusal.reason(), now) {
            mast_base::warn!(%peer, reason = refusal.reason(), held_back, "connection refused");
        }
    }

    async fn accept_failed(&self, listener: &str, error: &io::Error) {
        let now = Duration::from_micros(self.clock.mono().0);
        if let Some(held_back) = self.log_limit.permit("accept", now) {
            mast_base::error!(listener, %error, held_back, "failed to accept a connection");
        }
        tokio::time::sleep(ACCEPT_ERROR_PAUSE).await;
    }
}

/// A listening socket that is registered with the runtime. Tokio's own listener would also register every accepted socket,
/// and `AsyncFd` has no safe constructor. So the descriptor is wrapped as a stream, which is used only to wait for readiness.
struct AcceptSocket(tokio::net::TcpStream);

impl AcceptSocket {
    fn register(listener: TcpListener) -> io::Result<AcceptSocket> {
        // Small packets must not wait for acknowledgements of earlier ones. Accepted sockets inherit this.
        socket2::SockRef::from(&listener).set_tcp_nodelay(true)?;
        tokio::net::TcpStream::from_std(OwnedFd::from(listener).into()).map(AcceptSocket)
    }

    /// Accepts a non-blocking socket, without registering it with the runtime.
    async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let accept = || accept_nonblocking(&socket2::SockRef::from(&self.0));
        let (socket, address) = self.0.async_io(Interest::READABLE, accept).await?;
        Ok((socket.into(), address.as_socket().ok_or(io::ErrorKind::NotConnected)?))
    }
}

#[cfg(target_os = "linux")]
fn accept_nonblocking(listener: &socket2::Socket) -> io::Result<(socket2::Socket, socket2::SockAddr)> {
    use rustix::net::SocketFlags;
    listener.accept4((SocketFlags::NONBLOCK | SocketFlags::CLOEXEC).bits().cast_signed())
}

#[cfg(not(target_os = "linux"))]
fn accept_nonblocking(listener: &socket2::Socket) -> io::Result<(socket2::Socket, socket2::SockAddr)> {
    let (socket, address) = listener.accept()?;
    socket.set_nonblocking(true)?;
    Ok((socket, address))
}

fn unix_peer(listener: &Listener) -> String {
    match &listener.endpoint {
        Endpoint::Unix { path, .. } => path.display().to_string(),
        Endpoint::Tcp { .. } => String::from("unix"),
    }
}

/// Converts the IPv4-mapped address of a dual-stack socket's client to IPv4.
fn canonical(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V6(v6) => v6.to_ipv4_mapped().map_or(ip, IpAddr::V4),
        IpAddr::V4(_) => ip,
    }
}
