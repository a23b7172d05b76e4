//! A TCP relay that a test can close, and an HTTP proxy for CONNECT requests.

use crate::broker::fresh_ip;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

#[derive(Default)]
struct State {
    is_closed: bool,
    streams: Vec<TcpStream>,
    requests: Vec<String>,
}

/// Its threads end with the test's process.
pub struct Tunnel {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads a CONNECT request, and returns its head and target.
fn read_connect(client: &mut TcpStream) -> std::io::Result<(String, String)> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let mut byte = [0];
        client.read_exact(&mut byte)?;
        head.push(byte[0].into());
    }
    let target = head.split(' ').nth(1).unwrap_or_default().replace("localhost", "127.0.0.1");
    Ok((head, target))
}

fn relay(mut client: TcpStream, to: Option<SocketAddr>, state: &Mutex<State>) -> std::io::Result<()> {
    let server = match to {
        Some(to) => TcpStream::connect(to)?,
        None => {
            let (head, target) = read_connect(&mut client)?;
            lock(state).requests.push(head);
            let target = target.parse().ok().filter(|target: &SocketAddr| target.ip().is_loopback());
            let server = TcpStream::connect(target.ok_or(std::io::ErrorKind::PermissionDenied)?)?;
            client.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n")?;
            server
        }
    };
    match &mut *lock(state) {
        State { is_closed: true, .. } => return Ok(()),
        State { streams, .. } => streams.extend([client.try_clone()?, server.try_clone()?]),
    }
    std::thread::scope(|scope| {
        for (mut from, mut to) in [(&client, &server), (&server, &client)] {
            scope.spawn(move || {
                to.set_nodelay(true).and(std::io::copy(&mut from, &mut to)).and(to.shutdown(Shutdown::Both))
            });
        }
    });
    Ok(())
}

impl Tunnel {
    /// Relays every connection to `target`.
    pub fn to(target: SocketAddr) -> Tunnel {
        Tunnel::start(Some(target))
    }

    /// Relays to the loopback address that each client names.
    pub fn proxy() -> Tunnel {
        Tunnel::start(None)
    }

    fn start(to: Option<SocketAddr>) -> Tunnel {
        let listener = TcpListener::bind((fresh_ip(), 0)).expect("a free port");
        let tunnel = Tunnel { address: listener.local_addr().expect("an address"), state: Arc::default() };
        let state = Arc::clone(&tunnel.state);
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let state = Arc::clone(&state);
                std::thread::spawn(move || relay(client, to, &state));
            }
        });
        tunnel
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Closing ends all connections, and each new one at once.
    pub fn set_closed(&self, is_closed: bool) {
        let state = &mut *lock(&self.state);
        state.is_closed = is_closed;
        if is_closed {
            state.streams.drain(..).for_each(|stream| stream.shutdown(Shutdown::Both).unwrap_or_default());
        }
    }

    /// The heads of the CONNECT requests so far.
    pub fn requests(&self) -> Vec<String> {
        lock(&self.state).requests.clone()
    }
}
