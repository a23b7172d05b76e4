//! This edge's membership in its cluster: reports its status, and drains its clients to other edges. The shards decide
//! when each client is redirected and what happens to its will.

use super::shard_rpc::ShardRpc;
use mast_base::sync::lock;
use mast_base::task;
use mast_cluster::members::{Members, Part, Question, Recipients};
use mast_cluster::status::{NodeState, NodeView, health_of};
use mast_config::Config;
use mast_core::cluster::moving::MoveOrder;
use mast_mailbox::ShardMessage;
use mast_obs::Health;
use mast_obs::health::Component;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// How long other edges may take to report their status and address.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a drained edge is not ready, but still accepts clients. Load balancers must notice within this time.
const NOTICE: Duration = Duration::from_secs(5);
/// How often a drain refreshes the addresses to which it redirects clients.
const ADDRESS_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// How often shutdown checks whether all clients have left.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A drain in progress.
struct Drain {
    /// The end of the notice to load balancers.
    redirects_from: Instant,
    /// Starts the redirects, and refreshes their addresses.
    task: AbortHandle,
}

/// This node as an edge of a cluster.
pub struct Edge {
    pub members: Arc<Members>,
    health: Health,
    /// The health component that makes the edge unready during a drain.
    clients: Component,
    shard_rpc: ShardRpc,
    /// This edge's public address for clients.
    address: Option<String>,
    has_external_nats: bool,
    drain: Mutex<Option<Drain>>,
}

impl Edge {
    pub fn new(config: &Config, members: Arc<Members>, health: Health, shard_rpc: ShardRpc) -> Edge {
        let clients = health.register("clients");
        clients.ready();
        let address = config.cluster.public_address.clone();
        let has_external_nats = config.cluster.nats.is_some();
        Edge { members, health, clients, shard_rpc, address, has_external_nats, drain: Mutex::default() }
    }

    /// This edge's status.
    pub async fn view(&self) -> NodeView {
        let is_draining = lock(&self.drain).is_some();
        let health = health_of(Part::Edge, &self.health);
        let problems = health.problems();
        let state = match (is_draining, health.is_ready()) {
            (true, _) => NodeState::Draining,
            (false, true) => NodeState::Ready,
            (false, false) => NodeState::NotReady,
        };
        NodeView {
            clients: self.shard_rpc.connections().await.ok(),
            address: self.address.clone(),
            problems,
            ..NodeView::new(&self.members.me.name, Part::Edge, state)
        }
    }

    /// Whether this edge reaches a core node or the external NATS, even if that has no quorum.
    pub fn reaches_cluster(&self) -> bool {
        if self.has_external_nats {
            return self.members.is_connected();
        }
        self.members.heard().iter().any(|member| member.part == Part::Core)
    }

    /// The other edges that accept clients.
    pub async fn others(&self) -> impl Iterator<Item = NodeView> {
        let responses = self.members.ask(Recipients::Edges, &Question::Status, STATUS_TIMEOUT).await;
        let views =
            responses.replies.into_values().filter_map(|r| serde_json::from_value::<NodeView>(r.body).ok());
        views.filter(|view| view.state == NodeState::Ready)
    }

    /// The public addresses of the other edges that accept clients, for use as server references.
    async fn references(&self) -> Arc<[Box<str>]> {
        self.others().await.filter_map(|view| view.address).map(Into::into).collect()
    }

    fn send_move_order(&self, order: Option<&MoveOrder>) {
        self.shard_rpc.notify_all(|| ShardMessage::Move(order.cloned()));
    }

    /// Orders the shards to redirect their clients, and returns the number of clients.
    async fn redirect_clients(&self, rate: u32, at_most: Duration, references: &Arc<[Box<str>]>) -> u64 {
        // If a shard does not report its client count, assume the maximum, which gives the slowest drain.
        let clients = self.shard_rpc.connections().await.unwrap_or(u64::from(u32::MAX));
        let within = Duration::from_secs_f64(clients as f64 / f64::from(rate.max(1))).min(at_most);
        let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
        // The lock keeps this order from following that of a concurrent cancellation.
        let drain = lock(&self.drain);
        if drain.is_some() {
            self.send_move_order(Some(&MoveOrder { within_ms, references: Arc::clone(references) }));
        }
        clients
    }

    /// Turns unready, and gives load balancers time to notice. It then refuses new clients and redirects the connected ones to
    /// other edges: `rate` per second, or faster if that would take longer than `at_most`. It returns when that has begun.
    pub async fn drain(self: &Arc<Edge>, rate: u32, at_most: Duration) {
        self.drain_after(NOTICE, rate, at_most).await;
    }

    /// A drain that is repeated gives no second notice. The drain continues if this future is dropped.
    async fn drain_after(self: &Arc<Edge>, notice: Duration, rate: u32, at_most: Duration) {
        let (begun, beginning) = oneshot::channel();
        {
            let mut drain = lock(&self.drain);
            self.clients.not_ready(
                "draining; clients are redirected to other edges until a restart or `mast drain NODE --undo`",
            );
            let mut redirects_from = Instant::now() + notice;
            if let Some(former) = drain.take() {
                former.task.abort();
                redirects_from = redirects_from.min(former.redirects_from);
            }
            let edge = Arc::clone(self);
            let task = task::spawn(async move {
                tokio::time::sleep_until(redirects_from).await;
                edge.keep_redirecting(rate, at_most, begun).await;
            });
            *drain = Some(Drain { redirects_from, task: task.abort_handle() });
        }
        // An error means that the drain was cancelled or repeated.
        beginning.await.unwrap_or_default();
    }

    async fn keep_redirecting(&self, rate: u32, at_most: Duration, begun: oneshot::Sender<()>) {
        let mut references = self.references().await;
        let clients = self.redirect_clients(rate, at_most, &references).await;
        mast_base::info!(clients, rate, ?references, "redirecting clients to other edges");
        begun.send(()).unwrap_or_default();
        loop {
            tokio::time::sleep(ADDRESS_REFRESH_INTERVAL).await;
            let now = self.references().await;
            if now != references {
                references = now;
                self.redirect_clients(rate, at_most, &references).await;
            }
        }
    }

    /// Whether a drain is past its notice, so that clients are refused.
    pub(crate) fn is_draining(&self) -> bool {
        lock(&self.drain).as_ref().is_some_and(|drain| drain.redirects_from <= Instant::now())
    }

    /// Cancels a drain: connected clients stay, and new ones are accepted.
    pub fn undo_drain(&self) {
        let mut drain = lock(&self.drain);
        if let Some(drain) = drain.take() {
            drain.task.abort();
            mast_base::info!("drain cancelled; accepting clients again");
        }
        self.send_move_order(None);
        self.clients.ready();
    }

    /// Drains this edge before shutdown and waits until its clients have left. It waits for at most half of
    /// `node.drain_timeout`, to leave time for the final writes.
    pub async fn leave(self: &Arc<Edge>, config: &Config) {
        let time = config.node.drain_timeout;
        let gone = async {
            // Without clients, or without another edge for them, a notice would only delay the shutdown.
            let needs_notice =
                self.shard_rpc.connections().await != Ok(0) && self.others().await.next().is_some();
            let notice = if needs_notice { NOTICE.min(time / 10) } else { Duration::ZERO };
            self.drain_after(notice, config.cluster.drain_rate, time / 4).await;
            while self.shard_rpc.connections().await != Ok(0) {
                tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(time / 2, gone).await.is_err() {
            mast_base::warn!("timed out before all clients moved to other edges");
        }
    }
}
