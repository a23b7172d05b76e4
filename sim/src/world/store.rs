//! The model of a node's store: one queue, applied in order, synced in batches; announced and answered in
//! sequence order. It refuses, goes silent, is slow, and loses what was not synced, as it is told.

use super::state::{Applied, State, announcement};
use crate::draw::Draw;
use mast_core::ids::{OpId, TenantId};
use mast_core::shard::input::Input;
use mast_core::store::key::Space;
use mast_core::store::partitioned::{Query, Response};
use mast_core::store::port::{CommitResult, Durability, Expect, LogEntry, Read, ReadResult, Refusal, Write};
use mast_core::store::position::Seq;
use std::collections::{BTreeMap, VecDeque};

/// A commit that waits.
#[derive(Debug)]
struct Waiting {
    shard: u16,
    op: OpId,
    writes: Vec<Write>,
    class: Durability,
    /// It is no commit: the asker wants to know when all before it was told.
    barrier: bool,
}

/// A commit that was applied and is not answered.
#[derive(Debug)]
struct Open {
    shard: u16,
    op: OpId,
    silent: bool,
    barrier: bool,
    /// Index in `tail`, to know whether it is durable; refused ones have none.
    outcome: Result<Applied, Refusal>,
}

/// How the store behaves now.
#[derive(Clone, Copy, Debug, Default)]
pub struct Mood {
    /// Refuses appends until then, µs.
    pub full_until: u64,
    /// Refuses all until then, µs.
    pub down_until: u64,
    /// Does not answer until then, µs.
    pub silent_until: u64,
    /// The next sync takes at least so long, µs.
    pub slow_sync: u64,
}

/// Something that the store tells a shard.
pub struct Told {
    /// Whom.
    pub shard: u16,
    /// What.
    pub input: Input<'static>,
}

/// See the module.
#[derive(Debug, Default)]
pub struct SimStore {
    /// Several nodes use it, and outlive each other.
    pub shared: bool,
    /// All that was applied.
    pub state: State,
    /// What surely survives a power cut.
    durable: State,
    /// Applied commits that are not in `durable`.
    tail: VecDeque<Vec<Write>>,
    queue: VecDeque<Waiting>,
    open: Vec<Open>,
    /// Everything up to here was announced.
    pub announced: u64,
    /// A batch is being applied or synced.
    pub busy: bool,
    /// How it behaves.
    pub mood: Mood,
    /// A watermark was in the last batch.
    pub passed_watermark: bool,
    /// Up to where each shard needs nothing; `None`: it needs nothing at all.
    floors: BTreeMap<(u16, TenantId), Option<u64>>,
    /// Commits refused or left without an answer by a fault.
    pub harmed: u64,
    /// Deletes that were refused or not answered: what they should have removed may come back.
    pub harmed_deletes: u64,
    /// Commits of QoS 2 publishes whose outcome stayed unknown.
    pub unknown_qos2: u64,
    /// Commits refused for their conditions.
    pub conflicts: u64,
    /// Commits that were applied and lost in a crash.
    pub lost: u64,
    /// Commits that a crash met before their answer.
    pub cut_off: u64,
}

impl SimStore {
    /// An empty one; `shared` = several nodes use it.
    #[must_use]
    pub fn new(shared: bool) -> SimStore {
        SimStore { shared, ..SimStore::default() }
    }

    /// Takes a commit in.
    pub fn submit(&mut self, shard: u16, op: OpId, writes: Vec<Write>, class: Durability) {
        self.queue.push_back(Waiting { shard, op, writes, class, barrier: false });
    }

    /// Takes a barrier in.
    pub fn barrier(&mut self, shard: u16, op: OpId) {
        let (writes, class) = (Vec::new(), Durability::Synced);
        self.queue.push_back(Waiting { shard, op, writes, class, barrier: true });
    }

