//! NATS subjects and JetStream, in both directions.

mod subject;

use super::batches::Sink;
use super::record::{Outcome, PROPERTY_PREFIX, Record};
use super::{Failure, Link, Reach, Target, dial};
use crate::config::connector::Address;
use async_nats::jetstream::consumer::{AckPolicy, PullConsumer, pull};
use async_nats::jetstream::{self, message::Acker};
use async_nats::{Client, ConnectOptions, Event, HeaderMap, Message};
use futures_util::stream::select_all;
use futures_util::{StreamExt, TryStreamExt};
use mast_core::codec::{Property, PropsBuf, Publish};
use mast_core::connector::{Inbound, Session};
use mast_core::message::QoS;
use percent_encoding::percent_decode_str;
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use tokio::sync::mpsc;

/// The header that identifies the publishing connector, so that it does not import its own messages.
const ORIGIN: &str = "Mast-Origin";
/// A longer subject would exceed the server's default limit for a protocol line, which closes the connection.
const MAX_SUBJECT_BYTES: usize = 3900;
/// The number of messages that a Core NATS subscription may buffer.
const SUBSCRIPTION_CAPACITY: usize = 16_384;

struct Connection<'a> {
    target: &'a Target,
    client: Client,
    jetstream: jetstream::Context,
    origin: String,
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

impl<'a> Connection<'a> {
    async fn open(
        target: &'a Target,
        address: &Address,
    ) -> Result<(Connection<'a>, mpsc::Receiver<Event>), Failure> {
        check(target)?;
        let keys = &target.connector.keys;
        let (report, events) = mpsc::channel(64);
        let mut options = login(target)?
            .name(&target.identity)
            .ignore_discovered_servers()
            .max_reconnects(1)
            .connection_timeout(keys.timeout)
            .request_timeout(Some(keys.timeout))
            .subscription_capacity(SUBSCRIPTION_CAPACITY)
            .event_callback(move |event| {
                let report = report.clone();
                async move { report.send(event).await.unwrap_or_default() }
            });
        if address.tls {
            options = options
                .require_tls(true)
                .tls_client_config(dial::tls_config(keys, Some(dial::server_name(&address.host)?))?);
        }
        let connect = async {
            let servers = match &target.reach {
                Reach::Anywhere => vec![address.authority()],
                Reach::Only(_) => target
                    .reach
                    .resolve(&address.host, address.port)
                    .await?
                    .iter()
                    .map(ToString::to_string)
                    .collect(),
            };
            options.connect(servers).await.map_err(Failure::new)
        };
        let client = target.timed(connect).await?;
        let mut jetstream = jetstream::new(client.clone());
        jetstream.set_timeout(keys.timeout);
        // Use a random origin, because separate brokers can have the same identity. JetStream needs a stable one,
        // because a stream also returns messages from earlier connections.
        let origin = match keys.jetstream {
            true => percent_encoding::utf8_percent_encode(&target.identity, percent_encoding::CONTROLS)
                .to_string(),
            false => format!("{:016x}", crate::entropy::entropy().map_err(Failure::new)?),
        };
        Ok((Connection { target, client, jetstream, origin }, events))
    }

    /// Waits until the server has processed everything sent so far. Fails if the client has reconnected, since messages
    /// may have been lost.
    async fn round_trip(&self) -> Result<(), Failure> {
        // A request without responders would not do, because any subscriber of `>` counts as one.
        let inbox = self.client.new_inbox();
        let echo = async {
            let mut own = self.client.subscribe(inbox.clone()).await.map_err(Failure::new)?;
            self.client.publish(inbox, "".into()).await.map_err(Failure::new)?;
            Ok(own.next().await.is_some() && self.client.statistics().connects.load(Ordering::Relaxed) == 1)
        };
        if self.target.timed(echo).await? { Ok(()) } else { Err(Failure::new("the connection was lost")) }
    }

    /// The subject and headers of a record, or why it can never be sent.
    fn prepare(&self, record: &Record) -> Result<(String, HeaderMap), &'static str> {
        let subject = subject::of_topic(&record.topic);
        if subject::is_reserved(&subject, &self.target.cluster) {
            return Err("its subject is reserved");
        }
        let mut headers = HeaderMap::new();
        let mut size = record.body.len() + self.origin.len() + 128;
        for (name, value) in record.escaped_headers() {
            size += name.len() + value.len() + 4;
            headers.append(name, value);
        }
        headers.insert(ORIGIN, &*self.origin);
        if self.target.connector.keys.jetstream {
            // A record sent after a failed one gets a new id. Otherwise JetStream would deduplicate its retry, leaving
            // it out of order.
            let id = if record.retries == 0 {
                record.id.clone()
            } else {
                format!("{}.{}", record.id, record.retries)
            };
            headers.insert(async_nats::header::NATS_MESSAGE_ID, id);
        }
        let fits = size <= self.client.max_payload()
            && size - record.body.len() < 1 << 16
            && subject.len() <= MAX_SUBJECT_BYTES;
        if fits { Ok((subject, headers)) } else { Err("it exceeds the NATS server's size limits") }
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

