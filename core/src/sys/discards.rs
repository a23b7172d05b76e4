//! Statistics of the messages that were waiting when their subscription or session ended. The API and the metrics show
//! them as drops. They are separate from [`Drop`](super::Drop), whose reasons explain the losses of a remaining subscriber.

use super::drops::{Party, Role};
use crate::recent_events::beginning;
use crate::time::Wall;
use alloc::boxed::Box;
use alloc::collections::VecDeque;

/// Maximum number of entries per tenant and cause on one shard.
const MAX_ENTRIES: usize = 32;

/// Why a backlog was discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The client unsubscribed, or the last member left a shared subscription.
    Unsubscribed,
    /// A CONNECT replaced the session.
    CleanStart,
    /// The Session Expiry Interval, which may be 0, passed.
    SessionExpired,
    /// An operator deleted the session or its connector.
    SessionDeleted,
}

crate::field::variants! { Cause { 0 Unsubscribed, 1 CleanStart, 2 SessionExpired, 3 SessionDeleted } }

impl Cause {
    /// All causes, in discriminant order.
    pub const ALL: [Cause; 4] =
        [Cause::Unsubscribed, Cause::CleanStart, Cause::SessionExpired, Cause::SessionDeleted];

    /// The drop reason in metrics and the admin API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Cause::Unsubscribed => "unsubscribed",
            Cause::CleanStart => "clean_start",
            Cause::SessionExpired => "session_expired",
            Cause::SessionDeleted => "session_deleted",
        }
    }
}

/// Numbers of discarded messages by cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiscardTotals([u64; Cause::ALL.len()]);

crate::field::newtypes!(DiscardTotals);

impl DiscardTotals {
    /// The totals that are above zero.
    pub fn iter(&self) -> impl Iterator<Item = (Cause, u64)> {
        Cause::ALL.into_iter().zip(self.0).filter(|(_, count)| *count > 0)
    }

    /// Adds another shard's totals.
    pub fn add(&mut self, other: &DiscardTotals) {
        for (mine, theirs) in self.0.iter_mut().zip(other.0) {
            *mine += theirs;
        }
    }
}

/// The discarded messages that have the same cause and receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discarded {
    /// Whether the receiver was a client or a group.
    pub role: Role,
    /// The client ID or ShareName. Truncated if it is long.
    pub client: Box<str>,
    /// Number of messages.
    pub count: u64,
    /// When the entry was created.
    pub first: Wall,
    /// When the latest messages were counted.
    pub last: Wall,
}

crate::field::fields! { Discarded { role, client, count, first, last } }

/// One tenant's discarded messages on one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TenantDiscards {
    totals: DiscardTotals,
    /// By cause, with the latest first.
    recent: [VecDeque<Discarded>; Cause::ALL.len()],
}

crate::field::fields! { TenantDiscards { totals, recent } }

impl TenantDiscards {
    /// The totals, which include evicted entries.
    #[must_use]
    pub const fn totals(&self) -> &DiscardTotals {
        &self.totals
    }

    /// The most recent entries for a cause.
    pub fn of(&self, cause: Cause) -> impl Iterator<Item = &Discarded> {
        self.recent[cause as usize].iter()
    }

    pub(super) fn sum(&self) -> u64 {
        self.totals.0.iter().sum()
    }

    pub(super) fn note(&mut self, now: Wall, cause: Cause, party: &Party<'_>, count: u64) {
        self.totals.0[cause as usize] += count;
        let recent = &mut self.recent[cause as usize];
        let client = beginning(party.name);
        let index = recent.iter().position(|entry| entry.role == party.role && *entry.client == *client);
        let entry = match index.and_then(|index| recent.remove(index)) {
            Some(entry) => Discarded { count: entry.count + count, last: now, ..entry },
            None => Discarded { role: party.role, client: client.into(), count, first: now, last: now },
        };
        recent.truncate(MAX_ENTRIES - 1);
        recent.push_front(entry);
    }
}
