//! Appends to the journal: manages the active segment, rolls over to the next one and recovers from disk errors.
//!
//! After a failed write or sync, nothing more is written to that file. The journal continues in a new segment whose
//! header records where the old one ends, so the failed data can never reappear. Data that was written but not synced
//! before the failure is read back, verified and copied into the new segment.
//!
//! A new segment is made from a spare, which has a temporary name. The maintenance thread normally keeps one ready. The
//! spare gets a header, is synced, and is then renamed to the segment's name. Groups are *staged* in a buffer until the
//! next write.

mod direct;

use super::files::{BLOCK, File, Files, is_full};
use super::index::{Index, Segment};
use super::record::{GroupWriter, read_group};
use super::segment::{HEADER, Marks, SegmentHeader, name, read_segment_header, read_whole, write_next};
use super::shared::{Shared, Spare};
use super::stats::{Stopwatch, add};
use mast_core::time::Wall;
use std::io;
use std::sync::Arc;

/// The smallest segment with which a store starts on a disk that is nearly full.
const MIN_FIRST_SEGMENT_BYTES: u64 = 16 << 10;

/// The segment that is written to.
pub struct Active {
    /// Its number.
    pub id: u64,
    /// The random number that identifies this segment's commit groups.
    pub salt: u64,
    /// The open file.
    pub file: Arc<dyn File>,
    /// Size of the file.
    pub bytes: u64,
    /// The offset up to which data has been written and acknowledged.
    pub end: u64,
    /// The offset up to which data has been synced.
    pub synced_end: u64,
}

/// The journal's writer.
pub struct Journal {
    files: Arc<dyn Files>,
    shared: Arc<Shared>,
    /// The segment that is written to.
    pub active: Active,
    /// The sequence of the next record.
    pub next: u64,
    /// Last sequence that is synced.
    pub synced: u64,
    /// Staged groups, not yet written.
    pub buf: Vec<u8>,
    /// The active file failed. Nothing may be written until [`Journal::recover`] succeeds.
    pub failed: bool,
    salt_state: u64,
    spare_counter: u64,
    direct: Option<direct::Direct>,
}

/// Generates the next salt with SplitMix64. The state is seeded from the operating system's entropy.
fn next_salt(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    (z ^ (z >> 31)) | 1
}

/// Creates a preallocated file for a future segment.
///
/// # Errors
/// The disk is full, or any other file system error.
pub fn make_spare(files: &dyn Files, name: &str, bytes: u64) -> io::Result<Spare> {
    let file = files.create(name)?;
    if let Err(error) = file.preallocate(bytes).and_then(|()| file.sync_data()) {
        // Release the space. If that fails too, the next startup removes the file.
        if files.remove(name).is_err() {
            return Err(error);
        }
        return Err(error);
    }
    Ok(Spare { name: name.to_owned(), file, bytes })
}

/// Creates the file of a start's first segment. If the disk has no room for a whole one, it takes half of the free space, so that
/// the broker can run and delete data.
fn make_first_spare(files: &dyn Files, bytes: u64) -> io::Result<Spare> {
    const NAME: &str = "spare-open";
    make_spare(files, NAME, bytes).or_else(|error| {
        let half = files.free_bytes().unwrap_or(0).min(bytes) / 2;
        if !is_full(&error) || half < MIN_FIRST_SEGMENT_BYTES {
            return Err(error);
        }
        make_spare(files, NAME, half - half % BLOCK as u64)
    })
}

/// How a new segment connects to the previous one.
pub struct Link {
    /// Number of the new segment.
    pub id: u64,
    /// The new segment's first sequence.
    pub base: u64,
    /// The previous segment's number, or 0 if there is none.
    pub prev_id: u64,
    /// The offset at which the previous segment ends.
    pub prev_end: u64,
    /// Whether sequences may be missing between the two segments.
    pub gap: bool,
}

/// Turns a spare file into segment `link.id`, writes `first` after its header and syncs everything.
///
/// # Errors
/// Any file system error. The spare file is then unusable.
pub fn begin_segment(
    files: &dyn Files,
    spare: Spare,
    link: &Link,
    salt: u64,
    wall: Wall,
    first: &[u8],
) -> io::Result<Active> {
    let header = SegmentHeader {
        id: link.id,
        salt,
        base: link.base,
        prev_id: link.prev_id,
        prev_end: link.prev_end,
        wall,
        gap: link.gap,
    };
    let mut raw = header.encode();
    Marks { size: spare.bytes, access_change: 0 }.add_to(&mut raw);
    raw.extend_from_slice(first);
    let written = spare.file.write_at(&raw, 0).and_then(|()| spare.file.sync_data());
    let begun = written.and_then(|()| files.rename(&spare.name, &name(link.id)));
    if let Err(error) = begun {
        // Release the space. If that fails too, the next startup removes the file.
        files.remove(&spare.name).unwrap_or_default();
        return Err(error);
    }
    files.sync_dir()?;
    let end = raw.len() as u64;
    Ok(Active { id: link.id, salt, file: spare.file, bytes: spare.bytes, end, synced_end: end })
}

