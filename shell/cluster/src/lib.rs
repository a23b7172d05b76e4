//! The cluster roles: a core runs nats-server with JetStream, and an edge connects to the cores.
//!
//! - [`binary`] finds nats-server, [`conf`] writes its configuration, [`process`] keeps it running and [`server_log`]
//!   forwards its log.
//! - [`core`] runs a core node, [`core_data`] describes its directory, and [`monitor`] tracks JetStream's health.
//! - [`link`](mod@link) connects an edge to the cluster, and `leaf` starts its leaf node.
//! - `replicas` verifies a core node's data, `scouts` moves an edge away from a sick core node, and `clocks` compares clocks.
//! - [`credentials`] derives the members' passwords, and [`certificates`] reloads their TLS files.
//! - `authority` derives certificates from a cluster token, and `own_certificate` renews them.
//! - [`members`] carries heartbeats and requests between nodes.
//!
//! This crate touches the server's process and directory, and NATS. It never reaches a shard or a client.

mod authority;
pub mod binary;
mod catch_up;
pub mod certificates;
pub mod child;
mod clocks;
pub mod conf;
pub mod core;
pub mod core_data;
pub mod credentials;
pub mod embedded;
mod gather;
mod go_runtime;
mod growth;
mod interrupted_writes;
mod leadership;
mod leaf;
pub mod link;
pub mod members;
mod mismatch;
pub mod monitor;
pub mod moves;
mod own_certificate;
pub mod process;
pub mod recovery;
mod replicas;
mod scouts;
pub mod server_log;
pub mod size_limit;
pub mod status;

pub use link::{Guard, Link, start_link};

use async_nats::{Client, ConnectOptions};
use mast_nats::log::INFO_SUBJECT;
use std::time::Duration;

/// The timeout for connecting to a NATS server and for requests to it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// User and password.
pub type Login = (String, String);

/// Makes one attempt to connect. Once connected, the client reconnects automatically.
async fn connect(servers: &[String], login: Option<&Login>) -> Result<Client, String> {
    connect_with(ConnectOptions::new().ignore_discovered_servers(), servers, login).await
}

async fn connect_with(
    options: ConnectOptions,
    servers: &[String],
    login: Option<&Login>,
) -> Result<Client, String> {
    let mut options = options
        .name("mast")
        .ping_interval(Duration::from_secs(1))
        .connection_timeout(REQUEST_TIMEOUT)
        .max_reconnects(None)
        .reconnect_delay_callback(|tries| Duration::from_millis((20 << tries.min(5)) as u64));
    if let Some((user, password)) = login {
        options = options.user_and_password(user.clone(), password.clone());
    }
    options.connect(servers.to_vec()).await.map_err(|e| e.to_string())
}
