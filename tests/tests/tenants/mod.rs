//! Isolation, limits and fair shares of tenants.

mod bare_names;
mod deletion;
mod fair_logins;
mod fair_requests;
mod fair_shares;
mod identity;
mod impersonation;
mod incidents;
mod isolation;
mod limit_ceilings;
mod limits;
mod ownership;
mod references;
mod removal;
mod service_changes;
mod service_dead_letters;
mod services;
mod shard_time;
mod side_effects;
mod usage;
