//! Mail between nodes over core NATS: at most once, to one node or to all. A shard that is behind misses messages of QoS 0,
//! and nothing else.

use super::NatsClient;
use crate::driver::mailbox::{Mail, Mailbox};
use crate::obs::memory::Pressure;
use arc_swap::ArcSwap;
use futures_util::StreamExt as _;
use mast_core::cluster::cast::Cast;
use mast_core::cluster::wire::{self, decode, encode};
use mast_core::ids::NodeId;
use mast_core::tenant::registry::Registry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::mpsc::{Receiver, Sender, channel};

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

/// The way from this node's shards to other nodes.
pub struct Bus {
    node: NodeId,
    root: String,
    registry: Arc<ArcSwap<Registry>>,
    out: Sender<(String, Vec<u8>)>,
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
        let (connection, root) = (client.connection(), client.root().to_owned());
        let joining = Bus::join(client.clone(), connection, root, node, registry, (shards, pressure));
        let opened = super::wait(&client.runtime, joining);
        opened.map_err(|e| e.to_string())?
    }

    async fn join(
        client: NatsClient,
        connection: async_nats::Client,
        root: String,
        node: NodeId,
        registry: Arc<ArcSwap<Registry>>,
        (shards, pressure): (Vec<Arc<Mailbox>>, Arc<Pressure>),
    ) -> Result<Arc<Bus>, String> {
        let (out, waiting) = channel(WAITING);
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
            tokio::spawn(hear(Arc::clone(&bus), subscription));
        }
        // Whoever is told of this node from now on reaches it.
        connection.flush().await.map_err(|e| format!("cannot subscribe to inter-node messages: {e}"))?;
        tokio::spawn(send_all(Arc::clone(&bus), client, connection, waiting));
        Ok(bus)
    }

    fn subject(&self, to: Option<NodeId>) -> String {
        match to {
            Some(node) => format!("{}.node.{:016x}", self.root, node.0),
            None => format!("{}.cast", self.root),
        }
    }

    /// Sends to one node, or to all others.
    pub fn send(&self, to: Option<NodeId>, mail: &wire::Mail) {
        let bytes = encode(self.node, mail, &self.registry.load());
        let sent = bytes.is_some_and(|bytes| self.out.try_send((self.subject(to), bytes)).is_ok());
        if !sent {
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

async fn send_all(
    bus: Arc<Bus>,
    client: NatsClient,
    connection: async_nats::Client,
    mut waiting: Receiver<(String, Vec<u8>)>,
) {
    let mut on_the_way = 0;
    while let Some((subject, bytes)) = waiting.recv().await {
        on_the_way += bytes.len() + PIECE_OVERHEAD;
        if on_the_way > ON_THE_WAY {
            bus.is_cut_off.store(!client.has_crossed().await, Ordering::Relaxed);
            on_the_way = 0;
        }
        if let Err(error) = connection.publish(subject, bytes.into()).await {
            bus.lose();
            tracing::debug!(%error, "failed to send inter-node messages");
        }
    }
}

async fn hear(bus: Arc<Bus>, mut subscription: async_nats::Subscriber) {
    let mut post: Vec<Vec<Mail>> = bus.shards.iter().map(|_| Vec::new()).collect();
    while let Some(message) = subscription.next().await {
        bus.sort(&message.payload, &mut post);
        for _ in 1..TAKEN {
            // What is there already crosses to the shards with it.
            let Some(Some(message)) = futures_util::FutureExt::now_or_never(subscription.next()) else {
                break;
            };
            bus.sort(&message.payload, &mut post);
        }
        for (mail, shard) in post.iter_mut().zip(&bus.shards).filter(|(mail, _)| !mail.is_empty()) {
            shard.push_all(mail.drain(..));
        }
    }
}

impl Bus {
    fn sort(&self, payload: &[u8], post: &mut [Vec<Mail>]) {
        let Some((from, mail)) = decode(payload, &self.registry.load()) else {
            // Of a tenant that this node does not know yet, or of a later version.
            self.lose();
            return;
        };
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
                bus.sort(&bytes, &mut post);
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
