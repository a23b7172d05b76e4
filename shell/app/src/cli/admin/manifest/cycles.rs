//! Finds the cycles that a plan would create among local connectors.

use mast_api::manifest::format::Resource;
use mast_config::connector::{Connector, ConnectorType};
use mast_config::given;
use std::collections::BTreeMap;

/// Each tenant's local connectors after the changes so far.
#[derive(Default)]
pub(super) struct LocalConnectors(BTreeMap<String, Vec<Connector>>);

impl LocalConnectors {
    /// Creates, replaces or deletes a connector. The broker reports invalid settings.
    pub fn set(&mut self, resource: &Resource) {
        let Some(tenant) = &resource.tenant else { return };
        let connectors = self.0.entry(tenant.clone()).or_default();
        connectors.retain(|connector| connector.name != resource.name);
        let Some(mut settings) = resource.spec.clone() else { return };
        settings.remove("approved");
        settings.remove("locked");
        if let Ok(connector) = given::connector(tenant, &resource.name, &settings)
            && connector.kind == ConnectorType::Local
        {
            connectors.push(connector);
        }
    }

    /// Describes the cycle that a connector is part of.
    pub fn cycle_of(&self, resource: &Resource) -> Option<String> {
        let connectors = self.0.get(resource.tenant.as_ref()?)?;
        connectors.iter().find(|connector| connector.name == resource.name)?.check_cycles(connectors).err()
    }
}
