//! Mail between shards of different nodes: what a shared subscription's leader and its members tell each other. The way
//! may lose, double or delay it; here it arrives once and in order, for as long as both nodes live. Where one side took the
//! other for gone it begins a new run, and the other one does too as soon as it sees that.
//!
//! A shard of another node has a number here too, above all of this node's, so that whoever sends need not care where the
//! receiver is. Numbers are this shard's own: a letter carries names in their place.

use crate::ids::{NodeId, ShardIx, TenantId};
use crate::shard::Shard;
use crate::shard::input::Effect;
use crate::shard::peer::PeerMsg;
use crate::shard::timers::Timer;
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

/// Numbers from here on are shards of other nodes.
const AWAY: u16 = 0x8000;
/// How long an answer is waited for before letters are sent again, ms.
const RESEND_MS: u64 = 200;
/// Letters that are sent again at a time.
const RESEND_MAX: usize = 64;

/// One letter. The driver sends it at most once, to one shard of one node.
#[derive(Clone, Debug)]
pub struct Letter {
    /// Names the correspondence: a later one begins anew, after one side took the other for gone.
    pub run: u64,
    /// Counts letters of the run from 1, those whose message has become void too; 0 = it only says what was heard.
    pub number: u64,
    /// The latest run of the receiver's that is known, and up to where its letters were taken in.
    pub heard: (u64, u64),
    /// Which shards the message is about: its numbers of shards are places in this list.
    pub places: Vec<(NodeId, ShardIx)>,
    /// The message.
    pub msg: Option<Box<PeerMsg>>,
}

/// The correspondence with one shard of another node.
#[derive(Debug)]
pub(crate) struct Link {
    node: NodeId,
    shard: ShardIx,
    run: u64,
    /// Sent and not confirmed.
    out: VecDeque<Letter>,
    /// The last that was sent again while more waited behind it; 0 = none.
    repeated: u64,
    sent: u64,
    heard: (u64, u64),
    /// Something came since this side last wrote.
    owes: bool,
    /// The other node is gone, or was taken for it: whatever comes later goes by another link.
    closed: bool,
}

crate::field::fields! { Link { node, shard, run, out, repeated, sent, heard, owes, closed } }

impl Link {
    /// The other side took this one for gone and knows nothing of what was said, if a letter of a new run of its does not
    /// go on from there.
    fn is_void_by(&self, letter: &Letter) -> bool {
        let confirmed = self.sent - self.out.len() as u64;
        let is_new = self.heard.0 > 0 && letter.run > self.heard.0;
        is_new && (letter.heard.0 != self.run || letter.heard.1 < confirmed)
    }

    /// The oldest that are not confirmed, to be sent again.
    fn again(&mut self) -> Vec<Letter> {
        let (heard, more) = (self.heard, self.out.len() > RESEND_MAX);
        let letters = self.out.iter_mut().take(RESEND_MAX).map(|letter| {
            letter.heard = heard;
            letter.clone()
        });
        let letters: Vec<Letter> = letters.collect();
        self.repeated = letters.last().filter(|_| more).map_or(0, |last| last.number);
        letters
    }

    /// The other side has heard all up to `upto`. If that is just what was sent again, something had been lost, and it has taken
    /// nothing behind that: the next are due at once, or a busy link would never catch up.
    fn confirm(&mut self, upto: u64) -> Vec<Letter> {
        while self.out.front().is_some_and(|letter| letter.number <= upto) {
            self.out.pop_front();
        }
        if self.repeated > 0 && self.repeated == upto { self.again() } else { Vec::new() }
    }

    fn begun(&self) -> Mono {
        Mono(self.run >> 8)
    }

    fn close(&mut self) {
        self.closed = true;
        self.out.clear();
        self.owes = false;
    }

    /// Letters about a tenant that has ended could not be read any more. Their places are kept, or the receiver would wait
    /// for them before it reads on.
    pub fn forget_tenant(&mut self, tenant: TenantId) {
        for letter in &mut self.out {
            let is_void = match letter.msg.as_deref() {
                Some(PeerMsg::GroupJoin(join)) => join.tenant == tenant,
                Some(PeerMsg::GroupDeliver { message, .. }) => message.tenant == tenant,
                Some(_) | None => false,
            };
            if is_void {
                letter.msg = None;
                letter.places = Vec::new();
            }
        }
    }
}

/// Calls `f` with each number of a shard that a message holds.
fn each_shard(msg: &mut PeerMsg, mut f: impl FnMut(&mut ShardIx)) {
    match msg {
        PeerMsg::GroupJoin(join) => f(&mut join.member.shard),
        PeerMsg::Joined { group, .. } => f(&mut group.leader),
        PeerMsg::GroupLeave { group, member }
        | PeerMsg::GroupPresence { group, member, .. }
        | PeerMsg::GroupDeliver { group, member, .. }
        | PeerMsg::GroupRecall { group, member }
        | PeerMsg::GroupAsk { group, member }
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
        | PeerMsg::Route { .. }
        | PeerMsg::Routes(_)
        | PeerMsg::RetainedRead { .. }
        | PeerMsg::RetainedPage { .. }
        | PeerMsg::RetainedGet { .. }
        | PeerMsg::RetainedGot { .. }
        | PeerMsg::Quota(_)
        | PeerMsg::SysReport { .. } => {}
    }
}

