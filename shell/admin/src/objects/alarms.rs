//! The stored form of past alarms.

use super::rules::NODE;
use mast_base::model::records::Object;
use serde::{Deserialize, Serialize};

pub use mast_jobs::alarms::{Alarm, PastAlarm};

/// The alarms of one node for one tenant, or for itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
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
