//! The sockets of a listener. They are bound early, so that an address in use is reported at once, and listen late, so that
//! clients are refused until the broker can serve them. Errors include a hint.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    os::unix::{
        fs::{FileTypeExt, PermissionsExt},
        net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
};

use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, Type};

use tokio::sync::mpsc::Receiver;

use crate::listen::socket::Stream;
use mast_config::{Endpoint, Listener};

/// An address that cannot be listened on. `problem` gives the cause and a hint.
#[derive(Debug, thiserror::Error)]
#[error("listener {listener}: cannot listen on {address}: {problem}")]
pub struct BindError {
    pub listener: String,
    pub address: String,
    pub problem: String,
}

/// The start of [`BindError::problem`] if the address is taken.
const IN_USE: &str = "another process listens there";

impl BindError {
    pub fn is_address_in_use(&self) -> bool {
        self.problem.starts_with(IN_USE)
    }
}

/// The bound, non-blocking sockets of one listener. They accept connections after [`listen`].
#[derive(Debug)]
pub enum Bound {
    Tcp(Vec<TcpListener>),
    Unix(BoundUnix),
    /// Connections that a simulated platform accepts, each with its peer's address.
    Other(Receiver<(Box<dyn Stream>, SocketAddr)>),
}

/// A Unix socket whose file is removed when it is dropped.
#[derive(Debug)]
pub struct BoundUnix {
    pub socket: UnixListener,
    path: PathBuf,
    /// The file's device and inode, so that a successor's file at the same path is not removed.
    identity: Option<(u64, u64)>,
}

impl Drop for BoundUnix {
    fn drop(&mut self) {
        if self.identity.is_some() && identity(&self.path) == self.identity {
            // If this fails, the next start finds the file stale and replaces it.
            std::fs::remove_file(&self.path).ok();
        }
    }
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    use std::os::unix::fs::MetadataExt;
    std::fs::symlink_metadata(path).ok().map(|m| (m.dev(), m.ino()))
}

impl Bound {
    /// The addresses in use, as they are logged.
    pub fn addresses(&self) -> Vec<String> {
        match self {
            Bound::Tcp(sockets) => {
                sockets.iter().filter_map(|s| s.local_addr().ok()).map(|a| a.to_string()).collect()
            }
            Bound::Unix(unix) => vec![unix.path.display().to_string()],
            Bound::Other(_) => Vec::new(),
        }
    }
}

/// Starts listening on the bound sockets.
///
/// # Errors
/// A socket cannot listen, because another process bound the same address and listened first.
pub fn listen(listener: &Listener, bound: &Bound, backlog: u32) -> Result<(), BindError> {
    let backlog = i32::try_from(backlog).unwrap_or(i32::MAX);
    match bound {
        Bound::Unix(unix) => SockRef::from(&unix.socket)
            .listen(backlog)
            .map_err(|e| error(listener, &unix.path.display().to_string(), unix_problem(&e))),
        // Such connections wait in the channel.
        Bound::Other(_) => Ok(()),
        Bound::Tcp(sockets) => sockets.iter().try_for_each(|socket| {
            SockRef::from(socket).listen(backlog).map_err(|e| {
                let address = socket.local_addr();
                let shown = address.as_ref().map_or_else(ToString::to_string, ToString::to_string);
                let problem = address.map_or_else(|_| e.to_string(), |a| tcp_problem(&e, listener, a));
                error(listener, &shown, problem)
            })
        }),
    }
}

