//! A simulated TCP connection between a client and a node, with delays, a bounded socket buffer and a separate close in each
//! direction.

use mast_core::conn::handshake::{CredentialCheck, Handshake};
use mast_core::ids::ConnId;
use std::collections::VecDeque;

/// The owner of the server's end of a connection.
#[derive(Debug)]
pub enum Server {
    /// The acceptor, until the handshake completes.
    Handshake(Box<Handshake>),
    /// A shard.
    Shard {
        /// The shard's number.
        shard: u16,
        /// The connection's ID in that shard.
        conn: ConnId,
    },
    /// The server's end is closed.
    Gone,
}

/// One connection and the bytes in transit on it.
#[derive(Debug)]
pub struct Link {
    /// The client's index.
    pub client: usize,
    /// The node that the client connected to.
    pub node: usize,
    /// The server's end.
    pub server: Server,
    /// Bytes in transit from the client to the server.
    pub to_server: VecDeque<u8>,
    /// When the last bytes for the server arrive, in µs.
    pub to_server_until: u64,
    /// Bytes in the server's socket that it has not read.
    pub waiting: Vec<u8>,
    /// The client's FIN has arrived, but the server has not read it.
    pub fin_waiting: bool,
    /// The client sent more packets after CONNECT without waiting.
    pub pipelined: bool,
    /// The shard has paused reading.
    pub paused: bool,
    /// Handshake output that has not been written yet.
    pub handshake_output: Vec<u8>,
    /// Bytes in transit to the client, or unread in its socket.
    pub to_client: VecDeque<u8>,
    /// When the last bytes for the client arrive, in µs.
    pub to_client_until: u64,
    /// How many bytes of `to_client` have arrived but are unread.
    pub unread: usize,
    /// The server's FIN has arrived, but unread bytes precede it.
    pub fin_unread: bool,
    /// The handshake's pending authentication request.
    pub auth_request: Option<CredentialCheck>,
    /// Challenges since CONNECT, or since the client asked for re-authentication.
    pub challenges: u8,
    /// The server closes once its output is written.
    pub closing: bool,
    /// A flush is scheduled.
    pub flush_armed: bool,
    /// Its CONNECT reached a shard.
    pub admitted: bool,
    /// The client's end is open.
    pub open: bool,
    /// The link silently discards everything.
    pub dead: bool,
}

impl Link {
    /// A fresh connection.
    #[must_use]
    pub fn new(client: usize, node: usize, handshake: Handshake, now: u64) -> Link {
        Link {
            client,
            node,
            server: Server::Handshake(Box::new(handshake)),
            to_server: VecDeque::new(),
            to_server_until: now,
            waiting: Vec::new(),
            fin_waiting: false,
            pipelined: false,
            paused: false,
            handshake_output: Vec::new(),
            to_client: VecDeque::new(),
            to_client_until: now,
            unread: 0,
            fin_unread: false,
            auth_request: None,
            challenges: 0,
            closing: false,
            flush_armed: false,
            admitted: false,
            open: true,
            dead: false,
        }
    }
}
