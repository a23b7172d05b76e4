//! The checkpoint: keys and retained messages in one redb file. The journal remains the point of durability; the
//! checkpoint only allows its older segments to be freed.
//!
//! A checkpoint is one transaction with all changes and the last journal sequence that it covers. Every value has its
//! own checksum, because redb verifies its pages only during repair.

use super::checkpoint::Checkpoint;
use super::checkpoint_usage::{ByTenant, CheckpointUsage, Difference};
use super::error::StoreError;
use super::files::{File, Files};
use super::pages::{EachEntry, TableReader};
use super::record::{self, GROUP_HEADER, GroupWriter, Record};
use super::stats::{Counters, add};
use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use mast_core::message::Message;
use mast_core::time::Wall;
use redb::{
    BackendError, Builder, Database, ReadableDatabase, ReadableTable, ReadableTableMetadata, TableDefinition,
    TableHandle,
};
use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::sync::Arc;

/// Version of the store's format. In 2, messages can have an origin, and in 3 that can have optional fields. An earlier store
/// is marked with this version when it is opened.
pub const FORMAT: u64 = 3;
/// The name of the checkpoint file.
pub const FILE: &str = "state.redb";
/// The name of a replacement checkpoint file while it is being written.
pub const NEW_FILE: &str = "state.new";

pub(super) const KEYS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("keys");
pub(super) const RETAINED: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("retained");
pub(super) const META: TableDefinition<'_, &str, u64> = TableDefinition::new("meta");
/// The segments that must exist, as of the checkpoint identified by `META["segments_at"]`.
const SEGMENTS: TableDefinition<'_, u64, ()> = TableDefinition::new("segments");
const TRIMMED: TableDefinition<'_, &str, u64> = TableDefinition::new("trimmed");

/// A hash map with a secret seed, for keys that clients choose.
pub type SeededMap<K, V> = HashMap<K, V, FixedState>;

/// Tenant and topic.
pub type TopicName = (Box<str>, Box<str>);

/// Changes since the last checkpoint.
#[derive(Debug)]
pub struct Changes {
    /// The last sequence that these changes include.
    pub covers: u64,
    /// Keys, with value and revision; `None` = removed.
    pub keys: SeededMap<Bytes, Option<(Bytes, u64)>>,
    /// Retained messages by (tenant, topic); `None` = removed.
    pub retained: SeededMap<TopicName, Option<(u64, Arc<Message>)>>,
    /// How far each tenant's log is trimmed.
    pub trimmed: Vec<(Box<str>, u64)>,
    /// Numbers of the journal's segments, ascending.
    pub segments: Vec<u64>,
    /// Approximate memory use in bytes.
    pub bytes: usize,
}

impl Changes {
    /// Creates an empty set of changes.
    #[must_use]
    pub fn new(seed: u64) -> Changes {
        let hasher = FixedState::with_seed(seed);
        Changes {
            covers: 0,
            keys: HashMap::with_hasher(hasher.clone()),
            retained: HashMap::with_hasher(hasher),
            trimmed: Vec::new(),
            segments: Vec::new(),
            bytes: 0,
        }
    }
}

/// A retained message as it was stored.
#[derive(Clone, Debug)]
pub struct StoredRetained {
    /// Name of its tenant.
    pub tenant: Box<str>,
    /// Its sequence.
    pub seq: u64,
    /// The body of its record.
    pub body: Vec<u8>,
    /// When it expires.
    pub expires: Option<Wall>,
}

/// The contents of the checkpoint file.
#[derive(Debug, Default)]
pub struct Loaded {
    /// The checkpoint covers the journal up to here.
    pub covers: u64,
    /// Keys with value and revision.
    pub keys: Vec<(Bytes, Bytes, u64)>,
    /// Retained messages.
    pub retained: Vec<StoredRetained>,
    /// How far each tenant's log was trimmed.
    pub trimmed: Vec<(Box<str>, u64)>,
    /// The numbers of the segments that must exist. Empty if an older version wrote the file.
    pub segments: Vec<u64>,
}

struct Backend {
    file: Arc<dyn File>,
    counters: Arc<Counters>,
}

impl fmt::Debug for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Backend")
    }
}

impl redb::StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.file.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.file.read_at(out, offset)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.file.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.file.sync_data()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        add(&self.counters.state_bytes, data.len() as u64);
        Ok(self.file.write_at(data, offset)?)
    }
}

