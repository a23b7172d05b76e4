//! The I/O of connectors: MQTT bridges, webhooks, Kafka, NATS and PostgreSQL.
//!
//! A [`Link`] holds a connector's session with this broker. [`deliver`] moves its messages to and from the target, and
//! reconnects for as long as the link exists.
//!
//! This crate opens outgoing connections. It reaches the broker only as an MQTT client, and never a store.

mod attempts;
mod dial;
mod erasures;
mod http;
mod idle;
#[cfg(feature = "kafka")]
mod kafka;
mod link;
mod local;
mod mqtt;
mod nats;
mod pacer;
mod pool;
#[cfg(feature = "postgres")]
mod postgres;
pub mod preview;
mod read_ahead;
mod record;
mod remainder;
mod requests;
mod resources;
mod search_memory;
pub mod side_queue;
mod status;
mod table;
mod threads;

pub use attempts::deliver;
pub use http::chat;
pub use link::{Link, LinkError};
pub use local::OwnTenant;
pub use mast_net::egress::reach::Reach;
pub use pool::{Member, Pool};
pub use preview::preview;
pub use resources::{Account, Resources};
pub use status::{Snapshot, State, Status};
pub use table::ddl;
pub use threads::Threads;

use futures_util::future::BoxFuture;
use mast_config::connector::{Address, Connector, ConnectorType};
use mast_core::connector::dispatch::{Outcome, Policy};
use mast_core::identity::ConnectorOwner;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// The error of a Kafka connector in a build without Kafka. The connector keeps its backlog.
const NO_KAFKA: &str = "this build of mast has no Kafka client: rebuild it with the `kafka` feature";
const NO_POSTGRES: &str =
    "this build of mast has no PostgreSQL client: rebuild it with the `postgres` feature";

/// The shortest time without progress that is an alarm.
const MIN_STALL: Duration = Duration::from_secs(5);

/// A connector with the node's settings that it depends on.
#[derive(Clone, Debug, PartialEq)]
pub struct Target {
    /// Empty for the pool of a shared connector.
    pub tenant: String,
    /// All tenants of a shared connector have the same one, which names no tenant.
    pub connector: Arc<Connector>,
    pub reach: Reach,
    /// Decides which node rules apply to its sessions.
    pub owner: ConnectorOwner,
    /// Identifies the connector to the target. It is the same on every edge.
    pub identity: String,
    /// `cluster.name`, which prefixes the NATS subjects and streams that connectors must not touch.
    pub cluster: String,
    /// Set for one tenant of a shared connector.
    pub member: Option<Member>,
}

/// Why an attempt ended. Its message is shown to the tenant, so it never contains an HTTP response body.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    message: String,
}

impl Failure {
    fn of_sample(reason: impl Display) -> Failure {
        Failure::new(format!("the message cannot be stored: {reason}"))
    }

    fn new(message: impl Display) -> Failure {
        Failure { message: message.to_string() }
    }
}

/// State that is kept across connection attempts.
#[derive(Default)]
struct Progress {
    records: requests::Records,
    copies: local::StoredCopies,
    token: Arc<http::oauth::Token>,
    /// The remote broker has refused Mosquitto's bridge flag.
    plain_mqtt: bool,
    nats_idle: idle::IdleTimer,
    standing: pool::Standing,
    #[cfg(feature = "kafka")]
    kafka: Arc<kafka::State>,
}

impl Progress {
    /// Frees its copies of erased messages. No request may be in flight.
    fn forget_erased(&mut self, link: &Link) {
        link.update(|session| self.records.follow(session));
        #[cfg(feature = "kafka")]
        self.kafka.abandon_unconfirmed();
    }
}

impl Target {
    /// Applies the connector's timeout to one operation on the target.
    async fn timed<T>(&self, step: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let outcome = tokio::time::timeout(self.connector.keys.timeout, step).await;
        outcome.unwrap_or_else(|_| Err(Failure::new("timed out")))
    }

    pub fn policy(&self) -> Policy {
        let (keys, mut policy) = (&self.connector.keys, Policy::default());
        [policy.timeout_ms, policy.retry_min_ms, policy.retry_max_ms] =
            [keys.timeout, keys.retry_min, keys.retry_max].map(|time| time.as_millis() as u64);
        policy.rate = keys.rate;
        let has_limit = self.connector.is_set("batch") || self.connector.is_set("window");
        let sends_batches = matches!(
            self.connector.kind,
            ConnectorType::Http | ConnectorType::Kafka | ConnectorType::Postgres
        );
        policy.follows_latency = sends_batches && !has_limit;
        policy
    }

    /// A backlog that has not moved for this long is an alarm.
    pub fn stall_limit(&self) -> Duration {
        MIN_STALL.max(2 * self.connector.keys.timeout)
    }

    /// Checks the certificates and credentials without contacting the target.
    pub fn check(&self) -> Result<(), Failure> {
        if !cfg!(feature = "kafka") && self.connector.kind == ConnectorType::Kafka {
            return Err(Failure::new(NO_KAFKA));
        }
        if !cfg!(feature = "postgres") && self.connector.kind == ConnectorType::Postgres {
            return Err(Failure::new(NO_POSTGRES));
        }
        if self.connector.addresses.iter().any(|address| address.tls) {
            dial::tls_config(&self.connector.keys)?;
        }
        nats::check(self)
    }

