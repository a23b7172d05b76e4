//! NATS subjects and JetStream, in both directions.

mod barrier;
mod guard;
mod headers;
mod outbound;
mod publisher;
mod subject;

pub(super) use publisher::Publisher;

use super::pacer::Pacer;
use super::record::{PROPERTY_PREFIX, Record};
use super::requests::{self, Records};
use super::{Account, Failure, Link, Target};
use async_nats::jetstream::consumer::{AckPolicy, PullConsumer, pull};
use async_nats::jetstream::stream::ConsumerErrorKind;
use async_nats::jetstream::{self, message::Acker};
use async_nats::{Client, ConnectOptions, Event, HeaderMap, Message};
use futures_util::stream::select_all;
use futures_util::{Stream, StreamExt, TryFutureExt, TryStreamExt};
use guard::{Barrier, Guard, OVERSIZED};
use mast_config::connector::Address;
use mast_core::codec::{Property, PropsBuf, Publish};
use mast_core::connector::dispatch::Reply;
use mast_core::connector::{Inbound, Session};
use mast_core::message::QoS;
use percent_encoding::percent_decode_str;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

/// The header that identifies the publishing connector, so that it does not import its own messages.
const ORIGIN: &str = "Mast-Origin";
/// The number of messages that a subscription may buffer. The guard stops reading before that.
const SUBSCRIPTION_CAPACITY: usize = 16_384;

pub(super) struct Connection {
    target: Arc<Target>,
    client: Client,
    jetstream: jetstream::Context,
    origin: String,
    pings: Arc<barrier::Pings>,
    /// Held from a request's first publish to its barrier, which reports the denials of all that precede it.
    submitting: tokio::sync::Mutex<()>,
    _guard: JoinSet<()>,
}

/// What the client and its guard report.
struct Reports {
    events: mpsc::Receiver<Event>,
    barriers: mpsc::Receiver<Barrier>,
    /// Why the guard has closed the connection.
    ended: oneshot::Receiver<Failure>,
}

/// The guard's requests to report when the client's queues are empty.
struct Barriers {
    requests: mpsc::Receiver<Barrier>,
    current: Option<Barrier>,
}

/// Prefers the guard's error if the client has seen only a closed socket.
fn cause_of(failure: Failure, ended: &mut oneshot::Receiver<Failure>) -> Failure {
    ended.try_recv().ok().filter(|cause| cause.message != guard::LOST).unwrap_or(failure)
}

/// Checks what can be checked without a server.
pub(super) fn check(target: &Target) -> Result<(), Failure> {
    login(target)?;
    match &target.connector.keys.stream {
        Some(stream) if subject::is_own_stream(stream, &target.cluster) => {
            Err(Failure::new("stream: this name belongs to mast's own storage"))
        }
        Some(_) | None => Ok(()),
    }
}

/// Whether the connector needs no connection while it has nothing to send.
pub(super) fn only_sends(target: &Target) -> bool {
    target.connector.keys.stream.is_none() && target.connector.routes.remote_filters().next().is_none()
}

fn exceeds_max_ack_pending(kind: &ConsumerErrorKind) -> bool {
    matches!(kind, ConsumerErrorKind::JetStream(error) if error.error_code() == jetstream::ErrorCode::CONSUMER_MAX_PENDING_ACK_EXCESS)
}

fn login(target: &Target) -> Result<ConnectOptions, Failure> {
    let keys = &target.connector.keys;
    Ok(match (&keys.credentials, &keys.token, &keys.username) {
        (Some(credentials), ..) => ConnectOptions::with_credentials(&format!("{}\n", credentials.trim()))
            .map_err(|_| Failure::new("credentials: expected the contents of a NATS credentials file"))?,
        (_, Some(token), _) => ConnectOptions::with_token(token.clone()),
        (.., Some(user)) => {
            ConnectOptions::with_user_and_password(user.clone(), keys.password.clone().unwrap_or_default())
        }
        (None, None, None) => ConnectOptions::new(),
    })
}

