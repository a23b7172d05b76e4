//! The stream under a TLS handshake.

use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// A TCP stream with bytes that were read ahead.
pub(super) struct Prefixed {
    early: Vec<u8>,
    at: usize,
    stream: TcpStream,
    progress: Arc<Notify>,
}

impl Prefixed {
    /// Reads `early` first. Notifies `progress` whenever the socket delivers bytes.
    pub fn new(early: Vec<u8>, stream: TcpStream, progress: Arc<Notify>) -> Prefixed {
        Prefixed { early, at: 0, stream, progress }
    }

    pub fn into_stream(self) -> TcpStream {
        self.stream
    }
}

impl tokio::io::AsyncRead for Prefixed {
    fn poll_read(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
        buf: &mut tokio::io::ReadBuf<'_>,
    ) -> std::task::Poll<io::Result<()>> {
        if self.at < self.early.len() {
            let n = buf.remaining().min(self.early.len() - self.at);
            buf.put_slice(&self.early[self.at..self.at + n]);
            self.at += n;
            return std::task::Poll::Ready(Ok(()));
        }
        std::pin::Pin::new(&mut self.stream).poll_read(cx, buf).map_ok(|()| self.progress.notify_one())
    }
}

impl tokio::io::AsyncWrite for Prefixed {
    fn poll_write(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
        buf: &[u8],
    ) -> std::task::Poll<io::Result<usize>> {
        std::pin::Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<io::Result<()>> {
        std::pin::Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<io::Result<()>> {
        std::pin::Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
