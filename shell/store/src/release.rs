//! Removes the messages that no reader needs, although they are newer than their tenant's trim mark. Compaction then
//! copies the needed ones forward, so an offline device holds only its own messages.
//!
//! The work is done in *rounds*, each with a new report from every shard. A release is not stored: after a restart, the
//! first round repeats it for the segments that still exist.

use super::history;
use super::index::Index;
use super::index::holds::Holds;
use super::shared::Shared;
use mast_base::sync::lock;
use mast_core::ids::ShardIx;
use mast_core::store::needs::LogNeeds;
use mast_core::time::Wall;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// Steps per acquisition of the index lock, which take under a millisecond.
pub(super) const STEPS: u32 = 2048;
const LISTED_HOLDERS: usize = 3;
const MIN_LISTED_BYTES: u64 = 100 << 10;
/// History that a reader still needs frees no space, so each further attempt evicts this many times the excess.
const EVICTION_FACTORS: [u64; 4] = [1, 4, 16, u64::MAX];

/// A session, group or stream that holds space. Each topic counts for the one that needs its oldest message.
#[derive(Clone, Debug)]
pub struct Holder {
    pub tenant: String,
    pub kind: &'static str,
    /// A client ID, a group's name or a stream's filter.
    pub name: String,
    pub bytes: u64,
}

/// The reports of the next round, and the result of the last.
#[derive(Default)]
pub(super) struct Reports {
    round: Mutex<BTreeMap<ShardIx, LogNeeds>>,
    holders: Mutex<Vec<Holder>>,
}

impl Reports {
    pub fn add(&self, shard: ShardIx, needs: LogNeeds) {
        lock(&self.round).insert(shard, needs);
    }

    /// `None` until every shard has reported.
    pub fn take_round(&self, shards: usize) -> Option<Vec<LogNeeds>> {
        let mut round = lock(&self.round);
        (round.len() >= shards).then(|| std::mem::take(&mut *round).into_values().collect())
    }

    pub fn holders(&self) -> Vec<Holder> {
        lock(&self.holders).clone()
    }
}

/// Releases messages. A tenant that is still over its limit loses history, and then messages of its largest queues. `hurry`
/// ignores the minimum retention.
pub(super) fn run(shared: &Shared, round: &[LogNeeds], now: Wall, hurry: bool) {
    let holds = Holds::new(round);
    let aged =
        if hurry { u64::MAX } else { shared.index().older_than(now, shared.options.trim.min_retention) };
    measure_recent(shared, holds.head());
    history::evict(shared, &holds, now, 0);
    release(shared, &holds, aged);
    for factor in EVICTION_FACTORS {
        if !history::evict(shared, &holds, now, factor) {
            break;
        }
        release(shared, &holds, aged);
    }
    super::largest_queues::shorten(shared, &holds);
}

/// Removes spilled messages that have lost their last reader.
pub(super) fn forget_spills(shared: &Shared, slot: u32, mut unneeded: Vec<u64>) {
    if unneeded.is_empty() {
        return;
    }
    unneeded.sort_unstable();
    let mut rest = unneeded.iter().peekable();
    shared.index().tenants.get_mut(slot).spilled.retain(|seq| rest.next_if_eq(&seq).is_none());
    for seqs in unneeded.chunks(STEPS as usize) {
        let mut index = shared.index();
        seqs.iter().for_each(|seq| index.forget(slot, *seq));
    }
}

/// Finds how much the tenants that are over their limit have stored after `head`.
fn measure_recent(shared: &Shared, head: u64) {
    let Some(end) = shared.index().start_counting_recent(&shared.options.trim) else { return };
    let mut from = Some(head);
    while let Some(after) = from {
        from = shared.index().count_recent(after, end, STEPS);
    }
}

/// One pass over all topics.
struct Pass<'a> {
    holds: &'a Holds<'a>,
    /// The minimum retention keeps the messages after this sequence.
    aged: u64,
    /// The oldest message in flight, by topic number.
    inflight: BTreeMap<u32, u64>,
    /// Bytes by tenant slot and holder.
    held: BTreeMap<(u32, (&'static str, &'a str)), u64>,
}

