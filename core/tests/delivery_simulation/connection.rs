//! One connection to the target: the real bridge against MQTT packets, or the dispatcher against replies.

use super::TIMEOUT_MS;
use super::local::number_of;
use super::target::{Fault, Kind, Target};
use bytes::BytesMut;
use mast_core::codec::{self, Packet, Version};
use mast_core::connector::dispatch::{Channel, Message, Outcome, Reply, RequestId};
use mast_core::connector::{Bridge, BridgeOptions, Route, Session};
use mast_core::message::QoS;
use mast_core::rng::Rng;
use mast_core::time::Mono;

/// What arrives from the target.
enum Event {
    Bytes(Vec<u8>),
    Reply(RequestId, Reply),
    Closed,
}

pub struct Connection {
    bridge: Option<(Bridge, BytesMut)>,
    /// With their times in milliseconds.
    events: Vec<(u64, Event)>,
    /// The target has stopped reading.
    is_closing: bool,
    was_active: bool,
}

fn bridge(now: Mono) -> Bridge {
    let options = BridgeOptions {
        version: Version::V5,
        bridge_flag: false,
        client_id: "site".into(),
        username: None,
        password: None,
        clean_start: false,
        session_expiry: 3600,
        keep_alive: 30,
        timeout_ms: TIMEOUT_MS,
        window: 1000,
        routes: Route::parse("t/#", QoS::AtLeastOnce).into_iter().collect(),
        state_topic: None,
        retain: false,
        max_packet: u32::MAX,
    };
    Bridge::new(options, now)
}

/// When the response to a request arrives.
fn arrival_ms(now: Mono, fault: Option<Fault>, rng: &mut Rng) -> u64 {
    now.0 / 1000 + 2 + if fault == Some(Fault::Delay) { rng.below(2 * TIMEOUT_MS) } else { 0 }
}

impl Connection {
    pub fn open(now: Mono, session: &mut Session, target: &mut Target) -> Option<Connection> {
        if target.is_down(now.0 / 1000) {
            return None;
        }
        let lanes = |count, fail_separately| Channel::Lanes { count, batch: 100, fail_separately };
        match target.kind {
            Kind::Broker => {}
            Kind::Stream => session.dispatcher().connected(Channel::Pipeline { depth: 50 }),
            Kind::Webhook => session.dispatcher().connected(lanes(2, false)),
            Kind::Partitions => session.dispatcher().connected(lanes(3, true)),
        }
        let bridge = (target.kind == Kind::Broker).then(|| (bridge(now), BytesMut::new()));
        Some(Connection { bridge, events: Vec::new(), is_closing: false, was_active: true })
    }

    /// Whether something has just happened.
    pub fn is_active(&self) -> bool {
        self.was_active
    }

    /// Returns false if the connection has ended.
    pub fn step(&mut self, now: Mono, session: &mut Session, target: &mut Target, rng: &mut Rng) -> bool {
        let (mut is_closed, before) = (target.is_down(now.0 / 1000), self.events.len());
        for (_, event) in self.events.extract_if(.., |(at_ms, _)| 1000 * *at_ms <= now.0) {
            match (event, &mut self.bridge) {
                (Event::Bytes(bytes), Some((_, input))) => input.extend(bytes),
                (Event::Reply(request, reply), _) => session.dispatcher().reply(now, request, reply),
                _ => is_closed = true,
            }
        }
        let after = self.events.len();
        let is_open = if let Some((bridge, input)) = &mut self.bridge {
            let is_open = bridge.poll(now, input, session).is_ok();
            if is_open && is_closed {
                bridge.closed(now, "closed", session);
            }
            let output = bridge.take_output();
            is_open && !is_closed && self.serve_packets(now, &output, target, rng)
        } else if is_closed {
            session.dispatcher().connection_lost(now, Reply::Failed("closed".into()));
            false
        } else {
            self.serve_requests(now, session, target, rng)
        };
        self.was_active = before != after || self.events.len() != after;
        is_open
    }

