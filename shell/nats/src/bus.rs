//! Inter-node messages over core NATS, delivered at most once to one node or to all. When a receiving shard is overloaded,
//! only QoS 0 messages are dropped.
//!
//! A `ShardMessage` is either a `Broadcast`, which goes to every shard of the receiving node, or a `SequencedMessage`, a sequenced message for
//! one shard. A QoS 0 publish is a `Broadcast::Route`. Messages for the same node are combined into *packs*, many to one
//! NATS message. If either node has a slow link, they go through a [paced channel](super::bus_channels) instead.

mod identity;
mod paths;
mod queue;

use super::NatsClient;
use super::bus_channels::Channels;
use super::connection::Subscription;
use super::deletions::Deletions;
use super::link::channel::Packet;
use super::link::group_of;
use super::packs::{Pack, Packs, single, unpack};
use super::peers::Notice;
use super::shared::Shared;
use arc_swap::ArcSwap;
use async_nats::Message;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::OptionFuture;
use identity::{Identities, split_header};
use mast_base::fair::Flow;
use mast_base::sync::lock;
use mast_base::task;
use mast_core::cluster::wire::{self, decode, encode};
use mast_core::ids::{NodeId, SessionUid, TenantId};
use mast_core::peer::broadcast::Broadcast;
use mast_core::tenant::registry::Registry;
use mast_mailbox::{Mailbox, ShardMessage};
use mast_obs::memory::Pressure;
use paths::{Outgoing, Paths};
use queue::SendQueue;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The capacity of the outgoing queue, in messages.
const QUEUE_CAPACITY: usize = 65_536;
/// Above this queue length, the node stops reading from publishers.
const CONGESTION_THRESHOLD: usize = QUEUE_CAPACITY / 8;
/// The most bytes in transit to the core nodes. More would fill the servers' buffers and delay store requests.
const MAX_IN_TRANSIT_BYTES: usize = 1 << 20;
/// The approximate protocol overhead of one NATS message, in bytes.
const MESSAGE_OVERHEAD: usize = 64;
/// The most incoming messages that are collected before they are passed to the shards.
const RECEIVE_BATCH: usize = 256;
/// The interval at which unacknowledged interest is repeated.
const NOTICE_INTERVAL: Duration = Duration::from_millis(250);

/// Carries messages between this node's shards and other nodes.
pub struct Bus {
    node: NodeId,
    root: String,
    registry: Arc<ArcSwap<Registry>>,
    out: SendQueue<(Option<NodeId>, wire::NodeMessage)>,
    /// The core nodes do not respond. Messages are then dropped instead of pausing publishers.
    is_cut_off: AtomicBool,
    paths: Arc<Paths>,
    channels: Mutex<Channels>,
    /// Notified when the channels may have something to send.
    channels_changed: Notify,
    /// This node's link is paced, and messages are waiting for it.
    is_backlogged: AtomicBool,
    shards: Vec<Arc<Mailbox>>,
    pressure: Arc<Pressure>,
    /// Messages that could not be queued, decoded or routed to a shard.
    lost: AtomicU64,
    /// Incoming messages that were dropped because of overload.
    missed: Arc<AtomicU64>,
}

impl Bus {
    /// Connects this node's shards to other nodes. Blocks until the subscriptions have been sent to the servers.
    ///
    /// # Errors
    /// Subscribing failed.
    pub fn open(
        client: &NatsClient,
        node: NodeId,
        registry: Arc<ArcSwap<Registry>>,
        (shards, pressure): (Vec<Arc<Mailbox>>, Arc<Pressure>),
    ) -> Result<Arc<Bus>, String> {
        let joining = Bus::open_on_current_runtime(client.clone(), node, registry, (shards, pressure));
        let opened = super::wait(&client.runtime, joining);
        opened.map_err(|e| e.to_string())?
    }

