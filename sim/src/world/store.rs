//! The model store. It applies queued commits in order, syncs them in batches, and announces and completes them in sequence
//! order. Injected faults make it refuse commits, stay silent, sync slowly or lose unsynced data.
//!
//! A *spilled* message is stored for specific sessions only, such as a slow consumer's overflow.

use super::state::{Applied, State, announcement};
use crate::draw::Draw;
use mast_core::erasure::{Erasure, erase};
use mast_core::history::is_since;
use mast_core::ids::{OpId, TenantId};
use mast_core::shard::input::Input;
use mast_core::store::key::Space;
use mast_core::store::needs::LogNeeds;
use mast_core::store::port::{Append, CommitResult, Durability, Expect, Refusal, Write};
use mast_core::store::position::Seq;
use mast_core::store::read::{LogEntry, LogPage, Read, ReadResult, SeekResult};
use mast_core::timeline::Downtime;
use std::collections::{BTreeMap, VecDeque};

/// A queued commit or barrier.
#[derive(Debug)]
struct QueuedCommit {
    shard: u16,
    op: OpId,
    writes: Vec<Write>,
    class: Durability,
    /// This is a barrier: it writes nothing and completes once all earlier commits are announced.
    barrier: bool,
}

/// A commit of the current batch, whose result has not been sent yet.
#[derive(Debug)]
struct BatchedCommit {
    shard: u16,
    op: OpId,
    /// The shard will never get the result.
    silent: bool,
    barrier: bool,
    /// What the commit did, or why it was refused.
    outcome: Result<Applied, Refusal>,
}

/// The store's injected faults.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreFaults {
    /// The store refuses appends until this time, in µs.
    pub full_until: u64,
    /// The store refuses everything until this time, in µs.
    pub down_until: u64,
    /// The store leaves most commits without a response until this time, in µs.
    pub silent_until: u64,
    /// Extra time that the next sync takes, in µs.
    pub slow_sync: u64,
}

/// An input addressed to a shard.
pub struct ShardInput {
    /// The receiving shard, numbered across all nodes.
    pub shard: u16,
    /// The input to deliver.
    pub input: Input<'static>,
}

/// An in-memory store with injectable faults.
#[derive(Debug, Default)]
pub struct SimStore {
    /// The store is shared by a cluster and outlives its nodes.
    pub shared: bool,
    /// The state after all applied commits.
    pub state: State,
    /// The state that is certain to survive a power cut.
    durable: State,
    /// Applied commits that are not in `durable`.
    unsynced: VecDeque<Vec<Write>>,
    queue: VecDeque<QueuedCommit>,
    current_batch: Vec<BatchedCommit>,
    /// The sequence number up to which commits have been announced.
    pub announced: u64,
    /// A batch is being applied or synced.
    pub busy: bool,
    /// The injected faults.
    pub faults: StoreFaults,
    /// The outages, which a real store finds when it opens.
    pub downtime: Downtime,
    /// A watermark was in the last batch.
    pub passed_watermark: bool,
    /// The low-water mark of each shard and tenant. `None` means that the shard needs none of the tenant's log.
    floors: BTreeMap<(u16, TenantId), Option<u64>>,
    /// The reports of the current round, by shard.
    needs: BTreeMap<u16, LogNeeds>,
    /// The number of commits that a fault refused or left without a response.
    pub harmed: u64,
    /// How many of the `harmed` commits contained a delete. The keys that they should have removed may remain.
    pub harmed_deletes: u64,
    /// The number of commits of QoS 2 publishes whose outcome stayed unknown.
    pub unknown_qos2: u64,
    /// The number of commits refused because a condition failed.
    pub conflicts: u64,
    /// The number of commits that were applied and then lost in a crash.
    pub lost: u64,
    /// The number of commits that a crash interrupted before their response.
    pub interrupted: u64,
}

impl SimStore {
    /// Creates an empty store. `shared` means that several nodes use it.
    #[must_use]
    pub fn new(shared: bool) -> SimStore {
        SimStore { shared, ..SimStore::default() }
    }

