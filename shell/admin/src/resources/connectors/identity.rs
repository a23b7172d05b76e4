//! The node's part of a connector's identity at its target: a bridge's client ID, or a JetStream consumer's name.

use mast_config::{Config, Place, Role};
use std::io::Write;

/// Holds the host name at the time that the first connector ran.
const FILE: &str = "connector-identity";

/// `node.name`, unless it is the host name. That changes when a container is created again, so the first one is stored.
pub(super) fn node_name(config: &Config) -> String {
    if config.cluster.role != Role::AllInOne || config.node_name != Place::default().node_name() {
        return config.node_name.clone();
    }
    let path = config.data_dir.join(FILE);
    let stored = mast_base::user_file::read_text(&path).ok().map(|text| text.trim().to_owned());
    stored.filter(|name| !name.is_empty()).unwrap_or_else(|| {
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
        config.node_name.clone()
    })
}
