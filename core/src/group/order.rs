//! Keeps each key's messages in order: all unacknowledged messages of a key are with one member, its *holder*.
//!
//! A key without such messages goes to the member that holds the fewest. If a key's holder is full, its messages are *parked*,
//! so that other keys can pass. They continue, with any member, once the holder has settled all that it has of that key.

use crate::declared::{GroupPolicy, OrderKey};
use crate::group::Member;
use crate::ids::SessionUid;
use crate::message::Message;
use crate::planted::ClusterBug;
use crate::session::feed::{Feed, Queued};
use crate::store::position::{Partition, Seq};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

/// The most messages and bytes that a group parks. Each is listed in the group's cursor.
const MAX_PARKED: (usize, usize) = (8192, 8 << 20);
/// The holder of a key that several members have, after a change of the order. No session has this ID.
const SEVERAL: SessionUid = SessionUid(0);

#[derive(Debug, Default)]
struct Key {
    holder: SessionUid,
    /// The number of its messages that the holder has not settled.
    held: u32,
    /// Messages that the holder has returned, by delivery number. They go before `parked`.
    returned: BTreeMap<u64, Queued>,
    /// Each with its number of arrival.
    parked: VecDeque<(u64, Queued)>,
}

/// The keys of an ordered group that have unsettled or parked messages.
#[derive(Debug, Default)]
pub(super) struct Keys {
    order: OrderKey,
    single_active: bool,
    seed: u64,
    keys: BTreeMap<u64, Key>,
    /// The keys whose parked messages can be assigned.
    ready: VecDeque<u64>,
    /// The number and size of the parked and returned messages.
    parked: (usize, usize),
    arrivals: u64,
    /// The QoS 2 messages that members have started under an earlier leader, each with its key. They are never settled
    /// here; a later join shows that they are complete.
    inherited: BTreeMap<(Partition, Seq), u64>,
}

crate::field::fields! {
    Key { holder, held, returned, parked }
    Keys { order, single_active, seed, keys, ready, parked, arrivals, inherited }
}

/// The outcome of [`Keys::next`].
pub(super) enum Next {
    /// Deliver this message to the member with this index.
    Deliver(usize, Queued),
    /// Nothing is to be delivered, but the next call may find something.
    Again,
    Blocked,
}

impl Keys {
    pub fn new(policy: &GroupPolicy, seed: u64) -> Keys {
        let order = if policy.single_active { OrderKey::None } else { policy.order };
        Keys { order, single_active: policy.single_active, seed, ..Keys::default() }
    }

    /// The number and size of the messages that wait here.
    pub const fn parked(&self) -> (usize, usize) {
        self.parked
    }

    /// The waiting messages, each with the member that holds it up, if any.
    pub fn waiting(&self) -> impl Iterator<Item = (Option<SessionUid>, &Queued)> {
        self.keys.values().flat_map(|key| {
            let messages = key.returned.values().chain(key.parked.iter().map(|(_, queued)| queued));
            messages.map(|queued| ((key.held > 0).then_some(key.holder), queued))
        })
    }

    /// Records that a member has a message.
    pub fn hold(&mut self, message: &Message, member: SessionUid) {
        let key = self.keys.entry(self.order.of(message, self.seed)).or_default();
        key.holder = if key.held == 0 || key.holder == member { member } else { SEVERAL };
        key.held += 1;
    }

    /// Records the end of the delivery with this number. With `is_returned`, the message is assigned again.
    pub fn release(&mut self, number: u64, queued: Queued, is_returned: bool) {
        let hash = self.order.of(&queued.message, self.seed);
        if is_returned {
            self.parked = (self.parked.0 + 1, self.parked.1 + queued.message.size());
            self.keys.entry(hash).or_default().returned.insert(number, queued);
        }
        self.release_one(hash);
    }

    /// Holds a message's key for the member that has started its delivery, if there is one.
    pub fn inherit(&mut self, at: (Partition, Seq), message: &Message, members: &[Member]) {
        if let Some(member) = members.iter().find(|member| member.holds.contains(&at))
            && self.inherited.insert(at, self.order.of(message, self.seed)).is_none()
        {
            self.hold(message, member.at.uid);
        }
    }

