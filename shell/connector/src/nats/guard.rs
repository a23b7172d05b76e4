//! Enforces limits on a NATS server. The client library has none and opens its own sockets, so it connects to a relay on
//! loopback, which holds the connection to the server and parses everything that the server sends.

use super::barrier::Pings;
use crate::pacer::Pacer;
use crate::resources::{FREE_BYTES, Reservation, Sockets};
use crate::{Account, Failure, Target, dial};
use bytes::{Buf, BytesMut};
use mast_base::shares::Charge;
use mast_config::connector::Address;
use mast_net::listen::outbound::Io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf};
use tokio::net::TcpListener;
use tokio::net::tcp::WriteHalf;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// The header of the empty message that replaces one that is too large for this broker. Its value is the size.
pub(super) const OVERSIZED: &str = "Mast-Oversized";
pub(super) const LOST: &str = "the connection was lost";
/// The limit on a protocol line, including `INFO`.
const MAX_LINE_BYTES: usize = 64 << 10;
/// The largest `max_payload` that a NATS server accepts.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
const MAX_HEADER_BYTES: usize = 64 << 10;
/// The client queues a `PONG` for each `PING`, even if the server does not read.
const MAX_PINGS_PER_MINUTE: u32 = 1000;
/// The memory of a parsed message besides its bytes, and of its headers per byte.
const MESSAGE_OVERHEAD: usize = 256;
const HEADER_OVERHEAD: usize = 4;
/// What the client may buffer if the tenant's share covers it.
const CHARGED_BYTES: usize = 1 << 20;
/// The charge is returned after this long without input.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
const READ_BYTES: usize = 64 << 10;
/// The listener, both ends of the loopback connection, and the connection to the server.
const SOCKETS: usize = 4;

/// Asks the connector to report when it has passed on everything that the client has received.
pub(super) struct Barrier {
    /// The number of messages that the client was given.
    pub messages: u64,
    pub reached: oneshot::Sender<()>,
}

/// A connection to the server, and the loopback port at which the client can use it.
pub(super) struct Guard {
    listener: TcpListener,
    server: Box<dyn Io>,
    info: Vec<u8>,
    /// The client appends this to its name, so that no other process can use the connection.
    secret: String,
    account: Arc<Account>,
    pings: Arc<Pings>,
    uses_jetstream: bool,
    _sockets: Sockets,
}

pub(super) fn lost<E>(_: E) -> Failure {
    Failure::new(LOST)
}

fn invalid() -> Failure {
    Failure::new("invalid NATS from the server; check the URL's scheme and port")
}

/// The length of the first line without its CRLF, searching from `from`. `None` if it is incomplete.
fn line_length(input: &[u8], from: usize) -> Result<Option<usize>, Failure> {
    let length = input[from..].windows(2).position(|pair| pair == b"\r\n").map(|at| from + at);
    if length.unwrap_or(input.len()) > MAX_LINE_BYTES {
        return Err(Failure::new(format!(
            "a line from the server exceeds the limit of {MAX_LINE_BYTES} bytes"
        )));
    }
    Ok(length)
}

async fn read_more(stream: &mut (impl AsyncRead + Unpin), input: &mut BytesMut) -> Result<usize, Failure> {
    input.reserve(READ_BYTES);
    stream.read_buf(input).await.ok().filter(|count| *count > 0).ok_or_else(|| lost(()))
}

type Info = serde_json::Map<String, serde_json::Value>;

/// Returns the server's `INFO`, and the bytes that followed it.
async fn read_info(stream: &mut (impl AsyncRead + Unpin)) -> Result<(Info, Vec<u8>), Failure> {
    let mut input = BytesMut::new();
    let mut searched = 0;
    let length = loop {
        read_more(stream, &mut input).await?;
        if let Some(length) = line_length(&input, searched)? {
            break length;
        }
        searched = input.len() - 1;
    };
    let info = input[..length].strip_prefix(b"INFO ").and_then(|json| serde_json::from_slice(json).ok());
    Ok((info.ok_or_else(invalid)?, input[length + 2..].to_vec()))
}

