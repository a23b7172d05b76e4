//! The client side of WebSocket (RFC 6455), without I/O.

use std::io;

/// The example from RFC 6455, section 1.3. A fixed key is harmless on loopback and avoids SHA-1.
const KEY: &str = "dGhlIHNhbXBsZSBub25jZQ==";
const ACCEPT: &str = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";

const FINAL: u8 = 0x80;
const MASKED: u8 = 0x80;
const CONTINUATION: u8 = 0;
const BINARY: u8 = 2;
const PING: u8 = 9;
const PONG: u8 = 10;

pub struct WebSocket {
    upgraded: bool,
    /// Received bytes that do not yet form a whole response or frame.
    partial: Vec<u8>,
    mask: u32,
}

impl WebSocket {
    /// Appends the upgrade request to `out`.
    pub fn new(port: u16, path: &str, out: &mut Vec<u8>) -> Self {
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: localhost:{port}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Key: {KEY}\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n"
        );
        out.extend_from_slice(request.as_bytes());
        Self { upgraded: false, partial: Vec::new(), mask: 0x37fa_213d }
    }

    pub fn is_upgraded(&self) -> bool {
        self.upgraded
    }

    /// Appends one masked binary frame to `out`.
    pub fn encode(&mut self, payload: &[u8], out: &mut Vec<u8>) {
        put_frame(BINARY, &mut self.mask, payload, out);
    }

    /// Appends the payload of complete data frames to `data`, and any pongs to `replies`.
    ///
    /// Fails on a refused upgrade, a close frame, or a frame that MQTT does not allow.
    pub fn decode(&mut self, input: &[u8], data: &mut Vec<u8>, replies: &mut Vec<u8>) -> io::Result<()> {
        self.partial.extend_from_slice(input);
        let mut rest = &self.partial[..];
        if !self.upgraded {
            let Some(end) = rest.windows(4).position(|bytes| bytes == b"\r\n\r\n") else { return Ok(()) };
            let response = String::from_utf8_lossy(&rest[..end]);
            if !response.starts_with("HTTP/1.1 101") || !response.contains(ACCEPT) {
                let status = response.lines().next().unwrap_or_default();
                return Err(io::Error::other(format!("WebSocket upgrade refused: {status}")));
            }
            self.upgraded = true;
            rest = &rest[end + 4..];
        }
        while let Some((opcode, payload, after)) = split_frame(rest) {
            match opcode {
                _ if rest[1] & MASKED != 0 => return Err(io::Error::other("masked frame from the server")),
                BINARY | CONTINUATION => data.extend_from_slice(payload),
                PING => put_frame(PONG, &mut self.mask, payload, replies),
                PONG => {}
                _ => {
                    return Err(io::Error::other(format!("WebSocket ended by a frame with opcode {opcode}")));
                }
            }
            rest = after;
        }
        let consumed = self.partial.len() - rest.len();
        self.partial.drain(..consumed);
        Ok(())
    }
}

fn put_frame(opcode: u8, next_mask: &mut u32, payload: &[u8], out: &mut Vec<u8>) {
    out.push(FINAL | opcode);
    match payload.len() {
        length @ 0..126 => out.push(MASKED | length as u8),
        length @ 126..65_536 => {
            out.push(MASKED | 126);
            out.extend_from_slice(&(length as u16).to_be_bytes());
        }
        length => {
            out.push(MASKED | 127);
            out.extend_from_slice(&(length as u64).to_be_bytes());
        }
    }
    let mask = next_mask.to_be_bytes();
    *next_mask = next_mask.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
    out.extend_from_slice(&mask);
    out.extend(payload.iter().enumerate().map(|(index, byte)| byte ^ mask[index % 4]));
}

/// Opcode, payload and following bytes of an unmasked frame, if it is complete.
fn split_frame(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&[first, second], rest) = bytes.split_first_chunk()?;
    let (length, rest) = match second & !MASKED {
        126 => rest.split_first_chunk().map(|(length, rest)| (u16::from_be_bytes(*length).into(), rest))?,
        127 => rest.split_first_chunk().map(|(length, rest)| (u64::from_be_bytes(*length) as usize, rest))?,
        length => (usize::from(length), rest),
    };
    let (payload, rest) = rest.split_at_checked(length)?;
    Some((first & 0x0f, payload, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client() -> WebSocket {
        WebSocket::new(80, "/mqtt", &mut Vec::new())
    }

    #[test]
    fn frames_are_masked_as_in_the_rfc() {
        let mut out = Vec::new();
        client().encode(b"Hello", &mut out);
        assert_eq!(out, [0x82, 0x85, 0x37, 0xfa, 0x21, 0x3d, 0x7f, 0x9f, 0x4d, 0x51, 0x58]);
    }

    #[test]
    fn websocket_frame_lengths_use_the_shortest_encoding() {
        let cases: [(usize, &[u8]); 3] =
            [(125, &[0xfd]), (126, &[0xfe, 0, 126]), (65_536, &[0xff, 0, 0, 0, 0, 0, 1, 0, 0])];
        for (length, encoded) in cases {
            let mut out = Vec::new();
            client().encode(&vec![0; length], &mut out);
            assert_eq!(&out[1..out.len() - length - 4], encoded);
        }
    }

    #[test]
    fn fragments_and_pings_are_decoded_at_any_read_size() {
        let mut input = format!("HTTP/1.1 101 OK\r\nSec-WebSocket-Accept: {ACCEPT}\r\n\r\n").into_bytes();
        input.extend_from_slice(&[0x02, 1, 5, 0x89, 0, 0x80, 126, 1, 0]);
        input.extend_from_slice(&[5; 256]);
        for size in 1..=input.len() {
            let (mut socket, mut data, mut replies) = (client(), Vec::new(), Vec::new());
            input.chunks(size).for_each(|chunk| socket.decode(chunk, &mut data, &mut replies).unwrap());
            assert_eq!(data, [5; 257]);
            assert_eq!(replies, [0x8a, 0x80, 0x37, 0xfa, 0x21, 0x3d]);
        }
    }

    #[test]
    fn a_refused_upgrade_reports_the_status() {
        let error = client().decode(b"HTTP/1.1 404 Not Found\r\n\r\n", &mut Vec::new(), &mut Vec::new());
        assert!(error.unwrap_err().to_string().ends_with("404 Not Found"));
    }
}