    /// Like [`Bus::open`], without blocking. For the simulator.
    pub async fn open_on_current_runtime(
        client: NatsClient,
        node: NodeId,
        registry: Arc<ArcSwap<Registry>>,
        (shards, pressure): (Vec<Arc<Mailbox>>, Arc<Pressure>),
    ) -> Result<Arc<Bus>, String> {
        let connection = client.shared.api.connection();
        let root = client.root().to_owned();
        let run = crc32fast::hash(client.shared.life.as_bytes());
        let bus = Arc::new(Bus {
            node,
            root,
            registry,
            out: SendQueue::new(QUEUE_CAPACITY),
            is_cut_off: AtomicBool::new(false),
            paths: Arc::default(),
            channels: Mutex::new(Channels::new(node, run, connection.max_payload())),
            channels_changed: Notify::new(),
            is_backlogged: AtomicBool::new(false),
            shards,
            pressure,
            lost: AtomicU64::new(0),
            missed: client.missed(),
        });
        for subject in [bus.subject(None), bus.subject(Some(node))] {
            let subscribed = connection.subscribe(subject).await;
            let subscription =
                subscribed.map_err(|e| format!("cannot subscribe to inter-node messages: {e}"))?;
            task::spawn(receive_all(Arc::clone(&bus), Arc::clone(&client.shared), subscription));
        }
        let notices = connection.subscribe(notice_subject(&bus.root, node)).await;
        let notices = notices.map_err(|e| format!("cannot subscribe to inter-node messages: {e}"))?;
        // After the flush, any node that learns of this one can reach it.
        connection.flush().await.map_err(|e| format!("cannot subscribe to inter-node messages: {e}"))?;
        lock(&client.shared.peers).start(node);
        client.shared.notices_due.notify_one();
        task::spawn(exchange_interest(Arc::clone(&client.shared), notices));
        task::spawn(run_channels(Arc::clone(&bus), Arc::clone(&client.shared)));
        task::spawn(send_all(Arc::clone(&bus), client));
        Ok(bus)
    }

    fn subject(&self, to: Option<NodeId>) -> String {
        match to {
            Some(node) => node_subject(&self.root, node),
            None => format!("{}.cast", self.root),
        }
    }

    /// Sends to one node, or to all others. A QoS 0 message goes only to the nodes that want its topic.
    pub fn send(&self, to: Option<NodeId>, node_message: &wire::NodeMessage) {
        self.send_together(std::iter::once((to, node_message.clone())));
    }

    /// Like [`Bus::send`] for each message, with one lock and at most one wakeup.
    pub fn send_together(&self, messages: impl Iterator<Item = (Option<NodeId>, wire::NodeMessage)>) {
        let dropped = self.out.push(messages);
        if dropped > 0 {
            self.lost.fetch_add(dropped as u64, Ordering::Relaxed);
        }
    }

    /// Whether to stop reading from publishers, because they send faster than the link to the core nodes can carry.
    pub fn is_congested(&self) -> bool {
        self.out.waiting() > CONGESTION_THRESHOLD && !self.is_cut_off.load(Ordering::Relaxed)
    }

    /// Whether to stop reading from a publisher, because too much of it or its tenant waits for this node's slow link.
    pub fn holds_back(&self, tenant: TenantId, publisher: SessionUid) -> bool {
        self.is_backlogged.load(Ordering::Relaxed)
            && lock(&self.channels).holds_back(Flow { group: group_of(tenant), member: publisher.0 })
    }

    /// The size of the messages that wait for a slow link, this node's or another's.
    pub fn queued_bytes(&self) -> usize {
        lock(&self.channels).queued_bytes()
    }

    fn count_lost(&self) {
        self.lost.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of inter-node messages that were dropped for any reason.
    pub fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed) + self.paths.lost() + self.missed.load(Ordering::Relaxed)
    }
}

/// Packs and sends the outgoing queue. A pack takes the messages that are already queued, and waits for no others.
async fn send_all(bus: Arc<Bus>, client: NatsClient) {
    let shared = &client.shared;
    let mut in_transit_bytes = 0;
    let mut outgoing = VecDeque::new();
    loop {
        bus.out.fill(&mut outgoing).await;
        for Pack { to, bytes, messages } in bus.pack(shared, &mut outgoing) {
            in_transit_bytes += bytes.len() + MESSAGE_OVERHEAD;
            if in_transit_bytes > MAX_IN_TRANSIT_BYTES {
                // A round trip confirms that the earlier messages have reached the core nodes.
                let shortcuts =
                    OptionFuture::from(shared.options.leaf.as_ref().map(|leaf| leaf.flush_shortcuts()));
                let (has_crossed, _) = tokio::join!(client.has_crossed(), shortcuts);
                bus.is_cut_off.store(!has_crossed, Ordering::Relaxed);
                in_transit_bytes = 0;
            }
            let pack = Outgoing { body: bytes.into(), messages };
            match to {
                Some(node) => bus.paths.publish(shared, node, pack).await,
                None => bus.paths.send_by_home(shared, bus.subject(None), pack).await,
            }
        }
    }
}

