//! The maintenance thread, which works outside the commit path. It writes checkpoints and the index files of sealed
//! segments, prepares spare segments, trims the log, and frees or compacts segments.
//!
//! Disk space is reclaimed in steps. Trimming removes messages from the index; those that remain are live. A sealed
//! (completed) segment is freed once it has no live message and the checkpoint covers it. Compaction empties a segment with
//! few live messages by having the writer copy them to the end of the journal.

use super::checkpoint_schedule::{CheckpointSchedule, Due, due};
use super::downtime::HEARTBEAT_MS;
use super::erasing::Pass;
use super::files::is_full;
use super::index::trim::TrimRules;
use super::journal::make_spare;
use super::record::{Record, body_of, claimed_len, decode};
use super::segment::{id_of, index_name, name, read_segment_header};
use super::shared::{MovedRecord, Request, Shared};
use super::sidecar::write_index_file;
use super::state::{Changes, State};
use super::stats::{Stopwatch, add};
use mast_core::time::Wall;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;

/// Trim steps per acquisition of the index lock, which take under a millisecond.
const SWEEP_STEPS: u32 = 2048;
/// Compaction moves records in groups of about this many bytes.
const MOVE_BYTES: usize = 256 << 10;

/// While the store is full, a segment is compacted if less than this percentage of it is live.
const SHORT_CLEAN_PERCENT: u64 = 75;
/// The checkpoint file is not rewritten to free less than this. An empty one takes up to half of it.
const MIN_SHRINK_BYTES: u64 = 2 << 20;

/// The requests that maintenance makes to the writer thread.
pub trait WriterRequests {
    /// Takes the changes for a checkpoint.
    fn changes(&mut self) -> Option<Changes>;
    /// Copies records of segment `from` to the end of the journal. Returns false on failure.
    fn move_records(&mut self, from: u64, records: Vec<MovedRecord>) -> bool;
    /// Asks the writer to sync the journal, or to recover from its failure.
    fn recover(&mut self);
}

/// Sends requests to the writer thread through its queue.
pub struct QueuedWriter(pub Arc<Shared>);

impl WriterRequests for QueuedWriter {
    fn changes(&mut self) -> Option<Changes> {
        let (reply, response) = sync_channel(1);
        if !self.0.queue.push_own(Request::Changes(reply)) {
            return None;
        }
        response.recv().ok().flatten()
    }

    fn move_records(&mut self, from: u64, records: Vec<MovedRecord>) -> bool {
        let (reply, response) = sync_channel(1);
        self.0.queue.push_own(Request::Move { from, records, reply }) && response.recv().unwrap_or(false)
    }

    fn recover(&mut self) {
        // After shutdown there is nothing to recover.
        let _queued: bool = self.0.queue.push_own(Request::Recover);
    }
}

/// The maintenance thread's state.
pub struct Maintenance {
    pub(super) shared: Arc<Shared>,
    state: State,
    /// Changes whose checkpoint failed, to be retried.
    unwritten: Option<Changes>,
    /// Why that checkpoint failed.
    checkpoint_error: String,
    schedule: CheckpointSchedule,
    last_trim: Wall,
    last_compaction: Wall,
    /// Bytes that compaction may still read and write under its rate limit.
    compaction_budget_bytes: u64,
    spare_counter: u64,
    /// Less than half of the space is left, so it is reclaimed early.
    is_tight: bool,
    /// The erasure in progress, and whether a round of trimming has released the unneeded messages since it began.
    erasing: Option<(Pass, bool)>,
}

impl Maintenance {
    /// Creates the maintenance state. Checkpoints are written to `state`.
    #[must_use]
    pub fn new(shared: Arc<Shared>, state: State) -> Maintenance {
        let now = (shared.options.clock)();
        Maintenance {
            shared,
            state,
            unwritten: None,
            checkpoint_error: String::new(),
            schedule: CheckpointSchedule::new(now),
            last_trim: now,
            last_compaction: now,
            compaction_budget_bytes: 0,
            spare_counter: 0,
            is_tight: false,
            erasing: None,
        }
    }

