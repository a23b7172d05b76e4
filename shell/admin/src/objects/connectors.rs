//! The stored form of a connector that was created through the API.

use super::drop_count::EarlierDrops;
use super::ownership::{self, Lockable};
use mast_base::model::records::{LOCKED_FORMAT, Object};
use mast_config::secret::SecretSettings;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A connector that was created through the API.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ConnectorObject {
    pub tenant: String,
    pub name: String,
    /// The keys of `[tenant.<name>.connector.<name>]`.
    #[serde(serialize_with = "SecretSettings::store")]
    pub settings: SecretSettings,
    /// The global operator chose its URLs, so `connectors.allow` does not apply.
    pub trusted: bool,
    /// InfluxDB gets a whole default as a decimal. Earlier connectors lack this, because their targets may hold integers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unifies_numbers: bool,
    /// It belongs to the operator. Read it with [`Lockable::is_locked`], which derives an absent value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locked: Option<bool>,
    /// Set if it has replaced a deleted connector that had dropped messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_drops: Option<EarlierDrops>,
}

impl Object for ConnectorObject {
    const KIND: &'static str = "connector";
    const NEWEST_FORMAT: u8 = LOCKED_FORMAT;

    fn record_format(&self) -> u8 {
        ownership::record_format(self.locked)
    }

    fn name(&self) -> Vec<String> {
        vec![self.tenant.clone(), self.name.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        Some(&self.tenant)
    }

    fn shown(&self) -> Value {
        json!({ "locked": self.is_locked(), "tenant": self.tenant, "name": self.name, "settings": self.settings })
    }
}
