//! Paces publishers and accounts for acknowledgements and deliveries.

use std::collections::{HashMap, VecDeque};

use super::verify::{BitSet, Stamp};
use super::{Engine, Pacing, Role, Session};
use crate::mqtt::{self, Publish, Template};
use crate::report::Failure;
use crate::sys::{self, MILLISECOND, SECOND, now_ns};

/// Messages that a closed-loop publisher sends before the next one takes its turn.
const BURST: usize = 32;
/// Time without progress after which outstanding messages count as dropped.
const STALL_TIMEOUT: u64 = 2 * SECOND;

/// All of these topics have the same length, so they fit one template.
pub fn numbered_topic(number: u64) -> String {
    format!("m/{:02}/{:03}/{number:07}", number % 100, number / 100 % 1000)
}

/// An ordered flow of messages from one publisher to one topic.
pub struct Stream {
    publisher: usize,
    template: Template,
    sent: u64,
    delivered: u64,
    /// Deliveries no longer expected, so that a broker that drops messages cannot block the window.
    written_off: u64,
    acked: BitSet,
}

#[derive(Default)]
pub struct Publisher {
    connection: usize,
    streams: Vec<usize>,
    next_stream: usize,
    /// Messages left to send; `None` means no limit.
    remaining: Option<u64>,
    inflight: u16,
    max_inflight: u16,
    free_packet_ids: VecDeque<u16>,
    highest_packet_id: u16,
    /// Stream and sequence number by packet id, if acknowledgements are tracked.
    unacked: HashMap<u16, (usize, u64)>,
    /// Due times of open-loop messages that are not yet sent.
    due_ns: VecDeque<u64>,
    is_runnable: bool,
}

