//! The contents of the model store: keys, the log and retained messages. The code favours simplicity over speed: reads scan
//! the log and use the reference topic matcher.
//!
//! A *spilled* message is stored for specific sessions only, such as a slow consumer's overflow.

use bytes::Bytes;
use mast_core::cluster::cursor_page;
use mast_core::history::is_since;
use mast_core::ids::{NodeId, TenantId};
use mast_core::message::Message;
use mast_core::store::exempt::Exempt;
use mast_core::store::key::{Key, Space};
use mast_core::store::needs::LogNeeds;
use mast_core::store::partitioned;
use mast_core::store::port::{
    Append, Committed, CommittedEntry, CommittedRecord, Expect, Refusal, Restored, Write,
};
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::store::read::{LogEntry, LogPage, LogRead, Measured, Measurement};
use mast_core::time::Wall;
use mast_core::topic::naive::naive_matches;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// The model store's only partition.
pub const PARTITION: Partition = Partition(0);

/// Keys, log and retained messages after some prefix of all commits.
#[derive(Clone, Debug, Default)]
pub struct State {
    /// The last sequence number assigned.
    pub head: u64,
    /// Value and revision by key.
    pub keys: BTreeMap<Key, (Bytes, u64)>,
    /// Appends with `log`, by sequence.
    pub log: BTreeMap<u64, Append>,
    /// Retained messages with their sequence numbers, by tenant and topic.
    pub retained: BTreeMap<(TenantId, String), (u64, Arc<Message>)>,
    /// The sequence number up to which each tenant's log was trimmed.
    pub trimmed: BTreeMap<TenantId, u64>,
}

/// The result of applying a commit.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The sequence number of its last write.
    pub last: u64,
    /// Its appends.
    pub entries: Vec<CommittedEntry>,
    /// Its changes to keys that all nodes follow.
    pub records: Vec<CommittedRecord>,
}

impl State {
    /// Checks all conditions of a commit.
    ///
    /// # Errors
    /// Returns a conflict for the first condition that fails.
    pub fn check(&self, writes: &[Write]) -> Result<(), Refusal> {
        // Writes apply in order, so a condition sees the earlier writes of its own commit.
        let mut revisions_in_commit: BTreeMap<&Key, Option<u64>> = BTreeMap::new();
        let mut seq = self.head;
        for (part, write) in writes.iter().enumerate() {
            let (key, expect) = match write {
                Write::Append(_) => {
                    seq += 1;
                    continue;
                }
                Write::Put { key, expect, .. }
                | Write::Delete { key, expect }
                | Write::Check { key, expect } => (key, *expect),
            };
            let current =
                revisions_in_commit.get(key).copied().unwrap_or_else(|| self.keys.get(key).map(|(_, r)| *r));
            let holds = match expect {
                Expect::Any => true,
                Expect::Absent => current.is_none(),
                Expect::Revision(seq) => current == Some(seq.0),
            };
            if !holds {
                return Err(Refusal::Conflict { part: part as u32, current: current.map(Seq) });
            }
            match write {
                Write::Put { .. } => {
                    seq += 1;
                    revisions_in_commit.insert(key, Some(seq));
                }
                Write::Delete { .. } => {
                    seq += 1;
                    revisions_in_commit.insert(key, None);
                }
                Write::Append(_) | Write::Check { .. } => {}
            }
        }
        Ok(())
    }

    /// Applies a commit whose conditions hold.
    pub fn apply(&mut self, writes: &[Write]) -> Applied {
        let (mut entries, mut records) = (Vec::new(), Vec::new());
        let mut record_change = |key: &Key, value: Option<&Bytes>, seq| {
            if key.split().is_some_and(|(space, ..)| space.is_shared()) {
                records.push(CommittedRecord { seq: Seq(seq), key: key.clone(), value: value.cloned() });
            }
        };
        for write in writes {
            match write {
                Write::Append(append) => {
                    self.head += 1;
                    self.append(append);
                    entries.push(CommittedEntry { seq: Seq(self.head), append: append.clone() });
                }
                Write::Put { key, value, .. } => {
                    self.head += 1;
                    self.keys.insert(key.clone(), (value.clone(), self.head));
                    record_change(key, Some(value), self.head);
                }
                Write::Delete { key, .. } => {
                    self.head += 1;
                    self.keys.remove(key);
                    record_change(key, None, self.head);
                }
                Write::Check { .. } => {}
            }
        }
        Applied { last: self.head, entries, records }
    }