fn release(shared: &Shared, holds: &Holds<'_>, aged: u64) {
    let mut pass = Pass { holds, aged, inflight: BTreeMap::new(), held: BTreeMap::new() };
    for seqs in holds.inflight().chunks(STEPS as usize) {
        let index = shared.index();
        for seq in seqs {
            if let Some(place) = index.blocks.get(*seq) {
                pass.inflight.entry(place.topic).or_insert(*seq);
            }
        }
    }
    let mut from = Some(0);
    while let Some(topic) = from {
        from = pass.release_topics(&mut shared.index(), topic);
    }
    let tenants = shared.index().tenants.len() as u32;
    for slot in 0..tenants {
        pass.release_spills(shared, slot);
    }
    let holders = pass.largest_holders(&shared.index());
    *lock(&shared.needs.holders) = holders;
}

impl Pass<'_> {
    /// The last sequence of a tenant that may be released.
    fn bound(&self, index: &Index, slot: u32) -> u64 {
        let is_over_limit = index.tenants.get(slot).recent_bytes.is_some();
        if is_over_limit { self.holds.head() } else { self.holds.head().min(self.aged) }
    }

    /// Returns the topic number to resume at, or `None` when done.
    fn release_topics(&mut self, index: &mut Index, from: u32) -> Option<u32> {
        let mut steps = 0;
        for number in from.. {
            let topic = index.tenants.topic_at(number)?;
            steps += 1;
            if steps > STEPS {
                return Some(number);
            }
            let slot = topic.tenant;
            let Some(id) = index.tenants.get(slot).loaded_id() else { continue };
            let (hold, visits) = self.holds.of(id).of_topic(&topic.name);
            steps += visits;
            let bound = match index.tenants.stream_of(topic) {
                Some(stream) => stream.mark.min(self.holds.head()),
                None => self.bound(index, slot),
            };
            let inflight = self.inflight.get(&number).map_or(u64::MAX, |seq| seq - 1);
            let needed_after = hold.map_or(u64::MAX, |hold| hold.after).min(inflight);
            let floor = bound.min(needed_after).max(index.tenants.mark_of(topic));
            while index.remove_oldest(number, floor, needed_after) {
                steps += 1;
                if steps > STEPS {
                    return Some(number);
                }
            }
            index.tenants.release_if_empty(number);
            if let (Some(hold), bytes @ 1..) = (hold, index.tenants.topic_at(number)?.bytes()) {
                *self.held.entry((slot, hold.holder)).or_default() += bytes;
            }
        }
        None
    }

    /// Releases the messages that were stored for particular readers.
    fn release_spills(&self, shared: &Shared, slot: u32) {
        let mut index = shared.index();
        let bound = self.bound(&index, slot);
        let tenant = index.tenants.get_mut(slot);
        let Some(holds) = tenant.loaded_id().map(|id| self.holds.of(id)) else { return };
        let mut unneeded = Vec::new();
        tenant.spills.retain(|reader, list| {
            let floor = holds.of_reader(*reader).map_or(bound, |after| after.min(bound));
            while let Some(seq) =
                list.pop_front_if(|seq| *seq <= floor && self.holds.inflight().binary_search(seq).is_err())
            {
                unneeded.push(seq);
            }
            !list.is_empty()
        });
        unneeded.retain(|seq| tenant.drop_reader_of(*seq));
        drop(index);
        forget_spills(shared, slot, unneeded);
    }

    fn largest_holders(&self, index: &Index) -> Vec<Holder> {
        let mut all = Vec::from_iter(
            self.held.iter().map(|((slot, holder), bytes)| (*bytes, index.tenants.get(*slot), *holder)),
        );
        for tenant in index.tenants.iter() {
            all.extend(
                tenant.streams.iter().map(|stream| (stream.history().0, tenant, ("stream", &*stream.filter))),
            );
        }
        all.sort_unstable_by_key(|(bytes, ..)| std::cmp::Reverse(*bytes));
        let largest = all.into_iter().take(LISTED_HOLDERS).filter(|(bytes, ..)| *bytes >= MIN_LISTED_BYTES);
        largest
            .map(|(bytes, tenant, (kind, name))| Holder {
                tenant: tenant.name.to_string(),
                kind,
                name: name.to_owned(),
                bytes,
            })
            .collect()
    }
}
