//! Keeps each key's messages in order: all unacknowledged messages of a key are with one member, its *holder*.
//!
//! A key without such messages goes to the member that holds the fewest. If a key's holder is full, its messages are *parked*,
//! so that other keys can pass. They continue, with any member, once the holder has settled all that it has of that key.

use super::refusals::{self, Obstacle};
use crate::declared::{GroupPolicy, OrderKey};
use crate::erasure::{Erasure, erase_in_group};
use crate::group::Member;
use crate::ids::SessionUid;
use crate::message::Message;
use crate::planted::ClusterBug;
use crate::session::feed::{Feed, Queued};
use crate::store::position::{Partition, Seq};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;

/// The most messages and bytes that a group parks. Each is listed in the group's cursor.
pub(super) const MAX_PARKED: (usize, usize) = (8192, 8 << 20);
/// The holder of a key that several members have, after a change of the order. No session has this ID.
const SEVERAL: SessionUid = SessionUid(0);

#[derive(Debug, Default)]
struct Hold {
    holder: SessionUid,
    /// The number of the key's messages that the holder has not settled; at least 1.
    count: u32,
}

/// The messages of one key that wait.
#[derive(Debug, Default)]
struct Waiting {
    /// Messages that the holder has returned, by delivery number. They go before `parked`.
    returned: BTreeMap<u64, Queued>,
    /// Each with its number of arrival, or 0 if it was returned.
    parked: VecDeque<(u64, Queued)>,
}

impl Waiting {
    fn is_empty(&self) -> bool {
        self.returned.is_empty() && self.parked.is_empty()
    }
}

/// The keys of an ordered group that have unsettled or parked messages.
#[derive(Debug, Default)]
pub(super) struct Keys {
    order: OrderKey,
    single_active: bool,
    seed: u64,
    /// Every delivery changes this, so it is a hash map. It is never iterated, because its order is arbitrary.
    holds: HashMap<u64, Hold, FixedState>,
    waiting: BTreeMap<u64, Waiting>,
    /// The keys whose parked messages can be assigned.
    ready: VecDeque<u64>,
    /// The number and size of the parked and returned messages.
    parked: (usize, usize),
    arrivals: u64,
    /// A key is parked without a holder, because the members refuse its next message.
    withholds: bool,
    /// The QoS 2 messages that members have started under an earlier leader, each with its key. They are never settled
    /// here; a later join shows that they are complete.
    inherited: BTreeMap<(Partition, Seq), u64>,
}