    fn serve_packets(&mut self, now: Mono, mut output: &[u8], target: &mut Target, rng: &mut Rng) -> bool {
        while let Some(frame) = codec::cut(output, u32::MAX).expect("a packet").filter(|_| !self.is_closing) {
            output = &output[frame.total..];
            let mut at_ms = arrival_ms(now, None, rng);
            let response = match frame.first >> 4 {
                1 => vec![0x20, 3, std::mem::replace(&mut target.has_session, true).into(), 0, 0],
                12 => vec![0xD0, 0],
                _ => {
                    let Ok(Packet::Publish(publish)) = codec::decode(&frame, Version::V5) else {
                        panic!("{frame:?}")
                    };
                    let (fault, _) = target.receive(now.0 / 1000, &[(number_of(&publish), 0)], rng);
                    let [high, low] = publish.packet_id.to_be_bytes();
                    let puback =
                        |codes: &[u8]| vec![0x40, 3, high, low, codes[number_of(&publish) % codes.len()]];
                    at_ms = arrival_ms(now, fault, rng);
                    match fault {
                        None | Some(Fault::Delay) => puback(&[0, 0x10, 0x05]),
                        Some(Fault::Reject) => puback(&[0x83, 0x87, 0x90, 0x95, 0x99, 0xEE]),
                        Some(Fault::Fail | Fault::Partial) => puback(&[0x80, 0x91]),
                        Some(Fault::Throttle) => puback(&[0x97, 0x89]),
                        Some(Fault::Ignore | Fault::OmitAck) => continue,
                        Some(Fault::Close | Fault::Restart) => {
                            self.is_closing = true;
                            let is_bad = target.poison.get(&number_of(&publish)) == Some(&Fault::Close);
                            let disconnect = Event::Bytes(vec![0xE0, 1, if is_bad { 0x81 } else { 0x80 }]);
                            self.events
                                .push((at_ms, if rng.below(2) == 0 { disconnect } else { Event::Closed }));
                            continue;
                        }
                    }
                }
            };
            self.events.push((at_ms, Event::Bytes(response)));
        }
        true
    }

    fn serve_requests(
        &mut self,
        now: Mono,
        session: &mut Session,
        target: &mut Target,
        rng: &mut Rng,
    ) -> bool {
        let is_pipeline = target.kind == Kind::Stream;
        if session.dispatcher().time_out(now) && is_pipeline {
            return false;
        }
        session.settle();
        if session.dispatcher().take_failure().is_some() {
            return false;
        }
        let (dispatcher, pending) = session.dispatch();
        for delivery in pending.range(dispatcher.len()..) {
            let key = delivery
                .publish()
                .topic
                .bytes()
                .fold(0, |key: u32, byte| key.wrapping_mul(31).wrapping_add(byte.into()));
            let outcome = delivery.is_erased().then_some(Outcome::Skipped);
            dispatcher.push(Message::new(delivery.id(), key, delivery.size()), outcome);
        }
        while let Some(request) = dispatcher.next_request(now) {
            if self.is_closing {
                continue;
            }
            let messages =
                request.items.iter().map(|item| (number_of(&pending[item.index].publish()), item.repetition));
            let (fault, position) = target.receive(now.0 / 1000, &Vec::from_iter(messages), rng);
            let at_ms = arrival_ms(now, fault, rng) + target.millis_per_message * request.items.len() as u64;
            let reply = match fault {
                None | Some(Fault::Delay) if is_pipeline => Reply::Stored(position),
                None | Some(Fault::Delay) => Reply::Accepted,
                Some(Fault::Ignore | Fault::OmitAck) => continue,
                Some(Fault::Close | Fault::Restart) if is_pipeline => {
                    self.is_closing = true;
                    self.events.push((at_ms, Event::Closed));
                    continue;
                }
                Some(Fault::Reject) => Reply::Rejected("rejected".into()),
                Some(Fault::Throttle) => {
                    Reply::Busy { reason: "busy".into(), retry_after_ms: 1000 * rng.below(2) }
                }
                Some(Fault::Fail | Fault::Partial | Fault::Close | Fault::Restart) => {
                    Reply::Failed("failed".into())
                }
            };
            self.events.push((at_ms, Event::Reply(request.id, reply)));
        }
        true
    }
}
