//! Applies a new [`ShardConfig`] to a running shard.

use crate::config::ShardConfig;
use crate::delivery::{offline, permissions};
use crate::ids::NodeId;
use crate::policy::TenantPolicies;
use crate::settings::Settings;
use crate::shard::{Shard, delayed, erasures, service_checks};
use crate::tenant::Tenancy;
use alloc::collections::BTreeSet;
use core::mem;

pub(super) fn apply(shard: &mut Shard, config: ShardConfig) {
    let ShardConfig { settings, tenancy, policies, loaders } = config;
    shard.cx.rules_version += 1;
    // Permissions depend on both the rules and the policies, so replace everything before following any of it.
    let former_settings = mem::replace(&mut *shard.cx.clients.settings, settings);
    let former_policies = mem::replace(&mut shard.cx.policies, policies);
    let former_loaders = mem::replace(&mut shard.cx.loaders, loaders);
    let former_tenancy = mem::take(&mut shard.cx.tenancy);
    let known_tenants = shard.cx.tenants.len();
    shard.cx.set_tenancy(tenancy);

    follow_policies(shard, &former_policies);
    follow_loaders(shard, &former_loaders);
    permissions::refresh(&mut shard.cx, &former_tenancy.rules);
    follow_limits(shard, &former_settings, &former_tenancy, known_tenants);
    if shard.cx.clients.settings.max_age_ms < former_settings.max_age_ms {
        delayed::max_age_lowered(shard);
    }
}

fn follow_policies(shard: &mut Shard, former: &TenantPolicies) {
    let changed = shard.cx.policies.changed_since(former);
    if changed.is_empty() {
        return;
    }
    erasures::follow_policies(shard, former, &changed);
    service_checks::follow_policies(&mut shard.cx, former, &changed);
    shard.follow_presence(former, &changed);
    shard.adapt_lease();
    shard.groups.follow_declarations(&mut shard.cx, &changed);
}

/// Takes over the sessions of the restores that have ended.
fn follow_loaders(shard: &mut Shard, former: &BTreeSet<NodeId>) {
    for node in former - &shard.cx.loaders {
        shard.search_again(node);
    }
}

fn follow_limits(shard: &mut Shard, former_settings: &Settings, former: &Tenancy, known_tenants: usize) {
    let tenants = shard.cx.tenants_with_new_limits(former);
    // New tenants have no sessions yet.
    let old = &tenants[..tenants.partition_point(|id| (id.0 as usize) < known_tenants)];
    let was_limited = shard.quotas.has_offline_limits(old);
    shard.quotas.apply_limits_of(&mut shard.cx, &tenants);
    shard.scans.cache().load_if_limited(&mut shard.cx, &shard.quotas, tenants.iter().copied());
    let has_same_node_limits = shard.cx.clients.settings.has_same_backlog_limits(former_settings);
    if !has_same_node_limits || was_limited || shard.quotas.has_offline_limits(old) {
        offline::offline_limits_changed(&mut shard.cx);
    }
}