/// The open checkpoint file.
pub struct State {
    files: Arc<dyn Files>,
    counters: Arc<Counters>,
    cache: usize,
    db: Checkpoint,
    usage: Arc<CheckpointUsage>,
    /// A write failed, so the file's contents on disk are unknown and it must be replaced.
    needs_replacement: bool,
}

/// Readers may keep their handles, but the file must be closed before another store opens it.
impl Drop for State {
    fn drop(&mut self) {
        self.db.set(None);
    }
}

fn io_error(files: &dyn Files, name: &str, what: &'static str, source: io::Error) -> StoreError {
    StoreError::Io { place: files.describe(name), what, source }
}

impl State {
    fn builder(cache: usize) -> Builder {
        let mut builder = Database::builder();
        builder.set_cache_size(cache);
        builder
    }

    fn open_file(&self, name: &str, fresh: bool) -> Result<Database, StoreError> {
        let files = &*self.files;
        let file = if fresh { files.create(name) } else { files.open(name) };
        let file = file.map_err(|e| io_error(files, name, "open", e))?;
        let backend = Backend { file, counters: self.counters.clone() };
        let opened = State::builder(self.cache).create_with_backend(backend);
        opened.map_err(|e| self.redb_error(name, "open", e.into()))
    }

    /// Distinguishes a file system error, such as a full disk, from damage.
    fn redb_error(&self, name: &str, what: &'static str, error: redb::Error) -> StoreError {
        let is_damage = |kind| matches!(kind, io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData);
        match error {
            redb::Error::Io(source) if !is_damage(source.kind()) => {
                io_error(&*self.files, name, what, source)
            }
            redb::Error::PreviousIo => {
                io_error(&*self.files, name, what, io::Error::other("an earlier write failed"))
            }
            other => self.state_error(name, other),
        }
    }

    fn state_error(&self, name: &str, error: impl fmt::Display) -> StoreError {
        StoreError::State { place: self.files.describe(name), reason: error.to_string() }
    }

    /// Opens the file; creates it if `fresh`.
    ///
    /// # Errors
    /// It cannot be opened, or is of another format.
    pub fn open(
        files: Arc<dyn Files>,
        counters: Arc<Counters>,
        cache: usize,
        fresh: bool,
    ) -> Result<State, StoreError> {
        State::open_and_read(files, counters, cache, fresh, [&mut |_, _| {}, &mut |_, _| {}])
    }

