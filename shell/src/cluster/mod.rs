//! The roles of a cluster: a core runs nats-server with JetStream, an edge has a link to the cores.
//!
//! [`binary`] finds nats-server, [`conf`] writes its configuration, [`process`] keeps it running and [`lines`] passes on
//! what it says; [`core`] makes a core of it and [`watch`] looks how the cluster is. [`link`](mod@link) is what an
//! edge's engine is given, and [`edge`] runs it. By [`members`] all know and ask each other.

pub mod binary;
mod catch_up;
pub mod child;
pub mod conf;
pub mod core;
pub mod credentials;
pub(crate) mod embedded;
mod growth;
pub mod lines;
pub mod link;
pub mod members;
pub mod process;
pub(crate) mod status;
pub mod watch;

// Released path.
pub use crate::engine::edge_role as edge;

pub use core::Core;
pub use edge::Edge;
pub use link::{Guard, Link, start_link};

use async_nats::{Client, ConnectOptions};
use std::time::Duration;

/// Where a core answers edges that ask how large the cluster is.
const INFO: &str = "mast.core.info";
/// How long an answer of a server is waited for.
const PATIENCE: Duration = Duration::from_secs(2);

/// User and password.
pub type Login = (String, String);

/// Tries once to connect; afterwards the connection is made again whenever it breaks.
async fn connect(servers: &[String], login: Option<&Login>) -> Result<Client, String> {
    connect_with(ConnectOptions::new(), servers, login).await
}

async fn connect_with(
    options: ConnectOptions,
    servers: &[String],
    login: Option<&Login>,
) -> Result<Client, String> {
    let mut options = options
        .name("mast")
        .ping_interval(Duration::from_secs(1))
        .connection_timeout(PATIENCE)
        .max_reconnects(None)
        .reconnect_delay_callback(|tries| Duration::from_millis((20 << tries.min(5)) as u64));
    if let Some((user, password)) = login {
        options = options.user_and_password(user.clone(), password.clone());
    }
    options.connect(servers.to_vec()).await.map_err(|e| e.to_string())
}
