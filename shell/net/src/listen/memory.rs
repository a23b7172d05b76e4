//! A pair of connected sockets in memory, for the broker's own clients. It needs no descriptor, and no buffer while it is empty.

use super::socket::{ReadOutcome, Stream};
use bytes::{Buf, BytesMut};
use mast_base::sync::lock;
use std::io::{self, IoSlice};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use tokio::task::coop::cooperative;

/// A writer waits while this much is unread.
const CAPACITY: usize = 128 << 10;

/// One direction.
#[derive(Debug, Default)]
struct Pipe {
    bytes: BytesMut,
    /// Replaces [`CAPACITY`].
    limit: Option<usize>,
    is_finished: bool,
    is_reader_gone: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    fn room(&self) -> usize {
        self.limit.unwrap_or(CAPACITY).saturating_sub(self.bytes.len())
    }
}

fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}

/// One end. Dropping it closes both directions, but the other end still reads what was written before.
#[derive(Debug)]
pub struct MemorySocket {
    input: Arc<Mutex<Pipe>>,
    output: Arc<Mutex<Pipe>>,
}

impl MemorySocket {
    pub fn pair() -> (MemorySocket, MemorySocket) {
        let near = MemorySocket { input: Arc::default(), output: Arc::default() };
        let far = MemorySocket { input: Arc::clone(&near.output), output: Arc::clone(&near.input) };
        (near, far)
    }

    /// Makes the other end wait while this many bytes are unread. It must not be 0.
    pub fn limit_input(&self, bytes: usize) {
        lock(&self.input).limit = Some(bytes);
    }

    /// Passes at most `max` unread bytes to `take`, which consumes them. Returns their number.
    fn consume(&self, max: usize, take: impl FnOnce(&mut BytesMut, usize)) -> usize {
        let mut pipe = lock(&self.input);
        let count = pipe.bytes.len().min(max);
        take(&mut pipe.bytes, count);
        if pipe.bytes.is_empty() {
            pipe.bytes = BytesMut::new();
        }
        let writer = pipe.writer.take();
        drop(pipe);
        wake(writer);
        count
    }

    /// Waits for input, and appends at most `max` bytes to `buffer`. Returns 0 at the end. Cancelling it loses nothing.
    pub async fn receive(&self, buffer: &mut BytesMut, max: usize) -> usize {
        cooperative(std::future::poll_fn(|cx| self.poll_input(cx))).await;
        self.consume(max, |unread, count| {
            if buffer.capacity() == 0 && count == unread.len() {
                std::mem::swap(buffer, unread);
            } else {
                buffer.extend_from_slice(&unread[..count]);
                unread.advance(count);
            }
        })
    }

    /// Waits for room, and returns how many bytes were written. Cancelling it writes none.
    pub async fn send(&self, bytes: &[u8]) -> io::Result<usize> {
        let attempt = |cx: &mut Context<'_>| {
            ready!(self.poll_writable(cx))?;
            Poll::Ready(self.write(&[IoSlice::new(bytes)]))
        };
        cooperative(std::future::poll_fn(attempt)).await
    }

    pub async fn send_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            bytes = &bytes[self.send(bytes).await?..];
        }
        Ok(())
    }

    /// Ends the output. The input stays open.
    pub fn shutdown(&self) {
        let mut pipe = lock(&self.output);
        pipe.is_finished = true;
        let reader = pipe.reader.take();
        drop(pipe);
        wake(reader);
    }

    fn poll_input(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut pipe = lock(&self.input);
        if pipe.is_finished || !pipe.bytes.is_empty() {
            return Poll::Ready(());
        }
        pipe.reader = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Stream for MemorySocket {
    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_input(cx).map(Ok)
    }

    fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut pipe = lock(&self.output);
        if pipe.is_reader_gone || pipe.room() > 0 {
            return Poll::Ready(Ok(()));
        }
        pipe.writer = Some(cx.waker().clone());
        Poll::Pending
    }

    fn read(&self, buffer: &mut [u8]) -> io::Result<ReadOutcome> {
        // This is read first, because the last bytes can arrive between the two steps.
        let is_finished = lock(&self.input).is_finished;
        let count = self.consume(buffer.len(), |unread, count| unread.copy_to_slice(&mut buffer[..count]));
        Ok(match count {
            0 if is_finished => ReadOutcome::End,
            0 => ReadOutcome::Nothing,
            _ if count < buffer.len() => ReadOutcome::Last(count),
            _ => ReadOutcome::Bytes(count),
        })
    }

    fn write(&self, chunks: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut pipe = lock(&self.output);
        if pipe.is_reader_gone || pipe.is_finished {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let room = pipe.room();
        if room == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let count = room.min(chunks.iter().map(|chunk| chunk.len()).sum());
        pipe.bytes.reserve(count);
        let mut left = count;
        for chunk in chunks {
            let part = &chunk[..chunk.len().min(left)];
            pipe.bytes.extend_from_slice(part);
            left -= part.len();
        }
        let reader = pipe.reader.take();
        drop(pipe);
        wake(reader);
        Ok(count)
    }

    fn is_dead(&self) -> bool {
        lock(&self.output).is_reader_gone
    }

    fn finish(&self) -> io::Result<()> {
        self.shutdown();
        Ok(())
    }
}

impl Drop for MemorySocket {
    fn drop(&mut self) {
        lock(&self.input).is_reader_gone = true;
        self.consume(usize::MAX, |unread, _| unread.clear());
        self.shutdown();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn more_than_its_capacity_arrives_in_order_and_leaves_no_buffer() {
        let (near, far) = MemorySocket::pair();
        let sent = Vec::from_iter((0..3 * CAPACITY + 7).map(|index| (index % 251) as u8));
        let send = async {
            near.send_all(&sent).await.expect("the reader exists");
            near.shutdown();
        };
        let mut received = BytesMut::new();
        let receive = async {
            while far.receive(&mut received, 5000).await > 0 {
                assert!(lock(&far.input).bytes.len() <= CAPACITY);
            }
        };
        tokio::join!(send, receive);
        assert!(received == sent);
        assert_eq!(lock(&far.input).bytes.capacity(), 0);
    }

    #[tokio::test]
    async fn a_dropped_end_fails_a_waiting_writer_and_keeps_its_last_bytes() {
        let (near, far) = MemorySocket::pair();
        far.send_all(b"bye").await.expect("there is room");
        let too_much = vec![0; CAPACITY + 1];
        let close = async {
            tokio::task::yield_now().await;
            drop(far);
        };
        let (result, ()) = tokio::join!(near.send_all(&too_much), close);
        assert_eq!(result.map_err(|error| error.kind()), Err(io::ErrorKind::BrokenPipe));
        assert!(near.is_dead());
        let mut buffer = [0; 8];
        assert_eq!(near.read(&mut buffer).ok(), Some(ReadOutcome::Last(3)));
        assert_eq!(near.read(&mut buffer).ok(), Some(ReadOutcome::End));
    }
}
