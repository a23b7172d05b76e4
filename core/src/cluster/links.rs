//! Reliable links to the shards of other nodes. NATS may lose, duplicate or delay a message; a link delivers it once and in
//! order while both nodes live. After either side declares the other dead, both start a new epoch.
//!
//! Each link has a local shard number above this node's own, so senders need not know where a shard is.
//!
//! Messages travel as `SequencedMessage`s, which are numbered from 1 within an epoch. Each also acknowledges the last
//! message that its sender has received in order. The receiver discards any message that is not the next one,
//! and the sender retransmits all that are unacknowledged.

use crate::effect::Effect;
use crate::ids::{NodeId, ShardIx, TenantId};
use crate::peer::PeerMsg;
use crate::peer::sequenced::SequencedMessage;
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

/// The lowest shard number that refers to another node.
const FIRST_REMOTE: u16 = 0x8000;
/// Acknowledgement timeout before retransmission, in ms.
pub(crate) const RESEND_MS: u64 = 200;
/// Maximum number of messages in one retransmission.
const RESEND_MAX: usize = 64;

/// The link to one shard of another node.
#[derive(Debug)]
struct Link {
    node: NodeId,
    shard: ShardIx,
    /// This side's epoch: the time at which the link was opened, in µs, followed by the low 8 bits of the
    /// link's index.
    epoch: u64,
    /// Messages sent but not yet acknowledged.
    out: VecDeque<SequencedMessage>,
    /// The last retransmitted sequence number if more messages were queued after it; otherwise 0.
    repeated: u64,
    /// The sequence number of the last message sent.
    sent: u64,
    /// The peer's epoch, and the sequence number of the last message received from it in order.
    acknowledged: (u64, u64),
    /// A message has arrived since this side last sent an acknowledgement.
    ack_due: bool,
    /// The peer is dead or was declared dead. Later traffic uses a new link.
    closed: bool,
}

crate::field::fields! { Link { node, shard, epoch, out, repeated, sent, acknowledged, ack_due, closed } }

impl Link {
    /// Whether `sequenced` starts a new epoch that does not continue from the acknowledged sequence. If so, the peer has
    /// declared this node dead and discarded its link state.
    fn is_reset_by(&self, sequenced: &SequencedMessage) -> bool {
        let confirmed = self.sent - self.out.len() as u64;
        let is_new = self.acknowledged.0 > 0 && sequenced.epoch > self.acknowledged.0;
        is_new && (sequenced.acknowledged.0 != self.epoch || sequenced.acknowledged.1 < confirmed)
    }

    /// Returns the oldest unacknowledged messages for retransmission.
    fn retransmission(&mut self) -> Vec<SequencedMessage> {
        let (acknowledged, more) = (self.acknowledged, self.out.len() > RESEND_MAX);
        let sequenced_messages = self.out.iter_mut().take(RESEND_MAX).map(|sequenced| {
            sequenced.acknowledged = acknowledged;
            sequenced.clone()
        });
        let sequenced_messages: Vec<SequencedMessage> = sequenced_messages.collect();
        self.repeated = sequenced_messages.last().filter(|_| more).map_or(0, |last| last.number);
        sequenced_messages
    }

    /// Handles a cumulative acknowledgement. If `upto` is exactly the end of the last retransmission, a message was lost and
    /// the peer discarded all later ones. The next batch is then returned immediately, or a busy link would never catch up.
    fn confirm(&mut self, upto: u64) -> Vec<SequencedMessage> {
        while self.out.front().is_some_and(|sequenced| sequenced.number <= upto) {
            self.out.pop_front();
        }
        if self.repeated > 0 && self.repeated == upto { self.retransmission() } else { Vec::new() }
    }

    /// When the link was opened.
    fn begun(&self) -> Mono {
        Mono(self.epoch >> 8)
    }

    fn close(&mut self) {
        self.closed = true;
        self.out = VecDeque::new();
        self.ack_due = false;
    }

    /// Voids the messages of a deleted tenant, which could no longer be decoded. Their sequence numbers remain, or the
    /// receiver would stall at the gap.
    pub fn forget_tenant(&mut self, tenant: TenantId) {
        for sequenced in &mut self.out {
            let is_void = match sequenced.msg.as_deref() {
                Some(PeerMsg::GroupJoin(join)) => join.tenant == tenant,
                Some(PeerMsg::GroupDeliver { message, .. }) => message.tenant == tenant,
                Some(_) | None => false,
            };
            if is_void {
                sequenced.msg = None;
                sequenced.places = Vec::new();
            }
        }
    }
}

