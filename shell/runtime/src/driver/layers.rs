//! The transport of a connection whose socket bytes are not its MQTT bytes, and the output that it has encoded.

use mast_net::listen::transport::{Flow, Transport};
use std::io;

pub(super) struct Layers {
    transport: Transport,
    encoded: Vec<u8>,
    /// How many bytes of `encoded` the socket has taken.
    written: usize,
}

impl Layers {
    /// `None` for a plain connection whose handshake left nothing to write.
    pub fn if_needed(transport: Transport, unwritten: Vec<u8>) -> Option<Box<Layers>> {
        if transport.is_plain() && unwritten.is_empty() {
            return None;
        }
        Some(Box::new(Layers { transport, encoded: unwritten, written: 0 }))
    }

    /// The bytes to write before any further output of the shard.
    pub fn unwritten(&self) -> &[u8] {
        &self.encoded[self.written..]
    }

    /// Removes bytes that the socket has taken.
    pub fn advance(&mut self, bytes: usize) {
        self.written += bytes;
        if self.written == self.encoded.len() {
            self.encoded.clear();
            self.written = 0;
        }
    }

    /// See [`Transport::receive`].
    pub fn receive(&mut self, raw: &[u8], mqtt: &mut Vec<u8>) -> io::Result<Flow> {
        self.transport.receive(raw, mqtt, &mut self.encoded)
    }

    /// See [`Transport::send`].
    pub fn send(&mut self, mqtt: &[u8]) -> io::Result<()> {
        self.transport.send(mqtt, &mut self.encoded)
    }

    /// See [`Transport::close`].
    pub fn close(&mut self) -> io::Result<()> {
        self.transport.close(&mut self.encoded)
    }
}
