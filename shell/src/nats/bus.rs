//! Mail between nodes over core NATS: at most once, to one node or to all. A shard that is behind misses messages of QoS 0,
//! and nothing else.

use super::NatsClient;
use super::connection::Subscription;
use super::deletions::Deletions;
use super::packs::{Pack, Packs, unpack};
use super::peers::Notice;
use super::shared::{Shared, lock};
use crate::driver::mailbox::{Mail, Mailbox};
use crate::obs::memory::Pressure;
use arc_swap::ArcSwap;
use futures_util::StreamExt as _;
use mast_core::cluster::cast::Cast;
use mast_core::cluster::wire::{self, decode, encode};
use mast_core::ids::NodeId;
use mast_core::ids::TenantId;
use mast_core::shard::peer::PeerMsg;
use mast_core::tenant::registry::Registry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::Instant;

/// Pieces of mail that may wait for the connection.
const WAITING: usize = 65_536;
/// ... above which publishers are read no further.
const CROWD: usize = WAITING / 8;
/// Bytes that are on their way to the cores, at most. More would wait in buffers of servers, and requests to the store behind it.
const ON_THE_WAY: usize = 1 << 20;
/// What a piece takes on its way beside its text, about.
const PIECE_OVERHEAD: usize = 64;
/// Pieces that are taken in before the shards are told.
const TAKEN: usize = 256;
/// Outgoing messages that are routed and packed together.
const ROUTED: usize = 1024;
/// The interval at which unacknowledged interest is repeated.
const NOTICE_INTERVAL: Duration = Duration::from_millis(250);

/// The way from this node's shards to other nodes.
pub struct Bus {
    node: NodeId,
    root: String,
    registry: Arc<ArcSwap<Registry>>,
    out: Sender<(Option<NodeId>, wire::Mail)>,
    /// The cores do not answer: mail is lost, and holds nobody up.
    is_cut_off: AtomicBool,
    shards: Vec<Arc<Mailbox>>,
    pressure: Arc<Pressure>,
    /// Mail that was not sent, or that nobody here could take.
    lost: AtomicU64,
    /// ... and that came faster than it was taken in.
    missed: Arc<AtomicU64>,
}

impl Bus {
    /// Connects the shards of this node with those of others. Blocks until the servers took the subscriptions.
    ///
    /// # Errors
    /// They do not take them.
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
    #[doc(hidden)]
    pub async fn open_on_current_runtime(
        client: NatsClient,
        node: NodeId,
        registry: Arc<ArcSwap<Registry>>,
        (shards, pressure): (Vec<Arc<Mailbox>>, Arc<Pressure>),
    ) -> Result<Arc<Bus>, String> {
        let (out, waiting) = channel(WAITING);
        let (connection, root) = (client.shared.api.connection(), client.root().to_owned());
        let bus = Arc::new(Bus {
            node,
            root,
            registry,
            out,
            is_cut_off: AtomicBool::new(false),
            shards,
            pressure,
            lost: AtomicU64::new(0),
            missed: client.missed(),
        });
        for subject in [bus.subject(None), bus.subject(Some(node))] {
            let subscribed = connection.subscribe(subject).await;
            let subscription =
                subscribed.map_err(|e| format!("cannot subscribe to inter-node messages: {e}"))?;
            tokio::spawn(hear(Arc::clone(&bus), Arc::clone(&client.shared), subscription));
        }
        let notices = connection.subscribe(notice_subject(&bus.root, node)).await;
        let notices = notices.map_err(|e| format!("cannot subscribe to inter-node messages: {e}"))?;
        // Whoever is told of this node from now on reaches it.
        connection.flush().await.map_err(|e| format!("cannot subscribe to inter-node messages: {e}"))?;
        lock(&client.shared.peers).start(node);
        client.shared.notices_due.notify_one();
        tokio::spawn(exchange_interest(Arc::clone(&client.shared), notices));
        tokio::spawn(send_all(Arc::clone(&bus), client, waiting));
        Ok(bus)
    }

    fn subject(&self, to: Option<NodeId>) -> String {
        match to {
            Some(node) => format!("{}.node.{:016x}", self.root, node.0),
            None => format!("{}.cast", self.root),
        }
    }

    /// Sends to one node, or to all others. A QoS 0 message goes only to the nodes that want its topic.
    pub fn send(&self, to: Option<NodeId>, mail: &wire::Mail) {
        if self.out.try_send((to, mail.clone())).is_err() {
            self.lose();
        }
    }

