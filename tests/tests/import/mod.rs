//! Importing a Mosquitto installation.

mod bridge_parity;
pub mod cases;
mod data;
mod differential;
