//! Reads the ClientHello, including the record size extensions that rustls does not expose.

use rustls::server::{Accepted, Acceptor};
use std::io;
use tls_parser::{TlsExtension, TlsMessage, TlsMessageHandshake};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const MAX_HELLO_BYTES: usize = 128 * 1024;

/// Returns the ClientHello and the largest plaintext that the client accepts in a record, if it has a limit.
pub(super) async fn read<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut S,
) -> io::Result<(Accepted, Option<u32>)> {
    let (mut acceptor, mut received) = (Acceptor::default(), Vec::new());
    while received.len() < MAX_HELLO_BYTES {
        let start = received.len();
        received.reserve(2048);
        if socket.read_buf(&mut received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut new = &received[start..];
        while !new.is_empty() && acceptor.read_tls(&mut new)? > 0 {}
        match acceptor.accept() {
            Ok(None) => {}
            Ok(Some(accepted)) => return Ok((accepted, record_limit(&received))),
            Err((error, mut alert)) => {
                let mut bytes = Vec::new();
                alert.write_all(&mut bytes)?;
                socket.write_all(&bytes).await?;
                return Err(io::Error::new(io::ErrorKind::InvalidData, error));
            }
        }
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "the ClientHello is too large"))
}

fn record_limit(mut records: &[u8]) -> Option<u32> {
    let mut message = Vec::new();
    while let Ok((rest, record)) = tls_parser::parse_tls_raw_record(records) {
        message.extend_from_slice(record.data);
        records = rest;
    }
    let (_, message) = tls_parser::parse_tls_message_handshake(&message).ok()?;
    let TlsMessage::Handshake(TlsMessageHandshake::ClientHello(hello)) = message else { return None };
    let (_, extensions) = tls_parser::parse_tls_client_hello_extensions(hello.ext?).ok()?;
    let limits = extensions.iter().filter_map(|extension| match *extension {
        // RFC 6066, section 4.
        TlsExtension::MaxFragmentLength(code @ 1..=4) => Some(256 << code),
        // RFC 8449. In TLS 1.3 the limit includes the content type.
        TlsExtension::RecordSizeLimit(limit @ 64..) => Some(u32::from(limit) - 1),
        _ => None,
    });
    limits.min()
}
