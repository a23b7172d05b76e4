//! Brings a tenant below its size limit by deleting the oldest messages of its largest queues.
//!
//! A *queue* is the backlog of one filter, or the messages that were stored for one reader. A message is deleted only if all
//! queues that need it are among the largest. Each of them gets a cut (`index/cuts.rs`), which tells its readers what they
//! have lost. Whatever excess remains is left to the tenant's trim mark (`index/trim.rs`).

mod level;
mod queues;

use crate::index::blocks::Place;
use crate::index::evicted::reader_of_name;
use crate::index::holds::{Holds, TenantHolds};
use crate::index::select::{Slice, Wanted};
use crate::release::{STEPS, forget_spills};
use crate::shared::Shared;
use level::{Cutter, Queue, Survey};
use mast_core::store::notice::StoreNotice;
use mast_core::store::position::Seq;
use mast_core::store::read::LogRead;
use queues::Queues;
use std::collections::BTreeMap;

/// Ends a round, after the unneeded messages and the history have made all the room that they can.
pub(super) fn shorten(shared: &Shared, holds: &Holds<'_>) {
    let slots = shared.index().tenants.len() as u32;
    for slot in 0..slots {
        let index = shared.index();
        let tenant = index.tenants.get(slot);
        let Some(id) = tenant.loaded_id() else { continue };
        let has_cuts = !tenant.cuts.is_empty();
        let excess = if tenant.ended { 0 } else { index.excess(slot, &shared.options.trim) };
        drop(index);
        let round = Round { shared, slot, holds: holds.of(id), head: holds.head() };
        if has_cuts {
            round.forget_counted();
        }
        if excess > 0 {
            round.free(excess);
        }
    }
}

/// One tenant's part of a round.
struct Round<'a> {
    shared: &'a Shared,
    slot: u32,
    holds: &'a TenantHolds<'a>,
    /// The round says nothing about later messages.
    head: u64,
}

impl Round<'_> {
    /// The sequence that all readers of a topic, a filter or a reader's spills have passed. A filter is looked up like a
    /// topic, which also finds a merged filter that stands for it.
    fn passed(&self, name: &str) -> u64 {
        let after = match reader_of_name(name) {
            Some(reader) => self.holds.of_reader(reader),
            None => self.holds.of_topic(name).0.map(|hold| hold.after),
        };
        after.map_or(self.head, |after| after.min(self.head))
    }

    /// Forgets the losses that their readers have counted. The tenant's low-water mark cannot tell, because a spared queue
    /// holds it back.
    fn forget_counted(&self) {
        let mut last: Box<str> = Box::default();
        loop {
            let mut topics =
                self.shared.index().tenants.get(self.slot).evicted.topics_after(&last, STEPS as usize);
            let passed = Vec::from_iter(topics.iter().map(|topic| self.passed(topic)));
            let mut index = self.shared.index();
            for (topic, upto) in topics.iter().zip(passed) {
                index.tenants.get_mut(self.slot).evicted.prune_topic(topic, upto);
            }
            let Some(topic) = topics.pop() else { break };
            last = topic;
        }
        let mut cuts = self.shared.index().tenants.get(self.slot).cuts.clone();
        cuts.retain(|queue, cut| cut > self.passed(queue));
        self.shared.index().tenants.get_mut(self.slot).cuts = cuts;
    }

    /// Passes the tenant's messages up to `upto` to `take`, in steps and without the lock, until it returns false. Returns
    /// the sequence that it has reached.
    fn walk(&self, upto: u64, mut take: impl FnMut(&[(u64, Place)]) -> bool) -> u64 {
        let mut wanted = Wanted::everything(&self.shared.index(), self.slot);
        let mut after = 0;
        while after < upto {
            let mut step: Vec<(u64, Place)> = Vec::new();
            let mut add = |seq: u64, place: &Place| {
                step.push((seq, *place));
                true
            };
            let slice =
                wanted.slice(&self.shared.index(), after, upto, LogRead::WITH_EXPIRED, STEPS, &mut add);
            after = match slice {
                Slice::Exhausted => upto,
                Slice::Enough(seq) | Slice::Budget(seq) => seq,
            };
            if !step.is_empty() && !take(&step) {
                break;
            }
        }
        after
    }

    fn free(&self, excess: u64) {
        let mut cuts = self.shared.index().tenants.get(self.slot).cuts.clone();
        let Some(queues) = Queues::list(self.shared, self.slot, self.holds, &cuts) else { return };
        let mut survey = Survey::new(queues.all().to_vec(), excess);
        let end = self.walk(self.head, |step| {
            for message in step.iter().filter_map(|(seq, place)| queues.message(*seq, place)) {
                survey.add(message);
            }
            !survey.is_complete()
        });
        let Some(level) = survey.level() else { return };

        let mut cutter = Cutter::new(queues.all().to_vec(), level, cuts.room());
        let mut last_by_topic: BTreeMap<u32, u64> = BTreeMap::new();
        self.walk(end, |step| {
            for (seq, place) in step {
                if queues.message(*seq, place).is_some_and(|message| cutter.take(message)) && !place.spilled {
                    last_by_topic.insert(place.topic, *seq);
                }
            }
            true
        });
        let cut_queues = cutter.into_cut_queues();
        for queue in &cut_queues {
            cuts.set(&queue.name, queue.cut);
        }
        // The cuts come first, so that no read passes a deleted message without counting it.
        self.shared.index().tenants.get_mut(self.slot).cuts = cuts;
        for (topic, last) in last_by_topic {
            self.evict_topic(topic, last, queues.needed_after(topic));
        }
        self.evict_spills(&cut_queues);
        self.shared.index().count_shortening(self.slot, &self.shared.options.trim);
        self.notify_groups(cut_queues);
    }

    fn evict_topic(&self, topic: u32, last: u64, needed_after: u64) {
        loop {
            let mut index = self.shared.index();
            if !(0..STEPS).all(|_| index.remove_oldest(topic, last, needed_after)) {
                index.tenants.release_if_empty(topic);
                return;
            }
        }
    }

    fn evict_spills(&self, cut_queues: &[Queue]) {
        let mut unneeded = Vec::new();
        for queue in cut_queues {
            let Some(reader) = reader_of_name(&queue.name) else { continue };
            'reader: loop {
                let mut index = self.shared.index();
                for _ in 0..STEPS {
                    let Some(seq) = index.evict_spill(self.slot, reader, queue.cut) else { break 'reader };
                    if index.tenants.get_mut(self.slot).drop_reader_of(seq) {
                        unneeded.push(seq);
                    }
                }
            }
        }
        forget_spills(self.shared, self.slot, unneeded);
    }

    /// Makes groups count their loss even if no member is receiving. Sessions do so after [`crate::gaps::announce`].
    fn notify_groups(&self, mut cut_queues: Vec<Queue>) {
        cut_queues.retain(|queue| self.holds.has_group(&queue.name));
        if cut_queues.is_empty() {
            return;
        }
        cut_queues.sort_by_key(|queue| queue.cut);
        let tenant = self.shared.index().tenants.get(self.slot).name.clone();
        let notice_of = |queue: Queue| StoreNotice::GroupsTrimmed {
            tenant: tenant.clone(),
            filter: queue.name,
            end: Seq(queue.cut),
        };
        crate::gaps::notify(self.shared, &Vec::from_iter(cut_queues.into_iter().map(notice_of)));
    }
}