    /// Connects to each address and logs in, and tries the `sample` if that leaves no trace or is meant for people. Returns each one's outcome.
    pub fn test(
        self: Arc<Self>,
        account: Arc<Account>,
        sample: Option<&mast_expression::Input<'_>>,
    ) -> BoxFuture<'static, Vec<(String, Result<(), Failure>)>> {
        let sample = sample.map(|input| record::Record::of_message(&self.connector, input, &mut 0));
        Box::pin(async move {
            let mut outcomes = Vec::new();
            for address in &self.connector.addresses {
                let outcome = match &sample {
                    Some(Err(Outcome::Rejected(_, reason))) => Err(Failure::of_sample(reason)),
                    Some(Ok(record)) => self.test_address(&account, address, Some(record)).await,
                    Some(Err(_)) | None => self.test_address(&account, address, None).await,
                };
                outcomes.push((address.authority(), outcome));
            }
            outcomes
        })
    }

    /// Whether [`Target::test`] delivers its sample.
    pub fn sends_test_message(&self) -> bool {
        self.connector.kind == ConnectorType::Http && chat::is_for_people(&self.connector)
    }

    /// Moves messages over one address. `Ok` asks for a new connection although nothing has failed.
    fn run<'a>(
        self: &'a Arc<Self>,
        link: &'a Link,
        address: &'a Address,
        progress: &'a mut Progress,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        // Each is boxed by itself, so that a tenant of a shared connector does not pay for the state of a connection.
        let Some(member) = &self.member else {
            return Box::pin(self.connect_and_run(link, address, progress));
        };
        Box::pin(async move {
            let Progress { records, standing, .. } = progress;
            let Err(failure) = pool::serve(member.pool(), link, self, records, standing).await;
            Err(failure)
        })
    }

    async fn connect_and_run(
        self: &Arc<Self>,
        link: &Link,
        address: &Address,
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        let Progress { records, token, plain_mqtt, nats_idle, .. } = progress;
        let Err(failure) = match self.connector.kind {
            ConnectorType::Mqtt => mqtt::run(link, self, address, plain_mqtt).await,
            ConnectorType::Http => {
                let webhook = http::Webhook::open(self, link.account(), address, token).await?;
                tokio::select! {
                    ended = requests::run(&webhook, link, self, records) => ended,
                    never = webhook.close_idle() => match never {},
                }
            }
            #[cfg(feature = "kafka")]
            ConnectorType::Kafka => {
                let producer = kafka::Producer::open(self, link.account(), address, &progress.kafka).await?;
                tokio::select! {
                    ended = requests::run(&producer, link, self, records) => ended,
                    () = producer.partitions_changed(link) => return Ok(()),
                    never = producer.close_idle() => match never {},
                }
            }
            #[cfg(not(feature = "kafka"))]
            ConnectorType::Kafka => Err(Failure::new(NO_KAFKA)),
            #[cfg(feature = "postgres")]
            ConnectorType::Postgres => {
                let database = postgres::Database::open(self, link.account(), address).await?;
                tokio::select! {
                    ended = requests::run(&database, link, self, records) => ended,
                    never = database.close_idle() => match never {},
                }
            }
            #[cfg(not(feature = "postgres"))]
            ConnectorType::Postgres => Err(Failure::new(NO_POSTGRES)),
            ConnectorType::Nats => tokio::select! {
                ended = nats::run(link, self, address, records) => ended,
                () = nats_idle.expired(link), if nats::only_sends(self) => {
                    link.watch(|session| !session.pending().is_empty()).await;
                    return Ok(());
                }
            },
            ConnectorType::Local => local::run(link, self, &mut progress.copies).await,
        };
        Err(failure)
    }

    async fn test_address(
        self: &Arc<Self>,
        account: &Arc<Account>,
        address: &Address,
        sample: Option<&record::Record>,
    ) -> Result<(), Failure> {
        match self.connector.kind {
            ConnectorType::Mqtt => mqtt::test(self, account, address).await,
            ConnectorType::Http => {
                let webhook = http::Webhook::open(self, account, address, &Arc::default()).await?;
                self.timed(webhook.test(account, sample)).await
            }
            #[cfg(feature = "kafka")]
            ConnectorType::Kafka => {
                kafka::Producer::open(self, account, address, &Arc::default()).await?.test_leaders().await
            }
            #[cfg(not(feature = "kafka"))]
            ConnectorType::Kafka => Err(Failure::new(NO_KAFKA)),
            #[cfg(feature = "postgres")]
            ConnectorType::Postgres => postgres::test(self, account, address, sample).await,
            #[cfg(not(feature = "postgres"))]
            ConnectorType::Postgres => Err(Failure::new(NO_POSTGRES)),
            ConnectorType::Nats => nats::test(self, account, address, sample).await,
            ConnectorType::Local => Ok(()),
        }
    }
}
