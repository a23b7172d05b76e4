//! I/O around mast-core: configuration, authentication, listeners, the store, what operators see. No MQTT
//! rule lives here.

pub mod accept;
pub mod admin;
pub mod auth;
pub(crate) mod backup;
pub mod banner;
pub mod bench;
pub mod cli;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod config;
pub(crate) mod connector;
pub mod doctor;
pub mod driver;
pub mod engine;
pub(crate) mod entropy;
#[doc(hidden)]
pub mod import;
pub mod listen;
pub mod mailbox;
pub(crate) mod model;
pub mod nats;
pub mod obs;
pub mod platform;
pub mod rate;
pub mod recording;
pub mod serve;
pub mod store;
pub mod store_handle;
pub(crate) mod timestamp;
pub(crate) mod user_file;
