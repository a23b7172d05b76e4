//! HTTP/1.1 over an open connection, with limits on the response's size. Nothing here follows a redirect, so a response
//! always comes from the server that was dialled.

use crate::listen::outbound::Io;
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::task::JoinSet;

/// The `User-Agent` of requests that do not set their own. Some firewalls reject requests without one.
pub const AGENT: &str = concat!("mast/", env!("CARGO_PKG_VERSION"));

/// The usual limit on a response's status line and headers.
pub const MAX_HEAD_BYTES: usize = 64 << 10;
/// The message for a response that exceeds [`MAX_HEAD_BYTES`].
pub const HEAD_TOO_LARGE: &str = "the response headers exceed the limit of 65536 bytes or 100 fields";

/// Sends the requests of one connection.
pub type RequestSender = SendRequest<Full<Bytes>>;

/// Moves a connection's bytes. Requests make progress only while it is polled, and dropping it closes the socket.
pub(crate) type Driver = BoxFuture<'static, hyper::Result<()>>;

/// Starts HTTP on a connection that the caller drives. A response fails if its status line and headers exceed
/// `max_head_bytes`.
pub(crate) async fn handshake(
    io: Box<dyn Io>,
    max_head_bytes: usize,
) -> hyper::Result<(RequestSender, Driver)> {
    let handshake = Builder::new().max_buf_size(max_head_bytes).handshake(TokioIo::new(io));
    let (sender, driver) = handshake.await?;
    Ok((sender, driver.boxed()))
}

/// A connection with a task that drives it. Dropping it aborts the task.
pub struct Connection {
    pub sender: RequestSender,
    _task: JoinSet<hyper::Result<()>>,
}

impl Connection {
    /// Starts HTTP on a connection, with the limit [`MAX_HEAD_BYTES`].
    pub async fn start(io: Box<dyn Io>) -> hyper::Result<Connection> {
        let (sender, driver) = handshake(io, MAX_HEAD_BYTES).await?;
        Ok(Connection { sender, _task: JoinSet::from_iter([driver]) })
    }
}

/// Why a response's body could not be read.
#[derive(Debug)]
pub enum BodyError {
    TooLarge,
    /// The connection failed, or the body's framing is invalid.
    Failed(String),
}

/// Reads a whole body of at most `max_bytes`.
pub async fn read_body(body: Incoming, max_bytes: usize) -> Result<Bytes, BodyError> {
    match Limited::new(body, max_bytes).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(BodyError::TooLarge),
        Err(error) => Err(BodyError::Failed(error.to_string())),
    }
}