crate::field::fields! {
    Hold { holder, count }
    Waiting { returned, parked }
    Keys { order, single_active, seed, holds, waiting, ready, parked, arrivals, withholds, inherited }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Choice {
    Member(usize),
    AwaitHolder,
    Refused(Obstacle),
}

/// The outcome of [`Keys::next`].
pub(super) enum Next {
    /// Deliver this message to the member with this index.
    Deliver(usize, Queued),
    /// Drop this message, which nobody may receive.
    Denied(Queued),
    /// Nothing is to be delivered, but the next call may find something.
    Again,
    Blocked,
}

/// The keys in a feed, collected on demand. It is valid only while messages are appended to that feed.
#[derive(Default)]
pub(super) struct QueuedKeys {
    hashes: BTreeSet<u64>,
    /// The number of the feed's messages that `hashes` covers.
    scanned: usize,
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

    pub const fn withholds(&self) -> bool {
        self.withholds
    }

    /// The waiting messages, each with the member that holds it up, if any.
    pub fn waiting(&self) -> impl Iterator<Item = (Option<SessionUid>, &Queued)> {
        self.waiting.iter().flat_map(|(hash, key)| {
            let holder = self.holds.get(hash).map(|hold| hold.holder);
            let messages = key.returned.values().chain(key.parked.iter().map(|(_, queued)| queued));
            messages.map(move |queued| (holder, queued))
        })
    }

    /// The waiting messages, except the returned ones whose key is still held.
    pub fn droppable(&self) -> impl Iterator<Item = &Queued> {
        self.waiting.values().flat_map(|key| &key.parked).map(|(_, queued)| queued)
    }

    /// Whether a message with the same key is queued or parked.
    pub fn would_overtake(&self, message: &Message, feed: &Feed, queued_keys: &mut QueuedKeys) -> bool {
        for queued in feed.pending().iter().skip(queued_keys.scanned) {
            queued_keys.hashes.insert(self.order.of(&queued.message, self.seed));
        }
        queued_keys.scanned = feed.pending().len();
        let hash = self.order.of(message, self.seed);
        self.waiting.contains_key(&hash) || queued_keys.hashes.contains(&hash)
    }

    pub fn erase(&mut self, erasures: &[Erasure]) {
        for key in self.waiting.values_mut() {
            for queued in key.returned.values_mut().chain(key.parked.iter_mut().map(|(_, queued)| queued)) {
                erase_in_group(erasures, &mut queued.message);
            }
        }
        self.parked.1 = self.waiting().map(|(_, queued)| queued.message.size()).sum();
    }

    /// Records that a member has a message.
    pub fn hold(&mut self, message: &Message, member: SessionUid) {
        let hold = self.holds.entry(self.order.of(message, self.seed)).or_default();
        hold.holder = if hold.count == 0 || hold.holder == member { member } else { SEVERAL };
        hold.count += 1;
    }

    /// Records the end of the delivery with this number. With `is_returned`, the message is assigned again.
    pub fn release(&mut self, number: u64, queued: Queued, is_returned: bool) {
        let hash = self.order.of(&queued.message, self.seed);
        if is_returned {
            self.parked = (self.parked.0 + 1, self.parked.1 + queued.message.size());
            self.waiting.entry(hash).or_default().returned.insert(number, queued);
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

    /// The log positions of the inherited messages.
    pub fn inherited(&self) -> impl Iterator<Item = (Partition, Seq)> {
        self.inherited.keys().copied()
    }

    pub fn has_inherited_from(&self, member: &Member) -> bool {
        member.holds.iter().any(|at| self.inherited.contains_key(at))
    }

    fn release_one(&mut self, hash: u64) {
        match self.holds.entry(hash) {
            Entry::Occupied(mut hold) if hold.get().count > 1 => {
                hold.get_mut().count -= 1;
                return;
            }
            Entry::Occupied(hold) => _ = hold.remove(),
            Entry::Vacant(_) => debug_assert!(false, "every outstanding message is held"),
        }
        let Some(key) = self.waiting.get_mut(&hash) else { return };
        while let Some((_, queued)) = key.returned.pop_last() {
            key.parked.push_front((0, queued));
        }
        self.ready.push_back(hash);
    }

    /// The member that takes a key which nobody holds. `turn` received the last message.
    fn least_loaded(&self, members: &[Member], turn: usize, message: Option<&Message>) -> Option<usize> {
        let accepts = |member: &Member| message.is_none_or(|message| !member.refused.contains(message));
        if self.single_active {
            // Without an order, all messages have the key 0.
            let holder = self.holds.get(&0).map(|hold| hold.holder);
            let active = members.iter().position(|member| Some(member.at.uid) == holder);
            let active =
                active.or_else(|| members.iter().position(|member| member.window > 0 && accepts(member)));
            return active.filter(|index| members[*index].is_free());
        }
        let first = turn.wrapping_add(1) % members.len().max(1);
        let free = (first..members.len())
            .chain(0..first)
            .filter(|index| members[*index].is_free() && accepts(&members[*index]));
        free.min_by_key(|index| members[*index].held)
    }

    /// What to do with the first message of a key. `free` is the least loaded member.
    fn choose(&self, hash: u64, message: &Message, members: &[Member], free: usize) -> Choice {
        if let Some(hold) = self.holds.get(&hash)
            && !ClusterBug::KeyHolderIgnored.is_injected()
        {
            let has_returns = self.waiting.get(&hash).is_some_and(|key| !key.returned.is_empty());
            return match members.iter().position(|member| member.at.uid == hold.holder) {
                Some(holder) if members[holder].takes(message) && !has_returns => Choice::Member(holder),
                _ => Choice::AwaitHolder,
            };
        }
        if !members[free].refused.contains(message) {
            return Choice::Member(free);
        }
        match self.least_loaded(members, free, Some(message)) {
            Some(member) => Choice::Member(member),
            None => Choice::Refused(refusals::obstacle(members, message, true)),
        }
    }

    /// The message that [`Keys::next`] will consider.
    pub fn upcoming<'a>(&'a self, feed: &'a Feed) -> Option<&'a Queued> {
        match self.ready.front() {
            Some(hash) => self.waiting.get(hash)?.parked.front().map(|(_, queued)| queued),
            None => feed.pending().front(),
        }
    }

    /// Chooses the next delivery, from the parked messages or from the front of `feed`. The caller has to report it with
    /// [`Keys::hold`].
    pub fn next(&mut self, feed: &mut Feed, members: &[Member], turn: usize, may_park: bool) -> Next {
        let Some(free) = self.least_loaded(members, turn, None) else { return Next::Blocked };
        if let Some(&hash) = self.ready.front() {
            let first = self.waiting.get(&hash).and_then(|key| key.parked.front());
            let choice = first
                .map_or(Choice::AwaitHolder, |(_, queued)| self.choose(hash, &queued.message, members, free));
            return match choice {
                Choice::Member(member) => {
                    self.pop_parked(hash).map_or(Next::Blocked, |queued| Next::Deliver(member, queued))
                }
                Choice::Refused(Obstacle::Denied) => {
                    self.pop_parked(hash).map_or(Next::Blocked, Next::Denied)
                }
                Choice::Refused(Obstacle::Busy) => Next::Blocked,
                Choice::Refused(Obstacle::Absent) | Choice::AwaitHolder => {
                    self.withholds |= choice != Choice::AwaitHolder;
                    self.ready.pop_front();
                    Next::Again
                }
            };
        }
        let Some(front) = feed.pending().front() else { return Next::Blocked };
        let hash = self.order.of(&front.message, self.seed);
        if self.waiting.get(&hash).is_none_or(|key| key.parked.is_empty()) {
            match self.choose(hash, &front.message, members, free) {
                Choice::Member(member) => {
                    return feed.pop().map_or(Next::Blocked, |queued| Next::Deliver(member, queued));
                }
                Choice::Refused(Obstacle::Denied) => return feed.pop().map_or(Next::Blocked, Next::Denied),
                Choice::Refused(Obstacle::Busy) => return Next::Blocked,
                Choice::Refused(Obstacle::Absent) => self.withholds = true,
                Choice::AwaitHolder => {}
            }
        }
        let has_room = may_park && self.parked.0 < MAX_PARKED.0 && self.parked.1 < MAX_PARKED.1;
        let Some(queued) = has_room.then(|| feed.pop()).flatten() else { return Next::Blocked };
        self.parked = (self.parked.0 + 1, self.parked.1 + queued.message.size());
        self.arrivals += 1;
        self.waiting.entry(hash).or_default().parked.push_back((self.arrivals, queued));
        Next::Again
    }

    fn pop_parked(&mut self, hash: u64) -> Option<Queued> {
        let key = self.waiting.get_mut(&hash)?;
        let (_, queued) = key.parked.pop_front()?;
        if key.is_empty() {
            self.waiting.remove(&hash);
        }
        self.parked = (self.parked.0 - 1, self.parked.1 - queued.message.size());
        Some(queued)
    }

    /// Returns the parked messages to `feed`, with the oldest at its front. Returned messages of a key that is
    /// still held stay, unless `is_final`, because they have to wait for the rest.
    pub fn unpark(&mut self, feed: &mut Feed, is_final: bool) {
        let mut all = Vec::new();
        for key in self.waiting.values_mut() {
            if is_final {
                all.extend(core::mem::take(&mut key.returned).into_values().map(|queued| (0, queued)));
            }
            all.extend(key.parked.drain(..));
        }
        self.waiting.retain(|_, key| !key.is_empty());
        self.ready.clear();
        self.withholds = false;
        all.sort_by_key(|(arrival, _)| *arrival);
        let mut returned = Vec::new();
        for (arrival, queued) in all.into_iter().rev() {
            self.parked = (self.parked.0 - 1, self.parked.1 - queued.message.size());
            if arrival == 0 {
                returned.push(queued);
            } else {
                feed.push_front(queued);
            }
        }
        returned.reverse();
        super::requeue::merge(feed, returned, |message| self.order.of(message, self.seed));
    }
}
