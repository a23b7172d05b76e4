//! Opens a store without a broker, for a restore, a move or the backup of a stopped node.

use super::edge_role::stream_options;
use super::opening::{OpenStore, open_directory};
use super::read_only::{ReadOnly, is_short_of_space};
use crate::identity;
use mast_admin::jobs::handover::node_id;
use mast_admin::node::control::registry_of;
use mast_admin::resources::connectors::naming_of_stopped_node;
use mast_admin::state::{State, UNFINISHED_RESTORE};
use mast_base::clock::Clock;
use mast_base::entropy::entropy;
use mast_base::model::records::kind_of;
use mast_cluster::{Guard, conf, start_link};
use mast_config::{Config, Role};
use mast_core::store::port::Restored;
use mast_core::tenant::registry::Registry;
use mast_nats::{LogSettings, NatsStore};
use mast_obs::{Health, Metrics};
use mast_runtime::backup::file::Manifest;
use mast_runtime::backup::load::{self, Loader};
use mast_runtime::platform::{Machine, Platform};
use mast_runtime::store_handle::StoreHandle;
use mast_store::AdminRecord;
use std::io;
use std::time::Duration;
use tempfile::TempDir;
use tokio::runtime::{Handle, Runtime};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After this many intervals, an edge that has crashed no longer counts as running.
const EDGE_POLLS: u32 = 100;

/// The connection to a cluster. Dropping it stops any NATS server that it started.
struct Link {
    runtime: Runtime,
    guard: Guard,
    _scratch: Option<TempDir>,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.runtime.block_on(self.guard.drain());
    }
}

pub(super) struct Offline {
    pub store: StoreHandle,
    pub loader: Loader,
    pub state: State,
    pub registry: Registry,
    /// The tenant of an unfinished restore; empty if that restore covered all tenants.
    pub unfinished: Option<String>,
    // The store closes before the link.
    _open: OpenStore,
    /// Runs requests to a cluster.
    runtime: Option<Handle>,
    _link: Option<Link>,
}

/// Rewords the error of a store that is in use, whose own advice is meant for a second broker.
fn if_in_use(error: io::Error, config: &Config, advice: &str) -> io::Error {
    if error.kind() != io::ErrorKind::ResourceBusy {
        return error;
    }
    io::Error::new(
        error.kind(),
        format!("{} is in use by a running broker; {advice}", config.data_dir.display()),
    )
}

/// Turns a node's configuration into that of an edge with a temporary directory, so that it can run beside the
/// machine's own nodes, and never counts as a core node.
fn isolate_server(config: &mut Config) -> io::Result<Option<TempDir>> {
    if identity::restores_own_core(config) {
        config.cluster.role = Role::CoreEdge;
        return Ok(None);
    }
    if config.cluster.role.is_core() {
        config.cluster.join = conf::leaf_ports_of_cores(&config.cluster);
        config.cluster.role = Role::Edge;
    }
    let scratch = tempfile::Builder::new().prefix("restore-").tempdir_in(&config.data_dir)?;
    config.data_dir = scratch.path().to_owned();
    Ok(Some(scratch))
}

/// A unique name, in case the configured node is running.
fn temporary_name() -> io::Result<String> {
    Ok(format!("restore-{:08x}", entropy()? >> 32))
}

/// The store to open.
enum Source<'a> {
    Directory(&'a dyn Platform),
    /// A cluster, and the runtime of its link.
    Cluster(mast_cluster::Link, Handle),
}

impl Offline {
    /// Opens the data directory, or joins the cluster if the role is not all-in-one. `more` are tenants to register.
    pub fn open(config: &Config, platform: &dyn Platform, more: &[String]) -> io::Result<Offline> {
        if config.cluster.role == Role::AllInOne {
            return Offline::read(config, Source::Directory(platform), more);
        }
        let mut config = Config { node_name: temporary_name()?, ..config.clone() };
        let scratch = isolate_server(&mut config)?;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let (metrics, health) = (Metrics::default(), Health::default());
        let started = runtime.block_on(async {
            let late = |_| {
                let report = health.report();
                format!(
                    "cannot reach the cluster, whose core nodes must run with --role core: {}",
                    report.trim()
                )
            };
            tokio::time::timeout(CONNECT_TIMEOUT, start_link(&config, &metrics, &health))
                .await
                .map_err(late)?
        });
        let (reached, guard) = started.map_err(io::Error::other)?;
        let source = Source::Cluster(reached, runtime.handle().clone());
        let link = Link { runtime, guard, _scratch: scratch };
        let mut offline = Offline::read(&config, source, more)?;
        offline._link = Some(link);
        Ok(offline)
    }