/// Binds all sockets of a listener. With port 0 all addresses get the same free port.
pub fn open(listener: &Listener) -> Result<Bound, BindError> {
    match &listener.endpoint {
        Endpoint::Unix { path, mode } => unix(path, *mode)
            .map(Bound::Unix)
            .map_err(|e| error(listener, &path.display().to_string(), unix_problem(&e))),
        Endpoint::Tcp { addresses, optional_v6 } => {
            let mut sockets: Vec<TcpListener> = Vec::new();
            for address in addresses {
                let mut wanted = *address;
                if wanted.port() == 0 {
                    let first = sockets.first().and_then(|s| s.local_addr().ok());
                    wanted.set_port(first.map_or(0, |a| a.port()));
                }
                match bound(wanted) {
                    Ok(socket) => sockets.push(socket),
                    // A machine without IPv6 may still start, unless an IPv6 address was configured explicitly.
                    Err(e) if *optional_v6 && wanted.is_ipv6() && !sockets.is_empty() && no_ipv6(&e) => {}
                    Err(e) => {
                        return Err(error(listener, &wanted.to_string(), tcp_problem(&e, listener, wanted)));
                    }
                }
            }
            Ok(Bound::Tcp(sockets))
        }
    }
}

/// Binds a TCP socket and starts listening.
pub fn tcp(address: SocketAddr, backlog: u32) -> io::Result<TcpListener> {
    let socket = bound(address)?;
    SockRef::from(&socket).listen(i32::try_from(backlog).unwrap_or(i32::MAX))?;
    Ok(socket)
}

/// Binds a non-blocking TCP socket with SO_REUSEADDR. An IPv6 address accepts no IPv4 connections.
fn bound(address: SocketAddr) -> io::Result<TcpListener> {
    let domain = if address.is_ipv6() { Domain::IPV6 } else { Domain::IPV4 };
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Binds a non-blocking Unix socket, which appears at `path` with its permissions already set. It replaces a stale socket
/// file, but not a live socket or any other kind of file.
pub fn unix(path: &Path, mode: u32) -> io::Result<BoundUnix> {
    if let Ok(metadata) = std::fs::symlink_metadata(path) {
        if !metadata.file_type().is_socket() {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the path exists and is not a socket"));
        }
        match UnixStream::connect(path) {
            Ok(_) => return Err(io::ErrorKind::AddrInUse.into()),
            Err(e) if e.kind() == io::ErrorKind::ConnectionRefused => {}
            Err(e) => return Err(e),
        }
    }
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    let temporary = path.with_file_name(name);
    match std::fs::remove_file(&temporary) {
        Ok(()) => {}
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        Err(e) => return Err(e),
    }
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&SockAddr::unix(&temporary)?)?;
    std::fs::set_permissions(&temporary, std::fs::Permissions::from_mode(mode))?;
    std::fs::rename(&temporary, path)?;
    socket.set_nonblocking(true)?;
    Ok(BoundUnix { socket: socket.into(), path: path.to_owned(), identity: identity(path) })
}

fn no_ipv6(e: &io::Error) -> bool {
    // 97 is EAFNOSUPPORT, which has no `ErrorKind`.
    e.kind() == io::ErrorKind::AddrNotAvailable || e.raw_os_error() == Some(97)
}

fn error(listener: &Listener, address: &str, problem: String) -> BindError {
    BindError { listener: listener.name.clone(), address: address.to_owned(), problem }
}

fn tcp_problem(e: &io::Error, listener: &Listener, address: SocketAddr) -> String {
    let port = address.port();
    let key = format!("listener.{}.port", listener.name);
    match e.kind() {
        io::ErrorKind::AddrInUse => format!(
            "{IN_USE} (`ss -ltnp sport = :{port}` names it); stop it, or choose another port \
             with --port or {key}"
        ),
        io::ErrorKind::PermissionDenied => format!(
            "no permission; ports below 1024 need CAP_NET_BIND_SERVICE, or choose a higher one with {key}"
        ),
        io::ErrorKind::AddrNotAvailable => {
            format!("this machine has no such address; correct listener.{}.bind", listener.name)
        }
        _ => e.to_string(),
    }
}

