//! A connection to NATS: a client of the NATS library, a leaf node, or an in-memory transport in the simulator.

use super::api::ApiError;
use async_nats::client::{PublishError, PublishErrorKind};
use async_nats::{Client, HeaderMap, Message, RequestErrorKind, ServerInfo, StatusCode, SubscribeError};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt as _};
use std::fmt::Debug;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// The most messages that one subscription buffers.
pub(crate) const SUBSCRIPTION_CAPACITY: usize = 1 << 17;

/// A connection that does not use the NATS library: a [leaf node](crate::leaf), or one whose timing a simulation controls.
pub trait Transport: Debug + Send + Sync {
    /// A subject that nobody else uses.
    fn new_inbox(&self) -> String;

    /// Like [`Transport::new_inbox`], for the response to one request.
    fn reply_inbox(&self) -> String {
        self.new_inbox()
    }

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

    fn subscribe(&self, subject: String) -> Subscription;

    /// Waits until everything sent so far has left this process.
    fn flush(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    fn is_connected(&self) -> bool {
        true
    }

    /// The name of the edge's own core node, which should host its feeds. It can change, and is polled ten times a second.
    fn home(&self) -> Option<String> {
        None
    }
}

/// Clones share the connection.
#[derive(Clone, Debug)]
pub enum Connection {
    Client(Client),
    Transport(Arc<dyn Transport>),
}

impl From<Client> for Connection {
    fn from(client: Client) -> Connection {
        Connection::Client(client)
    }
}

/// A message to publish.
pub(super) fn message(subject: String, reply: Option<String>, headers: HeaderMap, payload: Bytes) -> Message {
    let subject = subject.into();
    let reply = reply.map(Into::into);
    let headers = Some(headers).filter(|h| !h.is_empty());
    Message { subject, reply, payload, headers, status: None, description: None, length: 0 }
}

/// The messages of a subject. Dropping it unsubscribes.
pub type Subscription = Pin<Box<dyn Stream<Item = Message> + Send + Sync>>;

impl Connection {
    /// The description of a client's server. Empty for a transport.
    pub fn server_info(&self) -> ServerInfo {
        match self {
            Connection::Client(client) => client.server_info(),
            Connection::Transport(_) => ServerInfo::default(),
        }
    }

    pub fn is_connected(&self) -> bool {
        match self {
            Connection::Client(client) => {
                client.connection_state() == async_nats::connection::State::Connected
            }
            Connection::Transport(transport) => transport.is_connected(),
        }
    }

    pub fn new_inbox(&self) -> String {
        match self {
            Connection::Client(client) => client.new_inbox(),
            Connection::Transport(transport) => transport.new_inbox(),
        }
    }

    /// A subject token that no other process uses.
    pub fn unique_id(&self) -> String {
        self.new_inbox().rsplit('.').next().unwrap_or_default().to_owned()
    }

    pub fn max_payload(&self) -> usize {
        match self {
            Connection::Client(client) => client.max_payload(),
            Connection::Transport(transport) => transport.max_payload(),
        }
    }

    /// See [`Transport::home`].
    pub fn home(&self) -> Option<String> {
        match self {
            Connection::Client(client) => {
                let server = client.server_info();
                // A server that mast runs always has a domain.
                let is_core = server.jetstream && (server.domain.is_some() || server.cluster.is_some());
                is_core.then_some(server.server_name)
            }
            Connection::Transport(transport) => transport.home(),
        }
    }

    pub async fn subscribe(&self, subject: String) -> Result<Subscription, SubscribeError> {
        match self {
            Connection::Client(client) => Ok(Box::pin(client.subscribe(subject).await?)),
            Connection::Transport(transport) => Ok(transport.subscribe(subject)),
        }
    }

    /// Publishes a message without headers or a reply subject.
    pub async fn publish(&self, subject: String, body: Bytes) -> Result<(), PublishError> {
        self.send(subject, None, HeaderMap::new(), body).await
    }

    pub async fn send(
        &self,
        subject: String,
        reply: Option<String>,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<(), PublishError> {
        match (self, reply) {
            (Connection::Client(client), None) if headers.is_empty() => client.publish(subject, body).await,
            (Connection::Client(client), None) => client.publish_with_headers(subject, headers, body).await,
            (Connection::Client(client), Some(reply)) if headers.is_empty() => {
                client.publish_with_reply(subject, reply, body).await
            }
            (Connection::Client(client), Some(reply)) => {
                client.publish_with_reply_and_headers(subject, reply, headers, body).await
            }
            (Connection::Transport(transport), _) if body.len() > transport.max_payload() => {
                Err(PublishErrorKind::MaxPayloadExceeded.into())
            }
            (Connection::Transport(transport), reply) => {
                transport.publish(subject, reply, headers, body).await;
                Ok(())
            }
        }
    }

    /// Sends a request once and waits for its response.
    pub async fn request(
        &self,
        subject: String,
        headers: HeaderMap,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Message, ApiError> {
        let inbox = match self {
            Connection::Client(client) => {
                let request =
                    async_nats::Request::new().headers(headers).payload(body).timeout(Some(timeout));
                return client.send_request(subject, request).await.map_err(|error| match error.kind() {
                    RequestErrorKind::NoResponders => ApiError::Nobody,
                    _ => ApiError::Silence,
                });
            }
            Connection::Transport(transport) => transport.reply_inbox(),
        };
        let mut responses = self.subscribe(inbox.clone()).await.map_err(|_| ApiError::Silence)?;
        self.send(subject, Some(inbox), headers, body).await.map_err(|_| ApiError::Silence)?;
        match tokio::time::timeout(timeout, responses.next()).await {
            Ok(Some(response)) if response.status == Some(StatusCode::NO_RESPONDERS) => Err(ApiError::Nobody),
            Ok(Some(response)) => Ok(response),
            Ok(None) | Err(_) => Err(ApiError::Silence),
        }
    }

    /// Waits until everything sent so far has been written to the socket.
    pub async fn flush(&self) -> Result<(), async_nats::client::FlushError> {
        match self {
            Connection::Client(client) => client.flush().await,
            Connection::Transport(transport) => {
                transport.flush().await;
                Ok(())
            }
        }
    }
}
