//! The writer thread: takes all queued commits, checks their conditions, writes them as one batch and notifies the
//! shards.
//!
//! Each commit is admitted (size and space limits), then staged: its conditions are checked, and it is encoded into the
//! journal's buffer as one group of records. A flush writes the buffer, adds the messages to the index and collects the
//! changes for the next checkpoint. It then announces the messages to all shards and sends the results. Key revisions
//! change during staging, so that later commits in the batch see them, and are rolled back if the write fails.

pub(crate) mod direct;

use self::direct::DirectBatch;
use super::admission::{NewData, RecentWrites};
use super::files::is_full;
use super::index::NewMessage;
use super::journal::Journal;
use super::record::{APPEND_FIXED, GROUP_HEADER, RECORD_HEADER, align, append_len, delete_len, put_len};
use super::revisions::Revisions;
use super::shared::{CommitRequest, Event, MovedRecord, Request, Shared};
use super::state::{Changes, SeededMap};
use super::stats::{add, set};
use bytes::Bytes;
use mast_base::model::records::kind_of;
use mast_base::sync::lock;
use mast_core::ids::{OpId, ShardIx};
use mast_core::store::key::{Key, Space};
use mast_core::store::port::{
    Append, CommitResult, Committed, CommittedEntry, Durability, Expect, Refusal, Write,
};
use mast_core::store::position::{Partition, Seq};
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Approximate memory overhead of a changed key or retained message, in bytes.
const CHANGE_OVERHEAD_BYTES: usize = 96;

/// The maximum number of commits in a batch. It limits how long indexing a batch holds the index lock.
const MAX_BATCH_COMMITS: usize = 4096;

/// The writer thread's state.
pub struct Engine {
    shared: Arc<Shared>,
    journal: Journal,
    /// The current revision of every key.
    keys: Revisions,
    /// Changes since the last checkpoint.
    changes: Changes,
    batch: Batch,
    recent: RecentWrites,
    /// The wall time, read once per [`Engine::turn`].
    wall: Wall,
    direct: DirectBatch,
    pace: direct::Pace,
}

/// Commits that are written together.
#[derive(Default)]
struct Batch {
    /// The journal's next sequence before this batch.
    first: u64,
    /// Whether a commit in the batch requires a sync.
    sync: bool,
    /// The last sequence of the batch's last commit that changed access control.
    access_change: Option<u64>,
    results: Vec<(ShardIx, OpId, CommitResult)>,
    appends: Vec<StagedAppend>,
    /// The keys written, each with its new value and revision, or `None` if it was deleted.
    keys: Vec<(Bytes, Option<(Bytes, u64)>)>,
    /// The keys that the batch changed, with their previous revisions, for rollback.
    undo: Vec<(Bytes, Option<u64>)>,
}

struct StagedAppend {
    seq: u64,
    offset: u64,
    append: Append,
}

impl Engine {
    /// Creates an engine that appends to `journal`. `keys` holds the current revisions.
    #[must_use]
    pub fn new(
        shared: Arc<Shared>,
        journal: Journal,
        keys: SeededMap<Bytes, u64>,
        changes: Changes,
    ) -> Engine {
        let mut revisions = Revisions::new(shared.options.entropy);
        for (key, revision) in keys {
            revisions.insert(&key, revision);
        }
        Engine::with_revisions(shared, journal, revisions, changes)
    }

    pub(super) fn with_revisions(
        shared: Arc<Shared>,
        journal: Journal,
        keys: Revisions,
        changes: Changes,
    ) -> Engine {
        let wall = (shared.options.clock)();
        Engine {
            shared,
            journal,
            keys,
            changes,
            batch: Batch::default(),
            recent: RecentWrites::default(),
            wall,
            direct: DirectBatch::None,
            pace: direct::Pace::default(),
        }
    }

    /// Handles all of `requests`.
    pub fn turn(&mut self, requests: &mut VecDeque<Request>) {
        self.end_direct();
        self.pace.note_turn(requests.len());
        self.handle(requests);
        self.flush();
        self.journal.prepare_direct();
        set(&self.shared.counters.keys, self.keys.len() as u64);
    }

