//! Importing a Mosquitto or EMQX installation.

mod bridge_parity;
pub mod cases;
mod chains;
mod data;
mod databases;
mod differential;
mod emqx;
mod emqx_files;
mod emqx_input;
mod emqx_layers;
mod emqx_rules;
mod emqx_versions;
