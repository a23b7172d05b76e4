//! The stored form of shared connectors, and of a tenant's membership in one. See docs/shared-connectors.md.

use super::drop_count::EarlierDrops;
use mast_base::model::records::Object;
use mast_config::ConfigErrors;
use mast_config::connector::SharedConnector;
use mast_config::given::{self, Settings};
use mast_config::secret::SecretSettings;
use mast_config::selector::Selector;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use mast_jobs::membership::Phase;

#[derive(Serialize, Deserialize)]
#[serde(remote = "Selector")]
struct StoredSelector {
    tenants: Vec<String>,
    plans: Vec<String>,
}

/// A shared connector that was created through the API.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SharedConnectorObject {
    name: String,
    /// The keys of `[connector.<name>]`.
    #[serde(serialize_with = "SecretSettings::store")]
    settings: SecretSettings,
    /// Parsed from `settings`, because every new tenant is compared with it.
    #[serde(with = "StoredSelector")]
    selector: Selector,
    /// It stays until its sessions are deleted, so that a connector of the same name cannot inherit them.
    is_deleted: bool,
}

impl SharedConnectorObject {
    /// Checks the settings. `name` has no mark.
    pub fn new(name: &str, settings: Settings) -> Result<SharedConnectorObject, ConfigErrors> {
        let selector = given::shared_connector(name, &settings)?.selector;
        Ok(SharedConnectorObject {
            name: name.to_owned(),
            settings: settings.into(),
            selector,
            is_deleted: false,
        })
    }

    /// Storing this deletes the connector, or the sessions that a removed one of the configuration file has left.
    pub fn deleted(name: &str) -> SharedConnectorObject {
        SharedConnectorObject {
            name: name.to_owned(),
            settings: SecretSettings::default(),
            selector: Selector { tenants: Vec::new(), plans: Vec::new() },
            is_deleted: true,
        }
    }

    pub fn connector_name(&self) -> &str {
        &self.name
    }

    pub const fn settings(&self) -> &SecretSettings {
        &self.settings
    }

    pub const fn selector(&self) -> &Selector {
        &self.selector
    }

    pub const fn is_deleted(&self) -> bool {
        self.is_deleted
    }

    pub fn parse(&self) -> Result<SharedConnector, ConfigErrors> {
        given::shared_connector(&self.name, self.settings.expose())
    }
}

impl Object for SharedConnectorObject {
    const KIND: &'static str = "shared_connector";

    fn name(&self) -> Vec<String> {
        vec![self.name.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        None
    }

    fn shown(&self) -> Value {
        json!({ "name": self.name, "settings": self.settings, "deleted": self.is_deleted })
    }
}

/// A tenant that has a session of a shared connector, or is about to get one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberObject {
    pub tenant: String,
    /// Without its mark.
    pub connector: String,
    pub phase: Phase,
    /// The number of the change with which it last started to join. It tells one membership from the next.
    pub joined: u64,
    /// Set if an earlier membership had dropped messages.
    pub earlier_drops: Option<EarlierDrops>,
}

impl Object for MemberObject {
    const KIND: &'static str = "connector_member";

    fn name(&self) -> Vec<String> {
        vec![self.tenant.clone(), self.connector.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        Some(&self.tenant)
    }
}