    /// Handles `requests`, and leaves the last batch staged.
    fn handle(&mut self, requests: &mut VecDeque<Request>) {
        self.batch.first = self.journal.next;
        self.wall = (self.shared.options.clock)();
        // A tenant is registered before its first commit is queued, so one load serves all requests.
        let registry = self.shared.registry.load_full();
        let expected = requests.len().min(MAX_BATCH_COMMITS);
        self.batch.results.reserve(expected);
        self.batch.appends.reserve(expected);
        for request in requests.drain(..) {
            match request {
                Request::Commit(commit) => self.commit(commit, &registry),
                // A send fails only if the requester has stopped, and then the response is not needed.
                Request::Changes(reply) => drop(reply.send(self.take_changes())),
                Request::Move { from, records, reply } => drop(reply.send(self.move_records(from, &records))),
                Request::Recover => self.recover(),
                Request::KeysOf { tenant, reply } => drop(reply.send(self.keys_of(&tenant))),
            }
        }
    }

    /// All keys of a tenant.
    fn keys_of(&self, tenant: &str) -> Vec<Key> {
        let keys = self.keys.keys_of(tenant).into_iter();
        let mut keys = Vec::from_iter(keys.filter_map(|raw| Key::from_bytes(raw.into())));
        keys.sort_unstable();
        keys
    }

    fn commit(&mut self, commit: CommitRequest, registry: &Registry) {
        let staged = self.batch.appends.iter().map(|staged| &staged.append);
        if let Some(condition) = &commit.condition
            && !condition.holds(registry, &self.changes, staged)
        {
            return self.refuse(&commit, Refusal::Conflict { part: 0, current: None });
        }
        let size = match self.admit(&commit, registry) {
            Ok(size) => size,
            Err(refusal) => return self.refuse(&commit, refusal),
        };
        let bytes = self.journal.buf.len() + size;
        let full = bytes > self.shared.options.batch_bytes && !self.journal.buf.is_empty();
        if full || self.batch.results.len() >= MAX_BATCH_COMMITS {
            self.flush();
        }
        if !self.journal.has_room(size) {
            self.flush();
            if let Err(refusal) = self.make_room(size) {
                return self.refuse(&commit, refusal);
            }
        }
        self.stage(commit, registry);
    }

    fn refuse(&mut self, commit: &CommitRequest, refusal: Refusal) {
        let counters = &self.shared.counters;
        match refusal {
            Refusal::Conflict { .. } => add(&counters.conflicts, 1),
            Refusal::Full | Refusal::TooLarge => add(&counters.refused_full, 1),
            Refusal::Unavailable => add(&counters.refused_unavailable, 1),
        }
        self.batch.results.push((commit.shard, commit.op, CommitResult::Refused(refusal)));
    }

    /// Returns the commit's size in the journal, or the reason to refuse it.
    fn admit(&mut self, commit: &CommitRequest, registry: &Registry) -> Result<usize, Refusal> {
        if self.journal.failed {
            return Err(Refusal::Unavailable);
        }
        let mut size = GROUP_HEADER;
        for write in &commit.writes {
            size += match write {
                Write::Append(append) => {
                    let tenant = registry.name(append.message.tenant).ok_or(Refusal::Unavailable)?;
                    append_len(tenant, &append.message, append.spill_readers())
                }
                Write::Put { key, value, .. } => put_len(key.as_bytes(), value),
                Write::Delete { key, .. } => delete_len(key.as_bytes()),
                Write::Check { .. } => 0,
            };
        }
        let size = align(size);
        if size as u64 > self.shared.options.max_commit_bytes {
            return Err(Refusal::TooLarge);
        }
        // Checkpoints are failing or far behind, so stop the pending changes from growing without bound.
        if self.changes.bytes > 8 * self.shared.options.checkpoint_bytes {
            return Err(Refusal::Full);
        }
        let new = NewData::of(&commit.writes, registry, |key| self.keys.get(key.as_bytes()).is_some());
        if new.is_some_and(|new| !self.recent.admit(&self.shared, &self.journal, &new, size as u64)) {
            return Err(Refusal::Full);
        }
        Ok(size)
    }

