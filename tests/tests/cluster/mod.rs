//! Clusters of real processes: roles, membership, handover and failures.

mod buckets;
mod clients;
mod clocks;
mod damage;
mod drain;
mod external_nats;
mod failures;
mod fleet;
mod growth;
mod handover;
mod interest;
mod listeners;
mod log;
mod members;
mod pressure;
mod reconnects;
mod recovery;
mod roles;
mod server_upgrade;
mod short_outages;
mod sick_nodes;
mod sick_rounds;
mod smoke;
mod store;
mod tenants;
mod trimming;
