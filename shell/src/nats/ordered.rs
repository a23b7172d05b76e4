//! An ordered consumer: all messages of some subjects from a sequence on, in order and without a gap. It notices what
//! got lost by the numbers of deliveries and by heartbeats, and begins again behind the last message that came.

use super::api::{Api, ApiError, Pause, header, number};
use super::connection::Subscription;
use super::wire::{HEAD, OFFSET, Stored};
use async_nats::Message;
use async_nats::jetstream::consumer::{AckPolicy, Config, DeliverPolicy};
use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::stream::{SelectAll, select_all};
use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

const HEARTBEAT: Duration = Duration::from_secs(1);
/// Without a sign of life for so long it is gone.
const DEAD: Duration = Duration::from_millis(2500);
/// ... unless several in a row gave none: a server that is slow is not to be made slower by ever new ones.
const DEAD_AT_MOST: Duration = Duration::from_secs(20);

const STOPPING: &str = "mast.core.stopping.";

/// Asks the consumers that `server` hosts to move, so that they need not wait for missed heartbeats. The notice is
/// repeated because JetStream may place the new consumer on the same server.
pub(crate) async fn evacuate(client: &async_nats::Client, server: &str) {
    for _ in 0..10 {
        if client.publish(format!("{STOPPING}{server}"), Bytes::new()).await.is_err() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

struct Running {
    name: String,
    /// Deliveries, and the notices of its server that it is stopping.
    messages: SelectAll<Subscription>,
    /// Deliveries so far.
    delivered: u64,
}

/// An ordered consumer.
pub struct Ordered {
    api: Api,
    subjects: Vec<String>,
    /// The next message has at least this sequence.
    next: u64,
    /// Begins with the last message of each subject, and leaves those before it out.
    latest: bool,
    running: Option<Running>,
    /// The last sign of life of a consumer.
    alive: Instant,
    longest: Duration,
    patience: Duration,
}

/// Stream sequence and number of the delivery, from the reply subject `$JS.ACK.…`. Its last fields are delivered, stream
/// sequence, number, time, pending, and since version 2 a random token; before them may be domain and account.
fn numbers(reply: &str) -> Option<(u64, u64)> {
    let fields: Vec<&str> = reply.split('.').collect();
    let at = if fields.len() == 9 { 5 } else { 7 };
    if fields.len() < 9 || fields[0] != "$JS" || fields[1] != "ACK" {
        return None;
    }
    Some((fields.get(at)?.parse().ok()?, fields.get(at + 1)?.parse().ok()?))
}

fn stored(seq: u64, message: Message) -> Stored {
    let headers = message.headers.as_ref();
    Stored {
        seq,
        head: header(headers, HEAD).map(str::to_owned),
        offset: number(headers, OFFSET),
        subject: message.subject.into_string(),
        body: message.payload,
    }
}

impl Ordered {
    /// Of what `subjects` cover from `next` on.
    #[must_use]
    pub fn new(api: Api, subjects: Vec<String>, next: u64) -> Ordered {
        let (alive, longest) = (Instant::now(), Duration::ZERO);
        Ordered { api, subjects, next, latest: false, running: None, alive, longest, patience: DEAD }
    }

    /// The last message of each subject that `subjects` cover, and all that follows: the server then need not look through all
    /// else that lies between them.
    #[must_use]
    pub fn of_latest(api: Api, subjects: Vec<String>) -> Ordered {
        Ordered { latest: true, ..Ordered::new(api, subjects, 1) }
    }

    /// Replaces the consumer with one for other subjects, starting at `next`. Returns false if that failed;
    /// [`Ordered::next`] then retries.
    pub(super) async fn follow(&mut self, subjects: Vec<String>, next: u64) -> bool {
        self.end();
        (self.subjects, self.next) = (subjects, next);
        self.running = self.begin_hedged().await.ok();
        self.running.is_some()
    }

    /// JetStream may place a consumer on a server that has just failed, so further attempts start before the first times out.
    async fn begin_hedged(&self) -> Result<Running, ApiError> {
        let attempt = async |eighths: u32| {
            if eighths > 0 {
                tokio::time::sleep(self.api.patience().now() * eighths / 8).await;
            }
            self.begin().await
        };
        FuturesUnordered::from_iter([0, 1, 2, 4].map(attempt)).next().await.unwrap_or(Err(ApiError::Silence))
    }

    async fn begin(&self) -> Result<Running, ApiError> {
        let inbox = self.api.connection().new_inbox();
        let name = inbox.rsplit('.').next().unwrap_or_default().to_owned();
        let messages = self.api.connection().subscribe(inbox.clone()).await.map_err(|_| ApiError::Silence)?;
        let config = Config {
            name: Some(name.clone()),
            deliver_subject: Some(inbox),
            deliver_policy: if self.latest {
                DeliverPolicy::LastPerSubject
            } else {
                DeliverPolicy::ByStartSequence { start_sequence: self.next }
            },
            ack_policy: AckPolicy::None,
            max_deliver: 1,
            filter_subjects: self.subjects.clone(),
            idle_heartbeat: HEARTBEAT,
            flow_control: true,
            inactive_threshold: Duration::from_secs(10),
            num_replicas: 1,
            memory_storage: true,
            ..Config::default()
        };
        let request = json!({ "stream_name": self.api.stream(), "config": config });
        let created =
            self.api.ask(&format!("CONSUMER.CREATE.{}.{name}", self.api.stream()), &request).await?;
        let mut messages = select_all([messages]);
        if let Some(server) = created["cluster"]["leader"].as_str() {
            messages.extend(self.api.connection().subscribe(format!("{STOPPING}{server}")).await);
        }
        Ok(Running { name, messages, delivered: 0 })
    }

    /// Takes one delivery; `None` = something is missing before it.
    async fn take(&mut self, message: Message) -> Option<Option<Stored>> {
        let running = self.running.as_mut()?;
        if let Some(status) = message.status {
            let headers = message.headers.as_ref();
            // Flow control, or a heartbeat that says that an answer to it got lost.
            let reply = message.reply.as_deref().or_else(|| header(headers, "Nats-Consumer-Stalled"));
            if let Some(reply) = reply {
                let answered = self.api.connection().publish(reply.to_owned(), Bytes::new()).await;
                answered.ok()?;
            }
            let seen = header(headers, "Nats-Last-Consumer").and_then(|n| n.parse().ok());
            let whole = status.as_u16() == 100 && seen.is_none_or(|seen: u64| seen == running.delivered);
            return whole.then_some(None);
        }
        let (seq, number) = numbers(message.reply.as_deref()?)?;
        if number != running.delivered + 1 {
            return None;
        }
        running.delivered = number;
        if seq < self.next {
            // A replica that is behind begins where it stands, not where it was asked to.
            return Some(None);
        }
        self.next = seq + 1;
        // They come in order: one that begins anew goes on from here.
        self.latest = false;
        Some(Some(stored(seq, message)))
    }

    /// The next messages, at least one and at most `count`. Waits for them, over any failure of a server. `trouble` is told
    /// what goes wrong, and `None` when it works again.
    pub async fn next(&mut self, count: usize, trouble: &(dyn Fn(Option<String>) + Sync)) -> Vec<Stored> {
        let mut out = Vec::new();
        let mut pause = Pause::default();
        loop {
            let Some(running) = &mut self.running else {
                match self.begin_hedged().await {
                    Ok(running) => {
                        self.running = Some(running);
                        trouble(None);
                    }
                    Err(error) => {
                        trouble(Some(error.to_string()));
                        pause.wait().await;
                    }
                }
                continue;
            };
            let message = if out.is_empty() {
                let patience = self.patience.max(self.api.patience().now());
                tokio::time::timeout(patience, running.messages.next()).await.ok().flatten()
            } else {
                match running.messages.next().now_or_never() {
                    Some(message) => message,
                    None => return out,
                }
            };
            if message.as_ref().is_some_and(|message| message.subject.starts_with(STOPPING)) {
                tracing::info!("store: the consumer moves because its core is stopping");
                self.end();
                if out.is_empty() {
                    continue;
                }
                return out;
            }
            let taken = match message {
                Some(message) => self.take(message).await,
                None => None,
            };
            if taken.is_some() {
                let gap = std::mem::replace(&mut self.alive, Instant::now());
                self.longest = self.longest.max(gap.elapsed());
                self.patience = DEAD;
            }
            match taken {
                Some(Some(stored)) => out.push(stored),
                Some(None) => {}
                None => {
                    tracing::info!(next = self.next, "store: restarting the stream consumer");
                    self.patience = (self.patience * 2).min(DEAD_AT_MOST);
                    self.end();
                }
            }
            if out.len() >= count || (self.running.is_none() && !out.is_empty()) {
                return out;
            }
        }
    }

    /// The longest time without a sign of life so far. What went from the stream meanwhile was never told.
    #[must_use]
    pub fn longest_silence(&self) -> Duration {
        self.longest
    }

    /// Ends the consumer on the server, without waiting for an answer: it would end by itself.
    pub fn end(&mut self) {
        let Some(Running { name, .. }) = self.running.take() else { return };
        let api = self.api.clone();
        tokio::spawn(async move {
            let verb = format!("CONSUMER.DELETE.{}.{name}", api.stream());
            if let Err(error) = api.ask(&verb, &Value::Null).await {
                tracing::debug!(%error, "store: failed to delete a consumer; it will expire");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::numbers;

    #[test]
    fn both_forms_of_a_reply_subject_are_read() {
        assert_eq!(numbers("$JS.ACK.MAST_0.c.1.42.7.1700000000.3"), Some((42, 7)));
        assert_eq!(numbers("$JS.ACK.hub.acc.MAST_0.c.1.42.7.1700000000.3.tok"), Some((42, 7)));
        assert_eq!(numbers("$JS.ACK.hub.acc.MAST_0.c.1.42.7.1700000000.3"), Some((42, 7)));
        assert_eq!(numbers("_INBOX.x"), None);
    }
}