impl Shard {
    /// The number here of a shard of any node.
    pub(crate) fn number_of(&mut self, node: NodeId, shard: ShardIx) -> ShardIx {
        let Some(cluster) = self.cluster.as_mut().filter(|c| c.config.node != node) else { return shard };
        let known = cluster.links.iter().position(|l| l.node == node && l.shard == shard && !l.closed);
        let at = known.unwrap_or_else(|| {
            let run = self.plane.now.mono.0 << 8 | (cluster.links.len() as u64 & 0xFF);
            let (out, heard) = (VecDeque::new(), (0, 0));
            let link =
                Link { node, shard, run, out, repeated: 0, sent: 0, heard, owes: false, closed: false };
            cluster.links.push(link);
            cluster.links.len() - 1
        });
        ShardIx(AWAY + at as u16)
    }

    /// A shard by its number here: its node, and its number there. Each correspondence gives it another number here.
    pub(crate) fn place_of(&self, shard: ShardIx) -> Option<(NodeId, ShardIx)> {
        let cluster = self.cluster.as_ref()?;
        match shard.0.checked_sub(AWAY) {
            None => Some((cluster.config.node, shard)),
            Some(at) => cluster.links.get(usize::from(at)).map(|l| (l.node, l.shard)),
        }
    }

    /// The node of a shard by its number here.
    pub(crate) fn node_at(&self, shard: ShardIx) -> Option<NodeId> {
        self.place_of(shard).map(|(node, _)| node)
    }

    /// The numbers here of all shards of another node, those of earlier correspondences among them.
    pub(crate) fn numbers_of(&self, node: NodeId) -> Vec<ShardIx> {
        let links = self.cluster.iter().flat_map(|c| c.links.iter().enumerate());
        links.filter(|(_, l)| l.node == node).map(|(at, _)| ShardIx(AWAY + at as u16)).collect()
    }

    /// The place of a shard of another node, if nothing that is sent by this number of it arrives any more.
    pub(crate) fn closed_at(&self, shard: ShardIx) -> Option<(NodeId, ShardIx)> {
        let at = usize::from(shard.0.checked_sub(AWAY)?);
        let link = self.cluster.as_ref()?.links.get(at)?;
        link.closed.then_some((link.node, link.shard))
    }

    /// True for a shard of another node.
    pub(crate) const fn is_away(shard: ShardIx) -> bool {
        shard.0 >= AWAY
    }

    /// Sends to a shard of another node.
    pub(crate) fn post_away(&mut self, to: ShardIx, mut msg: PeerMsg) {
        let Some(cluster) = &mut self.cluster else { return };
        let me = cluster.config.node;
        let mut places: Vec<(NodeId, ShardIx)> = Vec::new();
        each_shard(&mut msg, |shard| {
            let place = match shard.0.checked_sub(AWAY) {
                None => (me, *shard),
                Some(at) => cluster.links.get(usize::from(at)).map_or((me, *shard), |l| (l.node, l.shard)),
            };
            *shard = ShardIx(places.len() as u16);
            places.push(place);
        });
        self.write(to, places, Some(Box::new(msg)));
    }

    /// The next letter of a correspondence.
    fn write(&mut self, to: ShardIx, places: Vec<(NodeId, ShardIx)>, msg: Option<Box<PeerMsg>>) {
        let links = self.cluster.as_mut().map(|c| &mut c.links);
        let link = links.and_then(|links| links.get_mut(usize::from(to.0 - AWAY)));
        let Some(link) = link.filter(|l| !l.closed) else { return };
        link.sent += 1;
        link.owes = false;
        let (run, number, heard) = (link.run, link.sent, link.heard);
        let letter = Letter { run, number, heard, places, msg };
        let first = link.out.is_empty();
        link.out.push_back(letter.clone());
        let (to, shard) = (link.node, link.shard);
        self.effects.push(Effect::Letter { to, shard, letter });
        if first {
            self.arm_letters();
        }
    }

    fn arm_letters(&mut self) {
        let at = self.plane.now.mono.after_millis(RESEND_MS);
        if let Some(cluster) = &mut self.cluster
            && !core::mem::replace(&mut cluster.resending, true)
        {
            self.at(at, Timer::Letters);
        }
    }

    /// Letters that nobody has confirmed are sent again.
    pub(crate) fn letters_due(&mut self) {
        let Some(cluster) = &mut self.cluster else { return };
        cluster.resending = false;
        let mut open = false;
        for link in &mut cluster.links {
            open |= !link.out.is_empty();
            let (to, shard) = (link.node, link.shard);
            let letters = link.again().into_iter();
            self.effects.extend(letters.map(|letter| Effect::Letter { to, shard, letter }));
        }
        if open {
            self.arm_letters();
        }
    }

