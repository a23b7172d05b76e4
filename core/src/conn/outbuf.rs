//! The output buffer of one socket. Small frames are copied into one buffer, and large payloads are shared.
//!
//! Copying is faster below about 2 KiB, and sharing above. Measured per delivery, copying against sharing:
//! 432 against 524 ns at 1 KiB, and 1103 against 620 ns at 4 KiB.

use crate::field::{Field, Sink, Source};
use crate::sparse::{Empty, Sparse};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// Payloads of at least this many bytes are shared instead of copied.
pub const SHARE_FROM: usize = 2048;
/// An idle connection frees its empty buffer if the capacity exceeds this many bytes.
const KEEP_CAPACITY: usize = 4096;

/// Pending output: copied bytes in `small`, with shared blocks inserted at offsets into it.
#[derive(Debug, Default)]
pub struct OutBuf {
    small: Vec<u8>,
    /// Number of bytes of `small` already written.
    head: usize,
    shared: Sparse<SharedBlocks>,
}

#[derive(Debug, Default)]
struct SharedBlocks {
    /// Each block with the offset in `OutBuf::small` at which it is inserted, in order.
    blocks: VecDeque<(usize, Bytes)>,
    /// Their total size in bytes.
    len: usize,
}

impl Empty for SharedBlocks {
    const EMPTY: &'static SharedBlocks = &SharedBlocks { blocks: VecDeque::new(), len: 0 };
}

impl OutBuf {
    /// Number of pending bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.small.len() - self.head + self.shared.len
    }

    /// Number of pending bytes, excluding shared payloads.
    pub fn own_len(&self) -> usize {
        self.small.len() - self.head
    }

    /// The size of the buffer for copied bytes.
    pub fn capacity(&self) -> usize {
        self.small.capacity()
    }

    /// The pending payloads that other connections may hold too.
    pub(crate) fn shared_blocks(&self) -> impl Iterator<Item = &[u8]> {
        self.shared.blocks.iter().map(|(_, block)| &**block)
    }

    /// Whether no bytes are pending.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The buffer to which encoders append.
    #[inline]
    pub fn tail(&mut self) -> &mut Vec<u8> {
        &mut self.small
    }

    /// Appends a copy of a payload.
    #[inline]
    pub fn put_payload(&mut self, payload: &[u8]) {
        self.small.extend_from_slice(payload);
    }

    /// Appends a block without copying it.
    pub fn put_shared(&mut self, block: Bytes) {
        self.shared.len += block.len();
        self.shared.blocks.push_back((self.small.len(), block));
    }

    /// The next chunks to write, at most `max`, in order.
    pub fn chunks<'a>(&'a self, max: usize, out: &mut Vec<&'a [u8]>) {
        self.for_chunks(max, |chunk| out.push(chunk));
    }

    /// Calls `f` with the next chunks to write, at most `max`, in order.
    pub fn for_chunks<'a>(&'a self, max: usize, mut f: impl FnMut(&'a [u8])) {
        let mut at = self.head;
        let mut given = 0;
        for (offset, block) in &self.shared.blocks {
            if given >= max {
                return;
            }
            if *offset > at {
                f(&self.small[at..*offset]);
                at = *offset;
                given += 1;
            }
            if given >= max {
                return;
            }
            if !block.is_empty() {
                f(block);
                given += 1;
            }
        }
        if given < max && at < self.small.len() {
            f(&self.small[at..]);
        }
    }

    /// Removes the first `n` bytes after they have been written.
    pub fn advance(&mut self, mut n: usize) {
        loop {
            let until = self.shared.blocks.front().map_or(self.small.len(), |(offset, _)| *offset);
            let plain = (until - self.head).min(n);
            self.head += plain;
            n -= plain;
            let Some(shared) = self.shared.if_allocated() else { break };
            let Some((offset, block)) = shared.blocks.front_mut() else { break };
            if self.head < *offset {
                break;
            }
            let cut = block.len().min(n);
            if cut < block.len() {
                *block = block.slice(cut..);
                shared.len -= cut;
                break;
            }
            n -= cut;
            shared.len -= cut;
            shared.blocks.pop_front();
        }
        if self.head == self.small.len() && self.shared.blocks.is_empty() {
            self.small.clear();
            self.head = 0;
        } else if self.head >= 64 * 1024 && self.head * 2 >= self.small.len() {
            self.compact();
        }
    }

    /// Moves the unwritten bytes to the front, so that written bytes do not accumulate for a slow reader.
    fn compact(&mut self) {
        let cut = self.head;
        self.small.drain(..cut);
        for (offset, _) in &mut self.shared.blocks {
            *offset -= cut;
        }
        self.head = 0;
    }

    /// Frees a large buffer if it is empty, to keep idle connections small.
    pub fn shrink_if_idle(&mut self) {
        if self.is_empty() && self.small.capacity() > KEEP_CAPACITY {
            self.small = Vec::new();
        }
    }

    /// Discards all pending output.
    pub fn clear(&mut self) {
        *self = OutBuf::default();
    }

    /// The size of the parts that are allocated on first use, without their contents.
    pub(crate) fn boxed_bytes(&self) -> usize {
        self.shared.boxed_bytes()
    }
}

/// A recording holds only the length, because the first packet may be partly sent and the start of the next
/// is unknown. See [`crate::redaction::parser::Stream::behind`].
impl Field for OutBuf {
    fn put(&self, out: &mut Sink) {
        let OutBuf { small, head, shared } = self;
        let whole = out.whole;
        whole.put(out);
        if !whole {
            return self.len().put(out);
        }
        out.raw(small);
        head.put(out);
        shared.blocks.len().put(out);
        for (offset, block) in &shared.blocks {
            offset.put(out);
            out.raw(block);
        }
    }
    fn take(from: &mut Source<'_>) -> Option<OutBuf> {
        let mut buf = OutBuf::default();
        if !bool::take(from)? {
            let n = usize::take(from)?;
            if n > 0 {
                buf.put_shared(from.blank(n)?);
            }
            return Some(buf);
        }
        buf.small = from.raw()?.to_vec();
        buf.head = Field::take(from)?;
        for _ in 0..from.number()? {
            let (offset, block) = (Field::take(from)?, Bytes::copy_from_slice(from.raw()?));
            buf.shared.len += block.len();
            buf.shared.blocks.push_back((offset, block));
        }
        Some(buf)
    }
}

#[cfg(test)]
mod tests {
    use super::OutBuf;
    use alloc::vec::Vec;
    use bytes::Bytes;

    #[test]
    fn output_stays_in_order_for_any_write_size() {
        for step in 1..40 {
            let mut buf = OutBuf::default();
            let mut want = Vec::new();
            for i in 0..30u8 {
                let small = [i; 7];
                buf.tail().extend_from_slice(&small);
                want.extend_from_slice(&small);
                if i % 3 == 0 {
                    let big = Vec::from([100 + i; 11]);
                    want.extend_from_slice(&big);
                    buf.put_shared(Bytes::from(big));
                }
            }
            assert_eq!(buf.len(), want.len());
            let mut got = Vec::new();
            while !buf.is_empty() {
                let mut chunks = Vec::new();
                buf.chunks(3, &mut chunks);
                let all: Vec<u8> = chunks.concat();
                let n = all.len().min(step);
                got.extend_from_slice(&all[..n]);
                buf.advance(n);
            }
            assert_eq!(got, want, "step {step}");
        }
    }
}
