//! Installing, configuring, observing and backing up a broker.

mod alarm_events;
mod backup_cost;
pub mod backups;
mod cluster_restores;
mod devices;
mod diagnosis;
mod erasures;
mod file_limits;
mod files;
mod first_run;
mod growth_in_place;
mod hardening;
mod idle_memory;
mod interrupted_tools;
mod load_balancer;
mod memory_budget;
mod one_binary;
mod online_restores;
mod open_metrics;
mod recording;
mod recording_while_running;
mod requests;
mod s3_backups;
mod scheduled_backups;
mod service_manager;
mod soak;
mod troubleshooting;