    /// Queues a commit.
    pub fn submit(&mut self, shard: u16, op: OpId, writes: Vec<Write>, class: Durability) {
        self.queue.push_back(QueuedCommit { shard, op, writes, class, barrier: false });
    }

    /// Queues a barrier.
    pub fn barrier(&mut self, shard: u16, op: OpId) {
        let (writes, class) = (Vec::new(), Durability::Synced);
        self.queue.push_back(QueuedCommit { shard, op, writes, class, barrier: true });
    }

    /// Discards a random number of a dead node's latest commits, as if they had never reached the store. The others are
    /// still applied.
    pub fn forget(&mut self, shards: std::ops::Range<u16>, draw: &mut Draw) {
        let own = self.queue.iter().filter(|w| shards.contains(&w.shard)).count() as u64;
        let mut left = draw.below(own + 1);
        self.interrupted += own;
        self.queue.retain(|w| {
            let sent = !shards.contains(&w.shard) || left > 0;
            left = left.saturating_sub(u64::from(shards.contains(&w.shard)));
            sent
        });
    }

    /// True if a batch can begin.
    pub fn can_begin(&self) -> bool {
        !self.busy && !self.queue.is_empty()
    }

    /// Applies all queued commits or a random prefix. Returns whether the batch must be synced before it completes.
    pub fn apply_batch(&mut self, now: u64, draw: &mut Draw) -> bool {
        let n =
            if draw.chance(50) { self.queue.len() } else { 1 + draw.below(self.queue.len() as u64) as usize };
        let mut sync = false;
        self.passed_watermark = false;
        for _ in 0..n {
            let Some(commit) = self.queue.pop_front() else { break };
            sync |= commit.class == Durability::Synced;
            self.passed_watermark |= commit.writes.iter().any(is_watermark);
            let silent = now < self.faults.silent_until && draw.chance(70);
            let applies = !silent || draw.chance(50);
            let outcome = match (applies, commit.barrier) {
                (true, true) => self.apply_barrier(now),
                (true, false) => self.apply(now, &commit.writes),
                (false, _) => Err(Refusal::Unavailable),
            };
            if silent || outcome.as_ref().is_err_and(|e| !matches!(e, Refusal::Conflict { .. })) {
                self.count_failed_commit(&commit.writes, silent);
            }
            self.conflicts += u64::from(matches!(outcome, Err(Refusal::Conflict { .. })));
            let (shard, op, barrier) = (commit.shard, commit.op, commit.barrier);
            self.current_batch.push(BatchedCommit { shard, op, silent, barrier, outcome });
        }
        sync
    }

    fn count_failed_commit(&mut self, writes: &[Write], silent: bool) {
        self.harmed += 1;
        let deletes = writes.iter().any(|w| matches!(w, Write::Delete { .. }));
        self.harmed_deletes += u64::from(deletes);
        let qos2 = writes
            .iter()
            .any(|w| matches!(w, Write::Append(a) if a.message.qos == mast_core::message::QoS::ExactlyOnce));
        self.unknown_qos2 += u64::from(silent && qos2);
    }

    /// Applies a barrier. It consumes a sequence number, as it does in the real store, which writes a message for it.
    fn apply_barrier(&mut self, now: u64) -> Result<Applied, Refusal> {
        if now < self.faults.down_until {
            return Err(Refusal::Unavailable);
        }
        self.state.head += 1;
        Ok(Applied { last: self.state.head, entries: Vec::new(), records: Vec::new() })
    }

    fn apply(&mut self, now: u64, writes: &[Write]) -> Result<Applied, Refusal> {
        if now < self.faults.down_until {
            return Err(Refusal::Unavailable);
        }
        if now < self.faults.full_until && writes.iter().any(|w| matches!(w, Write::Append(_))) {
            return Err(Refusal::Full);
        }
        self.state.check(writes)?;
        self.unsynced.push_back(writes.to_vec());
        Ok(self.state.apply(writes))
    }