    /// Releases the inherited messages that no member has any more.
    pub fn release_inherited(&mut self, members: &[Member]) {
        let is_complete =
            |at: &(Partition, Seq), _: &mut u64| !members.iter().any(|member| member.holds.contains(at));
        for (_, hash) in Vec::from_iter(self.inherited.extract_if(.., is_complete)) {
            self.release_one(hash);
        }
    }

    pub fn has_inherited_from(&self, member: &Member) -> bool {
        member.holds.iter().any(|at| self.inherited.contains_key(at))
    }

    fn release_one(&mut self, hash: u64) {
        let key = self.keys.entry(hash).or_default();
        debug_assert!(key.held > 0, "every outstanding message is held");
        key.held = key.held.saturating_sub(1);
        if key.held > 0 {
            return;
        }
        while let Some((_, queued)) = key.returned.pop_last() {
            key.parked.push_front((0, queued));
        }
        if key.parked.is_empty() {
            self.keys.remove(&hash);
        } else {
            self.ready.push_back(hash);
        }
    }

    /// The member that takes a key which nobody holds. `turn` received the last message.
    fn least_loaded(&self, members: &[Member], turn: usize) -> Option<usize> {
        if self.single_active {
            let holder = self.keys.values().find(|key| key.held > 0).map(|key| key.holder);
            let active = members.iter().position(|member| Some(member.at.uid) == holder);
            let active = active.or_else(|| members.iter().position(|member| member.window > 0));
            return active.filter(|index| members[*index].is_free());
        }
        let first = turn.wrapping_add(1) % members.len().max(1);
        let free = (first..members.len()).chain(0..first).filter(|index| members[*index].is_free());
        free.min_by_key(|index| members[*index].held)
    }

    /// Chooses the next delivery, from the parked messages or from the front of `feed`. The caller has to report it with
    /// [`Keys::hold`].
    pub fn next(&mut self, feed: &mut Feed, members: &[Member], turn: usize, may_park: bool) -> Next {
        let Some(free) = self.least_loaded(members, turn) else { return Next::Blocked };
        let receiver = |key: &Key| {
            if key.held == 0 || ClusterBug::KeyHolderIgnored.is_injected() {
                return Some(free);
            }
            let holder = members.iter().position(|member| member.at.uid == key.holder);
            holder.filter(|index| members[*index].is_free() && key.returned.is_empty())
        };
        if let Some(hash) = self.ready.front() {
            let Some((member, (_, queued))) =
                self.keys.get_mut(hash).and_then(|key| Some((receiver(key)?, key.parked.pop_front()?)))
            else {
                self.ready.pop_front();
                return Next::Again;
            };
            self.parked = (self.parked.0 - 1, self.parked.1 - queued.message.size());
            return Next::Deliver(member, queued);
        }
        let Some(front) = feed.pending().front() else { return Next::Blocked };
        let Some(key) = self.keys.get_mut(&self.order.of(&front.message, self.seed)) else {
            return feed.pop().map_or(Next::Blocked, |queued| Next::Deliver(free, queued));
        };
        if let Some(member) = receiver(key).filter(|_| key.parked.is_empty()) {
            return feed.pop().map_or(Next::Blocked, |queued| Next::Deliver(member, queued));
        }
        let has_room = may_park && self.parked.0 < MAX_PARKED.0 && self.parked.1 < MAX_PARKED.1;
        let Some(queued) = has_room.then(|| feed.pop()).flatten() else { return Next::Blocked };
        self.parked = (self.parked.0 + 1, self.parked.1 + queued.message.size());
        self.arrivals += 1;
        key.parked.push_back((self.arrivals, queued));
        Next::Again
    }

    /// Returns the parked messages to the front of `feed`, in their order of arrival. Returned messages of a key that is
    /// still held stay, unless `is_final`, because they have to wait for the rest.
    pub fn unpark(&mut self, feed: &mut Feed, is_final: bool) {
        let mut all = Vec::new();
        for key in self.keys.values_mut() {
            if is_final {
                all.extend(core::mem::take(&mut key.returned).into_values().map(|queued| (0, queued)));
            }
            all.extend(key.parked.drain(..));
        }
        self.keys.retain(|_, key| key.held > 0);
        self.ready.clear();
        all.sort_by_key(|(arrival, _)| *arrival);
        for (_, queued) in all.into_iter().rev() {
            self.parked = (self.parked.0 - 1, self.parked.1 - queued.message.size());
            feed.push_front(queued);
        }
    }
}
