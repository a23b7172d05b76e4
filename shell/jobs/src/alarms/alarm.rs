//! An alarm, as the API shows it and the store keeps it.

use mast_core::identity::SHARED_MARK;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Something that needs attention.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Alarm {
    /// `certificate`, `crl`, `tls`, `listener`, `disk`, `storage`, `memory`, `health`, `cluster`, `limit`,
    /// `connector`, `backup`, `authorization`, `login_database`, `erasure`, `missing_tenant`, `plan`, `service` or `unloaded`.
    pub kind: String,
    /// Clients are or may be affected now. Otherwise it is a warning.
    pub critical: bool,
    /// The node, the part of a node or cluster, the shared connector, or the tenant's limit or connector that it concerns.
    pub subject: String,
    pub message: String,
    /// Null for an alarm of a node, the cluster or a shared connector.
    pub tenant: Option<String>,
}

impl Alarm {
    /// Whether it comes from the cluster's status. Its subject then identifies its cause.
    pub fn is_of_cluster(&self) -> bool {
        self.kind == "cluster" || self.kind == "certificate" && self.subject.contains('/')
    }

    /// Whether both describe one condition. The figures in a message change while it lasts, and so do the tenants that
    /// the alarm of a shared connector names.
    pub(super) fn is(&self, other: &Alarm) -> bool {
        let words =
            |alarm: &Alarm| String::from_iter(alarm.message.chars().filter(|c| c.is_alphabetic()).take(80));
        (&self.kind, &self.subject, self.critical) == (&other.kind, &other.subject, other.critical)
            && (self.tenant.is_some()
                || self.is_of_cluster()
                || self.subject.starts_with(SHARED_MARK)
                || words(self) == words(other))
    }

    /// Replaces a connector's error, which follows the first colon and can quote a message. Returns true if there was one.
    pub(super) fn replace_error(&mut self, note: &str) -> bool {
        if self.kind == "connector"
            && let Some((condition, _)) = self.message.split_once(": ")
        {
            self.message = format!("{condition} ({note})");
            return true;
        }
        false
    }
}

/// An alarm as it was raised.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct PastAlarm {
    #[serde(flatten)]
    pub alarm: Alarm,
    /// Milliseconds since the epoch.
    pub since: u64,
    /// Null while it lasts.
    pub until: Option<u64>,
}

impl PastAlarm {
    /// Removes a connector's error on behalf of an erasure. Returns true if there was one.
    pub fn erase_error(&mut self) -> bool {
        self.alarm.replace_error("an erasure has removed the error")
    }
}
