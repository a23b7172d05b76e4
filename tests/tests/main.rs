//! Tests of the broker, with one module per subject. They share a binary, because each binary links the whole broker.

mod access;
mod admin;
mod cluster;
mod cluster_store;
mod compatibility;
mod connectors;
mod console;
mod delivery;
mod import;
mod mqtt;
mod operations;
mod store;
mod structure;
mod support;
mod tenants;
