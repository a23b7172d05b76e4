//! Rules that run random operations, and compare every read with a naive log that scans a list.
//!
//! A *spilled* message is stored for specific sessions only, such as a slow consumer's overflow. A *floor*, or
//! low-water mark, is the log position up to which messages are no longer needed.

#![allow(missing_docs, reason = "the name of each rule states it")]

use super::{ACME, SHARDS, StoreDriver, StoreUnderTest, TENANTS, ZETA, put};
use crate::contract::seq_of;
use mast_core::ids::{SessionUid, ShardIx, TenantId};
use mast_core::message::{Message, MessageParts, QoS};
use mast_core::rng::Rng;
use mast_core::store::port::{Append, Expect, Write};
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::store::read::{LogFilter, LogRead};
use mast_core::time::Wall;
use mast_core::topic::naive::naive_matches;
use std::sync::Arc;

/// A reference implementation of the log, as a list.
#[derive(Default)]
pub struct NaiveLog {
    entries: Vec<(u64, Append)>,
    head: u64,
    /// By tenant: the messages up to this sequence are trimmed.
    floors: [u64; TENANTS.len()],
}

impl NaiveLog {
    /// All messages that match a read, ignoring its limits.
    #[must_use]
    pub fn matching(&self, read: &LogRead) -> Vec<(u64, Arc<Message>)> {
        let floor = self.floors[read.tenant.0 as usize];
        let hits = self.entries.iter().filter(|(seq, append)| {
            let m = &append.message;
            let spilled = append.spill.is_some();
            let spilled_for_reader =
                append.spill.as_ref().is_some_and(|s| read.spill_of.is_some_and(|uid| s.contains(&uid)));
            let by_filter = !spilled
                && append.log
                && read
                    .filters
                    .iter()
                    .any(|f| naive_matches(&f.filter, m.topic()) && !f.start.covers(Partition(0), Seq(*seq)));
            m.tenant == read.tenant
                && *seq > read.after_seq().0.max(floor)
                && (spilled_for_reader || by_filter)
                && !m.is_expired(read.now)
        });
        hits.map(|(seq, append)| (*seq, append.message.clone())).collect()
    }

    /// The entries and `upto` of the page that a read returns.
    #[must_use]
    pub fn page(&self, read: &LogRead) -> (Vec<(u64, Arc<Message>)>, u64) {
        let (mut page, mut bytes) = (Vec::new(), 0);
        for (seq, message) in self.matching(read) {
            bytes += message.size() as u64;
            page.push((seq, message));
            if page.len() >= read.max_entries.max(1) as usize || bytes > u64::from(read.max_bytes) {
                return (page, seq);
            }
        }
        (page, self.head.max(read.after_seq().0))
    }

    /// The last sequence to drop so that a backlog fits the limits, and the number and size of the dropped messages.
    #[must_use]
    pub fn bound(&self, read: &LogRead, max_count: u64, max_bytes: u64) -> (u64, u64, u64) {
        let matching = self.matching(read);
        let (mut kept, mut kept_bytes) = (0, 0);
        let mut dropped_count = matching.len();
        for (_, message) in matching.iter().rev() {
            if kept + 1 > max_count || kept_bytes + message.size() as u64 > max_bytes {
                break;
            }
            kept += 1;
            kept_bytes += message.size() as u64;
            dropped_count -= 1;
        }
        let dropped = &matching[..dropped_count];
        let bytes = dropped.iter().map(|(_, m)| m.size() as u64).sum();
        (dropped.last().map_or(0, |g| g.0), dropped_count as u64, bytes)
    }
}

/// Generates random operations, and tracks their expected effect.
struct History {
    rng: Rng,
    log: NaiveLog,
    mix: Mix,
}

impl History {
    fn topic(&mut self) -> String {
        let level = |rng: &mut Rng| ["a", "b", "dev1", "dev2", "", "$x"][rng.below(6) as usize];
        let depth = 1 + self.rng.below(3);
        let levels: Vec<&str> = (0..depth).map(|_| level(&mut self.rng)).collect();
        let topic = levels.join("/");
        if topic.is_empty() { "a".to_owned() } else { topic }
    }

    fn filter(&mut self) -> String {
        let topic = self.topic();
        let mut levels: Vec<&str> = topic.split('/').collect();
        for level in &mut levels {
            if self.rng.below(4) == 0 {
                *level = "+";
            }
        }
        if self.rng.below(3) == 0 {
            levels.push("#");
        }
        if self.rng.below(8) == 0 { "#".to_owned() } else { levels.join("/") }
    }

