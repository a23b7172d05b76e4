//! Translates between the sequences and times of the contract rules and those of the cluster store.
//!
//! The rules number their writes 1, 2, 3 and so on. The store's sequences have gaps, because its streams also hold markers,
//! and the partitioned store numbers keys and messages separately. The servers expire messages by their own clocks, so the
//! rules' times are counted from an hour after the start.
//!
//! A *marker* is the last message of an atomic batch, and shows afterwards whether the batch was stored. A *floor*, or
//! low-water mark, is the log position up to which messages are no longer needed.

use super::shared::{LOG_PARTITION, Node, fresh_root, now, options};
use crate::contract::{SHARDS, StoreEvent, StoreUnderTest};
use crate::nats::Servers;
use mast_core::ids::{OpId, ShardIx, TenantId};
use mast_core::message::Message;
use mast_core::store::port::{Append, CommitResult, Committed, Durability, Expect, Refusal, Restored, Write};
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::store::read::{LogFilter, LogRead, Read, ReadResult};
use mast_core::time::Wall;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// A stream sequence that no test reaches. Numbers without a write map to sequences above it.
const UNUSED: u64 = 1 << 40;

/// A [`Node`] with the sequences and times of the rules.
pub struct Relative {
    node: Node,
    /// The store's sequence of each write. The rules' number 1 is at index 0.
    seqs: Vec<Seq>,
    /// The writes of each commit in progress, except for checks: the message, or `None` for a key.
    in_progress: HashMap<OpId, Vec<Option<Arc<Message>>>>,
    /// The untranslated events of each shard.
    pending: Vec<Vec<StoreEvent>>,
    /// The wall-clock time of the rules' time 0.
    epoch_ms: u64,
}

fn with_expiry(message: &Arc<Message>, change: impl Fn(u64) -> u64) -> Arc<Message> {
    let mut message = Arc::clone(message);
    Arc::make_mut(&mut message).expires = message.expires.map(|at| Wall(change(at.0)));
    message
}

impl Relative {
    /// Opens an empty store on the given number of shared servers. It has one commit queue, so that the commits of all
    /// shards apply in submission order, and a small cache, so that most reads go to the servers.
    #[must_use]
    pub fn start(servers: usize) -> Relative {
        let servers = Servers::common(servers);
        let mut options = options(&servers, &fresh_root(), "a");
        options.lanes = 1;
        options.ring_bytes = 4 << 10;
        Relative {
            node: Node::open(&servers, options),
            seqs: Vec::new(),
            in_progress: HashMap::new(),
            pending: vec![Vec::new(); SHARDS.into()],
            epoch_ms: now().0 + 3_600_000,
        }
    }

    /// The store's sequence of a write, or an unused sequence of `partition` if the number has no write yet.
    fn store_seq(&self, number: Seq, partition: Partition) -> Seq {
        let Some(index) = number.0.checked_sub(1) else { return Seq(0) };
        self.seqs.get(index as usize).copied().unwrap_or(Seq::packed(partition, UNUSED + number.0, 0))
    }

    /// The store's log position that covers the messages up to a number.
    fn store_position(&self, number: Seq) -> Position {
        let covered = self.seqs.iter().take(number.0 as usize);
        covered.copied().filter(|seq| seq.partition() == LOG_PARTITION).collect()
    }

    /// The number of the write with this sequence. For a sequence between writes, the last number before the next write of
    /// the same partition.
    fn rule_number(&self, seq: Seq) -> Seq {
        let next = self.seqs.iter().position(|own| own.partition() == seq.partition() && *own >= seq);
        Seq(match next {
            _ if seq == Seq(0) => 0,
            Some(index) => index + usize::from(self.seqs[index] == seq),
            None => self.seqs.len(),
        } as u64)
    }

    fn rule_message(&self, message: &Arc<Message>) -> Arc<Message> {
        with_expiry(message, |at| at - self.epoch_ms)
    }

    fn store_condition(&self, expect: Expect) -> Expect {
        match expect {
            Expect::Revision(number) => Expect::Revision(self.store_seq(number, Partition(0))),
            Expect::Any | Expect::Absent => expect,
        }
    }

    fn store_write(&self, write: Write) -> Write {
        match write {
            Write::Append(append) => Write::Append(Append {
                message: with_expiry(&append.message, |at| at + self.epoch_ms),
                ..append
            }),
            Write::Put { key, value, expect } => {
                Write::Put { key, value, expect: self.store_condition(expect) }
            }
            Write::Delete { key, expect } => Write::Delete { key, expect: self.store_condition(expect) },
            Write::Check { key, expect } => Write::Check { key, expect: self.store_condition(expect) },
        }
    }

    fn store_read(&self, read: LogRead) -> LogRead {
        let filter = |f: &LogFilter| LogFilter {
            filter: f.filter.clone(),
            start: self.store_position(f.start.get(Partition(0))),
        };
        LogRead {
            filters: read.filters.iter().map(filter).collect(),
            after: self.store_position(read.after_seq()),
            now: Wall(read.now.0 + self.epoch_ms),
            ..read
        }
    }

    fn rule_result(&self, mut result: ReadResult) -> ReadResult {
        let translate = |seq: &mut Seq| *seq = self.rule_number(*seq);
        let rule_position =
            |position: &Position| Position::from(self.rule_number(position.get(LOG_PARTITION)));
        match &mut result {
            ReadResult::Page(page) => {
                for entry in &mut page.entries {
                    translate(&mut entry.seq);
                    entry.message = self.rule_message(&entry.message);
                }
                page.upto = rule_position(&page.upto);
            }
            ReadResult::Bound(measured) => {
                measured.floor = rule_position(&measured.floor);
                measured.upto = rule_position(&measured.upto);
            }
            ReadResult::Client { records } => records.iter_mut().for_each(|(.., seq)| translate(seq)),
            ReadResult::Barrier { at } => translate(at),
            _ => {}
        }
        result
    }

