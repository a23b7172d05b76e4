//! The JetStream model's push consumer, without acknowledgements. Times are in µs. Flow control is not modelled.

use super::message::{Message, matches};
use super::stream::Stream;
use serde_json::Value;

pub(super) struct Consumer {
    pub stream: String,
    pub inbox: String,
    /// The name of its server.
    pub host: &'static str,
    filters: Vec<String>,
    /// The next stream sequence to examine.
    next: u64,
    /// The number of messages delivered so far, which is also the consumer sequence of the last one.
    delivered: u64,
    heartbeat_interval: u64,
    inactive_threshold: u64,
    last_sent: u64,
}

impl Consumer {
    /// It is hosted on a replica that has applied everything up to `applied`, and starts no later than there.
    pub fn new(stream: &str, host: &'static str, config: &Value, applied: u64, now: u64) -> Consumer {
        let micros = |name: &str| config[name].as_u64().expect("the store sets this duration") / 1000;
        Consumer {
            stream: stream.to_owned(),
            inbox: config["deliver_subject"].as_str().expect("a push consumer").to_owned(),
            host,
            filters: serde_json::from_value(config["filter_subjects"].clone()).unwrap_or_default(),
            next: config["opt_start_seq"].as_u64().unwrap_or(1).min(applied + 1),
            delivered: 0,
            heartbeat_interval: micros("idle_heartbeat"),
            inactive_threshold: micros("inactive_threshold"),
            last_sent: now,
        }
    }

    /// The new matching messages, or else a heartbeat if one is due. To be called only while the inbox has a subscriber.
    pub fn poll(&mut self, stream: &Stream, now: u64) -> Vec<Message> {
        let mut deliveries = Vec::new();
        for (seq, message) in stream.messages(self.next) {
            if self.filters.is_empty() || self.filters.iter().any(|filter| matches(filter, &message.subject))
            {
                self.delivered += 1;
                let reply = format!("$JS.ACK.stream.consumer.1.{seq}.{}.0.0", self.delivered);
                deliveries.push(Message { reply, ..message.clone() });
            }
        }
        self.next = stream.head() + 1;
        if deliveries.is_empty() && now >= self.last_sent + self.heartbeat_interval {
            deliveries.push(Message::status(100).with("Nats-Last-Consumer", self.delivered));
        }
        if !deliveries.is_empty() {
            self.last_sent = now;
        }
        deliveries
    }

    /// When to check next whether a heartbeat is due.
    pub fn next_heartbeat(&self, now: u64) -> u64 {
        let due = self.last_sent + self.heartbeat_interval;
        if due > now { due } else { now + self.heartbeat_interval }
    }

    /// Whether it has been without a subscriber for so long that the server deletes it.
    pub fn is_inactive(&self, now: u64) -> bool {
        now > self.last_sent + self.inactive_threshold
    }
}
