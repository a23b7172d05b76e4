//! The core role: a supervised nats-server and no MQTT listeners.

use crate::identity::Move;
use crate::serve::{Context, Engine};
use mast_cluster::Guard;
use mast_cluster::certificates::CertificateWatch;
use mast_cluster::core::CoreServer;
use mast_config::Config;
use std::sync::Arc;
use tokio::runtime::Handle;

/// The engine of a core node.
pub struct Core {
    server: Server,
    _certificates: Option<CertificateWatch>,
}

enum Server {
    Plain(Box<CoreServer>),
    /// It has been started for a move.
    Linked(Guard),
}

impl Core {
    /// Starts the NATS server, and blocks until it responds.
    ///
    /// # Errors
    /// A message with the cause and a hint.
    pub fn start(context: Context) -> Result<Core, String> {
        let certificates =
            CertificateWatch::start(&context.config.cluster, &context.metrics, &context.health)?;
        let server = if Move::is_due(&context.config) {
            Server::Linked(super::moving::connect(&context)?.1)
        } else {
            let start = CoreServer::start(&context.config, &context.metrics, &context.health);
            Server::Plain(Box::new(Handle::current().block_on(start)?))
        };
        Ok(Core { server, _certificates: certificates })
    }
}

impl Engine for Core {
    fn reload(&mut self, _config: &Arc<Config>) -> Vec<String> {
        Vec::new()
    }

    async fn drain(&mut self) {
        match &self.server {
            Server::Plain(server) => server.drain().await,
            Server::Linked(guard) => guard.drain().await,
        }
    }

    async fn failed(&mut self) -> String {
        match &self.server {
            Server::Plain(server) => server.gone().await,
            Server::Linked(guard) => guard.failed().await,
        }
    }
}
