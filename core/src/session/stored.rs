//! Tracks a session's writes to the store: which are in flight, which are due and which have an unknown
//! outcome.
//!
//! There are three kinds. The session *record* has a *revision*, which the store changes with each write. The
//! session's other writes are conditional on it, so they fail once another owner has rewritten the record.
//! The *cursor* (log position and in-flight messages) is written by the periodic *flush*, or at once if a QoS
//! 2 packet has to wait for it; these writes are numbered by a *version*. Each subscription has a *filter*
//! record, which becomes *uncertain* if a write of it times out.

use crate::invariant::DebugExpect;
use crate::session::drop_barrier::DropBarrier;
use crate::sparse::Empty;
use crate::store::port::{CommitResult, Refusal};
use crate::store::position::Seq;
use crate::time::Mono;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The state of a session's stored record and cursor. At most one cursor write is in flight.
#[derive(Debug, Default)]
pub(crate) struct Stored {
    /// Revision of the session record, on which other writes are conditional. `None` if nothing is stored.
    revision: Option<Seq>,
    /// In a cluster, the position of the session's last CONNECT in the store's order.
    since: Seq,
    /// The revision of a deletion of the record that the session has yet to act on, or 0.
    deleted_at: Seq,
    /// The record names a cursor page, or has done so since the session was loaded.
    names_page: bool,
    /// A write of the record timed out, so the actual revision may be newer than `revision`.
    unsure: bool,
    /// Number of cursor writes issued. A packet that needs durable state waits for the next one.
    version: u64,
    /// The latest `version` that is known to be stored.
    reached: u64,
    barrier: DropBarrier,
    /// A packet is waiting for the next cursor write.
    wanted: bool,
    /// A cursor write is in flight.
    writing: bool,
    /// The cursor has moved since the last write, so the next flush writes it.
    moved: bool,
    /// The session went offline, and the store has not yet confirmed the cursor written at that time.
    leaving: bool,
    /// The cursor of the offline session has changed since it was last written.
    changed_offline: bool,
    /// When a failed write is retried. That is rare, and the box keeps every session smaller.
    retry_at: Option<Box<Mono>>,
    /// Filters whose stored state is unknown and has to be rewritten.
    uncertain: Option<Box<UncertainFilters>>,
    removed: Option<Box<RemovedFilters>>,
}

impl Empty for Stored {
    const EMPTY: &'static Stored = &Stored {
        revision: None,
        since: Seq(0),
        deleted_at: Seq(0),
        names_page: false,
        unsure: false,
        version: 0,
        reached: 0,
        barrier: DropBarrier::NONE,
        wanted: false,
        writing: false,
        moved: false,
        leaving: false,
        changed_offline: false,
        retry_at: None,
        uncertain: None,
        removed: None,
    };
}

/// The most removed filters whose records stay.
const MAX_REMOVED: usize = 256;

/// Filters whose records stay after an UNSUBSCRIBE, until their messages in flight are acknowledged.
#[derive(Debug, Default)]
struct RemovedFilters {
    filters: Vec<Box<str>>,
}

/// Filters whose records may differ from the session's subscriptions, because a write of them timed out.
#[derive(Debug, Default)]
struct UncertainFilters {
    /// Each filter, with whether it became uncertain again while it was being rewritten.
    filters: BTreeMap<Box<str>, bool>,
    /// A commit that rewrites them is in flight.
    writing: bool,
}

crate::field::fields! {
    Stored { revision, since, deleted_at, names_page, unsure, version, reached, barrier, wanted, writing, moved, leaving, changed_offline, retry_at, uncertain, removed }
    RemovedFilters { filters }
    UncertainFilters { filters, writing }
}

/// The session record.
impl Stored {
    pub const fn revision(&self) -> Option<Seq> {
        self.revision
    }

    pub const fn since(&self) -> Seq {
        self.since
    }

    pub fn names_page(&self) -> bool {
        self.names_page
    }

    pub fn name_page(&mut self) {
        self.names_page = true;
    }

    pub const fn is_unsure(&self) -> bool {
        self.unsure
    }

    /// Records the position of a CONNECT in the store's order.
    pub(super) fn connected_at(&mut self, at: Seq) {
        self.since = self.since.max(at);
    }