/// The connection from which `unread` was taken, with those bytes first.
fn with_unread(stream: Box<dyn Io>, unread: Vec<u8>) -> Box<dyn Io> {
    if unread.is_empty() {
        return stream;
    }
    let (reader, writer) = tokio::io::split(stream);
    Box::new(tokio::io::join(AsyncReadExt::chain(std::io::Cursor::new(unread), reader), writer))
}

/// The `INFO` that it returns does not ask the client for TLS.
async fn handshake(target: &Target, address: &Address) -> Result<(Box<dyn Io>, Info), Failure> {
    let mut stream = dial::connect(target, address).await?;
    // A server with `handshake_first` sends no `INFO` before TLS, and gives up on a client that waits for it.
    let mut first = [0];
    if address.tls {
        let arrived = tokio::time::timeout(target.connector.keys.timeout / 2, stream.peek(&mut first)).await;
        if arrived.is_err() || first != *b"I" {
            drop(stream);
            let mut stream = dial::open(target, address).await?;
            let (mut info, unread) = read_info(&mut stream).await?;
            info.remove("tls_required");
            return Ok((with_unread(stream, unread), info));
        }
    }
    let (mut info, unread) = read_info(&mut stream).await?;
    if info.remove("tls_required").is_some_and(|required| required == true) || address.tls {
        // Anything that preceded the handshake is not authenticated, and is discarded.
        return Ok((dial::start_tls(target, address, stream).await?, info));
    }
    Ok((with_unread(Box::new(stream), unread), info))
}

impl Guard {
    /// Connects to the server, reads its `INFO` and starts TLS if either side requires it.
    pub async fn open(target: &Target, account: &Arc<Account>, address: &Address) -> Result<Guard, Failure> {
        let sockets = account.sockets(SOCKETS)?;
        let (server, info) = handshake(target, address).await?;
        Ok(Guard {
            listener: TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(Failure::new)?,
            server,
            info: format!("INFO {}\r\n", serde_json::Value::Object(info)).into_bytes(),
            secret: dial::relay_secret()?,
            account: Arc::clone(account),
            pings: Arc::default(),
            uses_jetstream: target.connector.keys.jetstream,
            _sockets: sockets,
        })
    }

    pub fn address(&self) -> Result<SocketAddr, Failure> {
        self.listener.local_addr().map_err(Failure::new)
    }

    pub fn pings(&self) -> Arc<Pings> {
        Arc::clone(&self.pings)
    }

    pub fn secret(&self) -> &str {
        &self.secret
    }

    /// Relays one connection until it ends or the server exceeds a limit. The port stays bound until this is dropped,
    /// so that a client that reconnects cannot reach another process.
    pub async fn run(self, barriers: mpsc::Sender<Barrier>, ended: oneshot::Sender<Failure>) {
        let Guard { listener, server, info, secret, account, pings, uses_jetstream, _sockets } = self;
        // The client must not see its socket close before the cause is reported.
        let mut client_socket = None;
        let relay = async {
            let (client, _) = listener.accept().await.map_err(Failure::new)?;
            client.set_nodelay(true).map_err(Failure::new)?;
            let (from_client, mut to_client) = client_socket.insert(client).split();
            let (from_server, mut to_server) = tokio::io::split(server);
            to_client.write_all(&info).await.map_err(lost)?;
            let (mut from_client, mut connect) =
                (BufReader::with_capacity(READ_BYTES, from_client), String::new());
            (&mut from_client).take(4 * MAX_LINE_BYTES as u64).read_line(&mut connect).await.map_err(lost)?;
            if !connect.contains(&secret) {
                return Err(Failure::new("another process connected to the connector's relay"));
            }
            to_server.write_all(connect.replace(&secret, "").as_bytes()).await.map_err(lost)?;
            let mut responses = Responses::new(from_server, to_client, &account, barriers);
            tokio::select! {
                ended = pings.relay(from_client, to_server) => ended,
                ended = responses.run(|line| pings.intercept(line, !uses_jetstream)) => ended,
            }
        };
        let Err(failure): Result<!, Failure> = relay.await;
        drop(ended.send(failure));
        drop(client_socket);
        std::future::pending().await
    }
}