/// Sends the packets of the paced channels.
async fn run_channels(bus: Arc<Bus>, shared: Arc<Shared>) {
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let is_in_use = !lock(&bus.channels).is_empty();
        tokio::select! {
            _ = ticks.tick(), if is_in_use => lock(&bus.channels).tick(Instant::now()),
            () = bus.channels_changed.notified() => {}
        }
        let packets = {
            let channels = &mut *lock(&bus.channels);
            let packets = channels.take_packets(Instant::now());
            bus.lost.fetch_add(channels.take_lost(), Ordering::Relaxed);
            bus.is_backlogged.store(shared.is_paced() && channels.queued_bytes() > 0, Ordering::Relaxed);
            packets
        };
        for (to, packet) in packets {
            // The receiver counts what it misses.
            bus.paths.publish(&shared, to, Outgoing { body: packet, messages: 0 }).await;
        }
    }
}

/// The tenant that a message names, and the position in the stream at which its sender resolved that name.
fn tenant_of(node_message: &wire::NodeMessage, position: Option<u64>) -> Option<(TenantId, u64)> {
    if let wire::NodeMessage::Broadcast(Broadcast::Claim { tenant, at, .. }) = node_message {
        return Some((*tenant, at.0));
    }
    identity::owner(node_message).zip(position)
}

fn node_subject(root: &str, node: NodeId) -> String {
    format!("{root}.node.{:016x}", node.0)
}

fn notice_subject(root: &str, node: NodeId) -> String {
    format!("{root}.interest.{:016x}", node.0)
}

/// Sends this edge's interest to its peers and applies theirs.
async fn exchange_interest(shared: Arc<Shared>, mut incoming: Subscription) {
    let mut repeat = tokio::time::interval(NOTICE_INTERVAL);
    repeat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let needs_channels =
            shared.api.link().is_some_and(|link| !link.stall().is_clear() || link.is_paced());
        lock(&shared.peers).set_paced(needs_channels);
        if let Some(leaf) = &shared.options.leaf {
            let home = shared.api.connection().home();
            let peers = &mut *lock(&shared.peers);
            home.into_iter().for_each(|home| peers.set_home(home));
            leaf.keep_shortcuts(peers.shortcuts());
        }
        let due = tokio::select! {
            _ = repeat.tick() => lock(&shared.peers).due(Instant::now()),
            () = shared.notices_due.notified() => lock(&shared.peers).due(Instant::now()),
            Some(message) = incoming.next() => {
                let Ok(notice) = serde_json::from_slice::<Notice>(&message.payload) else { continue };
                Vec::from_iter(lock(&shared.peers).receive(notice, Instant::now()))
            }
        };
        for (to, notice) in due {
            let body = serde_json::to_vec(&notice).unwrap_or_default();
            if let Err(error) =
                shared.api.connection().publish(notice_subject(&shared.options.root, to), body.into()).await
            {
                mast_base::debug!(%error, "failed to send this edge's interest; will retry");
            }
        }
    }
}

/// Passes a subscription's messages to the shards in batches.
async fn receive_all(bus: Arc<Bus>, shared: Arc<Shared>, mut subscription: Subscription) {
    let mut per_shard: Vec<Vec<ShardMessage>> = bus.shards.iter().map(|_| Vec::new()).collect();
    while let Some(message) = subscription.next().await {
        bus.receive_message(&shared, &message, &mut per_shard);
        for _ in 1..RECEIVE_BATCH {
            if per_shard.iter().any(|node_message| node_message.len() >= RECEIVE_BATCH) {
                break;
            }

            // Add the messages that have already arrived to the same batch.
            let Some(Some(message)) = futures_util::FutureExt::now_or_never(subscription.next()) else {
                break;
            };
            bus.receive_message(&shared, &message, &mut per_shard);
        }
        for (node_message, shard) in
            per_shard.iter_mut().zip(&bus.shards).filter(|(node_message, _)| !node_message.is_empty())
        {
            shard.push_all(node_message.drain(..));
        }
    }
}

