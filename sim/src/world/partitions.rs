//! Presents the model store as a partitioned one. Each node's feeds lag independently, commits complete when their own
//! partition's feed has passed them, and in some runs the partitions are replaced by more.
//!
//! A *feed* consumes a stream and *announces* its writes, that is, delivers them to the node's shards in order. A
//! *barrier* waits until the node's shards have been sent everything that was stored earlier.

use super::World;
use super::event::Event;
use super::store::ShardInput;
use mast_core::ids::OpId;
use mast_core::ids::TenantId;
use mast_core::message::Message;
use mast_core::shard::input::Input;
use mast_core::store::key::Key;
use mast_core::store::key::Space;
use mast_core::store::partitioned::{ALL_TOPICS, OFFLINE, parse_owner_key};
use mast_core::store::port::CommitResult;
use mast_core::store::port::Restored;
use mast_core::store::port::{Committed, CommittedEntry};
use mast_core::store::position::Partition;
use mast_core::store::position::Position;
use mast_core::store::position::Seq;
use mast_core::store::read::{
    Continuation, LogEntry, LogPage, LogRead, Measured, Read, ReadResult, SeekResult,
};
use mast_core::topic::naive::naive_matches;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The minimum number of entries in a full page of retained messages or owned sessions.
const MIN_PAGE_ENTRIES: usize = 3;

#[derive(Clone, Copy, Debug)]
/// Assigns messages to partitions by the first two levels of their topics. Partition 0 carries the keys.
pub(super) struct Layout {
    count: u16,
    /// From this sequence on, messages go to a new set with one more partition.
    grows_at: u64,
}

impl Layout {
    fn seq(self, seq: u64, message: &Message) -> Seq {
        let levels = message.topic().split_inclusive('/').take(2);
        let hash = levels
            .flat_map(str::bytes)
            .fold(0u16, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
        let index =
            if seq < self.grows_at { hash % self.count } else { self.count + hash % (self.count + 1) };
        Seq::packed(Partition(1 + index), seq, 0)
    }

    fn entry(self, seq: u64, message: &Arc<Message>) -> LogEntry {
        LogEntry { seq: self.seq(seq, message), message: Arc::clone(message), spilled: false }
    }

    fn partitions(self) -> impl Iterator<Item = u16> {
        0..=2 * self.count + 1
    }
}

/// One node's feeds.
#[derive(Default)]
pub(super) struct Feeds {
    announced: Position,
    /// The inputs that each partition's feed has not delivered yet.
    lagging: BTreeMap<u16, Vec<ShardInput>>,
    /// Session lookups that wait for their barrier, with the key of the session.
    lookups: Vec<(u16, OpId, Key)>,
}

impl Feeds {
    pub fn expect_lookup(&mut self, shard: u16, op: OpId, tenant: TenantId, client: &str) {
        let key = Key::new(Space::Session, &format!("tenant{}", tenant.0), &[client.as_bytes()]);
        self.lookups.push((shard, op, key));
    }
}

/// The items that follow `after`, and where the next page starts.
fn page<T>(mut all: Vec<(u64, T)>, after: Seq) -> (Vec<T>, Option<Seq>) {
    all.retain(|(seq, _)| *seq > after.0);
    all.sort_by_key(|(seq, _)| *seq);
    let size = MIN_PAGE_ENTRIES.max(all.len() / 2);
    let next = (all.len() > size).then(|| Seq(all[size - 1].0));
    (all.into_iter().take(size).map(|(_, item)| item).collect(), next)
}

impl World {
    pub(super) fn layout(&self) -> Option<Layout> {
        let (count, seed) = (u16::from(self.scenario.topology.partitions.clamp(1, 64)), self.scenario.seed);
        (self.is_clustered() && self.joint.is_none())
            .then_some(Layout { count, grows_at: if seed % 3 == 0 { 50 + seed % 500 } else { u64::MAX } })
    }

    pub(super) fn node_of(&self, shard: u16) -> usize {
        usize::from(shard / self.scenario.topology.shards)
    }

