//! Chooses the connection for messages to another edge: this edge's home, or a shortcut to that edge's.
//!
//! A message on a new path could overtake those on the old one. So a path changes only after a failure, or after a round trip has
//! shown that the old one is empty. That edge's messages are held meanwhile, and those for other edges go on.

use super::{MESSAGE_OVERHEAD, node_subject};
use crate::leaf::Leaf;
use crate::shared::Shared;
use async_nats::HeaderMap;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mast_base::sync::lock;
use mast_base::task;
use mast_core::ids::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard, Notify};
use tokio::time::{Instant, timeout};

/// Messages wait for a round trip, so it gets little time, and is not repeated soon.
const ROUND_TRIP_TIMEOUT: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// The time in which a shortcut may empty after a link has become slow.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(6);
/// Once this much is held for one edge, the sender waits for the change to end.
const MAX_HELD_BYTES: usize = 1 << 20;

/// A NATS message for an edge.
pub(super) struct Outgoing {
    pub body: Bytes,
    /// How many inter-node messages count as lost with it.
    pub messages: u64,
}

enum Path {
    Home { next_try: Instant },
    Shortcut { server: Arc<str> },
    Changing { held: Vec<Outgoing>, bytes: usize },
}

impl Path {
    fn home() -> Path {
        Path::Home { next_try: Instant::now() }
    }
}

/// Waits for the old path to empty, for a limited time, and returns the path to use.
type Change = BoxFuture<'static, Path>;

/// Another edge.
struct Destination {
    subject: String,
    path: Path,
}

impl Destination {
    fn is_changing(&self) -> bool {
        matches!(self.path, Path::Changing { .. })
    }

    fn has_room(&self) -> bool {
        !matches!(self.path, Path::Changing { bytes, .. } if bytes >= MAX_HELD_BYTES)
    }

    /// The change that the path needs, if any. `home` is the other edge's, unless both have the same.
    fn review(
        &mut self,
        shared: &Shared,
        leaf: &Leaf,
        home: Option<Arc<str>>,
        is_slow: bool,
    ) -> Option<Change> {
        match &self.path {
            // One of the edges has moved, which it does only after a failure.
            Path::Shortcut { server } if home.as_ref() != Some(server) => {
                self.path = Path::home();
                None
            }
            Path::Shortcut { server } if is_slow => Some(leave_shortcut(leaf, server)),
            Path::Home { next_try } if !is_slow => {
                let server = home?;
                let may_try = *next_try <= Instant::now() && leaf.has_shortcut(&server, &self.subject);
                may_try.then(|| leave_home(shared, self.subject.clone(), server))
            }
            Path::Home { .. } | Path::Shortcut { .. } | Path::Changing { .. } => None,
        }
    }
}

fn leave_shortcut(leaf: &Leaf, server: &str) -> Change {
    let flushed = leaf.flush_shortcut(server);
    Box::pin(async move {
        drop(timeout(DRAIN_TIMEOUT, flushed).await);
        Path::home()
    })
}

fn leave_home(shared: &Shared, subject: String, server: Arc<str>) -> Change {
    let connection = shared.api.connection().clone();
    Box::pin(async move {
        let round_trip = connection.request(subject, HeaderMap::new(), Bytes::new(), ROUND_TRIP_TIMEOUT);
        let is_empty = matches!(timeout(ROUND_TRIP_TIMEOUT, round_trip).await, Ok(Ok(_)));
        if is_empty {
            Path::Shortcut { server }
        } else {
            Path::Home { next_try: Instant::now() + RETRY_PAUSE }
        }
    })
}

/// The path to each edge.
#[derive(Default)]
pub(super) struct Paths {
    destinations: Mutex<BTreeMap<NodeId, Destination>>,
    change_ended: Notify,
    lost: AtomicU64,
}

impl Paths {
    /// The number of inter-node messages that the connection has refused.
    pub fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Sends to the edge `to`, after everything that was published to it earlier.
    pub async fn publish(self: &Arc<Self>, shared: &Arc<Shared>, to: NodeId, outgoing: Outgoing) {
        let subject = || node_subject(&shared.options.root, to);
        let Some(leaf) = &shared.options.leaf else {
            return self.send_by_home(shared, subject(), outgoing).await;
        };
        let mut destinations = self.lock_with_room(to).await;
        let (home, is_slow) = {
            let peers = lock(&shared.peers);
            if !destinations.contains_key(&to) {
                destinations.retain(|node, destination| peers.contains(*node) || destination.is_changing());
            }
            (peers.other_home(to).cloned(), peers.needs_channel(to))
        };
        let destination =
            destinations.entry(to).or_insert_with(|| Destination { subject: subject(), path: Path::home() });
        if let Some(change) = destination.review(shared, leaf, home, is_slow) {
            self.begin_change(shared, to, destination, change);
        }
        self.send(shared, destination, outgoing).await;
    }

    /// Publishes on this edge's own connection.
    pub async fn send_by_home(&self, shared: &Shared, subject: String, outgoing: Outgoing) {
        let Outgoing { body, messages } = outgoing;
        if let Err(error) = shared.api.connection().publish(subject, body).await {
            self.lost.fetch_add(messages, Ordering::Relaxed);
            mast_base::debug!(%error, "failed to send inter-node messages");
        }
    }