    fn append(&mut self, append: &Append) {
        let trimmed = self.trimmed.get(&append.message.tenant).copied().unwrap_or(0);
        if append.log && self.head > trimmed {
            self.log.insert(self.head, append.clone());
        }
        if append.retain {
            let key = (append.message.tenant, append.message.topic().to_owned());
            if append.message.payload().is_empty() {
                self.retained.remove(&key);
            } else {
                self.retained.insert(key, (self.head, Arc::clone(&append.message)));
            }
        }
    }

    /// Removes a tenant's log entries up to and including `floor`.
    pub fn trim(&mut self, tenant: TenantId, floor: u64) {
        let trimmed = self.trimmed.entry(tenant).or_default();
        if floor <= *trimmed {
            return;
        }
        *trimmed = floor;
        self.log.retain(|seq, append| *seq > floor || append.message.tenant != tenant);
    }

    /// Removes the log entries that none of the shards needs.
    pub fn release(&mut self, round: &[LogNeeds]) {
        self.log.retain(|seq, append| round.iter().any(|needs| is_needed(needs, *seq, append)));
    }

    /// Reads a page of the entries that match the filters, up to sequence number `upto`.
    pub fn read(&self, read: &LogRead, upto: u64) -> LogPage {
        let after = read.after_seq().0;
        let uncounted_upto = self.trimmed.get(&read.tenant).copied().map(Seq);
        let mut page = LogPage { upto: Seq(upto.max(after)).into(), uncounted_upto, ..LogPage::default() };
        let mut bytes = 0u64;
        if upto <= after {
            return page;
        }
        for (seq, append) in self.log.range(after + 1..=upto) {
            let Some(spilled) = match_entry(read, *seq, append) else { continue };
            bytes += append.message.size() as u64;
            page.entries.push(LogEntry { seq: Seq(*seq), message: Arc::clone(&append.message), spilled });
            if page.entries.len() >= read.max_entries.max(1) as usize || bytes > u64::from(read.max_bytes) {
                page.upto = Seq(*seq).into();
                break;
            }
        }
        page
    }

    /// Reads the messages with the given sequence numbers, ignoring those after `upto`.
    pub fn at(&self, seqs: &[Seq], upto: u64) -> LogPage {
        let entries = seqs
            .iter()
            .filter(|seq| seq.0 <= upto)
            .filter_map(|seq| {
                let append = self.log.get(&seq.0)?;
                Some(LogEntry {
                    seq: *seq,
                    message: Arc::clone(&append.message),
                    spilled: append.spill.is_some(),
                })
            })
            .collect();
        LogPage { entries, upto: Seq(upto).into(), ..LogPage::default() }
    }

    /// Deletes the cursor pages of the nodes that have left, as the janitor does once their sessions have moved.
    pub fn forget_departed(&mut self, running: &[NodeId]) {
        let owners = self.keys.keys().filter_map(partitioned::parse_owner_key).map(|(_, node, _)| node);
        let needed: Vec<NodeId> = owners.chain(running.iter().copied()).collect();
        self.keys.retain(|key, _| cursor_page::writer_of(key).is_none_or(|node| needed.contains(&node)));
    }

    /// All keys of a client, and the cursor page that its session names.
    pub fn of_client(&self, tenant: &str, client: &str) -> Vec<(Key, Bytes, Seq)> {
        let of = |key: &Key| {
            key.split().is_some_and(|(space, of, rest)| {
                let kept = matches!(space, Space::Session | Space::Filter | Space::Cursor | Space::Inbound);
                kept && of == tenant && rest.split(|b| *b == 0).next() == Some(client.as_bytes())
            })
        };
        let session = self.keys.get(&Key::new(Space::Session, tenant, &[client.as_bytes()]));
        let page = session.and_then(|(record, _)| cursor_page::key_of(tenant, record));
        let page = page.and_then(|key| self.keys.get_key_value(&key));
        let records = self.keys.iter().filter(|(key, _)| of(key)).chain(page);
        records.map(|(key, (value, revision))| (key.clone(), value.clone(), Seq(*revision))).collect()
    }

