//! The store's connection to NATS: a client of the NATS library, or an in-memory transport in the simulator.

use super::api::ApiError;
use async_nats::client::{PublishError, PublishErrorKind};
use async_nats::{Client, HeaderMap, Message, RequestErrorKind, StatusCode, SubscribeError, Subscriber};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt as _};
use std::fmt::Debug;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::mpsc::Receiver;

/// A connection without a socket, so that a simulation controls the timing of every message.
pub trait Transport: Debug + Send + Sync {
    /// A subject that nobody else uses.
    fn new_inbox(&self) -> String;

    /// The largest message, in bytes.
    fn max_payload(&self) -> usize;

    /// Completes once the transport has taken the message.
    fn publish(
        &self,
        subject: String,
        reply: Option<String>,
        headers: HeaderMap,
        body: Bytes,
    ) -> BoxFuture<'_, ()>;

    /// Dropping the receiver ends the subscription.
    fn subscribe(&self, subject: String) -> Receiver<Message>;

    /// The name of the edge's own core node, which should host its feeds. It can change, and is polled ten times a second.
    fn home(&self) -> Option<String> {
        None
    }

    /// A closed client. It only fills the public field [`super::api::Api::client`].
    fn closed_client(&self) -> Client;
}

#[derive(Clone, Copy)]
pub(super) enum Connection<'a> {
    Network(&'a Client),
    InMemory(&'a dyn Transport),
}

/// A message to publish.
pub(super) fn message(subject: String, reply: Option<String>, headers: HeaderMap, payload: Bytes) -> Message {
    let subject = subject.into();
    let reply = reply.map(Into::into);
    let headers = Some(headers).filter(|h| !h.is_empty());
    Message { subject, reply, payload, headers, status: None, description: None, length: 0 }
}

/// The messages of a subject. Dropping it unsubscribes.
pub(super) enum Subscription {
    Network(Subscriber),
    InMemory(Receiver<Message>),
}

impl Stream for Subscription {
    type Item = Message;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Message>> {
        match self.get_mut() {
            Subscription::Network(subscriber) => subscriber.poll_next_unpin(cx),
            Subscription::InMemory(receiver) => receiver.poll_recv(cx),
        }
    }
}

impl Connection<'_> {
    pub fn new_inbox(self) -> String {
        match self {
            Connection::Network(client) => client.new_inbox(),
            Connection::InMemory(transport) => transport.new_inbox(),
        }
    }

    /// A subject token that no other process uses.
    pub fn unique_id(self) -> String {
        self.new_inbox().rsplit('.').next().unwrap_or_default().to_owned()
    }

    pub fn max_payload(self) -> usize {
        match self {
            Connection::Network(client) => client.max_payload(),
            Connection::InMemory(transport) => transport.max_payload(),
        }
    }

    /// See [`Transport::home`].
    pub fn home(self) -> Option<String> {
        match self {
            Connection::Network(client) => {
                let server = client.server_info();
                // A server that mast runs always has a domain.
                let is_core = server.jetstream && (server.domain.is_some() || server.cluster.is_some());
                is_core.then_some(server.server_name)
            }
            Connection::InMemory(transport) => transport.home(),
        }
    }

    pub async fn subscribe(self, subject: String) -> Result<Subscription, SubscribeError> {
        match self {
            Connection::Network(client) => client.subscribe(subject).await.map(Subscription::Network),
            Connection::InMemory(transport) => Ok(Subscription::InMemory(transport.subscribe(subject))),
        }
    }

    /// Publishes a message without headers or a reply subject.
    pub async fn publish(self, subject: String, body: Bytes) -> Result<(), PublishError> {
        self.send(subject, None, HeaderMap::new(), body).await
    }

    pub async fn send(
        self,
        subject: String,
        reply: Option<String>,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<(), PublishError> {
        match (self, reply) {
            (Connection::Network(client), None) if headers.is_empty() => client.publish(subject, body).await,
            (Connection::Network(client), None) => client.publish_with_headers(subject, headers, body).await,
            (Connection::Network(client), Some(reply)) if headers.is_empty() => {
                client.publish_with_reply(subject, reply, body).await
            }
            (Connection::Network(client), Some(reply)) => {
                client.publish_with_reply_and_headers(subject, reply, headers, body).await
            }
            (Connection::InMemory(transport), _) if body.len() > transport.max_payload() => {
                Err(PublishErrorKind::MaxPayloadExceeded.into())
            }
            (Connection::InMemory(transport), reply) => {
                transport.publish(subject, reply, headers, body).await;
                Ok(())
            }
        }
    }

    /// Sends a request once and waits for its response.
    pub async fn request(
        self,
        subject: String,
        headers: HeaderMap,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Message, ApiError> {
        if let Connection::Network(client) = self {
            let request = async_nats::Request::new().headers(headers).payload(body).timeout(Some(timeout));
            return client.send_request(subject, request).await.map_err(|error| match error.kind() {
                RequestErrorKind::NoResponders => ApiError::Nobody,
                _ => ApiError::Silence,
            });
        }
        let inbox = self.new_inbox();
        let mut responses = self.subscribe(inbox.clone()).await.map_err(|_| ApiError::Silence)?;
        self.send(subject, Some(inbox), headers, body).await.map_err(|_| ApiError::Silence)?;
        match tokio::time::timeout(timeout, responses.next()).await {
            Ok(Some(response)) if response.status == Some(StatusCode::NO_RESPONDERS) => Err(ApiError::Nobody),
            Ok(Some(response)) => Ok(response),
            Ok(None) | Err(_) => Err(ApiError::Silence),
        }
    }

    /// Waits until everything sent so far has been written to the socket.
    pub async fn flush(self) -> Result<(), async_nats::client::FlushError> {
        match self {
            Connection::Network(client) => client.flush().await,
            Connection::InMemory(_) => Ok(()),
        }
    }
}