    /// Like [`State::open`], and passes the stored entries of the keys and of the retained messages to `readers`.
    pub(super) fn open_and_read(
        files: Arc<dyn Files>,
        counters: Arc<Counters>,
        cache: usize,
        fresh: bool,
        readers: [EachEntry<'_>; 2],
    ) -> Result<State, StoreError> {
        let [each_key, each_retained] = readers;
        let mut is_read = fresh;
        let state = State {
            files,
            counters,
            cache,
            db: Checkpoint::default(),
            usage: Arc::default(),
            needs_replacement: false,
        };
        if fresh {
            let db = state.open_file(NEW_FILE, true)?;
            let empty = Changes::new(0);
            write(&db, &empty).map_err(|e| state.redb_error(NEW_FILE, "write", e))?;
            drop(db);
            state.install_new_file()?;
        } else {
            let file = state.files.open(FILE).map_err(|e| io_error(&*state.files, FILE, "open", e))?;
            // The file grows by doubling, so its contents have been at least about this large.
            state.usage.set_peak(file.len().unwrap_or(0) / 4);
            let readers = [
                TableReader { name: KEYS.name(), each: each_key },
                TableReader { name: RETAINED.name(), each: each_retained },
            ];
            is_read = super::pages::verify(&*file, readers).map_err(|e| state.state_error(FILE, e))?;
        }
        let db =
            catch_redb_panic(|| state.open_file(FILE, false)).map_err(|e| state.state_error(FILE, e))??;
        let found = catch_redb_panic(|| read_format(&db)).map_err(|e| state.state_error(FILE, e))?;
        let found = found.map_err(|e| state.state_error(FILE, e))?;
        if !(1..=FORMAT).contains(&found) {
            return Err(StoreError::Format {
                place: state.files.describe(FILE),
                found: found as u32,
                known: FORMAT as u32,
            });
        }
        if found < FORMAT {
            let marked = catch_redb_panic(|| write_format(&db)).map_err(|e| state.state_error(FILE, e))?;
            marked.map_err(|e| state.redb_error(FILE, "write", e))?;
        }
        state.db.set(Some(db));
        if !is_read {
            state.read_table(KEYS, each_key)?;
            state.read_table(RETAINED, each_retained)?;
        }
        Ok(state)
    }

    fn read_table(
        &self,
        table: TableDefinition<'_, &[u8], &[u8]>,
        each: &mut dyn FnMut(&[u8], &[u8]),
    ) -> Result<(), StoreError> {
        let read = self.db.with(|db| {
            let table = db.begin_read()?.open_table(table)?;
            let mut count = 0;
            for item in table.iter()? {
                let (key, value) = item?;
                each(key.value(), value.value());
                count += 1;
            }
            Ok(if table.len()? == count { Ok(()) } else { Err("entries are missing".to_owned()) })
        });
        read.flatten().map_err(|e| self.state_error(FILE, e))
    }

    fn install_new_file(&self) -> Result<(), StoreError> {
        let files = &*self.files;
        files.rename(NEW_FILE, FILE).map_err(|e| io_error(files, NEW_FILE, "rename", e))?;
        files.sync_dir().map_err(|e| io_error(files, FILE, "sync the directory of", e))
    }

    /// Reads everything.
    ///
    /// # Errors
    /// A value is damaged, or the file cannot be read.
    pub fn load(&self) -> Result<Loaded, StoreError> {
        let mut loaded = self.load_marks()?;
        let mut damage = None;
        self.read_table(KEYS, &mut |key, raw| match decode_value(key, raw) {
            Some((revision, value)) => loaded.keys.push((Bytes::copy_from_slice(key), value, revision)),
            None => damage = damage.take().or_else(|| Some(damaged_value(key))),
        })?;
        self.read_table(RETAINED, &mut |key, raw| match decode_retained(key, raw) {
            Some(message) => loaded.retained.push(message),
            None => damage = damage.take().or_else(|| Some(damaged_message(key))),
        })?;
        damage.map_or(Ok(loaded), |damage| Err(self.state_error(FILE, damage)))
    }

    /// Like [`State::load`], without the keys and the retained messages.
    pub(super) fn load_marks(&self) -> Result<Loaded, StoreError> {
        self.db.with(read_marks).map_err(|e| self.state_error(FILE, e))
    }

    /// A handle for readers on other threads.
    pub(super) fn checkpoint(&self) -> Checkpoint {
        self.db.clone()
    }

    /// Each tenant's part of the file.
    pub(super) const fn usage(&self) -> &Arc<CheckpointUsage> {
        &self.usage
    }

    /// Writes a checkpoint. After a failure the file is replaced by a copy before anything is written again.
    ///
    /// # Errors
    /// The checkpoint may not be durable. The caller must submit the same changes again, before or with later ones.
    pub fn commit(&mut self, changes: &Changes) -> Result<(), StoreError> {
        if self.needs_replacement {
            self.replace()?;
        }
        let account = |difference: Difference| self.usage.checkpoint_written(&difference);
        let written = self.db.with(|db| Ok(write(db, changes).map(account)));
        self.check_write(written)
    }

    /// Updates only the list of segments that must exist. Call this before removing segments.
    ///
    /// # Errors
    /// Either the old or the new list is on disk, so no segment may be removed.
    pub fn list_segments(&mut self, segments: &[u64]) -> Result<(), StoreError> {
        if self.needs_replacement {
            self.replace()?;
        }
        let write = |db: &Database| -> Result<(), redb::Error> {
            let tx = begin(db)?;
            let covers = tx.open_table(META)?.get("covers")?.map_or(0, |v| v.value());
            write_segments(&tx, segments, covers)?;
            Ok(tx.commit()?)
        };
        let written = self.db.with(|db| Ok(write(db)));
        self.check_write(written)
    }

    /// Replaces the file with a copy, which has none of the former values. Readers are not interrupted.
    pub(super) fn rewrite(&mut self) -> Result<(), StoreError> {
        self.usage.set_peak(0);
        if self.needs_replacement {
            return self.replace();
        }
        let new = self.open_file(NEW_FILE, true)?;
        let copied = self.db.with(|old| {
            let from = old.begin_read()?;
            let to = begin(&new)?;
            copy_table(&from, &to, KEYS)?;
            copy_table(&from, &to, RETAINED)?;
            copy_table(&from, &to, META)?;
            copy_table(&from, &to, SEGMENTS)?;
            copy_table(&from, &to, TRIMMED)?;
            Ok(to.commit()?)
        });
        copied
            .map_err(|error| self.state_error(NEW_FILE, error))
            .inspect_err(|_| self.files.remove(NEW_FILE).unwrap_or_default())?;
        // After a failure, either file may be the one that a restart finds.
        self.install_new_file().inspect_err(|_| self.needs_replacement = true)?;
        self.db.set(Some(new));
        Ok(())
    }

    /// Converts a write's result. After a failure, closes the file and marks it for replacement.
    fn check_write(&mut self, written: Result<Result<(), redb::Error>, String>) -> Result<(), StoreError> {
        let error = match written {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => self.redb_error(FILE, "write", error),
            Err(damage) => self.state_error(FILE, damage),
        };
        self.needs_replacement = true;
        self.db.set(None);
        Err(error)
    }

    /// Copies the checkpoint to a new file, syncs it and replaces the old file. The page cache may hold pages that
    /// never reached the disk, so each value's checksum is verified and the old file is never used again.
    fn replace(&mut self) -> Result<(), StoreError> {
        self.db.set(None);
        // Retained messages stay readable while there is no room for the copy.
        self.db.set(Some(self.open_file(FILE, false)?));
        let loaded = self.load()?;
        let copied = self
            .open_file(NEW_FILE, true)
            .and_then(|new| write_loaded(&new, &loaded).map_err(|e| self.redb_error(NEW_FILE, "write", e)));
        // A partial copy would keep the disk full. If it cannot be removed, the next attempt overwrites it.
        copied.inspect_err(|_| self.files.remove(NEW_FILE).unwrap_or_default())?;
        self.db.set(None);
        self.install_new_file()?;
        self.db.set(Some(self.open_file(FILE, false)?));
        self.needs_replacement = false;
        // The copy may include the checkpoint that failed.
        let (mut keys, mut retained) = (ByTenant::default(), ByTenant::default());
        self.read_table(KEYS, &mut |key, raw| keys.add_key(key, raw.len()))?;
        self.read_table(RETAINED, &mut |key, raw| retained.add_retained(key, raw.len()))?;
        self.usage.counted([&keys, &retained]);
        Ok(())
    }
}

fn begin(db: &Database) -> Result<redb::WriteTransaction, redb::Error> {
    let mut tx = db.begin_write()?;
    // Values contain bytes from clients, so checksums alone must not decide whether a commit is complete.
    tx.set_two_phase_commit(true);
    // Keeps opening after a crash from reading the whole file.
    tx.set_quick_repair(true);
    Ok(tx)
}

fn copy_table<K: redb::Key + 'static, V: redb::Value + 'static>(
    from: &redb::ReadTransaction,
    to: &redb::WriteTransaction,
    table: TableDefinition<'_, K, V>,
) -> Result<(), redb::Error> {
    let mut copy = to.open_table(table)?;
    for entry in from.open_table(table)?.iter()? {
        let (key, value) = entry?;
        copy.insert(key.value(), value.value())?;
    }
    Ok(())
}

/// Writes the segment list, tagged with its checkpoint. If an older version later writes a checkpoint, the stale list
/// is ignored.
fn write_segments(tx: &redb::WriteTransaction, segments: &[u64], covers: u64) -> Result<(), redb::Error> {
    let mut table = tx.open_table(SEGMENTS)?;
    table.retain(|id, ()| segments.binary_search(&id).is_ok())?;
    for id in segments {
        if table.get(id)?.is_none() {
            table.insert(id, ())?;
        }
    }
    tx.open_table(META)?.insert("segments_at", covers)?;
    Ok(())
}

fn read_segments(tx: &redb::ReadTransaction, covers: u64) -> Result<Vec<u64>, redb::Error> {
    let at = tx.open_table(META)?.get("segments_at")?.map(|v| v.value());
    if at != Some(covers) {
        return Ok(Vec::new());
    }
    let table = tx.open_table(SEGMENTS)?;
    let ids: Result<Vec<u64>, redb::StorageError> =
        table.iter()?.map(|item| item.map(|(id, _)| id.value())).collect();
    Ok(ids?)
}

fn write(db: &Database, changes: &Changes) -> Result<Difference, redb::Error> {
    let mut difference = Difference::default();
    let tx = begin(db)?;
    {
        let mut keys = tx.open_table(KEYS)?;
        for (key, value) in sorted(changes.keys.iter()) {
            let raw = value.as_ref().map(|(value, revision)| encode_value(key, value, *revision));
            let former = match &raw {
                Some(raw) => {
                    difference.added.add_key(key, raw.len());
                    keys.insert(&**key, raw.as_slice())?
                }
                None => keys.remove(&**key)?,
            };
            if let Some(former) = former {
                difference.removed.add_key(key, former.value().len());
            }
        }
        let mut retained = tx.open_table(RETAINED)?;
        for ((tenant, topic), message) in sorted(changes.retained.iter()) {
            let key = retained_key(tenant, topic);
            let raw = message.as_ref().map(|(seq, message)| encode_retained(tenant, *seq, message));
            let former = match &raw {
                Some(raw) => {
                    difference.added.add_retained(&key, raw.len());
                    retained.insert(&*key, raw.as_slice())?
                }
                None => retained.remove(&*key)?,
            };
            if let Some(former) = former {
                difference.removed.add_retained(&key, former.value().len());
            }
        }
        let mut trimmed = tx.open_table(TRIMMED)?;
        let current = BTreeSet::from_iter(changes.trimmed.iter().map(|(name, _)| &**name));
        trimmed.retain(|name, _| current.contains(name))?;
        for (tenant, seq) in &changes.trimmed {
            trimmed.insert(&**tenant, seq)?;
        }
        let mut meta = tx.open_table(META)?;
        meta.insert("format", FORMAT)?;
        meta.insert("covers", changes.covers)?;
    }
    write_segments(&tx, &changes.segments, changes.covers)?;
    tx.commit()?;
    Ok(difference)
}

/// Sorts by key, because a B-tree inserts adjacent keys much faster.
fn sorted<'a, K: Ord + 'a, V: 'a>(items: impl Iterator<Item = (&'a K, &'a V)>) -> Vec<(&'a K, &'a V)> {
    let mut list: Vec<_> = items.collect();
    list.sort_unstable_by(|a, b| a.0.cmp(b.0));
    list
}