    /// Rolls to the next segment.
    fn make_room(&mut self, size: usize) -> Result<(), Refusal> {
        if self.journal.failed {
            return Err(Refusal::Unavailable);
        }
        match self.journal.roll() {
            Ok(()) if self.journal.has_room(size) => Ok(()),
            Ok(()) => Err(Refusal::TooLarge),
            Err(error) => {
                let full = is_full(&error) && !self.journal.failed;
                self.report_error(&error);
                if full {
                    self.shared.low_space.store(true, Ordering::Relaxed);
                    return Err(Refusal::Full);
                }
                // If the active file failed or the next segment could not be started, try to recover right away.
                if self.journal.failed && self.journal.recover().is_ok() && self.journal.has_room(size) {
                    self.report_writable();
                    return Ok(());
                }
                Err(Refusal::Unavailable)
            }
        }
    }

    fn report_error(&self, error: &io::Error) {
        let mut health = self.shared.health();
        health.writable = !self.journal.failed;
        health.full |= is_full(error);
        health.reason = Some(format!("journal: {error}"));
        drop(health);
        self.shared.broken.store(self.journal.failed, Ordering::Relaxed);
    }

    fn report_writable(&self) {
        let mut health = self.shared.health();
        health.writable = true;
        if !health.full {
            health.reason = None;
        }
        self.shared.broken.store(false, Ordering::Relaxed);
    }

    /// Checks the commit's conditions and, if they hold, encodes it into the journal's buffer.
    fn stage(&mut self, commit: CommitRequest, registry: &Registry) {
        let CommitRequest { shard, op, writes, class, .. } = commit;
        let undo_len = self.batch.undo.len();
        let keys_len = self.batch.keys.len();
        let appends_len = self.batch.appends.len();
        let first = self.journal.next;
        let mut next = first;
        let wall = self.wall;
        let synced = self.journal.synced;
        let mut group = self.journal.group();
        let mut refusal = None;
        for (part, write) in writes.into_iter().enumerate() {
            if let Some((key, expect)) = condition(&write)
                && let Err(current) = check_condition(&self.keys, key, expect)
            {
                refusal = Some(Refusal::Conflict { part: part as u32, current: current.map(Seq) });
                break;
            }
            match write {
                Write::Append(append) => {
                    let tenant = registry.name(append.message.tenant).unwrap_or_default();
                    let spill = append.spill_readers();
                    let offset = group.append(tenant, &append.message, append.log, append.retain, spill);
                    self.batch.appends.push(StagedAppend { seq: next, offset, append });
                    next += 1;
                }
                Write::Put { key, value, .. } => {
                    group.put(key.as_bytes(), &value);
                    let raw = copy_key(&key);
                    let previous = self.keys.insert(&raw, next);
                    self.batch.undo.push((raw.clone(), previous));
                    self.batch.keys.push((raw, Some((value, next))));
                    next += 1;
                }
                Write::Delete { key, .. } => {
                    group.delete(key.as_bytes());
                    let previous = self.keys.remove(key.as_bytes());
                    let raw = copy_key(&key);
                    self.batch.undo.push((raw.clone(), previous));
                    self.batch.keys.push((raw, None));
                    next += 1;
                }
                Write::Check { .. } => {}
            }
        }
        if refusal.is_some() || next == first {
            group.abandon();
        } else {
            group.finish(first, synced, wall);
        }
        if let Some(refusal) = refusal {
            undo(&mut self.keys, self.batch.undo.drain(undo_len..));
            self.batch.keys.truncate(keys_len);
            self.batch.appends.truncate(appends_len);
            add(&self.shared.counters.conflicts, 1);
            self.batch.results.push((shard, op, CommitResult::Refused(refusal)));
            return;
        }
        debug_assert_eq!(
            (next - first) as usize,
            (self.batch.keys.len() - keys_len) + (self.batch.appends.len() - appends_len),
            "each staged record takes one sequence"
        );
        self.journal.next = next;
        if self.batch.keys[keys_len..].iter().any(|(key, _)| controls_access(key)) {
            self.batch.access_change = Some(next - 1);
        }
        self.batch.sync |= class == Durability::Synced && next > first;
        self.batch.results.push((shard, op, CommitResult::Done { last: Seq(next - 1) }));
    }

    /// Writes the batch and notifies the shards.
    fn flush(&mut self) {
        if self.continue_directly() {
            return self.end_direct();
        }
        let written = self.journal.write(self.batch.sync);
        self.conclude(written);
    }

