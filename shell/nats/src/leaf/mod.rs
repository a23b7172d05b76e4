//! An edge as a NATS leaf node.
//!
//! It subscribes on one connection, to its *home*, and sends most traffic there. A *shortcut* is a connection to another edge's
//! home, over which messages reach that edge without crossing a route. A leaf node knows the cluster's subscriptions, so it
//! reports "no responders" itself, and sends nothing that nobody wants.

mod addresses;
pub mod compression;
mod dial;
mod driver;
mod peer;
pub mod protocol;
mod router;
mod subjects;
mod wire;

pub use dial::{Distrust, Mismatch, server_name};

use crate::connection::{SUBSCRIPTION_CAPACITY, Transport, message};
use addresses::Addresses;
use async_nats::{HeaderMap, Message, StatusCode};
use bytes::Bytes;
use dial::DialError;
use driver::Turn;
use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt as _, Stream};
use mast_base::entropy::entropy;
use mast_base::sync::lock;
use mast_base::task;
use peer::Peer;
use protocol::{Outgoing, encode_headers, is_word};
use router::Router;
use rustls::ClientConfig;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

/// After this long without a PONG, a shortcut no longer slows the senders.
const OVERDUE: Duration = Duration::from_secs(1);

/// What an edge connects to the core nodes for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// All its traffic, so it needs a home.
    Everything,
    /// The edge of a `core,edge` node is a client of its own server.
    ShortcutsOnly,
}

/// Returns the current TLS settings.
pub type CurrentTls = Arc<dyn Fn() -> Arc<ClientConfig> + Send + Sync>;
/// Tells the operator how to fix a mismatch with the server at an address.
pub type Explain = Arc<dyn Fn(&str, &Mismatch) -> String + Send + Sync>;

#[derive(Clone)]
pub struct LeafSettings {
    pub purpose: Purpose,
    /// This node's name, as a subject token.
    pub node: String,
    /// The core nodes' leaf ports, as `host:port`. Further ones are discovered.
    pub addresses: Vec<String>,
    /// User and password.
    pub login: (String, String),
    pub tls: Option<CurrentTls>,
    /// At most the servers' limit on a message, in bytes.
    pub max_payload: usize,
    pub explain: Explain,
}

pub struct Leaf {
    /// Unique to this instance.
    name: String,
    settings: LeafSettings,
    /// The start of this instance's inboxes.
    inbox_prefix: String,
    /// The start of the inboxes for single responses. They share one subscription at the servers.
    reply_prefix: String,
    inboxes: AtomicU64,
    missed: Arc<AtomicU64>,
    router: Arc<Mutex<Router>>,
    addresses: Mutex<Addresses>,
    /// The last failure of each address, while the edge has no home.
    failures: Mutex<BTreeMap<String, DialError>>,
    /// Signals a change of the connections, or of those that are wanted.
    changed: watch::Sender<()>,
    turns: watch::Sender<Vec<u64>>,
}

impl std::fmt::Debug for Leaf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Leaf").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Keeps a leaf node connected until it is dropped.
pub struct Running {
    pub leaf: Arc<Leaf>,
    task: JoinHandle<()>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Leaf {
    /// Connects on the current runtime.
    ///
    /// # Errors
    /// The random number generator has failed.
    pub fn start(settings: LeafSettings) -> std::io::Result<Running> {
        let random = entropy()?;
        let reply_prefix = format!("_INBOX.{random:016x}.");
        let missed = Arc::default();
        let mut router = Router::new(settings.purpose, Arc::clone(&missed), random);
        router.announce(&format!("{reply_prefix}*"));
        let leaf = Arc::new(Leaf {
            name: format!("edge-{}-{:08x}", settings.node, random >> 32),
            inbox_prefix: format!("_INBOX.{random:016x}"),
            reply_prefix,
            inboxes: AtomicU64::new(0),
            missed,
            router: Arc::new(Mutex::new(router)),
            addresses: Mutex::new(Addresses::new(&settings.addresses, random)),
            failures: Mutex::default(),
            changed: watch::Sender::new(()),
            turns: watch::Sender::default(),
            settings,
        });
        Ok(Running { task: task::spawn(Turn::take(Arc::clone(&leaf)).run()), leaf })
    }

    /// Reconnects on the current runtime, and stays there until that ends. Messages then wake no other thread.
    pub(crate) fn move_to_current_runtime(self: &Arc<Leaf>) {
        task::spawn(Turn::take(Arc::clone(self)).run());
    }

    pub const fn settings(&self) -> &LeafSettings {
        &self.settings
    }

    /// Why the core nodes refuse this edge, if they do.
    pub fn hint(&self) -> Option<String> {
        lock(&self.failures).iter().find_map(|(address, error)| match error {
            DialError::Refused(mismatch) => Some((self.settings.explain)(address, mismatch)),
            DialError::Io(_) => None,
        })
    }

    /// Waits until the edge has a home, if it needs one.
    pub async fn connected(&self) {
        let mut changes = self.changed.subscribe();
        while lock(&self.router).lacks_home() {
            drop(changes.changed().await);
        }
    }

    /// Makes `server` the home as soon as it is connected, or with `None` stops trying.
    pub fn set_next_home(&self, server: Option<String>) {
        lock(&self.router).set_next_home(server);
        self.changed.send_replace(());
    }

    fn route(&self, subject: String, reply: Option<String>, headers: HeaderMap, body: Bytes) {
        let block = encode_headers(&headers);
        let outgoing = Outgoing { subject: &subject, reply: reply.as_deref(), headers: &block, body: &body };
        // The server would close the connection.
        if !is_word(&subject)
            || !outgoing.reply.is_none_or(is_word)
            || outgoing.size() > self.settings.max_payload
        {
            return mast_base::debug!(bytes = outgoing.size(), "dropped a message that NATS cannot carry");
        }
        let router = lock(&self.router);
        let is_sent = router.home().is_some_and(|home| home.send(outgoing));
        if router.has_subscriber(&subject) {
            router.deliver(message(subject, reply, headers, body));
        } else if let Some(reply) = reply
            && !is_sent
        {
            let empty = message(reply, None, HeaderMap::new(), Bytes::new());
            router.deliver(Message { status: Some(StatusCode::NO_RESPONDERS), ..empty });
        }
    }
}

/// Dropping it unsubscribes.
struct Subscription {
    router: Arc<Mutex<Router>>,
    subject: String,
    is_announced: bool,
    messages: mpsc::Receiver<Message>,
}

impl Stream for Subscription {
    type Item = Message;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Message>> {
        self.get_mut().messages.poll_recv(cx)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.messages.close();
        let mut router = lock(&self.router);
        router.unsubscribe(&self.subject);
        if self.is_announced {
            router.withdraw(&self.subject);
        }
    }
}

impl Transport for Leaf {
    fn new_inbox(&self) -> String {
        format!("{}{:x}", self.inbox_prefix, self.inboxes.fetch_add(1, Ordering::Relaxed))
    }