/// Records a segment's successor in its header. A failure is only logged: it means that losing the successor would go
/// unnoticed until a checkpoint lists it.
fn record_successor(files: &dyn Files, id: u64, next: u64) {
    let noted = files.open(&name(id)).and_then(|file| write_next(&*file, next));
    if let Err(error) = noted {
        mast_base::warn!(file = files.describe(&name(id)), %error, "journal: failed to record the next segment file");
    }
}

impl Journal {
    /// Starts the segment described by `link` and adds it to the index.
    ///
    /// # Errors
    /// Any file system error.
    pub fn start(shared: Arc<Shared>, link: &Link) -> io::Result<Journal> {
        let files = shared.files.clone();
        let mut salt_state = shared.options.entropy ^ link.id;
        let salt = next_salt(&mut salt_state);
        let spare = make_first_spare(&*files, shared.options.segment_bytes)?;
        let active = begin_segment(&*files, spare, link, salt, (shared.options.clock)(), &[])?;
        if link.prev_id > 0 {
            record_successor(&*files, link.prev_id, link.id);
        }
        let journal = Journal {
            files,
            active,
            next: link.base,
            synced: link.base.saturating_sub(1),
            buf: Vec::new(),
            failed: false,
            salt_state,
            spare_counter: 0,
            direct: None,
            shared,
        };
        journal.add_active_to_index(&mut journal.shared.index(), link.base, 0);
        Ok(journal)
    }

    /// Adds the active segment, whose first sequence is `base`, to the index. `shift` is added to the offsets of
    /// messages that recovery copied into it.
    fn add_active_to_index(&self, index: &mut Index, base: u64, shift: i64) {
        let wall = (self.shared.options.clock)();
        let segment = Segment {
            file: self.active.file.clone(),
            salt: self.active.salt,
            base,
            next: 0,
            end: 0,
            wall,
            sealed: false,
            indexed: false,
            live_bytes: 0,
            live_count: 0,
        };
        index.segments.insert(self.active.id, segment);
        index.blocks.begin(self.active.id, base, shift);
    }

    /// Whether `bytes` more fit in the active segment after the staged groups.
    #[must_use]
    pub fn has_room(&self, bytes: usize) -> bool {
        self.active.end + (self.buf.len() + bytes) as u64 <= self.active.bytes
    }

