//! Keeps a data directory with its role and its cluster. Each role opens only its own data, so after a slip in the configuration a
//! node would otherwise start empty, and acknowledge messages that are then lost.
//!
//! The [`file`] names the node that last ran. Without a usable one, the directory's [`contents`] stand in. [`rules`] decides. Only a
//! [move](moving) turns a single node's directory into that of a cluster node.

mod contents;
mod file;
mod forget;
mod moving;
mod rules;

pub(crate) use file::replace;
pub(crate) use forget::{Forgotten, forget};
pub(crate) use moving::{
    Move, Setup, begin_move, enter_cluster, enter_without_store, leaves_store_behind, lock_store,
};
pub(crate) use rules::Refusal;

use contents::{Contents, NATS, STORE};
use file::{Identity, Kind};
use mast_base::task;
use mast_cluster::core_data::{Membership, would_run_alone};
use mast_config::{Cluster, Config, Role};
use mast_nats::cluster_id::Expected;
use mast_obs::Health;
use mast_obs::health::Component;
use rules::{Conflict, Start};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How often a running node compares its directory with the file, while it has something to learn.
const REVIEW_INTERVAL: Duration = Duration::from_secs(2);

/// A start that suits the data directory.
pub(crate) struct Admitted {
    /// The name under which the node runs.
    pub name: String,
    pub warnings: Vec<String>,
}

/// Checks the configuration against the data directory, and changes nothing.
pub(crate) fn check(config: &Config) -> Result<Admitted, Refusal> {
    if !Move::is_due(config) {
        return admit(config, &[]);
    }
    let identity = Identity::read(&config.data_dir).unwrap_or_default();
    let contents = Contents::of(&config.data_dir);
    if identity.as_ref().is_some_and(|identity| identity.role == Kind::Single) && !contents.has_store {
        return Err(Refusal::new(Conflict::MissingStore, config.data_dir.clone(), identity, &contents));
    }
    admit(config, &[Conflict::SingleNodeInCluster])
}

/// Whether a restore runs the configured core node itself, because that is its cluster's only one, and is stopped. Any other
/// restore into a cluster connects to running core nodes, as an edge does.
pub(crate) fn restores_own_core(config: &Config) -> bool {
    config.cluster.role.is_core()
        && would_run_alone(&config.cluster, &config.data_dir.join(NATS))
        && !matches!(forget::lock(&config.data_dir, NATS), Err(forget::ForgetError::Running(_)))
}

/// The name under which a single node last ran in this directory.
pub(crate) fn single_node_name(data_dir: &Path) -> Option<String> {
    Identity::read(data_dir)
        .ok()?
        .filter(|identity| identity.role == Kind::Single)
        .map(|identity| identity.name)
}

/// Like [`check`] for the configuration of a restore, and returns the node's name.
pub(crate) fn check_restore(config: &Config) -> Result<String, Refusal> {
    // A restore into running core nodes does not use this directory's data.
    if config.cluster.role != Role::AllInOne && !restores_own_core(config) {
        return Ok(config.node_name.clone());
    }
    // These are the conflicts that a restore resolves.
    Ok(admit(config, &[Conflict::MissingStore, Conflict::SingleNodeInCluster])?.name)
}

fn admit(config: &Config, allowed: &[Conflict]) -> Result<Admitted, Refusal> {
    let directory = &config.data_dir;
    let mut warnings = Vec::new();
    let identity = Identity::read(directory).unwrap_or_else(|error| {
        let path = directory.join(file::NAME);
        warnings.push(format!("{} {error}; the data decides which roles can start", path.display()));
        None
    });
    let contents = Contents::of(directory);
    let role = config.cluster.role;
    let is_alone = role.is_core() && would_run_alone(&config.cluster, &directory.join(NATS));
    if let Some(conflict) = rules::conflict(identity.as_ref(), &contents, Start { role, is_alone })
        && !allowed.contains(&conflict)
    {
        return Err(Refusal::new(conflict, directory.clone(), identity, &contents));
    }
    let mut name = config.node_name.clone();
    if let Some(Identity { role: Kind::Core, name: former, .. }) = identity
        && former != name
    {
        if config.node.name.is_none() {
            warnings.push(format!(
                "this core node keeps its name {former}, although its host is called {name}; set node.name to change that"
            ));
            name = former;
        } else {
            warnings.push(format!(
                "this core node was called {former}, and node.name is now {name}; other core nodes take it for a new one, so \
                 put the name back, or run `mast cluster remove {former}`"
            ));
        }
    }
    Ok(Admitted { name, warnings })
}

