//! Moves bytes between a backend's socket, with its TLS and WebSocket layers, and its relay.

use mast_core::connector::relay::Relay;
use mast_core::time::Mono;
use mast_net::listen::socket::{ReadOutcome, Registered};
use mast_net::listen::transport::{Flow, Transport};
use std::io::{self, IoSlice};
use std::task::{Context, Poll, ready};

/// Reading pauses at this many bytes of the layers' own responses, such as WebSocket Pong frames.
const MAX_CONTROL_BYTES: usize = 64 << 10;

pub(super) struct BackendSocket {
    socket: Registered,
    transport: Transport,
    /// Encoded for the socket.
    output: Vec<u8>,
    written: usize,
    control_bytes: usize,
    has_input_ended: bool,
}

impl BackendSocket {
    pub const fn new(socket: Registered, transport: Transport) -> BackendSocket {
        BackendSocket {
            socket,
            transport,
            output: Vec::new(),
            written: 0,
            control_bytes: 0,
            has_input_ended: false,
        }
    }

    /// Reads once, if the relay wants input. Returns whether to try again without waiting.
    pub fn read(&mut self, cx: &mut Context<'_>, relay: &mut Relay, buffer: &mut [u8], now: Mono) -> bool {
        if !relay.wants_input() || self.control_bytes >= MAX_CONTROL_BYTES {
            return false;
        }
        let Poll::Ready(readiness) = self.socket.poll_readable(cx) else { return false };
        match readiness.and_then(|()| self.socket.read(buffer)) {
            Ok(ReadOutcome::Bytes(count) | ReadOutcome::Last(count)) if self.transport.is_plain() => {
                relay.receive(now, &buffer[..count]);
            }
            Ok(ReadOutcome::Bytes(count) | ReadOutcome::Last(count)) => {
                let mut mqtt = Vec::new();
                let before = self.output.len();
                let flow = self.transport.receive(&buffer[..count], &mut mqtt, &mut self.output);
                self.control_bytes += self.output.len() - before;
                if !mqtt.is_empty() {
                    relay.receive(now, &mqtt);
                }
                self.has_input_ended = !matches!(flow, Ok(Flow::Open));
            }
            Ok(ReadOutcome::Nothing) => {}
            Ok(ReadOutcome::End) | Err(_) => self.has_input_ended = true,
        }
        if self.has_input_ended {
            relay.input_ended();
        }
        true
    }

    /// Ready with the number of bytes that it has written, once none are left.
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        while self.written < self.output.len() {
            match self.socket.write(&[IoSlice::new(&self.output[self.written..])]) {
                Ok(count) => self.written += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(self.socket.poll_writable(cx))?
                }
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(Ok(self.discard_output()))
    }

    fn discard_output(&mut self) -> usize {
        self.written = 0;
        self.control_bytes = 0;
        std::mem::take(&mut self.output).len()
    }

    fn queue(&mut self, mqtt: Vec<u8>) -> io::Result<()> {
        if self.transport.is_plain() && self.output.is_empty() {
            self.output = mqtt;
            return Ok(());
        }
        if mqtt.is_empty() { Ok(()) } else { self.transport.send(&mqtt, &mut self.output) }
    }

    /// Writes the relay's output. Returns whether the relay may have room for more.
    ///
    /// After an error, the output is discarded. Reading continues, because the last PUBACKs may not have been read yet.
    pub fn write(&mut self, cx: &mut Context<'_>, relay: &mut Relay, now: Mono) -> bool {
        if self.output.is_empty() && self.queue(relay.take_output(now)).is_err() {
            relay.input_ended();
        }
        match self.poll_flush(cx) {
            Poll::Ready(Ok(count)) => count > 0,
            Poll::Ready(Err(_)) => self.discard_output() > 0,
            Poll::Pending => false,
        }
    }

    /// Writes the last bytes and a FIN. It then reads to the end, because closing with unread bytes would send a reset.
    pub async fn close(mut self, last: Vec<u8>) -> io::Result<()> {
        self.queue(last)?;
        self.transport.close(&mut self.output)?;
        std::future::poll_fn(|cx| self.poll_flush(cx)).await?;
        self.socket.finish()?;
        while !self.has_input_ended {
            std::future::poll_fn(|cx| self.socket.poll_readable(cx)).await?;
            self.has_input_ended = self.socket.read(&mut [0; 4096])? == ReadOutcome::End;
        }
        Ok(())
    }
}
