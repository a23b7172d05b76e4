//! The shards' configuration. Its settings come from the function that a broker uses, so the simulator runs what ships.

use super::World;
use crate::scenario::{Knobs, Topology};
use mast_config::{Config, Durability, Place, Sources, WhenFull};
use mast_core::config::ShardConfig;
use mast_core::ids::TenantId;
use mast_core::policy::TenantPolicies;
use mast_core::settings::Settings;
use mast_core::tenant::Tenancy;
use mast_core::tenant::registry::Registry;
use std::sync::LazyLock;
use std::time::Duration;

/// The default configuration, with a budget that does not depend on the machine.
static DEFAULTS: LazyLock<Config> = LazyLock::new(|| {
    let variables = [("MAST__NODE__DATA_DIR", "/no/such/directory"), ("MAST__LIMITS__MEMORY_BUDGET", "1TiB")];
    let variables = variables.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let sources = Sources { place: Place { variables, is_root: false }, ..Sources::default() };
    sources.check(None).expect("the defaults are valid").0
});

/// What an operator would write for a scenario. Some values are smaller than their key allows, so that short runs reach the limits.
fn node_config(knobs: &Knobs) -> Config {
    let mut config = DEFAULTS.clone();
    config.mqtt.receive_maximum = knobs.receive_maximum;
    config.mqtt.max_inflight = knobs.max_inflight_out;
    config.mqtt.topic_alias_max = knobs.topic_alias_max;
    config.mqtt.topic_alias_max_out = knobs.topic_alias_out_max;
    config.mqtt.sys_interval = Duration::from_millis(knobs.sys_interval_ms);
    config.mqtt.emqx_prefixes = knobs.emqx_prefixes;
    config.limits.socket_buffer = knobs.out_high_water as u32;
    config.limits.max_queued_messages = knobs.queue_messages;
    config.limits.max_queued_bytes = knobs.queue_bytes as u64;
    config.limits.stall_timeout = Duration::from_millis(knobs.stall_ms);
    config.store.deadline = Duration::from_millis(knobs.store_deadline_ms);
    config.store.durability = match knobs.durability {
        0 => Durability::Memory,
        1 => Durability::Stored,
        _ => Durability::Synced,
    };
    config.offline.max_messages = knobs.offline_messages;
    config.offline.max_bytes = knobs.offline_bytes.unwrap_or(config.offline.max_bytes);
    config.offline.when_full =
        if knobs.offline_refuse_new { WhenFull::RefuseNew } else { WhenFull::DropOldest };
    config.offline.keep_qos0 = knobs.keep_qos0;
    config
}

pub(super) fn settings(knobs: &Knobs, topology: &Topology) -> Settings {
    // No key sets these sizes and intervals. Smaller ones bring rare interleavings into a short run.
    Settings {
        step_budget: knobs.step_budget,
        cursor_flush_ms: knobs.cursor_flush_ms,
        share_absence_ms: knobs.share_absence_ms,
        // Derived from another knob, so that stored scenarios keep their form.
        retained_memory: if knobs.cursor_flush_ms < 1000 && topology.nodes <= 1 { 400 } else { u64::MAX },
        ..mast_config::budget::settings(&node_config(knobs))
    }
}

impl World {
    /// The current configuration of a node's shards.
    pub(super) fn shard_config(&self, node: usize) -> ShardConfig {
        let served = self.joint.as_ref().and_then(|joint| joint.served(node));
        self.shard_config_for(served.unwrap_or_else(|| self.served()))
    }

    pub(super) fn shard_config_for(&self, registry: Registry) -> ShardConfig {
        let mut policies = TenantPolicies::default();
        let first = policies.entry(TenantId(0));
        self.scenario.declare(first);
        self.scenario.declare_presence(first);
        self.scenario.declare_receipts(first);
        self.operator.declare(&mut policies);
        let rules = self.tracker.permissions.rules(self.now, &registry);
        let tenancy = Tenancy { registry, rules, limits: self.limits() };
        ShardConfig { settings: Settings::clone(&self.settings), tenancy, policies, ..ShardConfig::default() }
    }
}