    /// Notifies the shards of the batch, once it is `written`.
    fn conclude(&mut self, written: io::Result<()>) {
        let mut batch = std::mem::take(&mut self.batch);
        if let Err(error) = written {
            self.roll_back_batch(&mut batch, &error);
        } else {
            if batch.sync {
                debug_assert_eq!(
                    self.journal.active.synced_end, self.journal.active.end,
                    "a durable commit is synced before it is acknowledged"
                );
                self.journal.mark_synced();
                if let Some(seq) = batch.access_change {
                    self.journal.mark_access_change(seq);
                }
            }
            self.index_messages(&batch);
        }
        self.collect_changes(&mut batch);
        self.notify_shards(&mut batch);
        // The next batch reuses the vectors, which are empty now.
        self.batch = Batch { first: self.journal.next, sync: false, access_change: None, ..batch };
    }

    /// Rolls back a batch that could not be written. Its commits are refused only if the journal recovers into a new
    /// segment, whose header excludes them. Otherwise a restart might still find them, so their outcome is unknown.
    fn roll_back_batch(&mut self, batch: &mut Batch, error: &io::Error) {
        debug_assert_eq!(batch.undo.len(), batch.keys.len(), "each staged key can be rolled back");
        undo(&mut self.keys, batch.undo.drain(..));
        batch.keys.clear();
        batch.appends.clear();
        self.journal.next = batch.first;
        self.report_error(error);
        let recovered = self.journal.recover();
        let result = match &recovered {
            Ok(()) if is_full(error) => CommitResult::Refused(Refusal::Full),
            Ok(()) => CommitResult::Refused(Refusal::Unavailable),
            Err(_) => CommitResult::Unknown,
        };
        let counter = match &result {
            CommitResult::Refused(_) | CommitResult::Done { .. } => &self.shared.counters.refused_unavailable,
            CommitResult::Unknown => &self.shared.counters.unknown,
        };
        for (_, _, outcome) in &mut batch.results {
            if matches!(outcome, CommitResult::Done { .. }) {
                add(counter, 1);
                outcome.clone_from(&result);
            }
        }
        match recovered {
            Ok(()) => self.report_writable(),
            Err(error) => self.report_error(&error),
        }
    }

    /// Adds the batch's messages to the index.
    fn index_messages(&self, batch: &Batch) {
        let mut index = self.shared.index();
        index.note_age(self.wall, self.journal.next - 1);
        for staged in &batch.appends {
            let (Append { message, log, .. }, spill) = (&staged.append, staged.append.spill_readers());
            // No session reads this message from the log. It may still be a retained message.
            if !log && spill.is_none() {
                continue;
            }
            let Some(tenant) = index.tenants.slot_of(message.tenant) else { continue };
            index.insert(&NewMessage {
                seq: staged.seq,
                tenant,
                topic: message.topic(),
                spill,
                segment: self.journal.active.id,
                offset: staged.offset as u32,
                size: message.size() as u32,
                expires: message.expires,
            });
            if mast_core::origin::is_history_only(message.stored_props()) {
                index.blocks.mark_history_only(staged.seq);
            }
            index.remember(staged.seq, message.clone());
        }
    }

    /// Collects keys and retained messages for the checkpoint.
    fn collect_changes(&mut self, batch: &mut Batch) {
        batch.undo.clear();
        for (key, value) in batch.keys.drain(..) {
            self.changes.bytes += key.len() + value.as_ref().map_or(0, |v| v.0.len()) + CHANGE_OVERHEAD_BYTES;
            self.changes.keys.insert(key, value);
        }
        for staged in &batch.appends {
            let message = &staged.append.message;
            if !staged.append.retain {
                continue;
            }
            let registry = self.shared.registry.load();
            let Some(tenant) = registry.name(message.tenant) else { continue };
            self.changes.bytes += message.size() + message.topic().len() + CHANGE_OVERHEAD_BYTES;
            let kept = (!message.payload().is_empty()).then(|| (staged.seq, message.clone()));
            if self.shared.options.retained_bytes.is_some() && kept.is_some() {
                self.shared.recent_retained.push(staged.seq, message);
            }
            self.changes.retained.insert((tenant.into(), message.topic().into()), kept);
        }
        let over = self.changes.bytes > self.shared.options.checkpoint_bytes;
        if over && !self.shared.checkpoint_overdue.swap(over, Ordering::Relaxed) {
            self.shared.maintenance_signal.ring();
        }
        if self.changes.bytes / 2 > self.shared.options.checkpoint_bytes {
            self.shared.checkpoint_far_behind.store(true, Ordering::Relaxed);
        }
    }

