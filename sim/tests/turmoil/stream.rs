//! A TCP stream on the simulated network, used by both the broker and the clients. Reads and writes are randomly
//! shortened, so packets are split at arbitrary points.

use mast_net::listen::socket::{ReadOutcome, Stream};
use mast_sim::draw::Draw;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::TcpStream;

/// Percentage of reads and writes that transfer only a few bytes.
const SHORT_IO_PERCENT: u64 = 25;
/// Maximum bytes in such a short read or write.
const SHORT_IO_MAX_BYTES: u64 = 24;

/// A turmoil TCP stream that implements the shell's [`Stream`] trait.
#[derive(Debug)]
pub struct SimStream(Mutex<Inner>);

#[derive(Debug)]
struct Inner {
    tcp: TcpStream,
    draw: Draw,
}

impl SimStream {
    /// Wraps an established connection.
    pub fn new(tcp: TcpStream, draw: Draw) -> SimStream {
        SimStream(Mutex::new(Inner { tcp, draw }))
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    /// How many of `n` bytes this call transfers.
    fn transfer_len(&mut self, n: usize) -> usize {
        if self.draw.chance(SHORT_IO_PERCENT) {
            n.min(self.draw.range(1, SHORT_IO_MAX_BYTES) as usize)
        } else {
            n
        }
    }
}

impl Stream for SimStream {
    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut byte = [0];
        self.inner().tcp.poll_peek(cx, &mut ReadBuf::new(&mut byte)).map_ok(|_| ())
    }

    fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let inner = self.inner();
        pin!(inner.tcp.writable()).poll(cx)
    }

    fn read(&self, buffer: &mut [u8]) -> io::Result<ReadOutcome> {
        let mut inner = self.inner();
        let len = inner.transfer_len(buffer.len());
        let mut buf = ReadBuf::new(&mut buffer[..len]);
        // No waker is needed: a caller that wants to be woken uses `poll_readable`.
        match Pin::new(&mut inner.tcp).poll_read(&mut Context::from_waker(Waker::noop()), &mut buf) {
            Poll::Pending => Ok(ReadOutcome::Nothing),
            Poll::Ready(Err(error)) => Err(error),
            Poll::Ready(Ok(())) if buf.filled().is_empty() => Ok(ReadOutcome::End),
            Poll::Ready(Ok(())) => Ok(ReadOutcome::Bytes(buf.filled().len())),
        }
    }

    fn write(&self, chunks: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut inner = self.inner();
        let bytes: Vec<u8> = chunks.iter().flat_map(|chunk| chunk.iter().copied()).collect();
        let len = inner.transfer_len(bytes.len());
        inner.tcp.try_write(&bytes[..len])
    }

    fn is_dead(&self) -> bool {
        let mut byte = [0];
        let mut cx = Context::from_waker(Waker::noop());
        matches!(self.inner().tcp.poll_peek(&mut cx, &mut ReadBuf::new(&mut byte)), Poll::Ready(Err(_)))
    }

    fn finish(&self) -> io::Result<()> {
        match Pin::new(&mut self.inner().tcp).poll_shutdown(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(done) => done,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}
