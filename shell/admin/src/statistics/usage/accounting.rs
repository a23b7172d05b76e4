//! Turns samples of a node's meters into usage records. It performs no I/O and reads no clock.

use bytes::Bytes;
use mast_base::model::usage::{
    self, BUCKETS, CONNECTION_SLOTS, Counts, Figures, HOUR_MS, Owner, RecordId, STORAGE_SLOTS, bucket_of,
};
use mast_core::ids::TenantId;
use std::collections::{BTreeMap, VecDeque};

/// A sample that is taken within this time after a whole minute or hour counts as taken at its end.
const SAMPLE_TOLERANCE_MS: u64 = 1000;
const CONNECTION_SLOT_MS: u64 = HOUR_MS / CONNECTION_SLOTS as u64;
const STORAGE_SLOT_MS: u64 = HOUR_MS / STORAGE_SLOTS as u64;
/// While the store refuses writes, records wait up to this total size. Then the oldest are discarded.
const MAX_UNSAVED_BYTES: usize = 8 << 20;
/// The memory that a waiting record needs besides its value.
const RECORD_OVERHEAD: usize = 128;

/// A tenant's meters, summed over the node's shards.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    /// Since the process started.
    pub counts: Counts,
    pub connections: u64,
    /// Since the previous reading.
    pub peak_connections: u64,
    pub stored_bytes: u64,
}

/// A tenant that this process has measured.
#[derive(Debug)]
struct Tenant {
    owner: Owner,
    /// The part of its meters that is already in some hour's figures.
    counted: Counts,
    /// The sum of its samples in the current storage interval.
    stored_bytes: u128,
}

#[derive(Debug, Default)]
struct Bucket {
    rows: BTreeMap<Owner, Figures>,
    has_changed: bool,
}

/// One node's usage in the current hour, and the records that it has yet to store.
#[derive(Debug)]
pub(super) struct Accounting {
    /// Identifies the current hour's records, apart from their bucket.
    current: RecordId,
    buckets: [Bucket; BUCKETS as usize],
    tenants: BTreeMap<TenantId, Tenant>,
    samples: u64,
    /// The number of the current storage interval since the epoch, and of the samples in it.
    storage_slot: (u64, u64),
    /// Oldest first.
    unsaved: VecDeque<(RecordId, Bytes)>,
    discarded: u64,
}

impl Accounting {
    /// `writer` must be random, so that no other process writes the same records.
    pub fn new(node: u32, writer: u64) -> Accounting {
        Accounting {
            current: RecordId { hour: 0, bucket: 0, node, writer },
            buckets: Default::default(),
            tenants: BTreeMap::new(),
            samples: 0,
            storage_slot: (0, 0),
            unsaved: VecDeque::new(),
            discarded: 0,
        }
    }

    /// Adds a sample taken at the wall time `now_ms`. `owner_of` is called for tenants that were not in the previous one.
    pub fn add_sample(
        &mut self,
        now_ms: u64,
        readings: &BTreeMap<TenantId, Reading>,
        owner_of: impl Fn(TenantId) -> Option<Owner>,
    ) {
        let at = now_ms.saturating_sub(SAMPLE_TOLERANCE_MS);
        self.enter_hour((at / HOUR_MS) as u32);
        self.enter_storage_slot(at / STORAGE_SLOT_MS);
        self.samples += 1;
        self.storage_slot.1 += 1;
        let ends_minute = now_ms % CONNECTION_SLOT_MS < SAMPLE_TOLERANCE_MS;
        let minute = ends_minute.then_some((at % HOUR_MS / CONNECTION_SLOT_MS) as usize);
        for &id in readings.keys() {
            if !self.tenants.contains_key(&id)
                && let Some(owner) = owner_of(id)
            {
                self.tenants.insert(id, Tenant { owner, counted: Counts::default(), stored_bytes: 0 });
            }
        }
        for (id, tenant) in &mut self.tenants {
            let reading = readings.get(id).copied().unwrap_or_default();
            // A deleted tenant's meters return to zero, one shard at a time.
            let added = reading.counts.zip(tenant.counted, u64::saturating_sub);
            tenant.counted = tenant.counted.zip(reading.counts, u64::max);
            tenant.stored_bytes += u128::from(reading.stored_bytes);
            let bucket = &mut self.buckets[usize::from(bucket_of(&tenant.owner.0))];
            let before = bucket.rows.get(&tenant.owner).cloned().unwrap_or_default();
            let mut row = before.clone();
            row.counts = row.counts.zip(added, u64::saturating_add);
            row.peak_connections = row.peak_connections.max(reading.peak_connections);
            row.peak_storage = row.peak_storage.max(reading.stored_bytes);
            row.storage[self.storage_slot.0 as usize % STORAGE_SLOTS] =
                (tenant.stored_bytes / u128::from(self.storage_slot.1)) as u64;
            if let Some(minute) = minute {
                row.connections[minute] = u32::try_from(reading.connections).unwrap_or(u32::MAX);
            }
            if row != before {
                bucket.rows.insert(tenant.owner.clone(), row);
                bucket.has_changed = true;
            }
        }
        // Meters of a tenant that exists never return to zero, so a missing tenant has no counts to repeat.
        self.tenants.retain(|id, tenant| readings.contains_key(id) || tenant.stored_bytes > 0);
    }

    /// Each change of the hour starts new records, so a clock that steps back cannot overwrite earlier ones.
    fn enter_hour(&mut self, hour: u32) {
        if hour != self.current.hour {
            self.encode_changes();
            self.buckets = Default::default();
            self.current = RecordId { hour, writer: self.current.writer.wrapping_add(1), ..self.current };
        }
    }

    fn enter_storage_slot(&mut self, slot: u64) {
        if slot != self.storage_slot.0 {
            self.storage_slot = (slot, 0);
            self.tenants.values_mut().for_each(|tenant| tenant.stored_bytes = 0);
        }
    }

    fn encode_changes(&mut self) {
        for (number, bucket) in (0..).zip(&mut self.buckets) {
            if std::mem::take(&mut bucket.has_changed) {
                let id = RecordId { bucket: number, ..self.current };
                self.unsaved.retain(|(other, _)| *other != id);
                self.unsaved.push_back((id, usage::encode(self.samples, bucket.rows.iter())));
            }
        }
        let size = |(_, value): &(RecordId, Bytes)| value.len() + RECORD_OVERHEAD;
        let mut bytes: usize = self.unsaved.iter().map(size).sum();
        while let Some(oldest) = self.unsaved.pop_front_if(|_| bytes > MAX_UNSAVED_BYTES) {
            bytes -= size(&oldest);
            self.discarded += 1;
        }
    }

    /// The records to store. Each is returned again until [`Accounting::saved`] confirms it.
    pub fn unsaved(&mut self) -> Vec<(RecordId, Bytes)> {
        self.encode_changes();
        self.unsaved.iter().cloned().collect()
    }

    pub fn saved(&mut self, records: &[(RecordId, Bytes)]) {
        self.unsaved.retain(|record| !records.contains(record));
    }

    /// The earliest hour of which the store lacks some figures.
    pub fn first_unsaved_hour(&self) -> Option<u32> {
        let current = self.buckets.iter().any(|bucket| bucket.has_changed).then_some(self.current.hour);
        self.unsaved.iter().map(|(id, _)| id.hour).chain(current).min()
    }

    /// The number of records that were discarded before they could be stored.
    pub const fn discarded(&self) -> u64 {
        self.discarded
    }
}
