//! Bridges, webhooks, Kafka, NATS and databases.

mod access;
mod bridges;
mod databases;
mod expressions;
pub mod faults;
mod hostile_servers;
pub mod integrations;
mod postgres_servers;
mod recipes;
mod shares;
mod target_settings;
mod values;
