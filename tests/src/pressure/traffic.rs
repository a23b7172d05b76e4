//! Publishers and subscribers whose messages are numbered, incompressible and checked on arrival.

use super::Figures;
use super::testbed::{Edge, POLL_INTERVAL, Tenant, Testbed};
use crate::client::{Event, Out};
use crate::{Client, ReceivedPacket};
use mast_core::codec::{AckKind, PacketType};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const QUOTA_EXCEEDED: u8 = 0x97;

/// Returns about `len` bytes that start with `number` and that the leaf link cannot compress. `seed` separates flows.
fn payload(seed: u64, number: usize, len: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(len + 8);
    bytes.extend_from_slice(&number.to_be_bytes());
    let mut state = (seed ^ ((number as u64) << 32)).wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
    while bytes.len() < len {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_ne_bytes());
    }
    bytes
}

/// A sequence of messages from one publisher.
#[derive(Clone, Debug)]
pub(super) struct Flow {
    /// Message `n` goes to the topic `<prefix>/<n % topics>`.
    pub prefix: String,
    pub topics: usize,
    pub count: usize,
    /// The payload size in bytes.
    pub len: usize,
    pub qos: u8,
    pub retain: bool,
    /// The time between two messages. With zero, only the broker's Receive Maximum holds the publisher back.
    pub interval: Duration,
    /// Whether "quota exceeded" is a valid answer.
    pub may_exceed_quota: bool,
}

/// The broker's answers to a flow.
#[derive(Debug, Default)]
pub(super) struct Published {
    pub accepted: BTreeSet<usize>,
    pub refused: usize,
    /// The time until each PUBACK or PUBCOMP, in seconds.
    latencies: Vec<f64>,
}

/// Reads a packet, waiting at most `wait`. Panics if the connection ends, or if nothing has happened for too long.
fn read(bed: &Testbed, client: &mut Client, wait: Duration, progress: Instant) -> Option<ReceivedPacket> {
    bed.check();
    match client.read(wait.max(Duration::from_millis(1))) {
        Event::Packet(packet) if packet.ty() == PacketType::Disconnect => panic!("disconnected: {packet:?}"),
        Event::Packet(packet) => Some(packet),
        Event::Closed => panic!("the edge closed a client's connection"),
        Event::Nothing => {
            assert!(progress.elapsed() < bed.timeout(), "a client received nothing for {:?}", bed.timeout());
            None
        }
    }
}

impl Flow {
    /// A burst of QoS 1 messages on one new topic.
    pub fn new(bed: &Testbed, count: usize, len: usize) -> Flow {
        let (prefix, interval) = (bed.unique("flow"), Duration::ZERO);
        Flow { prefix, topics: 1, count, len, qos: 1, retain: false, interval, may_exceed_quota: false }
    }

    #[must_use]
    pub fn paced(self, bytes_per_second: f64) -> Flow {
        Flow { interval: Duration::from_secs_f64(self.len as f64 / bytes_per_second), ..self }
    }

    pub fn filter(&self) -> String {
        format!("{}/+", self.prefix)
    }

    pub fn bytes(&self) -> usize {
        self.count * self.len
    }

    fn payload(&self, number: usize) -> Vec<u8> {
        let seed = self.prefix.bytes().fold(0_u64, |hash, byte| hash.wrapping_mul(31) ^ u64::from(byte));
        payload(seed, number, self.len)
    }

    /// Sends one message and returns its packet ID.
    pub fn send(&self, client: &mut Client, number: usize) -> u16 {
        let (topic, payload) = (&format!("{}/{}", self.prefix, number % self.topics), &self.payload(number));
        client.send_publish(&Out { topic, payload, qos: self.qos, retain: self.retain, ..Out::default() })
    }

    /// Publishes every message and waits for the answers. Panics at the first invalid refusal.
    pub fn publish(&self, bed: &Testbed, client: &mut Client) -> Published {
        self.publish_until(bed, client, &AtomicBool::new(false))
    }