    fn reply_inbox(&self) -> String {
        format!("{}{:x}", self.reply_prefix, self.inboxes.fetch_add(1, Ordering::Relaxed))
    }

    fn max_payload(&self) -> usize {
        self.settings.max_payload
    }

    fn publish(
        &self,
        subject: String,
        reply: Option<String>,
        headers: HeaderMap,
        body: Bytes,
    ) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let home = lock(&self.router).home().cloned();
            if let Some(home) = home {
                home.room().await;
            }
            self.route(subject, reply, headers, body);
            // A long burst must leave time for the socket.
            tokio::task::coop::consume_budget().await;
        })
    }

    fn subscribe(&self, subject: String) -> crate::Subscription {
        let (sender, messages) = mpsc::channel(SUBSCRIPTION_CAPACITY);
        let is_announced = is_word(&subject) && !subject.starts_with(&self.reply_prefix);
        let mut router = lock(&self.router);
        router.subscribe(&subject, sender);
        if is_announced {
            router.announce(&subject);
        }
        Box::pin(Subscription { router: Arc::clone(&self.router), subject, is_announced, messages })
    }

    fn flush(&self) -> BoxFuture<'_, ()> {
        let pong = lock(&self.router).home().map(|home| home.ping());
        futures_util::future::OptionFuture::from(pong).map(drop).boxed()
    }

    fn is_connected(&self) -> bool {
        lock(&self.router).home().is_some()
    }

    fn home(&self) -> Option<String> {
        lock(&self.router).home().map(|home| home.name.clone())
    }
}

impl Leaf {
    /// Counts the messages for which a subscriber had no room, and those that a shortcut may have lost.
    pub(crate) fn missed(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.missed)
    }

    /// Keeps shortcuts to these servers, and closes the others.
    pub(crate) fn keep_shortcuts(&self, servers: BTreeSet<String>) {
        let mut router = lock(&self.router);
        if router.shortcuts != servers {
            router.shortcuts = servers;
            self.changed.send_replace(());
        }
    }

    /// Whether a shortcut to `server` is open, and that server has a subscription for `subject`.
    pub(crate) fn has_shortcut(&self, server: &str, subject: &str) -> bool {
        lock(&self.router).shortcut(server).is_some_and(|peer| peer.wants(subject))
    }

    /// Sends a body that holds `messages` inter-node messages. Returns false if [`Leaf::has_shortcut`] would. It never waits, so
    /// that a frozen server delays no other: the messages count as lost if the send buffer is full.
    pub(crate) fn send_by_shortcut(&self, server: &str, subject: &str, body: &[u8], messages: u64) -> bool {
        let router = lock(&self.router);
        let Some(peer) = router.shortcut(server) else { return false };
        if peer.is_full() || body.len() > self.settings.max_payload {
            self.missed.fetch_add(messages, Ordering::Relaxed);
            return true;
        }
        let is_sent = peer.send(Outgoing { subject, reply: None, headers: &[], body });
        if is_sent {
            peer.count_sent(messages);
        }
        is_sent
    }

    /// Waits until the servers have all that was sent by shortcuts. It does not wait for a server that is overdue.
    pub(crate) async fn flush_shortcuts(&self) {
        let flush = |peer: &Arc<Peer>| {
            let pong = peer.ping();
            timeout_at(peer.waiting_since().unwrap_or_else(Instant::now) + OVERDUE, pong)
        };
        let pongs =
            Vec::from_iter(lock(&self.router).peers().filter(|peer| peer.has_unconfirmed()).map(flush));
        join_all(pongs).await;
    }

    /// Resolves once the server has all that was sent on the shortcut, or that is closed.
    pub(crate) fn flush_shortcut(&self, server: &str) -> BoxFuture<'static, ()> {
        let pong = lock(&self.router).shortcut(server).map(|peer| peer.ping());
        futures_util::future::OptionFuture::from(pong).map(drop).boxed()
    }
}
