//! The bus's paced channels. Messages between two edges use one while either edge's link is slow. This file performs no I/O.
//!
//! If the sender's link is the slow one, its publishers are paused. If only the receiver's is, they are not, because their
//! other subscribers would suffer: the largest tenant's QoS 0 messages to that edge are dropped and counted instead.

use super::link::channel::{Outcome, Packet, Receiver, Sender};
use super::link::group_of;
use bytes::Bytes;
use mast_base::fair::Flow;
use mast_core::cluster::wire::NodeMessage;
use mast_core::ids::{NodeId, ShardIx};
use mast_core::peer::broadcast::Broadcast;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// The most bytes that wait for one edge, and for all together.
const MAX_PEER_BYTES: usize = 16 << 20;
const MAX_BYTES: usize = 64 << 20;
/// A publisher is paused once this much waits behind its first message, or its tenant fills half of an edge's queue.
const PAUSE_CLIENT_BYTES: usize = 64 << 10;
/// A QoS 0 message whose publisher cannot be paused is dropped after waiting this long.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// A channel is abandoned after this long without an acknowledgement. The edge or a link is down then.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(6);
/// A channel that is waiting for an acknowledgement asks for one after this long.
const POLL_AFTER: Duration = Duration::from_millis(750);
/// An unused sender is dropped after this long, and an unused receiver after twice as long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long after a sequenced message has left that it, or its acknowledgement, is taken to be on the link.
const TRANSIT_TIME: Duration = Duration::from_millis(1500);

/// Identifies a sequenced message: its two shards, epoch and number.
type SequencedId = (ShardIx, ShardIx, u64, u64);

#[derive(Debug)]
struct Outgoing {
    sender: Sender<Option<SequencedId>>,
    /// When the receiver last responded, or the channel last stopped being idle.
    last_progress: Instant,
    /// The sequenced messages that are queued or on the link. Their shards repeat them every 200 ms.
    underway: BTreeSet<SequencedId>,
    /// Those that have left the queue, oldest first.
    left: VecDeque<(Instant, SequencedId)>,
}

impl Outgoing {
    /// Returns the number of lost messages, which is 0 for one that its shard will repeat.
    fn dropped(underway: &mut BTreeSet<SequencedId>, sequenced: Option<SequencedId>) -> u64 {
        sequenced.iter().for_each(|sequenced| _ = underway.remove(sequenced));
        u64::from(sequenced.is_none())
    }
}

/// One edge's channels to and from the others.
#[derive(Debug)]
pub(super) struct Channels {
    node: NodeId,
    max_payload: usize,
    last_channel: u64,
    outgoing: BTreeMap<NodeId, Outgoing>,
    /// With the time of the last frame.
    incoming: BTreeMap<NodeId, (Instant, Receiver)>,
    /// The edges whose last channel was abandoned, and when. Publishers are not paused for them until they respond.
    silent: BTreeMap<NodeId, Instant>,
    /// Packets to send.
    packets: Vec<(NodeId, Bytes)>,
    /// Messages that were dropped or lost since [`Channels::take_lost`].
    lost: u64,
}

impl Channels {
    /// `run` distinguishes this process from earlier ones.
    pub fn new(node: NodeId, run: u32, max_payload: usize) -> Channels {
        let (outgoing, incoming, silent, packets) = Default::default();
        Channels {
            node,
            max_payload,
            last_channel: u64::from(run) << 32,
            outgoing,
            incoming,
            silent,
            packets,
            lost: 0,
        }
    }

    /// Whether messages wait for an edge. Later ones then have to follow them, even if the links are fast again.
    pub fn is_busy(&self, to: NodeId) -> bool {
        self.outgoing.get(&to).is_some_and(|outgoing| outgoing.sender.queued_bytes() > 0)
    }

    pub fn is_empty(&self) -> bool {
        self.outgoing.is_empty() && self.incoming.is_empty()
    }

    pub fn queued_bytes(&self) -> usize {
        self.outgoing.values().map(|outgoing| outgoing.sender.queued_bytes()).sum()
    }

    fn peer_limit(&self) -> usize {
        MAX_PEER_BYTES.min(MAX_BYTES / self.outgoing.len().max(1))
    }

    /// Whether so much of a publisher or its tenant waits that it should be paused.
    pub fn holds_back(&self, flow: Flow) -> bool {
        let responsive = self.outgoing.iter().filter(|(to, _)| !self.silent.contains_key(to));
        let mut backlogs = responsive.map(|(_, outgoing)| outgoing.sender.backlog_of(flow));
        backlogs.any(|(tenant, client)| tenant > self.peer_limit() / 2 || client > PAUSE_CLIENT_BYTES)
    }