    /// Forwards Core NATS subscriptions. NATS does not resend, so a message that cannot be stored is counted as
    /// dropped.
    async fn subscribe(
        &self,
        link: &Link,
    ) -> Result<impl Future<Output = Result<Infallible, Failure>>, Failure> {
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
        self.round_trip().await?;
        let (mut messages, filters) = (select_all(subscriptions).ready_chunks(256), self.filters());
        let stored = self.target.connector.routes.remote_filters().any(|(_, qos)| qos > QoS::AtMostOnce);
        let qos = if stored { QoS::AtLeastOnce } else { QoS::AtMostOnce };
        Ok(async move {
            while let Some(messages) = messages.next().await {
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
        self.jetstream.create_consumer_on_stream(config, stream).await.map_err(Failure::new)
    }

    /// Forwards a stream, and acknowledges each message once it is stored here.
    async fn consume(&self, link: &Link, consumer: PullConsumer) -> Result<Infallible, Failure> {
        let keys = &self.target.connector.keys;
        if consumer.cached_info().num_ack_pending > 0 {
            // Wait until the previous owner's unacknowledged messages are due for redelivery, or newer ones would
            // overtake them.
            tokio::time::sleep(keys.timeout + keys.timeout / 10).await;
        }
        let messages = consumer
            .stream()
            .max_messages_per_batch(keys.window.into())
            .heartbeat(std::time::Duration::from_secs(5));
        let mut batches = messages.messages().await.map_err(Failure::new)?.try_ready_chunks(keys.batch);
        while let Some(batch) = batches.try_next().await.map_err(|error| Failure::new(error.1))? {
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

impl Sink for &Connection<'_> {
    async fn send(&mut self, batch: &mut [Record]) -> Result<(), Failure> {
        let mut sent = Vec::new();
        let publish = async {
            for record in batch.iter_mut().filter(|record| record.is_pending()) {
                let (subject, headers) = match self.prepare(record) {
                    Ok(prepared) => prepared,
                    Err(why) => {
                        record.outcome = Outcome::Rejected(why.into());
                        continue;
                    }
                };
                let ack = if self.target.connector.keys.jetstream {
                    Some(
                        self.jetstream
                            .publish_with_headers(subject, headers, record.body.clone())
                            .await
                            .map_err(Failure::new)?,
                    )
                } else {
                    self.client
                        .publish_with_headers(subject, headers, record.body.clone())
                        .await
                        .map_err(Failure::new)?;
                    None
                };
                sent.push((record, ack));
            }
            Ok(())
        };
        self.target.timed(publish).await?;
        if !self.target.connector.keys.jetstream {
            self.round_trip().await?;
            // The server reports a refused publish as an event. Give that event time to fail this attempt.
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        let mut sent = sent.into_iter();
        while let Some((record, ack)) = sent.next() {
            record.outcome = match ack {
                Some(ack) => match ack.await {
                    Ok(_) => Outcome::Delivered,
                    Err(error) if is_too_large(&error) => Outcome::Rejected(error.to_string()),
                    Err(error) => {
                        sent.for_each(|(later, _)| later.retries += 1);
                        return Err(Failure::new(format!(
                            "subject {}: {error}",
                            subject::of_topic(&record.topic)
                        )));
                    }
                },
                None => Outcome::Delivered,
            };
        }
        Ok(())
    }
}

fn is_too_large(error: &jetstream::context::PublishError) -> bool {
    use jetstream::ErrorCode;
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<jetstream::Error>());
    cause.is_some_and(|cause| {
        [ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM, ErrorCode::STREAM_HEADER_EXCEEDS_MAXIMUM]
            .contains(&cause.error_code())
    })
}

/// Returns an error when the connection is lost or the server reports one.
async fn watch(link: &Link, mut events: mpsc::Receiver<Event>) -> Result<Infallible, Failure> {
    loop {
        match events.recv().await {
            Some(Event::SlowConsumer(_)) => {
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
                return Err(Failure::new("the connection was lost"));
            }
            Some(Event::Connected | Event::LameDuckMode | Event::Draining | Event::ClientError(_)) => {}
        }
    }
}

/// Runs one connection.
pub(super) async fn run(
    link: &Link,
    target: &Target,
    address: &Address,
    batch: &mut Vec<Record>,
) -> Result<Infallible, Failure> {
    let (connection, events) = Connection::open(target, address).await?;
    link.update(Session::forget_outcomes);
    let both = async {
        let outbound = (&connection).run(link, target, batch);
        let inbound: std::pin::Pin<Box<dyn Future<Output = _> + Send>> = match &target.connector.keys.stream {
            Some(stream) => Box::pin(connection.consume(link, connection.consumer(stream).await?)),
            None if connection.filters().is_empty() => Box::pin(std::future::pending()),
            None => Box::pin(connection.subscribe(link).await?),
        };
        tokio::select! {
            ended = outbound => ended,
            ended = inbound => ended,
        }
    };
    tokio::select! {
        biased;
        ended = watch(link, events) => ended,
        ended = both => ended,
    }
}

pub(super) async fn test(target: &Target, address: &Address) -> Result<(), Failure> {
    let (connection, _) = Connection::open(target, address).await?;
    match &target.connector.keys.stream {
        Some(stream) => connection.jetstream.get_stream(stream).await.map(drop).map_err(Failure::new),
        None => Ok(()),
    }
}
