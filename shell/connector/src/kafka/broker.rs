//! Shares one connection among a broker's partitions. Batches that wait for it go into one request.

use super::api::Api;
use super::connection::{Client, Connection};
use super::topic_name;
use crate::Failure;
use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use mast_base::sync::lock;
use mast_config::connector::Address;
use std::collections::BTreeMap;
use std::sync::Mutex;
use tokio::sync::oneshot;

/// The limit of Event Hubs. A larger batch is sent alone.
const REQUEST_BYTES: usize = 1_000_000;
const ALL_REPLICAS: i16 = -1;

/// The broker's response for one batch.
pub(super) struct Receipt {
    pub error: Option<ResponseError>,
    pub throttle_ms: i32,
}

struct Write {
    partition: i32,
    batch: Bytes,
    receipt: oneshot::Sender<Result<Receipt, Failure>>,
}

pub(super) struct Broker {
    client: Client,
    address: Address,
    connection: tokio::sync::Mutex<Option<Connection>>,
    /// At most one for each partition.
    waiting: Mutex<Vec<Write>>,
}

impl Broker {
    pub fn new(client: Client, address: Address) -> Broker {
        Broker { client, address, connection: tokio::sync::Mutex::new(None), waiting: Mutex::default() }
    }

    /// Closes the connection, unless a request is using it.
    pub fn close_unused(&self) {
        if let Ok(mut slot) = self.connection.try_lock() {
            *slot = None;
        }
    }

    pub async fn call<A: Api>(&self, request: &A) -> Result<A::Response, Failure> {
        let mut slot = self.connection.lock().await;
        self.call_on(&mut slot, request).await
    }

    /// Only a connection that has answered returns to `slot`.
    async fn call_on<A: Api>(
        &self,
        slot: &mut Option<Connection>,
        request: &A,
    ) -> Result<A::Response, Failure> {
        // Kafka closes idle connections and expired logins, so only a new connection's failure counts.
        if let Some(mut connection) = slot.take()
            && let Ok(response) = connection.call(request).await
        {
            *slot = Some(connection);
            return Ok(response);
        }
        let name = |failure: Failure| Failure::new(format!("broker {}: {failure}", self.address.authority()));
        let mut connection = Connection::open(&self.client, &self.address).await.map_err(name)?;
        let response = connection.call(request).await.map_err(name)?;
        *slot = Some(connection);
        Ok(response)
    }

    pub async fn produce(&self, partition: i32, batch: Bytes) -> Result<Receipt, Failure> {
        let (receipt, mut received) = oneshot::channel();
        lock(&self.waiting).retain(|write| write.partition != partition);
        lock(&self.waiting).push(Write { partition, batch, receipt });
        // The other partitions of this step join the request.
        tokio::task::yield_now().await;
        loop {
            tokio::select! {
                biased;
                receipt = &mut received => {
                    return receipt.unwrap_or_else(|_| Err(Failure::new("no response for the partition")));
                }
                mut slot = self.connection.lock() => self.flush(&mut slot).await,
            }
        }
    }

    fn take_writes(&self) -> Vec<Write> {
        let mut waiting = lock(&self.waiting);
        waiting.retain(|write| !write.receipt.is_closed());
        let mut bytes = 0;
        let excess = waiting.iter().position(|write| {
            bytes += write.batch.len();
            bytes > REQUEST_BYTES
        });
        let count = excess.map_or(waiting.len(), |index| index.max(1));
        waiting.drain(..count).collect()
    }

    async fn flush(&self, slot: &mut Option<Connection>) {
        let target = &self.client.target;
        let mut topic = TopicProduceData::default().with_name(topic_name(target));
        let mut receipts = BTreeMap::new();
        for Write { partition, batch, receipt } in self.take_writes() {
            topic
                .partition_data
                .push(PartitionProduceData::default().with_index(partition).with_records(Some(batch)));
            receipts.insert(partition, receipt);
        }
        if receipts.is_empty() {
            return;
        }
        let request = ProduceRequest::default()
            .with_transactional_id(None)
            .with_acks(ALL_REPLICAS)
            .with_timeout_ms(i32::try_from(target.connector.keys.timeout.as_millis()).unwrap_or(i32::MAX))
            .with_topic_data(vec![topic]);
        match self.call_on(slot, &request).await {
            Ok(response) => {
                for partition in response.responses.iter().flat_map(|topic| &topic.partition_responses) {
                    if let Some(receipt) = receipts.remove(&partition.index) {
                        let error = ResponseError::try_from_code(partition.error_code);
                        drop(receipt.send(Ok(Receipt { error, throttle_ms: response.throttle_time_ms })));
                    }
                }
            }
            Err(failure) => {
                for receipt in receipts.into_values() {
                    drop(receipt.send(Err(Failure::new(&failure))));
                }
            }
        }
    }
}
