//! A subscription from its client's point of view: what was requested, what was granted, and when.

use crate::scenario::FilterSpec;
use mast_core::topic::naive::naive_matches;

/// A subscription as its client knows it.
#[derive(Clone, Debug)]
pub struct SubFacts {
    /// The filter and options as sent.
    pub spec: FilterSpec,
    /// Subscription identifier.
    pub id: u32,
    /// When its first SUBSCRIBE was sent, µs.
    pub asked: u64,
    /// When the SUBACK arrived after which it has matched the same messages, µs. Only messages sent later must be
    /// delivered. `None` before the first SUBACK, and after a request that may interrupt or change the deliveries.
    pub since: Option<u64>,
    /// Granted QoS.
    pub granted: u8,
    /// Which request `granted` belongs to, as its position among the session's SUBSCRIBE and UNSUBSCRIBE packets.
    /// SUBACKs may arrive in a different order than their requests.
    pub granted_to: u64,
    /// It was granted at some time, or may have been.
    pub ever: bool,
    /// An UNSUBSCRIBE was sent.
    pub leaving: bool,
    /// Its existence and options on the server are uncertain, usually because a SUBSCRIBE or UNSUBSCRIBE for it has not
    /// been acknowledged, and may never be.
    pub unsure: bool,
}

impl SubFacts {
    /// The filter without `$share/group/`.
    #[must_use]
    pub fn inner(&self) -> &str {
        inner(&self.spec.filter)
    }

    /// Whether the filter matches `topic`.
    #[must_use]
    pub fn matches(&self, topic: &str) -> bool {
        naive_matches(self.inner(), topic)
    }

    /// Whether this is a shared subscription or a replay.
    #[must_use]
    pub fn shared(&self) -> bool {
        is_shared(&self.spec.filter)
    }
}

/// Whether a filter is that of a shared subscription, or of a replay, which behaves like a group with one member.
pub(crate) fn is_shared(filter: &str) -> bool {
    filter.starts_with("$share/") || filter.starts_with("$since/")
}

/// The filter without `$share/group/` or `$since/start/`.
#[must_use]
pub fn inner(filter: &str) -> &str {
    filter
        .strip_prefix("$share/")
        .or_else(|| filter.strip_prefix("$since/"))
        .and_then(|rest| rest.split_once('/'))
        .map_or(filter, |(_, inner)| inner)
}
