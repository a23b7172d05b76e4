//! Sorts a tenant's topics and spilled messages into queues.

use super::level::{Kind, Message, Queue};
use crate::index::blocks::Place;
use crate::index::cuts::Cuts;
use crate::index::evicted::name_of_reader;
use crate::index::holds::{FilterNeed, TenantHolds};
use crate::release::STEPS;
use crate::shared::Shared;
use mast_core::identity::is_delay_topic;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The position of the one queue of [`Kind::Remainder`].
const REMAINDER: usize = 0;

struct TopicQueues {
    positions: Vec<usize>,
    needed_after: u64,
    history_after: u64,
}

pub(super) struct Queues {
    all: Vec<Queue>,
    /// By topic number.
    topics: BTreeMap<u32, TopicQueues>,
    /// Ascending, with each spilled message once per reader.
    spilled: Vec<u64>,
    /// The position of the queue for each element of `spilled`.
    spill_positions: Vec<usize>,
}

impl Queues {
    /// `None` if a topic has too many filters.
    pub fn list(shared: &Shared, slot: u32, holds: &TenantHolds<'_>, cuts: &Cuts) -> Option<Queues> {
        let remainder = Queue { name: Box::default(), kind: Kind::Remainder, after: 0, cut: 0, bytes: 0 };
        let mut queues = Queues {
            all: vec![remainder],
            topics: BTreeMap::new(),
            spilled: Vec::new(),
            spill_positions: Vec::new(),
        };
        queues.add_topics(shared, slot, holds, cuts)?;
        queues.add_spills(shared, slot, cuts);
        Some(queues)
    }

    fn add_queue(&mut self, name: &str, after: u64, cuts: &Cuts) -> usize {
        let kind = if is_delay_topic(name) { Kind::Delayed } else { Kind::Named };
        self.all.push(Queue { name: name.into(), kind, after, cut: cuts.of(name), bytes: 0 });
        self.all.len() - 1
    }

    fn add_topics(&mut self, shared: &Shared, slot: u32, holds: &TenantHolds<'_>, cuts: &Cuts) -> Option<()> {
        let mut by_filter: BTreeMap<&str, usize> = BTreeMap::new();
        let mut last: Arc<str> = Arc::default();
        loop {
            let topics = shared.index().topics_after(slot, &last, STEPS as usize);
            let is_last_step = topics.len() < STEPS as usize;
            for topic in topics {
                let mut positions = Vec::new();
                let mut needed_after = u64::MAX;
                for FilterNeed { filter, need } in holds.needs_of(&topic.name)? {
                    let at =
                        *by_filter.entry(filter).or_insert_with(|| self.add_queue(filter, u64::MAX, cuts));
                    let queue = &mut self.all[at];
                    queue.after = queue.after.min(need.unfinished_after);
                    if need.is_merged {
                        queue.kind = Kind::Merged;
                    }
                    needed_after = needed_after.min(need.unfinished_after);
                    positions.push(at);
                }
                if topic.first <= needed_after {
                    positions.push(REMAINDER);
                }
                positions.sort_unstable();
                positions.dedup();
                positions.shrink_to_fit();
                for at in &positions {
                    self.all[*at].bytes += topic.bytes;
                }
                let history_after = topic.history_after;
                self.topics.insert(topic.number, TopicQueues { positions, needed_after, history_after });
                last = topic.name;
            }
            if is_last_step {
                return Some(());
            }
        }
    }

    fn add_spills(&mut self, shared: &Shared, slot: u32, cuts: &Cuts) {
        let mut listed: Vec<(u64, usize)> = Vec::new();
        let mut last = None;
        let mut at = REMAINDER;
        loop {
            let spills = shared.index().spills_after(slot, last, STEPS as usize);
            for spill in &spills {
                if last.is_none_or(|last| last.reader != spill.reader) {
                    at = self.add_queue(&name_of_reader(spill.reader), 0, cuts);
                }
                self.all[at].bytes += u64::from(spill.size);
                listed.push((spill.seq, at));
                last = Some(*spill);
            }
            if spills.len() < STEPS as usize {
                break;
            }
        }
        listed.sort_unstable();
        self.spilled = listed.iter().map(|(seq, _)| *seq).collect();
        self.spill_positions = listed.iter().map(|(_, at)| *at).collect();
    }

    pub fn all(&self) -> &[Queue] {
        &self.all
    }

    /// The sequence after which a reader needs a topic's messages.
    pub fn needed_after(&self, topic: u32) -> u64 {
        self.topics.get(&topic).map_or(0, |topic| topic.needed_after)
    }

    /// A message with its queues, unless a stream keeps it.
    pub fn message(&self, seq: u64, place: &Place) -> Option<Message<'_>> {
        let queues = if place.spilled {
            let start = self.spilled.partition_point(|other| *other < seq);
            let end = self.spilled.partition_point(|other| *other <= seq);
            &self.spill_positions[start..end]
        } else {
            self.topics.get(&place.topic).filter(|topic| seq <= topic.history_after)?.positions.as_slice()
        };
        Some(Message { seq, size: u64::from(place.size), queues })
    }
}
