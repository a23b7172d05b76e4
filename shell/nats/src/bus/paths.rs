//! Chooses the connection for messages to another edge: this edge's home, or a shortcut to that edge's.
//!
//! A message on a new path could overtake those on the old one. So a path changes only after a failure, or after a round trip has
//! shown that the old one is empty.

use crate::shared::Shared;
use async_nats::HeaderMap;
use async_nats::client::PublishError;
use bytes::Bytes;
use mast_base::sync::lock;
use mast_core::ids::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Messages to all edges wait for a round trip, so it gets little time, and is not repeated soon.
const ROUND_TRIP_TIMEOUT: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// The time in which a shortcut may empty after a link has become slow.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(6);

#[derive(Debug)]
enum Path {
    Home { next_try: Instant },
    Shortcut { server: Arc<str> },
}

/// The path to each edge.
#[derive(Debug, Default)]
pub(super) struct Paths(tokio::sync::Mutex<BTreeMap<NodeId, Path>>);

impl Paths {
    /// Publishes to `subject`, which is that of the edge `to`. If a shortcut loses it, `messages` are counted as lost.
    pub async fn publish(
        &self,
        shared: &Shared,
        to: NodeId,
        subject: String,
        body: Bytes,
        messages: u64,
    ) -> Result<(), PublishError> {
        let Some(leaf) = &shared.options.leaf else {
            return shared.api.connection().publish(subject, body).await;
        };
        let mut paths = self.0.lock().await;
        let (home, is_slow) = {
            let peers = lock(&shared.peers);
            if !paths.contains_key(&to) {
                paths.retain(|node, _| peers.contains(*node));
            }
            (peers.other_home(to).cloned(), peers.needs_channel(to))
        };
        let path = paths.entry(to).or_insert_with(|| Path::Home { next_try: Instant::now() });
        if let Path::Shortcut { server } = path {
            // Otherwise one of the edges has moved, which it does only after a failure.
            if home.as_ref() == Some(server) {
                if is_slow {
                    drop(timeout(DRAIN_TIMEOUT, leaf.flush_shortcut(server)).await);
                } else if leaf.send_by_shortcut(server, &subject, &body, messages) {
                    return Ok(());
                }
            }
            *path = Path::Home { next_try: Instant::now() };
        }
        if let (Path::Home { next_try }, Some(server)) = (&mut *path, home)
            && !is_slow
            && *next_try <= Instant::now()
            && leaf.has_shortcut(&server, &subject)
        {
            *next_try = Instant::now() + RETRY_PAUSE;
            let round_trip = shared.api.connection().request(
                subject.clone(),
                HeaderMap::new(),
                Bytes::new(),
                ROUND_TRIP_TIMEOUT,
            );
            let is_empty = matches!(timeout(ROUND_TRIP_TIMEOUT, round_trip).await, Ok(Ok(_)));
            if is_empty && leaf.send_by_shortcut(&server, &subject, &body, messages) {
                *path = Path::Shortcut { server };
                return Ok(());
            }
        }
        shared.api.connection().publish(subject, body).await
    }
}
