//! What a driver tells a shard about its place in the node, and about the node's configuration.

use crate::cluster::ClusterConfig;
use crate::ids::{NodeId, ShardIx};
use crate::policy::TenantPolicies;
use crate::settings::Settings;
use crate::tenant::Tenancy;
use alloc::collections::BTreeSet;

/// The parameters that are fixed for the life of a shard.
#[derive(Clone, Copy, Debug)]
pub struct ShardIdentity {
    /// This shard's index.
    pub shard: ShardIx,
    /// Number of shards on the node.
    pub shards: u16,
    /// Seeds hashes and random choices, and identifies this run of the node.
    pub seed: u64,
    /// Seed of the coarse interest keys. It must be the same for all shards of a node.
    pub interest_seed: u64,
    /// Set if the node is part of a cluster.
    pub cluster: Option<ClusterConfig>,
}

/// The configuration of all shards of a node. It is one value so that changes apply atomically.
#[derive(Clone, Debug, Default)]
pub struct ShardConfig {
    /// The node's settings.
    pub settings: Settings,
    /// The node's tenants, with their rules and limits.
    pub tenancy: Tenancy,
    /// The tenants' features.
    pub policies: TenantPolicies,
    /// The owners of the sessions and groups that restores are still writing. They have no lease, yet the shards leave their
    /// records alone while they are listed here.
    pub loaders: BTreeSet<NodeId>,
}

crate::field::fields! {
    ShardIdentity { shard, shards, seed, interest_seed, cluster }
    ShardConfig { settings, tenancy, policies, loaders }
}