    /// Announces the batch's messages to every shard, and sends each commit's result to the shard that requested it.
    fn notify_shards(&mut self, batch: &mut Batch) {
        if batch.results.is_empty() {
            return;
        }
        let counters = &self.shared.counters;
        let done = batch.results.iter().filter(|r| matches!(r.2, CommitResult::Done { .. })).count();
        add(&counters.commits, done as u64);
        add(&counters.appends, batch.appends.len() as u64);
        let upto = self.journal.next - 1;
        debug_assert!(batch.appends.is_sorted_by(|a, b| a.seq < b.seq), "messages are announced in order");
        debug_assert!(
            batch.appends.last().is_none_or(|last| last.seq <= upto),
            "an announcement covers its messages"
        );
        let committed = (!batch.appends.is_empty()).then(|| {
            let entry = |s: StagedAppend| CommittedEntry { seq: Seq(s.seq), append: s.append };
            let entries = batch.appends.drain(..).map(entry).collect();
            let records = Vec::new();
            Arc::new(Committed { partition: Partition(0), entries, records, upto: Seq(upto) })
        });
        let mut results_by_shard: Vec<Vec<Event>> = Vec::new();
        results_by_shard.resize_with(self.shared.sinks.len(), Vec::new);
        for (shard, op, result) in batch.results.drain(..) {
            if let Some(list) = results_by_shard.get_mut(shard.0 as usize) {
                list.push(Event::CommitDone { op, result });
            }
        }
        // Every shard must have the announcement before any shard has a result, and so before a client learns that its
        // message is stored. If only one shard awaits results, it is served last and gets both in one delivery.
        let single_requester = results_by_shard.iter().filter(|list| !list.is_empty()).count() == 1;
        let announcement = committed.map(Event::Committed);
        for (shard, list) in results_by_shard.iter_mut().enumerate() {
            match &announcement {
                Some(event) if single_requester && !list.is_empty() => list.insert(0, event.clone()),
                Some(event) => self.deliver_to_shard(shard, vec![event.clone()], Some(upto)),
                None => {}
            }
        }
        for (shard, list) in results_by_shard.into_iter().enumerate().filter(|(_, list)| !list.is_empty()) {
            self.deliver_to_shard(shard, list, announcement.is_some().then_some(upto));
        }
        if announcement.is_some() {
            self.shared.head.store(upto, Ordering::Release);
            self.shared.sinks.iter().for_each(|state| lock(state).sink.wake());
        }
    }

    /// Delivers events to a shard. If they include an announcement, `announced` is the last sequence that it covers,
    /// and the caller has to wake all shards.
    fn deliver_to_shard(&self, shard: usize, events: Vec<Event>, announced: Option<u64>) {
        if let Some(mut state) = self.shared.sink(ShardIx(shard as u16)) {
            if announced.is_some() {
                state.sink.enqueue(events)
            } else {
                state.sink.deliver(events)
            }
            state.announced = announced.unwrap_or(state.announced);
        }
    }

    /// Takes the changes since the last call. Syncs the journal first, because a checkpoint must never be ahead of it.
    /// Returns `None` if nothing changed or the journal cannot be written.
    pub fn take_changes(&mut self) -> Option<Changes> {
        self.flush();
        self.recent.checkpoint_started();
        let trimmed = self.shared.index().marks();
        // The checkpoint advances even if no key changed, so that segments can be freed.
        let advanced = self.journal.next - 1 > self.changes.covers || trimmed != self.changes.trimmed;
        let changed = !self.changes.keys.is_empty() || !self.changes.retained.is_empty();
        if self.journal.failed || !(advanced || changed) {
            return None;
        }
        if let Err(error) = self.journal.write(true) {
            self.report_error(&error);
            self.recover_journal();
            return None;
        }
        self.journal.mark_synced();
        self.shared.space.checkpoint.checkpoint_started();
        let mut fresh = Changes::new(self.shared.options.entropy);
        fresh.covers = self.journal.next - 1;
        fresh.trimmed.clone_from(&trimmed);
        let mut changes = std::mem::replace(&mut self.changes, fresh);
        changes.covers = self.journal.next - 1;
        changes.trimmed = trimmed;
        self.shared.checkpoint_overdue.store(false, Ordering::Relaxed);
        self.shared.checkpoint_far_behind.store(false, Ordering::Relaxed);
        Some(changes)
    }