    /// Reduces `records` to what a partitioned store restores, and returns its head.
    pub(super) fn restore_partitioned(
        &mut self,
        node: usize,
        records: &mut Vec<Restored>,
    ) -> Option<Position> {
        let (layout, state) = (self.layout()?, &self.store.state);
        let is_restored =
            |key: &Key| key.space().is_some_and(|space| space.is_shared() && space != Space::Session);
        records.retain(|record| matches!(record, Restored::Key { key, .. } if is_restored(key)));
        let orphaned = |key: &Key| {
            parse_owner_key(key)
                .is_some_and(|(_, owner, _)| !state.keys.contains_key(&mast_core::cluster::node_key(owner)))
        };
        records.extend(
            state
                .records()
                .into_iter()
                .filter(|record| matches!(record, Restored::Key { key, .. } if orphaned(key))),
        );
        let open = layout
            .partitions()
            .skip(1)
            .filter(|partition| *partition <= layout.count || state.head >= layout.grows_at);
        let head: Position = open
            .map(|partition| Seq::through(Partition(partition), state.head))
            .chain([Seq(state.head)])
            .collect();
        self.nodes[node].as_mut()?.feeds.announced = head.clone();
        Some(head)
    }

    /// Passes the store's events on to the shards.
    pub(super) fn announce(&mut self, events: Vec<ShardInput>) {
        let Some(layout) = self.layout() else {
            return events.into_iter().for_each(|queued| self.send_input(queued));
        };
        // The last commit with messages, and their partition.
        let mut appended = (Seq(0), 0);
        for ShardInput { shard, input } in events {
            match input {
                Input::Committed(batch) => {
                    if !batch.records.is_empty() {
                        self.queue(
                            0,
                            shard,
                            Input::Committed(Arc::new(Committed {
                                entries: Vec::new(),
                                ..Committed::clone(&batch)
                            })),
                        );
                    }
                    for entry in &batch.entries {
                        let seq = layout.seq(entry.seq.0, &entry.append.message);
                        let (partition, entries) =
                            (seq.partition(), vec![CommittedEntry { seq, append: entry.append.clone() }]);
                        appended = (batch.upto, partition.0);
                        self.queue(
                            partition.0,
                            shard,
                            Input::Committed(Arc::new(Committed {
                                partition,
                                entries,
                                records: Vec::new(),
                                upto: seq,
                            })),
                        );
                    }
                }
                Input::CommitDone { result: CommitResult::Done { last }, .. } if last == appended.0 => {
                    self.queue(appended.1, shard, input)
                }
                Input::ReadDone { op, result } => self.pass_barrier(layout, shard, op, result),
                input => self.queue(0, shard, input),
            }
        }
    }

    /// Appends an input to a partition's feed, and schedules the feed to catch up.
    fn queue(&mut self, partition: u16, shard: u16, input: Input<'static>) {
        let Some((node, _)) = self.locate(shard) else { return };
        let queue = node.feeds.lagging.entry(partition).or_default();
        queue.push(ShardInput { shard, input });
        if queue.len() == 1 {
            let lag = if self.draw.chance(30) { self.draw.below(5_000) } else { 0 };
            self.schedule(self.now + lag, Event::CatchUp { node: self.node_of(shard), partition });
        }
    }

    /// Delivers everything that a partition's feed holds.
    pub(super) fn catch_up(&mut self, node: usize, partition: u16) {
        let (Some(layout), Some(state)) = (self.layout(), &mut self.nodes[node]) else { return };
        let Some(events) = state.feeds.lagging.remove(&partition) else { return };
        if let Some(upto) = events
            .iter()
            .filter_map(|queued| match &queued.input {
                Input::Committed(batch) => Some(batch.upto),
                _ => None,
            })
            .max()
        {
            state.feeds.announced.raise(Partition(partition), upto);
        }
        // The replaced partitions have older messages, so they are delivered first.
        if partition > layout.count {
            (1..=layout.count).for_each(|closed| self.catch_up(node, closed));
        }
        // A commit completes only after its keys were announced.
        if events.iter().any(|queued| matches!(queued.input, Input::CommitDone { .. })) {
            self.catch_up(node, 0);
        }
        events.into_iter().for_each(|queued| self.send_input(queued));
    }

    /// Completes a barrier. A session lookup waits only for the keys; any other barrier first flushes all feeds.
    fn pass_barrier(&mut self, layout: Layout, shard: u16, op: OpId, mut result: ReadResult) {
        let Some((node, _)) = self.locate(shard) else { return };
        let lookup = node.feeds.lookups.extract_if(.., |lookup| (lookup.0, lookup.1) == (shard, op)).last();
        if let (Some((_, _, key)), ReadResult::Barrier { at }) = (lookup, &result) {
            result = ReadResult::Session { at: *at, stored: self.store.state.keys.contains_key(&key) };
        } else {
            layout.partitions().for_each(|partition| self.catch_up(self.node_of(shard), partition));
        }
        self.queue(0, shard, Input::ReadDone { op, result });
    }

