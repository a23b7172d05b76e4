//! Serves the retained messages that shards do not keep in memory.
//!
//! With a limit on retained memory, a shard keeps only a *summary* of some messages: topic, sequence, size and expiry.
//! When it needs such a message, the store looks among the recent ones that no checkpoint has yet, and then in the
//! checkpoint file. This file also decides at startup which messages the shards get whole and which as summaries.

use super::record::{Record, decode};
use super::shared::Shared;
use super::startup_tables::RetainedEntry;
use super::state::Changes;
use super::stats::add;
use mast_base::sync::lock;
use mast_core::ids::TenantId;
use mast_core::message::Message;
use mast_core::retained_summary::Summaries;
use mast_core::store::port::{Refusal, Restored};
use mast_core::store::position::{Partition, Seq};
use mast_core::store::read::{LogEntry, ReadResult};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

/// Summaries are passed to the shards in records of about this many bytes.
const SUMMARY_BYTES: usize = 32 << 10;

/// The retained messages that no checkpoint has yet, in sequence order.
#[derive(Default)]
pub(super) struct Recent(Mutex<VecDeque<(u64, Arc<Message>)>>);

impl Recent {
    pub fn of(changes: &Changes) -> Recent {
        let mut messages = Vec::from_iter(changes.retained.values().flatten().cloned());
        messages.sort_unstable_by_key(|(seq, _)| *seq);
        Recent(Mutex::new(messages.into()))
    }

    pub fn push(&self, seq: u64, message: &Arc<Message>) {
        lock(&self.0).push_back((seq, Arc::clone(message)));
    }

    /// Drops the messages up to `seq`, which a checkpoint now covers.
    pub fn forget(&self, seq: u64) {
        let mut messages = lock(&self.0);
        let covered = messages.partition_point(|entry| entry.0 <= seq);
        let newer = messages.split_off(covered);
        let older = std::mem::replace(&mut *messages, newer);
        // Freed without the lock.
        drop(messages);
        drop(older);
    }

    fn get(&self, seq: Seq) -> Option<(Seq, Arc<Message>)> {
        let messages = lock(&self.0);
        messages
            .binary_search_by_key(&seq.0, |entry| entry.0)
            .ok()
            .map(|at| (seq, Arc::clone(&messages[at].1)))
    }
}

/// Looks up retained messages by topic and sequence, in response to [`mast_core::store::read::Read::Payloads`].
pub(super) fn read(
    shared: &Shared,
    tenant: TenantId,
    wanted: &[(Box<str>, Seq)],
) -> Result<ReadResult, Refusal> {
    let registry = shared.registry.load();
    let name = registry.name(tenant).ok_or(Refusal::Unavailable)?;
    // Memory first: a message leaves it only after a checkpoint has it.
    let mut found = Vec::from_iter(wanted.iter().map(|(_, seq)| shared.recent_retained.get(*seq)));
    let missing = found.iter_mut().zip(wanted).filter(|(found, _)| found.is_none());
    match shared.checkpoint.retained(tenant, name, missing.map(|(found, (topic, _))| (&**topic, found))) {
        Ok(0) => {}
        Ok(damaged) => {
            add(&shared.counters.damage, damaged);
            shared.health().damaged =
                Some(format!("{}: a retained message is damaged", shared.files.describe(super::state::FILE)));
        }
        Err(error) => {
            shared.health().reason = Some(format!("reading retained messages: {error}"));
            return Err(Refusal::Unavailable);
        }
    }
    let entries = found.into_iter().flatten().map(|(seq, message)| LogEntry { seq, message, spilled: false });
    Ok(ReadResult::Retained { entries: entries.collect(), next: None })
}

/// The memory that the message with this record body takes on its way to a shard.
pub(super) const fn size_when_restored(body: &[u8]) -> usize {
    body.len() + size_of::<Restored>() + size_of::<Message>()
}

/// Collects the retained messages to restore: whole up to a limit, and as summaries beyond it.
pub(super) struct Restoring {
    /// The bytes that are left for whole messages.
    room: usize,
    whole: BTreeMap<(Box<str>, Box<str>), Restored>,
    /// Each tenant's unfinished record of summaries.
    summaries: BTreeMap<Box<str>, Summaries>,
    /// The records of summaries that are full.
    complete: Vec<Restored>,
}

impl Restoring {
    pub fn new(limit: Option<usize>) -> Restoring {
        Restoring {
            room: limit.unwrap_or(usize::MAX),
            whole: [].into(),
            summaries: [].into(),
            complete: Vec::new(),
        }
    }

    pub fn add(&mut self, tenant: TenantId, entry: &RetainedEntry<'_>) {
        let RetainedEntry { tenant: name, summary, body } = *entry;
        if let Some(body) = body
            && let Some(room) = self.room.checked_sub(size_when_restored(body))
            && let Some(Record::Append(view)) = decode(body)
        {
            self.room = room;
            let record = Restored::Retained {
                partition: Partition(0),
                seq: summary.seq,
                message: view.to_message(tenant),
            };
            self.whole.insert((name.into(), summary.topic.into()), record);
            return;
        }
        let summaries = match self.summaries.get_mut(name) {
            Some(summaries) => summaries,
            None => self.summaries.entry(name.into()).or_default(),
        };
        if summaries.push(&summary) > SUMMARY_BYTES {
            self.complete.push(std::mem::take(summaries).into_record(name));
        }
    }

    pub fn finish(self) -> impl Iterator<Item = Restored> {
        let rest = self.summaries.into_iter().map(|(tenant, summaries)| summaries.into_record(&tenant));
        self.whole.into_values().chain(self.complete).chain(rest)
    }
}
