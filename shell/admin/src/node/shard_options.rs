//! Builds the shards' [`ShardOptions`] from the configuration, the connectors, and the tenants' groups, streams and presence.

use crate::Admin;
use crate::objects::restores::RestoreObject;
use crate::objects::services::Phase;
use crate::state::Kind;
use crate::state::State;
use mast_base::model::declared::StreamObject;
use mast_base::model::declared::{ReceiptsObject, SparkplugObject};
use mast_base::model::erasure::ErasureObject;
use mast_base::model::problem::Problem;
use mast_base::sync::lock;
use mast_config::Config;
use mast_core::declared::StreamPolicy;
use mast_core::ids::NodeId;
use mast_core::options::ShardOptions;
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use mast_core::timeline::Timeline;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::watch;

/// The inputs that are neither configured nor stored.
#[derive(Default)]
pub struct Sources {
    /// It is held until the shards have the result, so that an older result cannot replace a newer one.
    inputs: Mutex<Inputs>,
    streams_changed: watch::Sender<()>,
}

#[derive(Default)]
struct Inputs {
    /// The tenants and filters whose QoS 0 messages connectors store.
    connector_filters: Vec<(String, String)>,
    /// By stream ID: the receive time of the newest message that was deleted before its time.
    evicted: BTreeMap<String, Wall>,
    /// By tenant: the revision of its authorization service's settings, and how long decisions are cached.
    services: BTreeMap<String, (u64, Duration)>,
}

impl Sources {
    /// Returns whether they have changed.
    pub(crate) fn set_connector_filters(&self, filters: Vec<(String, String)>) -> bool {
        let current = &mut lock(&self.inputs).connector_filters;
        let has_changed = *current != filters;
        *current = filters;
        has_changed
    }

    pub fn policy_of(&self, stream: &StreamObject) -> StreamPolicy {
        lock(&self.inputs).policy_of(stream)
    }

    pub(crate) fn set_service(&self, tenant: &str, service: Option<(u64, Duration)>) {
        let services = &mut lock(&self.inputs).services;
        match service {
            Some(service) => services.insert(tenant.to_owned(), service),
            None => services.remove(tenant),
        };
    }

    pub(crate) fn note_streams_changed(&self) {
        self.streams_changed.send_replace(());
    }

    pub(crate) fn watch_streams(&self) -> watch::Receiver<()> {
        self.streams_changed.subscribe()
    }
}

impl Inputs {
    fn policy_of(&self, stream: &StreamObject) -> StreamPolicy {
        stream.policy(self.evicted.get(&stream.id).copied().unwrap_or_default())
    }