    /// Copies records of segment `from` to the end of the journal and points the index at the copies. Returns false on
    /// failure.
    pub fn move_records(&mut self, from: u64, records: &[MovedRecord]) -> bool {
        self.flush();
        // A moved record adds up to 9 bytes to its body: a tag and its original sequence.
        let size: usize = records.iter().map(|r| align(RECORD_HEADER + 9 + r.1.len())).sum();
        let size = align(size + GROUP_HEADER + APPEND_FIXED);
        if self.journal.failed || (!self.journal.has_room(size) && self.make_room(size).is_err()) {
            return false;
        }
        let next = self.journal.next;
        let synced = self.journal.synced;
        let wall = (self.shared.options.clock)();
        let mut group = self.journal.group();
        let offsets: Vec<u64> = records.iter().map(|(seq, body)| group.moved(*seq, body)).collect();
        group.finish(next, synced, wall);
        let bytes = self.journal.buf.len() as u64;
        if let Err(error) = self.journal.write(true) {
            self.report_error(&error);
            self.recover_journal();
            return false;
        }
        self.journal.mark_synced();
        add(&self.shared.counters.moved_bytes, bytes);
        let to = self.journal.active.id;
        let mut index = self.shared.index();
        for ((seq, _), offset) in records.iter().zip(offsets) {
            index.relocate(*seq, from, to, offset as u32);
        }
        true
    }

    /// Syncs the journal, or tries to become writable again.
    pub fn recover(&mut self) {
        if !self.journal.failed {
            self.flush();
        }
        if self.shared.erasing.take_segment_request() {
            // The requester checks the result.
            self.make_room(0).unwrap_or_default();
        }
        if !self.journal.failed {
            match self.journal.write(true) {
                Ok(()) => self.journal.mark_synced(),
                Err(error) => self.report_error(&error),
            }
        }
        if self.journal.failed {
            self.recover_journal();
        }
    }

    fn recover_journal(&mut self) {
        match self.journal.recover() {
            Ok(()) => self.report_writable(),
            Err(error) => self.report_error(&error),
        }
    }

    /// Syncs what was written, at shutdown.
    ///
    /// # Errors
    /// Any file system error.
    pub fn sync(&mut self) -> io::Result<()> {
        self.journal.write(true)
    }
}

/// Whether a key is that of an admin object, other than those that only record events.
fn controls_access(key: &Bytes) -> bool {
    key.first() == Some(&(Space::Admin as u8))
        && Key::from_bytes(key.clone())
            .is_some_and(|key| !matches!(kind_of(&key), Some("audit" | "drops" | "recent_drops" | "login")))
}

/// Copies a key, so that storing it does not keep a larger buffer alive.
fn copy_key(key: &Key) -> Bytes {
    Bytes::copy_from_slice(key.as_bytes())
}

fn condition(write: &Write) -> Option<(&Key, Expect)> {
    match write {
        Write::Append(_) => None,
        Write::Put { key, expect, .. } | Write::Delete { key, expect } | Write::Check { key, expect } => {
            Some((key, *expect))
        }
    }
}

/// Checks a write's condition. The error is the key's current revision, if it exists.
fn check_condition(keys: &Revisions, key: &Key, expect: Expect) -> Result<(), Option<u64>> {
    let current = || keys.get(key.as_bytes());
    match expect {
        Expect::Any => Ok(()),
        Expect::Absent => current().map_or(Ok(()), |c| Err(Some(c))),
        Expect::Revision(want) => match current() {
            Some(have) if have == want.0 => Ok(()),
            other => Err(other),
        },
    }
}

fn undo(keys: &mut Revisions, list: impl DoubleEndedIterator<Item = (Bytes, Option<u64>)>) {
    for (key, previous) in list.rev() {
        match previous {
            Some(revision) => keys.insert(&key, revision),
            None => keys.remove(&key),
        };
    }
}
