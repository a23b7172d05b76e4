//! Builds the shards' [`TenantPolicies`] from the configuration, the connectors, and the tenants' groups, streams and presence.

use crate::Admin;
use crate::objects::restores::RestoreObject;
use crate::objects::services::Phase;
use crate::objects::shared_connectors::MemberObject;
use crate::state::Kind;
use crate::state::State;
use mast_base::model::declared::StreamObject;
use mast_base::model::declared::{ReceiptsObject, SparkplugObject};
use mast_base::model::erasure::ErasureObject;
use mast_base::model::problem::Problem;
use mast_base::sync::lock;
use mast_config::Config;
use mast_config::connector::shared::marked_name;
use mast_core::config::ShardConfig;
use mast_core::connector::CONNECTOR_PREFIX;
use mast_core::declared::StreamPolicy;
use mast_core::ids::NodeId;
use mast_core::policy::{History, ServicePolicy, TenantPolicies, TenantPolicy};
use mast_core::tenant::Tenancy;
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use mast_core::timeline::Timeline;
use std::collections::{BTreeMap, BTreeSet};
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

/// What the running connectors need from the shards.
#[derive(Default, PartialEq)]
pub(crate) struct ConnectorNeeds {
    /// The tenants and filters whose QoS 0 messages are stored.
    pub qos0_filters: Vec<(String, String)>,
    /// The same for those that are also queued for offline clients.
    pub queued_qos0_filters: Vec<(String, String)>,
    /// By tenant, the bits of the wanted client events.
    pub client_events: BTreeMap<String, u8>,
}

#[derive(Default)]
struct Inputs {
    connectors: ConnectorNeeds,
    /// By stream ID: the receive time of the newest message that was deleted before its time.
    evicted: BTreeMap<String, Wall>,
    /// By tenant: the revision of its authorization service's settings, and how long decisions are cached.
    services: BTreeMap<String, (u64, Duration)>,
}

impl Sources {
    /// Returns whether they have changed.
    pub(crate) fn set_connector_needs(&self, needs: ConnectorNeeds) -> bool {
        let current = &mut lock(&self.inputs).connectors;
        let has_changed = *current != needs;
        *current = needs;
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

    fn build(&self, config: &Config, registry: &Registry, state: &State) -> TenantPolicies {
        let mut policies = TenantPolicies::default();
        let mut edit = |tenant: &str, change: &dyn Fn(&mut TenantPolicy)| {
            if let Some(tenant) = registry.id(tenant) {
                change(policies.entry(tenant));
            }
        };
        for (tenant, filter) in &self.connectors.qos0_filters {
            edit(tenant, &|policy| policy.history_qos0.insert(filter));
        }
        for (tenant, filter) in &self.connectors.queued_qos0_filters {
            edit(tenant, &|policy| policy.queued_qos0.insert(filter));
        }
        for (tenant, kinds) in &self.connectors.client_events {
            edit(tenant, &|policy| policy.client_events = *kinds);
        }
        for stream in state.streams.values().map(|stored| &stored.value) {
            edit(&stream.tenant, &|policy| self.declare_stream(policy, stream));
        }
        for group in state.groups.values().map(|stored| &stored.value) {
            edit(&group.tenant, &|policy| policy.declare_group(&group.name, group.policy()));
        }
        for group in state.service_groups().filter(|group| group.phase != Phase::Ending) {
            let Some(service) = state.service(&group.service) else { continue };
            let declared = service.group(&group.tenant, &group.filter);
            edit(&group.tenant, &|policy| {
                policy.declare_group(&declared.name, declared.policy());
                group.gaps.iter().for_each(|gap| policy.add_gap(&declared.name, gap));
            });
        }
        for member in MemberObject::table(state).values().map(|stored| &stored.value) {
            // Until the gap ends, its lowered subscriptions keep it from collecting.
            for gap in member.gaps.iter().filter(|gap| gap.end.is_some()) {
                let session = format!("{CONNECTOR_PREFIX}{}", marked_name(&member.connector));
                edit(&member.tenant, &|policy| policy.add_gap(&session, gap.clone()));
            }
        }
        for tenant in config.declared.presence.iter().chain(state.presence.keys().flatten()) {
            edit(tenant, &|policy| policy.presence = true);
        }
        for tenant in ReceiptsObject::table(state).keys().flatten() {
            edit(tenant, &|policy| policy.receipts = true);
        }
        for tenant in SparkplugObject::table(state).keys().flatten() {
            edit(tenant, &|policy| policy.sparkplug = true);
        }
        for plan in state.plans().filter(|plan| plan.presence || plan.receipts) {
            for tenant in state.tenants_of_plan(&plan.name).iter() {
                edit(tenant, &|policy| {
                    policy.presence |= plan.presence;
                    policy.receipts |= plan.receipts;
                });
            }
        }
        for (tenant, (revision, cache_ttl)) in &self.services {
            let service = ServicePolicy { revision: *revision, cache_ttl_ms: cache_ttl.as_millis() as u64 };
            edit(tenant, &|policy| policy.service = Some(service));
        }
        for object in ErasureObject::table(state).values().map(|stored| &stored.value) {
            edit(&object.tenant, &|policy| {
                policy.erasure_number = policy.erasure_number.max(object.number.unwrap_or(0));
                if object.finished.is_none() {
                    object.add_to(policy, is_clustered(config));
                }
            });
        }
        policies
    }

    fn declare_stream(&self, policy: &mut TenantPolicy, stream: &StreamObject) {
        let history = History {
            identity: stream.identity(),
            start: stream.history_start(),
            gap_before: stream.gap_before.map(Wall),
        };
        policy.declare_stream(self.policy_of(stream), history);
        if stream.keep_qos0 {
            policy.history_qos0.insert(&stream.filter);
        }
    }
}

fn is_clustered(config: &Config) -> bool {
    config.cluster.role != mast_config::Role::AllInOne
}

/// See [`ShardConfig::loaders`].
fn loaders(config: &Config, state: &State) -> BTreeSet<NodeId> {
    if !is_clustered(config) {
        return BTreeSet::new();
    }
    RestoreObject::table(state).values().map(|marker| NodeId(marker.value.attempt)).collect()
}

/// What the shards start with. In a cluster, they can lead a group before the node is ready.
pub fn initial(config: &Config, tenancy: Tenancy, state: &State) -> ShardConfig {
    let policies = Inputs::default().build(config, &tenancy.registry, state);
    ShardConfig {
        settings: mast_obs::budget::settings(config),
        tenancy,
        policies,
        loaders: loaders(config, state),
    }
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
    fn send_tenant_policies(&self, inputs: &Inputs) -> bool {
        let (config, registry) = (self.control.config(), self.control.registry());
        let state = self.state();
        let policies = inputs.build(&config, &registry, &state);
        let loaders = loaders(&config, &state);
        drop(state);
        self.control.set_tenant_policies(policies, loaders)
    }

    /// Once this returns, all shards use the current settings.
    pub(crate) async fn apply_tenant_policies(&self) -> Result<(), Problem> {
        if !self.send_tenant_policies(&lock(&self.shard_config.inputs)) {
            return Ok(());
        }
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
        let mut inputs = lock(&self.shard_config.inputs);
        if inputs.evicted != evicted {
            inputs.evicted = evicted;
            self.send_tenant_policies(&inputs);
        }
    }
}