impl Connection {
    async fn open(
        target: &Arc<Target>,
        account: &Arc<Account>,
        address: &Address,
    ) -> Result<(Connection, Reports), Failure> {
        check(target)?;
        let guard = target.timed(Guard::open(target, account, address)).await?;
        let keys = &target.connector.keys;
        let (report, events) = mpsc::channel(64);
        let options = login(target)?
            .name(format!("{}{}", target.identity, guard.secret()))
            .ignore_discovered_servers()
            .max_reconnects(1)
            .connection_timeout(keys.timeout)
            .request_timeout(Some(keys.timeout))
            .subscription_capacity(SUBSCRIPTION_CAPACITY)
            .event_callback(move |event| {
                let report = report.clone();
                async move { report.send(event).await.unwrap_or_default() }
            });
        let (relay, (requests, barriers), (report, mut ended)) =
            (guard.address()?, mpsc::channel(1), oneshot::channel());
        let pings = guard.pings();
        let task = JoinSet::from_iter([guard.run(requests, report)]);
        let connect = async { options.connect(relay.to_string()).await.map_err(Failure::new) };
        let client = target.timed(connect).await.map_err(|failure| cause_of(failure, &mut ended))?;
        let mut jetstream = jetstream::new(client.clone());
        // The dispatcher times the publishes, and other requests are timed where they are made.
        jetstream.set_timeout(Duration::from_secs(24 * 3600));
        // Use a random origin, because separate brokers can have the same identity. JetStream needs a stable one,
        // because a stream also returns messages from earlier connections.
        let origin = match keys.jetstream {
            true => percent_encoding::utf8_percent_encode(&target.identity, percent_encoding::CONTROLS)
                .to_string(),
            false => format!("{:016x}", mast_base::entropy::entropy().map_err(Failure::new)?),
        };
        Ok((
            Connection {
                target: Arc::clone(target),
                client,
                jetstream,
                origin,
                pings,
                submitting: tokio::sync::Mutex::new(()),
                _guard: task,
            },
            Reports { events, barriers, ended },
        ))
    }

    /// Publishes a message from NATS to this broker. Returns false if it is skipped as an echo, reserved or without a
    /// route.
    fn forward(&self, session: &mut Session, message: &Message, qos: QoS) -> bool {
        let headers = message.headers.as_ref();
        let echo = headers
            .and_then(|headers| headers.get(ORIGIN))
            .is_some_and(|origin| origin.as_str() == self.origin);
        let publishes = self.target.connector.routes.local_filters().next().is_some()
            || self.target.connector.events != 0;
        if echo && publishes || subject::is_reserved(&message.subject, &self.target.cluster) {
            return false;
        }
        let Some(topic) = self.target.connector.routes.to_local(&subject::to_topic(&message.subject)) else {
            return false;
        };
        if let Some(size) = headers.and_then(|headers| headers.get(OVERSIZED)) {
            session.drop_inbound(
                qos,
                0,
                &format!("a message of {size} bytes exceeds this broker's size limits"),
            );
            return true;
        }
        let mut props = PropsBuf::new();
        for (name, values) in headers.into_iter().flat_map(HeaderMap::iter) {
            let name: &str = name.as_ref();
            for value in values.iter().map(|value| value.as_str()) {
                let (name, value) = match name.strip_prefix(PROPERTY_PREFIX) {
                    Some(name) => (
                        percent_decode_str(name).decode_utf8_lossy(),
                        percent_decode_str(value).decode_utf8_lossy(),
                    ),
                    None if name.starts_with("Nats-") || name.starts_with("Mast-") => continue,
                    None => (name.into(), value.into()),
                };
                if !name.contains(char::is_control) && !value.contains(char::is_control) {
                    props.push(&Property::UserProperty(&name, &value)).unwrap_or_default();
                }
            }
        }
        let props = props.as_props();
        session.publish(
            Publish {
                dup: false,
                qos,
                retain: false,
                topic: &topic,
                packet_id: 0,
                props,
                payload: &message.payload,
            },
            0,
        );
        true
    }

    fn filters(&self) -> Vec<String> {
        subject::filters(self.target.connector.routes.remote_filters().map(|(filter, _)| filter))
    }