/// Calls `f` with each shard number in a message.
fn each_shard(msg: &mut PeerMsg, mut f: impl FnMut(&mut ShardIx)) {
    match msg {
        PeerMsg::GroupJoin(join) => f(&mut join.member.shard),
        PeerMsg::Joined { group, .. } => f(&mut group.leader),
        PeerMsg::GroupLeave { group, member }
        | PeerMsg::GroupPresence { group, member, .. }
        | PeerMsg::GroupDeliver { group, member, .. }
        | PeerMsg::GroupRecall { group, member }
        | PeerMsg::GroupRequest { group, member }
        | PeerMsg::GroupStored { group, member, .. }
        | PeerMsg::GroupSettled { group, member, .. } => {
            f(&mut group.leader);
            f(&mut member.shard);
        }
        // These stay within a node.
        PeerMsg::Remains { .. }
        | PeerMsg::Interest { .. }
        | PeerMsg::Fence { .. }
        | PeerMsg::InterestSeen { .. }
        | PeerMsg::Full { .. }
        | PeerMsg::DelayedBytes { .. }
        | PeerMsg::Route { .. }
        | PeerMsg::Routes(_)
        | PeerMsg::RetainedRead { .. }
        | PeerMsg::RetainedPage { .. }
        | PeerMsg::RetainedGet { .. }
        | PeerMsg::RetainedGot { .. }
        | PeerMsg::RetainedLoad { .. }
        | PeerMsg::Quota(_)
        | PeerMsg::SysReport { .. } => {}
    }
}

/// Whether a shard number belongs to another node.
pub(crate) const fn is_remote(shard: ShardIx) -> bool {
    shard.0 >= FIRST_REMOTE
}

/// The epoch of an incoming message, compared with its link's.
pub(crate) enum Epoch {
    /// The peer has not restarted the link, so the message can be processed.
    Current,
    /// Both sides have just restarted the link. The message is ignored and will be retransmitted.
    Contested,
    /// The peer restarted the link that had this number. Messages in flight on it are lost.
    Replaced(ShardIx),
}

/// All links of one shard.
#[derive(Debug)]
pub(crate) struct Links {
    /// This node; `None` outside a cluster.
    node: Option<NodeId>,
    links: Vec<Link>,
    /// The indexes of the open links.
    open: BTreeMap<(NodeId, ShardIx), u16>,
    /// The indexes of the closed links, oldest first. They are reused only when all numbers are taken.
    closed: VecDeque<u16>,
}

crate::field::fields! { Links { node, links, open, closed } }

impl Links {
    pub const fn new(node: Option<NodeId>) -> Links {
        Links { node, links: Vec::new(), open: BTreeMap::new(), closed: VecDeque::new() }
    }

    fn get(&self, number: ShardIx) -> Option<&Link> {
        self.links.get(usize::from(number.0.checked_sub(FIRST_REMOTE)?))
    }

    fn get_mut(&mut self, number: ShardIx) -> Option<&mut Link> {
        self.links.get_mut(usize::from(number.0.checked_sub(FIRST_REMOTE)?))
    }

    /// The local number of any node's shard. Opens a link if necessary.
    pub fn number_of(&mut self, node: NodeId, shard: ShardIx, now: Mono) -> ShardIx {
        if self.node.is_none_or(|own| own == node) {
            return shard;
        }
        let known = self.open.get(&(node, shard)).copied();
        ShardIx(FIRST_REMOTE + known.unwrap_or_else(|| self.open(node, shard, now)))
    }

    /// Opens a link and returns its index. If all indexes are taken, it reuses that of a closed link, and if
    /// none is closed it first closes the links to the node with the oldest one.
    fn open(&mut self, node: NodeId, shard: ShardIx, now: Mono) -> u16 {
        let full = self.links.len() > usize::from(u16::MAX - FIRST_REMOTE);
        if full && self.closed.is_empty() {
            self.close(self.links.iter().min_by_key(|link| link.epoch).map(|link| link.node));
        }
        let at = self.closed.pop_front_if(|_| full).unwrap_or(self.links.len() as u16);
        let (epoch, out, acknowledged) = (now.0 << 8 | u64::from(at & 0xFF), VecDeque::new(), (0, 0));
        let link = Link {
            node,
            shard,
            epoch,
            out,
            repeated: 0,
            sent: 0,
            acknowledged,
            ack_due: false,
            closed: false,
        };
        match self.links.get_mut(usize::from(at)) {
            Some(reused) => *reused = link,
            None => self.links.push(link),
        }
        self.open.insert((node, shard), at);
        at
    }

