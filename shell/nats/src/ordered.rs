//! An ordered consumer, which delivers the messages of some subjects in order and without gaps. It detects loss through
//! delivery numbers and heartbeats, and then recreates the JetStream consumer after the last message received.

pub(crate) mod homing;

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
use homing::{Homing, Move};
use mast_base::sync::lock;
use mast_base::task;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

const HEARTBEAT: Duration = Duration::from_secs(1);
/// A consumer that sends neither a message nor a heartbeat for this long is recreated.
const IDLE_TIMEOUT: Duration = Duration::from_millis(2500);
/// The timeout doubles with each consecutive failure up to this limit, so that new consumers do not overload a slow server.
const MAX_IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Replaces the request timeout in spacing the attempts for a new consumer, when a core node is known to have failed.
const FAILOVER_SPAN: Duration = Duration::from_millis(400);

const STOPPING_PREFIX: &str = "mast.core.stopping.";

/// Asks the consumers that `server` hosts to move, so that they need not wait for missed heartbeats. The notice is
/// repeated because JetStream may place the new consumer on the same server.
pub async fn evacuate(client: &crate::Connection, server: &str) {
    for _ in 0..10 {
        if client.publish(format!("{STOPPING_PREFIX}{server}"), Bytes::new()).await.is_err() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

struct Running {
    name: String,
    /// Its server, if JetStream is clustered.
    host: Option<String>,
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

/// What a new consumer has to deliver, and how.
#[derive(Clone)]
struct ConsumerSpec {
    api: Api,
    subjects: Vec<String>,
    /// The next message has at least this sequence.
    next: u64,
    /// Start with the last message of each subject, skipping older ones.
    latest: bool,
    /// Set while the relay omits what these do not match. Any failure clears it.
    wanted: Option<Arc<Mutex<Subscriptions>>>,
    idle_timeout: Duration,
}

/// An ordered consumer.
pub struct Ordered {
    spec: ConsumerSpec,
    running: Option<Running>,
    homing: Homing,
    /// When the last message or heartbeat arrived.
    last_activity: Instant,
    longest_gap: Duration,
}

/// The name of the consumer that delivers to `inbox`.
fn name_of(inbox: &str) -> &str {
    inbox.rsplit('.').next().unwrap_or_default()
}

/// Deletes a consumer in the background. If that fails, the consumer expires.
fn delete(api: &Api, name: &str) {
    let api = api.clone();
    let verb = format!("CONSUMER.DELETE.{}.{name}", api.stream());
    task::spawn(async move {
        if let Err(error) = api.request(&verb, &Value::Null).await {
            mast_base::debug!(%error, "store: failed to delete a consumer; it will expire");
        }
    });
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

impl ConsumerSpec {
    /// JetStream may place a consumer on a server that has just failed, so further attempts start after 1/8, 1/4 and
    /// 1/2 of `span`, by default the request timeout. The first attempt to finish decides the result.
    async fn create_hedged(&self, first: Subscribe, span: Option<Duration>) -> Result<Running, ApiError> {
        if let Some(link) = self.api.link()
            && !link.stall().wait_until_usable().await
        {
            return Err(ApiError::Silence);
        }
        let span = span.unwrap_or_else(|| self.api.timeout().current());
        let attempt = async |eighths: u32| {
            if eighths == 0 {
                return self.create(first).await;
            }
            tokio::time::sleep(span * eighths / 8).await;
            // On a clogged link, the first response is probably on its way.
            if let Some(link) = self.api.link()
                && link.was_clogged().await
            {
                tokio::time::sleep(self.api.timeout().current()).await;
            }
            self.create(Subscribe::AfterResponse).await
        };
        FuturesUnordered::from_iter([0, 1, 2, 4].map(attempt)).next().await.unwrap_or(Err(ApiError::Silence))
    }

    async fn create(&self, when: Subscribe) -> Result<Running, ApiError> {
        let inbox = self.api.connection().new_inbox();
        let early = if when == Subscribe::BeforeRequest { Some(self.subscribe(&inbox).await?) } else { None };
        let host = self.request(&inbox).await?;
        let messages = match early {
            Some(messages) => messages,
            None => self.subscribe(&inbox).await?,
        };
        Ok(self.attach(&inbox, host, messages).await)
    }

    async fn subscribe(&self, inbox: &str) -> Result<Incoming, ApiError> {
        let timeout = self.idle_timeout.max(self.api.timeout().current());
        match &self.wanted {
            Some(wanted) => self.api.subscribe_matching(inbox.to_owned(), timeout, wanted).await,
            None => self.api.subscribe(inbox.to_owned(), timeout).await,
        }
    }

    /// Has JetStream create a consumer that delivers to `inbox`, and returns its server.
    async fn request(&self, inbox: &str) -> Result<Option<String>, ApiError> {
        let name = name_of(inbox);
        let config = Config {
            name: Some(name.to_owned()),
            deliver_subject: Some(inbox.to_owned()),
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
        Ok(created["cluster"]["leader"].as_str().map(str::to_owned))
    }

    /// Completes a new consumer with the notices of its server.
    async fn attach(&self, inbox: &str, host: Option<String>, messages: Incoming) -> Running {
        let mut stopping = None;
        if let Some(server) = &host {
            stopping = self.api.connection().subscribe(format!("{STOPPING_PREFIX}{server}")).await.ok();
        }
        Running { name: name_of(inbox).to_owned(), host, messages, stopping, delivered: 0 }
    }
}

impl Ordered {
    /// A consumer of `subjects` that starts at the sequence `next`.
    #[must_use]
    pub fn new(api: Api, subjects: Vec<String>, next: u64) -> Ordered {
        Ordered {
            spec: ConsumerSpec {
                api,
                subjects,
                next,
                latest: false,
                wanted: None,
                idle_timeout: IDLE_TIMEOUT,
            },
            running: None,
            homing: Homing::new(watch::channel(None).1),
            last_activity: Instant::now(),
            longest_gap: Duration::ZERO,
        }
    }

    /// A consumer that delivers the last message of each matching subject, and then all new ones. The server need not scan
    /// the messages in between.
    #[must_use]
    pub fn of_latest(api: Api, subjects: Vec<String>) -> Ordered {
        let mut ordered = Ordered::new(api, subjects, 1);
        ordered.spec.latest = true;
        ordered
    }

    /// Keeps the consumer on the core node that `home` names, where possible.
    pub(super) fn hosted_at(self, home: watch::Receiver<Option<String>>) -> Ordered {
        Ordered { homing: Homing::new(home), ..self }
    }

    /// Sets the relay's filter for the next [`Ordered::follow`]. Returns whether there was one.
    pub(super) fn filter_on_relay(&mut self, wanted: Option<Arc<Mutex<Subscriptions>>>) -> bool {
        std::mem::replace(&mut self.spec.wanted, wanted).is_some()
    }

    /// Replaces the consumer with one for other subjects, starting at `next`. Returns false if that failed;
    /// [`Ordered::next`] then retries.
    pub(super) async fn follow(&mut self, subjects: Vec<String>, next: u64) -> bool {
        self.end();
        self.spec.subjects = subjects;
        self.spec.next = next;
        let link = self.spec.api.link();
        self.spec
            .wanted
            .take_if(|wanted| !link.is_some_and(|link| link.can_filter(lock(wanted).encoded_bytes())));
        if let Ok(running) = self.spec.create_hedged(Subscribe::BeforeRequest, None).await {
            self.start(running);
        }
        self.running.is_some()
    }

    fn start(&mut self, running: Running) {
        self.homing.set_host(running.host.clone());
        self.running = Some(running);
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
                let replied = self.spec.api.connection().publish(reply.to_owned(), Bytes::new()).await;
                replied.ok()?;
            }
            return Some(None);
        }
        if let Some(link) = self.spec.api.link() {
            link.stall().received(message.subject.len() + message.payload.len());
        }
        let (seq, number) = parse_ack_subject(message.reply.as_deref()?)?;
        let count =
            if message.subject.as_str() == OMITTED { omitted_subjects(&message.payload).count() } else { 1 };
        if number != running.delivered + count as u64 {
            return None;
        }
        running.delivered = number;
        if seq < self.spec.next {
            // A lagging replica starts at its own last sequence instead of the requested one. A consumer that was created
            // in the background repeats what its predecessor has delivered since.
            return Some(None);
        }
        self.spec.next = seq + 1;
        // Messages arrive in order, so a recreated consumer can continue from `next`.
        self.spec.latest = false;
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
        let mut hedge_span = None;
        loop {
            // The link has become slow, or fast again.
            let has_changed = |running: &Running| {
                running.messages.is_relayed() != (self.spec.api.relays_reads() || self.spec.wanted.is_some())
            };
            if out.is_empty() && self.running.as_ref().is_some_and(has_changed) {
                self.end();
            }
            let timeout = self.spec.idle_timeout;
            let Some(running) = &mut self.running else {
                self.spec.wanted = None;
                match self.spec.create_hedged(Subscribe::AfterResponse, hedge_span.take()).await {
                    Ok(running) => {
                        self.start(running);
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
                tokio::select! {
                    biased;
                    next_move = self.homing.next_move(&self.spec) => {
                        self.end();
                        match next_move {
                            Move::Home(replacement) => self.start(*replacement),
                            Move::Away => {
                                mast_base::info!("store: the consumer moves because the edge has left its core node");
                                hedge_span = Some(FAILOVER_SPAN);
                            }
                        }
                        continue;
                    }
                    message = running.next(&self.spec.api, timeout) => message,
                }
            } else {
                match running.messages.next_now() {
                    Some(message) => message,
                    None => return out,
                }
            };
            if message.as_ref().is_some_and(|message| message.subject.starts_with(STOPPING_PREFIX)) {
                mast_base::info!("store: the consumer moves because its core node is stopping");
                self.homing.host_is_stopping();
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
                self.spec.idle_timeout = IDLE_TIMEOUT;
            }
            match handled {
                Some(Some(stored)) => out.push(stored),
                Some(None) => {}
                None => {
                    mast_base::info!(next = self.spec.next, "store: restarting the stream consumer");
                    self.spec.idle_timeout = (self.spec.idle_timeout * 2).min(MAX_IDLE_TIMEOUT);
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
        if let Some(running) = self.running.take() {
            self.homing.set_host(None);
            delete(&self.spec.api, &running.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::{Transport, message};
    use crate::timeout::AdaptiveTimeout;
    use async_nats::HeaderMap;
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

        fn subscribe(&self, subject: String) -> Subscription {
            let (sender, mut receiver) = mpsc::channel(1);
            lock(&self.subscriptions).insert(subject, sender);
            Box::pin(futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx)))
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