    /// True if publishers should be read no further for now: the link to the cores takes less than they send.
    pub fn is_congested(&self) -> bool {
        self.out.capacity() < WAITING - CROWD && !self.is_cut_off.load(Ordering::Relaxed)
    }

    fn lose(&self) {
        self.lost.fetch_add(1, Ordering::Relaxed);
    }

    /// Mail that was not sent, that came too fast, or that nobody here could take.
    pub fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed) + self.missed.load(Ordering::Relaxed)
    }
}

async fn send_all(bus: Arc<Bus>, client: NatsClient, mut waiting: Receiver<(Option<NodeId>, wire::Mail)>) {
    let (connection, mut on_the_way) = (client.shared.api.connection(), 0);
    while let Some(first) = waiting.recv().await {
        let outgoing = std::iter::once(first).chain(std::iter::from_fn(|| waiting.try_recv().ok()));
        for Pack { to, bytes, messages } in bus.pack(&client.shared, outgoing.take(ROUTED)) {
            on_the_way += bytes.len() + PIECE_OVERHEAD;
            if on_the_way > ON_THE_WAY {
                bus.is_cut_off.store(!client.has_crossed().await, Ordering::Relaxed);
                on_the_way = 0;
            }
            if let Err(error) = connection.publish(bus.subject(to), bytes.into()).await {
                bus.lost.fetch_add(messages, Ordering::Relaxed);
                tracing::debug!(%error, "failed to send inter-node messages");
            }
        }
    }
}

/// The tenant that a message names, and the position in the stream at which its sender resolved that name.
fn tenant_of(mail: &wire::Mail, position: Option<u64>) -> Option<(TenantId, u64)> {
    match mail {
        wire::Mail::Cast(Cast::Route(message)) => Some((message.tenant, position?)),
        wire::Mail::Cast(Cast::Claim { tenant, at, .. }) => Some((*tenant, at.0)),
        wire::Mail::Cast(Cast::Used(_)) => None,
        wire::Mail::Letter { letter, .. } => match letter.msg.as_deref()? {
            PeerMsg::GroupJoin(join) => Some((join.tenant, position?)),
            PeerMsg::GroupDeliver { message, .. } => Some((message.tenant, position?)),
            _ => None,
        },
    }
}

fn notice_subject(root: &str, node: NodeId) -> String {
    format!("{root}.interest.{:016x}", node.0)
}

/// Sends this edge's interest to its peers and applies theirs.
async fn exchange_interest(shared: Arc<Shared>, mut incoming: Subscription) {
    let mut repeat = tokio::time::interval(NOTICE_INTERVAL);
    repeat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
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
                tracing::debug!(%error, "failed to send this edge's interest; will retry");
            }
        }
    }
}

async fn hear(bus: Arc<Bus>, shared: Arc<Shared>, mut subscription: Subscription) {
    let mut post: Vec<Vec<Mail>> = bus.shards.iter().map(|_| Vec::new()).collect();
    while let Some(message) = subscription.next().await {
        bus.receive(&lock(&shared.deletions), &message.payload, &mut post);
        for _ in 1..TAKEN {
            if post.iter().any(|mail| mail.len() >= TAKEN) {
                break;
            }

            // What is there already crosses to the shards with it.
            let Some(Some(message)) = futures_util::FutureExt::now_or_never(subscription.next()) else {
                break;
            };
            bus.receive(&lock(&shared.deletions), &message.payload, &mut post);
        }
        for (mail, shard) in post.iter_mut().zip(&bus.shards).filter(|(mail, _)| !mail.is_empty()) {
            shard.push_all(mail.drain(..));
        }
    }
}

