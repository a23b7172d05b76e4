//! The roofline for benchmarks: a minimal server that forwards PUBLISH packets without topics, sessions, queues or
//! limits. It gives an upper bound on any broker's throughput.
//!
//! CONNECT and SUBSCRIBE get constant responses. At QoS 1 it sends PUBACK itself, passes the packet id
//! through and ignores the subscriber's PUBACK. A client's number is the digits that end its client ID.

use std::io::{self, ErrorKind};
use std::process::ExitCode;

use mast_load::mqtt::{self, Frame};
use mast_load::sys::{self, Epoll, READABLE, SECOND, Socket, WRITABLE};

const LISTENER: usize = usize::MAX;
const READ_BUFFER_BYTES: usize = 256 * 1024;

#[derive(Clone, Copy)]
enum Routing {
    /// Publisher `i` sends to subscriber `i` modulo the number of subscribers.
    Pair,
    All,
}

#[derive(Default)]
struct Client {
    /// `None` while the slot is free.
    socket: Option<Socket>,
    /// The start of a packet whose end has not arrived.
    partial: Vec<u8>,
    output: Vec<u8>,
    written: usize,
    awaits_writable: bool,
    in_flush_list: bool,
    number: usize,
    v5: bool,
}

impl Client {
    #[inline]
    fn queue(&mut self, bytes: &[u8], index: usize, unflushed: &mut Vec<usize>) {
        self.output.extend_from_slice(bytes);
        if !std::mem::replace(&mut self.in_flush_list, true) {
            unflushed.push(index);
        }
    }

    fn identify(&mut self, connect: &[u8]) -> Option<()> {
        self.v5 = *connect.get(6)? == 5;
        let (_, payload) = mqtt::split_properties(connect.get(10..)?, self.v5)?;
        let client_id = str::from_utf8(mqtt::split_string(payload)?.0).ok()?;
        self.number = client_id.rsplit(|c: char| !c.is_ascii_digit()).next()?.parse().unwrap_or(0);
        Some(())
    }
}

struct Forwarder {
    routing: Routing,
    epoll: Epoll,
    clients: Vec<Client>,
    free_slots: Vec<usize>,
    /// Sorted by client number.
    subscribers: Vec<usize>,
    unflushed: Vec<usize>,
    /// Responses to the packets of the current read.
    responses: Vec<u8>,
}

impl Forwarder {
    fn run(port: u16, routing: Routing) -> io::Result<()> {
        let listener = Socket::listen(port)?;
        let mut forwarder = Self {
            routing,
            epoll: Epoll::new()?,
            clients: Vec::new(),
            free_slots: Vec::new(),
            subscribers: Vec::new(),
            unflushed: Vec::new(),
            responses: Vec::new(),
        };
        forwarder.epoll.add(&listener, READABLE, LISTENER);
        let mut buffer = vec![0; READ_BUFFER_BYTES];
        loop {
            for event in 0..forwarder.epoll.wait(SECOND) {
                match forwarder.epoll.event(event) {
                    (_, LISTENER) => forwarder.accept(&listener),
                    (events, index) => {
                        if events & WRITABLE != 0 {
                            forwarder.clients[index].queue(&[], index, &mut forwarder.unflushed);
                        }
                        if events & !WRITABLE != 0 && forwarder.read(index, &mut buffer).is_none() {
                            forwarder.close(index);
                        }
                    }
                }
            }
            forwarder.flush();
        }
    }

    fn accept(&mut self, listener: &Socket) {
        while let Ok(socket) = listener.accept() {
            let index = self.free_slots.pop().unwrap_or_else(|| {
                self.clients.push(Client::default());
                self.clients.len() - 1
            });
            self.epoll.add(&socket, READABLE, index);
            self.clients[index].socket = Some(socket);
        }
    }

    fn close(&mut self, index: usize) {
        if std::mem::take(&mut self.clients[index]).socket.is_some() {
            self.subscribers.retain(|subscriber| *subscriber != index);
            self.free_slots.push(index);
        }
    }