    /// Completes the batch and returns the inputs for the shards. Each commit is announced to all shards before its result
    /// is sent. `synced` says whether the batch is on disk.
    pub fn finish_batch(&mut self, synced: bool, shards: u16) -> Vec<ShardInput> {
        if synced {
            for writes in self.unsynced.drain(..) {
                self.durable.apply(&writes);
            }
        }
        let mut inputs = Vec::new();
        for commit in std::mem::take(&mut self.current_batch) {
            let result = match commit.outcome {
                Ok(applied) if commit.barrier => {
                    let result = ReadResult::Barrier { at: Seq(applied.last) };
                    if !commit.silent {
                        inputs.push(ShardInput {
                            shard: commit.shard,
                            input: Input::ReadDone { op: commit.op, result },
                        });
                    }
                    continue;
                }
                Err(refusal) if commit.barrier => {
                    let result = ReadResult::Failed(refusal);
                    inputs.push(ShardInput {
                        shard: commit.shard,
                        input: Input::ReadDone { op: commit.op, result },
                    });
                    continue;
                }
                Ok(applied) => {
                    self.announced = applied.last;
                    let records = self.shared && !applied.records.is_empty();
                    if !applied.entries.is_empty() || records {
                        let batch = announcement(&applied, self.shared);
                        for shard in 0..shards {
                            inputs.push(ShardInput { shard, input: Input::Committed(batch.clone()) });
                        }
                    }
                    CommitResult::Done { last: Seq(applied.last) }
                }
                Err(refusal) => CommitResult::Refused(refusal),
            };
            if !commit.silent {
                inputs.push(ShardInput {
                    shard: commit.shard,
                    input: Input::CommitDone { op: commit.op, result },
                });
            }
        }
        inputs
    }

    /// Durably removes all keys of a tenant.
    pub fn remove_keys_of(&mut self, tenant: &str) {
        let of = self.state.keys.keys().filter(|key| key.split().is_some_and(|(_, name, _)| name == tenant));
        let writes: Vec<Write> =
            of.map(|key| Write::Delete { key: key.clone(), expect: Expect::Any }).collect();
        self.state.apply(&writes);
        self.unsynced.push_back(writes);
        for writes in self.unsynced.drain(..) {
            self.durable.apply(&writes);
        }
    }

    /// Durably blanks a tenant's messages in the log, and returns their number.
    pub fn erase(&mut self, tenant: TenantId, erasures: &[Erasure]) -> u64 {
        let blank =
            |append: &mut Append| append.message.tenant == tenant && erase(erasures, &mut append.message);
        let queued = self.queue.iter_mut().map(|commit| &mut commit.writes);
        for write in self.unsynced.iter_mut().chain(queued).flatten() {
            if let Write::Append(append) = write {
                blank(append);
            }
        }
        for append in self.durable.log.values_mut() {
            blank(append);
        }
        self.state.log.values_mut().map(blank).map(u64::from).sum()
    }

