//! Users whose password hashes are in PostgreSQL, for the node or for one tenant. Only the user name and the client ID go to
//! the database, as bound parameters; mast checks the password itself. Rows are never cached.

#[cfg_attr(not(feature = "postgres"), path = "unsupported.rs")]
mod client;
mod go_auth_acl;
mod login;
mod row;

pub(super) use login::DatabaseLogin;

use super::hash::StoredHash;
use super::responses::Responses;
use super::tenant_identity::{Egress, MAX_CONNECTION_AGE, RequestError, tls_config};
use crate::egress::reach::Reach;
use crate::listen::outbound::{Exceptions, HostCheck, tls_config_with};
use arc_swap::ArcSwapOption;
use client::Client;
use mast_base::shares::{Charge, Shares, Turn, Turns};
use mast_base::sync::lock;
use mast_base::task;
use mast_base::user_file::pki::Pem;
use mast_config::connector::Address;
use mast_config::postgres_auth::PostgresAuth;
use mast_config::tenant_identity::InvalidSetting;
use rustls::{ClientConfig, RootCertStore};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// The node's connections use no tenant's share, so they can stay open for longer.
const MAX_NODE_CONNECTION_AGE: Duration = Duration::from_secs(60);
/// One tenant's logins cannot use the last of this many parts of the node's connections.
const CONNECTION_PARTS: usize = 8;

enum Owner {
    Node { default_tenant: Option<String> },
    Tenant(Egress),
}

#[derive(Debug, thiserror::Error)]
#[cfg_attr(not(feature = "postgres"), expect(dead_code, reason = "such a build sends no query"))]
enum QueryError {
    #[error("{0}")]
    Disconnected(String),
    #[error("{0}")]
    Refused(String),
}

struct Connection {
    client: Client,
    expires: Instant,
    _charge: Option<Charge>,
}

/// One database, with its connections.
pub struct Database {
    owner: Owner,
    settings: PostgresAuth,
    address: Address,
    /// Created by the first login, which knows the broker's [`Shares`].
    turns: OnceLock<Arc<Turns>>,
    idle: Arc<Mutex<Vec<Connection>>>,
    responses: Responses,
    /// The latest user's hash. An unknown user's password is checked against it, to take as long.
    decoy: ArcSwapOption<StoredHash>,
    /// Why the latest lookup failed.
    failure: ArcSwapOption<String>,
}

impl Database {
    /// `None` if no database is configured.
    pub(super) fn of_node(config: &mast_config::Config) -> Option<Database> {
        let owner = Owner::Node { default_tenant: config.default_tenant.clone() };
        Database::new(owner, config.postgres_auth.clone())
    }

    pub(super) fn of_tenant(settings: PostgresAuth, egress: Egress) -> Result<Database, InvalidSetting> {
        let database = Database::new(Owner::Tenant(egress), settings);
        let database = database.ok_or_else(|| InvalidSetting::new("url", "it is required"))?;
        database.tls()?;
        Ok(database)
    }

    fn new(owner: Owner, settings: PostgresAuth) -> Option<Database> {
        Some(Database {
            owner,
            address: settings.address()?,
            settings,
            turns: OnceLock::new(),
            idle: Arc::default(),
            responses: Responses::default(),
            decoy: ArcSwapOption::empty(),
            failure: ArcSwapOption::empty(),
        })
    }

