//! What a session is still owed of retained messages because of its SUBSCRIBEs. Retained messages are sent
//! in byte order of their names, so how far a replay is, is a name; it moves when a message leaves the
//! queue, and is stored with the cursor, so a lost connection or a restart goes on from there.
//!
//! Replays are numbered. The stored filter names the replay that its SUBSCRIBE began, so that both are one
//! write; the cursor tells up to which number it knows them, and where those are that are not over.

use crate::session::feed::Source;
use crate::session::record::{CursorRecord, StoredReplay};
use crate::session::{Session, Subscription};
use crate::store::position::Position;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

/// Filters of replays that are remembered, bytes: half of what a cluster's store takes.
const REPLAYS_MAX: usize = 4 << 20;

/// One replay.
#[derive(Clone, Debug)]
pub(crate) struct Replay {
    pub filter: Box<str>,
    pub number: u64,
    /// What is retained above this comes through the subscription. `None` = its SUBSCRIBE is not answered.
    pub fence: Option<Position>,
    /// The last name that left the queue; empty = none.
    pub after: String,
    /// Its messages in the queue.
    pub queued: u32,
    /// Nothing follows behind what is queued.
    pub scanned: bool,
}

/// All replays of a session.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replays {
    /// By number.
    pub all: BTreeMap<u64, Replay>,
    /// Their numbers, by filter.
    of: BTreeMap<Box<str>, BTreeSet<u64>>,
    /// Bytes of their filters.
    filter_bytes: usize,
    /// The last number given.
    pub last: u64,
    /// Names of retained messages in flight whose bodies a restart took, by packet id.
    pub names: BTreeMap<u16, Box<str>>,
}

crate::field::fields! { Replays { all, of, filter_bytes, last, names } }

impl Replays {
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
        let Some(numbers) = self.of.get_mut(&replay.filter) else { return };
        numbers.remove(&number);
        if numbers.is_empty() {
            self.of.remove(&replay.filter);
        }
    }

    /// Ends a replay that owes nothing any more; true if it is one.
    fn end_if_finished(&mut self, number: u64) -> bool {
        let finished = self.all.get(&number).is_some_and(|r| r.scanned && r.queued == 0);
        if finished {
            self.end(number);
        }
        finished
    }
}

impl Session {
    /// Notes that a SUBSCRIBE of the filter will owe retained messages; returns the number of the replay.
    pub fn owe_replay(&mut self, filter: &str) -> u64 {
        let replays = self.replays.get_or_insert_default();
        replays.last += 1;
        let number = replays.last;
        replays.begin(filter, number, None, String::new());
        number
    }

    /// Whether one more can be remembered: all stand in the session's cursor, which has to fit into one value of the store.
    pub fn has_room_for_replay(&self) -> bool {
        self.replays.as_ref().is_none_or(|r| r.filter_bytes < REPLAYS_MAX)
    }

    /// The replay that a stored filter names: the latest of the filter; 0 = none.
    pub fn replay_of(&self, filter: &str) -> u64 {
        let numbers = self.replays.as_ref().and_then(|r| r.of.get(filter));
        numbers.and_then(BTreeSet::last).copied().unwrap_or(0)
    }

    /// The replay with this number.
    pub fn replay(&mut self, number: u64) -> Option<&mut Replay> {
        self.replays.as_mut()?.all.get_mut(&number)
    }

    /// Forgets a replay.
    pub fn end_replay(&mut self, number: u64) {
        if let Some(replays) = &mut self.replays {
            replays.end(number);
        }
    }

    /// Forgets the replays of a filter with lower numbers than `before`.
    pub fn end_replays_of(&mut self, filter: &str, before: u64) {
        let Some(replays) = &mut self.replays else { return };
        while let Some(number) =
            replays.of.get(filter).and_then(BTreeSet::first).copied().filter(|n| *n < before)
        {
            replays.end(number);
        }
    }

    /// A message of a replay left the queue; true if that ended the replay.
    pub fn replay_left(&mut self, number: u64, name: &str) -> bool {
        let Some(replay) = self.replay(number) else { return false };
        replay.queued = replay.queued.saturating_sub(1);
        replay.after.clear();
        replay.after.push_str(name);
        self.replays.as_mut().is_some_and(|r| r.end_if_finished(number))
    }

    /// All of a replay is queued; true if that ended it.
    pub fn replay_scanned(&mut self, number: u64) -> bool {
        let Some(replay) = self.replay(number) else { return false };
        replay.scanned = true;
        self.replays.as_mut().is_some_and(|r| r.end_if_finished(number))
    }

    /// Entries were taken from the queue, not by sending them.
    pub fn recount_replays(&mut self) {
        let Some(replays) = &mut self.replays else { return };
        replays.all.values_mut().for_each(|replay| replay.queued = 0);
        for queued in &self.feed.pending {
            if let Source::Retained { replay } = queued.source
                && let Some(replay) = replays.all.get_mut(&replay)
            {
                replay.queued += 1;
            }
        }
        let numbers: Vec<u64> = replays.all.keys().copied().collect();
        for number in numbers {
            replays.end_if_finished(number);
        }
    }

    /// The connection is gone, and the queue with it: replays go on from their places.
    pub fn park_replays(&mut self) {
        for replay in self.replays.iter_mut().flat_map(|r| r.all.values_mut()) {
            replay.queued = 0;
            replay.scanned = false;
        }
    }

    /// What the cursor says of replays.
    pub fn stored_replays(&self) -> (u64, Vec<StoredReplay>) {
        let Some(replays) = &self.replays else { return (0, Vec::new()) };
        let stored = |r: &Replay| StoredReplay {
            filter: r.filter.clone(),
            number: r.number,
            fence: r.fence.clone(),
            after: Box::from(&*r.after),
        };
        (replays.last, replays.all.values().map(stored).collect())
    }

    /// After a restart: what is owed of the filter. `revision` = of the filter's record; what was retained
    /// when the SUBSCRIBE came lies below it.
    pub fn restore_replay(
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
        let replays = self.replays.get_or_insert_default();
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
