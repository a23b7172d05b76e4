//! Builds the shards' [`TenantPolicies`] from the configuration, the connectors, and the tenants' groups, streams and switches.
//! A change rebuilds only the policies of the tenants that it affects.

use crate::Admin;
use crate::objects::restores::RestoreObject;
use crate::objects::services::{Phase, ServiceGroupObject};
use crate::objects::shared_connectors::MemberObject;
use crate::state::Kind;
use crate::state::State;
use crate::state::changed::{Changed, Follower, Seen};
use mast_base::model::declared::{GroupObject, StreamObject};
use mast_base::model::erasure::ErasureObject;
use mast_base::model::problem::Problem;
use mast_base::model::switches::Switch;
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

/// What a tenant's connectors need from the shards.
#[derive(Default, PartialEq)]
pub(crate) struct ConnectorNeeds {
    /// The filters whose QoS 0 messages are stored.
    pub qos0_filters: Vec<String>,
    /// The same for those that are also queued for offline clients.
    pub queued_qos0_filters: Vec<String>,
    /// The bits of the wanted client events.
    pub client_events: u8,
}

#[derive(Default)]
struct Inputs {
    /// By tenant, if it needs anything.
    connectors: BTreeMap<String, ConnectorNeeds>,
    /// By stream ID: the receive time of the newest message that was deleted before its time.
    evicted: BTreeMap<String, Wall>,
    /// By tenant: the revision of its authorization service's settings, and how long decisions are cached.
    services: BTreeMap<String, (u64, Duration)>,
    /// The tenants for which one of the above has changed since `policies` was updated.
    changed: BTreeSet<String>,
    seen: Seen,
    policies: TenantPolicies,
}

impl Sources {
    /// Returns whether they have changed. `read` runs under the lock, so that older needs cannot replace newer ones.
    pub(crate) fn set_connector_needs(&self, tenant: &str, read: impl FnOnce() -> ConnectorNeeds) -> bool {
        let mut inputs = lock(&self.inputs);
        let needs = read();
        let former = inputs.connectors.remove(tenant).unwrap_or_default();
        let has_changed = former != needs;
        if needs != ConnectorNeeds::default() {
            inputs.connectors.insert(tenant.to_owned(), needs);
        }
        if has_changed {
            inputs.changed.insert(tenant.to_owned());
        }
        has_changed
    }

    pub fn policy_of(&self, stream: &StreamObject) -> StreamPolicy {
        lock(&self.inputs).policy_of(stream)
    }