    /// `None` if the URL does not require TLS.
    fn tls(&self) -> Result<Option<Arc<ClientConfig>>, InvalidSetting> {
        if !self.address.tls {
            return Ok(None);
        }
        let invalid = |error: &dyn std::fmt::Display| InvalidSetting::new("ca", error);
        let checks_host = self.address.parameter("sslmode") != Some("verify-ca");
        let Some(ca) = &self.settings.ca else {
            return if checks_host {
                tls_config(None).map(Some)
            } else {
                Err(invalid(&"verify-ca needs it"))
            };
        };
        let authorities =
            Pem::decode(ca.as_bytes()).and_then(Pem::certificates).map_err(|error| invalid(&error))?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities.iter().cloned());
        let check = if checks_host { HostCheck::Dialled } else { HostCheck::Off };
        // PostgreSQL's manual creates a self-signed certificate that names the host only in its CN.
        let exceptions = Exceptions { authorities, pinned: true, common_name: true, v1: false };
        let config = tls_config_with(roots, (check, exceptions), None).map_err(|error| invalid(&error))?;
        Ok(Some(Arc::new(config)))
    }

    /// Why the latest lookup on this node failed.
    pub fn failure(&self) -> Option<Arc<String>> {
        self.failure.load_full()
    }

    /// Checks that the server may be reached, without contacting it.
    pub async fn check(&self) -> Result<(), RequestError> {
        let resolved = self.resolve(self.charge().await?);
        tokio::time::timeout(self.settings.timeout, resolved)
            .await
            .map_err(|_| RequestError::TimedOut)?
            .map(drop)
    }

    async fn charge(&self) -> Result<Option<Charge>, RequestError> {
        match &self.owner {
            Owner::Node { .. } => Ok(None),
            Owner::Tenant(egress) => egress.charge(&self.responses, self.settings.timeout).await.map(Some),
        }
    }

    async fn resolve(
        &self,
        charge: Option<Charge>,
    ) -> Result<(Vec<std::net::SocketAddr>, Option<Charge>), RequestError> {
        let Address { host, port, .. } = &self.address;
        match &self.owner {
            Owner::Node { .. } => {
                Ok((Reach::Anywhere.resolve(host, *port).await.map_err(RequestError::failed)?, charge))
            }
            Owner::Tenant(egress) => egress.resolve(host, *port, charge).await,
        }
    }

    /// Waits until `tenant` may send a query. It is charged for the time that it holds the turn.
    async fn turn(&self, shares: &Arc<Shares>, tenant: &str) -> Result<Turn, RequestError> {
        let PostgresAuth { max_connections, timeout, .. } = self.settings;
        let turns = self.turns.get_or_init(|| {
            let reserved = match self.owner {
                Owner::Node { .. } => max_connections / CONNECTION_PARTS,
                Owner::Tenant(_) => 0,
            };
            Turns::unlisted(shares, "postgres_auth", max_connections, max_connections - reserved)
        });
        let turn = self.responses.wait(timeout, turns.wait(tenant)).await;
        turn.ok_or(RequestError::TimedOut)?.map_err(|_| RequestError::Busy)
    }

    /// The user's row as JSON.
    async fn find(&self, _turn: Turn, user: &str, client_id: &str) -> Result<Option<String>, RequestError> {
        let timeout = self.settings.timeout;
        let idle = lock(&self.idle).pop();
        if let Some(connection) = idle {
            match tokio::time::timeout(timeout, self.query(connection, user, client_id)).await {
                // The server may have restarted, or closed the idle connection.
                Ok(Err(QueryError::Disconnected(_))) => {}
                Ok(outcome) => return outcome.map_err(RequestError::failed),
                Err(_) => {
                    // The others are probably just as silent.
                    lock(&self.idle).clear();
                    return Err(RequestError::TimedOut);
                }
            }
        }
        let charge = self.charge().await?;
        let lookup = async {
            let connection = self.connect(charge).await?;
            self.query(connection, user, client_id).await.map_err(RequestError::failed)
        };
        tokio::time::timeout(timeout, lookup).await.map_err(|_| RequestError::TimedOut)?
    }

    async fn connect(&self, charge: Option<Charge>) -> Result<Connection, RequestError> {
        let (addresses, charge) = self.resolve(charge).await?;
        let tls = self.tls().map_err(RequestError::failed)?;
        let client = Client::connect(&self.settings, &self.address, &addresses, tls).await;
        let client = client.map_err(RequestError::Failed)?;
        let age = if charge.is_some() { MAX_CONNECTION_AGE } else { MAX_NODE_CONNECTION_AGE };
        let expires = Instant::now() + age;
        let idle = Arc::downgrade(&self.idle);
        task::spawn(async move {
            tokio::time::sleep_until(expires).await;
            if let Some(idle) = idle.upgrade() {
                lock(&idle).retain(|connection| connection.expires > expires);
            }
        });
        Ok(Connection { client, expires, _charge: charge })
    }

    /// Runs the query, and offers the connection to the next login if it is still usable.
    async fn query(
        &self,
        connection: Connection,
        user: &str,
        client_id: &str,
    ) -> Result<Option<String>, QueryError> {
        let outcome = connection.client.first_row(&self.settings, user, client_id).await;
        if outcome.is_ok() {
            self.responses.add();
        }
        let mut idle = lock(&self.idle);
        if !matches!(outcome, Err(QueryError::Disconnected(_))) && Instant::now() < connection.expires {
            idle.push(connection);
        }
        outcome
    }
}