    /// Runs the maintenance loop until shutdown.
    #[must_use]
    pub fn run(mut self) -> Maintenance {
        let shared = self.shared.clone();
        let _guard = super::shared::PanicGuard(&shared);
        let mut writer = QueuedWriter(shared.clone());
        let interval = self.shared.options.checkpoint_interval.min(self.shared.options.trim_interval);
        while self.shared.maintenance_signal.wait(interval) {
            self.tick(&mut writer);
        }
        self
    }

    /// Runs the work that is due.
    pub fn tick(&mut self, writer: &mut dyn WriterRequests) {
        let now = (self.shared.options.clock)();
        if self.shared.broken.load(Ordering::Relaxed) {
            writer.recover();
        }
        self.shared.save_clock();
        self.shared.save_downtime(HEARTBEAT_MS);
        self.prepare_spare();
        let has_uncovered_segment = self.has_uncovered_segment();
        if self.shared.space.take_checkpoint_request() || has_uncovered_segment {
            self.schedule.want();
        }
        let written = self.shared.counters.journal_bytes.load(Ordering::Relaxed);
        let scheduled = self.schedule.poll(&self.shared.options, now, written, self.is_tight);
        if matches!(scheduled, Due::Sync) {
            writer.recover();
        }
        let urgent = self.shared.checkpoint_overdue.load(Ordering::Relaxed)
            || self.unwritten.is_some()
            || self.is_tight && has_uncovered_segment;
        let request = self.shared.checkpoints_requested.load(Ordering::Acquire);
        let requested = request > self.shared.checkpoints_served.load(Ordering::Relaxed);
        if urgent || requested || matches!(scheduled, Due::Checkpoint) {
            self.schedule.checkpoint_started(now, written);
            // A backup requests a checkpoint of everything acknowledged so far. A retried checkpoint is older than the
            // request, and a broken journal yields no changes, so neither fulfils it.
            let current = self.unwritten.is_none();
            if self.checkpoint(writer) && current && !self.shared.broken.load(Ordering::Relaxed) {
                self.shared.checkpoints_served.store(request, Ordering::Release);
            }
        }
        self.index_sealed();
        if self.shared.index().has_failed() {
            let text = "a scratch file of the log's index cannot be read; restart the broker to rebuild it";
            self.shared.health().damaged = Some(text.to_owned());
        } else if due(now, self.last_trim, self.shared.options.trim_interval) {
            self.last_trim = now;
            self.trim(now);
            self.free_segments(writer);
            self.shrink_checkpoint();
            // An erased session's queue is live until it is released, and would move to a segment that the erasure skips.
            if self.erasing.as_ref().is_none_or(|(_, is_trimmed)| *is_trimmed) {
                self.compact(now, writer);
            }
            self.shared.update_gauges();
        }
        if let Err(error) = self.erase(writer)
            && let Some((pass, _)) = self.erasing.take()
        {
            pass.finish(Err(error.to_string()));
        }
        add(&self.shared.counters.maintenance_rounds, 1);
    }

    /// Takes the next step of an erasure.
    fn erase(&mut self, writer: &mut dyn WriterRequests) -> io::Result<()> {
        let shared = self.shared.clone();
        let Some((pass, is_trimmed)) = &mut self.erasing else {
            let Some(pass) = shared.erasing.take_pass() else { return Ok(()) };
            // These reports may still list the erased sessions.
            shared.needs.take_round(0);
            let active = shared.index().segments.keys().next_back().copied().unwrap_or_default();
            self.erasing.insert((pass, false)).0.begin(&shared)?;
            writer.recover();
            self.checkpoint(writer);
            return self.erasing.as_mut().map_or(Ok(()), |(pass, _)| pass.list_segments(&shared, active));
        };
        if !*is_trimmed {
            return Ok(());
        }
        if !pass.step(&shared)? {
            shared.maintenance_signal.ring();
            return Ok(());
        }
        shared.index().ring.clear();
        self.state.rewrite().map_err(io::Error::other)?;
        if let Some((pass, _)) = self.erasing.take() {
            pass.finish(Ok(()));
        }
        Ok(())
    }