    /// Returns `None` if the connection has ended, or sent a packet that is malformed or exceeds the buffer.
    fn read(&mut self, index: usize, buffer: &mut [u8]) -> Option<()> {
        let client = &mut self.clients[index];
        let start = client.partial.len();
        let end = match client.socket.as_ref()?.receive(&mut buffer[start..]) {
            Ok(count @ 1..) => start + count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Some(()),
            Ok(_) | Err(_) => return None,
        };
        buffer[..start].copy_from_slice(&client.partial);
        client.partial.clear();
        self.responses.clear();

        let mut unread = &buffer[..end];
        // Consecutive PUBLISH packets are forwarded with one copy.
        let mut batch = unread;
        while let Frame::Packet { first_byte, body, rest } = mqtt::frame(unread) {
            if first_byte >> 4 != mqtt::PUBLISH {
                if batch.len() > unread.len() {
                    self.forward(index, &batch[..batch.len() - unread.len()]);
                }
                batch = rest;
                match first_byte >> 4 {
                    mqtt::CONNECT => self.on_connect(index, body)?,
                    mqtt::SUBSCRIBE => self.on_subscribe(index, body)?,
                    _ => {}
                }
            } else if first_byte & 6 == 2 {
                let (packet_id, _) = mqtt::split_u16(mqtt::split_string(body)?.1)?;
                mqtt::acknowledge(&mut self.responses, mqtt::PUBACK, packet_id);
            }
            unread = rest;
        }
        if batch.len() > unread.len() {
            self.forward(index, &batch[..batch.len() - unread.len()]);
        }
        let client = &mut self.clients[index];
        if !self.responses.is_empty() {
            client.queue(&self.responses, index, &mut self.unflushed);
        }
        client.partial.extend_from_slice(unread);
        Some(())
    }

    #[cold]
    fn on_connect(&mut self, index: usize, body: &[u8]) -> Option<()> {
        let client = &mut self.clients[index];
        client.identify(body)?;
        self.responses.extend_from_slice(if client.v5 { &[0x20, 3, 0, 0, 0] } else { &[0x20, 2, 0, 0] });
        Some(())
    }

    #[cold]
    fn on_subscribe(&mut self, index: usize, body: &[u8]) -> Option<()> {
        let (client, &[high, low]) = (&self.clients[index], body.first_chunk()?);
        if client.v5 {
            self.responses.extend_from_slice(&[0x90, 4, high, low, 0, 0]);
        } else {
            self.responses.extend_from_slice(&[0x90, 3, high, low, 0]);
        }
        let position = self.subscribers.partition_point(|other| self.clients[*other].number <= client.number);
        self.subscribers.insert(position, index);
        Some(())
    }

    fn forward(&mut self, publisher: usize, packets: &[u8]) {
        let Some(paired) = self.clients[publisher].number.checked_rem(self.subscribers.len()) else { return };
        let receivers = match self.routing {
            Routing::Pair => &self.subscribers[paired..=paired],
            Routing::All => &self.subscribers[..],
        };
        for &index in receivers {
            self.clients[index].queue(packets, index, &mut self.unflushed);
        }
    }

    fn flush(&mut self) {
        for index in self.unflushed.drain(..) {
            let client = &mut self.clients[index];
            client.in_flush_list = false;
            let Some(socket) = &client.socket else { continue };
            // A failed connection is closed by its next read.
            let blocked = socket.send_all(&mut client.output, &mut client.written).is_err();
            if std::mem::replace(&mut client.awaits_writable, blocked) != blocked {
                self.epoll.modify(socket, if blocked { READABLE | WRITABLE } else { READABLE }, index);
            }
        }
    }
}

fn parse_arguments() -> Option<(u16, Routing)> {
    let mut arguments = std::env::args().skip(1);
    let port = arguments.next().map_or(Some(1883), |port| port.parse().ok())?;
    let routing = match arguments.next().as_deref() {
        None | Some("pair") => Routing::Pair,
        Some("all") => Routing::All,
        Some(_) => return None,
    };
    arguments.next().is_none().then_some((port, routing))
}

fn main() -> ExitCode {
    let Some((port, routing)) = parse_arguments() else {
        eprintln!("usage: nullfwd [PORT [pair|all]]");
        return ExitCode::from(64);
    };
    sys::prepare_process();
    if let Err(error) = Forwarder::run(port, routing) {
        eprintln!("nullfwd: cannot listen on port {port}: {error}");
    }
    ExitCode::FAILURE
}
