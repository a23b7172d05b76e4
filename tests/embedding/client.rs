//! Minimal blocking MQTT 3.1.1 and HTTP clients.

use bytes::BytesMut;
use mqttbytes::v4::{ConnAck, Connect, ConnectReturnCode, Packet, Publish, Subscribe};
use mqttbytes::{Error, QoS};
use std::assert_matches;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

pub const TIMEOUT: Duration = Duration::from_secs(60);

fn connect(addr: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(addr).expect("a connection");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    stream
}

pub struct Client {
    stream: TcpStream,
    received: BytesMut,
    pub session_present: bool,
}

impl Client {
    /// Connects with a persistent session.
    pub fn connect(addr: SocketAddr, id: &str) -> Client {
        let mut client = Client { stream: connect(addr), received: BytesMut::new(), session_present: false };
        client.send(|out| Connect { clean_session: false, keep_alive: 0, ..Connect::new(id) }.write(out));
        match client.next() {
            Some(Packet::ConnAck(ConnAck { code: ConnectReturnCode::Success, session_present })) => {
                Client { session_present, ..client }
            }
            other => panic!("expected a successful CONNACK, got {other:?}"),
        }
    }

    /// Subscribes at QoS 1.
    pub fn subscribe(&mut self, filter: &str) {
        self.send(|out| Subscribe { pkid: 1, ..Subscribe::new(filter, QoS::AtLeastOnce) }.write(out));
        assert_matches!(self.next(), Some(Packet::SubAck(_)));
    }

    /// Publishes at QoS 1, and waits for the acknowledgement.
    pub fn publish(&mut self, topic: &str, payload: &str, retain: bool) {
        self.send(|out| {
            Publish { pkid: 1, retain, ..Publish::new(topic, QoS::AtLeastOnce, payload) }.write(out)
        });
        assert_matches!(self.next(), Some(Packet::PubAck(_)));
    }

    /// The payload of the next packet, which must be a PUBLISH.
    pub fn message(&mut self) -> String {
        match self.next() {
            Some(Packet::Publish(publish)) => String::from_utf8_lossy(&publish.payload).into_owned(),
            other => panic!("expected a PUBLISH, got {other:?}"),
        }
    }

    /// The next packet, or `None` once the broker has closed the connection.
    pub fn next(&mut self) -> Option<Packet> {
        loop {
            match mqttbytes::v4::read(&mut self.received, 1 << 20) {
                Err(Error::InsufficientBytes(_)) => {}
                packet => return Some(packet.expect("a valid packet")),
            }
            let mut block = [0; 4096];
            match self.stream.read(&mut block).expect("a packet before the timeout") {
                0 => return None,
                n => self.received.extend_from_slice(&block[..n]),
            }
        }
    }

    fn send(&mut self, encode: impl FnOnce(&mut BytesMut) -> Result<usize, Error>) {
        let mut bytes = BytesMut::new();
        encode(&mut bytes).expect("a valid packet");
        self.stream.write_all(&bytes).expect("a write");
    }
}

/// Sends a request without a body, such as `GET /readyz`, and returns the whole response.
pub fn http(addr: SocketAddr, request: &str, token: &str) -> String {
    let (mut stream, mut response) = (connect(addr), String::new());
    let head = format!(
        "{request} HTTP/1.1\r\nHost: {addr}\r\nAuthorization: Bearer {token}\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).expect("a write");
    stream.read_to_string(&mut response).expect("a response");
    response
}
