//! Members whose permissions differ. The leader knows no member's rules, so it learns from the deliveries that a member
//! *refuses*. A message that no connected member may receive is *withheld*, and later ones pass it.

use super::{Group, Groups, Member};
use crate::context::Context;
use crate::erasure::{Erasure, erase, erase_in_group};
use crate::message::{Message, QoS};
use crate::peer::delivery::Bounce;
use crate::peer::{GroupRef, MemberRef};
use crate::session::feed::{Feed, Queued, Source};
use crate::sys::Drop;
use crate::sys::drops::{Lost, Party, Role};
use alloc::collections::{BTreeMap, VecDeque};
use smallvec::SmallVec;

/// The most topics that are remembered per member. It exceeds the number of messages that can be withheld.
const MAX_TOPICS: usize = 2 * super::order::MAX_PARKED.0;

/// The hashes of the topics that a member has refused, each with whether the rules deny it to all clients.
#[derive(Clone, Debug, Default)]
pub(crate) struct RefusedTopics(BTreeMap<u64, bool>);

crate::field::newtypes!(RefusedTopics);

fn hash(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |h, b| (h ^ u64::from(*b)).wrapping_mul(0x0100_0000_01b3))
}

impl RefusedTopics {
    pub(super) fn insert(&mut self, message: &Message, is_denied_to_all: bool) {
        if self.0.len() >= MAX_TOPICS {
            self.0.clear();
        }
        self.0.insert(hash(message.topic().as_bytes()), is_denied_to_all);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn get(&self, message: &Message) -> Option<bool> {
        if self.is_empty() { None } else { self.0.get(&hash(message.topic().as_bytes())).copied() }
    }

    pub(super) fn contains(&self, message: &Message) -> bool {
        self.get(message).is_some()
    }
}

/// Why no member takes a message now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// It only has to wait for room.
    Busy,
    /// Every member that is receiving refuses it.
    Absent,
    /// Nobody will ever take it.
    Denied,
}

/// A declared group also keeps a message for the members that have yet to join. Its anchor stands for those.
pub(super) fn obstacle(members: &[Member], message: &Message, is_declared: bool) -> Obstacle {
    let mut refusals = 0;
    let mut is_denied_to_all = false;
    for member in members {
        match member.refused.get(message) {
            Some(to_all) => {
                refusals += 1;
                is_denied_to_all |= to_all;
            }
            None if member.window > 0 => return Obstacle::Busy,
            None => {}
        }
    }
    if refusals == 0 {
        Obstacle::Busy
    } else if refusals + usize::from(is_declared) >= members.len() && (is_denied_to_all || !is_declared) {
        Obstacle::Denied
    } else {
        Obstacle::Absent
    }
}

/// The withheld messages of a group without an order. An ordered group parks them with their keys.
#[derive(Debug, Default)]
pub(crate) struct Withheld {
    messages: VecDeque<Queued>,
    bytes: usize,
}

crate::field::fields! { Withheld { messages, bytes } }

impl Withheld {
    /// Takes the first message of `feed`. Returns false if there is no room for it.
    pub(super) fn take_front(&mut self, feed: &mut Feed) -> bool {
        let (max_messages, max_bytes) = super::order::MAX_PARKED;
        let has_room = self.messages.len() < max_messages && self.bytes < max_bytes;
        if has_room && let Some(queued) = feed.pop() {
            self.bytes += queued.message.size();
            self.messages.push_back(queued);
        }
        has_room
    }

    pub(super) fn erase(&mut self, erasures: &[Erasure]) {
        for queued in &mut self.messages {
            erase(erasures, &mut queued.message);
        }
        self.bytes = self.messages.iter().map(|queued| queued.message.size()).sum();
    }

    pub(super) fn return_to(&mut self, feed: &mut Feed) {
        core::mem::take(self).messages.into_iter().rev().for_each(|queued| feed.push_front(queued));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Queued> {
        self.messages.iter()
    }
}

impl Group {
    /// The number and size of the messages that have left the feed and are with no member.
    pub(super) fn parked_size(&self) -> (usize, usize) {
        let (count, bytes) = self.keys().map_or((0, 0), super::order::Keys::parked);
        (count + self.withheld.messages.len(), bytes + self.withheld.bytes)
    }

    /// Offers the withheld messages again, because the members or their permissions may have changed.
    pub(super) fn retry_withheld(&mut self) {
        if self.cursor.is_needed() {
            self.confirmations.await_denials();
        }
        if !self.withheld.messages.is_empty() || self.keys().is_some_and(super::order::Keys::withholds) {
            self.unpark();
        }
    }
}

impl Groups {
    /// Queues a refused QoS 0 delivery for the other members. A full queue takes no new messages, so it exceeds its limit
    /// only by those that were in transit.
    pub(crate) fn bounced(&mut self, cx: &mut Context, at: GroupRef, by: MemberRef, bounce: Bounce) {
        let Bounce { mut message, pos, is_denied_to_all } = bounce;
        let id = (at.idx, at.generation);
        // A reused link number can bring a message that was meant for another leader.
        if let Some(group) = self.get(id)
            && group.tenant == message.tenant
            && let Some(member) = group.members.iter_mut().find(|member| member.at.uid == by.uid)
        {
            member.refused.insert(&message, is_denied_to_all);
            if let Some(erasures) = cx.policies.of(group.tenant).erasures() {
                erase_in_group(erasures, &mut message);
            }
            let source = if pos.is_some() { Source::Log } else { Source::Live };
            let qos = message.qos;
            let retain = message.retain;
            group.feed.put_back(Queued { message, pos, source, qos, retain, sub_ids: SmallVec::new() });
            group.cursor.note_moved(cx);
            self.assign(cx, id);
        } else {
            let party = Party { tenant: message.tenant, role: Role::Group, name: "" };
            cx.clients.dropped(Drop::NotAuthorized, &party, &Lost::message(&message, QoS::AtMostOnce));
        }
    }
}
