//! Opens a store: loads the checkpoint and the index files, then replays the journal's tail.
//!
//! The checkpoint has the keys and retained messages up to the sequence `covers`. The journal's segments are then
//! loaded in order. A segment that the checkpoint covers is loaded from its index file, if it has one. Any other is
//! read in full, and its records after `covers` are applied. An incomplete last write (a *torn* tail) is normal after a
//! crash and is discarded. A missing segment or damage to synced data is an error.

use super::current_keys::{CurrentKeys, KeyEntry};
use super::error::StoreError;
use super::files::{File, Files};
use super::index::{Index, Segment};
use super::journal::Link;
use super::options::StoreOptions;
use super::parallel::both;
use super::record::{Group, Record, decode};
use super::revisions::Revisions;
use super::segment::{
    self, HeaderError, Marks, SegmentHeader, Tail, Walked, index_name, name, read_segment_header, read_whole,
    walk_file,
};
use super::sidecar::IndexFile;
use super::startup_tables::{Keys, Retained, RetainedEntry};
use super::state::{self, Changes, SeededMap, State, StoredRetained};
use super::stats::Counters;
use super::steady_clock::SteadyClock;
use bytes::Bytes;
use foldhash::fast::FixedState;
use mast_base::model::declared::StreamObject;
use mast_base::model::records::{Object, parts_of};
use mast_core::message::Message;
use mast_core::retained_summary::Summary;
use mast_core::store::key::{Key, Space};
use mast_core::store::port::Restored;
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::tenant::registry::{OWN, Registry};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// More keys are worth a second thread.
const MANY_KEYS: usize = 50_000;

/// The state recovered from disk.
pub struct Opened {
    /// The open checkpoint file.
    pub state: State,
    /// The log's index.
    pub index: Index,
    /// Revisions of the keys.
    pub keys: SeededMap<Bytes, u64>,
    /// The changes in the journal after the checkpoint.
    pub changes: Changes,
    /// The checkpoint covers the journal up to here.
    pub covers: u64,
    /// How the first new segment connects to the existing journal.
    pub link: Link,
    /// The state to pass to the shards.
    pub restored: Vec<Restored>,
    /// Tenants that have data on disk but are not in the registry, each with its number of messages and keys.
    pub unknown: Vec<(String, u64)>,
    /// Whether the journal's last write was incomplete, as after a crash.
    pub torn: bool,
}

/// A stored admin record.
#[derive(Clone, Debug)]
pub struct AdminRecord {
    /// Its key, in the broker's reserved namespace.
    pub key: Key,
    /// Its value.
    pub value: Bytes,
    /// Sequence of its last write.
    pub revision: Seq,
}

/// Derives the node's tenants from the stored admin records. An error aborts opening the store.
pub type TenantsOf<'a> = &'a mut dyn FnMut(&[AdminRecord]) -> Result<Registry, String>;

/// The state that is built up while the journal is read.
struct Opening<'a> {
    files: &'a Arc<dyn Files>,
    options: &'a StoreOptions,
    registry: Registry,
    index: Index,
    changes: Changes,
    /// Retained messages that the journal holds beyond the checkpoint.
    retained: BTreeMap<(Box<str>, Box<str>), Option<StoredRetained>>,
    covers: u64,
    /// The sequence after what was read so far.
    next: u64,
    torn: bool,
}

/// Adds the file's path and the failed operation to an I/O error.
pub(super) fn io_at<T>(
    files: &dyn Files,
    name: &str,
    what: &'static str,
    result: io::Result<T>,
) -> Result<T, StoreError> {
    result.map_err(|source| StoreError::Io { place: files.describe(name), what, source })
}

/// Recovers a store, or creates one in an empty directory.
///
/// # Errors
/// The data is damaged or has an unknown format, a salvage into this directory was interrupted, a file operation fails,
/// or `tenants` returns an error. After an error the disk is unchanged, except that temporary files from an earlier
/// crash may be gone.
pub fn open(
    files: &Arc<dyn Files>,
    options: &StoreOptions,
    tenants: TenantsOf<'_>,
    shards: usize,
    counters: &Arc<Counters>,
) -> Result<Opened, StoreError> {
    let (mut opened, revisions) = recover(files, options, tenants, shards, counters)?;
    opened.keys.extend(revisions.iter().map(|(key, revision)| (key.into(), revision)));
    Ok(opened)
}