    /// Whether a sealed segment cannot be freed until the next checkpoint.
    fn has_uncovered_segment(&self) -> bool {
        let covers = self.shared.covers.load(Ordering::Acquire);
        self.shared.index().segments.values().rev().find(|s| s.sealed).is_some_and(|s| s.next > covers + 1)
    }

    /// Prepares a spare segment if there is none, and updates the low-space state.
    fn prepare_spare(&mut self) {
        let shared = self.shared.clone();
        let free = shared.files.free_bytes();
        let written = shared.space.checkpoint.written();
        let unwritten = shared.space.checkpoint.charged() - written.charged;
        let mut low =
            matches!(free, Ok(free) if free < shared.options.min_free_bytes.saturating_add(unwritten));
        let mut reason = low.then(|| "the file system has too little free space".to_owned());
        // The checkpoint counts in whole segments.
        let segments =
            shared.index().segments.len() as u64 + (written.bytes + unwritten) / shared.options.segment_bytes;
        if segments >= shared.options.max_bytes / shared.options.segment_bytes {
            low = true;
            reason = Some("the store has reached its maximum size".to_owned());
        }
        if shared.spare().is_none() && !low {
            self.spare_counter += 1;
            let made = make_spare(
                &*shared.files,
                &format!("spare-{}", self.spare_counter),
                shared.options.segment_bytes,
            );
            match made {
                Ok(spare) => *shared.spare() = Some(spare),
                Err(error) => {
                    low = is_full(&error);
                    reason = Some(format!("spare segment: {error}"));
                }
            }
        }
        if self.unwritten.is_some() && shared.checkpoint_overdue.load(Ordering::Relaxed) {
            // Checkpoints are failing and the pending changes have reached their limit, so the store counts as full.
            low = true;
            reason = Some(self.checkpoint_error.clone());
        }
        self.is_tight = shared.space.measure(&shared, shared.files.free_bytes().unwrap_or(u64::MAX)) || low;
        let was = shared.low_space.swap(low, Ordering::Relaxed);
        let mut health = shared.health();
        health.free_bytes = free.unwrap_or(health.free_bytes);
        health.full = low;
        if low || reason.is_some() {
            health.reason = reason;
        } else if was && health.writable {
            health.reason = None;
        }
    }

    /// Writes a checkpoint. Returns true on success, or if there was nothing to write.
    pub fn checkpoint(&mut self, writer: &mut dyn WriterRequests) -> bool {
        let Some(mut changes) = self.unwritten.take().or_else(|| writer.changes()) else { return true };
        changes.segments = self.shared.index().segments.keys().copied().collect();
        let watch = Stopwatch::start();
        match self.state.commit(&changes) {
            Ok(()) => {
                add(&self.shared.counters.checkpoints, 1);
                add(&self.shared.counters.checkpoint_micros, watch.micros());
                self.shared.covers.store(changes.covers, Ordering::Release);
                self.shared.recent_retained.forget(changes.covers);
                true
            }
            Err(error) => {
                self.checkpoint_error = format!("checkpoint: {error}");
                self.shared.health().reason = Some(self.checkpoint_error.clone());
                self.shared.checkpoint_failure.store(Arc::new(error.to_string()));
                add(&self.shared.counters.checkpoint_failures, 1);
                self.unwritten = Some(changes);
                false
            }
        }
    }

