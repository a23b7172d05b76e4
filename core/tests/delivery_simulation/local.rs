//! One session at the connector's own broker, which is reduced to a log and a window.

use super::Published;
use bytes::BytesMut;
use mast_core::codec::{self, AckKind, Packet, Property, PropsBuf, Publish, Reason, Version};
use mast_core::connector::dispatch::Policy;
use mast_core::connector::{Session, SessionOptions};
use mast_core::message::QoS;
use mast_core::rng::Rng;
use mast_core::time::{Mono, Now, Wall};
use std::collections::BTreeSet;
use std::sync::Arc;

const CONNACK: [u8; 5] = [0x20, 3, 0, 0, 0];
/// Confirms a pause.
const AUTH: [u8; 2] = [0xF0, 0];
const PREVIEW_PAGE: usize = 40;

fn put_auth(text: &str, out: &mut Vec<u8>) {
    let mut props = PropsBuf::new();
    props.push(&Property::AuthMethod(text)).expect("a property");
    let auth = codec::Auth { reason: Reason::CONTINUE_AUTHENTICATION, props: props.as_props() };
    Packet::Auth(auth).encode(Version::V5, out).expect("a packet");
}

pub fn number_of(publish: &Publish<'_>) -> usize {
    std::str::from_utf8(publish.payload).expect("text").parse().expect("a number")
}

pub fn clock(now: Mono) -> Now {
    Now { mono: now, wall: Wall(1 + now.0 / 1000) }
}

/// A message in the log.
pub struct Logged {
    at_ms: u64,
    topic: String,
    props: PropsBuf,
    number: usize,
}

impl Logged {
    pub fn new(number: usize, message: &Published) -> Logged {
        let mut props = PropsBuf::new();
        for part in [number as u32 + 1, 1, 1, 1, 1] {
            props.push(&Property::SubscriptionId(part)).expect("a property");
        }
        Logged { at_ms: message.at_ms, topic: format!("t/{}", message.topic), props, number }
    }

    const fn is_due(&self, now: Mono) -> bool {
        1000 * self.at_ms <= now.0
    }

    fn encode(&self, packet_id: u16, out: &mut Vec<u8>) {
        let payload = self.number.to_string();
        let publish = Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: false,
            topic: &self.topic,
            packet_id,
            props: self.props.as_props(),
            payload: payload.as_bytes(),
        };
        Packet::Publish(publish).encode(Version::V5, out).expect("a packet");
    }

    pub fn pad(&mut self, bytes: usize) {
        self.props.push(&Property::CorrelationData(&vec![0; bytes])).expect("a property");
    }
}

pub struct Local {
    pub session: Session,
    pub dead_letters: Vec<usize>,
    /// What the session has published to the side queue.
    pub set_aside: Vec<Logged>,
    pub filters: BTreeSet<String>,
    pub log: Vec<Logged>,
    window: u16,
    /// The next message to deliver.
    cursor: usize,
    /// The same after a crash.
    stored_cursor: usize,
    unacknowledged: BTreeSet<usize>,
    input: BytesMut,
}

fn session(window: u16, policy: Policy, now: Mono) -> Session {
    let options = SessionOptions { window, dead_letter_topic: Some("dead".into()), broker: Arc::default() };
    let (mut session, _) = Session::paused("c", options, now);
    session.dispatcher().set_policy(policy);
    session.set_dead_letters("c", false, clock(now));
    session.set_buffer_limit(usize::MAX);
    session.enable_previews();
    session.resume();
    session
}

impl Local {
    pub fn new(log: Vec<Logged>, window: u16, policy: Policy) -> Local {
        Local {
            session: session(window, policy, Mono(0)),
            dead_letters: Vec::new(),
            set_aside: Vec::new(),
            filters: BTreeSet::new(),
            log,
            window,
            cursor: 0,
            stored_cursor: 0,
            unacknowledged: BTreeSet::new(),
            input: CONNACK[..].into(),
        }
    }

    pub fn is_drained(&self) -> bool {
        self.cursor == self.log.len() && self.unacknowledged.is_empty()
    }

    pub fn drop_unsent(&mut self) {
        self.log.truncate(self.cursor);
    }

    pub fn store_cursor(&mut self) {
        self.stored_cursor = self.unacknowledged.first().copied().unwrap_or(self.cursor);
    }

