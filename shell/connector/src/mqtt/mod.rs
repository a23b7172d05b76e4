//! The socket of an MQTT bridge. The protocol is in [`mast_core::connector::Bridge`].

mod bridge_mapping;

use super::pacer::Pacer;
use super::resources::{FREE_BYTES, Reservation, Sockets};
use super::{Account, Failure, Link, State, Target, dial};
use bytes::{Buf, BytesMut};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use mast_config::connector::{Address, Protocol};
use mast_core::codec::{self, Disconnect, Packet, Props, Reason, Version};
use mast_core::connector::{Bridge, BridgeError, BridgeOptions, Routes, Session};
use mast_core::time::Mono;
use mast_net::listen::outbound::{self, Io};
use mast_net::listen::ws_codec::{WsCodec, WsState, wrap_masked};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};

const READ_BYTES: usize = 64 << 10;
/// How often deadlines are checked.
const TICK: Duration = Duration::from_millis(250);

/// A full-duplex stream of MQTT bytes. Both directions must move at once, or two full socket buffers would deadlock.
struct Socket {
    reader: ReadHalf<Box<dyn Io>>,
    writer: WriteHalf<Box<dyn Io>>,
    websocket: Option<WsCodec>,
    /// MQTT bytes that have arrived.
    input: BytesMut,
    frames: BytesMut,
    output: BytesMut,
    unflushed: bool,
    /// The bytes read or written since the caller last took this count.
    moved: usize,
    _sockets: Sockets,
}

/// The memory for a large message from the remote broker.
enum LargeMessage<'a> {
    None,
    /// The socket is not read until the memory is reserved.
    Waiting(BoxFuture<'a, Reservation>),
    Receiving(Reservation),
    /// It is being written to this broker.
    Publishing(Reservation),
}

impl<'a> LargeMessage<'a> {
    /// Follows the message at the start of `input`. `consumed` is whether the previous one has just been removed.
    fn update(
        self,
        account: &'a Account,
        input: &mut BytesMut,
        consumed: bool,
        can_publish: bool,
    ) -> LargeMessage<'a> {
        match self {
            LargeMessage::Receiving(memory) if consumed => {
                *input = BytesMut::from(&input[..]);
                LargeMessage::Publishing(memory).update(account, input, false, can_publish)
            }
            LargeMessage::Waiting(_) if consumed => {
                LargeMessage::None.update(account, input, false, can_publish)
            }
            LargeMessage::None | LargeMessage::Publishing(_) if can_publish => {
                // The bridge discards a packet above the broker's limit as it arrives.
                let size = codec::header(input).ok().flatten().map(|header| header.total());
                match size.filter(|size| (FREE_BYTES + 1..=account.max_packet()).contains(size)) {
                    Some(size) => LargeMessage::Waiting(account.reserve_inbound(size).boxed()),
                    None => LargeMessage::None,
                }
            }
            unchanged => unchanged,
        }
    }
}

impl Socket {
    async fn open(target: &Target, account: &Account, address: &Address) -> Result<Socket, Failure> {
        let sockets = account.sockets(1)?;
        let mut stream = dial::open(target, address).await?;
        let mut frames = BytesMut::new();
        if address.websocket {
            let subprotocol = if version(target) == Version::V31 { "mqttv3.1" } else { "mqtt" };
            let upgraded =
                outbound::upgrade(&mut stream, &address.authority(), &address.path, subprotocol).await;
            frames.extend(upgraded.map_err(|error| Failure::new(format!("WebSocket: {error}")))?);
        }
        let (reader, writer) = tokio::io::split(stream);
        let websocket = address.websocket.then(|| WsCodec::client(u64::MAX >> 1));
        let mut socket = Socket {
            reader,
            writer,
            websocket,
            input: BytesMut::new(),
            frames,
            output: BytesMut::new(),
            unflushed: false,
            moved: 0,
            _sockets: sockets,
        };
        socket.unwrap_frames()?;
        Ok(socket)
    }

    fn queue(&mut self, mut bytes: Vec<u8>) -> Result<(), Failure> {
        if self.websocket.is_some() && !bytes.is_empty() {
            let mask = (mast_base::entropy::entropy().map_err(Failure::new)? as u32).to_be_bytes();
            wrap_masked(&std::mem::take(&mut bytes), mask, &mut bytes);
        }
        if self.output.is_empty() {
            self.output = bytes::Bytes::from(bytes).into();
        } else {
            self.output.extend_from_slice(&bytes);
        }
        Ok(())
    }