    /// Starts a group after the staged ones.
    pub fn group(&mut self) -> GroupWriter<'_> {
        GroupWriter::begin(&mut self.buf, self.active.salt, self.active.end)
    }

    /// Writes the staged groups, and syncs them if `sync` is set.
    ///
    /// # Errors
    /// The write or sync failed. Nothing more may be written until [`Journal::recover`] has started a new segment.
    pub fn write(&mut self, sync: bool) -> io::Result<()> {
        if !self.buf.is_empty() {
            if let Err(error) = self.write_staged() {
                self.failed = true;
                return Err(error);
            }
            add(&self.shared.counters.batches, 1);
            add(&self.shared.counters.journal_bytes, self.buf.len() as u64);
        }
        debug_assert!(self.active.synced_end <= self.active.end, "only written bytes are synced");
        let end = self.active.end + self.buf.len() as u64;
        if sync && end > self.active.synced_end {
            let watch = Stopwatch::start();
            if let Err(error) = self.active.file.sync_data() {
                self.failed = true;
                return Err(error);
            }
            self.shared.counters.synced(watch.micros());
            self.active.synced_end = end;
        }
        self.active.end = end;
        self.buf.clear();
        // One huge commit must not pin its buffer for ever.
        self.buf.shrink_to(4 * self.shared.options.batch_bytes);
        Ok(())
    }

    /// Advances `synced` to the last sequence, if everything written has been synced.
    pub fn mark_synced(&mut self) {
        if self.active.synced_end == self.active.end {
            self.synced = self.next - 1;
        }
    }

    /// Records in the segment's header that the synced commit at `seq` changed access control. If that commit is
    /// damaged later, startup then refuses to discard it silently. The mark needs no sync of its own.
    pub(super) fn mark_access_change(&self, seq: u64) {
        if let Err(error) = (Marks { size: self.active.bytes, access_change: seq }).write(&*self.active.file)
        {
            let file = self.files.describe(&name(self.active.id));
            mast_base::warn!(file, %error, "journal: failed to mark an admin change");
        }
    }

    /// Takes the prepared spare file if it has at least `bytes`, or else creates one now.
    fn take_spare(&mut self, bytes: u64) -> io::Result<Spare> {
        let ready = self.shared.spare().take_if(|s| s.bytes >= bytes);
        if !self.failed {
            // Have the maintenance thread prepare another spare now. After a failure it retries at its own interval.
            self.shared.maintenance_signal.ring();
        }
        if let Some(spare) = ready {
            return Ok(spare);
        }
        self.spare_counter += 1;
        make_spare(&*self.files, &format!("spare-roll-{}", self.spare_counter), bytes)
    }

    /// Seals the active segment and continues in a new one. Nothing may be staged.
    ///
    /// # Errors
    /// The disk is full, and the old segment stays active; or the active file must be abandoned, and `failed` is set.
    pub fn roll(&mut self) -> io::Result<()> {
        self.write(true)?;
        self.mark_synced();
        let spare = self.take_spare(self.shared.options.segment_bytes)?;
        let link = Link {
            id: self.active.id + 1,
            base: self.next,
            prev_id: self.active.id,
            prev_end: self.active.end,
            gap: false,
        };
        let salt = next_salt(&mut self.salt_state);
        let wall = (self.shared.options.clock)();
        let fresh = match begin_segment(&*self.files, spare, &link, salt, wall, &[]) {
            Ok(fresh) => fresh,
            Err(error) => {
                // A new segment that records where the old one ends may already be on disk, so the old one must not
                // grow.
                self.failed = true;
                return Err(error);
            }
        };
        record_successor(&*self.files, self.active.id, fresh.id);
        let shared = self.shared.clone();
        let mut index = shared.index();
        self.seal(&mut index, self.next, self.active.end);
        self.active = fresh;
        self.add_active_to_index(&mut index, self.next, 0);
        drop(index);
        shared.maintenance_signal.ring();
        Ok(())
    }

    /// Marks the active segment as complete in the index. It ends before sequence `next`, at offset `end`.
    fn seal(&self, index: &mut Index, next: u64, end: u64) {
        debug_assert_eq!(end, self.active.synced_end, "a sealed segment is synced to its end");
        index.blocks.seal();
        let wall = (self.shared.options.clock)();
        if let Some(old) = index.segments.get_mut(&self.active.id) {
            old.sealed = true;
            old.next = next;
            old.end = end;
            old.wall = wall;
        }
    }

    /// After a failure, abandons the active file and continues in a new segment. Acknowledged but unsynced groups are
    /// read back, verified and rewritten. The failed batch is discarded permanently, so the caller must first reset
    /// `next` to its value before that batch.
    ///
    /// # Errors
    /// The journal stays failed.
    pub fn recover(&mut self) -> io::Result<()> {
        self.buf.clear();
        let salt = next_salt(&mut self.salt_state);
        let copy = self.copy_unsynced(salt)?;
        let bytes = self.shared.options.segment_bytes.max(HEADER + copy.len() as u64 * 2);
        let spare = self.take_spare(bytes)?;
        let base = self.synced + 1;
        let link = Link {
            id: self.active.id + 1,
            base,
            prev_id: self.active.id,
            prev_end: self.active.synced_end,
            gap: false,
        };
        let wall = (self.shared.options.clock)();
        let fresh = begin_segment(&*self.files, spare, &link, salt, wall, &copy)?;
        let shared = self.shared.clone();
        let mut index = shared.index();
        let shift = HEADER as i64 - self.active.synced_end as i64;
        self.seal(&mut index, base, self.active.synced_end);
        let old = self.active.id;
        self.active = fresh;
        self.add_active_to_index(&mut index, base, shift);
        index.recount(old, self.active.id);
        self.synced = self.next - 1;
        self.failed = false;
        Ok(())
    }

    /// Returns the acknowledged but unsynced groups, re-encoded for a segment with `salt`.
    fn copy_unsynced(&self, salt: u64) -> io::Result<Vec<u8>> {
        let mut copy = Vec::new();
        if self.active.end == self.active.synced_end {
            return Ok(copy);
        }
        let damaged = || io::Error::other("data written before the failure cannot be read back");
        // A new handle: the old one is not used again.
        let file = self.files.open(&name(self.active.id))?;
        match read_segment_header(&*file)? {
            Ok(header) if header.salt == self.active.salt => {}
            Ok(_) | Err(_) => return Err(damaged()),
        }
        let raw = read_whole(&*file, Some(self.active.end))?;
        let mut at = self.active.synced_end;
        while at < self.active.end {
            let group = read_group(&raw, self.active.salt, at as usize).ok_or_else(damaged)?;
            group.reseal(salt, HEADER, self.synced, &mut copy);
            at = group.end();
        }
        Ok(copy)
    }
}