impl Bus {
    /// Takes messages until their copies fill [`ON_THE_WAY`], which bounds memory for large messages and many peers.
    fn pack(
        &self,
        shared: &Shared,
        outgoing: impl Iterator<Item = (Option<NodeId>, wire::Mail)>,
    ) -> Vec<Pack> {
        // The position is read first, so the registry is at least as new.
        let (mut packs, mut nodes) =
            (Packs::new(shared.told(), shared.api.connection().max_payload()), Vec::new());
        let (registry, mut peers) = (self.registry.load(), lock(&shared.peers));
        let mut copied = 0;
        for (to, mail) in outgoing {
            nodes.clear();
            nodes.extend(to);
            if let (None, wire::Mail::Cast(Cast::Route(message))) = (to, &mail) {
                peers.route(registry.name(message.tenant).unwrap_or_default(), message.topic(), &mut nodes);
                if nodes.is_empty() {
                    continue;
                }
            }
            let Some(bytes) = encode(self.node, &mail, &registry) else {
                self.lose();
                continue;
            };
            if nodes.is_empty() {
                packs.push_bare(None, &bytes);
            }
            for node in &nodes {
                if peers.reads_packs(*node) {
                    packs.push(*node, &bytes);
                } else {
                    packs.push_bare(Some(*node), &bytes);
                }
            }
            copied += bytes.len() * nodes.len().max(1);
            if copied >= ON_THE_WAY {
                break;
            }
        }
        packs.finish()
    }

    fn receive(&self, deletions: &Deletions, payload: &[u8], post: &mut [Vec<Mail>]) {
        let ((position, messages), registry) = (unpack(payload), self.registry.load());
        let outdated = |mail: &wire::Mail| {
            let (tenant, position) = tenant_of(mail, position)?;
            Some(deletions.is_outdated(registry.name(tenant)?, position))
        };
        for message in messages {
            match decode(message, &registry) {
                Some((from, mail)) if outdated(&mail) != Some(true) => self.sort(from, mail, post),
                // Its tenant is unknown here or deleted, or it is from a later release.
                _ => self.lose(),
            }
        }
    }

    fn sort(&self, from: NodeId, mail: wire::Mail, post: &mut [Vec<Mail>]) {
        if from == self.node {
            return;
        }
        match mail {
            wire::Mail::Cast(cast) => {
                // Publishers of other nodes cannot be held back from here.
                let may_miss = matches!(cast, Cast::Route(_));
                let no_room = |shard: &Mailbox| shard.is_crowded() || self.pressure.pauses();
                let mut missed = false;
                for (mail, shard) in post.iter_mut().zip(&self.shards) {
                    if may_miss && no_room(shard) {
                        missed = true;
                    } else {
                        mail.push(Mail::Cast(from, cast.clone()));
                    }
                }
                self.missed.fetch_add(u64::from(missed), Ordering::Relaxed);
            }
            wire::Mail::Letter { from: shard, to, letter } => match post.get_mut(usize::from(to.0)) {
                Some(mail) => mail.push(Mail::Letter(from, shard, letter)),
                None => self.lose(),
            },
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use mast_core::cluster::mail::Letter;
    use mast_core::ids::{SessionUid, ShardIx, TenantId};
    use mast_core::message::{Message, MessageParts, QoS};
    use mast_core::store::position::Seq;

    #[test]
    fn a_shard_that_is_behind_misses_what_nobody_promised_and_that_is_counted() {
        let registry = Registry::placed(&[("acme", true)]).unwrap_or_default();
        let shards: Vec<Arc<Mailbox>> = vec![Arc::default(), Arc::default()];
        let bus = Bus {
            node: NodeId(1),
            root: String::new(),
            registry: Arc::new(ArcSwap::from_pointee(registry.clone())),
            out: channel(1).0,
            is_cut_off: AtomicBool::new(false),
            shards: shards.clone(),
            pressure: Arc::default(),
            lost: AtomicU64::new(0),
            missed: Arc::default(),
        };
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
        let claim = Cast::Claim { tenant: TenantId(0), client: "c".into(), principal: None, at: Seq(1) };
        let letter = Letter { run: 1, number: 0, heard: (0, 0), places: Vec::new(), msg: None };
        let mails = [
            wire::Mail::Cast(Cast::Route(message)),
            wire::Mail::Cast(claim),
            wire::Mail::Letter { from: ShardIx(0), to: ShardIx(0), letter },
        ];
        let hear = || {
            let mut post = vec![Vec::new(), Vec::new()];
            for mail in &mails {
                let bytes = encode(NodeId(2), mail, &registry).expect("its tenant is known");
                bus.receive(&Deletions::default(), &bytes, &mut post);
            }
            (post.iter().map(Vec::len).collect::<Vec<_>>(), bus.lost())
        };
        assert_eq!(hear(), (vec![3, 2], 0));
        while !shards[0].is_crowded() {
            shards[0].push(Mail::Relieve { cut: false });
        }
        assert_eq!(hear(), (vec![2, 2], 1));
        bus.pressure.set(95, 80, 90, 99);
        assert_eq!(hear(), (vec![2, 1], 2));
    }
}