    /// Sets the revision that the record is known to have; `None` if there is no record that this node may write.
    pub const fn confirm_revision(&mut self, revision: Option<Seq>) {
        self.revision = revision;
        self.unsure = false;
    }

    /// Notes that the record was deleted at this revision.
    pub const fn note_deletion(&mut self, revision: Seq) {
        self.deleted_at = revision;
    }

    /// Forgets the noted deletion. Returns true if it is newer than the known record.
    pub fn take_deletion(&mut self) -> bool {
        let deleted_at = core::mem::take(&mut self.deleted_at);
        self.revision.is_some_and(|revision| revision < deleted_at)
    }

    /// Sets the revision without ruling out a later write that timed out.
    pub const fn assume_revision(&mut self, revision: Option<Seq>) {
        self.revision = revision;
    }

    /// Updates the known revision after a write of the record. A write that timed out may have changed the revision. The
    /// next write then conflicts, and the conflict reports the current revision, which is safe to adopt because a single
    /// node has no other writer. Returns true if a revision was adopted.
    pub fn adopt_revision(&mut self, result: &CommitResult) -> bool {
        match result {
            CommitResult::Refused(Refusal::Conflict { current, .. }) if self.unsure => {
                self.confirm_revision(*current);
                true
            }
            CommitResult::Unknown => {
                self.unsure = true;
                false
            }
            CommitResult::Done { .. } | CommitResult::Refused(_) => false,
        }
    }

    /// Records that a write of the record timed out.
    pub const fn mark_unsure(&mut self) {
        self.unsure = true;
    }
}

/// The cursor.
impl Stored {
    pub const fn version(&self) -> u64 {
        self.version
    }

    pub const fn reached(&self) -> u64 {
        self.reached
    }

    pub const fn is_cursor_wanted(&self) -> bool {
        self.wanted
    }

    pub const fn has_moved(&self) -> bool {
        self.moved
    }

    pub const fn is_leaving(&self) -> bool {
        self.leaving
    }

    /// Records that the stored cursor is out of date. Returns true if the session has to be added to the next flush.
    pub const fn mark_moved(&mut self) -> bool {
        !core::mem::replace(&mut self.moved, true)
    }

    /// Records that no flush needs to write the cursor.
    pub const fn clear_moved(&mut self) {
        self.moved = false;
    }

    /// Records that a packet waits for the next cursor write. Returns true if none did before.
    pub const fn want_cursor(&mut self) -> bool {
        !core::mem::replace(&mut self.wanted, true)
    }

    /// Whether a packet may be waiting for a cursor write.
    pub const fn awaits_cursor(&self) -> bool {
        self.wanted || self.writing
    }

    pub(super) fn barrier(&self) -> DropBarrier {
        self.barrier
    }

    pub(super) fn barrier_mut(&mut self) -> &mut DropBarrier {
        &mut self.barrier
    }

    /// Whether QoS 1 deliveries wait until a drop is stored. They do not after a failed write, because a full store needs
    /// its consumers.
    #[inline]
    pub fn has_unstored_drop(&self) -> bool {
        self.barrier.is_closed(self.writing) && self.retry_at.is_none() && self.revision.is_some()
    }

    /// Records that a delivery waits until a drop is stored. Returns true if a cursor write has to be requested.
    pub fn want_drop_stored(&mut self) -> bool {
        self.barrier.needs_write() && self.want_cursor()
    }

    /// Whether no cursor write is in flight or waiting for its retry.
    pub const fn may_write_cursor(&self) -> bool {
        !self.writing && self.retry_at.is_none()
    }

    /// Starts a cursor write and returns its version. Without a record, nothing is written and the version counts at once.
    pub fn begin_cursor_write(&mut self) -> u64 {
        debug_assert!(self.may_write_cursor());
        (self.wanted, self.writing) = (false, self.revision.is_some());
        self.version += 1;
        self.barrier.begin_write();
        self.version
    }

    /// Ends the cursor write `version`. `stored` is true if it succeeded.
    pub fn end_cursor_write(&mut self, version: u64, stored: bool) {
        debug_assert!(self.writing && version == self.version, "at most one cursor write is in flight");
        self.writing = false;
        if stored {
            self.reached = self.reached.max(version);
        }
    }

