//! An idempotent Kafka producer. It waits for all in-sync replicas, and has one batch per partition at a time.

mod api;
mod broker;
mod cluster;
mod connection;
mod partition;

use super::http::oauth::Token;
use super::idle::{CHECK_INTERVAL, IdleTimer};
use super::record::Record;
use super::requests::{Replies, Request, Sink};
use super::{Account, Failure, Target};
use broker::Broker;
use cluster::{Cluster, Seeds};
use connection::Client;
use futures_util::FutureExt;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{InitProducerIdRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::NO_PRODUCER_ID;
use mast_base::clock::Clock;
use mast_base::sync::lock;
use mast_config::connector::{Address, Compression};
use mast_core::connector::dispatch::{Channel, Reply};
use partition::{Partition, Step};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How often a connector that is sending checks the number of partitions.
const METADATA_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How often a connector that was refused a producer ID asks again.
const PRODUCER_ID_INTERVAL: Duration = Duration::from_secs(2);
const MAX_THROTTLE_MS: i32 = 300_000;

/// The response to the last request for a producer ID.
#[derive(Clone, Copy, Default)]
enum ProducerId {
    #[default]
    Unknown,
    /// With its first epoch.
    Assigned(i64, i16),
    RefusedAt(Instant),
}

/// What outlives a [`Producer`]'s connections. A connector's main queue and side queue share it, so that a partition
/// takes its unconfirmed batch along when it moves.
#[derive(Default)]
pub(super) struct State {
    token: Arc<Token>,
    seeds: Seeds,
    producer_id: tokio::sync::Mutex<ProducerId>,
    /// A request locks its partition, because both queues can write to one after partitions were added.
    partitions: Mutex<BTreeMap<usize, Arc<tokio::sync::Mutex<Partition>>>>,
    /// Counts the calls of [`State::abandon_unconfirmed`].
    erasures: AtomicU64,
}

impl State {
    /// Gives up the unconfirmed batches, which may hold an erased message. A partition in use does so before its next attempt.
    pub fn abandon_unconfirmed(&self) {
        let erasures = self.erasures.fetch_add(1, Ordering::Relaxed) + 1;
        for partition in lock(&self.partitions).values() {
            if let Ok(mut partition) = partition.try_lock() {
                partition.follow_erasures(erasures);
            }
        }
    }
}

pub(super) struct Producer {
    target: Arc<Target>,
    state: Arc<State>,
    cluster: Cluster,
    /// The number of partitions when it connected.
    lanes: usize,
    /// The longest throttle time since it was last taken.
    throttle_ms: AtomicI32,
    idle: Mutex<IdleTimer>,
}

fn topic(target: &Target) -> &str {
    target.connector.keys.kafka_topic.as_deref().unwrap_or_default()
}

/// The Kafka key: the topic's level number `level`, counted from 1, or else the record's ordering key. A shared connector
/// puts the tenant first, or compaction would keep one tenant's record in place of another's.
fn key(record: &Record, level: usize) -> Cow<'_, str> {
    let chosen = level
        .checked_sub(1)
        .filter(|_| record.client.is_none())
        .and_then(|level| record.topic.split('/').nth(level));
    let own = chosen.unwrap_or_else(|| record.order_key());
    record.key_tenant.as_ref().map_or(Cow::Borrowed(own), |tenant| Cow::Owned(format!("{tenant}/{own}")))
}

/// Java's default partitioner, so that other producers put a key in the same partition.
fn hash(key: &str) -> u32 {
    murmur2::murmur2(key.as_bytes(), murmur2::KAFKA_SEED) & 0x7FFF_FFFF
}

fn topic_name(target: &Target) -> TopicName {
    TopicName(StrBytes::from_string(topic(target).to_owned()))
}

fn describe(target: &Target, error: ResponseError) -> String {
    let topic = topic(target);
    match error {
        ResponseError::UnknownTopicOrPartition => format!("the Kafka topic {topic} does not exist"),
        ResponseError::TopicAuthorizationFailed => {
            format!("Kafka denies access to the topic {topic}: add an ACL that allows Write")
        }
        _ => format!("Kafka error {error:?}"),
    }
}

fn busy(reason: String) -> Reply {
    Reply::Busy { reason, retry_after_ms: 0 }
}