    fn build(&self, config: &Config, registry: &Registry, state: &State) -> ShardOptions {
        let mut options = ShardOptions::default();
        options.set_emqx_prefixes(config.mqtt.emqx_prefixes);
        options.hide_usernames(!config.messages.show_usernames);
        config.messages.keep_qos0_topics.iter().for_each(|filter| options.store_qos0(None, filter));
        for (tenant, filter) in &self.connector_filters {
            registry.id(tenant).into_iter().for_each(|tenant| options.store_qos0(Some(tenant), filter));
        }
        for stream in state.streams.values().map(|stored| &stored.value) {
            let Some(tenant) = registry.id(&stream.tenant) else { continue };
            options.declare_stream(tenant, self.policy_of(stream));
            options.identify_stream(tenant, &stream.filter, stream.identity());
            options.start_history_after(tenant, &stream.filter, stream.history_start());
            if let Some(before) = stream.gap_before {
                options.add_history_gap(tenant, &stream.filter, Wall(before));
            }
            if stream.keep_qos0 {
                options.store_qos0_in_history(tenant, &stream.filter);
            }
        }
        for group in state.groups.values().map(|stored| &stored.value) {
            let Some(tenant) = registry.id(&group.tenant) else { continue };
            options.declare_group(tenant, &group.name, group.policy());
        }
        for group in state.service_groups().filter(|group| group.phase != Phase::Ending) {
            if let (Some(tenant), Some(service)) = (registry.id(&group.tenant), state.service(&group.service))
            {
                let declared = service.group(&group.tenant, &group.filter);
                options.declare_group(tenant, &declared.name, declared.policy());
            }
        }
        let presence = config.declared.presence.iter().chain(state.presence.keys().flatten());
        presence.filter_map(|tenant| registry.id(tenant)).for_each(|tenant| options.show_presence(tenant));
        for plan in state.plans().filter(|plan| plan.presence) {
            for tenant in state.tenants_of_plan(&plan.name).iter().filter_map(|tenant| registry.id(tenant)) {
                options.show_presence(tenant);
            }
        }
        let receipts = ReceiptsObject::table(state).keys().flatten();
        receipts.filter_map(|tenant| registry.id(tenant)).for_each(|tenant| options.send_receipts(tenant));
        for plan in state.plans().filter(|plan| plan.receipts) {
            for tenant in state.tenants_of_plan(&plan.name).iter().filter_map(|tenant| registry.id(tenant)) {
                options.send_receipts(tenant);
            }
        }
        let sparkplug = SparkplugObject::table(state).keys().flatten();
        sparkplug.filter_map(|tenant| registry.id(tenant)).for_each(|tenant| options.keep_births(tenant));
        for (tenant, (revision, cache_ttl)) in &self.services {
            let Some(tenant) = registry.id(tenant) else { continue };
            options.use_service(tenant, *revision, cache_ttl.as_millis() as u64);
        }
        for object in ErasureObject::table(state).values().map(|stored| &stored.value) {
            let Some(tenant) = registry.id(&object.tenant) else { continue };
            if let Some(number) = object.number {
                options.raise_erasure_number(tenant, number);
            }
            if object.finished.is_none() {
                object.add_to(&mut options, tenant, config.cluster.role != mast_config::Role::AllInOne);
            }
        }
        if config.cluster.role != mast_config::Role::AllInOne {
            for marker in RestoreObject::table(state).values() {
                options.add_loader(NodeId(marker.value.attempt));
            }
        }
        options
    }
}

/// What the shards start with. In a cluster, they can lead a group before the node is ready.
pub fn initial(config: &Config, registry: &Registry, state: &State) -> ShardOptions {
    Inputs::default().build(config, registry, state)
}

impl Admin {
    pub fn timeline(&self) -> Arc<Timeline> {
        self.control.store().timeline()
    }

    /// The time by which messages expire.
    pub fn steady_time(&self) -> Wall {
        self.timeline().steady(self.clock.now())
    }

    /// The system time from which a stream's history is complete.
    pub fn history_start(&self, policy: &StreamPolicy) -> Wall {
        policy.start_on(&self.timeline(), self.steady_time())
    }

    /// Returns whether the result is new to the shards.
    fn send_shard_options(&self, inputs: &Inputs) -> bool {
        let (config, registry) = (self.control.config(), self.control.registry());
        let options = inputs.build(&config, &registry, &self.state());
        self.control.set_shard_options(options)
    }

    /// Once this returns, all shards use the current settings.
    pub(crate) async fn apply_shard_options(&self) -> Result<(), Problem> {
        if !self.send_shard_options(&lock(&self.shard_options.inputs)) {
            return Ok(());
        }
        self.control.update_shards();
        self.settle().await
    }

    /// Tells the shards where limits have shortened a history.
    pub async fn note_evictions(&self) {
        let Some(usage) = self.control.store().history_use().await else { return };
        let timeline = self.timeline();
        let now = self.steady_time().0;
        let early = |stream: &StreamObject| {
            let evicted = usage.get(&stream.id)?.evicted;
            (timeline.moment_of(evicted).0 > now.saturating_sub(stream.keep_ms))
                .then(|| (stream.id.clone(), evicted))
        };
        let evicted = self.state().streams.values().filter_map(|stored| early(&stored.value)).collect();
        let mut inputs = lock(&self.shard_options.inputs);
        if inputs.evicted != evicted {
            inputs.evicted = evicted;
            self.send_shard_options(&inputs);
        }
    }
}