fn write_loaded(db: &Database, loaded: &Loaded) -> Result<(), redb::Error> {
    let tx = begin(db)?;
    {
        let mut keys = tx.open_table(KEYS)?;
        for (key, value, revision) in &loaded.keys {
            keys.insert(&**key, &*encode_value(key, value, *revision))?;
        }
        let mut retained = tx.open_table(RETAINED)?;
        for message in &loaded.retained {
            let Some(Record::Append(view)) = record::decode(&message.body) else { continue };
            let key = retained_key(&message.tenant, view.message.topic);
            let copy = view.to_message(view.message.tenant);
            retained.insert(&*key, &*encode_retained(&message.tenant, message.seq, &copy))?;
        }
        let mut trimmed = tx.open_table(TRIMMED)?;
        for (tenant, seq) in &loaded.trimmed {
            trimmed.insert(&**tenant, seq)?;
        }
        let mut meta = tx.open_table(META)?;
        meta.insert("format", FORMAT)?;
        meta.insert("covers", loaded.covers)?;
    }
    write_segments(&tx, &loaded.segments, loaded.covers)?;
    tx.commit()?;
    Ok(())
}

/// Turns a panic in redb into an error. redb does not verify the pages that it reads or updates, and panics on an
/// invalid one.
pub(super) fn catch_redb_panic<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)).map_err(|_| "a page is damaged".to_owned())
}

