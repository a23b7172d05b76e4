//! Finds a connector's part of its tenant's drop statistics. Those are kept by client ID, so they also cover deleted
//! connectors of the same name.

use super::drops::DropEntry;
use mast_core::connector::CONNECTOR_PREFIX;
use mast_core::sys::discards::Cause;
use mast_core::sys::drops::Role;
use serde::{Deserialize, Serialize};

/// The drops that were listed under a connector's name when it was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierDrops {
    /// Milliseconds since the epoch.
    until: u64,
    count: u64,
}

impl EarlierDrops {
    /// `None` if there are none.
    pub fn of(entries: &[DropEntry], connector: &str, now: u64) -> Option<EarlierDrops> {
        let own = entries.iter().filter(|entry| belongs_to(entry, connector));
        let latest = own.clone().map(|entry| entry.last).max()?;
        Some(EarlierDrops { until: latest.max(now), count: own.map(|entry| entry.count).sum() })
    }
}

/// Whether the messages were dropped from one of the connector's sessions. A deleted session was that of an earlier one.
fn belongs_to(entry: &DropEntry, connector: &str) -> bool {
    let owner = entry.client.strip_prefix(CONNECTOR_PREFIX).and_then(|rest| rest.split('/').next());
    owner == Some(connector)
        && entry.role == Role::Receiver.as_str()
        && entry.reason != Cause::SessionDeleted.as_str()
}

/// The messages that were dropped from a connector's sessions since it was created.
pub fn count_drops(entries: &[DropEntry], connector: &str, earlier: Option<EarlierDrops>) -> u64 {
    let own = entries.iter().filter(|entry| belongs_to(entry, connector));
    let Some(earlier) = earlier else { return own.map(|entry| entry.count).sum() };
    // Old entries can be evicted, so the earlier count applies only to those that have grown since.
    let mut unmatched = earlier.count;
    let mut grown = 0_u64;
    let mut new = 0_u64;
    for entry in own {
        if entry.last <= earlier.until {
            unmatched = unmatched.saturating_sub(entry.count);
        } else if entry.first <= earlier.until {
            grown += entry.count;
        } else {
            new += entry.count;
        }
    }
    new + grown.saturating_sub(unmatched)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(client: &str, count: u64, first: u64, last: u64) -> DropEntry {
        DropEntry {
            reason: "expired".to_owned(),
            role: "receiver".to_owned(),
            client: format!("{CONNECTOR_PREFIX}{client}"),
            topic: String::new(),
            qos: None,
            count,
            bytes: 0,
            first,
            last,
        }
    }

    #[test]
    fn only_the_drops_after_a_connectors_creation_count() {
        let before = [entry("c", 5, 1, 2), entry("c/dead", 7, 1, 3), entry("cd", 100, 1, 3)];
        assert_eq!(count_drops(&before, "c", None), 12);
        assert_eq!(EarlierDrops::of(&before, "other", 10), None);
        let earlier = EarlierDrops::of(&before, "c", 10);
        assert_eq!(count_drops(&before, "c", earlier), 0);
        let after = [entry("c", 8, 1, 11), entry("c/dead", 7, 1, 3), entry("c/waiting", 1, 12, 12)];
        assert_eq!(count_drops(&after, "c", earlier), 4);
        assert_eq!(count_drops(&after[2..], "c", earlier), 1, "evicted entries hide no new ones");
    }
}
