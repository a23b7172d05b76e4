//! Opens, reads, writes and closes client connections.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;

use super::Engine;
use crate::mqtt::{self, Connack, Frame};
use crate::report::Failure;
use crate::sys::{FAILED, MILLISECOND, PEER_CLOSED, READABLE, Socket, WRITABLE, now_ns};
use crate::transport::Layers;

/// Without `--sources`, the source address changes after this many connections, before its ports run out.
const CONNECTIONS_PER_SOURCE: usize = 20_000;
const READS_PER_EVENT: usize = 4;
const MIN_READ_BYTES: usize = 64 * 1024;
const MAX_OUTPUT_BYTES: usize = 128 * 1024;

/// A client's purpose and number, which also form its client ID.
#[derive(Clone, Copy)]
pub enum Role {
    Publisher(usize),
    Subscriber(usize),
    Idle,
}

#[derive(Clone, Copy)]
pub struct Session {
    pub clean_start: bool,
    pub expiry_s: u32,
}

impl Session {
    pub const CLEAN: Self = Self { clean_start: true, expiry_s: 0 };
    pub const PERSISTENT: Self = Self { clean_start: false, expiry_s: 3600 };
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Connecting,
    AwaitingConnack,
    Connected,
    Closed,
}

pub struct Connection {
    pub role: Role,
    pub receive_maximum: u16,
    /// MQTT bytes to send.
    pub output: Vec<u8>,
    written: usize,
    /// The start of a packet whose end has not arrived.
    partial: Vec<u8>,
    socket: Option<Socket>,
    layers: Option<Box<Layers>>,
    state: State,
    awaits_writable: bool,
    in_flush_list: bool,
    opened_ns: u64,
}

impl Connection {
    pub fn is_connected(&self) -> bool {
        self.state == State::Connected
    }

    pub fn accepts_output(&self) -> bool {
        self.is_connected() && self.output.len() <= MAX_OUTPUT_BYTES
    }

    pub fn is_flushed(&self) -> bool {
        self.output.is_empty() && self.layers.as_ref().is_none_or(|layers| layers.is_flushed())
    }
}

