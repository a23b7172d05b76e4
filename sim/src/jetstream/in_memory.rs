//! Runs the server on a tokio clock, and connects stores to it without sockets.

use super::link::LinkId;
use super::message::Message;
use super::server::{ClientId, Inbox, Server};
use async_nats::{HeaderMap, StatusCode};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mast_nats::Transport;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

/// The messages that a subscription buffers, as in the store's real client. Further ones are dropped.
const SUBSCRIPTION_CAPACITY: usize = 1 << 17;

/// A running [`Server`]. Clones share it.
#[derive(Clone)]
pub struct Model {
    server: Arc<Mutex<Server>>,
    changed: Arc<Notify>,
    started: Instant,
}

impl Model {
    /// Runs a new server on the current runtime, until that ends.
    #[must_use]
    pub fn spawn(seed: u64) -> Model {
        let model = Model {
            server: Arc::new(Mutex::new(Server::new(seed))),
            changed: Arc::default(),
            started: Instant::now(),
        };
        tokio::spawn(model.clone().run());
        model
    }

    async fn run(self) {
        loop {
            let next = self.read().advance(self.now());
            match next {
                Some(at) => {
                    let due = self.started + Duration::from_micros(at);
                    drop(tokio::time::timeout_at(due, self.changed.notified()).await);
                }
                None => self.changed.notified().await,
            }
        }
    }

    /// The server's time, in µs.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    /// Locks the server to look at it.
    pub fn read(&self) -> MutexGuard<'_, Server> {
        self.server.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the server to change it.
    pub fn edit(&self) -> MutexGuard<'_, Server> {
        self.changed.notify_one();
        self.read()
    }

    /// Opens a connection over a link.
    #[must_use]
    pub fn connect(&self, link: LinkId) -> Arc<dyn Transport> {
        let client = self.read().connect(link);
        Arc::new(Connection { model: self.clone(), client })
    }
}

struct Connection {
    model: Model,
    client: ClientId,
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.client.fmt(f)
    }
}

impl Transport for Connection {
    fn new_inbox(&self) -> String {
        format!("_INBOX.{}", self.model.read().unique_id())
    }

    fn max_payload(&self) -> usize {
        self.model.read().max_payload()
    }

    fn publish(
        &self,
        subject: String,
        reply: Option<String>,
        headers: HeaderMap,
        body: Bytes,
    ) -> BoxFuture<'_, ()> {
        // The tasks of a killed process stop here for good.
        if self.model.read().is_closed(self.client) {
            return Box::pin(std::future::pending());
        }
        let headers =
            headers.iter().map(|(name, values)| (name.to_string(), values[0].to_string())).collect();
        let message = Message { subject, reply: reply.unwrap_or_default(), status: None, headers, body };
        self.model.edit().publish(self.client, message, self.model.now());
        Box::pin(std::future::ready(()))
    }

    fn subscribe(&self, subject: String) -> mast_nats::Subscription {
        let (sender, mut receiver) = mpsc::channel(SUBSCRIPTION_CAPACITY);
        self.model.edit().subscribe(self.client, subject, Arc::new(sender));
        Box::pin(futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx)))
    }

    fn home(&self) -> Option<String> {
        self.model.read().home_of(self.client).map(str::to_owned)
    }
}

impl Inbox for mpsc::Sender<async_nats::Message> {
    fn deliver(&self, message: Message) {
        let (length, mut headers) = (message.size() as usize, HeaderMap::new());
        message.headers.into_iter().for_each(|(name, value)| headers.insert(name, value));
        drop(self.try_send(async_nats::Message {
            subject: message.subject.into(),
            reply: Some(message.reply).filter(|reply| !reply.is_empty()).map(Into::into),
            payload: message.body,
            headers: Some(headers).filter(|headers| !headers.is_empty()),
            status: message.status.and_then(|code| StatusCode::from_u16(code).ok()),
            description: None,
            length,
        }));
    }

    fn is_open(&self) -> bool {
        !self.is_closed()
    }
}