    fn publish_until(&self, bed: &Testbed, client: &mut Client, stop: &AtomicBool) -> Published {
        let window = client.connack().props().receive_maximum().map_or(1000, usize::from);
        let (mut published, mut in_flight) = (Published::default(), BTreeMap::new());
        let (mut next, started) = (0, Instant::now());
        let mut progress = started;
        loop {
            let more = next < self.count && !stop.load(Ordering::Relaxed);
            if !more && in_flight.is_empty() {
                return published;
            }
            let mut wait = POLL_INTERVAL;
            if more && in_flight.len() < window {
                let due = started + self.interval * next as u32;
                wait = wait.min(due.saturating_duration_since(Instant::now()));
            }
            if wait.is_zero() {
                bed.check();
                let (sent_at, id) = (Instant::now(), self.send(client, next));
                if self.qos == 0 {
                    published.accepted.insert(next);
                } else {
                    in_flight.insert(id, (next, sent_at));
                }
                (next, progress) = (next + 1, Instant::now());
            } else if let Some(answer) = read(bed, client, wait, progress) {
                progress = Instant::now();
                if answer.ty() == PacketType::PubRec && answer.reason() < 0x80 {
                    client.ack(AckKind::PubRel, answer.id());
                    continue;
                }
                let (number, sent_at) = in_flight.remove(&answer.id()).expect("an answer to a publish");
                let (reason, latency) = (answer.reason(), sent_at.elapsed());
                published.latencies.push(latency.as_secs_f64());
                if reason < 0x80 {
                    published.accepted.insert(number);
                } else {
                    let (prefix, valid) = (&self.prefix, self.may_exceed_quota && reason == QUOTA_EXCEEDED);
                    assert!(
                        valid,
                        "message {number} of {prefix} got {reason:#04x} after {latency:.1?}: {answer:?}"
                    );
                    published.refused += 1;
                }
            }
        }
    }

    /// Receives messages until `done` accepts their count, and returns their numbers. Asserts that each is intact,
    /// arrives once, and is in order within its topic.
    pub fn receive_until(
        &self,
        bed: &Testbed,
        client: &mut Client,
        mut done: impl FnMut(usize) -> bool,
    ) -> BTreeSet<usize> {
        let (mut received, mut last_of_topic, mut unreleased) = (BTreeSet::new(), BTreeMap::new(), 0);
        let (mut early, mut progress) = (client.take_publishes().into_iter(), Instant::now());
        while unreleased > 0 || !done(received.len()) {
            let message = match early.next() {
                Some(message) => message,
                None => match read(bed, client, POLL_INTERVAL, progress) {
                    Some(packet) if packet.ty() == PacketType::PubRel => {
                        client.ack(AckKind::PubComp, packet.id());
                        unreleased -= 1;
                        continue;
                    }
                    Some(packet) => packet.publish(),
                    None => continue,
                },
            };
            progress = Instant::now();
            let (topic, start) = (&message.topic, message.payload.first_chunk().expect("a numbered message"));
            let number = usize::from_be_bytes(*start);
            assert!(message.payload == self.payload(number), "message {number} of {topic} is damaged");
            assert!(received.insert(number), "message {number} of {topic} arrived twice");
            let last = last_of_topic.insert(number % self.topics, number);
            assert!(last < Some(number), "message {number} of {topic} arrived after {last:?}");
            match message.qos {
                0 => {}
                1 => client.ack(AckKind::PubAck, message.id),
                _ => {
                    client.ack(AckKind::PubRec, message.id);
                    unreleased += 1;
                }
            }
        }
        received
    }

    /// Receives every message of the flow.
    pub fn receive(&self, bed: &Testbed, client: &mut Client) {
        self.receive_until(bed, client, |count| count == self.count);
    }

    /// Publishes and receives every message at the same time.
    pub fn transfer(&self, bed: &Testbed, publisher: &mut Client, subscriber: &mut Client) {
        bed.both(|| self.publish(bed, publisher), || self.receive(bed, subscriber));
    }
}

/// Asserts that a subscriber that has received all of its messages gets no further copy.
pub(super) fn assert_no_duplicate(subscriber: &mut Client) {
    subscriber.ping();
    let topics: Vec<_> = subscriber.take_publishes().into_iter().map(|message| message.topic).collect();
    assert!(topics.is_empty(), "messages arrived twice on {topics:?}");
}

/// Runs `load` while tenant B publishes ten small QoS 1 messages per second on `edge`. Asserts that all of them are
/// accepted and reach a fast edge, and adds their latency to the figures.
pub(super) fn beside_other_tenant(bed: &Testbed, edge: Edge, load: impl FnOnce() -> Figures) -> Figures {
    let (prefix, interval) = (bed.unique("tenant-b"), Duration::from_millis(100));
    let flow = Flow { prefix, interval, ..Flow::new(bed, usize::MAX, 64) };
    let mut publisher = bed.client(edge, Tenant::B);
    let mut subscriber = bed.subscriber(Edge::Fast, Tenant::B, &flow.filter());
    let (stop, total) = (AtomicBool::new(false), OnceLock::new());
    let publish = || {
        let published = flow.publish_until(bed, &mut publisher, &stop);
        total.get_or_init(|| published.accepted.len());
        published.latencies
    };
    let receive = || flow.receive_until(bed, &mut subscriber, |count| total.get() == Some(&count));
    let load = || {
        let figures = load();
        stop.store(true, Ordering::Relaxed);
        figures
    };
    let ((mut latencies, _), figures) = bed.both(|| bed.both(publish, receive), load);
    latencies.sort_by(f64::total_cmp);
    let percentile = |p: usize| latencies.get(latencies.len() * p / 100).copied().unwrap_or_default();
    figures.with("B p50", percentile(50), "s").with_target("B p99", percentile(99), "s", 2.0)
}