    /// Writes index files for sealed segments that have none.
    fn index_sealed(&self) {
        let todo: Vec<(u64, u64)> = {
            let index = self.shared.index();
            let sealed = index.segments.iter().filter(|(_, s)| s.sealed && !s.indexed);
            sealed.map(|(&id, s)| (id, s.end)).collect()
        };
        for (id, end) in todo {
            if let Err(error) = self.write_index(id, end) {
                // The index file is only a cache. Without it, the next startup reads the segment.
                self.shared.health().reason = Some(format!("index of {}: {error}", name(id)));
                return;
            }
            if let Some(segment) = self.shared.index().segments.get_mut(&id) {
                segment.indexed = true;
            }
        }
    }

    fn write_index(&self, id: u64, end: u64) -> io::Result<()> {
        let files = &*self.shared.files;
        let file = files.open(&name(id))?;
        let Ok(header) = read_segment_header(&*file)? else {
            return Err(io::Error::other("the segment's header is damaged"));
        };
        let new = files.create("index.new")?;
        let walked = write_index_file(&*file, &header, end, &*new)?;
        if walked.end != end {
            self.shared.report_damage(id, walked.end, "a group does not match its checksum");
            return files.remove("index.new");
        }
        new.sync_data()?;
        files.rename("index.new", &index_name(id))
    }

    /// Returns the space of deleted keys and retained messages to the file system, if it is a notable part of the store.
    fn shrink_checkpoint(&mut self) {
        let written = self.shared.space.checkpoint.written();
        let notable = MIN_SHRINK_BYTES.max(written.bytes / 2).max(self.shared.space.capacity() / 8);
        if written.peak - written.bytes < notable || self.unwritten.is_some() {
            return;
        }
        let copy_bytes = written.bytes + written.bytes / 4 + MIN_SHRINK_BYTES / 2;
        if self.shared.files.free_bytes().is_ok_and(|free| free > copy_bytes)
            && let Err(error) = self.state.rewrite()
        {
            self.shared.health().reason = Some(format!("shrinking the checkpoint: {error}"));
        }
    }

    /// Advances the trim marks and removes the trimmed messages from the index.
    fn trim(&mut self, now: Wall) {
        let max_age = *mast_base::sync::lock(&self.shared.max_age);
        let rules = &TrimRules { max_age, ..self.shared.options.trim };
        // Ignore the minimum retention (`hurry`) if the index no longer fits in memory or disk space is short.
        let sealed_bytes: u64 = self.shared.index().segments.values().map(|segment| segment.end).sum();
        let index_on_disk = self.shared.index().has_spilled();
        let hurry = index_on_disk
            || self.erasing.is_some()
            || self.is_tight
            || sealed_bytes + self.shared.options.segment_bytes > rules.retention_bytes
            || self.shared.low_space.load(Ordering::Relaxed);
        let head = self.shared.head.load(Ordering::Acquire);
        let has_deletions = std::mem::take(&mut self.shared.index().needs_sweep);
        if has_deletions {
            self.sweep();
        }
        let has_loaded = self.shared.index().tenants.finish_loading();
        if has_loaded {
            self.shared.needs.take_round(0);
        }
        if let Some(round) = self.shared.needs.take_round(self.shared.options.shards) {
            super::release::run(&self.shared, &round, now, hurry);
            if let Some((pass, is_trimmed)) = &mut self.erasing {
                *is_trimmed |= pass.is_released_by(&round);
            }
        }
        let timeline = self.shared.clock().timeline();
        if self.shared.index().raise_marks(rules, timeline.downtime(), now, head, hurry) {
            self.sweep();
        }
        // The journal has no record of these.
        if super::gaps::announce(&self.shared) || has_deletions {
            self.schedule.want();
        }
        let mut index = self.shared.index();
        if let Some(active) = index.segments.keys().next_back().copied() {
            index.tenants.retire(self.shared.head.load(Ordering::Acquire), active);
        }
    }

    fn sweep(&self) {
        let mut from = Some(0);
        while let Some(at) = from {
            from = self.shared.index().sweep(at, SWEEP_STEPS);
        }
    }