    pub fn take_lost(&mut self) -> u64 {
        std::mem::take(&mut self.lost)
    }

    /// Queues `node_message`, whose encoding is `pack`. With `pauses`, its publisher is paused while it waits.
    pub fn push(&mut self, to: NodeId, node_message: &NodeMessage, pack: Bytes, pauses: bool, now: Instant) {
        let limit = self.peer_limit();
        let outgoing = self.outgoing.entry(to).or_insert_with(|| {
            self.last_channel += 1;
            let sender = Sender::new(self.node.0, self.last_channel, self.max_payload);
            Outgoing { sender, last_progress: now, underway: BTreeSet::new(), left: VecDeque::new() }
        });
        if outgoing.sender.is_idle() {
            outgoing.last_progress = now;
        }
        let (flow, deadline, sequenced) = match node_message {
            NodeMessage::Broadcast(Broadcast::Route(message)) => {
                let flow = Flow { group: group_of(message.tenant), member: message.publisher.0 };
                (flow, (!pauses).then(|| now + MAX_WAIT), None)
            }
            // The receiver accepts a pair of shards' messages only in order.
            NodeMessage::Sequenced { from, to, sequenced } => {
                let id = (*from, *to, sequenced.epoch, sequenced.number);
                if sequenced.number > 0 && !outgoing.underway.insert(id) {
                    return;
                }
                let pair = Flow { group: 1, member: u64::from(from.0) << 16 | u64::from(to.0) };
                (if sequenced.number > 0 { pair } else { Flow::default() }, None, Some(id))
            }
            NodeMessage::Broadcast(_) => (Flow::default(), None, None),
        };
        // One message of any size fits.
        let limit = limit.max(2 * pack.len());
        let mut drop_message = |sequenced| self.lost += Outgoing::dropped(&mut outgoing.underway, sequenced);
        if outgoing.sender.make_room(flow, pack.len(), limit, &mut drop_message) {
            outgoing.sender.push(flow, pack, deadline, sequenced);
        } else {
            drop_message(sequenced);
        }
    }

    /// Handles a packet from another edge, and returns the packs that it completes.
    pub fn receive(&mut self, packet: Packet, now: Instant) -> Vec<Bytes> {
        match packet {
            Packet::Ack(ack) => {
                if let Some(outgoing) = self.outgoing.get_mut(&NodeId(ack.from))
                    && outgoing.sender.acknowledged(ack, now)
                {
                    outgoing.last_progress = now;
                    self.silent.remove(&NodeId(ack.from));
                }
                Vec::new()
            }
            Packet::Frame(header, frame) => {
                let from = NodeId(header.from);
                let (last_frame, receiver) =
                    self.incoming.entry(from).or_insert_with(|| (now, Receiver::default()));
                *last_frame = now;
                let received = receiver.receive(header, frame);
                self.lost += received.lost;
                self.packets.push((from, header.acknowledgement(self.node.0)));
                received.messages
            }
        }
    }

    /// Polls silent receivers and drops dead and unused channels. Call it once a second.
    pub fn tick(&mut self, now: Instant) {
        self.incoming.retain(|_, (last_frame, _)| now - *last_frame < 2 * IDLE_TIMEOUT);
        let has_ended = |_: &NodeId, outgoing: &mut Outgoing| {
            now - outgoing.last_progress
                > if outgoing.sender.is_idle() { IDLE_TIMEOUT } else { SILENCE_TIMEOUT }
        };
        self.silent.retain(|_, since| now - *since < IDLE_TIMEOUT);
        for (to, outgoing) in self.outgoing.extract_if(.., has_ended) {
            self.silent.extend((!outgoing.sender.is_idle()).then_some((to, now)));
            self.lost += outgoing.sender.unconfirmed();
            self.lost += outgoing.sender.abandon().filter(Option::is_none).count() as u64;
        }
        for (to, outgoing) in &mut self.outgoing {
            if !outgoing.sender.is_idle() && now - outgoing.last_progress > POLL_AFTER {
                self.packets.push((*to, outgoing.sender.empty_frame().into()));
            }
        }
    }

