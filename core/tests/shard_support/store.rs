//! The in-memory store of a [`Node`]: a list of messages and a map of keys.

use super::{MailboxMessage, Node, PARTITION};
use mast_core::cluster::records::OwnedSession;
use mast_core::store::key::{Key, Space};
use mast_core::store::partitioned::{ALL_TOPICS, parse_owner_key};
use mast_core::store::port::{
    CommitResult, Committed, CommittedEntry, CommittedRecord, Expect, Refusal, Write,
};
use mast_core::store::position::Seq;
use mast_core::store::read::{LogEntry, LogFilter, LogPage, LogRead, Measured, Read, ReadResult};
use mast_core::topic;
use std::sync::Arc;

impl Node {
    /// Replaces the value of every key in `space` with undecodable bytes.
    pub fn corrupt_records(&mut self, space: Space) {
        let records = self.keys.iter_mut().filter(|(key, _)| key.space() == Some(space));
        records.for_each(|(_, (value, _))| *value = bytes::Bytes::from_static(&[0xFF]));
    }

    /// Deletes every key in `space` without notifying the shards.
    pub fn delete_records(&mut self, space: Space) {
        self.keys.retain(|key, _| key.space() != Some(space));
    }

    /// Whether the store has any key in `space`.
    pub fn has_records(&self, space: Space) -> bool {
        self.keys.keys().any(|key| key.space() == Some(space))
    }

    /// The number of stored keys.
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn commit(&mut self, writes: Vec<Write>) -> CommitResult {
        let is_refused = |w: &Write| matches!(w, Write::Put { key, .. } if self.refused_space.is_some() && key.space() == self.refused_space);
        if writes.iter().any(is_refused) {
            return CommitResult::Refused(Refusal::Unavailable);
        }
        let deleted_bytes = writes.iter().map(|w| match w {
            Write::Delete { key, .. } => key.as_bytes().len(),
            Write::Append(_) | Write::Put { .. } | Write::Check { .. } => 0,
        });
        if deleted_bytes.sum::<usize>() > self.max_deleted_bytes {
            return CommitResult::Refused(Refusal::TooLarge);
        }
        let appends = writes.iter().any(|w| matches!(w, Write::Append(_)));
        if let Some(refusal) = self.message_refusal.clone().filter(|_| appends) {
            return CommitResult::Refused(refusal);
        }
        if writes
            .iter()
            .any(|w| matches!(w, Write::Append(a) if self.oversized.contains(a.message.payload())))
        {
            return CommitResult::Refused(Refusal::TooLarge);
        }
        self.appends += usize::from(appends);
        let (mut entries, mut records) = (Vec::new(), Vec::new());
        for write in writes {
            match write {
                Write::Append(append) => {
                    self.head += 1;
                    let entry = CommittedEntry { seq: Seq(self.head), append };
                    self.log.push(entry.clone());
                    entries.push(entry);
                }
                Write::Put { key, value, .. } => {
                    self.head += 1;
                    records.push(CommittedRecord {
                        seq: Seq(self.head),
                        key: key.clone(),
                        value: Some(value.clone()),
                    });
                    self.keys.insert(key, (value, self.head));
                }
                Write::Delete { key, .. } => {
                    self.head += 1;
                    self.keys.remove(&key);
                    records.push(CommittedRecord { seq: Seq(self.head), key, value: None });
                }
                Write::Check { .. } => {}
            }
        }
        let upto = Seq(self.head);
        // Like the real store, announce only the records that all nodes share.
        records
            .retain(|r| self.cluster.is_some() && r.key.split().is_some_and(|(space, ..)| space.is_shared()));
        let committed = Arc::new(Committed { partition: PARTITION, entries, records, upto });
        for shard in 0..self.shards.len() as u16 {
            self.post(shard, MailboxMessage::Committed(Arc::clone(&committed)));
        }
        CommitResult::Done { last: upto }
    }

    /// Writes a record as another node would.
    pub fn write_elsewhere(&mut self, key: Key, value: bytes::Bytes) {
        self.commit(vec![Write::Put { key, value, expect: Expect::Any }]);
    }

    /// The records in `space`.
    pub fn records(&self, space: Space) -> Vec<(Key, bytes::Bytes)> {
        let of_space = self.keys.iter().filter(|(key, _)| key.space() == Some(space));
        of_space.map(|(key, (value, _))| (key.clone(), value.clone())).collect()
    }

    /// Deletes the keys that contain `part`, as another node would.
    pub fn delete_elsewhere(&mut self, part: &str) {
        let gone = |key: &&Key| key.as_bytes().windows(part.len()).any(|w| w == part.as_bytes());
        let gone: Vec<Key> = self.keys.keys().filter(gone).cloned().collect();
        self.commit(gone.into_iter().map(|key| Write::Delete { key, expect: Expect::Any }).collect());
    }

    fn matching_entries(&self, read: &LogRead) -> Vec<LogEntry> {
        let is_spilled = |e: &CommittedEntry| {
            e.append
                .spill
                .as_ref()
                .is_some_and(|owners| read.spill_of.is_some_and(|uid| owners.contains(&uid)))
        };
        let for_session = |e: &&CommittedEntry| {
            let matches = |f: &LogFilter| {
                !f.start.covers(PARTITION, e.seq) && topic::matches(&f.filter, e.append.message.topic())
            };
            e.seq > read.after_seq()
                && !e.append.message.is_expired(read.now)
                && (is_spilled(e)
                    || e.append.log && e.append.spill.is_none() && read.filters.iter().any(matches))
        };
        let entry = |e: &CommittedEntry| LogEntry {
            seq: e.seq,
            message: Arc::clone(&e.append.message),
            spilled: is_spilled(e),
        };
        self.log.iter().filter(for_session).map(entry).collect()
    }