/// Like [`open`], but returns the revisions in a compact form and leaves [`Opened::keys`] empty.
pub(super) fn recover(
    files: &Arc<dyn Files>,
    options: &StoreOptions,
    tenants: TenantsOf<'_>,
    shards: usize,
    counters: &Arc<Counters>,
) -> Result<(Opened, Revisions), StoreError> {
    let names = io_at(&**files, "", "list", files.list())?;
    if names.iter().any(|name| name == super::salvage::UNFINISHED) {
        let source = io::Error::other("the salvage that wrote it was interrupted; repeat `mast salvage`");
        return Err(StoreError::Io { place: files.describe(""), what: "open the store", source });
    }
    let ids = remove_temporary_files(&**files, &names)?;
    let has_state = names.iter().any(|n| n == state::FILE);
    if !has_state && !ids.is_empty() {
        let reason = "missing, though there is a journal".to_owned();
        return Err(StoreError::State { place: files.describe(state::FILE), reason });
    }
    let mut keys = Keys::default();
    let mut retained = Retained::new(options.retained_bytes);
    let state = State::open_and_read(
        files.clone(),
        counters.clone(),
        options.state_cache_bytes,
        !has_state,
        [&mut |key, raw| keys.add(key, raw), &mut |key, raw| retained.add(key, raw)],
    )?;
    let damaged = |reason| StoreError::State { place: files.describe(state::FILE), reason };
    keys.finish().and_then(|()| retained.finish()).map_err(damaged)?;
    state.usage().counted([&keys.sizes, &retained.sizes]);
    let loaded = state.load_marks()?;
    if let Some(lost) = loaded.segments.iter().find(|id| ids.binary_search(id).is_err()) {
        let reason = "the file is missing, though the checkpoint refers to it".to_owned();
        return Err(StoreError::Corrupt { place: files.describe(&name(*lost)), offset: 0, reason });
    }
    let mut index = Index::new(options.entropy, shards, options.ring_bytes);
    index.limit_memory(files, options.index_bytes);
    index.restore_marks(&loaded.trimmed);
    let mut opening = Opening {
        files,
        options,
        registry: Registry::default(),
        index,
        changes: Changes::new(options.entropy),
        retained: BTreeMap::new(),
        covers: loaded.covers,
        next: 0,
        torn: false,
    };
    let link = opening.read_journal(&ids)?;
    opening.finish(state, &keys, retained, link, tenants)
}

/// Removes temporary files and returns the segment numbers, ascending. Freeing a segment removes its index file first,
/// so an index file without a segment means that the segment was lost.
fn remove_temporary_files(files: &dyn Files, names: &[String]) -> Result<Vec<u64>, StoreError> {
    let mut ids: Vec<u64> = names.iter().filter_map(|n| segment::id_of(n)).collect();
    ids.sort_unstable();
    for found in names {
        if let Some(stem) = found.strip_suffix(".idx")
            && !ids.iter().any(|&id| index_name(id) == *found)
        {
            let place = files.describe(&format!("{stem}.seg"));
            let reason = "the file is missing, though its index file exists".to_owned();
            return Err(StoreError::Corrupt { place, offset: 0, reason });
        }
    }
    // `spare-` files are preallocated future segments and the index's scratch files. The others are unfinished
    // replacements of an index file or the checkpoint.
    for found in names {
        if found.starts_with("spare-") || found == "index.new" || found == state::NEW_FILE {
            io_at(files, found, "remove", files.remove(found))?;
        }
    }
    Ok(ids)
}

/// Opens a segment and reads its header.
fn open_segment(files: &dyn Files, id: u64) -> Result<(Arc<dyn File>, SegmentHeader), StoreError> {
    let file_name = name(id);
    let file = io_at(files, &file_name, "open", files.open(&file_name))?;
    let header = io_at(files, &file_name, "read", read_segment_header(&*file))?;
    let corrupt = |reason: &str| StoreError::Corrupt {
        place: files.describe(&file_name),
        offset: 0,
        reason: reason.to_owned(),
    };
    match header {
        Ok(header) if header.id == id => Ok((file, header)),
        Ok(_) => Err(corrupt("the header belongs to another segment")),
        Err(HeaderError::Damaged) => Err(corrupt("the header is damaged")),
        Err(HeaderError::Format(found)) => {
            Err(StoreError::Format { place: files.describe(&file_name), found, known: segment::FORMAT })
        }
    }
}