    fn unwrap_frames(&mut self) -> Result<(), Failure> {
        let Some(codec) = &mut self.websocket else { return Ok(()) };
        let (mut mqtt, mut responses) = (Vec::new(), Vec::new());
        let state = codec.decode(&self.frames.split(), &mut mqtt, &mut responses);
        self.input.extend_from_slice(&mqtt);
        // Drop control frame responses when the output is full, so that a peer that pings without reading cannot grow
        // it.
        if self.output.len() < READ_BYTES {
            self.output.extend_from_slice(&responses);
        }
        match state.map_err(Failure::new)? {
            WsState::Open => Ok(()),
            WsState::Closed if !mqtt.is_empty() => Ok(()),
            WsState::Closed => Err(Failure::new("the remote broker closed the connection")),
        }
    }

    /// Takes what has arrived on a failed connection. It can hold acknowledgements, and the reason for the failure.
    fn read_rest(&mut self) {
        let buffer = if self.websocket.is_some() { &mut self.frames } else { &mut self.input };
        let limit = buffer.len() + 4 * READ_BYTES;
        while buffer.len() < limit {
            buffer.reserve(READ_BYTES);
            if !matches!(self.reader.read_buf(buffer).now_or_never(), Some(Ok(1..))) {
                break;
            }
        }
        self.unwrap_frames().unwrap_or_default();
    }

    /// Reads or writes once. Returns whether a large transfer is making progress. Cancelling it loses nothing.
    async fn step(&mut self, may_read: bool) -> Result<bool, Failure> {
        let Socket { reader, writer, websocket, input, frames, output, unflushed, .. } = self;
        let buffer = if websocket.is_some() { frames } else { input };
        buffer.reserve(READ_BYTES);
        let has_output = *unflushed || !output.is_empty();
        let write = async {
            if output.is_empty() { writer.flush().await.map(|()| 0) } else { writer.write(output).await }
        };
        tokio::select! {
            read = reader.read_buf(buffer), if may_read => {
                let count = read.map_err(Failure::new)?;
                self.moved += count;
                if count == 0 {
                    return Err(Failure::new("the remote broker closed the connection"));
                }
                self.unwrap_frames().map(|()| true)
            }
            written = write, if has_output => {
                let count = written.map_err(Failure::new)?;
                self.output.advance(count);
                self.moved += count;
                if self.output.is_empty() {
                    // It would otherwise keep the size of the largest message.
                    self.output = BytesMut::new();
                }
                self.unflushed = count > 0;
                Ok(!self.output.is_empty())
            }
            else => std::future::pending().await,
        }
    }
}

fn version(target: &Target) -> Version {
    match target.connector.keys.protocol {
        Protocol::V5 => Version::V5,
        Protocol::V311 => Version::V311,
        Protocol::V31 => Version::V31,
    }
}

fn options(target: &Target, plain: bool) -> BridgeOptions {
    let keys = &target.connector.keys;
    BridgeOptions {
        version: version(target),
        bridge_flag: keys.bridge_flag && !plain && keys.protocol != Protocol::V5,
        client_id: keys.client_id.clone().unwrap_or_else(|| target.identity.clone()),
        username: keys.username.clone(),
        password: keys.password.clone(),
        clean_start: keys.clean_start,
        session_expiry: u32::try_from(keys.session_expiry.as_secs()).unwrap_or(u32::MAX),
        keep_alive: u16::try_from(keys.keep_alive.as_secs()).unwrap_or(u16::MAX),
        timeout_ms: keys.timeout.as_millis() as u64,
        window: keys.window,
        routes: target.connector.routes.clone(),
        state_topic: keys.remote_state_topic.clone(),
        retain: keys.retain,
        max_packet: keys.max_message_size,
    }
}

const FLAG_REFUSED: BridgeError = BridgeError::Refused(Reason::UNSUPPORTED_PROTOCOL_VERSION);

/// Names the setting that decides a refusal.
fn explain(target: &Target, error: &BridgeError) -> Failure {
    let keys = &target.connector.keys;
    let hint = match error {
        BridgeError::Refused(Reason::UNSUPPORTED_PROTOCOL_VERSION) if keys.protocol == Protocol::V5 => {
            format!("; if it speaks only MQTT 3.1.1, set protocol={}", Protocol::V311.as_str())
        }
        BridgeError::Refused(Reason::UNSUPPORTED_PROTOCOL_VERSION) => {
            "; check protocol and bridge_flag".to_owned()
        }
        BridgeError::Refused(Reason::CLIENT_IDENTIFIER_NOT_VALID) => {
            "; set client_id to one that it accepts, such as up to 23 letters and digits".to_owned()
        }
        _ => String::new(),
    };
    Failure::new(format!("{error}{hint}"))
}

