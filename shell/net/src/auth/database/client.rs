//! One connection to the database of users. It keeps no state between queries, so that it works through a pooler.

use super::QueryError;
use crate::egress::dial;
use crate::egress::postgres::errors::describe_row_error;
use crate::egress::postgres::{self, Server};
use mast_config::connector::Address;
use mast_config::postgres_auth::PostgresAuth;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_postgres::types::{ToSql, Type};
use tokio_rustls::client::TlsStream;

struct Destination<'a> {
    settings: &'a PostgresAuth,
    address: &'a Address,
    permitted: &'a [SocketAddr],
    tls: Option<Arc<ClientConfig>>,
}

impl Server for Destination<'_> {
    fn address(&self) -> &Address {
        self.address
    }

    fn username(&self) -> &str {
        self.settings.username.as_deref().unwrap_or_default()
    }

    fn password(&self) -> &str {
        self.settings.password.as_deref().unwrap_or_default()
    }

    async fn dial(&self) -> Result<TcpStream, String> {
        dial::connect_directly(self.permitted).await.map_err(|error| error.to_string())
    }

    async fn secure(&self, stream: TcpStream) -> Result<TlsStream<TcpStream>, String> {
        let config = self.tls.clone().ok_or("TLS is not configured")?;
        let name = ServerName::try_from(self.address.host.clone()).map_err(|error| error.to_string())?;
        dial::start_tls(config, name, stream).await.map_err(|error| format!("TLS: {error}"))
    }
}

pub(super) struct Client {
    client: tokio_postgres::Client,
    /// Owns the connection's task, and aborts it on drop.
    _task: JoinSet<()>,
}

impl Client {
    pub async fn connect(
        settings: &PostgresAuth,
        address: &Address,
        permitted: &[SocketAddr],
        tls: Option<Arc<ClientConfig>>,
    ) -> Result<Client, String> {
        let destination = Destination { settings, address, permitted, tls };
        let (client, task) = postgres::connect(&destination).await.map_err(|error| error.to_string())?;
        Ok(Client { client, _task: task })
    }

    /// The first row of the configured query as a JSON object. The server converts it, so columns can have any type.
    pub async fn first_row(
        &self,
        settings: &PostgresAuth,
        user: &str,
        client_id: &str,
    ) -> Result<Option<String>, QueryError> {
        // The server gives up first, and so frees its session.
        let limit_ms = settings.timeout.as_millis() * 9 / 10;
        let begin = format!("BEGIN READ ONLY; SET LOCAL statement_timeout = {limit_ms}");
        let query = settings.query.as_deref().unwrap_or_default().trim_end().trim_end_matches(';');
        let select = format!("SELECT to_jsonb(mast_user)::text FROM ({query}\n) AS mast_user LIMIT 1");
        let parameters: [(&(dyn ToSql + Sync), Type); 2] = [(&user, Type::TEXT), (&client_id, Type::TEXT)];
        // Polled in this order, the three requests take one round trip.
        let (begun, rows, ended) = futures_util::future::join3(
            self.client.batch_execute(&begin),
            self.client.query_typed(&select, &parameters),
            self.client.batch_execute("ROLLBACK"),
        )
        .await;
        let row = begun.and(rows).and_then(|rows| rows.first().map(|row| row.try_get(0)).transpose());
        match (row, ended) {
            (Ok(row), Ok(())) => Ok(row),
            (Err(error), Ok(())) => Err(QueryError::Refused(describe_row_error(&error))),
            (Err(error), Err(_)) | (Ok(_), Err(error)) => {
                Err(QueryError::Disconnected(describe_row_error(&error)))
            }
        }
    }
}