    /// Frees the sealed segments that the checkpoint covers and that hold no live messages. One may become the spare,
    /// and the others are deleted.
    fn free_segments(&mut self, writer: &mut dyn WriterRequests) {
        let shared = self.shared.clone();
        let covers = shared.covers.load(Ordering::Acquire);
        let free: Vec<u64> = {
            let index = shared.index();
            let dead = |s: &&super::index::Segment| s.sealed && s.live_count == 0 && s.next <= covers + 1;
            index.segments.iter().filter(|(_, s)| dead(s)).map(|(&id, _)| id).collect()
        };
        if free.is_empty() {
            return;
        }
        // Without the current marks, a restart would not know that these messages are missing. A full disk is freed anyway.
        if self.unwritten.is_none() {
            self.checkpoint(writer);
        }
        // Update the segment list first: startup treats a listed segment that is missing as lost.
        let kept: Vec<u64> =
            shared.index().segments.keys().copied().filter(|id| free.binary_search(id).is_err()).collect();
        if let Err(error) = self.state.list_segments(&kept) {
            // The next trim tries again.
            shared.health().reason = Some(format!("freeing segments: {error}"));
            return;
        }
        for id in free {
            let removed = {
                let mut index = shared.index();
                index.blocks.drop_segment(id);
                index.segments.remove(&id)
            };
            shared.forget_damage(id);
            let Some(segment) = removed else { continue };
            add(&shared.counters.segments_freed, 1);
            // Durably remove the index file first: startup treats an index file without its segment as a lost segment.
            let index_removed = match shared.files.remove(&index_name(id)) {
                Ok(()) => shared.files.sync_dir(),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                Err(error) => Err(error),
            };
            if let Err(error) = index_removed {
                // The segment file stays. The next startup loads it, and it is freed again then.
                shared.health().reason = Some(format!("freeing {}: {error}", name(id)));
                continue;
            }
            if let Err(error) = self.release(id, segment.file) {
                shared.health().reason = Some(format!("freeing {}: {error}", name(id)));
            }
        }
        if let Err(error) = self.expire_marks() {
            shared.health().reason = Some(format!("freeing segments: {error}"));
        }
    }

    /// Drops the trim marks of deleted tenants whose segments no restart can find again.
    fn expire_marks(&self) -> io::Result<()> {
        if self.shared.index().tenants.retired_marks().next().is_none() {
            return Ok(());
        }
        let oldest = self.shared.files.list()?.iter().filter_map(|file| id_of(file)).min();
        self.shared.files.sync_dir()?;
        let mut index = self.shared.index();
        if let Some(oldest) = oldest
            && let Some(base) = index.segments.get(&oldest).map(|segment| segment.base)
        {
            index.tenants.expire_marks(oldest, base);
        }
        Ok(())
    }

    /// Recycles a freed segment's file as the spare, or deletes it.
    fn release(&self, id: u64, file: Arc<dyn super::files::File>) -> io::Result<()> {
        let shared = &*self.shared;
        let bytes = shared.options.segment_bytes;
        let mut spare = shared.spare();
        // Do not reuse a file that a reader still has open, or that may hold erased messages.
        if spare.is_none() && self.erasing.is_none() && Arc::strong_count(&file) == 1 && file.len()? == bytes
        {
            let spare_name = format!("spare-of-{id}");
            shared.files.rename(&name(id), &spare_name)?;
            // The rename must be durable before the header is overwritten.
            shared.files.sync_dir()?;
            *spare = Some(super::shared::Spare { name: spare_name, file, bytes });
            return Ok(());
        }
        drop(spare);
        shared.files.remove(&name(id))
    }

