//! Logs in to a connector's database.

use crate::{Failure, Target, dial};
use mast_config::connector::{Address, ConnectorKeys};
use mast_net::egress::postgres::{self, LoginError, Server};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_postgres::Client;
use tokio_rustls::client::TlsStream;

impl From<Failure> for LoginError {
    fn from(failure: Failure) -> LoginError {
        LoginError::Other(failure.message)
    }
}

impl From<LoginError> for Failure {
    fn from(error: LoginError) -> Failure {
        Failure::new(error)
    }
}

struct TargetServer<'a> {
    target: &'a Target,
    address: &'a Address,
}

impl Server for TargetServer<'_> {
    fn address(&self) -> &Address {
        self.address
    }

    fn username(&self) -> &str {
        self.target.connector.keys.username.as_deref().unwrap_or_default()
    }

    fn password(&self) -> &str {
        self.target.connector.keys.password.as_deref().unwrap_or_default()
    }

    async fn dial(&self) -> Result<TcpStream, String> {
        dial::connect(self.target, self.address).await.map_err(|failure| failure.message)
    }

    async fn secure(&self, stream: TcpStream) -> Result<TlsStream<TcpStream>, String> {
        let keys = &self.target.connector.keys;
        let verify_host = keys.verify_host && self.address.parameter("sslmode") != Some("verify-ca");
        let config = dial::tls_config(&ConnectorKeys { verify_host, ..keys.clone() })
            .map_err(|failure| failure.message)?;
        dial::handshake(config, self.address, stream).await.map_err(|failure| failure.message)
    }
}

/// Returns the client, and a set that owns the connection's task.
pub(super) async fn connect(target: &Target, address: &Address) -> Result<(Client, JoinSet<()>), LoginError> {
    postgres::connect(&TargetServer { target, address }).await
}