impl Producer {
    pub async fn open(
        target: &Arc<Target>,
        account: &Arc<Account>,
        address: &Address,
        state: &Arc<State>,
    ) -> Result<Producer, Failure> {
        let client = Client {
            target: Arc::clone(target),
            account: Arc::clone(account),
            token: Arc::clone(&state.token),
        };
        let cluster = Cluster::new(client, address.clone(), state.seeds.clone());
        cluster.refresh().await?;
        Ok(Producer {
            target: Arc::clone(target),
            state: Arc::clone(state),
            lanes: cluster.partitions(),
            cluster,
            throttle_ms: AtomicI32::new(0),
            idle: Mutex::default(),
        })
    }

    /// Logs in at the leader of each partition, whose address comes from Kafka and not from the connector's URL.
    pub async fn test_leaders(&self) -> Result<(), Failure> {
        self.cluster.test_leaders().await
    }

    /// Returns when the topic has another number of partitions and the open requests have ended.
    pub async fn partitions_changed(&self, link: &super::Link) {
        loop {
            let finished = link.update(|session| session.finished());
            tokio::time::sleep(METADATA_INTERVAL).await;
            link.watch(|session| !session.pending().is_empty() || session.finished() != finished).await;
            if self.cluster.refresh().await.is_ok() && self.cluster.partitions() != self.lanes {
                return link.finish_requests().await;
            }
        }
    }

    /// Returns when the topic has another number of partitions. It checks that only while messages are being sent.
    pub async fn partitions_changed_in_use(&self) {
        loop {
            tokio::time::sleep(METADATA_INTERVAL).await;
            let is_idle = lock(&self.idle).has_expired(Instant::now());
            if !is_idle && self.cluster.refresh().await.is_ok() && self.cluster.partitions() != self.lanes {
                return;
            }
        }
    }