impl Engine<'_> {
    /// Connects the scenario's publishers, numbered from zero.
    pub fn connect_publishers(&mut self, count: usize, limit_ns: u64) -> Result<(), Failure> {
        let inflight: u16 = self.options.get("inflight", 64);
        for connection in self.connect(count, Role::Publisher, Session::CLEAN, limit_ns)? {
            let max_inflight = inflight.min(self.connections[connection].receive_maximum).max(1);
            self.publishers.push(Publisher { connection, max_inflight, ..Publisher::default() });
        }
        Ok(())
    }

    /// A publisher sends to its streams in turn.
    pub fn add_stream(&mut self, publisher: usize, topic: &str, retain: bool) {
        let size = self.options.get("size", 64).max(Stamp::LEN);
        let template = Template::new(self.v5, topic, self.workload.qos, retain, size);
        self.publishers[publisher].streams.push(self.streams.len());
        let acked = BitSet::default();
        self.streams.push(Stream { publisher, template, sent: 0, delivered: 0, written_off: 0, acked });
    }

    pub fn limit_messages_per_stream(&mut self, messages: u64) {
        for publisher in &mut self.publishers {
            publisher.remaining = Some(publisher.streams.len() as u64 * messages);
        }
    }

    #[inline]
    pub(super) fn wake(&mut self, index: usize) {
        if let Some(publisher) = self.publishers.get_mut(index)
            && !std::mem::replace(&mut publisher.is_runnable, true)
        {
            self.runnable.push_back(index);
        }
    }

    fn wake_all(&mut self) {
        (0..self.publishers.len()).for_each(|index| self.wake(index));
    }

    /// Gives each publisher that is runnable now one turn, then sends the output.
    fn run_publishers(&mut self, mut publish: impl FnMut(&mut Self, usize)) {
        for _ in 0..self.runnable.len() {
            let Some(index) = self.runnable.pop_front() else { break };
            self.publishers[index].is_runnable = false;
            publish(self, index);
        }
        self.flush_all();
    }

    /// Queues one message. Returns false if the publisher must wait.
    #[inline]
    fn publish(&mut self, index: usize, time_ns: u64) -> bool {
        let (publisher, workload) = (&mut self.publishers[index], &self.workload);
        let connection = publisher.connection;
        let stream_index = publisher.streams[publisher.next_stream];
        let stream = &mut self.streams[stream_index];
        if publisher.remaining == Some(0)
            || publisher.inflight >= publisher.max_inflight
            || !self.connections[connection].accepts_output()
        {
            return false;
        }
        if let Pacing::Window(window @ 1..) = workload.pacing
            && stream.sent >= (stream.delivered + stream.written_off) / workload.fan_out + window
        {
            return false;
        }
        publisher.next_stream += 1;
        if publisher.next_stream == publisher.streams.len() {
            publisher.next_stream = 0;
        }
        stream.sent += 1;
        if workload.qos > 0 {
            let packet_id = publisher.free_packet_ids.pop_front().unwrap_or_else(|| {
                publisher.highest_packet_id += 1;
                publisher.highest_packet_id
            });
            stream.template.set_packet_id(packet_id);
            publisher.inflight += 1;
            if workload.track_acks {
                publisher.unacked.insert(packet_id, (stream_index, stream.sent));
            }
        }
        Stamp { stream: stream_index, sequence: stream.sent, time_ns }.write(stream.template.payload_mut());
        if let Some(topics) = workload.random_topics {
            self.random_state ^= self.random_state << 13;
            self.random_state ^= self.random_state >> 7;
            self.random_state ^= self.random_state << 17;
            stream.template.set_topic(&numbered_topic(self.random_state % topics));
        }
        self.connections[connection].output.extend_from_slice(stream.template.bytes());
        if let Some(remaining) = &mut publisher.remaining {
            *remaining -= 1;
        }
        self.tally.sent += 1;
        self.schedule_flush(connection);
        true
    }

    fn publish_burst(&mut self, index: usize) {
        if (0..BURST).all(|_| self.publish(index, self.now_ns)) {
            self.wake(index);
        }
    }

    /// Each message carries its due time, so a stall adds to the latency of every message that it delays.
    fn publish_due(&mut self, index: usize) {
        while let Some(&due_ns) = self.publishers[index].due_ns.front()
            && self.publish(index, due_ns)
        {
            self.publishers[index].due_ns.pop_front();
        }
    }

    /// Publishes as fast as the limits allow, until `end_ns` or until no publisher can continue.
    pub fn run_closed_loop(&mut self, end_ns: u64) {
        self.wake_all();
        let (mut progress, mut progress_ns) = (self.tally.delivered + self.tally.acked, now_ns());
        loop {
            self.now_ns = now_ns();
            if self.now_ns >= end_ns || self.killed_at_ns.is_some() {
                return;
            }
            self.run_publishers(Self::publish_burst);
            self.turn(if self.runnable.is_empty() { 20 * MILLISECOND } else { 0 });
            if progress != self.tally.delivered + self.tally.acked {
                (progress, progress_ns) = (self.tally.delivered + self.tally.acked, self.now_ns);
            } else if self.now_ns > progress_ns + STALL_TIMEOUT {
                self.tally.stalls += 1;
                progress_ns = self.now_ns;
                for stream in &mut self.streams {
                    stream.written_off =
                        (stream.sent * self.workload.fan_out).saturating_sub(stream.delivered);
                }
                self.wake_all();
            }
            if self.publishers.iter().all(|publisher| publisher.remaining == Some(0))
                || !self.has_publishers()
            {
                return;
            }
        }
    }

    /// Publishes `rate` messages per second in total, with the publishers taking turns.
    pub fn run_open_loop(&mut self, rate: f64, start_ns: u64, end_ns: u64) {
        let due_ns = |message: usize| start_ns.saturating_add((message as f64 * (1e9 / rate)) as u64);
        let mut next = 0;
        loop {
            self.now_ns = now_ns();
            if self.now_ns >= end_ns {
                return;
            }
            while due_ns(next) <= self.now_ns {
                let index = next % self.publishers.len();
                self.publishers[index].due_ns.push_back(due_ns(next));
                self.wake(index);
                next += 1;
            }
            self.run_publishers(Self::publish_due);
            self.turn(due_ns(next).saturating_sub(now_ns()).min(20 * MILLISECOND));
        }
    }

    /// Open-loop messages that are due but not yet sent.
    pub fn backlog(&self) -> usize {
        self.publishers.iter().map(|publisher| publisher.due_ns.len()).sum()
    }

    pub fn send_backlog(&mut self, limit_ns: u64) {
        let end = now_ns() + limit_ns;
        while self.backlog() > 0 && now_ns() < end {
            self.wake_all();
            self.run_publishers(Self::publish_due);
            self.turn(5 * MILLISECOND);
        }
    }

    /// Whether any publisher is still connected.
    pub fn has_publishers(&self) -> bool {
        self.publishers.iter().any(|publisher| self.connections[publisher.connection].is_connected())
    }

    /// Waits until every message is acknowledged or, at QoS 0, written to its socket.
    pub fn finish_publishing(&mut self, limit_ns: u64) {
        let end = now_ns() + limit_ns;
        while now_ns() < end && self.has_publishers() {
            let finished = match self.workload.qos {
                0 => self
                    .publishers
                    .iter()
                    .all(|publisher| self.connections[publisher.connection].is_flushed()),
                _ => !self.tally.awaits_acks(),
            };
            if finished {
                return;
            }
            self.turn(5 * MILLISECOND);
        }
    }

    pub(super) fn on_publish_complete(
        &mut self,
        connection: usize,
        packet_id: u16,
        rejected: bool,
    ) -> Option<()> {
        let Role::Publisher(index) = self.connections[connection].role else { return None };
        let publisher = self.publishers.get_mut(index)?;
        publisher.inflight = publisher.inflight.saturating_sub(1);
        publisher.free_packet_ids.push_back(packet_id);
        self.tally.rejected += u64::from(rejected);
        self.tally.acked += u64::from(!rejected);
        if self.workload.track_acks
            && let Some((stream, sequence)) = publisher.unacked.remove(&packet_id)
            && !rejected
        {
            self.streams[stream].acked.insert(sequence);
        }
        if let Some((pid, _)) = self.workload.kill_after_acks.take_if(|(_, acks)| self.tally.acked >= *acks) {
            self.killed_at_ns = Some(now_ns());
            sys::kill(pid, libc::SIGKILL);
        }
        self.wake(index);
        Some(())
    }

    /// Returns `None` if this run did not send the message.
    #[inline]
    pub(super) fn on_publish(&mut self, connection: usize, first_byte: u8, body: &[u8]) -> Option<()> {
        let publish = Publish::parse(first_byte, body, self.v5)?;
        if publish.qos > 0 {
            let response = if publish.qos == 1 { mqtt::PUBACK } else { mqtt::PUBREC };
            self.acknowledge(connection, response, publish.packet_id);
        }
        let stamp = Stamp::read(publish.payload)?;
        let stream = self.streams.get_mut(stamp.stream).filter(|stream| stamp.sequence <= stream.sent)?;
        let Role::Subscriber(subscriber) = self.connections[connection].role else { return None };
        stream.delivered += 1;
        let publisher = stream.publisher;
        self.tally.delivered += 1;
        self.tally.dup_flags += u64::from(publish.dup);
        self.tally.retain_flags += u64::from(publish.retain);
        self.last_delivery_ns = self.now_ns;
        self.verifier.check(subscriber, &stamp, &mut self.tally);
        if let Some(latency) = &mut self.latency {
            latency.record(self.now_ns.saturating_sub(stamp.time_ns));
        }
        if self.workload.pacing != Pacing::Schedule {
            self.wake(publisher);
        }
        Some(())
    }

    /// Counts the messages that were acknowledged but not delivered, and those delivered but not acknowledged.
    pub fn compare_with_acks(&self) -> (u64, u64) {
        let (mut lost, mut unacked) = (0, 0);
        for (index, stream) in self.streams.iter().enumerate() {
            for sequence in 1..=stream.sent {
                let (acked, received) =
                    (stream.acked.contains(sequence), self.verifier.was_received(index, sequence));
                lost += u64::from(acked && !received);
                unacked += u64::from(received && !acked);
            }
        }
        (lost, unacked)
    }
}
