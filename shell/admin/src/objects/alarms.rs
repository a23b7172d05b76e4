//! The stored form of past alarms.

use super::rules::NODE;
use mast_base::model::records::Object;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Something that needs attention.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Alarm {
    /// `certificate`, `crl`, `tls`, `listener`, `metrics`, `disk`, `storage`, `memory`, `health`, `cluster`, `limit`,
    /// `connector`, `backup`, `authorization`, `erasure` or `unloaded`.
    pub kind: String,
    /// Clients are or may be affected now. Otherwise it is a warning.
    pub critical: bool,
    /// The node, or the tenant's limit or connector, that it concerns.
    pub subject: String,
    pub message: String,
    /// Null for an alarm of a node or the cluster.
    pub tenant: Option<String>,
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

/// The alarms of one node for one tenant, or for itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AlarmsObject {
    pub(crate) tenant: Option<String>,
    pub(crate) node: Option<String>,
    /// Oldest first.
    pub(crate) alarms: Vec<PastAlarm>,
}

impl Object for AlarmsObject {
    const KIND: &'static str = "alarms";

    fn name(&self) -> Vec<String> {
        [self.tenant.as_deref().unwrap_or(NODE)]
            .into_iter()
            .chain(self.node.as_deref())
            .map(str::to_owned)
            .collect()
    }

    fn tenant(&self) -> Option<&str> {
        self.tenant.as_deref()
    }
}