/// The sizes that a `MSG` or `HMSG` line announces.
struct Announced<'a> {
    /// The subject, the subscription's ID and the reply subject.
    route: &'a str,
    headers: usize,
    total: usize,
}

impl Announced<'_> {
    /// `None` for any other line.
    fn parse(line: &[u8]) -> Result<Option<Announced<'_>>, Failure> {
        fn last_number(text: &str) -> Option<(&str, usize)> {
            let (rest, number) = text.trim_end().rsplit_once(char::is_whitespace)?;
            Some((rest, number.parse().ok()?))
        }
        let Some(arguments) = line.strip_prefix(b"MSG ").or_else(|| line.strip_prefix(b"HMSG ")) else {
            return Ok(None);
        };
        let (rest, total) = std::str::from_utf8(arguments).ok().and_then(last_number).ok_or_else(invalid)?;
        let (route, headers) =
            if line[0] == b'H' { last_number(rest).ok_or_else(invalid)? } else { (rest, 0) };
        if total > MAX_MESSAGE_BYTES {
            return Err(Failure::new(format!(
                "the server announced a message of {total} bytes, which exceeds the limit of {MAX_MESSAGE_BYTES} bytes"
            )));
        }
        Ok(Some(Announced { route, headers, total }))
    }
}

/// The direction from the server to the client.
struct Responses<'a> {
    server: ReadHalf<Box<dyn Io>>,
    client: WriteHalf<'a>,
    input: BytesMut,
    output: Vec<u8>,
    account: &'a Account,
    barriers: mpsc::Sender<Barrier>,
    messages: u64,
    /// The memory of the messages since the last barrier, which the client may still hold.
    buffered: usize,
    charge: Option<Charge>,
    /// The start of the current minute, and the number of `PING` lines in it.
    pings: (Instant, u32),
    pacer: Pacer,
}