    /// A node died: what it had asked for last never reached the store; what did is applied all the same.
    pub fn forget(&mut self, shards: std::ops::Range<u16>, draw: &mut Draw) {
        let own = self.queue.iter().filter(|w| shards.contains(&w.shard)).count() as u64;
        let mut left = draw.below(own + 1);
        self.cut_off += own;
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

    /// Applies what waits (or a part of it); returns whether it must be synced before it is answered.
    pub fn apply_batch(&mut self, now: u64, draw: &mut Draw) -> bool {
        let n =
            if draw.chance(50) { self.queue.len() } else { 1 + draw.below(self.queue.len() as u64) as usize };
        let mut sync = false;
        self.passed_watermark = false;
        for _ in 0..n {
            let Some(commit) = self.queue.pop_front() else { break };
            sync |= commit.class == Durability::Synced;
            self.passed_watermark |= commit.writes.iter().any(is_watermark);
            let silent = now < self.mood.silent_until && draw.chance(70);
            let applies = !silent || draw.chance(50);
            let outcome = match (applies, commit.barrier) {
                (true, true) => self.pass(now),
                (true, false) => self.apply(now, &commit.writes),
                (false, _) => Err(Refusal::Unavailable),
            };
            if silent || outcome.as_ref().is_err_and(|e| !matches!(e, Refusal::Conflict { .. })) {
                self.note_harm(&commit.writes, silent);
            }
            self.conflicts += u64::from(matches!(outcome, Err(Refusal::Conflict { .. })));
            let (shard, op, barrier) = (commit.shard, commit.op, commit.barrier);
            self.open.push(Open { shard, op, silent, barrier, outcome });
        }
        sync
    }

    fn note_harm(&mut self, writes: &[Write], silent: bool) {
        self.harmed += 1;
        let deletes = writes.iter().any(|w| matches!(w, Write::Delete { .. }));
        self.harmed_deletes += u64::from(deletes);
        let qos2 = writes
            .iter()
            .any(|w| matches!(w, Write::Append(a) if a.message.qos == mast_core::message::QoS::ExactlyOnce));
        self.unknown_qos2 += u64::from(silent && qos2);
    }

    /// A barrier takes a number in the order, as its marker would.
    fn pass(&mut self, now: u64) -> Result<Applied, Refusal> {
        if now < self.mood.down_until {
            return Err(Refusal::Unavailable);
        }
        self.state.head += 1;
        Ok(Applied { last: self.state.head, entries: Vec::new(), records: Vec::new() })
    }

    fn apply(&mut self, now: u64, writes: &[Write]) -> Result<Applied, Refusal> {
        if now < self.mood.down_until {
            return Err(Refusal::Unavailable);
        }
        if now < self.mood.full_until && writes.iter().any(|w| matches!(w, Write::Append(_))) {
            return Err(Refusal::Full);
        }
        self.state.check(writes)?;
        self.tail.push_back(writes.to_vec());
        Ok(self.state.apply(writes))
    }

    /// The batch is done: `synced` tells whether it is on the disk. Appends are announced to all shards,
    /// then each commit is answered.
    pub fn finish_batch(&mut self, synced: bool, shards: u16) -> Vec<Told> {
        if synced {
            for writes in self.tail.drain(..) {
                self.durable.apply(&writes);
            }
        }
        let mut told = Vec::new();
        for open in std::mem::take(&mut self.open) {
            let result = match open.outcome {
                Ok(applied) if open.barrier => {
                    let result = ReadResult::Barrier { at: Seq(applied.last) };
                    if !open.silent {
                        told.push(Told { shard: open.shard, input: Input::ReadDone { op: open.op, result } });
                    }
                    continue;
                }
                Err(refusal) if open.barrier => {
                    let result = ReadResult::Failed(refusal);
                    told.push(Told { shard: open.shard, input: Input::ReadDone { op: open.op, result } });
                    continue;
                }
                Ok(applied) => {
                    self.announced = applied.last;
                    let records = self.shared && !applied.records.is_empty();
                    if !applied.entries.is_empty() || records {
                        let batch = announcement(&applied, self.shared);
                        for shard in 0..shards {
                            told.push(Told { shard, input: Input::Committed(batch.clone()) });
                        }
                    }
                    CommitResult::Done { last: Seq(applied.last) }
                }
                Err(refusal) => CommitResult::Refused(refusal),
            };
            if !open.silent {
                told.push(Told { shard: open.shard, input: Input::CommitDone { op: open.op, result } });
            }
        }
        told
    }

    /// Removes, on the disk too, all keys under a tenant's name.
    pub fn remove_keys_of(&mut self, tenant: &str) {
        let of = self.state.keys.keys().filter(|key| key.split().is_some_and(|(_, name, _)| name == tenant));
        let writes: Vec<Write> =
            of.map(|key| Write::Delete { key: key.clone(), expect: Expect::Any }).collect();
        self.state.apply(&writes);
        self.tail.push_back(writes);
        for writes in self.tail.drain(..) {
            self.durable.apply(&writes);
        }
    }

    /// Answers a read as of what is announced.
    pub fn read(&self, now: u64, read: &Read) -> ReadResult {
        if now < self.mood.down_until {
            return ReadResult::Failed(Refusal::Unavailable);
        }
        match read {
            Read::Log(read) => ReadResult::Page(self.state.read(read, self.announced)),
            Read::At { seqs, .. } => ReadResult::Page(self.state.at(seqs, self.announced)),
            Read::Bound { read, max_count, max_bytes } => {
                self.state.bound(read, self.announced, *max_count, *max_bytes)
            }
            Read::Client { tenant, client, .. } if self.shared => {
                // As the world names its tenants.
                ReadResult::Client { records: self.state.of_client(&format!("tenant{}", tenant.0), client) }
            }
            Read::Partitioned(query) if let Query::Payloads { tenant, wanted } = &**query => {
                let found = wanted
                    .iter()
                    .filter_map(|(topic, _)| self.state.retained.get(&(*tenant, topic.to_string())));
                let entries = found.map(|(seq, message)| LogEntry {
                    seq: Seq(*seq),
                    message: message.clone(),
                    spilled: false,
                });
                Response::Retained { entries: entries.collect(), next: None }.into()
            }
            // A barrier goes its own way; a store with one node is asked for no client.
            Read::Client { .. } | Read::Barrier | Read::Partitioned(_) => {
                ReadResult::Failed(Refusal::Unavailable)
            }
        }
    }

    /// A shard needs nothing of a tenant up to `floor` (`None`: nothing at all); what no shard needs is
    /// gone at once. Nothing goes before all shards have told.
    pub fn floor(&mut self, shard: u16, shards: u16, tenant: TenantId, floor: Option<u64>) {
        self.floors.insert((shard, tenant), floor);
        let mut least = self.announced;
        for shard in 0..shards {
            match self.floors.get(&(shard, tenant)) {
                Some(Some(floor)) => least = least.min(*floor),
                Some(None) => {}
                None => return,
            }
        }
        self.state.trim(tenant, least);
        self.durable.trim(tenant, least);
    }

    /// The node dies. What was applied and not synced survives up to a drawn point of the commit order;
    /// without a power cut all that was announced survives.
    pub fn crash(&mut self, power: bool, draw: &mut Draw) {
        self.cut_off += (self.queue.len() + self.open.len()) as u64;
        self.queue.clear();
        self.open.clear();
        self.floors.clear();
        self.busy = false;
        self.mood = Mood::default();
        let mut kept = draw.below(self.tail.len() as u64 + 1) as usize;
        if !power {
            // The process died, the kernel did not: written is written.
            let mut head = self.durable.head;
            let announced = self
                .tail
                .iter()
                .take_while(|writes| {
                    head += writes.iter().filter(|w| !matches!(w, Write::Check { .. })).count() as u64;
                    head <= self.announced
                })
                .count();
            kept = kept.max(announced);
        }
        self.lost += (self.tail.len() - kept) as u64;
        for writes in self.tail.drain(..).take(kept) {
            self.durable.apply(&writes);
        }
        // Sessions that messages are spilled for end with the process, and their messages with them.
        self.durable.log.retain(|_, append| append.spill.is_none());
        // Sequences that are lost are given again: nothing of them was trimmed.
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
