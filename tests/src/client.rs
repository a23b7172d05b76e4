//! A blocking MQTT client on a raw socket. It sends nothing on its own, so tests control every packet, including
//! invalid ones.

use std::{
    collections::VecDeque,
    io::{self, ErrorKind, Read, Write},
    net::TcpStream,
    os::unix::net::UnixStream,
    time::{Duration, Instant},
};

use mast_core::{
    codec::{
        self, Ack, AckKind, Disconnect, FiltersBuf, NamesBuf, Packet, PacketType, Property, Props, PropsBuf,
        Publish, Reason, SubOptions, Subscribe, Unsubscribe, Version,
    },
    message::QoS,
};

use crate::{
    broker::DEADLINE,
    packet::{ReceivedPacket, ReceivedPublish},
    transcript::Transcript,
};

/// A byte stream to the broker.
pub trait Wire: Read + Write + Send {
    /// Sets the read timeout.
    fn set_timeout(&self, timeout: Duration) -> io::Result<()>;
    /// Makes the close send a TCP reset, if the stream supports that.
    fn reset_on_close(&self) {}
    /// Shuts down the sending direction, if the stream supports that.
    fn half_close(&self) {}
}

impl Wire for TcpStream {
    fn half_close(&self) {
        // The broker may have closed first.
        self.shutdown(std::net::Shutdown::Write).unwrap_or_default();
    }

    fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.set_read_timeout(Some(timeout))
    }
    fn reset_on_close(&self) {
        socket2::SockRef::from(self).set_linger(Some(Duration::ZERO)).expect("SO_LINGER");
    }
}

impl Wire for UnixStream {
    fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.set_read_timeout(Some(timeout))
    }
}

impl Wire for rustls::StreamOwned<rustls::ClientConnection, TcpStream> {
    fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.sock.set_read_timeout(Some(timeout))
    }
    fn reset_on_close(&self) {
        self.sock.reset_on_close();
    }
}

/// Whether clients pipeline a packet after CONNECT, and close without waiting after DISCONNECT.
pub(crate) fn pipelines_and_closes_early() -> bool {
    std::env::var_os("MAST_HASTY_CLIENTS").is_some()
}

/// The result of a read.
#[derive(Debug)]
pub enum Event {
    /// A packet.
    Packet(ReceivedPacket),
    /// The broker closed the connection.
    Closed,
    /// The read timed out.
    Nothing,
}

/// A PUBLISH to send.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs)] // the fields are the packet's
pub struct Out<'a> {
    pub topic: &'a str,
    pub payload: &'a [u8],
    pub qos: u8,
    pub retain: bool,
    pub dup: bool,
    /// The packet ID. With 0, a new one is allocated for QoS 1 and 2.
    pub id: u16,
    pub props: &'a [Property<'a>],
}

