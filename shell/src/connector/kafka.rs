//! A Kafka producer. It waits for all in-sync replicas, and has one request per partition at a time.

use super::batches::{Request, Sink, send_concurrently};
use super::record::Record;
use super::resources::Sockets;
use super::socks::Relay;
use super::{Account, Failure, Reach, Target, dial};
use crate::clock::Clock;
use crate::config::connector::{Address, Sasl};
use rskafka::BackoffConfig;
use rskafka::chrono::DateTime;
use rskafka::client::error::{Error, ProtocolError};
use rskafka::client::partition::{Compression, PartitionClient, UnknownTopicHandling};
use rskafka::client::{Client, ClientBuilder, Credentials, SaslConfig};
use std::sync::Arc;
use std::time::Duration;

/// The range of the limit on a response, which is 1/256 of the memory budget.
const RESPONSE_BYTES: (usize, usize) = (1 << 20, 16 << 20);
/// The client keeps one connection per partition.
const MAX_PARTITIONS: usize = 1024;

pub(super) struct Producer {
    partitions: Vec<Partition>,
    key_level: usize,
    relay: Option<Relay>,
    /// For the bootstrap and metadata connections. A relay charges its own.
    _sockets: Option<Sockets>,
}

/// The producer for one partition. It connects to the partition's leader on the first record.
struct Partition {
    target: Arc<Target>,
    cluster: Arc<Client>,
    number: i32,
    client: Option<PartitionClient>,
    /// `None` if a relay charges the connection.
    account: Option<Arc<Account>>,
    socket: Option<Sockets>,
}

fn topic(target: &Target) -> &str {
    target.connector.keys.kafka_topic.as_deref().unwrap_or_default()
}

/// The Kafka key: the topic's level number `level`, counted from 1, or else the record's ordering key.
fn key(record: &Record, level: usize) -> &str {
    let chosen = level
        .checked_sub(1)
        .filter(|_| record.client.is_none())
        .and_then(|level| record.topic.split('/').nth(level));
    chosen.unwrap_or_else(|| record.order_key())
}

/// Java's default partitioner, so that other producers put a key in the same partition.
fn hash(key: &str) -> usize {
    (murmur2::murmur2(key.as_bytes(), murmur2::KAFKA_SEED) & 0x7FFF_FFFF) as usize
}

impl Producer {
    pub async fn open(
        target: &Arc<Target>,
        account: &Arc<Account>,
        address: &Address,
    ) -> Result<Producer, Failure> {
        let max_response_bytes = (account.max_charge() / 8).clamp(RESPONSE_BYTES.0, RESPONSE_BYTES.1);
        let keys = &target.connector.keys;
        // Short, because the connector retries with its own backoff and reports the error.
        let backoff = BackoffConfig { deadline: Some(Duration::from_secs(1)), ..BackoffConfig::default() };
        let mut builder = ClientBuilder::new(vec![address.authority()])
            .client_id(&*target.identity)
            .max_message_size(max_response_bytes)
            .backoff_config(backoff);
        let is_direct = target.reach == Reach::Anywhere;
        if address.tls && is_direct {
            builder = builder.tls_config(Arc::new(dial::tls_config(keys)?));
        }
        if let Some(username) = keys.username.clone() {
            let credentials = Credentials::new(username, keys.password.clone().unwrap_or_default());
            builder = builder.sasl_config(match keys.sasl {
                Sasl::Plain => SaslConfig::Plain(credentials),
                Sasl::ScramSha256 => SaslConfig::ScramSha256(credentials),
                Sasl::ScramSha512 => SaslConfig::ScramSha512(credentials),
            });
        }
        let mut producer =
            Producer { partitions: Vec::new(), key_level: keys.key_level, relay: None, _sockets: None };
        if is_direct {
            producer._sockets = Some(account.sockets(2)?);
        } else {
            let relay = Relay::start(target, account, address.tls, max_response_bytes).await?;
            builder = builder.socks5_proxy(relay.address().to_string()).client_id(relay.client_id());
            producer.relay = Some(relay);
        }
        let describe = async {
            let cluster = Arc::new(builder.build().await.map_err(Failure::new)?);
            let topics = cluster.list_topics().await.map_err(Failure::new)?;
            let found =
                topics.into_iter().find(|found| found.name == topic(target) && !found.partitions.is_empty());
            let found = found
                .ok_or_else(|| Failure::new(format!("the Kafka topic {} does not exist", topic(target))))?;
            if found.partitions.len() > MAX_PARTITIONS {
                return Err(Failure::new(format!(
                    "the Kafka topic exceeds the limit of {MAX_PARTITIONS} partitions"
                )));
            }
            let partition = |number| Partition {
                target: Arc::clone(target),
                cluster: Arc::clone(&cluster),
                number,
                client: None,
                account: is_direct.then(|| Arc::clone(account)),
                socket: None,
            };
            Ok(found.partitions.into_iter().map(partition).collect())
        };
        // The metadata of all topics is several times larger once it is parsed.
        let memory =
            target.timed(async { Ok(account.reserve_inbound(4 * max_response_bytes).await) }).await?;
        let described = tokio::select! {
            described = target.timed(describe) => described,
            failure = account.revoked(Some(&memory)) => Err(failure),
        };
        producer.partitions = described.map_err(|failure| producer.cause_of(failure))?;
        Ok(producer)
    }

    /// Prefers the relay's error, because the Kafka client sees only a closed socket.
    fn cause_of(&self, failure: Failure) -> Failure {
        self.relay.as_ref().and_then(Relay::take_failure).unwrap_or(failure)
    }
}

impl Sink for Producer {
    async fn send(&mut self, batch: &mut [Record]) -> Result<(), Failure> {
        let (level, size) = (self.key_level, batch.len());
        let sent =
            send_concurrently(&mut self.partitions, batch, size, |record| hash(key(record, level))).await;
        sent.map_err(|failure| self.cause_of(failure))
    }
}

impl Request for Partition {
    async fn request(&mut self, records: &[&mut Record]) -> Result<Option<String>, Failure> {
        let Partition { target, cluster, number, client, account, socket } = self;
        if let (Some(account), None) = (account, &socket) {
            *socket = Some(account.sockets(1)?);
        }
        let timestamp = DateTime::from_timestamp_millis(Clock::wall().0 as i64).unwrap_or_default();
        let convert = |record: &&mut Record| rskafka::record::Record {
            key: Some(key(record, target.connector.keys.key_level).into()),
            value: Some(record.body.to_vec()),
            headers: record
                .headers
                .iter()
                .map(|(name, value)| (name.clone(), value.clone().into_bytes()))
                .collect(),
            timestamp,
        };
        let records = records.iter().map(convert).collect();
        let produce = async {
            let connected = match client.take() {
                Some(connected) => connected,
                None => cluster
                    .partition_client(topic(target), *number, UnknownTopicHandling::Error)
                    .await
                    .map_err(Failure::new)?,
            };
            match client.insert(connected).produce(records, Compression::NoCompression).await {
                Ok(_) => Ok(None),
                Err(Error::ServerError {
                    protocol_error:
                        error @ (ProtocolError::MessageTooLarge
                        | ProtocolError::RecordListTooLarge
                        | ProtocolError::InvalidRecord),
                    ..
                }) => Ok(Some(format!("Kafka error {error}"))),
                Err(error) => Err(Failure::new(error)),
            }
        };
        target.timed(produce).await
    }
}