    /// The next item of `messages`. While there is none, it lets the guard continue.
    async fn next<S: Stream + Unpin>(
        &self,
        link: Option<&Link>,
        messages: &mut S,
        barriers: &mut Barriers,
    ) -> Option<S::Item> {
        loop {
            let reached = async {
                if barriers.current.is_none() {
                    barriers.current = barriers.requests.recv().await;
                }
                let Some(barrier) = &barriers.current else { return std::future::pending().await };
                tokio::task::yield_now().await;
                while self.client.statistics().in_messages.load(Ordering::Relaxed) < barrier.messages {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                if let Some(link) = link {
                    link.wait(|session| session.can_publish().then_some(())).await;
                }
            };
            tokio::select! {
                biased;
                // Otherwise a task that has used up its turn would take a full queue for empty.
                item = tokio::task::unconstrained(messages.next()) => return item,
                () = reached => {}
            }
            if let Some(barrier) = barriers.current.take() {
                barrier.reached.send(()).unwrap_or_default();
            }
        }
    }

    /// Lets the guard continue for as long as nothing is subscribed.
    async fn idle(&self, link: Option<&Link>, barriers: &mut Barriers) -> Result<!, Failure> {
        let never = self.next(link, &mut futures_util::stream::pending::<!>(), barriers).await;
        never.ok_or_else(|| Failure::new(guard::LOST))
    }

    /// Forwards Core NATS subscriptions. NATS does not resend, so a message that cannot be stored is counted as
    /// dropped.
    async fn subscribe(
        &self,
        link: &Link,
        mut barriers: Barriers,
    ) -> Result<impl Future<Output = Result<!, Failure>>, Failure> {
        let mut subscriptions = Vec::new();
        for (index, filter) in self.filters().into_iter().enumerate() {
            subscriptions.push(
                self.client
                    .subscribe(filter)
                    .await
                    .map_err(Failure::new)?
                    .map(move |message| (index, message)),
            );
        }
        let (mut messages, filters) = (select_all(subscriptions).ready_chunks(256), self.filters());
        let stored = self.target.connector.routes.remote_filters().any(|(_, qos)| qos > QoS::AtMostOnce);
        let qos = if stored { QoS::AtLeastOnce } else { QoS::AtMostOnce };
        Ok(async move {
            let mut pacer = Pacer::default();
            while let Some(messages) = self.next(Some(link), &mut messages, &mut barriers).await {
                pacer.spend(messages.iter().map(|(_, message)| message.length).sum()).await;
                // Overlapping subscriptions each deliver a copy.
                let is_first = |(index, message): &&(usize, Message)| {
                    subject::first_match(&filters, &message.subject) == Some(*index)
                };
                let step = |session: &mut Session| {
                    while let Some(outcome) = session.take_outcome() {
                        if let Inbound::Failed(reason) = outcome {
                            session.drop_inbound(
                                QoS::AtMostOnce,
                                0,
                                &format!("this broker cannot store a message: {reason}"),
                            );
                        }
                    }
                    session.can_publish().then(|| {
                        for (_, message) in messages.iter().filter(is_first) {
                            self.forward(session, message, qos);
                        }
                    })
                };
                link.wait(step).await;
            }
            Err(Failure::new("the subscription ended"))
        })
    }

    async fn consumer(&self, stream: &str) -> Result<PullConsumer, Failure> {
        let keys = &self.target.connector.keys;
        let config = pull::Config {
            durable_name: Some(
                self.target.identity.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_"),
            ),
            filter_subjects: self.filters(),
            ack_policy: AckPolicy::Explicit,
            ack_wait: keys.timeout,
            max_ack_pending: keys.window.into(),
            ..pull::Config::default()
        };
        let create = async {
            match self.jetstream.create_consumer_on_stream(config.clone(), stream).await {
                // Without a number, the server applies its own limit.
                Err(error) if exceeds_max_ack_pending(&error.kind()) => {
                    self.jetstream
                        .create_consumer_on_stream(pull::Config { max_ack_pending: 0, ..config }, stream)
                        .await
                }
                created => created,
            }
        };
        self.target.timed(create.map_err(Failure::new)).await
    }

    /// Forwards a stream, and acknowledges each message once it is stored here.
    async fn consume(
        &self,
        link: &Link,
        consumer: PullConsumer,
        mut barriers: Barriers,
    ) -> Result<!, Failure> {
        let keys = &self.target.connector.keys;
        if consumer.cached_info().num_ack_pending > 0 {
            // Wait until the previous owner's unacknowledged messages are due for redelivery, or newer ones would
            // overtake them.
            let pause = keys.timeout + keys.timeout / 10;
            drop(tokio::time::timeout(pause, self.idle(Some(link), &mut barriers)).await);
        }
        let batch = match consumer.cached_info().config.max_batch {
            limit @ 1.. => usize::from(keys.window).min(limit as usize),
            _ => keys.window.into(),
        };
        let messages = consumer.stream().max_messages_per_batch(batch).heartbeat(Duration::from_secs(5));
        let mut batches = messages.messages().await.map_err(Failure::new)?.try_ready_chunks(keys.batch);
        while let Some(batch) = self
            .next(Some(link), &mut batches, &mut barriers)
            .await
            .transpose()
            .map_err(|error| Failure::new(error.1))?
        {
            let (messages, ackers): (Vec<Message>, Vec<Acker>) =
                batch.into_iter().map(jetstream::Message::split).unzip();
            let publish = |session: &mut Session| {
                session.can_publish().then(|| {
                    messages.iter().filter(|message| self.forward(session, message, QoS::AtLeastOnce)).count()
                })
            };
            for _ in 0..link.wait(publish).await {
                if let Inbound::Failed(reason) = link.wait(Session::take_outcome).await {
                    return Err(Failure::new(format!("this broker cannot store a message: {reason}")));
                }
            }
            for acker in ackers {
                acker.ack().await.map_err(Failure::new)?;
            }
        }
        Err(Failure::new("the consumer ended"))
    }
}

/// Returns an error when the connection is lost or the server reports one.
async fn watch(link: Option<&Link>, events: &mut mpsc::Receiver<Event>) -> Result<!, Failure> {
    loop {
        match events.recv().await {
            Some(Event::SlowConsumer(_)) => {
                let Some(link) = link else { continue };
                link.update(|session| {
                    session.drop_inbound(
                        QoS::AtMostOnce,
                        0,
                        "messages arrive from NATS faster than they are stored",
                    )
                });
            }
            Some(Event::ServerError(error)) => return Err(Failure::new(error)),
            Some(Event::Disconnected | Event::Closed) | None => {
                return Err(Failure::new(guard::LOST));
            }
            Some(Event::Connected | Event::LameDuckMode | Event::Draining | Event::ClientError(_)) => {}
        }
    }
}

/// Runs one connection.
pub(super) async fn run(
    link: &Link,
    target: &Arc<Target>,
    address: &Address,
    records: &mut Records,
) -> Result<!, Failure> {
    let (connection, Reports { mut events, barriers, mut ended }) =
        Connection::open(target, link.account(), address).await?;
    let mut barriers = Barriers { requests: barriers, current: None };
    link.update(Session::forget_outcomes);
    let both = async {
        let has_subscriptions = target.connector.keys.stream.is_none() && !connection.filters().is_empty();
        let inbound: std::pin::Pin<Box<dyn Future<Output = _> + Send>> = match &target.connector.keys.stream {
            Some(stream) => Box::pin(connection.consume(link, connection.consumer(stream).await?, barriers)),
            None if has_subscriptions => Box::pin(connection.subscribe(link, barriers).await?),
            None => Box::pin(connection.idle(Some(link), &mut barriers)),
        };
        let outbound = async {
            if has_subscriptions {
                target.timed(connection.barrier().await?).await?;
            }
            requests::run(&connection, link, target, records).await
        };
        tokio::select! {
            ended = outbound => ended,
            ended = inbound => ended,
        }
    };
    let Err(failure) = tokio::select! {
        biased;
        ended = watch(Some(link), &mut events) => ended,
        ended = both => ended,
    };
    let failure = cause_of(failure, &mut ended);
    link.update(|session| {
        session.dispatcher().connection_lost(link.now(), Reply::Failed(failure.to_string()))
    });
    Err(failure)
}

pub(super) async fn test(
    target: &Arc<Target>,
    account: &Arc<Account>,
    address: &Address,
    sample: Option<&Record>,
) -> Result<(), Failure> {
    let (connection, mut reports) = Connection::open(target, account, address).await?;
    if let Some(record) = sample.filter(|_| target.connector.keys.jetstream) {
        connection.check_stream_for(record).await?;
    }
    let Some(stream) = &target.connector.keys.stream else { return Ok(()) };
    let found = target.timed(connection.jetstream.get_stream(stream).map_err(Failure::new)).await;
    found.map(drop).map_err(|failure| cause_of(failure, &mut reports.ended))
}
