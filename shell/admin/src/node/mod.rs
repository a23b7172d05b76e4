//! The admin layer's handles on the rest of the node: shards, listeners, authentication and limits.

pub mod client_binding;
pub mod control;
pub mod edge;
pub mod eviction;
pub(crate) mod hashing;
pub mod http_clients;
pub mod internal_client;
pub mod limit_layers;
pub(crate) mod limits;
pub mod lockout;
pub(crate) mod max_age;
mod plan_policies;
pub(crate) mod policies;
pub mod removed_tenants;
pub mod request_pools;
pub mod session_owners;
pub mod shard_config;
pub mod shard_rpc;
pub(crate) mod subscription_checks;
pub(crate) mod traces;