/// Encodes properties.
pub fn props_buf(props: &[Property<'_>]) -> PropsBuf {
    let mut buf = PropsBuf::new();
    for property in props {
        buf.push(property).expect("a property that fits");
    }
    buf
}

/// Converts 0, 1 or 2 to a QoS.
pub fn qos(n: u8) -> QoS {
    QoS::from_bits(n).expect("QoS 0, 1 or 2")
}

/// A connection to the broker.
pub struct Client {
    wire: Box<dyn Wire>,
    /// Protocol version.
    pub version: Version,
    /// The CONNACK, once it has been received.
    pub connack: Option<ReceivedPacket>,
    buf: Vec<u8>,
    pending: VecDeque<ReceivedPacket>,
    next_id: u16,
    transcript: Option<(Transcript, String)>,
}

impl Client {
    /// Wraps a stream without sending anything.
    pub fn on(wire: impl Wire + 'static, version: Version) -> Client {
        let wire: Box<dyn Wire> = Box::new(wire);
        Client {
            wire,
            version,
            connack: None,
            buf: Vec::new(),
            pending: VecDeque::new(),
            next_id: 0,
            transcript: None,
        }
    }

    /// Records all further packets in `transcript` under `name`.
    pub fn record(&mut self, transcript: &Transcript, name: &str) {
        self.transcript = Some((transcript.clone(), name.to_owned()));
    }

    /// Sends raw bytes. A closed connection is ignored here; the next read reports it.
    pub fn send_bytes(&mut self, bytes: &[u8]) {
        if let Some((transcript, name)) = &self.transcript {
            transcript.record_sent(name, bytes, self.version);
        }
        let sent = self.wire.write_all(bytes).and_then(|()| self.wire.flush());
        if let Err(e) = sent {
            let closed_kinds =
                [ErrorKind::BrokenPipe, ErrorKind::ConnectionReset, ErrorKind::ConnectionAborted];
            assert!(closed_kinds.contains(&e.kind()), "write: {e}");
        }
    }

    /// Sends a packet.
    pub fn send(&mut self, packet: &Packet<'_>) {
        let mut bytes = Vec::new();
        packet.encode(self.version, &mut bytes).expect("an encodable packet");
        self.send_bytes(&bytes);
    }

    /// Allocates the next packet ID.
    pub fn fresh_id(&mut self) -> u16 {
        self.next_id = self.next_id.checked_add(1).unwrap_or(1);
        self.next_id
    }

    /// Reads one packet from the wire, waiting at most `timeout`.
    pub fn read(&mut self, timeout: Duration) -> Event {
        let end = Instant::now() + timeout;
        loop {
            if let Some(total) = codec::needed(&self.buf)
                && self.buf.len() >= total
            {
                let rest = self.buf.split_off(total);
                let got =
                    ReceivedPacket { bytes: std::mem::replace(&mut self.buf, rest), version: self.version };
                if let Some((transcript, name)) = &self.transcript {
                    transcript.record_received(name, &got);
                }
                return Event::Packet(got);
            }
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Event::Nothing;
            }
            self.wire.set_timeout(left.max(Duration::from_millis(1))).expect("a read timeout");
            let mut chunk = [0u8; 16 * 1024];
            match self.wire.read(&mut chunk) {
                Ok(0) => return self.note_closed(),
                Ok(n) => self.buf.extend_from_slice(&chunk[..n]),
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(_) => return self.note_closed(),
            }
        }
    }

    fn note_closed(&mut self) -> Event {
        assert!(self.buf.is_empty(), "closed inside a packet: {:02x?}", self.buf);
        if let Some((transcript, name)) = self.transcript.take() {
            transcript.record_closed(&name);
        }
        Event::Closed
    }

    fn read_or_fail(&mut self, what: &str) -> ReceivedPacket {
        match self.read(DEADLINE) {
            Event::Packet(got) => got,
            Event::Closed => panic!("closed while waiting for {what}; buffered packets: {:?}", self.pending),
            Event::Nothing => panic!("timed out waiting for {what}; buffered packets: {:?}", self.pending),
        }
    }

    /// Returns the next packet, starting with any that [`Client::expect`] has buffered.
    pub fn recv(&mut self) -> ReceivedPacket {
        match self.pending.pop_front() {
            Some(got) => got,
            None => self.read_or_fail("any packet"),
        }
    }

    /// Returns the next packet of type `ty`. Packets of other types are buffered for later calls.
    pub fn expect(&mut self, ty: PacketType) -> ReceivedPacket {
        if let Some(at) = self.pending.iter().position(|g| g.ty() == ty) {
            return self.pending.remove(at).expect("just found");
        }
        loop {
            let got = self.read_or_fail(ty.name());
            if got.ty() == ty {
                return got;
            }
            assert!(got.ty() != PacketType::Disconnect, "{got:?} while waiting for {}", ty.name());
            self.pending.push_back(got);
        }
    }

    /// Returns the next PUBLISH without acknowledging it.
    pub fn expect_publish(&mut self) -> ReceivedPublish {
        self.expect(PacketType::Publish).publish()
    }

    /// Returns the next PUBLISH after acknowledging it as its QoS requires.
    pub fn message(&mut self) -> ReceivedPublish {
        let message = self.expect_publish();
        self.acknowledge(&message);
        message
    }

    /// Returns the next `n` PUBLISH packets after acknowledging each.
    pub fn messages(&mut self, n: usize) -> Vec<ReceivedPublish> {
        (0..n).map(|_| self.message()).collect()
    }

    /// Completes the exchange of a received PUBLISH.
    pub fn acknowledge(&mut self, message: &ReceivedPublish) {
        match message.qos {
            1 => self.ack(AckKind::PubAck, message.id),
            2 => {
                self.ack(AckKind::PubRec, message.id);
                loop {
                    let got = self.expect(PacketType::PubRel);
                    assert_eq!(got.reason(), 0, "{got:?}");
                    self.ack(AckKind::PubComp, got.id());
                    if got.id() == message.id {
                        break;
                    }
                    // The session's last connection broke before its PUBCOMP arrived [MQTT-4.4.0-1].
                    assert!(self.connack().session_present(), "{got:?} for {message:?}");
                }
            }
            _ => {}
        }
    }

    /// Sends an acknowledgement with the success reason code.
    pub fn ack(&mut self, kind: AckKind, id: u16) {
        self.ack_with(kind, id, 0);
    }

    /// Sends an acknowledgement with the given reason code.
    pub fn ack_with(&mut self, kind: AckKind, packet_id: u16, reason: u8) {
        let ack = Ack { packet_id, reason: Reason(reason), props: Props::EMPTY };
        self.send(&match kind {
            AckKind::PubAck => Packet::PubAck(ack),
            AckKind::PubRec => Packet::PubRec(ack),
            AckKind::PubRel => Packet::PubRel(ack),
            AckKind::PubComp => Packet::PubComp(ack),
        });
    }

    /// Asserts that the next acknowledgement of type `ty` has this packet ID and reason code.
    pub fn expect_ack(&mut self, ty: PacketType, id: u16, reason: u8) -> ReceivedPacket {
        let got = self.expect(ty);
        assert_eq!((got.id(), got.reason()), (id, reason), "{got:?}");
        got
    }

    /// Sends a PUBLISH and returns its packet ID.
    pub fn send_publish(&mut self, out: &Out<'_>) -> u16 {
        let id = match (out.qos, out.id) {
            (0, _) => 0,
            (_, 0) => self.fresh_id(),
            (_, id) => id,
        };
        let props = props_buf(out.props);
        self.send(&Packet::Publish(Publish {
            dup: out.dup,
            qos: qos(out.qos),
            retain: out.retain,
            topic: out.topic,
            packet_id: id,
            props: props.as_props(),
            payload: out.payload,
        }));
        id
    }

    /// Publishes and completes the exchange. Returns the reason code of the PUBACK or PUBREC, or 0 for QoS 0.
    pub fn publish(&mut self, topic: &str, payload: impl AsRef<[u8]>, qos: u8) -> u8 {
        self.publish_out(&Out { topic, payload: payload.as_ref(), qos, ..Out::default() })
    }

    /// Like [`Client::publish`], with the RETAIN flag set.
    pub fn retain(&mut self, topic: &str, payload: impl AsRef<[u8]>, qos: u8) -> u8 {
        self.publish_out(&Out { topic, payload: payload.as_ref(), qos, retain: true, ..Out::default() })
    }

    /// Like [`Client::publish`], with control over every field.
    pub fn publish_out(&mut self, out: &Out<'_>) -> u8 {
        let id = self.send_publish(out);
        self.finish_publish(id, out.qos)
    }

    /// Completes the exchange of a PUBLISH that was already sent, and returns its reason code.
    pub fn finish_publish(&mut self, id: u16, qos: u8) -> u8 {
        match qos {
            0 => 0,
            1 => {
                let ack = self.expect(PacketType::PubAck);
                assert_eq!(ack.id(), id, "{ack:?}");
                ack.reason()
            }
            _ => {
                let rec = self.expect(PacketType::PubRec);
                assert_eq!(rec.id(), id, "{rec:?}");
                if rec.reason() < 0x80 {
                    self.ack(AckKind::PubRel, id);
                    self.expect_ack(PacketType::PubComp, id, 0);
                }
                rec.reason()
            }
        }
    }

    /// Subscribes to one filter and returns the SUBACK's reason code.
    pub fn subscribe(&mut self, filter: &str, max_qos: u8) -> u8 {
        self.subscribe_all(&[(filter, SubOptions::new(qos(max_qos)))], &[]).codes()[0]
    }

    /// Subscribes to a malformed filter. MQTT 5 refuses it and stays connected; MQTT 3.x closes.
    pub fn expect_malformed_filter(&mut self, filter: &str) {
        if self.version.is_v5() {
            assert_eq!(self.subscribe(filter, 1), 0x8F, "{filter:?}");
            self.ping();
        } else {
            self.send_subscribe(&[(filter, SubOptions::new(qos(1)))], &[]);
            assert_eq!(self.expect_closed(), [], "{filter:?}");
        }
    }

    /// Subscribes to one filter with options.
    pub fn subscribe_opt(&mut self, filter: &str, options: SubOptions) -> u8 {
        self.subscribe_all(&[(filter, options)], &[]).codes()[0]
    }

    /// Sends a SUBSCRIBE and returns its SUBACK.
    pub fn subscribe_all(
        &mut self,
        filters: &[(&str, SubOptions)],
        props: &[Property<'_>],
    ) -> ReceivedPacket {
        let id = self.send_subscribe(filters, props);
        let ack = self.expect(PacketType::SubAck);
        assert_eq!(ack.id(), id, "{ack:?}");
        assert_eq!(ack.codes().len(), filters.len(), "{ack:?}");
        ack
    }

    /// Sends a SUBSCRIBE and returns its packet ID.
    pub fn send_subscribe(&mut self, filters: &[(&str, SubOptions)], props: &[Property<'_>]) -> u16 {
        let id = self.fresh_id();
        let props = props_buf(props);
        let mut list = FiltersBuf::new();
        for (filter, options) in filters {
            list.push(filter, *options).expect("a filter that fits");
        }
        self.send(&Packet::Subscribe(Subscribe {
            packet_id: id,
            props: props.as_props(),
            filters: list.as_filters(),
        }));
        id
    }

    /// Unsubscribes and returns the UNSUBACK.
    pub fn unsubscribe(&mut self, filters: &[&str]) -> ReceivedPacket {
        let id = self.fresh_id();
        let mut list = NamesBuf::new();
        for filter in filters {
            list.push(filter).expect("a filter that fits");
        }
        let filters = list.as_names();
        self.send(&Packet::Unsubscribe(Unsubscribe { packet_id: id, props: Props::EMPTY, filters }));
        let ack = self.expect(PacketType::UnsubAck);
        assert_eq!(ack.id(), id, "{ack:?}");
        ack
    }

    /// Sends PINGREQ and waits for PINGRESP.
    pub fn ping(&mut self) {
        self.send(&Packet::PingReq);
        self.expect(PacketType::PingResp);
    }

    /// Sends a normal DISCONNECT and waits for the broker to close, so that later steps see its effect.
    pub fn disconnect(self) {
        self.disconnect_with(0, &[]);
    }

    /// Like [`Client::disconnect`], with a reason code and properties.
    pub fn disconnect_with(mut self, reason: u8, props: &[Property<'_>]) {
        let props = props_buf(props);
        let reason = Reason(reason);
        self.send(&Packet::Disconnect(Disconnect { reason, props: props.as_props() }));
        if pipelines_and_closes_early() {
            self.wire.half_close();
        }
        self.expect_closed();
    }

    /// Resets the connection.
    pub fn reset(self) {
        self.wire.reset_on_close();
    }

    /// Waits for the broker to close the connection, and returns the packets received until then.
    pub fn expect_closed(&mut self) -> Vec<ReceivedPacket> {
        let mut seen: Vec<ReceivedPacket> = self.pending.drain(..).collect();
        loop {
            match self.read(DEADLINE) {
                Event::Packet(got) => seen.push(got),
                Event::Closed => return seen,
                Event::Nothing => panic!("the broker kept the connection open; it sent {seen:?}"),
            }
        }
    }

    /// Asserts that the broker closes the connection, after DISCONNECT with `reason` in MQTT 5 and without DISCONNECT
    /// in older versions. Returns the packets before it.
    pub fn expect_end(&mut self, reason: u8) -> Vec<ReceivedPacket> {
        let mut seen = self.expect_closed();
        if self.version.is_v5() {
            let last = seen.pop().unwrap_or_else(|| panic!("closed without DISCONNECT {reason:#04x}"));
            assert_eq!(last.ty(), PacketType::Disconnect, "{last:?}");
            assert_eq!(last.reason(), reason, "{last:?}, expected {reason:#04x}");
        }
        assert!(seen.iter().all(|g| g.ty() != PacketType::Disconnect), "{seen:?}");
        seen
    }

    /// Asserts that the broker closes the connection and sends nothing except, in MQTT 5, a DISCONNECT with one of
    /// `reasons`.
    pub fn expect_end_any(&mut self, reasons: &[u8]) {
        let mut seen = self.expect_closed();
        if self.version.is_v5() {
            let last = seen.pop().expect("a DISCONNECT before the close");
            assert!(reasons.contains(&last.reason()), "{last:?}, expected one of {reasons:02x?}");
        }
        assert!(seen.is_empty(), "{seen:?}");
    }

    /// Asserts that only ping responses arrive for a short time. This can miss a late packet, but never fails for a
    /// correct broker.
    pub fn assert_quiet(&mut self) {
        for _ in 0..2 {
            self.ping();
            std::thread::sleep(Duration::from_millis(60));
        }
        self.ping();
        assert!(self.pending.is_empty(), "{:?}", self.pending);
    }

    /// Like [`Client::assert_quiet`], but allows PUBLISH packets and buffers them for [`Client::take_publishes`].
    pub fn collect_publishes(&mut self) {
        for _ in 0..2 {
            self.ping();
            std::thread::sleep(Duration::from_millis(60));
        }
        self.ping();
        assert!(self.pending.iter().all(|g| g.ty() == PacketType::Publish), "{:?}", self.pending);
    }

    /// Asserts that the broker refuses a SUBSCRIBE with `code`, in either SUBACK or DISCONNECT.
    pub fn expect_subscribe_refused(&mut self, code: u8) {
        let got = self.recv();
        match got.ty() {
            PacketType::SubAck => assert!(got.codes().iter().all(|c| *c == code), "{got:?}"),
            PacketType::Disconnect => assert_eq!(got.reason(), code, "{got:?}"),
            _ => panic!("{got:?}"),
        }
    }

    /// Removes and returns the buffered PUBLISH packets, without reading from the socket.
    pub fn take_publishes(&mut self) -> Vec<ReceivedPublish> {
        let mut found = Vec::new();
        self.pending.retain(|got| {
            let publish = got.ty() == PacketType::Publish;
            if publish {
                found.push(got.publish());
            }
            !publish
        });
        found
    }

    /// Returns the CONNACK.
    pub fn connack(&self) -> &ReceivedPacket {
        self.connack.as_ref().expect("connected")
    }
}
