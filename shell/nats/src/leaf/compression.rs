//! S2 stream framing, with which servers compress a leaf connection. This file performs no I/O.
//!
//! A chunk is a type byte, a length of three bytes and its content. That of a data chunk starts with a checksum.

use super::protocol::Damage;
use minlz::crc::crc;

/// The first chunk of a stream.
pub(super) const STREAM_START: &[u8] = b"\xff\x06\x00\x00S2sTwO";
const COMPRESSED: u8 = 0;
const UNCOMPRESSED: u8 = 1;
/// From this type on, a chunk has no data.
const FIRST_SKIPPABLE: u8 = 0x80;
/// The format's limit.
const MAX_BLOCK_BYTES: usize = 4 << 20;
/// The server can read nothing of a block until all of it has arrived.
const SENT_BLOCK_BYTES: usize = 64 << 10;

pub(super) fn compress(plain: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    for block in plain.chunks(SENT_BLOCK_BYTES) {
        let encoded = minlz::encode(block);
        let (kind, data) =
            if encoded.len() < block.len() { (COMPRESSED, &*encoded) } else { (UNCOMPRESSED, block) };
        out.push(kind);
        out.extend(&(data.len() + size_of::<u32>()).to_le_bytes()[..3]);
        out.extend(crc(block).to_le_bytes());
        out.extend(data);
    }
    out
}

/// Returns the data of the first chunk of `input`, and that chunk's length. `None` if it is incomplete.
///
/// # Errors
/// The connection is unusable.
pub fn decompress(input: &[u8]) -> Result<Option<(Vec<u8>, usize)>, Damage> {
    let Some((head, rest)) = input.split_first_chunk::<4>() else { return Ok(None) };
    let kind = head[0];
    let Some(content) = rest.get(..(u32::from_le_bytes(*head) >> 8) as usize) else { return Ok(None) };
    let data = if kind >= FIRST_SKIPPABLE { Some(Vec::new()) } else { block(kind, content) };
    Ok(Some((data.ok_or(Damage::Malformed("compressed block"))?, head.len() + content.len())))
}

fn block(kind: u8, content: &[u8]) -> Option<Vec<u8>> {
    let (checksum, data) = content.split_first_chunk()?;
    let plain = match kind {
        COMPRESSED if minlz::decode_len(data).ok()?.0 <= MAX_BLOCK_BYTES => minlz::decode(data).ok()?,
        UNCOMPRESSED => data.to_vec(),
        _ => return None,
    };
    (crc(&plain) == u32::from_le_bytes(*checksum)).then_some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::rng::Rng;

    #[test]
    fn any_data_is_read_back_and_a_changed_byte_is_noticed() {
        let mut rng = Rng::new(1);
        for round in 0..200 {
            let mut plain = Vec::new();
            while plain.len() < round * round * 4 + 1 {
                let (from, length) =
                    (rng.next_u64() as usize % (plain.len() + 1), rng.next_u64() as usize % 300);
                plain.extend_from_within(from..plain.len().min(from + length * (round % 4)));
                plain.push(rng.next_u64() as u8);
            }
            let mut stream = [STREAM_START, &compress(&plain)].concat();
            let read_all = |mut rest: &[u8]| {
                let mut read = Vec::new();
                while let Some((data, length)) = decompress(rest)? {
                    read.extend(data);
                    rest = &rest[length..];
                }
                Ok::<_, Damage>(read)
            };
            assert!(read_all(&stream) == Ok(plain), "{round}");
            stream[STREAM_START.len() + 4] ^= 1;
            assert!(read_all(&stream).is_err());
        }
    }
}