/// Converts a key to an admin record if it is in the broker's own namespace (`OWN`) and not a tenant's.
fn admin_record(entry: KeyEntry<'_>) -> Option<AdminRecord> {
    let (raw, value, revision) = entry;
    if raw.bytes().first() != Some(&(Space::Admin as u8)) {
        return None;
    }
    let key = Key::from_bytes(Bytes::copy_from_slice(raw.bytes()))?;
    let is_own = key.split()?.1 == OWN;
    is_own.then(|| AdminRecord { key, value: Bytes::copy_from_slice(value.bytes()), revision: Seq(revision) })
}

impl Opening<'_> {
    fn corrupt(&self, id: u64, offset: u64, reason: impl Into<String>) -> StoreError {
        StoreError::Corrupt { place: self.files.describe(&name(id)), offset, reason: reason.into() }
    }

    /// Reads all segments, and returns the link for the next one.
    fn read_journal(&mut self, ids: &[u64]) -> Result<Link, StoreError> {
        let mut opened = Vec::with_capacity(ids.len());
        for &id in ids {
            opened.push(open_segment(&**self.files, id)?);
        }
        if opened.is_empty() {
            if self.covers > 0 {
                let reason = "the journal it belongs to is missing".to_owned();
                return Err(StoreError::State { place: self.files.describe(state::FILE), reason });
            }
            self.next = 1;
            return Ok(Link { id: 1, base: 1, prev_id: 0, prev_end: 0, gap: false });
        }
        let mut end = 0;
        for i in 0..opened.len() {
            let successor = opened.get(i + 1).map(|(_, header)| *header);
            let (file, header) = &opened[i];
            self.check_chain(header, i)?;
            end = self.read_segment(file.clone(), header, successor.as_ref())?;
        }
        let (file, SegmentHeader { id: last, .. }) = opened[opened.len() - 1].clone();
        if let Some(next) = io_at(&**self.files, &name(last), "read", segment::read_next(&*file))? {
            return Err(self.corrupt(
                next,
                0,
                "the file is missing, though the previous segment refers to it",
            ));
        }
        if self.next <= self.covers {
            let reason = format!(
                "the journal ends at {} but the checkpoint covers {}: its end is lost",
                self.next - 1,
                self.covers
            );
            return Err(self.corrupt(last, end, reason));
        }
        let marks = io_at(&**self.files, &name(last), "read", Marks::read(&*file))?;
        if marks.is_some_and(|marks| marks.access_change >= self.next) {
            let reason = "the journal's end is lost, with an admin change that may have restricted access";
            return Err(self.corrupt(last, end, reason));
        }
        Ok(Link { id: last + 1, base: self.next, prev_id: last, prev_end: end, gap: false })
    }

    /// Allows a gap before a segment only if the checkpoint covers it or a salvage created it.
    fn check_chain(&self, header: &SegmentHeader, i: usize) -> Result<(), StoreError> {
        let continues = i > 0 && header.base == self.next;
        let freed_before = header.base <= self.covers + 1 && header.base >= self.next.max(1);
        if continues || freed_before || header.gap {
            return Ok(());
        }
        let reason = format!("begins at {} but {} is expected: a segment is missing", header.base, self.next);
        Err(self.corrupt(header.id, 0, reason))
    }

    /// Loads one segment and returns the offset at which it ends.
    fn read_segment(
        &mut self,
        file: Arc<dyn File>,
        header: &SegmentHeader,
        successor: Option<&SegmentHeader>,
    ) -> Result<u64, StoreError> {
        // The next segment's header records where this one ends. Use the index file only if it agrees.
        let recorded_end = successor.filter(|s| s.prev_id == header.id).map(|s| s.prev_end);
        let raw = successor.and_then(|_| self.read_index_file(header.id));
        let cached = raw.as_deref().and_then(|raw| IndexFile::decode(raw, header));
        let cached = cached.filter(|cached| recorded_end.is_none_or(|end| end == cached.end));
        // The segment is listed first, so that its live messages are counted while they load.
        let segment = Segment {
            file: Arc::clone(&file),
            salt: header.salt,
            base: header.base,
            next: header.base,
            end: segment::HEADER,
            wall: header.wall,
            sealed: true,
            indexed: cached.is_some(),
            live_bytes: 0,
            live_count: 0,
        };
        self.index.segments.insert(header.id, segment);
        self.index.blocks.begin(header.id, header.base, 0);
        let walked = match cached {
            Some(cached) if cached.next <= self.covers + 1 && !self.options.verify_at_open => {
                let len = io_at(&**self.files, &name(header.id), "inspect", file.len())?;
                if len < cached.end {
                    return Err(self.corrupt(
                        header.id,
                        len,
                        "the file is shorter than the data written to it",
                    ));
                }
                self.index.load_file(header.id, &cached);
                Walked { end: cached.end, next: cached.next, wall: cached.wall, tail: Tail::Clean }
            }
            cached => {
                let end = recorded_end.or(cached.map(|cached| cached.end));
                self.walk_segment(&*file, header, end, successor.is_none())?
            }
        };
        if let Some(segment) = self.index.segments.get_mut(&header.id) {
            segment.next = walked.next;
            segment.end = walked.end;
            segment.wall = walked.wall;
        }
        self.index.finish_segment(walked.next, walked.wall);
        self.next = walked.next;
        Ok(walked.end)
    }

    fn read_index_file(&self, id: u64) -> Option<Vec<u8>> {
        let file = self.files.open(&index_name(id)).ok()?;
        read_whole(&*file, None).ok()
    }

    /// Indexes a whole segment, and replays the records that the checkpoint does not cover.
    fn walk_segment(
        &mut self,
        file: &dyn File,
        header: &SegmentHeader,
        end: Option<u64>,
        last: bool,
    ) -> Result<Walked, StoreError> {
        let file_name = name(header.id);
        let walked = walk_file(file, header, end, |group| {
            for (offset, seq, record) in group.parts() {
                self.index.load_record(header.id, offset, seq, &record);
            }
            self.replay(group);
        });
        let walked = io_at(&**self.files, &file_name, "read", walked)?;
        match walked.tail {
            Tail::Clean => {}
            // Only the last segment, or one whose successor was freed, may end like this. The bytes after its end can
            // be old contents of a recycled file.
            Tail::Torn if end.is_none() => self.torn |= last,
            Tail::Torn | Tail::Corrupt => {
                return Err(self.corrupt(header.id, walked.end, "a group that had been synced is damaged"));
            }
        }
        Ok(walked)
    }

    /// Applies a commit's key changes and retained messages, unless the checkpoint already has them.
    fn replay(&mut self, group: &Group<'_>) {
        for (_, seq, record) in group.parts() {
            if seq <= self.covers {
                continue;
            }
            match record {
                Record::Put { key, value } => {
                    let value = Some((Bytes::copy_from_slice(value), seq));
                    self.changes.keys.insert(Bytes::copy_from_slice(key), value);
                }
                Record::Delete { key } => {
                    self.changes.keys.insert(Bytes::copy_from_slice(key), None);
                }
                Record::Append(view) if view.retain && view.moved.is_none() => {
                    let name = (view.tenant.into(), view.message.topic.into());
                    let kept = (!view.message.payload.is_empty()).then(|| {
                        let message = view.to_message(view.message.tenant);
                        StoredRetained {
                            tenant: view.tenant.into(),
                            seq,
                            body: state::retained_body(view.tenant, &message),
                            expires: view.message.expires,
                        }
                    });
                    self.retained.insert(name, kept);
                }
                Record::Append(_) => {}
            }
        }
    }

    /// Merges the checkpoint with the replayed changes, determines the tenants and builds the state for the shards.
    fn finish(
        mut self,
        state: State,
        keys: &Keys,
        retained: Retained,
        link: Link,
        tenants: TenantsOf<'_>,
    ) -> Result<(Opened, Revisions), StoreError> {
        self.index.settle();
        let keys = CurrentKeys::new(keys, &self.changes);
        let mut admin = Vec::new();
        keys.for_each(|entry| admin.extend(admin_record(entry)));
        self.registry = tenants(&admin).map_err(StoreError::Admin)?;
        self.index.tenants.register(&self.registry);
        let mut unknown: BTreeMap<String, u64> = BTreeMap::new();
        let seed = self.options.entropy;
        let (mut restored, revisions) = both(
            keys.max_len() > MANY_KEYS,
            || keys.restored(&self.registry, &mut unknown),
            || keys.revisions(seed),
        );
        self.restore_retained(retained, &mut restored, &mut unknown);
        self.keep_unknown_logs(&admin, &mut unknown);
        let head = Position::at(Partition(0), Seq(self.next - 1));
        restored.push(Restored::End { head });
        self.changes.covers = self.covers;
        let opened = Opened {
            state,
            index: self.index,
            keys: SeededMap::with_hasher(FixedState::with_seed(self.options.entropy)),
            changes: self.changes,
            covers: self.covers,
            link,
            restored,
            unknown: unknown.into_iter().collect(),
            torn: self.torn,
        };
        Ok((opened, revisions))
    }

    /// Marks the logs of unregistered tenants as unloaded, and counts their messages in `unknown`. A log counts only if
    /// its tenant has a stream or other data: after a crash, the journal can still hold the messages of a deleted tenant.
    fn keep_unknown_logs(&mut self, admin: &[AdminRecord], unknown: &mut BTreeMap<String, u64>) {
        let streams = admin.iter().filter_map(|record| parts_of(&record.key));
        let streams = streams.filter(|(kind, _)| *kind == StreamObject::KIND);
        let with_streams = BTreeSet::from_iter(streams.filter_map(|(_, name)| name.into_iter().next()));
        for slot in 0..self.index.tenants.len() as u32 {
            let tenant = self.index.tenants.get_mut(slot);
            let has_other_data = unknown.contains_key(&*tenant.name) || with_streams.contains(&*tenant.name);
            if tenant.id.is_none() && tenant.count > 0 && has_other_data {
                tenant.is_unloaded = true;
                *unknown.entry(tenant.name.to_string()).or_default() += tenant.count;
            }
        }
    }

    /// Adds the retained messages to `restored`, preferring the journal's version to the checkpoint's. Expired ones are
    /// deleted, and those of unregistered tenants are counted in `unknown`.
    fn restore_retained(
        &mut self,
        stored: Retained,
        restored: &mut Vec<Restored>,
        unknown: &mut BTreeMap<String, u64>,
    ) {
        let clock = &self.options.clock;
        let now = SteadyClock::resume(&**self.files, &self.index, clock()).convert(Arc::clone(clock))();
        let replayed = std::mem::take(&mut self.retained);
        for (name, message) in &replayed {
            let kept = message.as_ref().and_then(|stored| Some((stored.seq, self.to_message(stored)?)));
            self.changes.retained.insert(name.clone(), kept);
        }
        let mut restoring = super::retained::Restoring::new(self.options.retained_bytes);
        let mut add = |entry: RetainedEntry<'_>| match self.registry.id(entry.tenant) {
            _ if entry.summary.expires.is_some_and(|at| at <= now) => {
                self.changes.retained.insert((entry.tenant.into(), entry.summary.topic.into()), None);
            }
            Some(tenant) => restoring.add(tenant, &entry),
            None => *unknown.entry(entry.tenant.to_owned()).or_default() += 1,
        };
        let changed = BTreeSet::from_iter(replayed.keys().map(|(tenant, topic)| (&**tenant, &**topic)));
        stored
            .iter()
            .filter(|entry| !changed.contains(&(entry.tenant, entry.summary.topic)))
            .for_each(&mut add);
        drop(stored);
        for StoredRetained { tenant, seq, body, expires } in replayed.values().flatten() {
            let Some(Record::Append(view)) = decode(body) else { continue };
            let summary =
                Summary { topic: view.message.topic, seq: Seq(*seq), size: view.size(), expires: *expires };
            add(RetainedEntry { tenant, summary, body: Some(body) });
        }
        restored.extend(restoring.finish());
    }

    /// Decodes a stored retained message. If its tenant is not configured, the tenant ID is a placeholder, which is
    /// harmless because the message only goes to the checkpoint.
    fn to_message(&self, stored: &StoredRetained) -> Option<Arc<Message>> {
        let Record::Append(view) = decode(&stored.body)? else { return None };
        let id = self.registry.id(&stored.tenant).unwrap_or(view.message.tenant);
        Some(view.to_message(id))
    }
}
