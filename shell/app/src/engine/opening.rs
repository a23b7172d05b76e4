//! Opens the store: the embedded one of a single node, or the shared one of a cluster.

use super::Clustered;
use super::damage::Place;
use mast_admin::node::control::registry_of;
use mast_admin::state::State;
use mast_base::clock::Clock;
use mast_config::budget::Budget;
use mast_config::{Config, OnDamage};
use mast_core::store::port::Restored;
use mast_core::tenant::registry::Registry;
use mast_nats::NatsStore;
use mast_obs::Health;
use mast_obs::reclaim;
use mast_runtime::platform::{Platform, RunningStore};
use mast_runtime::store_handle::StoreHandle;
use mast_store::{AdminRecord, Sink, StoreError, StoreOptions, TenantsOf};
use std::io;
use std::sync::Arc;

/// `store.min_age` applies while the journal is smaller than this.
const MIN_AGE_BYTES: u64 = 96 << 20;

/// An open store, which must be shut down when the broker stops.
pub(super) enum OpenStore {
    Own(Box<dyn RunningStore>),
    Shared(NatsStore),
}

impl OpenStore {
    pub fn handle(&self) -> StoreHandle {
        match self {
            OpenStore::Own(store) => StoreHandle::Own(store.client()),
            OpenStore::Shared(store) => StoreHandle::Shared(store.client()),
        }
    }

    pub fn shutdown(self) {
        match self {
            OpenStore::Own(store) => store.shutdown(),
            OpenStore::Shared(store) => store.shutdown(),
        }
    }
}

/// An open store, the records for the shards to restore, the admin state, and the tenants derived from that state.
pub(super) type Opened = (OpenStore, Vec<Restored>, State, Registry);

/// Opens the cluster's store, after migrating the data of an earlier release. Waits for as long as JetStream is unavailable.
pub(super) fn open_cluster_store(
    config: &Config,
    clustered: &Clustered,
    new_sinks: impl Fn() -> Vec<Box<dyn Sink>>,
) -> Result<Opened, String> {
    let (mut state, mut registry) = (State::default(), Registry::default());
    let mut tenants = |records: &[AdminRecord]| {
        state = State::read(records)?;
        registry = registry_of(config, &state).map_err(|(name, e)| format!("tenant {name:?}: {e:?}"))?;
        Ok(registry.clone())
    };
    let opened = loop {
        let sinks = new_sinks();
        let settings = mast_nats::LogSettings::of(config, sinks.len() - 1);
        let started = tokio::time::Instant::now();
        let result = match NatsStore::open(clustered.stream.clone(), settings.clone(), &mut tenants, sinks) {
            Err(mast_nats::NatsError::Outdated) => {
                match mast_migrate::migrate_cluster(&clustered.stream, &settings) {
                    Ok(()) => continue,
                    Err(error) => Err(error),
                }
            }
            result => result,
        };
        match result {
            // The store gives up earlier only on an error that waiting cannot fix.
            Err(error @ mast_nats::NatsError::NoJetStream(_))
                if started.elapsed() >= clustered.stream.start_timeout =>
            {
                mast_base::warn!("waiting for the cluster: {error}");
            }
            result => break result,
        }
    };
    let (store, restored) = opened.map_err(|e| format!("the cluster's store: {e}"))?;
    Ok((OpenStore::Shared(store), restored, state, registry))
}