    /// Opens a cluster's store through the link of a starting node.
    pub fn open_on(config: &Config, link: mast_cluster::Link, more: &[String]) -> io::Result<Offline> {
        let config = Config { node_name: temporary_name()?, ..config.clone() };
        Offline::read(&config, Source::Cluster(link, Handle::current()), more)
    }

    fn read(config: &Config, source: Source<'_>, more: &[String]) -> io::Result<Offline> {
        let (mut state, mut registry, mut unfinished) = (State::default(), Registry::default(), None);
        let mut tenants = |records: &[AdminRecord]| {
            let (marks, records): (Vec<_>, Vec<_>) =
                records.iter().cloned().partition(|record| kind_of(&record.key) == Some(UNFINISHED_RESTORE));
            unfinished = marks.first().map(|mark| String::from_utf8_lossy(&mark.value).into_owned());
            state = State::read(&records)?;
            let more = Vec::from_iter(more.iter().map(|name| (name.as_str(), false)));
            let all = registry_of(config, &state).and_then(|registry| registry.with_all(&more));
            registry = all.map_err(|(name, error)| format!("tenant {name:?}: {error:?}"))?;
            Ok(registry.clone())
        };
        let (sinks, results) = load::sinks();
        let mut node = None;
        let mut runtime = None;
        let (open, mut restored) = match source {
            Source::Directory(platform) => {
                // Only a running broker can count what these limits delete.
                let mut unlimited = config.clone();
                unlimited.limits.max_offline_bytes_per_tenant = u64::MAX;
                unlimited.offline.max_age = Duration::from_secs(u32::MAX.into());
                // The data that a restore replaces stays until the next start.
                unlimited.store.max_bytes = 0;
                open_directory(&unlimited, platform, Clock::new(), &mut tenants, sinks)
                    .map_err(|error| if_in_use(error, config, "stop it"))?
            }
            Source::Cluster(link, handle) => {
                runtime = Some(handle);
                node = Some(node_id(&config.node_name, entropy()?));
                let options = stream_options(config, &config.node_name, link).map_err(io::Error::other)?;
                // Packs would change the order of sequences within a batch.
                let settings = LogSettings { telemetry: [].into(), ..LogSettings::of(config, 0) };
                let (store, restored) =
                    NatsStore::open(options, settings, &mut tenants, sinks).map_err(io::Error::other)?;
                (OpenStore::Shared(store), restored)
            }
        };
        let Some(Restored::End { head }) = restored.pop() else {
            return Err(io::Error::other("the store has no head"));
        };
        let (store, loader) = (open.handle(), Loader::new(open.handle(), results, head, node));
        Ok(Offline { store, loader, state, registry, unfinished, _open: open, runtime, _link: None })
    }

    /// The ID of the cluster whose store this is.
    pub fn cluster_id(&self) -> Option<String> {
        let StoreHandle::Shared(client) = &self.store else { return None };
        client.log().cluster_id().map(str::to_owned)
    }

    /// In a cluster, gives up the IDs of tenants whose records are about to be deleted or replaced, as an edge does afterwards. The
    /// store would wait for that, and refuse the messages of those IDs.
    pub fn release_tenants(&mut self, names: &[&str]) {
        if let StoreHandle::Shared(client) = &self.store {
            for name in names {
                if let Some(id) = self.registry.id(name) {
                    self.registry = self.registry.without(id);
                }
            }
            client.set_tenants(&self.registry);
        }
    }