impl Bus {
    /// Takes messages until their copies fill [`MAX_IN_TRANSIT_BYTES`], which bounds memory for large messages and many peers.
    fn pack(
        &self,
        shared: &Shared,
        outgoing: &mut VecDeque<(Option<NodeId>, wire::NodeMessage)>,
    ) -> Vec<Pack> {
        // The position is read first, so the registry is at least as new.
        let position = shared.announced();
        let identities = Identities::of(shared);
        let mut packs = Packs::new(position, shared.api.connection().max_payload());
        let mut nodes = Vec::new();
        let mut channels = lock(&self.channels);
        let paced = shared.is_paced();
        let registry = self.registry.load();
        let mut peers = lock(&shared.peers);
        let mut copied = 0;
        while let Some((to, node_message)) = outgoing.pop_front() {
            nodes.clear();
            nodes.extend(to);
            if let (None, wire::NodeMessage::Broadcast(Broadcast::Route(message))) = (to, &node_message) {
                peers.route(registry.name(message.tenant).unwrap_or_default(), message.topic(), &mut nodes);
                if nodes.is_empty() {
                    continue;
                }
            }
            let encoded = encode(self.node, &node_message, &registry);
            let Some(bytes) = encoded.and_then(|bytes| identities.add_header(&node_message, bytes)) else {
                self.count_lost();
                continue;
            };
            if nodes.is_empty() {
                packs.push_broadcast(&bytes);
            }
            let mut alone = None;
            for node in &nodes {
                if peers.needs_channel(*node) || channels.is_busy(*node) {
                    let pack = alone.get_or_insert_with(|| single(position, &bytes)).clone();
                    channels.push(*node, &node_message, pack, paced, Instant::now());
                    self.channels_changed.notify_one();
                } else {
                    packs.push(*node, &bytes);
                }
            }
            copied += bytes.len() * nodes.len().max(1);
            if copied >= MAX_IN_TRANSIT_BYTES {
                break;
            }
        }
        packs.finish()
    }

    /// Handles a NATS message: a pack, a packet of a channel, or the request with which an edge checks that its path is empty.
    fn receive_message(&self, shared: &Shared, message: &Message, per_shard: &mut [Vec<ShardMessage>]) {
        if let Some(reply) = message.reply.as_deref().map(str::to_owned) {
            let connection = shared.api.connection().clone();
            task::spawn(async move { drop(connection.publish(reply, Bytes::new()).await) });
            return;
        }
        let payload = &message.payload;
        let identities = Identities::of(shared);
        let mut receive = |pack: &[u8]| self.receive(&lock(&shared.deletions), &identities, pack, per_shard);
        let Some(packet) = Packet::parse(payload) else {
            if let Some(link) = shared.api.link() {
                link.stall().received(payload.len());
            }
            return receive(payload);
        };
        let packs = lock(&self.channels).receive(packet, Instant::now());
        self.channels_changed.notify_one();
        for pack in &packs {
            receive(pack);
        }
    }

    /// Decodes a pack into the shards' batches.
    fn receive(
        &self,
        deletions: &Deletions,
        identities: &Identities,
        payload: &[u8],
        per_shard: &mut [Vec<ShardMessage>],
    ) {
        let ((position, messages), registry) = (unpack(payload), self.registry.load());
        // The sender may not have learned yet that a tenant was deleted and its name reused.
        let outdated = |node_message: &wire::NodeMessage| {
            let (tenant, position) = tenant_of(node_message, position)?;
            Some(deletions.is_outdated(registry.name(tenant)?, position))
        };
        for message in messages {
            let (suffix, message) = split_header(message);
            let decoded = decode(message, &registry);
            match decoded.filter(|(_, node_message)| identities.matches(node_message, suffix)) {
                Some((from, node_message)) if outdated(&node_message) != Some(true) => {
                    self.dispatch(from, node_message, per_shard)
                }
                // Its tenant is unknown here or deleted, or it is from a later release.
                _ => self.count_lost(),
            }
        }
    }

