//! Which logged messages the readers of a single node still need.

use crate::ids::{SessionUid, TenantId};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

/// Beyond this many filters of a tenant, those that differ only in numbered levels are merged.
const EXACT_FILTERS: usize = 1024;
/// A size limit can shorten a queue separately only if its filter is not merged, so those of applications are merged later.
const EXACT_APPLICATION_FILTERS: usize = 2048;
/// Beyond this many, further filters count as `#`.
const MAX_FILTERS: usize = 4096;

/// The report of one shard. A message up to `head` is needed only if it is listed here.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LogNeeds {
    /// The end of the log when the needs were collected.
    pub head: u64,
    /// The needs of each tenant that has readers.
    pub tenants: BTreeMap<TenantId, TenantNeeds>,
    /// The sequences of the messages in flight, whose subscriptions may have ended.
    pub inflight: Vec<u64>,
    /// The earliest end of a discarded backlog for which an erasure has to wait.
    pub(crate) discarded_end: Option<u64>,
}

impl LogNeeds {
    /// Notes that a discarded backlog, which ends at the sequence `end`, is listed only until it has been counted.
    pub fn add_discarded(&mut self, end: u64) {
        self.discarded_end = Some(self.discarded_end.map_or(end, |other| other.min(end)));
    }

    /// Whether such a backlog ends at or before `seq`.
    #[must_use]
    pub fn has_discarded_upto(&self, seq: u64) -> bool {
        self.discarded_end.is_some_and(|end| end <= seq)
    }
}

/// What one tenant's readers need from the log.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TenantNeeds {
    /// By filter. Here a wildcard also matches a topic that starts with `$`.
    pub sessions: BTreeMap<Box<str>, Need>,
    /// By filter, without merging.
    pub groups: BTreeMap<Box<str>, Need>,
    /// Each reader needs the messages that were stored for it alone after this sequence.
    pub readers: Vec<(SessionUid, u64)>,
}

/// The messages of a filter after a sequence.
#[derive(Debug, PartialEq, Eq)]
pub struct Need {
    /// The reader needs the messages after this sequence.
    pub after: u64,
    /// The client ID or group name of the reader that is furthest behind.
    pub holder: Box<str>,
    /// Like `after`, but before the readers' messages in flight.
    pub unfinished_after: u64,
    /// The filter also stands for other filters than itself.
    pub is_merged: bool,
}

crate::field::fields! {
    LogNeeds { head, tenants, inflight, discarded_end }
    TenantNeeds { sessions, groups, readers }
    Need { after, holder, unfinished_after, is_merged }
}

/// A session or group, and how far it has read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress<'a> {
    pub holder: &'a str,
    pub after: u64,
    pub unfinished_after: u64,
    /// An application or a connector, whose queue can be large.
    pub is_application: bool,
}

impl<'a> Progress<'a> {
    /// A reader that has finished all messages up to `after`.
    pub const fn new(holder: &'a str, after: u64) -> Progress<'a> {
        Progress { holder, after, unfinished_after: after, is_application: false }
    }
}

fn lower(needs: &mut BTreeMap<Box<str>, Need>, filter: &str, progress: Progress<'_>, is_merged: bool) {
    let Progress { holder, after, unfinished_after, .. } = progress;
    let Some(need) = needs.get_mut(filter) else {
        needs.insert(filter.into(), Need { after, holder: holder.into(), unfinished_after, is_merged });
        return;
    };
    if after < need.after {
        need.after = after;
        need.holder = holder.into();
    }
    need.unfinished_after = need.unfinished_after.min(unfinished_after);
    need.is_merged |= is_merged;
}

/// Replaces the levels that look like a device's ID with `+`.
fn generalize(filter: &str, client_id: &str) -> String {
    let mut general = String::with_capacity(filter.len() + 1);
    for level in filter.split('/') {
        let is_id = level != "#" && (level == client_id || level.bytes().any(|byte| byte.is_ascii_digit()));
        general.extend([if is_id { "+" } else { level }, "/"]);
    }
    general.pop();
    general
}

impl TenantNeeds {
    pub(crate) fn add_subscription(&mut self, filter: &str, progress: Progress<'_>) {
        let exact_filters = if progress.is_application { EXACT_APPLICATION_FILTERS } else { EXACT_FILTERS };
        if self.sessions.len() < exact_filters || self.sessions.contains_key(filter) {
            self.add_exact_subscription(filter, progress);
        } else if self.sessions.len() < MAX_FILTERS {
            let general = generalize(filter, progress.holder);
            lower(&mut self.sessions, &general, progress, general != filter);
        } else {
            self.add_all_topics(progress);
        }
    }

    /// Adds a filter without merging it, however many there are.
    pub(crate) fn add_exact_subscription(&mut self, filter: &str, progress: Progress<'_>) {
        lower(&mut self.sessions, filter, progress, false);
    }

    /// Adds `#` in place of a session's own filters.
    pub(crate) fn add_all_topics(&mut self, progress: Progress<'_>) {
        lower(&mut self.sessions, "#", progress, true);
    }

    pub(crate) fn add_group(&mut self, filter: &str, after: u64, (uid, name): (SessionUid, &str)) {
        self.readers.push((uid, after));
        lower(&mut self.groups, filter, Progress::new(name, after), false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic::matches;
    use alloc::format;

    #[test]
    fn the_filters_of_a_large_fleet_are_merged_without_covering_its_other_topics() {
        let mut needs = TenantNeeds::default();
        for number in 0..3 * MAX_FILTERS as u64 {
            needs.add_subscription(&format!("dev/{number}/cmd/#"), Progress::new("device", number));
        }
        assert_eq!(needs.sessions.len(), EXACT_FILTERS + 1);
        assert_eq!(needs.sessions["dev/+/cmd/#"].after, EXACT_FILTERS as u64);
        assert!(!needs.sessions.keys().any(|filter| matches(filter, "dev/7/state")));
        assert!(needs.sessions["dev/+/cmd/#"].is_merged);
        assert!(!needs.sessions["dev/7/cmd/#"].is_merged);

        needs.add_subscription("data/v2/#", Progress { is_application: true, ..Progress::new("backend", 0) });
        assert!(!needs.sessions["data/v2/#"].is_merged);
    }
}