    /// Builds a page in which damaged messages are reported as lost.
    fn page(&self, mut entries: Vec<LogEntry>) -> LogPage {
        let is_lost = |e: &LogEntry| self.damaged.contains(e.message.payload());
        let lost = entries.iter().filter(|e| is_lost(e)).map(|e| e.seq).collect();
        entries.retain(|e| !is_lost(e));
        LogPage { entries, lost, upto: Seq(self.head).into(), ..LogPage::default() }
    }

    fn next_page(&self, read: &LogRead) -> LogPage {
        let is_trimmed = |e: &LogEntry| self.trimmed.contains(e.message.payload());
        let (trimmed, mut entries): (Vec<LogEntry>, Vec<LogEntry>) =
            self.matching_entries(read).into_iter().partition(is_trimmed);
        let max_entries = read.max_entries as usize;
        let left = entries.split_off(entries.len().min(max_entries));
        let mut end = left.first().map_or(Seq(self.head), |next| Seq(next.seq.0 - 1));
        // As in the real store, a full page counts no loss after its last message.
        if !trimmed.is_empty() && entries.len() == max_entries {
            end = entries.last().map_or(end, |last| last.seq);
        }
        let trimmed = trimmed.iter().filter(|e| e.seq <= end).count() as u64;
        LogPage { upto: end.into(), trimmed, ..self.page(entries) }
    }

    pub(super) fn read(&self, read: &Read) -> ReadResult {
        match read {
            Read::Log { read, .. } => ReadResult::Page(self.next_page(read)),
            Read::At { seqs, .. } => {
                // As in the real store, a message that is only retained is not in the log.
                let found = self.log.iter().filter(|e| e.append.log && seqs.contains(&e.seq));
                let entry = |e: &CommittedEntry| LogEntry {
                    seq: e.seq,
                    message: Arc::clone(&e.append.message),
                    spilled: false,
                };
                ReadResult::Page(self.page(found.map(entry).collect()))
            }
            Read::Bound { read, measurement, exempt, .. } => {
                let (max_count, max_bytes) = measurement.limits();
                let mut kept = self.matching_entries(read);
                kept.retain(|e| !exempt.is_own(e));
                let bytes = |all: &[LogEntry]| all.iter().map(|e| e.message.size() as u64).sum::<u64>();
                let mut measured = Measured { upto: Seq(self.head).into(), ..Measured::default() };
                let is_oversized = |e: &LogEntry| exempt.is_oversized(e.message.size() as u64);
                measured.has_oversized = kept.iter().any(is_oversized);
                let all = kept.clone();
                kept.retain(|e| !is_oversized(e));
                while kept.len() as u64 > max_count || bytes(&kept) > max_bytes {
                    measured.floor = kept.remove(0).seq.into();
                }
                measured.dropped =
                    all.iter().filter(|e| measured.floor.covers(PARTITION, e.seq)).count() as u64;
                ReadResult::Bound(Measured { kept: kept.len() as u64, kept_bytes: bytes(&kept), ..measured })
            }
            Read::Barrier | Read::FilterBarrier { .. } if self.cluster.is_some() => {
                ReadResult::Barrier { at: Seq(self.head) }
            }
            Read::Session { tenant, client } => {
                let tenant = self.tenancy.registry.name(*tenant).expect("a known tenant");
                let stored = self.keys.contains_key(&Key::new(Space::Session, tenant, &[client.as_bytes()]));
                ReadResult::Session { at: Seq(self.head), stored }
            }
            Read::Owned { node, .. } => {
                let owned = self.keys.keys().filter_map(|key| {
                    let (tenant, _, client) = parse_owner_key(key).filter(|(_, owner, _)| owner == node)?;
                    let (record, _) =
                        self.keys.get(&Key::new(Space::Session, tenant, &[client.as_bytes()]))?;
                    Some(OwnedSession::encode(self.tenancy.registry.id(tenant)?, client.into(), record))
                });
                ReadResult::Owned { sessions: owned.collect(), next: None }
            }
            Read::Retained { filter, .. } => {
                let is_wanted = |e: &&CommittedEntry| {
                    e.append.retain
                        && (**filter == *ALL_TOPICS || topic::matches(filter, e.append.message.topic()))
                };
                let entry = |e: &CommittedEntry| LogEntry {
                    seq: e.seq,
                    message: Arc::clone(&e.append.message),
                    spilled: false,
                };
                ReadResult::Retained {
                    entries: self.log.iter().filter(is_wanted).map(entry).collect(),
                    next: None,
                }
            }
            Read::Client { client, .. } => {
                let own = self.keys.iter().filter(|(key, _)| {
                    key.split().is_some_and(|(.., rest)| {
                        rest.split(|byte| *byte == 0).next() == Some(client.as_bytes())
                    })
                });
                ReadResult::Client {
                    records: own
                        .map(|(key, (value, revision))| (key.clone(), value.clone(), Seq(*revision)))
                        .collect(),
                }
            }
            _ => ReadResult::Failed(Refusal::Unavailable),
        }
    }
}