    async fn lock_with_room(&self, to: NodeId) -> MutexGuard<'_, BTreeMap<NodeId, Destination>> {
        loop {
            let change_ended = self.change_ended.notified();
            let destinations = self.destinations.lock().await;
            if destinations.get(&to).is_none_or(Destination::has_room) {
                return destinations;
            }
            drop(destinations);
            change_ended.await;
        }
    }

    /// Holds the edge's messages until `change` ends, and then sends them on the new path.
    fn begin_change(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        to: NodeId,
        destination: &mut Destination,
        change: Change,
    ) {
        destination.path = Path::Changing { held: Vec::new(), bytes: 0 };
        let (paths, shared) = (Arc::clone(self), Arc::clone(shared));
        task::spawn(async move {
            let path = change.await;
            let mut destinations = paths.destinations.lock().await;
            if let Some(destination) = destinations.get_mut(&to)
                && let Path::Changing { held, .. } = std::mem::replace(&mut destination.path, path)
            {
                for outgoing in held {
                    paths.send(&shared, destination, outgoing).await;
                }
            }
            paths.change_ended.notify_waiters();
        });
    }

    async fn send(&self, shared: &Shared, destination: &mut Destination, outgoing: Outgoing) {
        let Destination { subject, path } = destination;
        match path {
            Path::Changing { held, bytes } => {
                *bytes += outgoing.body.len() + MESSAGE_OVERHEAD;
                held.push(outgoing);
                return;
            }
            Path::Shortcut { server } => {
                if let Some(leaf) = &shared.options.leaf
                    && leaf.send_by_shortcut(server, subject, &outgoing.body, outgoing.messages)
                {
                    return;
                }
                *path = Path::home();
            }
            Path::Home { .. } => {}
        }
        self.send_by_home(shared, subject.clone(), outgoing).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Api;
    use crate::leaf::{LeafSettings, Mismatch, Purpose};
    use crate::timeout::AdaptiveTimeout;
    use crate::{NatsOptions, Subscription, Transport};
    use futures_util::FutureExt as _;
    use mast_core::tenant::registry::Registry;
    use mast_core::time::Wall;

    /// Records the size of each published body.
    #[derive(Debug, Default)]
    struct Sizes(std::sync::Mutex<Vec<usize>>);

    impl Transport for Sizes {
        fn new_inbox(&self) -> String {
            "_INBOX.1".to_owned()
        }

        fn max_payload(&self) -> usize {
            MAX_HELD_BYTES
        }

        fn publish(&self, _: String, _: Option<String>, _: HeaderMap, body: Bytes) -> BoxFuture<'_, ()> {
            lock(&self.0).push(body.len());
            async {}.boxed()
        }

        fn subscribe(&self, _: String) -> Subscription {
            Box::pin(futures_util::stream::pending::<async_nats::Message>())
        }
    }

    /// An edge whose home is `transport`, and which has no shortcuts.
    fn edge(transport: Arc<Sizes>) -> Arc<Shared> {
        let running = Leaf::start(LeafSettings {
            purpose: Purpose::ShortcutsOnly,
            node: "a".to_owned(),
            addresses: Vec::new(),
            login: (String::new(), String::new()),
            tls: None,
            max_payload: MAX_HELD_BYTES,
            explain: Arc::new(|_: &str, _: &Mismatch| String::new()),
        });
        let leaf = Some(Arc::clone(&running.unwrap().leaf));
        let options = NatsOptions { leaf, ..NatsOptions::new(&[], "a", Arc::new(|| Wall(1))) };
        let api = Api::in_memory(transport, "", AdaptiveTimeout::fixed(DRAIN_TIMEOUT));
        Arc::new(Shared::new(options, (api.clone(), api), Registry::default(), Vec::new(), 0))
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_of_path_holds_only_that_edges_messages_in_order_and_within_a_bound() {
        let (sent, paths) = (Arc::new(Sizes::default()), Arc::new(Paths::default()));
        let shared = edge(Arc::clone(&sent));
        let publish = |to: u64, size: usize| {
            paths.publish(&shared, NodeId(to), Outgoing { body: vec![0_u8; size].into(), messages: 1 })
        };
        publish(1, 1).await;
        let change = tokio::time::sleep(DRAIN_TIMEOUT).map(|()| Path::home()).boxed();
        let mut destinations = paths.destinations.lock().await;
        paths.begin_change(&shared, NodeId(1), destinations.get_mut(&NodeId(1)).unwrap(), change);
        drop(destinations);

        let started = Instant::now();
        for (to, size) in [(1, 2), (2, 3), (1, MAX_HELD_BYTES), (2, 4)] {
            publish(to, size).await;
        }
        assert_eq!(*lock(&sent.0), [1, 3, 4]);
        assert_eq!(started.elapsed(), Duration::ZERO);

        publish(1, 5).await;
        assert_eq!(*lock(&sent.0), [1, 3, 4, 2, MAX_HELD_BYTES, 5]);
    }
}