/// Opens the embedded store, and derives the tenants from its admin records.
pub(super) fn open_store(
    config: &Config,
    platform: &dyn Platform,
    clock: Clock,
    health: &Health,
    new_sinks: impl Fn() -> Vec<Box<dyn Sink>>,
) -> Result<Opened, String> {
    let (mut state, mut registry) = (State::default(), Registry::default());
    let mut tenants = |records: &[AdminRecord]| {
        state = State::read(records)?;
        registry = registry_of(config, &state).map_err(|(name, e)| format!("tenant {name:?}: {e:?}"))?;
        Ok(registry.clone())
    };
    let place = Place::of(&config.data_dir);
    if let Some(place) = &place {
        place.finish_interrupted().map_err(|e| format!("cannot finish the salvage of the store: {e}"))?;
    }
    let mut opened = open_directory(config, platform, clock, &mut tenants, new_sinks());
    if let Err(error) = &opened
        && let Some(place) = &place
        && error.kind() == io::ErrorKind::InvalidData
        && config.store.on_damage == OnDamage::Salvage
    {
        mast_base::warn!(%error, "the store is damaged; copying its intact data, as store.on_damage says");
        let salvaged = platform.entropy().and_then(|entropy| place.salvage(&error.to_string(), entropy));
        salvaged.map_err(|failure| format!("{error}\nThe automatic salvage failed: {failure}"))?;
        opened = open_directory(config, platform, clock, &mut tenants, new_sinks());
    }
    let (store, restored) = opened.map_err(|e| e.to_string())?;
    if let Some(place) = place {
        place.raise_alarm(health);
    }
    if let OpenStore::Own(store) = &store {
        store.client().expect_needs();
    }
    Ok((store, restored, state, registry))
}

/// Opens the store in the data directory. The error is `ResourceBusy` if another process has it open, and `InvalidData` if it is
/// damaged.
pub(super) fn open_directory(
    config: &Config,
    platform: &dyn Platform,
    clock: Clock,
    tenants: TenantsOf<'_>,
    sinks: Vec<Box<dyn Sink>>,
) -> io::Result<(OpenStore, Vec<Restored>)> {
    let entropy = platform.entropy()?;
    let mut options = StoreOptions::new(Arc::new(move || clock.without_steps()), entropy);
    options.shards = sinks.len() - 1;
    options.segment_bytes = config.store.segment_size;
    let budget = Budget::of(config);
    // A segment's index is built in memory. A commit may fill half of a segment.
    options.segment_bytes =
        options.segment_bytes.min((budget.share(8) as u64).max(3 * u64::from(config.mqtt.max_packet_size)));
    options.max_commit_bytes = options.max_commit_bytes.min(options.segment_bytes / 2);
    if config.store.max_bytes > 0 {
        options.max_bytes = config.store.max_bytes;
    }
    options.ring_bytes = usize::try_from(config.store.tail_ring).unwrap_or(usize::MAX).min(budget.share(32));
    options.checkpoint_interval = config.store.checkpoint_interval;
    options.checkpoint_bytes =
        usize::try_from(config.store.checkpoint_bytes).unwrap_or(usize::MAX).min(budget.share(64));
    options.state_cache_bytes = options.state_cache_bytes.min(budget.share(32));
    options.batch_bytes = options.batch_bytes.min(budget.share(128));
    options.congestion_bytes = budget.share(32);
    options.index_bytes = budget.share(16);
    options.retained_bytes = Some(budget.retained());
    options.min_free_bytes = config.store.reserve_bytes;
    options.trim.min_retention = config.store.min_age;
    options.trim.retention_bytes = MIN_AGE_BYTES;
    options.trim.max_age = config.offline.max_age;
    if config.limits.max_offline_bytes_per_tenant > 0 {
        options.trim.tenant_bytes = config.limits.max_offline_bytes_per_tenant;
    }
    let dir = config.data_dir.join("store");
    // Makes room for recovery, during which nothing watches the budget.
    if platform.owns_process() {
        reclaim::release_code();
    }
    let opened = platform.open_store(&dir, options, tenants, sinks);
    let (store, restored) = opened.map_err(|error| {
        let kind = match error {
            StoreError::Locked { .. } => io::ErrorKind::ResourceBusy,
            StoreError::Corrupt { .. } | StoreError::State { .. } => io::ErrorKind::InvalidData,
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, format!("store {}: {error}", dir.display()))
    })?;
    store.client().watch_clock(clock);
    // Makes room for what the shards are about to restore.
    reclaim::release_free_memory();
    if platform.owns_process() {
        reclaim::release_code();
    }
    Ok((OpenStore::Own(store), restored))
}