    /// Closes the connections whenever nothing has been sent for a while. The next request opens them again.
    pub async fn close_idle(&self) -> ! {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if lock(&self.idle).has_expired(Instant::now()) {
                self.cluster.close_unused();
            }
        }
    }

    fn partition(&self, lane: usize) -> Arc<tokio::sync::Mutex<Partition>> {
        Arc::clone(lock(&self.state.partitions).entry(lane).or_default())
    }

    async fn assign_producer_id(&self, partition: &mut Partition, broker: &Broker) -> Result<(), Failure> {
        let mut shared = self.state.producer_id.lock().await;
        let must_fetch = match *shared {
            ProducerId::Unknown => true,
            ProducerId::Assigned(..) => partition.is_exhausted(),
            ProducerId::RefusedAt(time) => time.elapsed() >= PRODUCER_ID_INTERVAL,
        };
        if must_fetch {
            let response = broker.call(&InitProducerIdRequest::default().with_transactional_id(None)).await?;
            *shared = match ResponseError::try_from_code(response.error_code) {
                None => ProducerId::Assigned(response.producer_id.0, response.producer_epoch),
                // Before Kafka 2.8, idempotence needs its own permission.
                Some(ResponseError::ClusterAuthorizationFailed | ResponseError::UnsupportedVersion) => {
                    ProducerId::RefusedAt(Instant::now())
                }
                Some(error) => return Err(Failure::new(describe(&self.target, error))),
            };
        }
        match *shared {
            ProducerId::Assigned(id, epoch) => partition.start(id, epoch),
            ProducerId::Unknown | ProducerId::RefusedAt(_) => partition.start(NO_PRODUCER_ID, 0),
        }
        Ok(())
    }

    /// Follows a change of leader without the dispatcher's backoff, which would lengthen the pause.
    async fn produce(&self, Request { account, lane, records, .. }: Request<'_>) -> Reply {
        let records = Vec::from_iter(records.iter().map(|(record, _)| &**record));
        let mut reason = "timed out".to_owned();
        // The dispatcher ignores a reply after its own timeout, and would send the records again.
        let deadline = Instant::now() + self.target.connector.keys.timeout * 9 / 10;
        let Ok(mut partition) = timeout_at(deadline, self.partition(lane).lock_owned()).await else {
            return busy(reason);
        };
        let attempts = async {
            loop {
                match self.attempt(account, lane, &mut partition, &records).await {
                    Ok(reply) => return reply,
                    Err(failure) => reason = failure.message,
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
                if let Err(failure) = self.cluster.refresh().await {
                    return busy(failure.message);
                }
            }
        };
        let reply = timeout_at(deadline, attempts).await;
        partition.charge(account);
        reply.unwrap_or_else(|_| busy(reason))
    }

    /// Fails if another attempt may soon succeed.
    async fn attempt(
        &self,
        account: &Account,
        lane: usize,
        partition: &mut Partition,
        records: &[&Record],
    ) -> Result<Reply, Failure> {
        if self.cluster.leader(lane).is_none() {
            self.cluster.refresh().await?;
        }
        let Some(leader) = self.cluster.leader(lane) else {
            return Ok(busy(format!("partition {lane} has no leader")));
        };
        let keys = &self.target.connector.keys;
        partition.retry_idempotence();
        loop {
            partition.follow_erasures(self.state.erasures.load(Ordering::Relaxed));
            let mut next = || partition.step(records, keys, Clock::wall());
            let step =
                if keys.compression == Compression::None { next() } else { account.in_turn(next).await }?;
            let is_first_try = matches!(step, Step::Send(_));
            let batch = match step {
                Step::Done => return Ok(Reply::Accepted),
                Step::GetProducerId => {
                    self.assign_producer_id(partition, &leader).await?;
                    continue;
                }
                Step::Send(batch) | Step::Resend(batch) => batch,
            };
            let receipt = leader.produce(lane as i32, batch).await?;
            self.throttle_ms.fetch_max(receipt.throttle_ms, Ordering::Relaxed);
            let Some(error) = receipt.error else {
                if is_first_try {
                    partition.complete_request();
                    return Ok(Reply::Accepted);
                }
                partition.confirm();
                continue;
            };
            let reason = describe(&self.target, error);
            match error {
                ResponseError::DuplicateSequenceNumber => partition.confirm(),
                ResponseError::MessageTooLarge
                | ResponseError::RecordListTooLarge
                | ResponseError::InvalidTimestamp
                | ResponseError::InvalidRecord => {
                    partition.abandon();
                    // A repeated batch can have records of another request.
                    if is_first_try {
                        // Waiting only makes a record older. The other errors can be a mistake in the topic's settings.
                        return Ok(if error == ResponseError::InvalidTimestamp {
                            Reply::Unsendable(reason)
                        } else {
                            Reply::Rejected(reason)
                        });
                    }
                }
                ResponseError::OutOfOrderSequenceNumber
                | ResponseError::UnknownProducerId
                | ResponseError::InvalidProducerEpoch => {
                    partition.abandon();
                    return Err(Failure::new(reason));
                }
                // Event Hubs forgets its producer IDs when it restarts.
                ResponseError::InvalidProducerIdMapping => {
                    let refused = partition.forget_producer_id();
                    let mut shared = self.state.producer_id.lock().await;
                    if matches!(*shared, ProducerId::Assigned(id, _) if Some(id) == refused) {
                        *shared = ProducerId::Unknown;
                    }
                    return Err(Failure::new(reason));
                }
                ResponseError::NotLeaderOrFollower | ResponseError::UnknownTopicOrPartition => {
                    return Err(Failure::new(reason));
                }
                _ => return Ok(busy(reason)),
            }
        }
    }
}

impl Sink for Producer {
    fn channel(&self) -> Channel {
        Channel::Lanes { count: self.lanes, batch: self.target.connector.keys.batch, fail_separately: true }
    }

    fn key(&self, record: &Record) -> u32 {
        hash(&key(record, self.target.connector.keys.key_level))
    }

    async fn submit<'a>(
        &'a self,
        requests: Vec<Request<'a>>,
        replies: &mut Replies<'a>,
    ) -> Result<(), Failure> {
        lock(&self.idle).note_use(Instant::now());
        for request in requests {
            replies.push(async move { vec![(request.id, self.produce(request).await)] }.boxed());
        }
        Ok(())
    }

    fn take_pause(&self) -> Duration {
        Duration::from_millis(self.throttle_ms.swap(0, Ordering::Relaxed).clamp(0, MAX_THROTTLE_MS) as u64)
    }
}