impl Engine<'_> {
    fn open(&mut self, role: Role, session: Session) {
        let (options, index) = (self.options, self.connections.len());
        let source = match options.get("sources", 0) {
            0 if index < CONNECTIONS_PER_SOURCE => None,
            0 => Some(index / CONNECTIONS_PER_SOURCE),
            sources => Some(index % sources),
        };
        let source = source.map(|offset| Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + offset as u32));
        let (prefix, port) = (&self.client_id_prefix, options.get("port", 1883));
        let (client_id, port) = match role {
            Role::Publisher(number) => (format!("{prefix}p{number}"), port),
            Role::Subscriber(number) => (format!("{prefix}s{number}"), options.get("sub-port", port)),
            Role::Idle => (format!("{prefix}i{index}"), port),
        };
        let user = options.text("user").map(|user| match options.get("users", 0) {
            0 => user.to_owned(),
            users => format!("{user}{}", index % users),
        });
        let mut output = Vec::with_capacity(64);
        let connect = mqtt::Connect {
            v5: self.v5,
            client_id: &client_id,
            clean_start: session.clean_start,
            session_expiry_s: session.expiry_s,
            receive_maximum: options.get("receive-max", 0),
            user: user.as_deref(),
            password: options.text("pass"),
        };
        connect.encode(&mut output);

        let target = SocketAddrV4::new(options.get("host", Ipv4Addr::LOCALHOST), port);
        let opened =
            self.transport.layers(port).and_then(|layers| Ok((Socket::connect(target, source)?, layers)));
        let (state, socket, layers) = match opened {
            Ok((socket, layers)) => {
                self.epoll.add(&socket, READABLE | WRITABLE | PEER_CLOSED, index);
                self.handshaking += 1;
                (State::Connecting, Some(socket), layers)
            }
            Err(error) => {
                self.tally.connections_refused += 1;
                self.last_error = Some(error);
                (State::Closed, None, None)
            }
        };
        self.connections.push(Connection {
            role,
            receive_maximum: 0,
            output,
            written: 0,
            partial: Vec::new(),
            socket,
            layers,
            state,
            awaits_writable: true,
            in_flush_list: false,
            opened_ns: now_ns(),
        });
    }

    /// Connects `count` clients, `--parallel` at a time, and returns their connection indices.
    ///
    /// If some fail, the others stay connected.
    pub fn connect(
        &mut self,
        count: usize,
        role: fn(usize) -> Role,
        session: Session,
        limit_ns: u64,
    ) -> Result<Range<usize>, Failure> {
        let parallel = self.options.get("parallel", 128);
        let end = now_ns() + limit_ns;
        let (first, wanted) = (self.connections.len(), self.connected + count);
        let mut opened = 0;
        while (opened < count || self.handshaking > 0) && now_ns() < end {
            while opened < count && self.handshaking < parallel {
                self.open(role(opened), session);
                opened += 1;
            }
            self.turn(5 * MILLISECOND);
        }
        if self.connected >= wanted {
            return Ok(first..first + count);
        }
        let clients = match role(0) {
            Role::Publisher(_) => "publishers",
            Role::Subscriber(_) => "subscribers",
            Role::Idle => "clients",
        };
        Err(Failure::Connect { clients, cause: self.last_error.take() })
    }

    /// Sends one SUBSCRIBE on each listed connection that is still open, and waits for the responses.
    pub fn subscribe(
        &mut self,
        requests: impl IntoIterator<Item = (usize, Vec<String>)>,
        qos: u8,
        limit_ns: u64,
    ) -> Result<(), Failure> {
        let mut wanted = self.subacks;
        for (index, filters) in requests {
            if self.connections[index].is_connected() {
                mqtt::subscribe(&mut self.connections[index].output, self.v5, &filters, qos);
                self.schedule_flush(index);
                wanted += 1;
            }
        }
        self.flush_all();
        let end = now_ns() + limit_ns;
        while self.subacks < wanted {
            if now_ns() > end {
                return Err(Failure::SubackTimeout);
            }
            self.turn(10 * MILLISECOND);
        }
        Ok(())
    }

    /// Sends DISCONNECT and resets every connection. Connection indices then start at zero again.
    pub fn disconnect_all(&mut self) {
        for index in 0..self.connections.len() {
            if self.connections[index].is_connected() {
                mqtt::disconnect(&mut self.connections[index].output);
                self.flush(index);
            }
        }
        self.connections.drain(..).filter_map(|connection| connection.socket).for_each(Socket::abort);
        self.unflushed.clear();
        self.connected = 0;
        self.handshaking = 0;
    }

    pub fn connection_count(&self) -> usize {
        self.connections.len()
    }

    #[inline]
    pub(super) fn schedule_flush(&mut self, index: usize) {
        if !std::mem::replace(&mut self.connections[index].in_flush_list, true) {
            self.unflushed.push(index);
        }
    }

    pub(super) fn flush_all(&mut self) {
        let mut unflushed = std::mem::take(&mut self.unflushed);
        for index in unflushed.drain(..) {
            self.connections[index].in_flush_list = false;
            self.flush(index);
        }
        self.unflushed = unflushed;
    }

    fn flush(&mut self, index: usize) {
        let connection = &mut self.connections[index];
        let Some(socket) = &connection.socket else { return };
        if connection.state == State::Connecting {
            return;
        }
        let result = match &mut connection.layers {
            None => socket.send_all(&mut connection.output, &mut connection.written),
            Some(layers) => layers.send(socket, &mut connection.output),
        };
        let blocked = match result {
            Ok(()) => false,
            Err(error) if error.kind() == ErrorKind::WouldBlock => true,
            Err(error) => return self.lose(index, error),
        };
        if std::mem::replace(&mut connection.awaits_writable, blocked) != blocked {
            self.epoll.modify(socket, READABLE | PEER_CLOSED | if blocked { WRITABLE } else { 0 }, index);
        }
        if !blocked && let Role::Publisher(publisher) = connection.role {
            self.wake(publisher);
        }
    }

    /// Returns whether the connection was open.
    fn close(&mut self, index: usize, cause: io::Error) -> bool {
        let connection = &mut self.connections[index];
        match std::mem::replace(&mut connection.state, State::Closed) {
            State::Closed => return false,
            State::Connecting | State::AwaitingConnack => self.handshaking -= 1,
            State::Connected => self.connected -= 1,
        }
        connection.socket = None;
        connection.layers = None;
        connection.output = Vec::new();
        self.last_error = Some(cause);
        true
    }

    fn lose(&mut self, index: usize, cause: io::Error) {
        if self.close(index, cause) {
            self.tally.connections_lost += 1;
        }
    }

    pub(super) fn on_event(&mut self, index: usize, events: u32) {
        if events & WRITABLE != 0 {
            let state = &mut self.connections[index].state;
            // After a failed connect, the write below reports the cause.
            if *state == State::Connecting {
                *state = State::AwaitingConnack;
            }
            self.flush(index);
        }
        if events & (READABLE | PEER_CLOSED | FAILED) != 0 {
            let mut buffer = std::mem::take(&mut self.read_buffer);
            for _ in 0..READS_PER_EVENT {
                match self.read(index, &mut buffer) {
                    Ok(true) => continue,
                    Ok(false) => {}
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    Err(error) => self.lose(index, error),
                }
                break;
            }
            self.read_buffer = buffer;
        }
    }

    /// Reads once and handles the packets. Returns whether the read filled the buffer.
    fn read(&mut self, index: usize, buffer: &mut Vec<u8>) -> io::Result<bool> {
        let connection = &mut self.connections[index];
        let Some(socket) = &connection.socket else { return Ok(false) };
        let start = connection.partial.len();
        if buffer.len() < start + MIN_READ_BYTES {
            buffer.resize(start * 2 + MIN_READ_BYTES, 0);
        }
        let end = start + socket.receive(&mut buffer[start..])?;
        if end == start {
            return Err(io::Error::other("closed by the broker"));
        }
        let mut partial = std::mem::take(&mut connection.partial);
        if let Some(layers) = &mut connection.layers {
            let decoded = layers.decode(&buffer[start..end], &mut partial);
            self.schedule_flush(index);
            let consumed = partial.len() - self.on_bytes(index, &partial)?.len();
            partial.drain(..consumed);
            decoded?;
        } else {
            buffer[..start].copy_from_slice(&partial);
            partial.clear();
            partial.extend_from_slice(self.on_bytes(index, &buffer[..end])?);
        }
        self.connections[index].partial = partial;
        Ok(end == buffer.len())
    }

    /// Handles all complete packets and returns the remaining bytes.
    fn on_bytes<'b>(&mut self, index: usize, mut bytes: &'b [u8]) -> io::Result<&'b [u8]> {
        self.now_ns = now_ns();
        loop {
            match mqtt::frame(bytes) {
                Frame::Packet { first_byte, body, rest } => {
                    if self.on_packet(index, first_byte, body).is_none() {
                        self.tally.foreign += 1;
                    }
                    bytes = rest;
                }
                Frame::Incomplete => return Ok(bytes),
                Frame::Malformed => {
                    self.tally.foreign += 1;
                    return Err(io::Error::other("malformed packet length"));
                }
            }
        }
    }

    /// Returns `None` if the packet is malformed or does not belong to this run.
    #[inline]
    fn on_packet(&mut self, index: usize, first_byte: u8, body: &[u8]) -> Option<()> {
        match first_byte >> 4 {
            mqtt::PUBLISH => self.on_publish(index, first_byte, body)?,
            packet_type @ (mqtt::PUBACK | mqtt::PUBREC | mqtt::PUBCOMP) => {
                let (packet_id, rest) = mqtt::split_u16(body)?;
                let failed = rest.first().is_some_and(|code| *code >= mqtt::FIRST_ERROR_CODE);
                if packet_type == mqtt::PUBREC && !failed {
                    self.acknowledge(index, mqtt::PUBREL, packet_id);
                } else {
                    self.on_publish_complete(index, packet_id, failed && packet_type != mqtt::PUBCOMP)?;
                }
            }
            mqtt::PUBREL => self.acknowledge(index, mqtt::PUBCOMP, mqtt::split_u16(body)?.0),
            mqtt::CONNACK => self.on_connack(index, body),
            mqtt::SUBACK => {
                let (_, codes) = mqtt::split_properties(body.get(2..)?, self.v5)?;
                let refused = codes.iter().filter(|code| **code >= mqtt::FIRST_ERROR_CODE);
                self.tally.subscriptions_refused += refused.count() as u64;
                self.subacks += 1;
            }
            mqtt::DISCONNECT => self.lose(index, io::Error::other("DISCONNECT from the broker")),
            _ => {}
        }
        Some(())
    }

    fn on_connack(&mut self, index: usize, body: &[u8]) {
        let connection = &mut self.connections[index];
        match Connack::parse(body, self.v5).filter(|_| connection.state == State::AwaitingConnack) {
            Some(Connack { code: 0, session_present, receive_maximum }) => {
                connection.state = State::Connected;
                connection.receive_maximum = receive_maximum;
                self.handshaking -= 1;
                self.connected += 1;
                self.tally.sessions_present += u64::from(session_present);
                self.connect_latency.record(self.now_ns.saturating_sub(connection.opened_ns));
            }
            Some(Connack { code, .. }) => {
                self.tally.connections_refused += 1;
                self.close(index, io::Error::other(format!("CONNACK {code:#04x}")));
            }
            None => self.lose(index, io::Error::other("invalid CONNACK")),
        }
    }

    #[inline]
    pub(super) fn acknowledge(&mut self, index: usize, packet_type: u8, packet_id: u16) {
        mqtt::acknowledge(&mut self.connections[index].output, packet_type, packet_id);
        self.schedule_flush(index);
    }
}
