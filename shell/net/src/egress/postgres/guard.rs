//! Bounds what a server can make the client library buffer, which has no limits of its own.

use crate::listen::outbound::Io;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, TlsStream};

/// The limit on one message, and on all those of a connection that the library keeps.
const MAX_BYTES: usize = 256 << 10;

/// Follows the message boundaries in the server's bytes.
#[derive(Default)]
struct Messages {
    /// The type and length of the next message, as far as they have arrived.
    header: Vec<u8>,
    /// The bytes left of the current message.
    remaining: usize,
    retained: usize,
    /// The bytes of the current response's rows.
    rows: usize,
    is_logged_in: bool,
}

impl Messages {
    fn follow(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        loop {
            let skipped = self.remaining.min(bytes.len());
            self.remaining -= skipped;
            let (start, rest) = bytes[skipped..].split_at((5 - self.header.len()).min(bytes.len() - skipped));
            self.header.extend_from_slice(start);
            let [kind, a, b, c, d] = self.header[..] else { return Ok(()) };
            let length = u32::from_be_bytes([a, b, c, d]) as usize;
            let cost = length.saturating_add(64);
            // Parameters are kept, and so are notices during the login. Rows are kept until their response ends.
            if !self.is_logged_in || kind == b'S' {
                self.retained = self.retained.saturating_add(cost);
            } else if kind == b'D' {
                self.rows = self.rows.saturating_add(cost);
            } else if kind == b'Z' {
                self.rows = 0;
            }
            if length.max(self.retained.saturating_add(self.rows)) > MAX_BYTES {
                return Err(io::Error::other(
                    "the response exceeds 256 KiB, or this is not a PostgreSQL server",
                ));
            }
            self.is_logged_in |= kind == b'Z';
            self.header.clear();
            (self.remaining, bytes) = (length.saturating_sub(4), rest);
        }
    }
}

pub(super) struct Guarded {
    stream: Box<dyn Io>,
    messages: Messages,
    /// The hash of the server's certificate.
    end_point: Option<Vec<u8>>,
}

impl Guarded {
    pub fn new(stream: Box<dyn Io>, end_point: Option<Vec<u8>>) -> Guarded {
        Guarded { stream, messages: Messages::default(), end_point }
    }
}

impl TlsStream for Guarded {
    fn channel_binding(&self) -> ChannelBinding {
        self.end_point.clone().map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl AsyncRead for Guarded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        Poll::Ready(self.messages.follow(&buf.filled()[before..]))
    }
}

impl AsyncWrite for Guarded {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u8, len: usize) -> Vec<u8> {
        [&[kind][..], &(len as u32 + 4).to_be_bytes(), &vec![0xff; len]].concat()
    }

    #[test]
    fn only_large_or_retained_messages_reach_the_limit() {
        let follows = |bytes: Vec<u8>, step| {
            let mut messages = Messages::default();
            bytes.chunks(step).all(|chunk| messages.follow(chunk).is_ok())
        };
        for step in [1, 7, 100_000] {
            let after_login = |bytes: Vec<u8>| follows([message(b'Z', 1), bytes].concat(), step);
            assert!(after_login(
                [message(b'C', 10), message(b'2', 0), message(b'N', 100)].concat().repeat(5000)
            ));
            assert!(!after_login(message(b'E', MAX_BYTES)));
            assert!(!after_login(message(b'S', 10).repeat(5000)));
            assert!(!after_login(message(b'D', 10).repeat(5000)));
            assert!(after_login([message(b'D', 10), message(b'Z', 1)].concat().repeat(5000)));
            assert!(!follows(message(b'N', 10).repeat(5000), step));
        }
    }
}