    /// The node and shard that a local number stands for.
    pub fn place_of(&self, number: ShardIx) -> Option<(NodeId, ShardIx)> {
        if is_remote(number) {
            self.get(number).map(|l| (l.node, l.shard))
        } else {
            Some((self.node?, number))
        }
    }

    pub fn node_at(&self, number: ShardIx) -> Option<NodeId> {
        self.place_of(number).map(|(node, _)| node)
    }

    /// The numbers of all links to a node, including closed ones.
    pub fn numbers_of(&self, node: NodeId) -> Vec<ShardIx> {
        (FIRST_REMOTE..=u16::MAX)
            .zip(&self.links)
            .filter(|(_, l)| l.node == node)
            .map(|(number, _)| ShardIx(number))
            .collect()
    }

    /// Like [`Links::place_of`], but only if the link is closed.
    pub fn closed_at(&self, number: ShardIx) -> Option<(NodeId, ShardIx)> {
        self.get(number).filter(|l| l.closed).map(|l| (l.node, l.shard))
    }

    /// Sends a message, or only the epoch. Returns true if the retransmission timer is needed.
    pub fn send(&mut self, to: ShardIx, mut msg: Option<Box<PeerMsg>>, effects: &mut Vec<Effect>) -> bool {
        let mut places = Vec::new();
        if let Some(msg) = &mut msg {
            each_shard(msg, |shard| {
                places.push(self.place_of(*shard).unwrap_or((self.node.unwrap_or_default(), *shard)));
                *shard = ShardIx(places.len() as u16 - 1);
            });
        }
        let Some(link) = self.get_mut(to).filter(|l| !l.closed) else { return false };
        link.sent += 1;
        link.ack_due = false;
        let sequenced = SequencedMessage {
            epoch: link.epoch,
            number: link.sent,
            acknowledged: link.acknowledged,
            places,
            msg,
        };
        link.out.push_back(sequenced.clone());
        effects.push(Effect::Sequenced { to: link.node, shard: link.shard, sequenced });
        link.out.len() == 1
    }

    /// Retransmits unacknowledged messages. Returns true if there are any.
    pub fn retransmit(&mut self, effects: &mut Vec<Effect>) -> bool {
        for at in self.open.values() {
            let link = &mut self.links[usize::from(*at)];
            let (to, shard) = (link.node, link.shard);
            effects.extend(link.retransmission().into_iter().map(|sequenced| Effect::Sequenced {
                to,
                shard,
                sequenced,
            }));
        }
        self.open.values().any(|at| !self.links[usize::from(*at)].out.is_empty())
    }

    /// Sends the acknowledgements that no message has carried.
    #[inline]
    pub fn acknowledge(&mut self, effects: &mut Vec<Effect>) {
        for at in self.open.values() {
            let link = &mut self.links[usize::from(*at)];
            if !core::mem::take(&mut link.ack_due) {
                continue;
            }
            let sequenced = SequencedMessage {
                epoch: link.epoch,
                number: 0,
                acknowledged: link.acknowledged,
                places: Vec::new(),
                msg: None,
            };
            effects.push(Effect::Sequenced { to: link.node, shard: link.shard, sequenced });
        }
    }

    /// Replaces the link if `sequenced` shows that the peer has restarted it.
    pub fn check_epoch(
        &mut self,
        (from, shard): (NodeId, ShardIx),
        sequenced: &SequencedMessage,
        now: Mono,
    ) -> Epoch {
        // If both sides have just restarted, the lower node ID yields first.
        let hold_ms = if self.node < Some(from) { RESEND_MS } else { 10 * RESEND_MS };
        let former = self.number_of(from, shard, now);
        let Some(link) = self.get_mut(former).filter(|link| link.is_reset_by(sequenced)) else {
            return Epoch::Current;
        };
        if now.micros_since(link.begun()) < hold_ms * 1000 {
            return Epoch::Contested;
        }
        link.close();
        self.closed.extend(self.open.remove(&(from, shard)));
        let number = self.number_of(from, shard, now);
        if let Some(link) = self.get_mut(number) {
            // Without this the peer would restart again.
            link.acknowledged = (sequenced.epoch, 0);
        }
        Epoch::Replaced(former)
    }

