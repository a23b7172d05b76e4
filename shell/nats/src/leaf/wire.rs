//! Reads and writes the socket of a leaf connection, with or without compression.

use super::compression::{STREAM_START, compress, decompress};
use super::protocol::{Operation, parse};
use bytes::{Buf as _, BytesMut};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::time::timeout;

const READ_BYTES: usize = 64 << 10;
/// A buffer that a large message has grown beyond this is released.
const MAX_IDLE_BYTES: usize = 1 << 20;
/// The longest time for which a server may accept no byte.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// A TCP stream, with or without TLS.
pub(super) trait Io: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

pub(super) struct Reader {
    socket: ReadHalf<Box<dyn Io>>,
    /// The bytes that are not decompressed yet. `None` without compression.
    compressed: Option<BytesMut>,
    plain: BytesMut,
    /// The length of the operation that was returned last.
    consumed: usize,
    pub max_message: usize,
}

pub(super) struct Writer {
    socket: WriteHalf<Box<dyn Io>>,
    compresses: bool,
}

pub(super) struct Wire {
    pub reader: Reader,
    pub writer: Writer,
}

impl Wire {
    /// It accepts no message until [`Reader::max_message`] is set.
    pub fn new(socket: Box<dyn Io>) -> Wire {
        let (read_half, write_half) = tokio::io::split(socket);
        Wire {
            reader: Reader {
                socket: read_half,
                compressed: None,
                plain: BytesMut::new(),
                consumed: 0,
                max_message: 0,
            },
            writer: Writer { socket: write_half, compresses: false },
        }
    }

    pub fn into_socket(self) -> Box<dyn Io> {
        self.reader.socket.unsplit(self.writer.socket)
    }

    /// Asks the server for compression, and waits until it has switched. Sooner, it would read compressed bytes as text.
    pub async fn start_compression(&mut self) -> io::Result<()> {
        self.writer.write(b"INFO {\"compression\":\"s2_auto\",\"headers\":true}\r\n").await?;
        self.reader.compressed = Some(BytesMut::new());
        while self.reader.next()?.is_none() {
            self.reader.fill().await?;
        }
        self.writer.write(STREAM_START).await?;
        self.writer.compresses = true;
        Ok(())
    }
}

impl Reader {
    /// The next operation that [`Reader::fill`] has completed.
    pub fn next(&mut self) -> io::Result<Option<Operation<'_>>> {
        self.plain.advance(std::mem::take(&mut self.consumed));
        let parsed = parse(&self.plain, self.max_message).map_err(io::Error::other)?;
        Ok(parsed.map(|(operation, length)| {
            self.consumed = length;
            operation
        }))
    }

    /// Waits for more bytes. It decompresses one block at a time, because a few bytes can expand to megabytes.
    pub async fn fill(&mut self) -> io::Result<()> {
        if let Some(compressed) = &mut self.compressed
            && let Some((data, length)) = decompress(compressed).map_err(io::Error::other)?
        {
            compressed.advance(length);
            self.plain.extend_from_slice(&data);
            return Ok(());
        }
        let buffer = self.compressed.as_mut().unwrap_or(&mut self.plain);
        if buffer.is_empty() && buffer.try_reclaim(MAX_IDLE_BYTES) {
            *buffer = BytesMut::new();
        }
        buffer.reserve(READ_BYTES);
        match self.socket.read_buf(buffer).await? {
            0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server has closed the connection")),
            _ => Ok(()),
        }
    }
}

impl Writer {
    pub async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let compressed = self.compresses.then(|| compress(bytes));
        let mut rest = compressed.as_deref().unwrap_or(bytes);
        while !rest.is_empty() {
            if timeout(WRITE_TIMEOUT, self.socket.write_buf(&mut rest)).await?? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        timeout(WRITE_TIMEOUT, self.socket.flush()).await?
    }

    /// Ends TLS properly, so that the server logs no error.
    pub async fn close(&mut self) {
        drop(timeout(Duration::from_millis(100), self.socket.shutdown()).await);
    }
}