    pub(crate) fn set_service(&self, tenant: &str, service: Option<(u64, Duration)>) {
        let mut inputs = lock(&self.inputs);
        match service {
            Some(service) => inputs.services.insert(tenant.to_owned(), service),
            None => inputs.services.remove(tenant),
        };
        inputs.changed.insert(tenant.to_owned());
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

    /// Rebuilds the policies of the tenants that have changed, and returns how many those are.
    fn update(
        &mut self,
        mut changed: Changed,
        config: &Arc<Config>,
        registry: &Registry,
        state: &State,
    ) -> usize {
        std::mem::take(&mut self.changed).iter().for_each(|tenant| changed.add(tenant));
        let tenants = self.seen.advance(&changed, config, registry);
        for &id in &tenants {
            let policy = registry.name(id).map(|tenant| self.build(config, state, tenant));
            self.policies.set(id, policy.unwrap_or_default());
        }
        tenants.len()
    }

    fn build(&self, config: &Config, state: &State, tenant: &str) -> TenantPolicy {
        let mut policy = TenantPolicy::default();
        if let Some(needs) = self.connectors.get(tenant) {
            needs.qos0_filters.iter().for_each(|filter| policy.history_qos0.insert(filter));
            needs.queued_qos0_filters.iter().for_each(|filter| policy.queued_qos0.insert(filter));
            policy.client_events = needs.client_events;
        }
        for stream in state.of_tenant::<StreamObject>(tenant) {
            self.declare_stream(&mut policy, &stream.value);
        }
        for group in state.of_tenant::<GroupObject>(tenant) {
            policy.declare_group(&group.value.name, group.value.policy());
        }
        add_memberships(&mut policy, state, tenant);
        for switch in Switch::ALL {
            switch.set_in(&mut policy, state.switch_source(config, switch, tenant).is_some());
        }
        policy.service = self.services.get(tenant).map(|(revision, cache_ttl)| ServicePolicy {
            revision: *revision,
            cache_ttl_ms: cache_ttl.as_millis() as u64,
        });
        for object in state.of_tenant::<ErasureObject>(tenant).map(|stored| &stored.value) {
            policy.erasure_number = policy.erasure_number.max(object.number.unwrap_or(0));
            if object.finished.is_none() {
                object.add_to(&mut policy, is_clustered(config));
            }
        }
        policy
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

/// Declares the groups of a tenant's services, and the gaps of those and of its shared connectors.
fn add_memberships(policy: &mut TenantPolicy, state: &State, tenant: &str) {
    let groups = state.of_tenant::<ServiceGroupObject>(tenant).map(|stored| &stored.value);
    for group in groups.filter(|group| group.phase != Phase::Ending) {
        let Some(service) = state.service(&group.service) else { continue };
        let declared = service.group(tenant, &group.filter);
        policy.declare_group(&declared.name, declared.policy());
        group.gaps.iter().for_each(|gap| policy.add_gap(&declared.name, gap));
    }
    for member in state.of_tenant::<MemberObject>(tenant).map(|stored| &stored.value) {
        // Until the gap ends, its lowered subscriptions keep it from collecting.
        for gap in member.gaps.iter().filter(|gap| gap.end.is_some()) {
            policy.add_gap(&format!("{CONNECTOR_PREFIX}{}", marked_name(&member.connector)), gap);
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
    let inputs = Inputs::default();
    let mut policies = TenantPolicies::default();
    for id in tenancy.registry.ids() {
        policies.set(id, inputs.build(config, state, tenancy.registry.name(id).unwrap_or_default()));
    }
    ShardConfig {
        settings: mast_config::budget::settings(config),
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
    fn send_tenant_policies(&self, inputs: &mut Inputs) -> bool {
        let config = self.control.config();
        let registry = self.control.registry();
        let state = self.state();
        let changed = self.catalog().take_changed(Follower::Policies);
        inputs.update(changed, &config, &registry, &state);
        let loaders = loaders(&config, &state);
        drop(state);
        self.control.set_tenant_policies(inputs.policies.clone(), loaders)
    }

    /// Once this returns, all shards use the current settings.
    pub(crate) async fn apply_tenant_policies(&self) -> Result<(), Problem> {
        if !self.send_tenant_policies(&mut lock(&self.shard_config.inputs)) {
            return Ok(());
        }
        self.settle().await
    }

    /// Tells the shards where limits have shortened a history.
    pub async fn note_evictions(&self) {
        let Some(evictions) = self.control.store().evictions().await else { return };
        let timeline = self.timeline();
        let now = self.steady_time().0;
        let early = |stream: &StreamObject| {
            let evicted = *evictions.get(&stream.id)?;
            (timeline.moment_of(evicted).0 > now.saturating_sub(stream.keep_ms))
                .then(|| (stream.id.clone(), evicted))
        };
        let evicted =
            BTreeMap::from_iter(self.state().streams.values().filter_map(|stored| early(&stored.value)));
        let mut inputs = lock(&self.shard_config.inputs);
        if inputs.evicted != evicted {
            for stream in self.state().streams.values().map(|stored| &stored.value) {
                if inputs.evicted.get(&stream.id) != evicted.get(&stream.id) {
                    inputs.changed.insert(stream.tenant.clone());
                }
            }
            inputs.evicted = evicted;
            self.send_tenant_policies(&mut inputs);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::plans::{AssignmentObject, PlanObject};
    use crate::state::catalog::Catalog;
    use mast_base::model::records::{Object, encode, key};
    use mast_base::model::switches::SparkplugObject;
    use mast_config::Place;
    use mast_core::store::port::CommittedRecord;
    use mast_core::store::position::Seq;

    struct Node {
        config: Arc<Config>,
        registry: Registry,
        state: State,
        catalog: Catalog,
        sources: Sources,
    }

    impl Node {
        fn new() -> Node {
            let place = Place { is_root: true, ..Place::default() };
            let config = mast_config::Sources { place, ..mast_config::Sources::default() }.load();
            Node {
                config: Arc::new(config.expect("the default configuration")),
                registry: Registry::default(),
                state: State::default(),
                catalog: Catalog::default(),
                sources: Sources::default(),
            }
        }

        fn write(&mut self, object: &impl Object) {
            let record = CommittedRecord { seq: Seq(1), key: key(object), value: encode(object).ok() };
            let followed = self.catalog.track(&mut self.state, &record.key, |state| state.follow(&record));
            followed.expect("a valid record");
        }

        /// The number of tenants that were rebuilt.
        fn update(&mut self) -> usize {
            let changed = self.catalog.take_changed(Follower::Policies);
            lock(&self.sources.inputs).update(changed, &self.config, &self.registry, &self.state)
        }

        fn policy(&self, tenant: &str) -> TenantPolicy {
            let id = self.registry.id(tenant).expect("a registered tenant");
            let mut policies = lock(&self.sources.inputs).policies.clone();
            policies.entry(id).clone()
        }

        /// Its objects are stored before it has an ID, as when the API creates it.
        fn add_tenant(&mut self, tenant: &str) {
            self.write(&AssignmentObject { tenant: tenant.into(), plan: "pro".into() });
            self.write(&StreamObject {
                tenant: tenant.into(),
                filter: "s/#".into(),
                ..StreamObject::default()
            });
            assert_eq!(self.update(), 0);
            self.registry = self.registry.with(tenant).expect("a valid name");
            assert_eq!(self.update(), 1);
        }
    }

    #[test]
    fn a_change_rebuilds_only_the_policies_of_its_tenants() {
        let mut node = Node::new();
        let plan = PlanObject { name: "pro".into(), presence: true, ..PlanObject::default() };
        node.write(&plan);
        for number in 0..300 {
            node.add_tenant(&format!("t{number}"));
        }
        assert!(node.policy("t299").presence);

        node.write(&SparkplugObject { tenant: "t1".into() });
        node.sources.set_service("t2", Some((1, Duration::ZERO)));
        let needs = || ConnectorNeeds { client_events: 1, ..ConnectorNeeds::default() };
        assert!(node.sources.set_connector_needs("t3", needs));
        assert!(!node.sources.set_connector_needs("t3", needs));
        assert_eq!(node.update(), 3);
        assert!(node.policy("t1").sparkplug);
        assert!(node.policy("t2").service.is_some());
        assert_eq!(node.policy("t3").client_events, 1);
        assert_eq!(node.update(), 0);

        node.write(&PlanObject { presence: false, ..plan });
        assert_eq!(node.update(), 300);
        assert!(!node.policy("t299").presence);
        node.config = Node::new().config;
        assert_eq!(node.update(), 300);
    }

    #[test]
    fn a_tenant_that_is_no_longer_served_loses_its_policy() {
        let mut node = Node::new();
        node.add_tenant("acme");
        let policies = |node: &Node| lock(&node.sources.inputs).policies.clone();
        assert_eq!(policies(&node).changed_since(&TenantPolicies::default()).len(), 1);
        node.registry = node.registry.without(node.registry.id("acme").expect("a registered tenant"));
        assert_eq!(node.update(), 1);
        assert!(policies(&node).changed_since(&TenantPolicies::default()).is_empty());
    }
}
