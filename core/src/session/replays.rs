//! A *replay* sends the retained messages that match one filter of a SUBSCRIBE. They are sent in byte
//! order of their topics, so a replay's progress is a topic name. It advances when a message leaves the queue
//! and is stored with the cursor, so the replay resumes after a reconnect or a restart.
//!
//! Replays are numbered. A filter's record holds the number of its replay, so one write stores both. The
//! cursor holds the highest number that it knows and the progress of each unfinished replay.

use crate::invariant::DebugExpect;
use crate::session::Subscription;
use crate::session::feed::{Feed, Source};
use crate::session::record::{CursorRecord, StoredReplay};
use crate::store::position::Position;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

/// Limit on the total filter bytes of a session's tracked replays: half of a cluster store's maximum value
/// size.
const REPLAYS_MAX: usize = 4 << 20;

/// How a queued message belongs to a replay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplayPart {
    /// The replay's number; 0 if it is not tracked.
    pub number: u64,
    /// It is sent ahead of the topic order. The replay does not end before it has left the queue, but its progress does not
    /// advance, so the message is repeated if the replay has to resume.
    pub is_early: bool,
}

crate::field::in_raw_form!(ReplayPart);

impl ReplayPart {
    /// A snapshot has `is_early` in the top bit of the number.
    fn to_raw(self) -> u64 {
        self.number | u64::from(self.is_early) << 63
    }

    const fn from_raw(raw: u64) -> ReplayPart {
        ReplayPart { number: raw & (u64::MAX >> 1), is_early: raw >> 63 != 0 }
    }
}

/// The delivery of retained messages for one filter of one SUBSCRIBE.
#[derive(Clone, Debug)]
pub(crate) struct Replay {
    pub filter: Box<str>,
    pub number: u64,
    /// The log position that separates the replay from the subscription: messages retained after it arrive
    /// through the subscription instead. `None` until the SUBSCRIBE is acknowledged.
    pub fence: Option<Position>,
    /// The last topic that left the queue; empty if none.
    pub after: String,
    /// Number of its messages in the queue.
    pub queued: u32,
    /// The scan is complete, so only the queued messages remain.
    pub scanned: bool,
}

/// All replays of a session. Allocated on first use.
#[derive(Debug, Default)]
pub(crate) struct Replays(Option<Box<Table>>);

crate::field::newtypes!(Replays);

/// The contents of [`Replays`].
#[derive(Clone, Debug, Default)]
struct Table {
    /// Unfinished replays by number.
    all: BTreeMap<u64, Replay>,
    /// Replay numbers by filter.
    of: BTreeMap<Box<str>, BTreeSet<u64>>,
    /// Total length of the filters in `all`.
    filter_bytes: usize,
    /// The last number assigned.
    last: u64,
    /// Topics of in-flight retained messages whose bodies must be reloaded after a restart, by packet ID.
    names: BTreeMap<u16, Box<str>>,
}

crate::field::fields! { Table { all, of, filter_bytes, last, names } }

impl Table {
    fn begin(&mut self, filter: &str, number: u64, fence: Option<Position>, after: String) {
        let filter = Box::from(filter);
        let replay = Replay { filter, number, fence, after, queued: 0, scanned: false };
        self.filter_bytes += replay.filter.len();
        self.of.entry(replay.filter.clone()).or_default().insert(number);
        self.all.insert(number, replay);
    }

    fn end(&mut self, number: u64) {
        let Some(replay) = self.all.remove(&number) else { return };
        self.filter_bytes -= replay.filter.len();
        let Some(numbers) = self.of.get_mut(&replay.filter).debug_expect("every replay is indexed") else {
            return;
        };
        numbers.remove(&number);
        if numbers.is_empty() {
            self.of.remove(&replay.filter);
        }
        // A map that has become empty keeps its last node, and almost every session has had a replay.
        if self.all.is_empty() {
            self.all = BTreeMap::new();
            self.of = BTreeMap::new();
        }
    }

    /// Ends a replay that has nothing left to send. Returns true if it did.
    fn end_if_finished(&mut self, number: u64) -> bool {
        let finished = self.all.get(&number).is_some_and(|r| r.scanned && r.queued == 0);
        if finished {
            self.end(number);
        }
        finished
    }
}

impl Replays {
    /// The unfinished replays, in order of their numbers.
    pub fn iter(&self) -> impl Iterator<Item = &Replay> {
        self.0.iter().flat_map(|table| table.all.values())
    }

    /// Continues the numbering of a stored cursor.
    pub fn resume_numbers(&mut self, last: u64) {
        if last > 0 {
            self.0.get_or_insert_default().last = last;
        }
    }

    /// Records the topic of an in-flight retained message whose body has to be reloaded.
    pub fn add_missing_body(&mut self, packet_id: u16, topic: Box<str>) {
        self.0.get_or_insert_default().names.insert(packet_id, topic);
    }

    pub fn missing_body(&self, packet_id: u16) -> Option<&str> {
        self.0.as_ref()?.names.get(&packet_id).map(|topic| &**topic)
    }