    /// Executes a read as a partitioned store would. Returns `None` if the plain model store must handle it.
    pub(super) fn read_partitioned(&mut self, shard: u16, read: &Read) -> Option<ReadResult> {
        let layout = self.layout().filter(|_| self.now >= self.store.faults.down_until)?;
        if let Read::Client { .. } = read {
            // Loading a session includes a barrier.
            layout.partitions().for_each(|partition| self.catch_up(self.node_of(shard), partition));
            return None;
        }
        let (node, local) = self.locate(shard)?;
        if let Read::Retained { tenant, filter, .. } = read
            && **filter == *ALL_TOPICS
        {
            node.interest[local].follow_retained(*tenant);
        }
        let (head, state) = (node.feeds.announced.clone(), &self.store.state);
        let request = read;
        Some(match request {
            Read::Log { read, .. } | Read::History { read, .. } => {
                let (mut entries, mut upto) = (self.backlog(layout, read, &head), head);
                if let Read::History { since, .. } = request {
                    entries.retain(|entry| mast_core::history::is_since(&entry.message, since.earliest()));
                }
                for later in entries.split_off(entries.len().min(read.max_entries.max(1) as usize)) {
                    upto.lower(later.seq.partition(), Seq(later.seq.0 - 1));
                }
                ReadResult::Page(LogPage { entries, upto, ..LogPage::default() })
            }
            Read::Bound { read, measurement, exempt, .. } => {
                let mut backlog = self.backlog(layout, &read.clone().with_expired(), &head);
                backlog.sort_by_key(|entry| entry.seq.in_stream());
                let measured = super::state::measure(backlog, read.now, *measurement, exempt);
                ReadResult::Bound(Measured { upto: head, ..measured })
            }
            Read::At { seqs, .. } => {
                let entries = seqs
                    .iter()
                    .filter_map(|seq| {
                        Some(layout.entry(seq.in_stream(), &state.log.get(&seq.in_stream())?.message))
                    })
                    .collect();
                ReadResult::Page(LogPage { entries, ..LogPage::default() })
            }
            Read::Owned { node, after } => {
                let owned = state.keys.iter().filter_map(|(key, (_, revision))| {
                    let (tenant, _, client) = parse_owner_key(key).filter(|(_, owner, _)| owner == node)?;
                    let (record, _) = &state.keys[&Key::new(Space::Session, tenant, &[client.as_bytes()])];
                    let (_, presence) = mast_core::cluster::records::owner(record)?;
                    Some((
                        *revision,
                        (
                            (TenantId(tenant.strip_prefix("tenant")?.parse().ok()?), client.into()),
                            presence == OFFLINE,
                        ),
                    ))
                });
                let (sessions, next) = page(owned.collect(), *after);
                ReadResult::Owned { sessions, next }
            }
            Read::Retained { tenant, filter, after } => {
                let matching = state.retained.iter().filter(|((owner, topic), _)| {
                    owner == tenant && (**filter == *ALL_TOPICS || naive_matches(filter, topic))
                });
                let (entries, next) = page(
                    matching.map(|(_, (seq, message))| (*seq, layout.entry(*seq, message))).collect(),
                    after.unwrap_or_default(),
                );
                // Every page of this store is current, but the real one cannot always tell.
                let next = next.map(|place| Continuation { place, is_current: place.0 % 4 != 0 });
                ReadResult::Retained { entries, next }
            }
            Read::Seek { since, .. } => {
                let found = state.seek(*since);
                let mut upto = head;
                for partition in layout.partitions().skip(1).map(Partition) {
                    upto.lower(partition, Seq::through(partition, found));
                }
                ReadResult::Seek(SeekResult { position: upto, has_gap: false })
            }
            Read::Session { .. }
            | Read::LowWater { .. }
            | Read::Payloads { .. }
            | Read::Client { .. }
            | Read::Barrier
            | Read::FilterBarrier { .. } => {
                return None;
            }
        })
    }

    /// The matching messages between two positions, one partition after the other.
    fn backlog(&self, layout: Layout, read: &LogRead, head: &Position) -> Vec<LogEntry> {
        let own = self.store.state.log.iter().filter(|(_, append)| {
            append.message.tenant == read.tenant && !append.message.is_expired(read.now)
        });
        let mut entries: Vec<LogEntry> =
            own.map(|(seq, append)| layout.entry(*seq, &append.message)).collect();
        entries.retain(|LogEntry { seq, message, .. }| {
            let after = |position: &Position| !position.covers(seq.partition(), *seq);
            after(&read.after)
                && !after(head)
                && read
                    .filters
                    .iter()
                    .any(|filter| after(&filter.start) && naive_matches(&filter.filter, message.topic()))
        });
        entries.sort_by_key(|entry| entry.seq);
        entries
    }
}