    fn rule_event(&self, event: StoreEvent) -> StoreEvent {
        match event {
            StoreEvent::Commit(op, CommitResult::Done { last }) => {
                StoreEvent::Commit(op, CommitResult::Done { last: self.rule_number(last) })
            }
            StoreEvent::Commit(op, CommitResult::Refused(Refusal::Conflict { part, current })) => {
                let current = current.map(|seq| self.rule_number(seq));
                StoreEvent::Commit(op, CommitResult::Refused(Refusal::Conflict { part, current }))
            }
            event @ (StoreEvent::Commit(..) | StoreEvent::Notices(_)) => event,
            StoreEvent::Read(op, result) => StoreEvent::Read(op, self.rule_result(result)),
            StoreEvent::Committed(committed) => {
                let mut committed = Committed::clone(&committed);
                for entry in &mut committed.entries {
                    entry.seq = self.rule_number(entry.seq);
                    entry.append.message = self.rule_message(&entry.append.message);
                }
                for record in &mut committed.records {
                    record.seq = self.rule_number(record.seq);
                }
                committed.upto = self.rule_number(committed.upto);
                StoreEvent::Committed(Arc::new(committed))
            }
        }
    }

    /// Waits for all results, and records the sequences of the stored writes.
    fn settle(&mut self) {
        let (mut stored, mut announced) = (BTreeMap::new(), BTreeMap::new());
        for shard in 0..SHARDS {
            for event in self.node.take_events(ShardIx(shard)) {
                match &event {
                    StoreEvent::Commit(op, result) => {
                        let writes = self.in_progress.remove(op).expect("a commit completes once");
                        if let (CommitResult::Done { last }, false) = (result, writes.is_empty()) {
                            stored.insert(*last, writes);
                        }
                    }
                    StoreEvent::Committed(committed) => {
                        announced.extend(committed.entries.iter().map(|e| (e.seq, e.append.message.clone())));
                    }
                    StoreEvent::Read(..) | StoreEvent::Notices(_) => {}
                }
                self.pending[usize::from(shard)].push(event);
            }
        }
        for (last, writes) in stored {
            for (seq, message) in (last.0 + 1 - writes.len() as u64..).zip(writes) {
                // A commit with a message and keys reports the sequences of the state bucket, where the message was an
                // outbox entry. Only its announcement has its sequence in the log.
                let in_log = message.filter(|_| last.partition() != LOG_PARTITION).map(|message| {
                    let mut matching = announced.extract_if(.., |_, other| *other == message);
                    matching.next().expect("a message is announced before its commit completes").0
                });
                self.seqs.push(in_log.unwrap_or(Seq(seq)));
            }
        }
    }
}

impl StoreUnderTest for Relative {
    fn commit(&mut self, shard: ShardIx, op: OpId, writes: Vec<Write>, class: Durability) {
        let writes: Vec<Write> = writes.into_iter().map(|write| self.store_write(write)).collect();
        let numbered = writes.iter().filter_map(|write| match write {
            Write::Append(append) => Some(Some(append.message.clone())),
            Write::Put { .. } | Write::Delete { .. } => Some(None),
            Write::Check { .. } => None,
        });
        self.in_progress.insert(op, numbered.collect());
        self.node.commit(shard, op, writes, class);
    }

    fn read(&mut self, shard: ShardIx, op: OpId, read: Read) {
        let read = match read {
            Read::Log { read, scope, stored } => Read::Log { read: self.store_read(read), scope, stored },
            Read::At { read, seqs } => {
                Read::At { read, seqs: seqs.into_iter().map(|n| self.store_seq(n, LOG_PARTITION)).collect() }
            }
            Read::Bound { read, scope, measurement, exempt } => {
                Read::Bound { read: self.store_read(read), scope, measurement, exempt }
            }
            Read::Client { tenant, client, at_least } => {
                Read::Client { tenant, client, at_least: self.store_seq(at_least, Partition(0)) }
            }
            other => other,
        };
        self.node.read(shard, op, read);
    }

    fn set_floor(&mut self, shard: ShardIx, tenant: TenantId, floor: Option<Position>) {
        let floor = floor.map(|floor| self.store_position(floor.get(Partition(0))));
        self.node.set_floor(shard, tenant, floor);
    }

    fn trim(&mut self) {
        self.node.trim();
    }

    fn take_events(&mut self, shard: ShardIx) -> Vec<StoreEvent> {
        self.settle();
        let events = std::mem::take(&mut self.pending[usize::from(shard.0)]);
        events.into_iter().map(|event| self.rule_event(event)).collect()
    }

    fn reopen(&mut self) -> Vec<Restored> {
        self.settle();
        let mut restored = self.node.reopen();
        for record in &mut restored {
            match record {
                Restored::Key { revision, .. } => *revision = self.rule_number(*revision),
                Restored::Retained { seq, message, .. } => {
                    (*seq, *message) = (self.rule_number(*seq), self.rule_message(message));
                }
                Restored::End { head } => {
                    *head = Position::at(Partition(0), self.rule_number(head.get(LOG_PARTITION)))
                }
            }
        }
        restored
    }
}
