//! The end of a turn: sends the messages for other shards, and writes each socket with pending output once.

use crate::driver::Driver;
use crate::driver::conn::Closing;
use crate::driver::layers::Layers;
use mast_core::ids::ConnId;
use mast_core::recording::Recorded;
use std::io::{self, IoSlice};
use std::task::{Context, Poll};

/// The most chunks in one write call.
const CHUNKS_PER_WRITE: usize = 16;

impl Driver {
    /// Polls the flusher, which never completes. It runs after all tasks that were ready when it was woken.
    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.flusher.as_ref().is_none_or(|w| !w.will_wake(cx.waker())) {
            self.flusher = Some(cx.waker().clone());
        }
        self.now();
        // Do this first, so that the other shards work while this one writes.
        self.send_to_shards();
        let mut batch = std::mem::take(&mut self.dirty);
        for id in batch.drain(..) {
            if let Some(io) = self.slot(id) {
                io.queued = false;
            }
            self.flush_conn(id);
        }
        // Writing freed buffer space, which may have produced more messages for other shards.
        self.send_to_shards();
        self.flush_due = !self.dirty.is_empty();
        if self.dirty.is_empty() {
            self.dirty = batch;
        } else {
            // Freed buffer space let a session produce more output.
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Writes a connection's output until there is none left or the socket is full.
    pub(super) fn flush_conn(&mut self, id: ConnId) {
        loop {
            let Some(slot) = self.slots.get_mut(id.idx as usize) else { return };
            if slot.generation != id.generation {
                return;
            }
            let Some(io) = &mut slot.io else { return };
            if io.blocked || matches!(io.closing, Closing::Lingering | Closing::Now) {
                return;
            }
            let plain = io.layers.is_none();
            if let Some(layers) = &mut io.layers
                && layers.unwritten().is_empty()
            {
                match encode_output(&mut self.shard, id, layers) {
                    Ok(0) => {}
                    Ok(n) => {
                        let now = self.now;
                        self.trace_output(id, n);
                        self.shard.wrote(now, id, n);
                        self.run(now);
                        continue;
                    }
                    Err(error) => {
                        mast_base::debug!(peer = %io.peer, %error, "failed to encrypt output");
                        io.closing = Closing::Now;
                        wake(io);
                        return;
                    }
                }
            }
            let unwritten = io.layers.as_deref().map(Layers::unwritten).unwrap_or_default();
            let result = if !unwritten.is_empty() {
                let result = write(io, &[IoSlice::new(unwritten)]);
                if let Ok(n) = result
                    && let Some(layers) = &mut io.layers
                {
                    layers.advance(n);
                }
                result.map(|_| 0)
            } else {
                let Some(out) = self.shard.output(id).filter(|out| plain && !out.is_empty()) else {
                    self.output_written(id);
                    return;
                };
                let mut slices = [IoSlice::new(&[]); CHUNKS_PER_WRITE];
                let mut n = 0;
                out.for_chunks(CHUNKS_PER_WRITE, |chunk| {
                    slices[n] = IoSlice::new(chunk);
                    n += 1;
                });
                write(io, &slices[..n])
            };
            match result {
                Ok(0) => {}
                Ok(n) => {
                    let now = self.now;
                    self.trace_output(id, n);
                    self.shard.wrote(now, id, n);
                    self.run(now);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    io.blocked = true;
                    wake(io);
                    return;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => {
                    io.write_failed = true;
                    wake(io);
                }
            }
        }
    }

    /// Continues closing a connection once all its output is written.
    fn output_written(&mut self, id: ConnId) {
        let Some(io) = self.slot(id) else { return };
        if io.closing != Closing::Flushing {
            return;
        }
        if let Some(layers) = &mut io.layers {
            let encoded = layers.close();
            // Try only once: a peer whose socket is full would not read the close messages either.
            if encoded.is_err() || io.socket.write(&[IoSlice::new(layers.unwritten())]).is_err() {
                io.closing = Closing::Now;
                wake(io);
                return;
            }
        }
        io.closing = if io.socket.finish().is_ok() { Closing::Lingering } else { Closing::Now };
        wake(io);
    }
}

fn write(io: &super::conn::ConnIo, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    if io.write_failed { Ok(slices.iter().map(|slice| slice.len()).sum()) } else { io.socket.write(slices) }
}

pub(super) fn wake(io: &super::conn::ConnIo) {
    if let Some(waker) = &io.waker {
        waker.wake_by_ref();
    }
}

/// Encodes the shard's output for WebSocket and TLS. Returns the number of MQTT bytes consumed.
fn encode_output(shard: &mut Recorded, id: ConnId, layers: &mut Layers) -> io::Result<usize> {
    let Some(out) = shard.output(id) else { return Ok(0) };
    let mut taken = 0;
    let mut result = Ok(());
    out.for_chunks(CHUNKS_PER_WRITE, |chunk| {
        if result.is_ok() {
            result = layers.send(chunk);
            taken += chunk.len();
        }
    });
    result.map(|()| taken)
}