    pub fn crash(&mut self, now: Mono) {
        self.session = session(self.window, *self.session.dispatcher().policy(), now);
        self.cursor = self.stored_cursor;
        self.unacknowledged.clear();
        self.input = CONNACK[..].into();
    }

    /// A position is the number of messages before it.
    fn preview(&self, now: Mono, after: usize, responses: &mut Vec<u8>) {
        let from = after.max(self.cursor);
        let count =
            self.log[from..].iter().take(PREVIEW_PAGE).take_while(|message| message.is_due(now)).count();
        put_auth("page", responses);
        self.log[from..from + count].iter().for_each(|message| message.encode(u16::MAX, responses));
        let next_bytes = if count == PREVIEW_PAGE { "0" } else { "none" };
        put_auth(&format!("end {next_bytes} {}", from + count), responses);
    }

    fn handle(&mut self, now: Mono, packet: &Packet<'_>, responses: &mut Vec<u8>) {
        match packet {
            Packet::PubAck(ack) => assert!(self.unacknowledged.remove(&(usize::from(ack.packet_id) - 1))),
            Packet::Publish(copy) => {
                let number = number_of(copy);
                if copy.topic == "dead" {
                    self.dead_letters.push(number);
                } else {
                    self.set_aside.push(Logged {
                        at_ms: 0,
                        topic: copy.topic.into(),
                        props: Session::travelling_parts(copy).0,
                        number,
                    });
                }
                codec::put_ack(AckKind::PubAck, copy.packet_id, Reason::SUCCESS, Version::V5, responses);
            }
            Packet::Subscribe(request) => {
                self.filters.extend(request.filters.iter().map(|(filter, _)| filter.to_owned()));
                self.store_cursor();
                let codes = vec![0; request.filters.iter().count()];
                let ack =
                    codec::SubAck { packet_id: request.packet_id, props: codec::Props::EMPTY, codes: &codes };
                Packet::SubAck(ack).encode(Version::V5, responses).expect("a packet");
            }
            Packet::PingReq => responses.extend([0xD0, 0]),
            Packet::Auth(auth) => {
                if let Some(request) = auth.props.auth_method().and_then(|text| text.strip_prefix("preview "))
                {
                    let (_, after) = request.split_once(' ').expect("a size and a position");
                    self.preview(now, after.parse().unwrap_or(0), responses);
                }
            }
            Packet::Unsubscribe(request) => {
                request.filters.iter().for_each(|filter| assert!(self.filters.remove(filter)));
                let codes = vec![0; request.filters.iter().count()];
                let ack =
                    codec::SubAck { packet_id: request.packet_id, props: codec::Props::EMPTY, codes: &codes };
                Packet::UnsubAck(ack).encode(Version::V5, responses).expect("a packet");
            }
            _ => {}
        }
    }

    /// Handles the session's output, and delivers the messages that are due.
    pub fn exchange(&mut self, now: Mono) {
        self.session.settle();
        if let Some(bytes) = self.session.wanted_preview_bytes() {
            self.session.request_previews(bytes);
        }
        let output = self.session.take_output(now);
        let mut responses = Vec::new();
        let mut rest = &output[..];
        while let Some(frame) = codec::cut(rest, u32::MAX).expect("a packet") {
            self.handle(now, &codec::decode(&frame, Version::V5).expect("a packet"), &mut responses);
            rest = &rest[frame.total..];
        }
        while self.unacknowledged.len() < self.window.into()
            && let Some(message) = self.log.get(self.cursor).filter(|message| message.is_due(now))
        {
            message.encode(self.cursor as u16 + 1, &mut responses);
            self.unacknowledged.insert(self.cursor);
            self.cursor += 1;
        }
        self.input.extend_from_slice(&responses);
        self.session.receive(now, &mut self.input).expect("a valid session");
    }

    /// Sometimes takes pending messages back, as after a failed attempt of a connector that has read far ahead.
    pub fn release_memory(&mut self, rng: &mut Rng) {
        if rng.below(3) == 0 {
            self.session.discard_previews();
            let before = self.session.pending().len();
            self.session.pause(rng.below(3000) as usize);
            self.cursor -= before - self.session.pending().len();
            self.unacknowledged.split_off(&self.cursor);
            self.input.extend(AUTH);
            self.session.resume();
        }
    }
}
