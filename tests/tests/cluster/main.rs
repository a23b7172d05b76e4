//! Tests that need NATS servers.

mod cluster_clients;
mod cluster_drain;
mod cluster_listeners;
mod cluster_log;
mod cluster_members;
mod cluster_roles;
mod cluster_tenants;
mod model_cluster;
mod nats_admission;
mod nats_bad_responses;
mod nats_failures;
mod nats_janitor;
mod nats_retained_pages;
mod nats_simulation;
mod nats_stream;
mod store_contract_nats;