    /// Executes a read. Log reads see only announced commits.
    pub fn read(&self, now: u64, read: &Read) -> ReadResult {
        if now < self.faults.down_until {
            return ReadResult::Failed(Refusal::Unavailable);
        }
        match read {
            Read::Log { read, .. } => ReadResult::Page(self.state.read(read, self.announced)),
            Read::At { seqs, .. } => ReadResult::Page(self.state.at(seqs, self.announced)),
            Read::Bound { read, measurement, exempt, .. } => {
                ReadResult::Bound(self.state.bound(read, self.announced, *measurement, exempt))
            }
            Read::Client { tenant, client, .. } if self.shared => {
                // The world names each tenant after its ID.
                ReadResult::Client { records: self.state.of_client(&format!("tenant{}", tenant.0), client) }
            }
            Read::Payloads { tenant, wanted } => {
                let found = wanted
                    .iter()
                    .filter_map(|(topic, _)| self.state.retained.get(&(*tenant, topic.to_string())));
                let entries = found.map(|(seq, message)| LogEntry {
                    seq: Seq(*seq),
                    message: message.clone(),
                    spilled: false,
                });
                ReadResult::Retained { entries: entries.collect(), next: None }
            }
            Read::History { read, since, .. } => {
                let mut page = LogPage { uncounted_upto: None, ..self.state.read(read, self.announced) };
                page.entries.retain(|entry| is_since(&entry.message, since.earliest()));
                ReadResult::Page(page)
            }
            Read::Seek { since, .. } => {
                let position = Seq(self.state.seek(*since).min(self.announced)).into();
                ReadResult::Seek(SeekResult { position, has_gap: false })
            }
            // Barriers go through the commit queue, and `partitions` serves a cluster's other reads.
            Read::Client { .. }
            | Read::Session { .. }
            | Read::Owned { .. }
            | Read::Retained { .. }
            | Read::LowWater { .. }
            | Read::Barrier
            | Read::FilterBarrier { .. } => ReadResult::Failed(Refusal::Unavailable),
        }
    }

    /// Sets a shard's low-water mark for a tenant (`None` if it needs nothing), and immediately trims what no shard needs.
    /// Nothing is trimmed until every shard has reported.
    pub fn floor(&mut self, shard: u16, shards: u16, tenant: TenantId, floor: Option<u64>) {
        self.floors.insert((shard, tenant), floor);
        let mut lowest_floor = self.announced;
        for shard in 0..shards {
            match self.floors.get(&(shard, tenant)) {
                Some(Some(floor)) => lowest_floor = lowest_floor.min(*floor),
                Some(None) => {}
                None => return,
            }
        }
        self.state.trim(tenant, lowest_floor);
        self.durable.trim(tenant, lowest_floor);
    }

    /// Removes the messages that nobody needs, once every shard has reported.
    pub fn report_needs(&mut self, shard: u16, shards: u16, needs: LogNeeds) {
        self.needs.insert(shard, needs);
        if self.needs.len() == usize::from(shards) {
            let round = Vec::from_iter(std::mem::take(&mut self.needs).into_values());
            self.state.release(&round);
            self.durable.release(&round);
        }
    }

    /// Simulates a crash of the node. A random prefix of the unsynced commits survives. Without a power cut, that prefix
    /// includes every announced commit.
    pub fn crash(&mut self, power: bool, draw: &mut Draw) {
        self.interrupted += (self.queue.len() + self.current_batch.len()) as u64;
        self.queue.clear();
        self.current_batch.clear();
        self.floors.clear();
        self.needs.clear();
        self.busy = false;
        self.faults = StoreFaults::default();
        let mut kept = draw.below(self.unsynced.len() as u64 + 1) as usize;
        if !power {
            // Only the process died, so the kernel still has everything that was written.
            let mut head = self.durable.head;
            let announced = self
                .unsynced
                .iter()
                .take_while(|writes| {
                    head += writes.iter().filter(|w| !matches!(w, Write::Check { .. })).count() as u64;
                    head <= self.announced
                })
                .count();
            kept = kept.max(announced);
        }
        self.lost += (self.unsynced.len() - kept) as u64;
        for writes in self.unsynced.drain(..).take(kept) {
            self.durable.apply(&writes);
        }
        // Messages are spilled only for clean sessions, which end with the process.
        self.durable.log.retain(|_, append| append.spill.is_none());
        // Lost sequence numbers are reused, so they must not count as trimmed.
        let head = self.durable.head;
        self.durable.trimmed.values_mut().for_each(|floor| *floor = head.min(*floor));
        self.state = self.durable.clone();
        self.announced = self.state.head;
    }
}

fn is_watermark(write: &Write) -> bool {
    let Write::Put { key, .. } = write else { return false };
    key.split().is_some_and(|(space, ..)| space == Space::Watermark)
}
