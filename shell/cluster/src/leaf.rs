//! Starts an edge's [leaf node](mast_nats::leaf) with the cluster's settings.

use crate::conf;
use crate::credentials::Credentials;
use crate::mismatch::{self, Tls};
use mast_base::sync::lock;
use mast_config::Config;
use mast_config::cluster::max_payload;
use mast_nats::leaf::{CurrentTls, Leaf, LeafSettings, Purpose, Running, server_name};
use mast_net::listen::member_tls::MemberTls;
use std::sync::{Arc, Mutex};

/// Follows the files, and keeps the previous ones while they are unusable. [`crate::certificates`] reports that.
fn follow(files: MemberTls, addresses: &[String]) -> Result<CurrentTls, String> {
    let cores = Vec::from_iter(addresses.iter().filter_map(|address| server_name(address).ok()));
    let revision = files.revision();
    let first = files.client_config(cores.clone()).map_err(|error| error.to_string())?;
    let loaded = Mutex::new((revision, Arc::new(first)));
    Ok(Arc::new(move || {
        let (revision, config) = &mut *lock(&loaded);
        let current = files.revision();
        if current != *revision
            && let Ok(changed) = files.client_config(cores.clone())
        {
            *revision = current;
            *config = Arc::new(changed);
        }
        Arc::clone(config)
    }))
}

/// `config` must name the TLS files, even those of a token.
pub(crate) fn start(config: &Config, credentials: &Credentials) -> Result<Running, String> {
    let cluster = &config.cluster;
    let is_core = cluster.role.is_core();
    let addresses = if is_core { conf::leaf_ports_of_cores(cluster) } else { cluster.leaf_addresses() };
    let source = Tls::of(cluster, credentials);
    let settings = LeafSettings {
        purpose: if is_core { Purpose::ShortcutsOnly } else { Purpose::Everything },
        node: conf::server_name(config),
        login: credentials.leaf_login(),
        tls: MemberTls::of(cluster).map(|files| follow(files, &addresses)).transpose()?,
        addresses,
        max_payload: usize::try_from(max_payload(&config.mqtt)).unwrap_or(usize::MAX),
        explain: Arc::new(move |address, found| {
            mismatch::hint(found, &format!("a member at {address}"), source)
        }),
    };
    Leaf::start(settings).map_err(|error| format!("the random number generator failed: {error}"))
}
