//! Finds the leader of each partition, through any broker that is known.

use super::broker::Broker;
use super::connection::Client;
use super::{RETRY_INTERVAL, describe, topic_name};
use crate::Failure;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{MetadataRequest, MetadataResponse};
use mast_base::sync::lock;
use mast_config::connector::Address;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

const MAX_SEEDS: usize = 8;
const MAX_HOST_BYTES: usize = 255;

/// The brokers to ask for metadata, starting with the one that answered last.
#[derive(Clone, Default)]
pub(super) struct Seeds(Arc<Mutex<VecDeque<Address>>>);

pub(super) struct Cluster {
    client: Client,
    bootstrap: Address,
    seeds: Seeds,
    /// By host and port.
    brokers: Mutex<BTreeMap<String, Arc<Broker>>>,
    leaders: Mutex<Vec<Option<Arc<Broker>>>>,
    /// The latest refresh's time and outcome, which the partitions share.
    refreshed: tokio::sync::Mutex<Option<(Instant, Result<(), String>)>>,
}

impl Cluster {
    pub fn new(client: Client, bootstrap: Address, seeds: Seeds) -> Cluster {
        let refreshed = tokio::sync::Mutex::new(None);
        Cluster { client, bootstrap, seeds, brokers: Mutex::default(), leaders: Mutex::default(), refreshed }
    }

    pub fn partitions(&self) -> usize {
        lock(&self.leaders).len()
    }

    pub fn leader(&self, partition: usize) -> Option<Arc<Broker>> {
        lock(&self.leaders).get(partition).cloned().flatten()
    }

    pub async fn test_leaders(&self) -> Result<(), Failure> {
        let leaders = lock(&self.leaders).clone();
        if let Some(partition) = leaders.iter().position(Option::is_none) {
            return Err(Failure::new(format!("partition {partition} has no leader")));
        }
        let request = self.metadata_request();
        let brokers = lock(&self.brokers).clone();
        for (address, broker) in brokers {
            if leaders.iter().flatten().any(|leader| Arc::ptr_eq(leader, &broker)) {
                self.client.target.timed(broker.call(&request)).await.map_err(|failure| {
                    Failure::new(format!(
                        "Kafka advertises {address}, which does not work ({failure}): check its advertised.listeners"
                    ))
                })?;
                broker.close_unused();
            }
        }
        Ok(())
    }

    fn metadata_request(&self) -> MetadataRequest {
        let topic = MetadataRequestTopic::default().with_name(Some(topic_name(&self.client.target)));
        MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(false)
    }

    pub fn close_unused(&self) {
        for broker in lock(&self.brokers).values() {
            broker.close_unused();
        }
    }

    fn broker(&self, address: &Address) -> Arc<Broker> {
        let create = || Arc::new(Broker::new(self.client.clone(), address.clone()));
        Arc::clone(lock(&self.brokers).entry(address.authority()).or_insert_with(create))
    }

    pub async fn refresh(&self) -> Result<(), Failure> {
        let mut refreshed = self.refreshed.lock().await;
        if let Some((at, outcome)) = &*refreshed
            && at.elapsed() < RETRY_INTERVAL
        {
            return outcome.clone().map_err(Failure::new);
        }
        let outcome = self.fetch().await.map_err(|failure| failure.message);
        *refreshed = Some((Instant::now(), outcome.clone()));
        outcome.map_err(Failure::new)
    }

    async fn fetch(&self) -> Result<(), Failure> {
        let target = &self.client.target;
        let request = self.metadata_request();
        let mut candidates = lock(&self.seeds.0).clone();
        if !candidates.contains(&self.bootstrap) {
            candidates.push_back(self.bootstrap.clone());
        }
        let mut failure = Failure::new("no broker is known");
        for address in candidates {
            self.try_last(&address);
            let broker = self.broker(&address);
            match target.timed(broker.call(&request)).await {
                Ok(response) => return self.learn(&address, &response),
                Err(cause) => failure = cause,
            }
        }
        Err(failure)
    }

    /// If this broker stays silent until the refresh is cancelled, the next refresh starts with another.
    fn try_last(&self, address: &Address) {
        lock(&self.seeds.0).make_contiguous().sort_by_key(|seed| seed == address);
    }

    fn learn(&self, source: &Address, response: &MetadataResponse) -> Result<(), Failure> {
        let topic = response.topics.first().ok_or_else(|| Failure::new("the metadata lacks the topic"))?;
        if let Some(error) = ResponseError::try_from_code(topic.error_code) {
            return Err(Failure::new(describe(&self.client.target, error)));
        }
        if topic.partitions.is_empty() {
            return Err(Failure::new("the Kafka topic has no partitions"));
        }
        let mut seeds = VecDeque::new();
        let mut brokers = BTreeMap::new();
        for broker in response.brokers.iter().filter(|broker| broker.host.len() <= MAX_HOST_BYTES) {
            let Ok(port) = u16::try_from(broker.port) else { continue };
            let address = Address { host: broker.host.to_ascii_lowercase(), port, ..source.clone() };
            brokers.insert(broker.node_id.0, self.broker(&address));
            if address == *source {
                seeds.push_front(address);
            } else {
                seeds.push_back(address);
            }
            seeds.truncate(MAX_SEEDS);
        }
        let mut leaders = vec![None; topic.partitions.len()];
        for partition in &topic.partitions {
            if let Some(leader) = leaders.get_mut(partition.partition_index as usize) {
                *leader = brokers.get(&partition.leader_id.0).cloned();
            }
        }
        *lock(&self.leaders) = leaders;
        *lock(&self.seeds.0) = seeds;
        lock(&self.brokers).retain(|_, known| brokers.values().any(|broker| Arc::ptr_eq(broker, known)));
        Ok(())
    }
}
