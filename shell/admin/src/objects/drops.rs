//! The stored form of drop statistics.

use mast_base::model::records::Object;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Dropped messages with the same reason, client and topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DropEntry {
    /// As in `mast_dropped_total`.
    pub reason: String,
    /// `receiver`: the client did not receive them. `publisher`: the client sent them, and nobody received them.
    /// `group`: no member of a shared subscription received them, and `client` is the group's name.
    pub role: String,
    /// Empty if it is no longer known.
    pub client: String,
    /// Empty if there were several topics, or the topic is no longer known.
    pub topic: String,
    /// Absent if it is not known.
    pub qos: Option<u8>,
    /// The number of messages. It is an estimate if drops were frequent.
    pub count: u64,
    /// The total size of their payloads, where it was known.
    pub bytes: u64,
    /// The time of the first drop, in milliseconds since the epoch.
    pub first: u64,
    pub last: u64,
}

impl DropEntry {
    /// The entry's identity. Entries with the same identity are merged.
    pub fn name(&self) -> (&str, &str, &str, &str, Option<u8>) {
        (&self.reason, &self.role, &self.client, &self.topic, self.qos)
    }
}

/// A tenant's drop statistics.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DropsObject {
    pub tenant: String,
    /// In a cluster: the node that dropped the messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Exact counts by reason.
    pub totals: BTreeMap<String, u64>,
    pub entries: Vec<DropEntry>,
}

impl Object for DropsObject {
    const KIND: &'static str = "drops";

    fn name(&self) -> Vec<String> {
        std::iter::once(&self.tenant).chain(&self.node).cloned().collect()
    }

    fn tenant(&self) -> Option<&str> {
        Some(&self.tenant)
    }
}

/// A node's totals for a tenant, and the newest entries that differ from its stored [`DropsObject`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RecentDropsObject(pub DropsObject);

impl Object for RecentDropsObject {
    const KIND: &'static str = "recent_drops";

    fn name(&self) -> Vec<String> {
        self.0.name()
    }

    fn tenant(&self) -> Option<&str> {
        self.0.tenant()
    }
}
