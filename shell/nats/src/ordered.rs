//! An ordered consumer, which delivers the messages of some subjects in order and without gaps. It detects loss through
//! delivery numbers and heartbeats, and then recreates the JetStream consumer after the last message received.

use super::api::{Api, ApiError, Backoff, header, number};
use super::connection::Subscription;
use super::incoming::Incoming;
use super::link::digest::{OMITTED, omitted_subjects};
use super::link::subscriptions::Subscriptions;
use super::wire::{HEAD, OFFSET, Stored};
use async_nats::Message;
use async_nats::jetstream::consumer::{AckPolicy, Config, DeliverPolicy};
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use mast_base::sync::lock;
use mast_base::task;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

const HEARTBEAT: Duration = Duration::from_secs(1);
/// A consumer that sends neither a message nor a heartbeat for this long is recreated.
const IDLE_TIMEOUT: Duration = Duration::from_millis(2500);
/// The timeout doubles with each consecutive failure up to this limit, so that new consumers do not overload a slow server.
const MAX_IDLE_TIMEOUT: Duration = Duration::from_secs(20);

const STOPPING_PREFIX: &str = "mast.core.stopping.";

/// Asks the consumers that `server` hosts to move, so that they need not wait for missed heartbeats. The notice is
/// repeated because JetStream may place the new consumer on the same server.
pub async fn evacuate(client: &async_nats::Client, server: &str) {
    for _ in 0..10 {
        if client.publish(format!("{STOPPING_PREFIX}{server}"), Bytes::new()).await.is_err() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

struct Running {
    name: String,
    messages: Incoming,
    /// The notices of its server that it is stopping.
    stopping: Option<Subscription>,
    /// The number of deliveries so far.
    delivered: u64,
}

impl Running {
    /// The next delivery or notice, or `None` after a timeout. A direct consumer also ends when the link stalls, because it
    /// would keep filling the link, even after a reset.
    async fn next(&mut self, api: &Api, timeout: Duration) -> Option<Message> {
        let notice = async { self.stopping.as_mut()?.next().await };
        let is_direct = !self.messages.is_relayed();
        let stalled = async {
            api.link()?.stall().stalled().await;
            Some(())
        };
        tokio::select! {
            biased;
            Some(notice) = notice => Some(notice),
            delivery = self.messages.next_within(api, timeout) => delivery,
            Some(()) = stalled, if is_direct => None,
        }
    }
}

/// When a new consumer's inbox is subscribed to. The consumer sends nothing before that.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Subscribe {
    /// The first messages arrive one round trip earlier.
    BeforeRequest,
    /// A request that is abandoned sends no messages, which would delay the response to the next one.
    AfterResponse,
}

/// An ordered consumer.
pub struct Ordered {
    api: Api,
    subjects: Vec<String>,
    /// The next message has at least this sequence.
    next: u64,
    /// Start with the last message of each subject, skipping older ones.
    latest: bool,
    running: Option<Running>,
    /// Set while the relay omits what these do not match. Any failure clears it.
    wanted: Option<Arc<Mutex<Subscriptions>>>,
    /// When the last message or heartbeat arrived.
    last_activity: Instant,
    longest_gap: Duration,
    idle_timeout: Duration,
}

/// Parses the stream sequence and delivery number from a `$JS.ACK.…` reply subject. Its last fields are the delivery count,
/// stream sequence, delivery number, time, pending count and, since version 2, a random token. A domain and an account may
/// precede them.
fn parse_ack_subject(reply: &str) -> Option<(u64, u64)> {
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
    /// A consumer of `subjects` that starts at the sequence `next`.
    #[must_use]
    pub fn new(api: Api, subjects: Vec<String>, next: u64) -> Ordered {
        let last_activity = Instant::now();
        let longest_gap = Duration::ZERO;
        Ordered {
            api,
            subjects,
            next,
            latest: false,
            running: None,
            wanted: None,
            last_activity,
            longest_gap,
            idle_timeout: IDLE_TIMEOUT,
        }
    }

    /// A consumer that delivers the last message of each matching subject, and then all new ones. The server need not scan
    /// the messages in between.
    #[must_use]
    pub fn of_latest(api: Api, subjects: Vec<String>) -> Ordered {
        Ordered { latest: true, ..Ordered::new(api, subjects, 1) }
    }

    /// Sets the relay's filter for the next [`Ordered::follow`]. Returns whether there was one.
    pub(super) fn filter_on_relay(&mut self, wanted: Option<Arc<Mutex<Subscriptions>>>) -> bool {
        std::mem::replace(&mut self.wanted, wanted).is_some()
    }

    /// Replaces the consumer with one for other subjects, starting at `next`. Returns false if that failed;
    /// [`Ordered::next`] then retries.
    pub(super) async fn follow(&mut self, subjects: Vec<String>, next: u64) -> bool {
        self.end();
        self.subjects = subjects;
        self.next = next;
        self.wanted.take_if(|wanted| {
            !self.api.link().is_some_and(|link| link.can_filter(lock(wanted).encoded_bytes()))
        });
        self.running = self.create_consumer_hedged(Subscribe::BeforeRequest).await.ok();
        self.running.is_some()
    }

    /// JetStream may place a consumer on a server that has just failed, so further attempts start after 1/8, 1/4 and
    /// 1/2 of the request timeout. The first attempt to finish decides the result.
    async fn create_consumer_hedged(&self, first: Subscribe) -> Result<Running, ApiError> {
        if let Some(link) = self.api.link()
            && !link.stall().wait_until_usable().await
        {
            return Err(ApiError::Silence);
        }
        let attempt = async |eighths: u32| {
            if eighths == 0 {
                return self.create_consumer(first).await;
            }
            tokio::time::sleep(self.api.timeout().current() * eighths / 8).await;
            // On a clogged link, the first response is probably on its way.
            if let Some(link) = self.api.link()
                && link.was_clogged().await
            {
                tokio::time::sleep(self.api.timeout().current()).await;
            }
            self.create_consumer(Subscribe::AfterResponse).await
        };
        FuturesUnordered::from_iter([0, 1, 2, 4].map(attempt)).next().await.unwrap_or(Err(ApiError::Silence))
    }

    async fn create_consumer(&self, when: Subscribe) -> Result<Running, ApiError> {
        let inbox = self.api.connection().new_inbox();
        let name = inbox.rsplit('.').next().unwrap_or_default().to_owned();
        let subscribe = || async {
            match &self.wanted {
                Some(wanted) => {
                    self.api.subscribe_matching(inbox.clone(), self.current_idle_timeout(), wanted).await
                }
                None => self.api.subscribe(inbox.clone(), self.current_idle_timeout()).await,
            }
        };
        let early = if when == Subscribe::BeforeRequest { Some(subscribe().await?) } else { None };
        let config = Config {
            name: Some(name.clone()),
            deliver_subject: Some(inbox.clone()),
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
            self.api.request(&format!("CONSUMER.CREATE.{}.{name}", self.api.stream()), &request).await?;
        let messages = match early {
            Some(messages) => messages,
            None => subscribe().await?,
        };
        let mut stopping = None;
        if let Some(server) = created["cluster"]["leader"].as_str() {
            stopping = self.api.connection().subscribe(format!("{STOPPING_PREFIX}{server}")).await.ok();
        }
        Ok(Running { name, messages, stopping, delivered: 0 })
    }

    fn current_idle_timeout(&self) -> Duration {
        self.idle_timeout.max(self.api.timeout().current())
    }

    /// Handles one delivery. Returns `None` if the consumer must be recreated, for example after a gap, and `Some(None)`
    /// for a control message or a duplicate.
    async fn handle_delivery(&mut self, message: Message) -> Option<Option<Stored>> {
        let running = self.running.as_mut()?;
        if let Some(status) = message.status {
            let headers = message.headers.as_ref();
            let seen = header(headers, "Nats-Last-Consumer").and_then(|n| n.parse().ok());
            // After a gap, a reply would release megabytes that nobody reads.
            if status.as_u16() != 100 || seen.is_some_and(|seen: u64| seen != running.delivered) {
                return None;
            }
            // Reply to a flow control request, or to a heartbeat that reports that such a reply was lost.
            let reply = message.reply.as_deref().or_else(|| header(headers, "Nats-Consumer-Stalled"));
            if let Some(reply) = reply {
                let replied = self.api.connection().publish(reply.to_owned(), Bytes::new()).await;
                replied.ok()?;
            }
            return Some(None);
        }
        if let Some(link) = self.api.link() {
            link.stall().received(message.subject.len() + message.payload.len());
        }
        let (seq, number) = parse_ack_subject(message.reply.as_deref()?)?;
        let count =
            if message.subject.as_str() == OMITTED { omitted_subjects(&message.payload).count() } else { 1 };
        if number != running.delivered + count as u64 {
            return None;
        }
        running.delivered = number;
        if seq < self.next {
            // A lagging replica starts at its own last sequence instead of the requested one.
            return Some(None);
        }
        self.next = seq + 1;
        // Messages arrive in order, so a recreated consumer can continue from `next`.
        self.latest = false;
        Some(Some(stored(seq, message)))
    }

    /// Waits for 1 to `count` messages, retrying after any server failure. `report_fault` receives each error, and `None`
    /// on recovery.
    pub async fn next(
        &mut self,
        count: usize,
        report_fault: &(dyn Fn(Option<String>) + Sync),
    ) -> Vec<Stored> {
        let mut out = Vec::new();
        let mut backoff = Backoff::default();
        loop {
            // The link has become slow, or fast again.
            let has_changed = |running: &Running| {
                running.messages.is_relayed() != (self.api.relays_reads() || self.wanted.is_some())
            };
            if out.is_empty() && self.running.as_ref().is_some_and(has_changed) {
                self.end();
            }
            let timeout = self.idle_timeout;
            let Some(running) = &mut self.running else {
                self.wanted = None;
                match self.create_consumer_hedged(Subscribe::AfterResponse).await {
                    Ok(running) => {
                        self.running = Some(running);
                        report_fault(None);
                    }
                    Err(error) => {
                        report_fault(Some(error.to_string()));
                        backoff.wait().await;
                    }
                }
                continue;
            };
            let message = if out.is_empty() {
                running.next(&self.api, timeout).await
            } else {
                match running.messages.next_now() {
                    Some(message) => message,
                    None => return out,
                }
            };
            if message.as_ref().is_some_and(|message| message.subject.starts_with(STOPPING_PREFIX)) {
                mast_base::info!("store: the consumer moves because its core node is stopping");
                self.end();
                if out.is_empty() {
                    continue;
                }
                return out;
            }
            let handled = match message {
                Some(message) => self.handle_delivery(message).await,
                None => None,
            };
            if handled.is_some() {
                let gap = std::mem::replace(&mut self.last_activity, Instant::now());
                self.longest_gap = self.longest_gap.max(gap.elapsed());
                self.idle_timeout = IDLE_TIMEOUT;
            }
            match handled {
                Some(Some(stored)) => out.push(stored),
                Some(None) => {}
                None => {
                    mast_base::info!(next = self.next, "store: restarting the stream consumer");
                    self.idle_timeout = (self.idle_timeout * 2).min(MAX_IDLE_TIMEOUT);
                    self.end();
                }
            }
            if out.len() >= count || (self.running.is_none() && !out.is_empty()) {
                return out;
            }
        }
    }

    /// The longest time so far without a message or heartbeat. Messages that expired during it were never delivered.
    #[must_use]
    pub fn longest_silence(&self) -> Duration {
        self.longest_gap
    }

    /// Deletes the consumer on the server in the background. If that fails, the consumer expires.
    pub fn end(&mut self) {
        let Some(Running { name, .. }) = self.running.take() else { return };
        let api = self.api.clone();
        task::spawn(async move {
            let verb = format!("CONSUMER.DELETE.{}.{name}", api.stream());
            if let Err(error) = api.request(&verb, &Value::Null).await {
                mast_base::debug!(%error, "store: failed to delete a consumer; it will expire");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::{Transport, message};
    use crate::timeout::AdaptiveTimeout;
    use async_nats::{Client, ConnectOptions, HeaderMap};
    use futures_util::FutureExt as _;
    use futures_util::future::BoxFuture;
    use mast_base::sync::lock;
    use std::collections::BTreeMap;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::{Arc, Mutex};
    use tokio::sync::mpsc;

    /// A server that creates consumers at once, but whose responses wait in a queue until `clogged_until`. As in
    /// nats-server, a consumer starts to send when its inbox has a subscriber.
    #[derive(Debug)]
    struct CloggedServer {
        clogged_until: Instant,
        subscriptions: Mutex<BTreeMap<String, mpsc::Sender<Message>>>,
        consumer_inboxes: Mutex<Vec<String>>,
        last_inbox: AtomicU64,
    }

    impl CloggedServer {
        fn consumers_that_sent(&self) -> usize {
            let subscriptions = lock(&self.subscriptions);
            lock(&self.consumer_inboxes).iter().filter(|inbox| subscriptions.contains_key(*inbox)).count()
        }
    }

    impl Transport for CloggedServer {
        fn new_inbox(&self) -> String {
            format!("_INBOX.{}", self.last_inbox.fetch_add(1, Ordering::Relaxed))
        }

        fn max_payload(&self) -> usize {
            1 << 20
        }

        fn publish(&self, _: String, reply: Option<String>, _: HeaderMap, body: Bytes) -> BoxFuture<'_, ()> {
            let request: Value = serde_json::from_slice(&body).unwrap();
            lock(&self.consumer_inboxes).push(request["config"]["deliver_subject"].as_str().unwrap().into());
            let (requester, due) = (lock(&self.subscriptions)[&reply.unwrap()].clone(), self.clogged_until);
            tokio::spawn(async move {
                tokio::time::sleep_until(due).await;
                requester.send(message(String::new(), None, HeaderMap::new(), "{}".into())).await
            });
            async {}.boxed()
        }

        fn subscribe(&self, subject: String) -> mpsc::Receiver<Message> {
            let (sender, receiver) = mpsc::channel(1);
            lock(&self.subscriptions).insert(subject, sender);
            receiver
        }

        fn closed_client(&self) -> Client {
            // The runtime ends before the client can connect.
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let connect = ConnectOptions::new().retry_on_initial_connect().connect("nats://127.0.0.1:0");
            let client = {
                let _context = runtime.enter();
                connect.now_or_never().unwrap().unwrap()
            };
            runtime.shutdown_background();
            client
        }
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_requests_for_a_consumer_do_not_send_its_backlog_again() {
        let clogged_until = Instant::now() + Duration::from_secs(7);
        let (subscriptions, consumer_inboxes, last_inbox) = Default::default();
        let server = Arc::new(CloggedServer { clogged_until, subscriptions, consumer_inboxes, last_inbox });
        let api = Api::in_memory(server.clone(), "LOG", AdaptiveTimeout::fixed(Duration::from_secs(2)));
        let mut consumer = Ordered::new(api, Vec::new(), 1);

        assert!(!consumer.follow(Vec::new(), 1).await);
        assert_eq!(server.consumers_that_sent(), 1);
        drop(tokio::time::timeout_at(clogged_until + HEARTBEAT, consumer.next(1, &|_| ())).await);
        assert!(consumer.running.is_some());
        assert!(lock(&server.consumer_inboxes).len() > 10);
        assert_eq!(server.consumers_that_sent(), 2);
    }

    #[test]
    fn ack_subjects_are_parsed_with_and_without_domain_and_account() {
        assert_eq!(parse_ack_subject("$JS.ACK.MAST_0.c.1.42.7.1700000000.3"), Some((42, 7)));
        assert_eq!(parse_ack_subject("$JS.ACK.hub.acc.MAST_0.c.1.42.7.1700000000.3.tok"), Some((42, 7)));
        assert_eq!(parse_ack_subject("$JS.ACK.hub.acc.MAST_0.c.1.42.7.1700000000.3"), Some((42, 7)));
        assert_eq!(parse_ack_subject("_INBOX.x"), None);
    }
}