    /// Computes how far a backlog's start must advance to fit the limits, and how much is dropped and kept.
    pub fn bound(&self, read: &LogRead, upto: u64, measurement: Measurement, exempt: &Exempt) -> Measured {
        let with_expired = read.clone().with_expired();
        let unread = self.log.range((Bound::Excluded(read.after_seq().0.min(upto)), Bound::Included(upto)));
        let backlog = unread.filter_map(|(seq, append)| {
            let spilled = match_entry(&with_expired, *seq, append)?;
            Some(LogEntry { seq: Seq(*seq), message: Arc::clone(&append.message), spilled })
        });
        Measured { upto: Seq(upto).into(), ..measure(backlog.collect(), read.now, measurement, exempt) }
    }

    /// A sequence number before all messages since this time. As in the real stores, older messages can follow it.
    pub fn seek(&self, since: Wall) -> u64 {
        const GRANULARITY: u64 = 32;
        let first = self.log.iter().find(|(_, append)| is_since(&append.message, since));
        first.map_or(self.head, |(seq, _)| seq - 1) / GRANULARITY * GRANULARITY
    }

    /// The records that a starting node restores, without the end marker.
    pub fn records(&self) -> Vec<Restored> {
        let keys = self.keys.iter().map(|(key, (value, revision))| Restored::Key {
            key: key.clone(),
            value: value.clone(),
            revision: Seq(*revision),
        });
        let retained = self.retained.values().map(|(seq, message)| Restored::Retained {
            partition: PARTITION,
            seq: Seq(*seq),
            message: Arc::clone(message),
        });
        keys.chain(retained).collect()
    }

    /// The log position at which a starting node begins.
    pub fn position(&self) -> Position {
        Position::at(PARTITION, Seq(self.head))
    }
}

/// Measures a backlog, which is oldest first and includes expired messages. The caller sets `upto`.
pub fn measure(mut backlog: Vec<LogEntry>, now: Wall, measurement: Measurement, exempt: &Exempt) -> Measured {
    let (max_count, max_bytes) = measurement.limits();
    backlog.retain(|entry| !exempt.is_own(entry));
    let size = |entry: &LogEntry| entry.message.size() as u64;
    let mut waiting = Vec::from_iter(backlog.iter().filter(|entry| !entry.message.is_expired(now)));
    let has_oversized = waiting.iter().any(|entry| exempt.is_oversized(size(entry)));
    waiting.retain(|entry| !exempt.is_oversized(size(entry)));
    let mut measured = Measured { has_oversized, ..Measured::default() };
    while let Some(kept) =
        waiting.pop_if(|entry| measured.kept < max_count && measured.kept_bytes + size(entry) <= max_bytes)
    {
        measured.kept += 1;
        measured.kept_bytes += size(kept);
    }
    measured.floor = waiting.iter().map(|entry| entry.seq).collect();
    // The reader also skips the expired and oversized messages before the cut.
    let is_cut = |entry: &&LogEntry| measured.floor.covers(entry.seq.partition(), entry.seq);
    measured.dropped = backlog.iter().filter(is_cut).count() as u64;
    measured
}

/// Returns `None` if the read does not match this entry, and otherwise whether the entry is a spilled message.
fn match_entry(read: &LogRead, seq: u64, append: &Append) -> Option<bool> {
    let message = &append.message;
    if message.tenant != read.tenant || message.is_expired(read.now) {
        return None;
    }
    if let Some(owners) = &append.spill {
        return read.spill_of.filter(|uid| owners.contains(uid)).map(|_| true);
    }
    read.filters
        .iter()
        .any(|f| !f.start.covers(PARTITION, Seq(seq)) && naive_matches(&f.filter, message.topic()))
        .then_some(false)
}

/// Builds the announcement of a commit: its appends and, if nodes share the store, its changes to shared keys.
pub fn announcement(applied: &Applied, shared: bool) -> Arc<Committed> {
    let records = if shared { applied.records.clone() } else { Vec::new() };
    let (entries, upto) = (applied.entries.clone(), Seq(applied.last));
    Arc::new(Committed { partition: PARTITION, entries, records, upto })
}

fn is_needed(needs: &LogNeeds, seq: u64, append: &Append) -> bool {
    if seq > needs.head || needs.inflight.contains(&seq) {
        return true;
    }
    let Some(tenant) = needs.tenants.get(&append.message.tenant) else { return false };
    match &append.spill {
        Some(readers) => tenant.readers.iter().any(|(uid, after)| seq > *after && readers.contains(uid)),
        None => tenant
            .sessions
            .iter()
            .chain(&tenant.groups)
            .any(|(filter, need)| seq > need.after && naive_matches(filter, append.message.topic())),
    }
}
