//! A connector's default identity at its target: a bridge's client ID, or a JetStream consumer's name.

use crate::node::control::Control;
use mast_config::{Config, Place, Role};
use mast_runtime::backup::file::ConnectorNaming;
use std::io::Write;

/// Holds the host name at the time that the first connector ran.
const FILE: &str = "connector-identity";

fn stored_name(config: &Config) -> Option<String> {
    let text = mast_base::user_file::read_text(config.data_dir.join(FILE)).ok()?;
    Some(text.trim().to_owned()).filter(|name| !name.is_empty())
}

fn has_host_name(config: &Config) -> bool {
    config.node_name == Place::default().node_name()
}

/// Stores a single node's host name, because that changes when a container is created again.
fn store_first_name(config: &Config) {
    if !has_host_name(config) || stored_name(config).is_some() {
        return;
    }
    let path = config.data_dir.join(FILE);
    let store = || {
        let mut file = tempfile::NamedTempFile::new_in(&config.data_dir)?;
        writeln!(file, "{}", config.node_name)?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        std::fs::File::open(&config.data_dir)?.sync_all()
    };
    if let Err(error) = store() {
        mast_base::warn!(%error, path = %path.display(), "failed to store the connectors' identity; it will follow the host name");
    }
}

fn of_single_node(config: &Config) -> ConnectorNaming {
    let stored = if has_host_name(config) { stored_name(config) } else { None };
    let origin = stored.unwrap_or_else(|| config.node_name.clone());
    ConnectorNaming { origin, default_tenant: config.default_tenant.clone() }
}

fn inherited(control: &Control) -> Option<ConnectorNaming> {
    serde_json::from_str(control.shared_store()?.log().connector_naming()?).ok()
}

/// The naming of a single node, which a cluster inherits with its data. `None` in a cluster that has inherited none.
pub(crate) fn portable_naming(control: &Control) -> Option<ConnectorNaming> {
    let config = control.config();
    if config.cluster.role == Role::AllInOne { Some(of_single_node(&config)) } else { inherited(control) }
}

/// The naming of a single node that last ran as `former_name`. Its host and its configuration may have changed since.
#[must_use]
pub fn naming_of_stopped_node(config: &Config, former_name: Option<String>) -> ConnectorNaming {
    let name = former_name.unwrap_or_else(|| config.node_name.clone());
    let is_configured = config.node.name.as_ref() == Some(&name) && !has_host_name(config);
    let stored = if is_configured { None } else { stored_name(config) };
    ConnectorNaming { origin: stored.unwrap_or(name), default_tenant: config.default_tenant.clone() }
}

/// The naming that follows from the configuration.
pub(super) fn own_naming(config: &Config) -> ConnectorNaming {
    if config.cluster.role != Role::AllInOne {
        return ConnectorNaming { origin: config.cluster.name.clone(), default_tenant: None };
    }
    store_first_name(config);
    of_single_node(config)
}

/// The naming of the tenants' connectors.
pub(super) fn naming(control: &Control) -> ConnectorNaming {
    inherited(control).unwrap_or_else(|| own_naming(&control.config()))
}
