//! Messages that an edge waits for, straight from NATS or through its relay, and the timeouts of that wait.

use super::api::{Api, ApiError};
use super::connection::Subscription;
use super::link::current_group;
use super::link::operation::Source;
use super::link::session::Tapped;
use super::link::subscriptions::Subscriptions;
use super::replies::Responses;
use async_nats::{HeaderMap, Message};
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _};
use mast_base::fair::Flow;
use mast_base::sync::lock;
use std::sync::Mutex;
use std::time::Duration;

/// How often a timeout starts again because the link was clogged.
const MAX_EXTENSIONS: usize = 8;

/// The messages of a subject, or the responses to a request.
pub(super) enum Incoming {
    Subscription(Subscription),
    Responses(Responses),
    /// On a paced link, the relay applies the timeout, because only it can tell a silent server from a busy link.
    Relayed(Tapped),
}

impl Incoming {
    pub const fn is_relayed(&self) -> bool {
        matches!(self, Incoming::Relayed(_))
    }

    async fn next(&mut self) -> Option<Message> {
        match self {
            Incoming::Subscription(messages) => messages.next().await,
            Incoming::Responses(messages) => messages.next().await,
            Incoming::Relayed(messages) => messages.next().await,
        }
    }

    /// The next message, or `None` after the request timeout.
    pub async fn next_in_time(&mut self, api: &Api) -> Option<Message> {
        self.next_within(api, Duration::ZERO).await
    }

    /// Like [`Self::next_in_time`], but waits `at_least` this long.
    pub async fn next_within(&mut self, api: &Api, at_least: Duration) -> Option<Message> {
        if self.is_relayed() && api.relays_reads() {
            self.next().await
        } else {
            api.within(at_least, self.next()).await?
        }
    }

    /// The next message or the end, if it has arrived.
    pub fn next_now(&mut self) -> Option<Option<Message>> {
        self.next().now_or_never()
    }
}

impl Api {
    /// Waits for a response, for the request timeout and `at_least` this long. The time that the request or its response
    /// spends queued on the link does not count, so that nothing is resent while it is still on its way.
    pub(super) async fn within<T>(&self, at_least: Duration, response: impl Future<Output = T>) -> Option<T> {
        let mut response = std::pin::pin!(response);
        for _ in 0..MAX_EXTENSIONS {
            tokio::select! {
                biased;
                response = &mut response => return Some(response),
                () = self.timeout().expiry(at_least) => {}
            }
            let link = self.link()?;
            tokio::select! {
                biased;
                response = &mut response => return Some(response),
                clogged = link.was_clogged() => if !clogged { break },
            }
        }
        None
    }

    pub(super) fn relays_reads(&self) -> bool {
        self.link().is_some_and(|link| link.relays_reads())
    }

    pub(super) async fn tap(
        &self,
        subject: String,
        source: Source,
        timeout: Duration,
    ) -> Result<Incoming, ApiError> {
        let session = self.link().ok_or(ApiError::Silence)?.session().await?;
        let tapped = session.tap(current_group(self.stream()), timeout, subject, source);
        tapped.map(Incoming::Relayed).map_err(|_| ApiError::Silence)
    }

    /// Subscribes to a subject that may carry bulk data. `timeout` is the longest expected gap between its messages.
    pub(super) async fn subscribe(&self, subject: String, timeout: Duration) -> Result<Incoming, ApiError> {
        if self.relays_reads() {
            return self.tap(subject, Source::Subscription, timeout).await;
        }
        self.connection().subscribe(subject).await.map(Incoming::Subscription).map_err(|_| ApiError::Silence)
    }

    /// Like [`Api::subscribe`], through a relay that omits the logged messages that are not `wanted`.
    pub(super) async fn subscribe_matching(
        &self,
        subject: String,
        timeout: Duration,
        wanted: &Mutex<Subscriptions>,
    ) -> Result<Incoming, ApiError> {
        let session = self.link().ok_or(ApiError::Silence)?.session().await?;
        let tapped = lock(wanted).tap(&session, current_group(self.stream()), timeout, subject);
        tapped.map(Incoming::Relayed).map_err(|_| ApiError::Silence)
    }

    /// Sends a request whose responses may be large.
    pub(super) async fn read(&self, subject: String, body: Bytes) -> Result<Incoming, ApiError> {
        if self.relays_reads() {
            return self.tap(subject, Source::Request(body), self.timeout().current()).await;
        }
        self.ask_directly(subject, body).await.map(Incoming::Responses)
    }

    pub(super) async fn ask_directly(&self, subject: String, body: Bytes) -> Result<Responses, ApiError> {
        let responses = self.responses().await?;
        let sent = self.connection().send(subject, Some(responses.subject()), HeaderMap::new(), body).await;
        sent.map(|()| responses).map_err(|_| ApiError::Silence)
    }

    /// Whether a batch with these payloads has to be sent with [`Api::relay`].
    pub(super) fn relays<'a>(&self, payloads: impl Iterator<Item = &'a Bytes>) -> bool {
        let add = |(total, largest): (usize, usize), payload: &Bytes| {
            (total + payload.len() + super::lane::MESSAGE_OVERHEAD, largest.max(payload.len()))
        };
        let (total, largest) = payloads.fold((0, 0), add);
        self.link().is_some_and(|link| link.relays_batch(total, largest))
    }

    /// Has the relay publish a batch. Completes when all of it is on the link. After an error it may still be published.
    pub(super) async fn relay(&self, batch: Vec<Message>) -> Result<(), ApiError> {
        let session = self.link().ok_or(ApiError::Silence)?.session().await?;
        let member = batch.last().map_or(0, |last| crc32fast::hash(last.subject.as_bytes())).into();
        let flow = Flow { group: current_group(self.stream()), member };
        session.publish(flow, batch).await.map_err(|_| ApiError::Silence)
    }
}