fn write_format(db: &Database) -> Result<(), redb::Error> {
    let tx = begin(db)?;
    tx.open_table(META)?.insert("format", FORMAT)?;
    Ok(tx.commit()?)
}

fn read_format(db: &Database) -> Result<u64, redb::Error> {
    let meta = db.begin_read()?.open_table(META)?;
    Ok(meta.get("format")?.map_or(0, |v| v.value()))
}

fn read_marks(db: &Database) -> Result<Loaded, redb::Error> {
    let tx = db.begin_read()?;
    let covers = tx.open_table(META)?.get("covers")?.map_or(0, |v| v.value());
    let mut loaded = Loaded { covers, segments: read_segments(&tx, covers)?, ..Loaded::default() };
    for item in tx.open_table(TRIMMED)?.iter()? {
        let (tenant, seq) = item?;
        loaded.trimmed.push((tenant.value().into(), seq.value()));
    }
    Ok(loaded)
}

pub(super) fn damaged_value(key: &[u8]) -> String {
    format!("the value of key {:?} is damaged", key.escape_ascii().to_string())
}

pub(super) fn damaged_message(key: &[u8]) -> String {
    format!("the retained message {:?} is damaged", key.escape_ascii().to_string())
}

fn checksum(key: &[u8], rest: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&(key.len() as u32).to_le_bytes());
    hasher.update(key);
    hasher.update(rest);
    hasher.finalize()
}