/// Runs one connection. Sets `plain` if the remote broker refuses the bridge flag, so that the next attempt omits it.
pub(super) async fn run(
    link: &Link,
    target: &Target,
    address: &Address,
    plain: &mut bool,
) -> Result<!, Failure> {
    let mut socket = target.timed(Socket::open(target, link.account(), address)).await?;
    let options = options(target, *plain);
    let flagged = options.bridge_flag;
    let (mut bridge, mut changes) = (Bridge::new(options, link.now()), link.changes());
    if target.connector.routes.remote_filters().next().is_some() {
        bridge.set_backlog(link.backlog().await);
    }
    let (mut tick, mut connected) = (tokio::time::interval(TICK), false);
    let (mut large, mut pacer) = (LargeMessage::None, Pacer::default());
    let mut closed = None;
    let has_expressions = !target.connector.mapping.is_empty();
    if has_expressions {
        link.update(Session::require_preparation);
    }
    loop {
        let prepare = || link.update(|session| bridge_mapping::prepare(&target.connector, session));
        let has_more = has_expressions && link.has_new_messages() && link.account().in_turn(prepare).await;
        let unparsed = socket.input.len();
        let polled = link.update(|session| {
            bridge
                .poll(link.now(), &mut socket.input, session)
                .map(|()| (session.can_publish(), session.dispatcher().wake_at(link.now())))
        });
        let (may_read, wake_at) = polled.map_err(|error| {
            *plain |= flagged && error == FLAG_REFUSED;
            explain(target, &error)
        })?;
        if let Some(failure) = closed.take() {
            link.update(|session| bridge.closed(link.now(), &Failure::to_string(&failure), session));
            return Err(failure);
        }
        let consumed = socket.input.len() < unparsed;
        large = large.update(link.account(), &mut socket.input, consumed, may_read);
        if !connected && bridge.is_connected() {
            connected = true;
            link.target_connected();
            link.set_state(State::Connected);
        }
        if socket.output.is_empty() {
            socket.queue(bridge.take_output())?;
        }
        let (reserving, memory) = match &mut large {
            LargeMessage::None => (None, None),
            LargeMessage::Waiting(reserving) => (Some(reserving), None),
            LargeMessage::Receiving(memory) | LargeMessage::Publishing(memory) => (None, Some(&*memory)),
        };
        let is_waiting = reserving.is_some();
        if is_waiting {
            bridge.progress(link.now());
        }
        let wait = wake_at
            .map(|at| Duration::from_micros(at.micros_since(link.now())))
            .filter(|wait| !wait.is_zero() && *wait < TICK);
        tokio::select! {
            progressed = socket.step(may_read && !is_waiting) => match progressed {
                Ok(true) => bridge.progress(link.now()),
                Ok(false) => {}
                Err(failure) => {
                    socket.read_rest();
                    closed = Some(failure);
                }
            },
            () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {}
            Some(memory) = OptionFuture::from(reserving) => large = LargeMessage::Receiving(memory),
            failure = link.account().revoked(memory) => return Err(failure),
            _ = changes.changed() => {}
            _ = tick.tick() => {}
            () = std::future::ready(()), if has_more => {}
        }
        pacer.spend(std::mem::take(&mut socket.moved)).await;
    }
}

/// Logs in and disconnects. It acknowledges nothing, so the remote session keeps its messages.
pub(super) async fn test(target: &Target, account: &Account, address: &Address) -> Result<(), Failure> {
    let login = async |clean_start| {
        let mut socket = Socket::open(target, account, address).await?;
        let options = BridgeOptions {
            routes: Routes::default(),
            state_topic: None,
            clean_start,
            ..options(target, true)
        };
        let mut bridge = Bridge::new(options, Mono(0));
        socket.queue(bridge.take_output())?;
        while !bridge.receive_connack(&mut socket.input).map_err(|error| explain(target, &error))? {
            socket.step(true).await?;
        }
        let mut disconnect = Vec::new();
        let packet = Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, props: Props::EMPTY });
        packet.encode(version(target), &mut disconnect).unwrap_or_default();
        socket.queue(disconnect)?;
        while socket.unflushed || !socket.output.is_empty() {
            socket.step(false).await?;
        }
        Ok(bridge.session_present() == Some(true))
    };
    let keys = &target.connector.keys;
    // A session that the test has created would hide from the bridge that the remote broker has lost its data. MQTT 3.1
    // does not tell.
    if !target.timed(login(keys.clean_start)).await? && !keys.clean_start && keys.protocol != Protocol::V31 {
        target.timed(login(true)).await?;
    }
    Ok(())
}
