//! The stored form of declared groups and streams.

use super::records::Object;
use mast_core::declared::{GroupPolicy, StreamPolicy};
use mast_core::history::StreamIdentity;
use mast_core::store::position::{Position, Seq};
use mast_core::time::Wall;
use serde::{Deserialize, Serialize};

/// A shared subscription that exists without members. The fields are those of `[tenant.<name>.group.<name>]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupObject {
    pub tenant: String,
    pub name: String,
    pub filter: String,
    pub order: String,
    pub single_active: bool,
    pub max_messages: u64,
    pub max_bytes: u64,
    pub ack_timeout_ms: u64,
}

impl GroupObject {
    pub fn policy(&self) -> GroupPolicy {
        let mut policy = GroupPolicy::new(&self.filter);
        (policy.order, policy.single_active) = (self.order.parse().unwrap_or_default(), self.single_active);
        (policy.max_messages, policy.max_bytes) = (self.max_messages, self.max_bytes);
        policy.ack_timeout_ms = self.ack_timeout_ms;
        policy
    }

    /// The filter with which a client joins.
    pub fn shared_filter(&self) -> String {
        format!("$share/{}/{}", self.name, self.filter)
    }
}

/// A filter whose messages are kept after delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamObject {
    pub tenant: String,
    pub name: String,
    pub filter: String,
    pub keep_ms: u64,
    pub max_bytes: u64,
    pub keep_qos0: bool,
    /// Milliseconds since the epoch. The history has no earlier messages.
    pub created: u64,
    /// Names its history in the store, in hexadecimal digits. A restore changes it.
    pub id: String,
    /// The log position before a restored history, with one sequence per partition.
    pub starts_after: Vec<u64>,
    /// When it was last restored, in milliseconds since the epoch; 0 if that is unknown or never happened.
    #[serde(default)]
    pub restored: u64,
    /// The receive time of the newest message that a limit had deleted before that backup.
    #[serde(default)]
    pub evicted: u64,
    /// A restore lacks some messages from before this time, because they were damaged or a wrong clock had dated them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap_before: Option<u64>,
    /// The end of a single node's log when the stream was created there. The history has no earlier messages, whatever their
    /// receive time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_after: Option<u64>,
}

impl StreamObject {
    /// Whether a read from this time on may lack messages because of a restore.
    pub fn has_gap_since(&self, since: Wall) -> bool {
        self.gap_before.is_some_and(|end| since.0 < end)
    }

    /// `evicted` is the receive time of the newest message that a limit has deleted.
    pub fn policy(&self, evicted: Wall) -> StreamPolicy {
        let mut policy = StreamPolicy::new(&self.filter, self.keep_ms);
        policy.complete_since = evicted.max(Wall(self.created.max(self.evicted)));
        policy
    }

    pub fn identity(&self) -> StreamIdentity {
        StreamIdentity::new(&self.id, Wall(self.created), self.restored > 0)
    }

    pub fn start_position(&self) -> Position {
        self.starts_after.iter().copied().map(Seq).collect()
    }

    /// The log position before its history, whether it was restored or created there.
    pub fn history_start(&self) -> Position {
        self.starts_after.iter().copied().chain(self.created_after).map(Seq).collect()
    }
}

/// What a store holds of one stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryUse {
    pub messages: u64,
    pub bytes: u64,
    /// The receive time of the newest message that was deleted.
    pub evicted: Wall,
}

macro_rules! of_tenant {
    ($($object:ty = $kind:literal),*) => {
        $(impl Object for $object {
            const KIND: &'static str = $kind;

            fn name(&self) -> Vec<String> {
                vec![self.tenant.clone(), self.name.clone()]
            }

            fn tenant(&self) -> Option<&str> {
                Some(&self.tenant)
            }
        })*
    };
}

of_tenant!(GroupObject = "group", StreamObject = "stream");