/// Fills the first four bytes of a value with the checksum of its key and its remaining bytes.
fn seal(key: &[u8], mut raw: Vec<u8>) -> Vec<u8> {
    let sum = checksum(key, &raw[4..]);
    raw[..4].copy_from_slice(&sum.to_le_bytes());
    raw
}

/// Verifies a stored value's checksum. Returns its revision or sequence, and its content.
pub(super) fn unseal<'a>(key: &[u8], raw: &'a [u8]) -> Option<(u64, &'a [u8])> {
    let sum = u32::from_le_bytes(raw.get(..4)?.try_into().ok()?);
    if sum != checksum(key, &raw[4..]) {
        return None;
    }
    Some((u64::from_le_bytes(raw.get(4..12)?.try_into().ok()?), &raw[12..]))
}

fn encode_value(key: &[u8], value: &[u8], revision: u64) -> Vec<u8> {
    let mut raw = vec![0; 4];
    raw.extend_from_slice(&revision.to_le_bytes());
    raw.extend_from_slice(value);
    seal(key, raw)
}

pub(super) fn decode_value(key: &[u8], raw: &[u8]) -> Option<(u64, Bytes)> {
    let (revision, value) = unseal(key, raw)?;
    Some((revision, Bytes::copy_from_slice(value)))
}

pub(super) fn retained_key(tenant: &str, topic: &str) -> Vec<u8> {
    let mut key = vec![tenant.len() as u8];
    key.extend_from_slice(tenant.as_bytes());
    key.extend_from_slice(topic.as_bytes());
    key
}

/// The body of a retained message's record.
#[must_use]
pub fn retained_body(tenant: &str, message: &Message) -> Vec<u8> {
    let mut group = Vec::new();
    let mut writer = GroupWriter::begin(&mut group, 0, 0);
    writer.append(tenant, message, false, true, None);
    group.split_off(GROUP_HEADER + record::RECORD_HEADER)
}

fn encode_retained(tenant: &str, seq: u64, message: &Message) -> Vec<u8> {
    let mut raw = vec![0; 4];
    raw.extend_from_slice(&seq.to_le_bytes());
    raw.extend_from_slice(&retained_body(tenant, message));
    seal(&retained_key(tenant, message.topic()), raw)
}

pub(super) fn decode_retained(key: &[u8], raw: &[u8]) -> Option<StoredRetained> {
    let (seq, body) = unseal(key, raw)?;
    let Record::Append(view) = record::decode(body)? else { return None };
    Some(StoredRetained {
        tenant: view.tenant.into(),
        seq,
        body: body.to_vec(),
        expires: view.message.expires,
    })
}

#[cfg(test)]
mod tests {
    use super::super::files::fault::FaultFiles;
    use super::*;

    #[test]
    fn segment_list_is_ignored_if_it_belongs_to_an_older_checkpoint() {
        let files: Arc<dyn Files> = Arc::new(FaultFiles::new(64 << 20));
        let mut state = State::open(files, Arc::default(), 1 << 20, true).expect("a new file");
        assert_eq!(state.load().expect("read").segments, Vec::<u64>::new());
        let mut changes = Changes::new(1);
        (changes.covers, changes.segments) = (5, vec![1, 2, 3]);
        state.commit(&changes).expect("written");
        assert_eq!(state.load().expect("read").segments, [1, 2, 3]);
        state.list_segments(&[2, 4]).expect("written");
        assert_eq!(state.load().expect("read").segments, [2, 4]);
        // Simulate an older version, which writes a checkpoint without a list and may then free any segment.
        let tx = state.db.with(begin).expect("a transaction");
        tx.open_table(META).and_then(|mut t| Ok(t.insert("covers", 6).map(|_| ())?)).expect("written");
        tx.commit().expect("committed");
        assert_eq!(state.load().expect("read").segments, Vec::<u64>::new());
    }
}
