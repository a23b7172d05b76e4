//! The stored form of shared connectors, and of a tenant's membership in one. See docs/shared-connectors.md.

use super::drop_count::EarlierDrops;
use mast_base::model::records::Object;
use mast_config::ConfigErrors;
use mast_config::connector::SharedConnector;
use mast_config::given::{self, Settings};
use mast_config::secret::SecretSettings;
use mast_config::selector::Selector;
use mast_core::connector::Route;
use mast_core::message::QoS;
use mast_jobs::file_versions::FileVersions;
use mast_jobs::gaps::Gaps;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use mast_jobs::membership::Phase;

#[derive(Serialize, Deserialize)]
#[serde(remote = "Selector")]
pub(super) struct StoredSelector {
    tenants: Vec<String>,
    plans: Vec<String>,
}

/// The settings of a shared connector that decide which messages it takes. They hold no secret.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Selection {
    #[serde(with = "StoredSelector")]
    pub selector: Selector,
    topics: Vec<String>,
    /// As in [`Connector::events`](mast_config::connector::Connector::events).
    events: u8,
}

impl Selection {
    pub fn of(SharedConnector { selector, connector }: &SharedConnector) -> Selection {
        Selection {
            selector: selector.clone(),
            topics: connector.keys.topics.clone(),
            events: connector.events,
        }
    }

    /// Replaces those of `shared`.
    pub fn apply_to(&self, shared: &mut SharedConnector) {
        let routes = self.topics.iter().filter_map(|text| Route::parse(text, QoS::AtLeastOnce).ok());
        shared.selector = self.selector.clone();
        shared.connector.routes = routes.collect();
        shared.connector.keys.topics.clone_from(&self.topics);
        shared.connector.events = self.events;
    }
}

/// The part of a connector of the configuration file that all edges of a cluster share.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FileDefinition {
    pub selection: Selection,
    pub versions: FileVersions,
}

/// A shared connector that was created through the API, or is in the configuration file of a cluster, or both.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SharedConnectorObject {
    name: String,
    /// The keys of `[connector.<name>]`. Empty unless it was created through the API.
    #[serde(serialize_with = "SecretSettings::store")]
    settings: SecretSettings,
    /// Parsed from `settings`, because every new tenant is compared with it.
    #[serde(with = "StoredSelector")]
    selector: Selector,
    /// It stays until its sessions are deleted, so that a connector of the same name cannot inherit them.
    is_deleted: bool,
    /// It applies on the edges whose file has the connector.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    file_definition: Option<FileDefinition>,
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
            file_definition: None,
        })
    }

    /// Storing this deletes the connector, or the sessions that a removed one of the configuration file has left.
    pub fn deleted(name: &str) -> SharedConnectorObject {
        SharedConnectorObject {
            name: name.to_owned(),
            settings: SecretSettings::default(),
            selector: Selector { tenants: Vec::new(), plans: Vec::new() },
            is_deleted: true,
            file_definition: None,
        }
    }

    /// Keeps the `stored` connector of the API, which the file only hides.
    pub fn with_file_definition(
        name: &str,
        stored: Option<SharedConnectorObject>,
        definition: FileDefinition,
    ) -> SharedConnectorObject {
        let mut object = stored.filter(Self::is_of_api).unwrap_or_else(|| SharedConnectorObject {
            name: name.to_owned(),
            settings: SecretSettings::default(),
            selector: definition.selection.selector.clone(),
            is_deleted: false,
            file_definition: None,
        });
        object.file_definition = Some(definition);
        object
    }

    pub const fn file_definition(&self) -> Option<&FileDefinition> {
        self.file_definition.as_ref()
    }

    /// Whether it was created through the API, and is not being deleted.
    pub fn is_of_api(&self) -> bool {
        !self.settings.expose().is_empty()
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
        let mut shown = json!({ "name": self.name, "settings": self.settings, "deleted": self.is_deleted });
        if let Some(definition) = &self.file_definition {
            shown["file"] = json!(definition.selection);
        }
        shown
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
    #[serde(default, skip_serializing_if = "Gaps::is_empty")]
    pub gaps: Gaps,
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
