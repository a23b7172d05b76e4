//! Clusters of real processes: roles, membership, handover and failures.

mod buckets;
mod clients;
mod drain;
mod external_nats;
mod failures;
mod growth;
mod handover;
mod interest;
mod listeners;
mod log;
mod members;
mod pressure;
mod recovery;
mod roles;
mod short_outages;
mod store;
mod tenants;
mod trimming;