    /// Blocks cursor writes after a failure until [`Stored::take_retry`].
    pub fn retry_cursor_at(&mut self, at: Mono) {
        self.wanted = true;
        self.retry_at = Some(Box::new(at));
    }

    /// Returns true if a failed cursor write has to be repeated now.
    pub fn take_retry(&mut self) -> bool {
        self.retry_at.take().is_some() && self.wanted
    }

    /// Records that the cursor of a session that went offline is being written.
    pub const fn begin_leaving(&mut self) {
        self.leaving = true;
        self.moved = true;
    }

    /// Records the result of that write. After a failure, the next flush repeats it.
    pub fn end_leaving(&mut self, result: &CommitResult) {
        match result {
            CommitResult::Done { .. } => self.leaving = false,
            CommitResult::Refused(Refusal::Conflict { .. }) => self.leaving &= self.unsure,
            CommitResult::Refused(_) | CommitResult::Unknown => {}
        }
    }

    /// Whether an offline session's cursor has yet to be written, or its write has not succeeded.
    pub const fn has_unstored_offline_cursor(&self) -> bool {
        self.leaving || self.changed_offline
    }

    /// Records that the cursor changed while the session was offline.
    pub const fn mark_changed_offline(&mut self) {
        self.changed_offline = true;
    }

    /// Returns true, once, after such a change.
    pub fn take_changed_offline(&mut self) -> bool {
        core::mem::take(&mut self.changed_offline)
    }
}

/// Filters whose stored state is unknown.
impl Stored {
    pub fn uncertain_filters(&self) -> impl Iterator<Item = &Box<str>> {
        self.uncertain.iter().flat_map(|uncertain| uncertain.filters.keys())
    }

    /// Adds filters to the uncertain ones. One that is already uncertain and being rewritten will be
    /// rewritten once more.
    pub fn mark_uncertain(&mut self, filters: Vec<Box<str>>) {
        let uncertain = self.uncertain.get_or_insert_default();
        let writing = uncertain.writing;
        for filter in filters {
            uncertain.filters.entry(filter).and_modify(|again| *again = writing).or_insert(false);
        }
    }

    pub fn is_rewriting(&self) -> bool {
        self.uncertain.as_ref().is_some_and(|uncertain| uncertain.writing)
    }

    /// Removes filters that need no rewrite.
    pub fn forget_uncertain(&mut self, filters: &[Box<str>]) {
        if let Some(uncertain) = &mut self.uncertain {
            uncertain.filters.retain(|filter, _| !filters.contains(filter));
        }
    }

    pub fn begin_rewrite(&mut self) {
        let Some(uncertain) = self.uncertain.as_mut().debug_expect("only uncertain filters are rewritten")
        else {
            return;
        };
        debug_assert!(!uncertain.writing);
        uncertain.writing = true;
    }

    /// Ends a rewrite. The `stored` filters are certain now, unless they became uncertain again meanwhile.
    pub fn end_rewrite(&mut self, stored: &[Box<str>]) {
        let Some(uncertain) =
            self.uncertain.as_mut().debug_expect("filters stay uncertain during their rewrite")
        else {
            return;
        };
        uncertain.writing = false;
        uncertain.filters.retain(|filter, again| core::mem::take(again) || !stored.contains(filter));
    }

    /// Whether uncertain filters remain and no rewrite is in flight. Frees their table if none remains.
    pub fn needs_rewrite(&mut self) -> bool {
        self.uncertain.take_if(|uncertain| uncertain.filters.is_empty() && !uncertain.writing);
        self.uncertain.is_some() && !self.is_rewriting()
    }
}

/// Removed filters.
impl Stored {
    pub fn removed_filters(&self) -> &[Box<str>] {
        self.removed.as_ref().map_or(&[], |removed| &removed.filters)
    }

    pub fn has_removed(&self, filter: &str) -> bool {
        self.removed_filters().iter().any(|removed| **removed == *filter)
    }

    pub fn has_room_for_removed(&self) -> bool {
        self.removed_filters().len() < MAX_REMOVED
    }

    pub fn keep_removed(&mut self, filter: Box<str>) {
        if !self.has_removed(&filter) {
            self.removed.get_or_insert_default().filters.push(filter);
        }
    }

    pub fn take_removed(&mut self) -> Vec<Box<str>> {
        self.removed.take().map(|removed| removed.filters).unwrap_or_default()
    }
}