    /// The acknowledgements that are due, and the frames that the windows allow.
    pub fn take_packets(&mut self, now: Instant) -> Vec<(NodeId, Bytes)> {
        for (to, Outgoing { sender, underway, left, .. }) in &mut self.outgoing {
            while let Some((_, sequenced)) = left.pop_front_if(|(at, _)| now - *at > TRANSIT_TIME) {
                underway.remove(&sequenced);
            }
            let mut report = |outcome: Outcome<Option<SequencedId>>| match outcome {
                Outcome::Sent(sequenced) => left.extend(sequenced.map(|sequenced| (now, sequenced))),
                Outcome::Expired(sequenced) => self.lost += Outgoing::dropped(underway, sequenced),
            };
            self.packets
                .extend(std::iter::from_fn(|| sender.next_frame(now, &mut report)).map(|frame| (*to, frame)));
        }
        std::mem::take(&mut self.packets)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::ids::{SessionUid, TenantId};
    use mast_core::message::{Message, MessageParts, QoS};
    use mast_core::peer::sequenced::SequencedMessage;

    fn qos_0(tenant: u32) -> NodeMessage {
        NodeMessage::Broadcast(Broadcast::Route(Message::new(&MessageParts {
            tenant: TenantId(tenant),
            qos: QoS::AtMostOnce,
            retain: false,
            expires: None,
            publisher: SessionUid(1),
            topic: "t",
            props: &[],
            payload: b"",
        })))
    }

    /// Exchanges packets until both edges are idle, and returns the sizes of the packs that arrived.
    fn deliver(sender: &mut Channels, now: Instant) -> Vec<usize> {
        let (mut receiver, mut sizes) = (Channels::new(NodeId(2), 1, 1 << 20), Vec::new());
        while let packets @ [_, ..] = &sender.take_packets(now)[..] {
            for (_, packet) in packets {
                sizes.extend(receiver.receive(Packet::parse(packet).unwrap(), now).iter().map(Bytes::len));
            }
            for (_, ack) in receiver.take_packets(now) {
                sender.receive(Packet::parse(&ack).unwrap(), now);
            }
        }
        sizes
    }

    #[test]
    fn a_flood_to_a_slow_edge_loses_only_the_flooding_tenants_messages_and_counts_them() {
        let (mut channels, now) = (Channels::new(NodeId(1), 1, 1 << 20), Instant::now());
        for _ in 0..30 {
            channels.push(NodeId(2), &qos_0(0), vec![0; 1_000_000].into(), false, now);
            channels.push(NodeId(2), &qos_0(1), vec![0; 10].into(), false, now);
        }
        let sizes = deliver(&mut channels, now);
        let count = |size| sizes.iter().filter(|other| **other == size).count();
        assert_eq!((count(10), count(1_000_000), channels.take_lost()), (30, 16, 14));
    }

    #[test]
    fn a_sequenced_message_is_repeated_only_after_it_has_had_time_to_arrive() {
        let (mut channels, now) = (Channels::new(NodeId(1), 1, 1 << 20), Instant::now());
        let sequenced =
            SequencedMessage { epoch: 1, number: 1, acknowledged: (0, 0), places: Vec::new(), msg: None };
        let node_message = NodeMessage::Sequenced { from: ShardIx(0), to: ShardIx(0), sequenced };
        let copies = [0, 1, 2].map(|secs| {
            let now = now + Duration::from_secs(secs);
            channels.take_packets(now);
            (0..3).for_each(|_| channels.push(NodeId(2), &node_message, "x".into(), false, now));
            deliver(&mut channels, now).len()
        });
        assert_eq!(copies, [1, 0, 1]);
    }

    #[test]
    fn a_silent_edge_stops_pausing_publishers_and_its_queued_messages_are_counted() {
        let (mut channels, now) = (Channels::new(NodeId(1), 1, 1 << 20), Instant::now());
        let flow = Flow { group: group_of(TenantId(0)), member: 1 };
        channels.push(NodeId(2), &qos_0(0), "fits into the first frame".into(), true, now);
        (0..3).for_each(|_| channels.push(NodeId(2), &qos_0(0), vec![0; 100_000].into(), true, now));
        channels.take_packets(now);
        assert!(channels.holds_back(flow) && !channels.holds_back(Flow { member: 2, ..flow }));
        channels.tick(now + 2 * SILENCE_TIMEOUT);
        assert_eq!((channels.holds_back(flow), channels.take_lost()), (false, 4));
        (0..3).for_each(|_| channels.push(NodeId(2), &qos_0(0), vec![0; 100_000].into(), true, now));
        assert!(!channels.holds_back(flow), "the edge has not responded since");
    }

    #[test]
    fn the_queue_for_an_edge_stays_bounded_although_its_largest_message_has_started() {
        let (mut channels, now) = (Channels::new(NodeId(1), 1, 1 << 20), Instant::now());
        channels.push(NodeId(2), &qos_0(0), vec![0; 4 << 20].into(), false, now);
        channels.take_packets(now);
        (1..100)
            .for_each(|tenant| channels.push(NodeId(2), &qos_0(tenant), vec![0; 1 << 20].into(), false, now));
        assert!(channels.queued_bytes() < MAX_PEER_BYTES + 1000 && channels.take_lost() > 80);
    }
}
