//! A partition's sequence numbers and record batches, without I/O.
//!
//! Kafka recognizes a retry only if it is the same batch, whereas the dispatcher may group the records differently. So an
//! unconfirmed batch is kept and repeated first, and its records are left out of the requests that follow.

use super::key;
use crate::record::Record;
use crate::{Account, Failure};
use bytes::{Bytes, BytesMut};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{self, NO_PRODUCER_ID, RecordBatchEncoder, RecordEncodeOptions, TimestampType};
use mast_base::shares::Charge;
use mast_config::connector::{Compression, ConnectorKeys};
use mast_core::time::Wall;
use std::collections::HashSet;

struct Batch {
    bytes: Bytes,
    ids: Vec<String>,
    charge: Option<Charge>,
}

#[derive(Default)]
pub(super) struct Partition {
    producer_id: Option<i64>,
    epoch: i16,
    sequence: i32,
    unconfirmed: Option<Batch>,
    /// Records that Kafka has confirmed, but that the dispatcher will still send.
    stored: HashSet<String>,
    /// The number of erasures that precede the unconfirmed batch.
    erasures: u64,
}

/// What a request needs next.
pub(super) enum Step {
    GetProducerId,
    Send(Bytes),
    Resend(Bytes),
    Done,
}

impl Partition {
    pub fn start(&mut self, producer_id: i64, epoch: i16) {
        self.producer_id = Some(producer_id);
        self.epoch = epoch;
        self.sequence = 0;
    }

    /// Gives up its producer ID and the unconfirmed batch. Returns that ID.
    pub fn forget_producer_id(&mut self) -> Option<i64> {
        self.unconfirmed = None;
        self.producer_id.take()
    }

    /// Makes a partition without idempotence look for a producer ID again before its next batch.
    pub fn retry_idempotence(&mut self) {
        if self.unconfirmed.is_none() {
            self.producer_id.take_if(|id| *id == NO_PRODUCER_ID);
        }
    }

    pub fn step(&mut self, records: &[&Record], keys: &ConnectorKeys, now: Wall) -> Result<Step, Failure> {
        let unsent =
            Vec::from_iter(records.iter().copied().filter(|record| !self.stored.contains(&record.id)));
        let Some(first) = unsent.first() else {
            for record in records {
                self.stored.remove(&record.id);
            }
            self.stored.shrink_to_fit();
            return Ok(Step::Done);
        };
        match &self.unconfirmed {
            Some(batch) if batch.ids.contains(&first.id) => return Ok(Step::Resend(batch.bytes.clone())),
            Some(_) => self.abandon(),
            None => {}
        }
        if self.sequence.checked_add(unsent.len() as i32).is_none() {
            self.abandon();
        }
        let Some(producer_id) = self.producer_id else { return Ok(Step::GetProducerId) };
        if !self.stored.is_empty() {
            self.stored = records.iter().filter_map(|record| self.stored.take(&record.id)).collect();
        }
        let bytes = self.encode(producer_id, &unsent, keys, now)?;
        let ids = unsent.iter().map(|record| record.id.clone()).collect();
        self.unconfirmed = Some(Batch { bytes: bytes.clone(), ids, charge: None });
        Ok(Step::Send(bytes))
    }

    /// Confirms the batch of a [`Step::Send`]. It holds the rest of its request, so no ID has to be remembered.
    pub fn complete_request(&mut self) {
        if let Some(batch) = self.unconfirmed.take() {
            self.sequence += batch.ids.len() as i32;
        }
        self.stored = HashSet::new();
    }

    pub fn confirm(&mut self) {
        if let Some(batch) = self.unconfirmed.take() {
            self.sequence += batch.ids.len() as i32;
            self.stored.extend(batch.ids);
        }
    }

    /// Gives up the unconfirmed batch. A new epoch keeps Kafka from taking the next batch for its duplicate.
    pub fn abandon(&mut self) {
        self.unconfirmed = None;
        self.sequence = 0;
        match self.epoch.checked_add(1) {
            Some(epoch) => self.epoch = epoch,
            None => self.producer_id = None,
        }
    }

    /// Gives up the unconfirmed batch if it was built before the latest of this many erasures.
    pub fn follow_erasures(&mut self, erasures: u64) {
        if std::mem::replace(&mut self.erasures, erasures) != erasures && self.unconfirmed.is_some() {
            self.abandon();
        }
    }

    /// Whether it has had a producer ID and used all of its epochs.
    pub fn is_exhausted(&self) -> bool {
        self.epoch == i16::MAX
    }

    /// Charges the tenant for a batch that outlives its request, or else gives it up.
    pub fn charge(&mut self, account: &Account) {
        if let Some(batch) = &mut self.unconfirmed
            && batch.charge.is_none()
        {
            let ids: usize = batch.ids.iter().map(|id| size_of::<String>() + id.len()).sum();
            batch.charge = account.try_charge(batch.bytes.len() + ids);
            if batch.charge.is_none() {
                self.abandon();
            }
        }
    }

    fn encode(
        &self,
        producer_id: i64,
        unsent: &[&Record],
        keys: &ConnectorKeys,
        now: Wall,
    ) -> Result<Bytes, Failure> {
        let is_idempotent = producer_id != NO_PRODUCER_ID;
        let first_sequence = if is_idempotent { self.sequence } else { records::NO_SEQUENCE };
        let mut converted = Vec::with_capacity(unsent.len());
        for (offset, record) in unsent.iter().enumerate() {
            let headers = record
                .headers
                .iter()
                .map(|(name, value)| (StrBytes::from_string(name.clone()), Some(Bytes::from(value.clone()))));
            let mut entry = records::Record {
                transactional: false,
                control: false,
                delete_horizon: false,
                partition_leader_epoch: records::NO_PARTITION_LEADER_EPOCH,
                producer_id,
                producer_epoch: if is_idempotent { self.epoch } else { records::NO_PRODUCER_EPOCH },
                timestamp_type: TimestampType::Creation,
                offset: offset as i64,
                sequence: first_sequence + offset as i32,
                timestamp: record.time.unwrap_or(now).0 as i64,
                key: Some(Bytes::copy_from_slice(key(record, keys.key_level).as_bytes())),
                value: if keys.tombstones && record.body.is_empty() {
                    None
                } else {
                    Some(record.body.clone())
                },
                headers: headers.collect(),
            };
            entry.headers.sort_keys();
            converted.push(entry);
        }
        let compression = match keys.compression {
            Compression::None => records::Compression::None,
            Compression::Gzip => records::Compression::Gzip,
            Compression::Snappy => records::Compression::Snappy,
        };
        let mut bytes = BytesMut::new();
        RecordBatchEncoder::encode(&mut bytes, &converted, &RecordEncodeOptions { version: 2, compression })
            .map_err(Failure::new)?;
        Ok(bytes.freeze())
    }
}