/// The places at which a node with these settings looks for its cluster's store.
fn store_addresses(cluster: &Cluster) -> Vec<String> {
    let mut servers = [cluster.routes(), cluster.leaf_addresses(), cluster.nats_urls()].concat();
    if servers.is_empty() {
        servers.push("local".to_owned());
    }
    let domain = cluster.nats_domain.as_deref().unwrap_or_default();
    servers.iter().map(|server| format!("{server}/{domain}/{}", cluster.name)).collect()
}

/// The cluster to which this directory's node has belonged.
pub(crate) fn expected_cluster(config: &Config) -> Option<Expected> {
    let identity = Identity::read(&config.data_dir).ok()??;
    let is_at_former_addresses =
        store_addresses(&config.cluster).iter().all(|address| identity.found_at.contains(address));
    Some(Expected { id: identity.cluster?, is_at_former_addresses })
}

/// Describes the data in the directory that the configured role does not open.
pub(crate) fn unused_data(config: &Config) -> Option<String> {
    let contents = Contents::of(&config.data_dir);
    let role = config.cluster.role;
    let (owner, directory) = if contents.has_store && role != Role::AllInOne && !Move::is_due(config) {
        ("a single node", STORE)
    } else if contents.membership() != Membership::Empty && !role.is_core() {
        ("a core node", NATS)
    } else {
        return None;
    };
    Some(format!(
        "{} holds the data of {owner}, which this role does not use; if you no longer need it, move or delete that directory",
        config.data_dir.join(directory).display()
    ))
}

/// Like [`update`] after a restore into a cluster, if that has used this directory.
pub(crate) fn record(config: &Config, joined: Option<&str>) {
    if restores_own_core(config) {
        update(config, joined);
    }
}

/// Brings the file up to date with a node that has started. `joined` is the ID of the cluster whose store its edge has opened.
/// Returns false while there is more to record.
fn update(config: &Config, joined: Option<&str>) -> bool {
    let directory = &config.data_dir;
    let former = Identity::read(directory).unwrap_or_default();
    let contents = Contents::of(directory);
    let mut identity = Identity::new(Kind::Single, config.node_name.clone());
    let mut is_complete = true;
    match config.cluster.role {
        // An engine on another platform keeps no store here.
        Role::AllInOne if !contents.has_store => return true,
        Role::AllInOne => {}
        Role::Edge => identity.role = Kind::Edge,
        Role::Core | Role::CoreEdge => {
            identity.role = Kind::Core;
            identity.cluster = contents.cluster_id();
            is_complete = identity.cluster.is_some()
                && (config.cluster.cores.is_empty() || contents.membership() == Membership::WithPeers);
            if rules::has_had_peers(former.as_ref(), &contents) {
                identity.cores.clone_from(&config.cluster.cores);
            }
        }
    }
    if identity.role != Kind::Single {
        let remembered = former.as_ref().and_then(|former| former.cluster.clone());
        identity.cluster = joined.map(str::to_owned).or(identity.cluster).or(remembered);
        identity.found_at = match joined {
            Some(_) => store_addresses(&config.cluster),
            None => former.as_ref().map(|former| former.found_at.clone()).unwrap_or_default(),
        };
    }
    if former.as_ref() != Some(&identity)
        && let Err(error) = identity.write(directory)
    {
        let path = directory.join(file::NAME);
        mast_base::warn!(%error, path = %path.display(), "failed to write the identity file; the next start relies on the data alone");
        return true;
    }
    is_complete
}

/// Records what has changed and updates the alarm. Returns whether that has to be repeated.
async fn review(config: &Arc<Config>, joined: Option<&String>, alarm: Option<&Component>) -> bool {
    let config = Arc::clone(config);
    let joined = joined.cloned();
    let reviewed =
        task::spawn_blocking(move || (update(&config, joined.as_deref()), unused_data(&config))).await;
    let Ok((is_complete, unused)) = reviewed else { return false };
    match (alarm, &unused) {
        (Some(alarm), Some(unused)) => alarm.troubled(unused),
        (Some(alarm), None) => alarm.ready(),
        (None, _) => {}
    }
    !is_complete || unused.is_some()
}

/// Writes the file of a node that has started, and raises an alarm for unused data. A task continues while a core node has yet
/// to meet its cluster, or the unused data remains.
pub(crate) async fn maintain(config: Arc<Config>, joined: Option<String>, health: &Health) {
    let alarm = unused_data(&config).map(|unused| {
        mast_base::warn!("{unused}");
        health.register("data directory")
    });
    if review(&config, joined.as_ref(), alarm.as_ref()).await {
        task::spawn(async move {
            loop {
                tokio::time::sleep(REVIEW_INTERVAL).await;
                if !review(&config, joined.as_ref(), alarm.as_ref()).await {
                    return;
                }
            }
        });
    }
}