    /// Compacts sparse segments, oldest first, by moving their live messages to the end of the journal.
    fn compact(&mut self, now: Wall, writer: &mut dyn WriterRequests) {
        let options = &self.shared.options;
        let rate = options.clean_bytes_per_second;
        let earned = now.millis_since(self.last_compaction).saturating_mul(rate) / 1000;
        self.compaction_budget_bytes =
            (self.compaction_budget_bytes + earned).min(rate.max(MOVE_BYTES as u64 * 2));
        self.last_compaction = now;
        let covers = self.shared.covers.load(Ordering::Acquire);
        // Otherwise a tenant could pin twice its usage, by mixing its backlog with messages that are soon deleted.
        let is_short = self.shared.low_space.load(Ordering::Relaxed) && options.clean_percent > 0;
        let percent =
            if is_short { options.clean_percent.max(SHORT_CLEAN_PERCENT) } else { options.clean_percent };
        let candidates: Vec<u64> = {
            let index = self.shared.index();
            let is_sparse = |s: &super::index::Segment| {
                s.sealed && s.live_count > 0 && s.next <= covers + 1 && s.live_bytes * 100 < s.end * percent
            };
            index.segments.iter().filter(|(_, s)| is_sparse(s)).map(|(&id, _)| id).collect()
        };
        for id in candidates {
            if !is_short && !self.shared.index().may_move(id, self.shared.options.index_bytes) {
                continue;
            }
            if self.compaction_budget_bytes < MOVE_BYTES as u64 || !self.compact_segment(id, writer) {
                return;
            }
        }
    }

    /// Moves all of a segment's live records. Returns false if the rate limit is reached or a step fails.
    fn compact_segment(&mut self, id: u64, writer: &mut dyn WriterRequests) -> bool {
        let live = self.shared.index().blocks.live_in(id);
        let mut batch: Vec<MovedRecord> = Vec::new();
        let mut bytes = 0;
        for seq in live {
            match self.read_live(id, seq) {
                Ok(Some(body)) => {
                    bytes += body.len();
                    batch.push((seq, body));
                }
                Ok(None) => continue,
                Err(error) => {
                    self.shared.health().reason = Some(format!("cleaning {}: {error}", name(id)));
                    return false;
                }
            }
            if bytes >= MOVE_BYTES {
                self.compaction_budget_bytes = self.compaction_budget_bytes.saturating_sub(2 * bytes as u64);
                if !writer.move_records(id, std::mem::take(&mut batch)) {
                    return false;
                }
                bytes = 0;
                if self.compaction_budget_bytes < MOVE_BYTES as u64 {
                    return false;
                }
            }
        }
        self.compaction_budget_bytes = self.compaction_budget_bytes.saturating_sub(2 * bytes as u64);
        batch.is_empty() || writer.move_records(id, batch)
    }

    /// Reads the body of a live record in segment `id`. Returns `None` if it was trimmed meanwhile, or if it is
    /// damaged. A damaged record stays in place, so that its readers learn of the loss.
    fn read_live(&self, id: u64, seq: u64) -> io::Result<Option<Vec<u8>>> {
        let found = {
            let index = self.shared.index();
            let place = index.blocks.get(seq).filter(|p| p.segment == id);
            place.and_then(|p| index.segments.get(&id).map(|s| (s.file.clone(), s.salt, u64::from(p.offset))))
        };
        let Some((file, salt, offset)) = found else { return Ok(None) };
        let left = file.len()?.saturating_sub(offset);
        let mut head = [0u8; 8];
        if left >= head.len() as u64 {
            file.read_at(&mut head, offset)?;
        }
        let len = claimed_len(&head).unwrap_or(0).min(left as usize);
        let mut raw = vec![0u8; len];
        file.read_at(&mut raw, offset)?;
        let body = body_of(&raw, salt, offset).filter(|b| matches!(decode(b), Some(Record::Append(_))));
        if body.is_none() {
            self.shared.report_damage(id, offset, "a record does not match its checksum");
        }
        // An erasure does not visit the segment to which the record moves.
        let blanked = |body| self.erasing.as_ref().and_then(|(pass, _)| pass.blanked(body, || true));
        Ok(body.map(|body| blanked(body).unwrap_or_else(|| body.to_vec())))
    }
}