impl<'a> Responses<'a> {
    fn new(
        server: ReadHalf<Box<dyn Io>>,
        client: WriteHalf<'a>,
        account: &'a Account,
        barriers: mpsc::Sender<Barrier>,
    ) -> Responses<'a> {
        let (input, output, messages, buffered, charge, pacer) = Default::default();
        let pings = (Instant::now(), 0);
        Responses {
            server,
            client,
            input,
            output,
            account,
            barriers,
            messages,
            buffered,
            charge,
            pings,
            pacer,
        }
    }

    /// The client does not get the control lines for which `intercept` returns true.
    async fn run(&mut self, intercept: impl Fn(&[u8]) -> bool) -> Result<!, Failure> {
        loop {
            let length = self.next_line().await?;
            let line = self.input.split_to(length + 2);
            let Some(message) = Announced::parse(&line[..length])? else {
                self.check_control_line(&line)?;
                if !intercept(&line) {
                    self.output.extend_from_slice(&line);
                }
                continue;
            };
            self.messages += 1;
            self.buffered += MESSAGE_OVERHEAD + line.len();
            if message.total > self.account.max_packet() || message.headers > MAX_HEADER_BYTES {
                self.copy(message.total + 2, false).await?;
                let headers = format!("NATS/1.0\r\n{OVERSIZED}: {}\r\n\r\n", message.total);
                let (route, size) = (message.route, headers.len());
                self.output.extend(format!("HMSG {route} {size} {size}\r\n{headers}\r\n").bytes());
            } else {
                self.forward(&line, &message).await?;
            }
            if self.buffered > if self.charge.is_some() { CHARGED_BYTES } else { FREE_BYTES } {
                self.wait_until_consumed().await?;
                // The messages exist twice while they are published to this broker.
                self.charge = self.charge.take().or_else(|| self.account.try_charge(2 * CHARGED_BYTES));
            }
        }
    }

    async fn forward(&mut self, line: &[u8], message: &Announced<'_>) -> Result<(), Failure> {
        let size = message.total + HEADER_OVERHEAD * message.headers;
        let account = self.account;
        let mut memory = None;
        if size > if self.charge.is_some() { CHARGED_BYTES / 4 } else { FREE_BYTES } {
            self.flush().await?;
            memory = Some(account.reserve_inbound(size).await);
        }
        self.buffered += size;
        let Some(memory): Option<Reservation> = memory else {
            return self.copy_message(line, message).await;
        };
        tokio::select! {
            copied = async { self.copy_message(line, message).await?; self.wait_until_consumed().await } => copied,
            failure = account.revoked(Some(&memory)) => Err(failure),
        }
    }

    async fn copy_message(&mut self, line: &[u8], message: &Announced<'_>) -> Result<(), Failure> {
        let payload = message.total.checked_sub(message.headers).ok_or_else(invalid)?;
        if line.starts_with(b"HMSG") {
            while self.input.len() < message.headers {
                self.read().await?;
            }
            let headers = super::headers::repaired(&self.input.split_to(message.headers));
            let size = headers.len();
            self.output
                .extend(format!("HMSG {} {size} {}\r\n{headers}", message.route, size + payload).bytes());
        } else {
            self.output.extend_from_slice(line);
        }
        self.copy(payload + 2, true).await
    }

    fn check_control_line(&mut self, line: &[u8]) -> Result<(), Failure> {
        // The client panics at an error without a description.
        if line.starts_with(b"-ERR") && !line.starts_with(b"-ERR ") {
            return Err(invalid());
        }
        if line.starts_with(b"PING") {
            if self.pings.0.elapsed() > Duration::from_secs(60) {
                self.pings = (Instant::now(), 0);
            }
            self.pings.1 += 1;
        }
        if self.pings.1 > MAX_PINGS_PER_MINUTE {
            return Err(Failure::new(format!(
                "the server exceeds the limit of {MAX_PINGS_PER_MINUTE} pings per minute"
            )));
        }
        Ok(())
    }

    async fn next_line(&mut self) -> Result<usize, Failure> {
        let mut searched = 0;
        loop {
            if let Some(length) = line_length(&self.input, searched)? {
                return Ok(length);
            }
            searched = self.input.len().saturating_sub(1);
            if self.charge.is_some() {
                self.flush().await?;
                match tokio::time::timeout(IDLE_TIMEOUT, read_more(&mut self.server, &mut self.input)).await {
                    Ok(count) => self.pacer.spend(count?).await,
                    Err(_) => {
                        self.wait_until_consumed().await?;
                        self.charge = None;
                    }
                }
            } else {
                self.read().await?;
            }
        }
    }

    /// Passes the next `count` bytes to the client, or discards them.
    async fn copy(&mut self, mut count: usize, keep: bool) -> Result<(), Failure> {
        loop {
            let available = count.min(self.input.len());
            if keep {
                self.output.extend_from_slice(&self.input[..available]);
            }
            self.input.advance(available);
            count -= available;
            if count == 0 {
                return Ok(());
            }
            self.read().await?;
        }
    }

    async fn read(&mut self) -> Result<(), Failure> {
        self.flush().await?;
        let count = read_more(&mut self.server, &mut self.input).await?;
        self.pacer.spend(count).await;
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        self.client.write_all(&self.output).await.map_err(lost)?;
        self.output.clear();
        Ok(())
    }

    /// Stops reading from the server until the client's queues are empty.
    async fn wait_until_consumed(&mut self) -> Result<(), Failure> {
        self.flush().await?;
        let (reached, consumed) = oneshot::channel();
        self.barriers.send(Barrier { messages: self.messages, reached }).await.map_err(lost)?;
        self.buffered = 0;
        consumed.await.map_err(lost)
    }
}
