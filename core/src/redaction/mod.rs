//! Encodes the bytes of an MQTT stream for a recording, without secrets or unwanted payloads.

pub(crate) mod parser;

use crate::field::{BLANK, Sink, Source};
use crate::redaction::parser::{Part, Stream};
use alloc::vec::Vec;

const END_OF_PARTS: u64 = 3;

/// Encodes received bytes in parts: each part's length and class, followed by its bytes if they may be
/// recorded.
pub(crate) fn put_stream(bytes: &[u8], stream: Option<&mut Stream>, out: &mut Sink) {
    let whole = out.whole;
    let mut put = |part, bytes: &[u8]| {
        out.number((bytes.len() as u64) << 2 | part as u64);
        if part == Part::Plain {
            out.bytes.extend_from_slice(bytes);
        }
    };
    match stream {
        _ if whole => put(Part::Plain, bytes),
        Some(stream) => stream.walk(bytes, &mut put),
        // The shard ignores these bytes.
        None => put(Part::Blank, bytes),
    }
    out.number(END_OF_PARTS);
}

pub(crate) fn take_stream(from: &mut Source<'_>, block: &mut Vec<u8>) -> Option<()> {
    block.clear();
    loop {
        let head = from.number()?;
        let n = usize::try_from(head >> 2).ok().filter(|n| *n <= crate::codec::MAX_REMAINING)?;
        match head & 3 {
            0 => block.extend_from_slice(from.take(n)?),
            1 => block.resize(block.len() + n, BLANK),
            // 0xFF never occurs in UTF-8, so the payload stays invalid.
            2 => block.resize(block.len() + n, 0xFF),
            _ => return Some(()),
        }
    }
}
