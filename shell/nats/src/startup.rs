//! Starts the store's tasks, once [`super::open`] has read its state.

use super::api::Api;
use super::connection::Transport;
use super::feed::{self, TenantCreationTimes};
use super::lane::Lane;
use super::log::{Log, LogSettings};
use super::open::{self, InitialState};
use super::ordered::homing::watch_home;
use super::shared::Shared;
use super::wire::Stored;
use super::{NatsClient, NatsError, NatsOptions};
use crate::timeout::AdaptiveTimeout;
use mast_base::sync::lock;
use mast_base::task;
use mast_core::store::port::Restored;
use mast_core::tenant::registry::Registry;
use mast_store::{AdminRecord, Sink, TenantsOf};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// The state that was read at startup.
pub(super) struct Startup {
    pub options: NatsOptions,
    pub found: InitialState,
    /// The raw records, including tombstones.
    pub records: Vec<Stored>,
    pub registry: Registry,
    pub restored: Vec<Restored>,
}

/// A store whose tasks are running.
pub(super) struct Started {
    pub client: NatsClient,
    pub lanes: Vec<JoinHandle<()>>,
    pub restored: Vec<Restored>,
}

impl Startup {
    pub fn new(
        options: NatsOptions,
        mut found: InitialState,
        tenants: TenantsOf<'_>,
    ) -> Result<Startup, NatsError> {
        let records = found.kept.values().cloned().collect();
        let (registry, restored) = open::restore(&options, &mut found, tenants)?;
        Ok(Startup { options, found, records, registry, restored })
    }

    /// The state that the store's tasks share.
    pub fn shared(&self, sinks: Vec<Box<dyn Sink>>) -> Arc<Shared> {
        let Startup { options, found, registry, restored, .. } = self;
        let shared = Shared::new(options.clone(), found.api.clone(), registry.clone(), sinks, found.head);
        note_restored(&shared, restored);
        Arc::new(shared)
    }

    /// Spawns the store's tasks on the current runtime.
    pub async fn start(self, settings: LogSettings, sinks: Vec<Box<dyn Sink>>) -> Result<Started, NatsError> {
        let shared = self.shared(sinks);
        let Startup { found, records, mut restored, .. } = self;
        let log =
            Log::start(Arc::clone(&shared), settings, &records, &mut restored).await.map_err(|error| {
                NatsError::Stream { name: shared.api.stream().to_owned(), reason: error.to_string() }
            })?;
        task::spawn(watch_home(Arc::clone(&shared)));
        let creation_times = TenantCreationTimes::read(&restored);
        // Consumes the state bucket and delivers changes of the shared keys to the shards.
        task::spawn(feed::follow_state(
            Arc::clone(&shared),
            Arc::clone(&log),
            found.head + 1,
            creation_times,
        ));
        Ok(Started::new(shared, log, found.markers, restored))
    }
}

/// Notes the other edges, and the tenants that are being deleted.
fn note_restored(shared: &Shared, restored: &[Restored]) {
    for record in restored {
        if let Restored::Key { key, value, .. } = record {
            lock(&shared.peers).record_seen(key, true);
            feed::note_pending_deletion(shared, key, value);
        }
    }
}

impl Started {
    /// Spawns the task that serves barriers, and one lane for each entry of `markers`, which is the sequence of that
    /// lane's last marker.
    pub fn new(shared: Arc<Shared>, log: Arc<Log>, markers: Vec<u64>, restored: Vec<Restored>) -> Started {
        let spawn_lane = |(ix, last)| {
            let shared = Arc::clone(&shared);
            task::spawn(async move {
                match Lane::open(Arc::clone(&shared), ix, last).await {
                    Ok(lane) => lane.run().await,
                    Err(error) => shared.set_fault(&format!("lane {ix}"), Some(error.to_string())),
                }
            })
        };
        let lanes = markers.into_iter().enumerate().map(spawn_lane).collect();
        task::spawn(feed::fences(Arc::clone(&shared)));
        Started { client: NatsClient { shared, runtime: Handle::current(), log }, lanes, restored }
    }
}

/// Opens a store on the current runtime and runs it until that ends.
pub async fn open_on_current_runtime(
    options: NatsOptions,
    settings: LogSettings,
    registry: Registry,
    sinks: Vec<Box<dyn Sink>>,
) -> Result<NatsClient, NatsError> {
    let found = open::open_buckets(open::connect_both(&options).await?, &options, &settings).await?;
    let startup = Startup::new(options, found, &mut |_| Ok(registry.clone()))?;
    Ok(startup.start(settings, sinks).await?.client)
}

/// Opens the store on the current runtime, over one transport for writes and one for reads. For the simulator.
pub async fn open_in_memory(
    transports: [Arc<dyn Transport>; 2],
    options: NatsOptions,
    settings: LogSettings,
    mut tenants: impl FnMut(&[AdminRecord]) -> Result<Registry, String>,
    sinks: Vec<Box<dyn Sink>>,
) -> Result<(NatsClient, Vec<Restored>), NatsError> {
    let timeout = AdaptiveTimeout::new(options.request_timeout());
    let apis = transports.map(|transport| Api::in_memory(transport, &options.stream(), timeout.clone()));
    let found = open::open_buckets(apis.into(), &options, &settings).await?;
    let started = Startup::new(options, found, &mut tenants)?.start(settings, sinks).await?;
    Ok((started.client, started.restored))
}
