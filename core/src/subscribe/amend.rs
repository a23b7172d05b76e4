//! Filters whose records may not be as the session has them, since a SUBSCRIBE or UNSUBSCRIBE failed in the store after it
//! may have been applied. They are written behind it as they are now, until the store has them.

use crate::ids::SessionId;
use crate::shard::Shard;
use crate::shard::ops::Op;
use crate::shard::timers::Timer;
use crate::store::port::CommitResult;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// Pause before it is tried again, ms.
const RETRY_MS: u64 = 1000;

/// Such filters of a session.
#[derive(Debug, Default)]
pub(crate) struct Owed {
    /// With whether one came into doubt again while it was being written.
    pub filters: BTreeMap<Box<str>, bool>,
    writing: bool,
}

crate::field::fields! { Owed { filters, writing } }

impl Shard {
    /// The records of some filters are in doubt.
    pub(crate) fn owe(&mut self, id: SessionId, filters: Vec<Box<str>>) {
        let Some(session) = self.plane.session(id).filter(|_| !filters.is_empty()) else { return };
        let owed = session.stored.owed.get_or_insert_default();
        let writing = owed.writing;
        for filter in filters {
            owed.filters.entry(filter).and_modify(|again| *again = writing).or_insert(false);
        }
        self.amend(id);
    }

    /// Writes them as they are now: with their options, or not at all.
    pub(crate) fn amend(&mut self, id: SessionId) {
        let owed = self.plane.session(id).and_then(|s| s.stored.owed.as_ref()).filter(|o| !o.writing);
        let names: Vec<Box<str>> = owed.into_iter().flat_map(|o| o.filters.keys().cloned()).collect();
        let (mut writes, mut written, mut forget) = (Vec::new(), Vec::new(), Vec::new());
        for filter in names {
            let Some(state) = self.plane.session(id) else { return };
            let write = match state.subscriptions.get_mut(&filter) {
                // An UNSUBSCRIBE is under way: with the next try.
                Some(subscription) if subscription.leaving => continue,
                Some(subscription) if !subscription.confirmed => {
                    // So is a SUBSCRIBE, which writes it, and if it fails sees to it that nothing stays.
                    subscription.doubtful = true;
                    None
                }
                Some(_) => {
                    let replay = state.replay_of(&filter);
                    self.filter_put(id, &filter, replay)
                }
                None => self.filter_delete(id, &filter),
            };
            match write {
                Some(write) => {
                    writes.push(write);
                    written.push(filter);
                }
                None => forget.push(filter),
            }
        }
        let Some(owed) = self.plane.session(id).and_then(|s| s.stored.owed.as_mut()) else { return };
        owed.filters.retain(|filter, _| !forget.contains(filter));
        if writes.is_empty() {
            self.amend_later(id);
            return;
        }
        owed.writing = true;
        if self.cluster.is_some() {
            self.guard(id, &mut writes);
        }
        let class = self.class();
        self.commit(Op::Amend { session: id, filters: written }, writes, class);
    }

    pub(crate) fn amended(&mut self, id: SessionId, written: &[Box<str>], result: &CommitResult) {
        let Some(owed) = self.plane.session(id).and_then(|s| s.stored.owed.as_mut()) else { return };
        owed.writing = false;
        // Refused for a condition as well: the session's record moved on, by a reconnect.
        let done = matches!(result, CommitResult::Done { .. });
        owed.filters.retain(|filter, again| core::mem::take(again) || !done || !written.contains(filter));
        self.amend_later(id);
    }

    fn amend_later(&mut self, id: SessionId) {
        let at = self.plane.now.mono.after_millis(RETRY_MS);
        let Some(session) = self.plane.session(id) else { return };
        match &session.stored.owed {
            Some(owed) if owed.filters.is_empty() => session.stored.owed = None,
            Some(owed) if !owed.writing => self.at(at, Timer::Amend(id)),
            Some(_) | None => {}
        }
    }
}
