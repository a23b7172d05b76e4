//! The recent alarms of one node for one tenant, or for itself.

use super::alarm::{Alarm, PastAlarm};
use mast_core::time::Wall;

const MAX_ENTRIES: usize = 50;
const MAX_MESSAGE_BYTES: usize = 500;
/// How long an ended alarm is kept, in milliseconds.
pub const KEEP_MS: u64 = 30 * 86_400_000;
/// An alarm that returns within this time continues its entry, so that flapping cannot push the others out.
const REOPEN_MS: u64 = 120_000;

#[derive(Clone, Debug)]
struct Entry {
    past: PastAlarm,
    /// Identifies the entry within its history, until the process ends.
    number: u64,
    /// The `cleared` events of this entry that are not published yet.
    unpublished: usize,
}

/// An entry that was opened or closed.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub past: PastAlarm,
    pub number: u64,
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// Oldest first.
    entries: Vec<Entry>,
    last_number: u64,
}

impl Entry {
    const fn is_open(&self) -> bool {
        self.past.until.is_none()
    }

    fn change(&self) -> Change {
        Change { past: self.past.clone(), number: self.number }
    }
}

impl History {
    /// Entries are numbered above `last_number`.
    pub fn new(stored: Vec<PastAlarm>, last_number: u64) -> History {
        let mut history = History { entries: Vec::new(), last_number };
        for past in stored {
            history.push(past);
        }
        history
    }

    fn push(&mut self, past: PastAlarm) -> Change {
        self.last_number += 1;
        self.entries.push(Entry { past: past.clone(), number: self.last_number, unpublished: 0 });
        Change { past, number: self.last_number }
    }

    pub const fn last_number(&self) -> u64 {
        self.last_number
    }

    pub fn all(&self) -> impl Iterator<Item = &PastAlarm> {
        self.entries.iter().map(|entry| &entry.past)
    }

    pub fn open(&self) -> impl Iterator<Item = Change> {
        self.entries.iter().filter(|entry| entry.is_open()).map(Entry::change)
    }

    /// An entry is stored as open until its `cleared` event is published, so that a restart can repeat that event.
    pub fn to_store(&self) -> Vec<PastAlarm> {
        let stored = |entry: &Entry| match entry.unpublished {
            0 => entry.past.clone(),
            _ => PastAlarm { until: None, ..entry.past.clone() },
        };
        self.entries.iter().map(stored).collect()
    }

    /// Notes that a `cleared` event of an entry was queued.
    pub fn hold(&mut self, number: u64) {
        if let Some(entry) = self.entries.iter_mut().find(|entry| entry.number == number) {
            entry.unpublished += 1;
        }
    }

    /// Notes that such an event has left its queue. Returns true if the stored form may have changed.
    pub fn release(&mut self, number: u64) -> bool {
        let Some(entry) = self.entries.iter_mut().find(|entry| entry.number == number) else { return false };
        entry.unpublished = entry.unpublished.saturating_sub(1);
        entry.unpublished == 0
    }

    /// Returns true if there were any errors.
    pub fn erase_errors(&mut self) -> bool {
        let mut has_erased = false;
        for entry in &mut self.entries {
            has_erased |= entry.past.erase_error();
        }
        has_erased
    }

    /// Removes the entries that ended long ago. Returns true if there were any.
    pub fn expire(&mut self, now: Wall) -> bool {
        let before = self.entries.len();
        self.entries.retain(|entry| {
            entry.unpublished > 0
                || entry.past.until.is_none_or(|until| until.saturating_add(KEEP_MS) > now.0)
        });
        self.entries.len() < before
    }

    /// Opens an entry for each new alarm, and closes those of the alarms that have ended.
    pub fn follow(&mut self, mut active: Vec<Alarm>, now: Wall) -> Vec<Change> {
        for alarm in &mut active {
            alarm.message.truncate(alarm.message.floor_char_boundary(MAX_MESSAGE_BYTES));
        }
        let mut changes = Vec::new();
        // The open entries come first. After a step of the clock, an ended one could otherwise take their alarm.
        let (open, ended): (Vec<_>, Vec<_>) =
            self.entries.iter_mut().rev().partition(|entry| entry.is_open());
        for entry in open {
            if active.extract_if(.., |alarm| alarm.is(&entry.past.alarm)).count() == 0 {
                entry.past.until = Some(now.0.max(entry.past.since));
                changes.push(entry.change());
            }
        }
        for entry in ended {
            if entry.past.until.is_some_and(|until| until.abs_diff(now.0) < REOPEN_MS)
                && let Some(alarm) = active.extract_if(.., |alarm| alarm.is(&entry.past.alarm)).last()
            {
                // It may have returned for another reason.
                entry.past.alarm.message = alarm.message;
                entry.past.until = None;
                changes.push(entry.change());
            }
        }
        for alarm in active {
            if self.entries.len() >= MAX_ENTRIES {
                let is_spare = |entry: &Entry| {
                    !entry.is_open()
                        && entry.unpublished == 0
                        && changes.iter().all(|change| change.number != entry.number)
                };
                let Some(oldest) = self.entries.iter().position(is_spare) else { break };
                self.entries.remove(oldest);
            }
            changes.push(self.push(PastAlarm { alarm, since: now.0, until: None }));
        }
        changes
    }
}