    /// Gives IDs to those of the tenants that were released, once the store has read their new records.
    pub fn register_tenants(&mut self, names: &[String]) -> io::Result<()> {
        let (StoreHandle::Shared(client), Some(runtime)) = (&self.store, &self.runtime) else {
            return Ok(());
        };
        self.loader.position()?;
        runtime.block_on(client.barrier()).ok_or_else(|| io::Error::other("the store has closed"))?;
        let names = Vec::from_iter(names.iter().map(|name| (name.as_str(), false)));
        let all = self.registry.with_all(&names);
        self.registry =
            all.map_err(|(name, error)| io::Error::other(format!("tenant {name:?}: {error:?}")))?;
        client.set_tenants(&self.registry);
        Ok(())
    }

    /// Lets the edges of a lost cluster join this one.
    pub fn mark_restored(&self) -> io::Result<()> {
        let (StoreHandle::Shared(client), Some(runtime)) = (&self.store, &self.runtime) else {
            return Ok(());
        };
        let log = client.log();
        runtime.block_on(log.mark_restored()).map_err(io::Error::other)
    }

    /// Lets a cluster's connectors keep the identities that they had at their targets when a whole backup was taken.
    pub fn inherit_naming(&self, manifest: &Manifest) -> io::Result<()> {
        let (StoreHandle::Shared(client), Some(runtime)) = (&self.store, &self.runtime) else {
            return Ok(());
        };
        if manifest.tenant.is_some() {
            return Ok(());
        }
        let log = client.log();
        let naming = manifest.connector_naming.as_ref().map(serde_json::to_string).transpose()?;
        runtime.block_on(log.set_connector_naming(naming.as_deref())).map_err(io::Error::other)
    }

    /// Fails if a cluster has a running edge.
    pub fn check_cluster(&self) -> io::Result<()> {
        let advise = |error| io::Error::other(format!("{error}; restart a core,edge node with --role core"));
        self.check_no_edges().map_err(advise)
    }

    pub fn check_no_edges(&self) -> io::Result<()> {
        let StoreHandle::Shared(client) = &self.store else { return Ok(()) };
        let log = client.log();
        for _ in 0..EDGE_POLLS {
            if log.other_edges().is_empty() {
                return Ok(());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(io::Error::other(format!("stop these edges first: {}", log.other_edges().join(", "))))
    }
}

/// Writes the backup of a stopped single node.
pub(crate) fn back_up(config: &Config, only: Option<String>, out: impl io::Write) -> io::Result<()> {
    let store = config.data_dir.join("store");
    if config.cluster.role != Role::AllInOne || !store.join(mast_store::state::FILE).exists() {
        return Err(io::Error::other(format!("{} is not the store of a single node", store.display())));
    }
    let advice = "stop it, or omit --data-dir to back it up while it runs";
    let platform: &dyn Platform = if is_short_of_space(config, &store)? { &ReadOnly } else { &Machine };
    let offline = Offline::open(config, platform, &[]).map_err(|error| if_in_use(error, config, advice))?;
    if offline.unfinished.is_some() {
        return Err(io::Error::other("the store holds an interrupted restore"));
    }
    let unknown = offline.store.health().unknown_tenants.into_iter().map(|(name, _)| name);
    let missing = match &only {
        Some(name) => Vec::from_iter(offline.registry.id(name).is_none().then(|| name.clone())),
        None => unknown.collect(),
    };
    if !missing.is_empty() {
        let text =
            format!("unknown tenants: {}; pass the broker's configuration with -c", missing.join(", "));
        return Err(io::Error::other(text));
    }
    // The store has to know where each history starts, but a backup must not evict any of it.
    let mut streams = mast_admin::resources::declared::all_streams(&offline.state);
    for stream in &mut streams {
        stream.keep_ms = u64::MAX;
        stream.max_bytes = u64::MAX;
    }
    offline.store.set_streams(&streams);
    let tenants = offline.registry.ids().filter_map(|id| Some((id, offline.registry.name(id)?.to_owned())));
    let mut contents = mast_admin::jobs::backup::contents(config, &offline.state, tenants, only)?;
    contents.connector_naming =
        Some(naming_of_stopped_node(config, identity::single_node_name(&config.data_dir)));
    mast_runtime::backup::write(&offline.store, contents, out)
}
