//! The I/O of connectors: MQTT bridges, webhooks, Kafka and NATS.
//!
//! A [`Link`] holds a connector's session with this broker. [`deliver`] moves its messages to and from the target, and
//! reconnects for as long as the link exists.

mod batches;
mod dial;
mod http;
#[cfg(feature = "kafka")]
mod kafka;
mod link;
mod mqtt;
mod nats;
mod pacer;
mod read_ahead;
mod record;
mod resources;
#[cfg(feature = "kafka")]
mod socks;
mod status;
mod threads;

pub(crate) use dial::Reach;
pub(crate) use link::{Link, LinkError};
pub(crate) use resources::{Account, Resources};
pub(crate) use status::{Snapshot, State, Status};
pub(crate) use threads::Threads;

use crate::config::connector::{Address, Connector, ConnectorType};
use batches::{Batch, Sink};
use std::convert::Infallible;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The error of a Kafka connector in a build without Kafka. The connector keeps its backlog.
const NO_KAFKA: &str = "this build of mast has no Kafka client: rebuild it with the `kafka` feature";

/// A connector with the node's settings that it depends on.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Target {
    pub connector: Connector,
    pub reach: Reach,
    /// Identifies the connector to the target. It is the same on every edge.
    pub identity: String,
    /// `cluster.name`, which prefixes the NATS subjects and streams that connectors must not touch.
    pub cluster: String,
}

/// Why an attempt ended. Its message is shown to the tenant, so it never contains a response body.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    message: String,
    /// The retry delay that the target requested.
    retry_after: Duration,
}

impl Failure {
    fn new(message: impl Display) -> Failure {
        Failure { message: message.to_string(), retry_after: Duration::ZERO }
    }
}

impl Target {
    /// Applies the connector's timeout to one operation on the target.
    async fn timed<T>(&self, step: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let outcome = tokio::time::timeout(self.connector.keys.timeout, step).await;
        outcome.unwrap_or_else(|_| Err(Failure::new("timed out")))
    }

    /// Checks the certificates and credentials without contacting the target.
    pub fn check(&self) -> Result<(), Failure> {
        if !cfg!(feature = "kafka") && self.connector.kind == ConnectorType::Kafka {
            return Err(Failure::new(NO_KAFKA));
        }
        if self.connector.addresses.iter().any(|address| address.tls) {
            dial::tls_config(&self.connector.keys)?;
        }
        nats::check(self)
    }

    /// Connects to each address and logs in, without sending a message. Returns each one's outcome.
    pub async fn test(self: Arc<Self>, account: Arc<Account>) -> Vec<(String, Result<(), Failure>)> {
        let mut outcomes = Vec::new();
        for address in &self.connector.addresses {
            let outcome = match self.connector.kind {
                ConnectorType::Mqtt => mqtt::test(&self, &account, address).await,
                ConnectorType::Http => http::Webhook::open(&self, &account, address).await.map(drop),
                #[cfg(feature = "kafka")]
                ConnectorType::Kafka => kafka::Producer::open(&self, &account, address).await.map(drop),
                #[cfg(not(feature = "kafka"))]
                ConnectorType::Kafka => Err(Failure::new(NO_KAFKA)),
                ConnectorType::Nats => nats::test(&self, &account, address).await,
            };
            outcomes.push((address.authority(), outcome));
        }
        outcomes
    }
}

/// State that is kept across connection attempts.
struct Progress {
    batch: Batch,
    /// The remote broker has refused Mosquitto's bridge flag.
    plain_mqtt: bool,
}

async fn attempt(
    link: &Link,
    target: &Arc<Target>,
    address: &Address,
    progress: &mut Progress,
) -> Result<Infallible, Failure> {
    match target.connector.kind {
        ConnectorType::Mqtt => mqtt::run(link, target, address, &mut progress.plain_mqtt).await,
        ConnectorType::Http => {
            http::Webhook::open(target, link.account(), address)
                .await?
                .run(link, target, &mut progress.batch)
                .await
        }
        #[cfg(not(feature = "kafka"))]
        ConnectorType::Kafka => Err(Failure::new(NO_KAFKA)),
        #[cfg(feature = "kafka")]
        ConnectorType::Kafka => {
            kafka::Producer::open(target, link.account(), address)
                .await?
                .run(link, target, &mut progress.batch)
                .await
        }
        ConnectorType::Nats => nats::run(link, target, address, &mut progress.batch).await,
    }
}

/// Moves messages until it is cancelled. It tries the addresses in order, and pauses after the last one.
pub(crate) async fn deliver(link: &Link, target: &Arc<Target>) -> Infallible {
    let Connector { keys, addresses, .. } = &target.connector;
    link.start();
    if !keys.enabled {
        link.set_state(State::Disabled);
        return std::future::pending().await;
    }
    link.set_state(State::Connecting);
    let (mut progress, mut pause) = (Progress { batch: Batch::default(), plain_mqtt: false }, keys.retry_min);
    loop {
        let mut retry_after = Duration::ZERO;
        for address in addresses {
            let (started, finished_count) = (Instant::now(), link.finished_count());
            let failure = tokio::select! {
                Err(failure) = attempt(link, target, address, &mut progress) => failure,
                failure = link.revoked() => failure,
            };
            if link.release_memory() {
                progress.batch.release();
            }
            let was_healthy = link.is_connected()
                && (link.finished_count() != finished_count || started.elapsed() > keys.retry_max);
            link.fail(format!("{}: {failure}", address.authority()));
            retry_after = retry_after.max(failure.retry_after);
            if was_healthy {
                pause = keys.retry_min;
                break;
            }
        }
        // Jitter keeps many brokers from reconnecting at the same moment.
        let jitter = crate::entropy::entropy().unwrap_or_default() % 250;
        tokio::time::sleep(retry_after.max(pause - pause * jitter as u32 / 1000)).await;
        pause = keys.retry_max.min(2 * pause);
    }
}
