//! The stream: atomic batches, conditions and rollups. Replaced messages are kept, to show what a lagging replica has.

use super::protocol::{Message, matches};
use serde_json::json;
use std::collections::BTreeMap;

const EXPECTED: &str = "Nats-Expected-Last-Subject-Sequence";

#[derive(Default)]
pub(super) struct Stream {
    /// Each message with the sequence at which it was removed. Sequence 1 is at index 0.
    messages: Vec<(Message, u64)>,
    latest: BTreeMap<String, u64>,
    /// Uncommitted batches. As in nats-server, the ID alone identifies a batch.
    staged: BTreeMap<String, Vec<Message>>,
}

impl Stream {
    pub fn head(&self) -> u64 {
        self.messages.len() as u64
    }

    /// The messages from `first` on, on a replica that has applied everything up to `applied`.
    pub fn view(&self, first: u64, applied: u64) -> impl Iterator<Item = (u64, &Message)> {
        (first.max(1)..=applied).filter_map(move |seq| {
            let (message, removed) = &self.messages[seq as usize - 1];
            (*removed > applied).then_some((seq, message))
        })
    }

    pub fn purge(&mut self, filter: &str, before: u64) {
        for (message, removed) in self.messages.iter_mut().take(before as usize - 1) {
            if matches(filter, &message.subject) {
                *removed = 0;
            }
        }
        self.latest.retain(|subject, seq| *seq >= before || !matches(filter, subject));
    }

    /// A new leader knows nothing of staged batches.
    pub fn change_leader(&mut self) {
        self.staged.clear();
    }

    /// Stages or stores a message and returns the response.
    pub fn publish(&mut self, message: Message) -> Message {
        let Some(id) = message.headers.get("Nats-Batch-Id").cloned() else {
            return self.commit(vec![message]);
        };
        let mut batch = self.staged.remove(&id).unwrap_or_default();
        if message.number("Nats-Batch-Sequence") != Some(batch.len() as u64 + 1) {
            return Message::error(10176);
        }
        if batch.len() == 1000 {
            return Message::error(10199);
        }
        let commits = message.headers.contains_key("Nats-Batch-Commit");
        batch.push(message);
        if commits {
            return self.commit(batch);
        }
        self.staged.insert(id, batch);
        Message::default()
    }

    fn commit(&mut self, batch: Vec<Message>) -> Message {
        for (at, message) in batch.iter().enumerate() {
            let Some(expected) = message.number(EXPECTED) else { continue };
            let subject = message.headers.get(&format!("{EXPECTED}-Subject")).unwrap_or(&message.subject);
            if batch[..at].iter().any(|earlier| earlier.subject == *subject) {
                return Message::error(10164);
            }
            if self.latest.get(subject).copied().unwrap_or(0) != expected {
                return Message::error(10071);
            }
        }
        let (count, last) = (batch.len(), self.head() + batch.len() as u64);
        for mut message in batch {
            let previous = self.latest.insert(message.subject.clone(), self.head() + 1);
            if let Some(previous) = previous.filter(|_| {
                message.headers.contains_key("Nats-Rollup") || message.subject.starts_with("$KV.")
            }) {
                self.messages[previous as usize - 1].1 = self.head() + 1;
            }
            message.reply.clear();
            message.headers.retain(|name, _| !name.starts_with("Nats-"));
            self.messages.push((message, u64::MAX));
        }
        Message::json(&json!({ "seq": last, "count": count }))
    }
}