    /// Adds a broadcast to every shard's batch, or a sequenced message to its target's.
    fn dispatch(&self, from: NodeId, node_message: wire::NodeMessage, per_shard: &mut [Vec<ShardMessage>]) {
        if from == self.node {
            return;
        }
        match node_message {
            wire::NodeMessage::Broadcast(broadcast_message) => {
                // Remote publishers cannot be paused from here, so QoS 0 messages are dropped under overload.
                let droppable = matches!(broadcast_message, Broadcast::Route(_));
                let lacks_memory = matches!(&broadcast_message, Broadcast::Route(message) if self.pressure.pauses_tenant(message.tenant));
                let is_overloaded = |shard: &Mailbox| shard.is_crowded() || lacks_memory;
                let mut missed = false;
                for (node_message, shard) in per_shard.iter_mut().zip(&self.shards) {
                    if droppable && is_overloaded(shard) {
                        missed = true;
                    } else {
                        node_message.push(ShardMessage::Broadcast(from, broadcast_message.clone()));
                    }
                }
                self.missed.fetch_add(u64::from(missed), Ordering::Relaxed);
            }
            wire::NodeMessage::Sequenced { from: shard, to, sequenced } => {
                match per_shard.get_mut(usize::from(to.0)) {
                    Some(node_message) => node_message.push(ShardMessage::Sequenced(from, shard, sequenced)),
                    None => self.count_lost(),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use mast_core::ids::{SessionUid, ShardIx, TenantId};
    use mast_core::message::{Message, MessageParts, QoS};
    use mast_core::peer::sequenced::SequencedMessage;
    use mast_core::store::position::Seq;

    fn bus() -> Bus {
        let registry = Registry::placed(&[("acme", true)]).unwrap_or_default();
        Bus {
            node: NodeId(1),
            root: String::new(),
            registry: Arc::new(ArcSwap::from_pointee(registry)),
            out: SendQueue::new(1),
            is_cut_off: AtomicBool::new(false),
            paths: Arc::default(),
            channels: Mutex::new(Channels::new(NodeId(1), 1, 1 << 20)),
            channels_changed: Notify::new(),
            is_backlogged: AtomicBool::new(false),
            shards: vec![Arc::default(), Arc::default()],
            pressure: Arc::default(),
            lost: AtomicU64::new(0),
            missed: Arc::default(),
        }
    }

    fn route() -> wire::NodeMessage {
        let message = Message::new(&MessageParts {
            tenant: TenantId(0),
            qos: QoS::AtMostOnce,
            retain: false,
            expires: None,
            publisher: SessionUid(4),
            topic: "t",
            props: &[],
            payload: b"x",
        });
        wire::NodeMessage::Broadcast(Broadcast::Route(message))
    }

    /// A QoS 0 message from an edge whose tenant has this token.
    fn sent_by(token: &str) -> Vec<u8> {
        let registry = bus().registry.load_full();
        let bytes = encode(NodeId(2), &route(), &registry).expect("the tenant is registered");
        Identities::with_token(token).add_header(&route(), bytes).expect("the tenant has a token")
    }

    fn is_delivered(payload: &[u8], token: &str) -> bool {
        let bus = bus();
        let mut per_shard = vec![Vec::new(), Vec::new()];
        let identities = Identities::with_token(token);
        bus.receive(&Deletions::default(), &identities, payload, &mut per_shard);
        assert_eq!(bus.lost(), u64::from(per_shard[0].is_empty()));
        !per_shard[0].is_empty()
    }

    #[test]
    fn a_message_reaches_no_earlier_or_later_tenant_of_the_same_name() {
        let tokens = ["acme", "acme=second", "acme=third"];
        for sender in tokens {
            let bare = sent_by(sender);
            for receiver in tokens {
                assert_eq!(is_delivered(&bare, receiver), sender == receiver);
                assert_eq!(is_delivered(&single(9, &bare), receiver), sender == receiver);
            }
        }
    }

    #[test]
    fn a_truncated_message_with_an_identity_header_counts_as_lost() {
        let bytes = sent_by("acme=second");
        assert!((0..bytes.len()).all(|end| !is_delivered(&bytes[..end], "acme=second")));
    }

    #[test]
    fn an_overloaded_shard_drops_and_counts_only_qos_0_messages() {
        let bus = bus();
        let registry = bus.registry.load_full();
        let shards = &bus.shards;
        let claim = Broadcast::Claim { tenant: TenantId(0), client: "c".into(), principal: None, at: Seq(1) };
        let sequenced =
            SequencedMessage { epoch: 1, number: 0, acknowledged: (0, 0), places: Vec::new(), msg: None };
        let mails = [
            route(),
            wire::NodeMessage::Broadcast(claim),
            wire::NodeMessage::Sequenced { from: ShardIx(0), to: ShardIx(0), sequenced },
        ];
        let receive_all = || {
            let mut per_shard = vec![Vec::new(), Vec::new()];
            for node_message in &mails {
                let bytes = encode(NodeId(2), node_message, &registry).expect("the tenant is registered");
                bus.receive(&Deletions::default(), &Identities::default(), &bytes, &mut per_shard);
            }
            (per_shard.iter().map(Vec::len).collect::<Vec<_>>(), bus.lost())
        };
        assert_eq!(receive_all(), (vec![3, 2], 0));
        while !shards[0].is_crowded() {
            shards[0].push(ShardMessage::ShedLoad { cut: false });
        }
        assert_eq!(receive_all(), (vec![2, 2], 1));
        bus.pressure.set(95, 80, 90, 99);
        assert_eq!(receive_all(), (vec![2, 1], 2));
    }
}
