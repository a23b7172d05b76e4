//! Bridges, webhooks, Kafka, NATS and databases.

mod access;
mod bridges;
mod databases;
mod erasures;
mod expressions;
pub mod faults;
mod hostile_servers;
pub mod integrations;
mod kafka;
mod local;
mod postgres_servers;
mod postgres_tables;
mod recipes;
mod rejections;
mod route_changes;
mod runs;
mod shared_admin;
mod shared_targets;
mod shares;
mod side_queue;
mod simple_servers;
mod target_settings;
mod url_mistakes;
mod values;
