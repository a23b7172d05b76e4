//! The connector's own broker, reduced to a log and a window.

use super::Published;
use bytes::BytesMut;
use mast_core::codec::{self, AckKind, Packet, Property, PropsBuf, Publish, Reason, Version};
use mast_core::connector::dispatch::Policy;
use mast_core::connector::{Session, SessionOptions};
use mast_core::message::QoS;
use mast_core::rng::Rng;
use mast_core::time::Mono;
use std::collections::BTreeSet;
use std::sync::Arc;

const CONNACK: [u8; 5] = [0x20, 3, 0, 0, 0];
/// Confirms a pause.
const AUTH: [u8; 2] = [0xF0, 0];

pub fn number_of(publish: &Publish<'_>) -> usize {
    std::str::from_utf8(publish.payload).expect("text").parse().expect("a number")
}

pub struct Local<'a> {
    pub session: Session,
    pub dead_letters: Vec<usize>,
    log: &'a [Published],
    window: usize,
    /// The next message to deliver.
    cursor: usize,
    unacknowledged: BTreeSet<usize>,
    input: BytesMut,
}

impl<'a> Local<'a> {
    pub fn new(log: &'a [Published], window: u16, policy: Policy) -> Local<'a> {
        let options =
            SessionOptions { window, dead_letter_topic: Some("dead".into()), broker: Arc::default() };
        let (mut session, _) = Session::paused("c", options, Mono(0));
        session.dispatcher().set_policy(policy);
        session.set_buffer_limit(usize::MAX);
        session.resume();
        let (dead_letters, unacknowledged, input) = (Vec::new(), BTreeSet::new(), CONNACK[..].into());
        Local { session, dead_letters, log, window: window.into(), cursor: 0, unacknowledged, input }
    }

    pub fn is_drained(&self) -> bool {
        self.cursor == self.log.len() && self.unacknowledged.is_empty()
    }

    /// Handles the session's output, and delivers the messages that are due.
    pub fn exchange(&mut self, now: Mono) {
        let (output, mut responses) = (self.session.take_output(now), Vec::new());
        let mut rest = &output[..];
        while let Some(frame) = codec::cut(rest, u32::MAX).expect("a packet") {
            match codec::decode(&frame, Version::V5).expect("a packet") {
                Packet::PubAck(ack) => assert!(self.unacknowledged.remove(&(usize::from(ack.packet_id) - 1))),
                Packet::Publish(letter) => {
                    self.dead_letters.push(number_of(&letter));
                    codec::put_ack(
                        AckKind::PubAck,
                        letter.packet_id,
                        Reason::SUCCESS,
                        Version::V5,
                        &mut responses,
                    );
                }
                _ => {}
            }
            rest = &rest[frame.total..];
        }
        while self.unacknowledged.len() < self.window
            && let Some(message) = self.log.get(self.cursor).filter(|message| 1000 * message.at_ms <= now.0)
        {
            let (topic, payload) = (format!("t/{}", message.topic), self.cursor.to_string());
            let (packet_id, mut id) = (self.cursor as u16 + 1, PropsBuf::new());
            for part in [packet_id.into(), 1, 1, 1, 1] {
                id.push(&Property::SubscriptionId(part)).expect("a property");
            }
            let (qos, props, payload) = (QoS::AtLeastOnce, id.as_props(), payload.as_bytes());
            let publish =
                Publish { dup: false, qos, retain: false, topic: &topic, packet_id, props, payload };
            Packet::Publish(publish).encode(Version::V5, &mut responses).expect("a packet");
            self.unacknowledged.insert(self.cursor);
            self.cursor += 1;
        }
        self.input.extend(responses);
        self.session.receive(now, &mut self.input).expect("a valid session");
    }

    /// Sometimes takes pending messages back, as after a failed attempt of a connector that has read far ahead.
    pub fn release_memory(&mut self, rng: &mut Rng) {
        if rng.below(3) == 0 {
            let before = self.session.pending().len();
            self.session.pause(rng.below(3000) as usize);
            self.cursor -= before - self.session.pending().len();
            self.unacknowledged.split_off(&self.cursor);
            self.input.extend(AUTH);
            self.session.resume();
        }
    }
}
