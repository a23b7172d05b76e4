//! Coverage points ("marks"): rare situations that a set of runs must reach. Passing runs prove nothing about a situation
//! that none of them reached.

use mast_core::peer::{PeerMsg, Settled};
use mast_core::store::read::Read;
use std::collections::BTreeMap;

/// How often each coverage point was reached.
#[derive(Clone, Debug, Default)]
pub struct Marks(BTreeMap<&'static str, u64>);

/// Coverage points that the seeds in `tests/seeds.rs` must reach.
pub const SOMETIMES: &[&str] = &[
    "a page of the log was read",
    "a session's owner logged in under a new name",
    "in-flight messages were read from the log",
    "a crash with QoS 2 in flight",
    "a crash with power cut",
    "a crash between a write and its response",
    "a group delivery was returned to its leader",
    "a group member was recalled",
    "a message was spilled",
    "a QoS 2 append had an unknown outcome",
    "a will was delivered",
    "a shard was restored from a snapshot",
    "client vanished",
    "client cut mid-stream",
    "commit refused",
    "messages were replayed",
    "the offline limit dropped a message",
    "a backlog was measured against the offline limit",
    "a poll exhausted its budget",
    "retained page from another shard",
    "session resumed",
    "session expired",
    "socket is full",
    "socket paused",
    "socket reset",
    "takeover",
    "a reconnect waited for QoS 0 publishes",
    "QoS 0 was dropped for a slow consumer",
    "a message expired",
    "a drop was reported with its client",
    "a message was too large for its client",
    "a client received a topic alias",
    "a scan of retained messages was parked",
    "takeover during retained replay",
    "a power cut lost what was not synced",
    "a crash interrupted a commit",
    "a read failed while the store was down",
    "a commit had a write conflict",
    "the log was trimmed under a reader",
    "a connection to a dead node was refused",
    "permissions changed",
    "ordered rules changed",
    "an unauthorized message was dropped",
    "authentication accepted",
    "authentication refused",
    "authentication continued with a challenge",
    "re-authentication accepted",
    "re-authentication as another user was refused",
    "re-authentication got no response",
    "the clock was set forward while a session was offline",
    "the clock was set back while a session was offline",
    "limits changed",
    "a node of a cluster died",
    "a sequenced message was lost",
    "a shard handled an input without being polled",
    "a client was sent to another node",
    "a session was read from the store",
    "a tenant was deleted",
    "a crash interrupted a tenant deletion",
    "a limit was enforced",
    "a tenant is at a limit",
    "a rate limit delayed a message",
    "a home shard was asked about limits",
];

/// Coverage points that the fixed seeds of [`operated`](crate::scenario::operated) must reach.
pub const OPERATED: &[&str] = &[
    "an erased message was blanked",
    "a session's message was purged",
    "a group's message was purged",
    "a group was rewound",
    "the authorization service allowed an operation",
    "the authorization service denied an operation",
    "the authorization service failed",
    "a consumer was shed",
    "a large consumer was exempt from shedding",
];

/// Coverage points that the fixed seeds of the joint simulation must reach.
pub const JOINT: &[&str] = &[
    "a message was delivered from an offline queue",
    "a gap in the log was counted",
    "a janitor was killed in mid-trim",
    "a core purged the log",
    "a core was killed in mid-trim",
    "a recreated tenant received a message",
    "a stream changed its leader",
    "a link stalled",
    "a link was disconnected",
    "a link was slow",
    "the log was purged",
    "several cursors shared a write",
    "the log got more partitions",
    "the log was trimmed without an edge",
    "the store was full",
];

/// Coverage points that only long runs reach; `sim/nightly` checks them.
pub const RARELY: &[&str] = &[
    "a group delivery was in doubt",
    "a group member was asked whether it is still there",
    "a node stalled",
    "a node stalled for longer than its lease",
    "a publish was refused for a full session",
    "a session was full on another shard",
    "full sessions refuse each other's clients",
];

/// Prints one line for each coverage point that was reached, with its count.
impl std::fmt::Display for Marks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let lines: Vec<String> = self.iter().map(|(point, n)| format!("{n:>9}  {point}")).collect();
        f.write_str(&lines.join("\n"))
    }
}

impl Marks {
    /// Counts a coverage point once.
    pub fn hit(&mut self, point: &'static str) {
        self.many(point, 1);
    }

    /// Counts a coverage point `n` times.
    pub fn many(&mut self, point: &'static str, n: u64) {
        if n > 0 {
            *self.0.entry(point).or_default() += n;
        }
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Marks) {
        for (point, n) in &other.0 {
            self.many(point, *n);
        }
    }

    /// How often a coverage point was reached.
    #[must_use]
    pub fn count(&self, point: &str) -> u64 {
        self.0.get(point).copied().unwrap_or(0)
    }

    /// The coverage points that were reached, with their counts, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.0.iter().map(|(point, n)| (*point, *n))
    }

    /// Counts the coverage point for a store read.
    pub fn read(&mut self, read: &Read) {
        self.hit(match read {
            Read::Log { .. } => "a page of the log was read",
            Read::At { .. } => "in-flight messages were read from the log",
            Read::Bound { .. } => "a backlog was measured against the offline limit",
            Read::Client { .. } => "a session was read from the store",
            Read::Barrier | Read::FilterBarrier { .. } => "a barrier was requested",
            _ => return,
        });
    }

    /// Counts the coverage point for a message between shards, if it has one.
    pub fn peer(&mut self, msg: &PeerMsg) {
        match msg {
            PeerMsg::RetainedPage { .. } => self.hit("retained page from another shard"),
            PeerMsg::GroupSettled { outcome: Settled::Returned, .. } => {
                self.hit("a group delivery was returned to its leader")
            }
            PeerMsg::GroupSettled { outcome: Settled::Unsure, .. } => {
                self.hit("a group delivery was in doubt")
            }
            PeerMsg::GroupRecall { .. } => self.hit("a group member was recalled"),
            PeerMsg::GroupRequest { .. } => self.hit("a group member was asked whether it is still there"),
            PeerMsg::Full { full: true, .. } => self.hit("a session was full on another shard"),
            PeerMsg::Full { full: false, .. }
            | PeerMsg::GroupStored { .. }
            | PeerMsg::DelayedBytes { .. }
            | PeerMsg::Remains { .. }
            | PeerMsg::Fence { .. }
            | PeerMsg::Interest { .. }
            | PeerMsg::InterestSeen { .. }
            | PeerMsg::Route { .. }
            | PeerMsg::Routes(_)
            | PeerMsg::RetainedRead { .. }
            | PeerMsg::RetainedGet { .. }
            | PeerMsg::RetainedGot { .. }
            | PeerMsg::RetainedLoad { .. }
            | PeerMsg::GroupJoin(_)
            | PeerMsg::Joined { .. }
            | PeerMsg::GroupLeave { .. }
            | PeerMsg::GroupPresence { .. }
            | PeerMsg::GroupDeliver { .. }
            | PeerMsg::GroupSettled { outcome: Settled::Done, .. }
            | PeerMsg::SysReport { .. } => {}
            PeerMsg::Quota(_) => self.hit("a home shard was asked about limits"),
        }
    }
}