    /// The topics of all bodies that have to be reloaded.
    pub fn missing_bodies(&self) -> Vec<Box<str>> {
        self.0.iter().flat_map(|table| table.names.values()).cloned().collect()
    }

    /// Forgets the missing bodies. Returns true if there were any.
    pub fn clear_missing_bodies(&mut self) -> bool {
        self.0.as_mut().is_some_and(|table| !core::mem::take(&mut table.names).is_empty())
    }

    /// Registers a replay for a SUBSCRIBE to `filter` and returns its number.
    pub fn begin(&mut self, filter: &str) -> u64 {
        let replays = self.0.get_or_insert_default();
        replays.last += 1;
        let number = replays.last;
        replays.begin(filter, number, None, String::new());
        number
    }

    /// Whether another replay can be tracked. All replays are stored in the cursor, which must fit into one
    /// value.
    pub fn has_room(&self) -> bool {
        self.0.as_ref().is_none_or(|r| r.filter_bytes < REPLAYS_MAX)
    }

    /// The number of the filter's latest replay, for its stored record; 0 if none.
    pub fn latest_of(&self, filter: &str) -> u64 {
        let numbers = self.0.as_ref().and_then(|r| r.of.get(filter));
        numbers.and_then(BTreeSet::last).copied().unwrap_or(0)
    }

    pub fn get_mut(&mut self, number: u64) -> Option<&mut Replay> {
        self.0.as_mut()?.all.get_mut(&number)
    }

    pub fn end(&mut self, number: u64) {
        if let Some(replays) = &mut self.0 {
            replays.end(number);
        }
    }

    /// Ends the filter's replays whose number is below `before`.
    pub fn end_of_filter(&mut self, filter: &str, before: u64) {
        let Some(replays) = &mut self.0 else { return };
        while let Some(number) =
            replays.of.get(filter).and_then(BTreeSet::first).copied().filter(|n| *n < before)
        {
            replays.end(number);
        }
    }

    /// Records that a replay's message has left the queue. Returns true if that ended the replay.
    pub fn message_left(&mut self, part: ReplayPart, name: &str) -> bool {
        let ReplayPart { number, is_early } = part;
        let Some(replay) = self.get_mut(number) else { return false };
        replay.queued = replay.queued.saturating_sub(1);
        if !is_early {
            replay.after.clear();
            replay.after.push_str(name);
        }
        self.0.as_mut().is_some_and(|r| r.end_if_finished(number))
    }

    /// Records that all of a replay's messages have been queued. Returns true if that ended the replay.
    pub fn scan_finished(&mut self, number: u64) -> bool {
        let Some(replay) = self.get_mut(number) else { return false };
        replay.scanned = true;
        self.0.as_mut().is_some_and(|r| r.end_if_finished(number))
    }

    /// Recounts each replay's queued messages after entries were removed without being sent.
    pub fn recount(&mut self, feed: &Feed) {
        let Some(replays) = &mut self.0 else { return };
        replays.all.values_mut().for_each(|replay| replay.queued = 0);
        for queued in feed.pending() {
            if let Source::Retained { replay } = queued.source
                && let Some(replay) = replays.all.get_mut(&replay.number)
            {
                replay.queued += 1;
            }
        }
        let numbers: Vec<u64> = replays.all.keys().copied().collect();
        for number in numbers {
            replays.end_if_finished(number);
        }
    }

    /// Resets the replays when a disconnect clears the queue. Each resumes later from its last topic.
    pub fn park(&mut self) {
        for replay in self.0.iter_mut().flat_map(|r| r.all.values_mut()) {
            replay.queued = 0;
            replay.scanned = false;
        }
    }

    /// The last replay number and the unfinished replays, for the cursor record.
    pub fn to_stored(&self) -> (u64, Vec<StoredReplay>) {
        let Some(replays) = &self.0 else { return (0, Vec::new()) };
        let stored = |r: &Replay| StoredReplay {
            filter: r.filter.clone(),
            number: r.number,
            fence: r.fence.clone(),
            after: Box::from(&*r.after),
        };
        (replays.last, replays.all.values().map(stored).collect())
    }

    /// Restores the replay `number` of a filter after a restart, unless the stored cursor `known` shows that
    /// it has finished or the subscription is QoS 0. `revision` is the log position at which the filter's
    /// record was written, and serves as the fence if the cursor has none.
    pub fn restore(
        &mut self,
        filter: &str,
        number: u64,
        known: &CursorRecord,
        revision: Position,
        subscription: &Subscription,
    ) {
        if number == 0 {
            return;
        }
        let listed = known.replays.iter().find(|r| r.number == number && &*r.filter == filter);
        let replays = self.0.get_or_insert_default();
        replays.last = replays.last.max(number).max(known.replays_upto);
        if !subscription.is_durable() || (listed.is_none() && number <= known.replays_upto) {
            return;
        }
        let fence = listed.and_then(|r| r.fence.clone()).unwrap_or(revision);
        replays.begin(
            filter,
            number,
            Some(fence),
            listed.map_or_else(String::new, |r| String::from(&*r.after)),
        );
    }
}