    fn append(&mut self) -> Append {
        let topic = self.topic();
        let max_size = if self.rng.below(20) == 0 { 3000 } else { 60 };
        let size = self.rng.below(max_size);
        let payload: Vec<u8> = (0..size).map(|_| self.rng.next_u64() as u8).collect();
        let expires = (self.rng.below(3) == 0).then(|| Wall(self.rng.below(2000)));
        let message = Message::new(&MessageParts {
            tenant: TenantId(self.rng.below(2) as u32),
            qos: if self.rng.below(2) == 0 { QoS::AtLeastOnce } else { QoS::ExactlyOnce },
            retain: self.rng.below(2) == 0,
            expires,
            publisher: SessionUid(self.rng.next_u64()),
            topic: &topic,
            props: &[3, 0, 1, b'x'][..self.rng.below(5) as usize],
            payload: &payload,
        });
        let kind = self.rng.below(10);
        let spill = (kind < 2 && self.mix != Mix::Basic)
            .then(|| (0..=self.rng.below(2)).map(|_| SessionUid(self.rng.below(3))).collect());
        Append { message, partition: Partition(0), log: kind != 9, retain: kind >= 8, spill }
    }

    fn read(&mut self) -> LogRead {
        let count = self.rng.below(4);
        let filters = (0..count).map(|_| {
            let start = self.rng.below(self.log.head + 2);
            let start = if self.rng.below(2) == 0 { 0 } else { start };
            LogFilter { filter: self.filter().into(), start: Position::at(Partition(0), Seq(start)) }
        });
        let filters = filters.collect();
        LogRead {
            tenant: if self.rng.below(2) == 0 { ACME } else { ZETA },
            filters,
            spill_of: (self.rng.below(3) == 0).then(|| SessionUid(self.rng.below(3))),
            after: Seq(self.rng.below(self.log.head + 1)).into(),
            max_entries: 1 + self.rng.below(20) as u32,
            max_bytes: self.rng.below(2000) as u32,
            now: Wall(self.rng.below(2000)),
        }
    }
}

fn commit_random_writes<S: StoreUnderTest>(bench: &mut StoreDriver<S>, history: &mut History) {
    let count = if history.mix == Mix::Basic { 1 } else { 1 + history.rng.below(4) };
    let appends: Vec<Append> = (0..count).map(|_| history.append()).collect();
    let mut writes: Vec<Write> = appends.iter().cloned().map(Write::Append).collect();
    if history.rng.below(2) == 0 {
        writes.push(put("cursor", "x", Expect::Any));
    }
    let parts = writes.len() as u64;
    let last = bench.done(writes);
    for (i, append) in appends.into_iter().enumerate() {
        if append.log || append.spill.is_some() {
            history.log.entries.push((last + 1 - parts + i as u64, append));
        }
    }
    history.log.head = last;
}

fn compare_random_read<S: StoreUnderTest>(bench: &mut StoreDriver<S>, history: &mut History) {
    let read = history.read();
    let (entries, upto) = history.log.page(&read);
    let page = bench.log(read.clone());
    let got: Vec<_> = page.entries.iter().map(|e| (e.seq.0, e.message.clone())).collect();
    assert_eq!(got, entries, "{read:?}");
    assert_eq!(seq_of(&page.upto).0, upto, "{read:?}");
    let (count, bytes) = (history.rng.below(10), history.rng.below(500));
    assert_eq!(bench.bound(read.clone(), count, bytes), history.log.bound(&read, count, bytes), "{read:?}");
}

/// The operations that a random history uses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mix {
    /// One message per commit, and none is spilled.
    Basic,
    /// Several messages per commit, and trimming. Some messages are spilled, and are lost on reopening.
    SingleNode,
}

pub fn random_reads_match_a_naive_log<S: StoreUnderTest>(store: S) {
    run_history(store, 500, Mix::Basic);
}

pub fn random_reads_match_a_naive_log_with_spills_and_trimming<S: StoreUnderTest>(store: S) {
    run_history(store, 1500, Mix::SingleNode);
}

fn run_history<S: StoreUnderTest>(store: S, steps: u32, mix: Mix) {
    let single_node = mix == Mix::SingleNode;
    let mut bench = StoreDriver::new(store);
    let mut history = History { rng: Rng::new(0x5EED), log: NaiveLog::default(), mix };
    for step in 0..steps {
        match history.rng.below(100) {
            0..50 => commit_random_writes(&mut bench, &mut history),
            50..97 => compare_random_read(&mut bench, &mut history),
            97 => {
                bench.store.reopen();
                // On a single node, the sessions with spilled messages end with the process.
                history.log.entries.retain(|(_, a)| a.spill.is_none());
            }
            _ if !single_node => {}
            _ => {
                let tenant = TenantId(history.rng.below(2) as u32);
                let floor = history.rng.below(history.log.head + 1);
                for shard in 0..SHARDS {
                    let position = Position::at(Partition(0), Seq(floor));
                    bench.store.set_floor(ShardIx(shard), tenant, Some(position));
                }
                bench.store.trim();
                let mark = &mut history.log.floors[tenant.0 as usize];
                *mark = (*mark).max(floor);
            }
        }
        assert!(history.log.entries.len() < 100_000, "step {step}");
    }
}