    /// Confirms what came, where nothing else was written meanwhile.
    pub(crate) fn confirm_letters(&mut self) {
        let Some(cluster) = &mut self.cluster else { return };
        for link in cluster.links.iter_mut().filter(|l| l.owes) {
            link.owes = false;
            let (run, heard) = (link.run, link.heard);
            let letter = Letter { run, number: 0, heard, places: Vec::new(), msg: None };
            self.effects.push(Effect::Letter { to: link.node, shard: link.shard, letter });
        }
    }

    /// A letter came.
    pub(crate) fn letter_heard(&mut self, from: NodeId, shard: ShardIx, letter: Letter) {
        let (me, now) = (self.node(), self.plane.now.mono);
        let mut number = self.number_of(from, shard);
        let links = self.cluster.as_mut().map(|c| &mut c.links);
        let link = links.and_then(|links| links.get_mut(usize::from(number.0 - AWAY)));
        if let Some(link) = link.filter(|link| link.is_void_by(&letter)) {
            // Where both have just begun anew the one with the lower number does so once more, and says from where.
            let patience = if me < Some(from) { RESEND_MS } else { 10 * RESEND_MS };
            if now.micros_since(link.begun()) < patience * 1000 {
                return;
            }
            link.close();
            let former = core::mem::replace(&mut number, self.number_of(from, shard));
            // What is written from now on has to say that it goes on from there, or the other side would begin anew as well.
            if let Some(link) =
                self.cluster.as_mut().and_then(|c| c.links.get_mut(usize::from(number.0 - AWAY)))
            {
                link.heard = (letter.run, 0);
            }
            self.was_forgotten_by(former);
        }
        let Some(cluster) = &mut self.cluster else { return };
        let Some(link) = cluster.links.get_mut(usize::from(number.0 - AWAY)) else { return };
        if letter.run > link.heard.0 {
            link.heard = (letter.run, 0);
        }
        let (run, upto) = letter.heard;
        if run == link.run {
            let (to, shard) = (link.node, link.shard);
            let letters = link.confirm(upto).into_iter();
            self.effects.extend(letters.map(|letter| Effect::Letter { to, shard, letter }));
        }
        if letter.number == 0 {
            return;
        }
        if letter.run < link.heard.0 {
            return;
        }
        link.owes = true;
        if letter.number != link.heard.1 + 1 {
            // Again, or too early: what is missing is sent again.
            return;
        }
        link.heard.1 += 1;
        let Some(mut msg) = letter.msg else { return };
        let places: Vec<ShardIx> =
            letter.places.into_iter().map(|(node, shard)| self.number_of(node, shard)).collect();
        each_shard(&mut msg, |shard| *shard = places.get(usize::from(shard.0)).copied().unwrap_or(*shard));
        self.peer(number, *msg);
    }

    /// A node that was taken for gone is there after all, and may not have noticed: the store keeps the last state of its
    /// record alone. An empty letter of a new run tells it.
    pub(crate) fn write_again(&mut self, node: NodeId) {
        let links = self.cluster.iter().flat_map(|c| &c.links).filter(|l| l.node == node);
        let shards: BTreeSet<u16> = links.map(|l| l.shard.0).collect();
        for shard in shards {
            let number = self.number_of(node, ShardIx(shard));
            self.write(number, Vec::new(), None);
        }
    }

    /// Nobody is there any more to read, or they have taken this node for gone (`None`).
    pub(crate) fn close_links(&mut self, node: Option<NodeId>) {
        let Some(cluster) = &mut self.cluster else { return };
        let links = cluster.links.iter_mut().filter(|l| node.is_none_or(|node| l.node == node));
        links.for_each(Link::close);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(letters: u64) -> Link {
        let letter = |number| Letter { run: 1, number, heard: (0, 0), places: Vec::new(), msg: None };
        let (node, shard, out) = (NodeId(2), ShardIx(0), (1..=letters).map(letter).collect());
        Link {
            node,
            shard,
            run: 1,
            out,
            repeated: 0,
            sent: letters,
            heard: (0, 0),
            owes: false,
            closed: false,
        }
    }

    #[test]
    fn behind_a_lost_letter_all_is_sent_again_as_fast_as_it_is_confirmed() {
        let mut link = link(300);
        let (mut taken, mut again) = (0, link.again());
        while let Some(last) = again.last() {
            assert_eq!(again[0].number, taken + 1);
            taken = last.number;
            // The confirmation may come in parts.
            assert!(link.confirm(taken - 1).is_empty());
            again = link.confirm(taken);
        }
        assert_eq!((taken, link.out.len()), (300, 0));
    }

    #[test]
    fn where_nothing_was_lost_nothing_more_is_sent_again() {
        let mut link = link(300);
        assert_eq!(link.again().len(), RESEND_MAX);
        // It had them, and those behind them.
        assert!(link.confirm(200).is_empty());
        assert!(link.confirm(300).is_empty());
    }
}