fn unix_problem(e: &io::Error) -> String {
    match e.kind() {
        io::ErrorKind::AddrInUse => format!("{IN_USE}; stop it or choose another path"),
        io::ErrorKind::AlreadyExists => format!("{e}; remove it or choose another path"),
        io::ErrorKind::NotFound => "the directory does not exist; create it".into(),
        io::ErrorKind::PermissionDenied => "no permission to create a file in this directory".into(),
        _ => e.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listener(endpoint: Endpoint) -> Listener {
        Listener {
            name: "main".into(),
            endpoint,
            ws: None,
            tls: None,
            proxy: None,
            proxy_identity: false,
            max_connections: 0,
            allow_anonymous: true,
            is_anonymous_by_default: false,
            tenant: None,
            authenticators: Vec::new(),
            automatic: false,
            password_file: None,
            acl_file: None,
            accepts_services: false,
            clients: mast_config::ListenerClients::NONE,
        }
    }

    fn loopback(port: u16) -> Listener {
        let addresses = vec![([127, 0, 0, 1], port).into(), (std::net::Ipv6Addr::LOCALHOST, port).into()];
        listener(Endpoint::Tcp { addresses, optional_v6: true })
    }

    #[test]
    fn the_error_for_a_port_in_use_names_it_and_gives_a_hint() {
        let first = tcp(([127, 0, 0, 1], 0).into(), 16).expect("a free port");
        let port = first.local_addr().expect("address").port();
        let error = open(&loopback(port)).expect_err("the port is taken").to_string();
        assert!(error.contains(&format!("127.0.0.1:{port}")), "{error}");
        assert!(error.contains("--port") && error.contains("listener.main.port"), "{error}");
    }

    #[test]
    fn clients_are_refused_until_the_listener_listens() {
        let settings = loopback(0);
        let bound = open(&settings).expect("free ports");
        let Bound::Tcp(sockets) = &bound else { panic!("not TCP") };
        let address = sockets[0].local_addr().expect("address");
        let refused = std::net::TcpStream::connect(address).expect_err("nobody listens yet");
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        // Like another process that binds the same address, but listens later.
        let rival = super::bound(address).expect("bound as well");
        listen(&settings, &bound, 16).expect("listens");
        std::net::TcpStream::connect(address).expect("connects");
        let late = listen(&settings, &Bound::Tcp(vec![rival]), 16).expect_err("taken").to_string();
        assert!(late.contains("another process listens there"), "{late}");
    }

    #[test]
    fn port_zero_gives_all_addresses_the_same_port() {
        let bound = open(&loopback(0)).expect("free ports");
        let Bound::Tcp(sockets) = &bound else { panic!("not TCP") };
        let ports: Vec<_> = sockets.iter().filter_map(|s| s.local_addr().ok()).map(|a| a.port()).collect();
        assert!(ports.iter().all(|p| *p != 0 && *p == ports[0]), "{ports:?}");
    }

    #[test]
    fn a_unix_socket_gets_its_mode_replaces_a_stale_file_and_is_removed_on_drop() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("mast.sock");
        drop(UnixListener::bind(&path).expect("bind"));
        assert!(path.exists(), "a stale file");
        let bound = unix(&path, 0o600).expect("the stale file is replaced");
        assert_eq!(std::fs::metadata(&path).expect("metadata").permissions().mode() & 0o777, 0o600);
        UnixStream::connect(&path).expect_err("nobody listens yet");
        let (bound, settings) = (Bound::Unix(bound), loopback(0));
        listen(&settings, &bound, 16).expect("listens");
        UnixStream::connect(&path).expect("connect");
        let second = unix(&path, 0o600).expect_err("the socket is alive");
        assert_eq!(second.kind(), io::ErrorKind::AddrInUse);
        drop(bound);
        assert!(!path.exists());
    }

    #[test]
    fn a_file_that_is_not_a_socket_is_not_replaced() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("precious");
        std::fs::write(&path, "data").expect("write");
        let endpoint = Endpoint::Unix { path: path.clone(), mode: 0o660 };
        let error = open(&listener(endpoint)).expect_err("in the way").to_string();
        assert!(error.contains("is not a socket"), "{error}");
        assert_eq!(std::fs::read_to_string(&path).expect("still there"), "data");
    }
}