    /// Returns the message and its sender's local number if it is the next in order.
    pub fn receive(
        &mut self,
        (to, shard): (NodeId, ShardIx),
        sequenced: SequencedMessage,
        now: Mono,
        effects: &mut Vec<Effect>,
    ) -> Option<(ShardIx, PeerMsg)> {
        let number = self.number_of(to, shard, now);
        let link = self.get_mut(number)?;
        if sequenced.epoch > link.acknowledged.0 {
            link.acknowledged = (sequenced.epoch, 0);
        }
        if sequenced.acknowledged.0 == link.epoch {
            effects.extend(
                link.confirm(sequenced.acknowledged.1).into_iter().map(|sequenced| Effect::Sequenced {
                    to,
                    shard,
                    sequenced,
                }),
            );
        }
        if sequenced.number == 0 || sequenced.epoch < link.acknowledged.0 {
            return None;
        }
        link.ack_due = true;
        if sequenced.number != link.acknowledged.1 + 1 {
            return None;
        }
        link.acknowledged.1 += 1;
        let mut msg = sequenced.msg?;
        let places: Vec<ShardIx> =
            sequenced.places.into_iter().map(|(node, shard)| self.number_of(node, shard, now)).collect();
        each_shard(&mut msg, |shard| *shard = places.get(usize::from(shard.0)).copied().unwrap_or(*shard));
        Some((number, *msg))
    }

    /// The shards of a node to which there has been a link.
    pub fn shards_of(&self, node: NodeId) -> BTreeSet<ShardIx> {
        self.links.iter().filter(|l| l.node == node).map(|l| l.shard).collect()
    }

    /// Closes the links to one node, or to all.
    pub fn close(&mut self, node: Option<NodeId>) {
        for (_, at) in self.open.extract_if(.., |(to, _), _| node.is_none_or(|node| *to == node)) {
            self.links[usize::from(at)].close();
            self.closed.push_back(at);
        }
    }

    pub fn forget_tenant(&mut self, tenant: TenantId) {
        self.links.iter_mut().for_each(|link| link.forget_tenant(tenant));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_link_numbers_are_reused_after_32768_links_but_not_while_the_link_is_open() {
        let mut links = Links::new(Some(NodeId(0)));
        let lasting = links.number_of(NodeId(1), ShardIx(0), Mono(1));
        for node in (2..70_000).map(NodeId) {
            let number = links.number_of(node, ShardIx(0), Mono(node.0));
            assert_eq!((links.node_at(number), links.closed_at(number)), (Some(node), None));
            links.close(Some(node));
        }
        assert_eq!(links.node_at(lasting), Some(NodeId(1)));
    }

    fn link(sequenced_messages: u64) -> Link {
        let sequenced = |number| SequencedMessage {
            epoch: 1,
            number,
            acknowledged: (0, 0),
            places: Vec::new(),
            msg: None,
        };
        let (node, shard, out) = (NodeId(2), ShardIx(0), (1..=sequenced_messages).map(sequenced).collect());
        Link {
            node,
            shard,
            epoch: 1,
            out,
            repeated: 0,
            sent: sequenced_messages,
            acknowledged: (0, 0),
            ack_due: false,
            closed: false,
        }
    }

    #[test]
    fn after_a_loss_each_acknowledged_batch_triggers_the_next_retransmission() {
        let mut link = link(300);
        let (mut taken, mut again) = (0, link.retransmission());
        while let Some(last) = again.last() {
            assert_eq!(again[0].number, taken + 1);
            taken = last.number;
            // The batch may be acknowledged in parts.
            assert!(link.confirm(taken - 1).is_empty());
            again = link.confirm(taken);
        }
        assert_eq!((taken, link.out.len()), (300, 0));
    }

    #[test]
    fn retransmission_stops_if_the_peer_already_has_later_messages() {
        let mut link = link(300);
        assert_eq!(link.retransmission().len(), RESEND_MAX);
        // The peer already had this batch and later messages.
        assert!(link.confirm(200).is_empty());
        assert!(link.confirm(300).is_empty());
    }
}
