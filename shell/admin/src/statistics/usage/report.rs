//! Combines the records of all processes into usage per tenant, by hour or for a whole range.

use bytes::Bytes;
use mast_base::model::usage::{
    BUCKETS, CONNECTION_SLOTS, Counts, Decoder, Figures, Owner, RecordId, STORAGE_SLOTS, Unreadable,
    bucket_of, group_name,
};
use mast_core::store::key::Key;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

/// The most groups of records that one read requests. The number starts with one hour's, and doubles while the responses
/// are below `SMALL_READ_BYTES`.
const MAX_GROUPS_PER_READ: usize = 64;
const SMALL_READ_BYTES: usize = 512 << 10;

/// A tenant's usage during one or more hours.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub counts: Counts,
    pub peak_connections: u64,
    pub peak_storage: u64,
    pub storage_byte_hours: u64,
}

impl Totals {
    fn add_hour(&mut self, hour: &Totals) {
        self.counts = self.counts.zip(hour.counts, u64::saturating_add);
        self.peak_connections = self.peak_connections.max(hour.peak_connections);
        self.peak_storage = self.peak_storage.max(hour.peak_storage);
        self.storage_byte_hours = self.storage_byte_hours.saturating_add(hour.storage_byte_hours);
    }
}

/// Identifies a row of a report, and orders the rows: the first hour that it covers, and its tenant.
pub type RowId = (u32, Owner);

/// The rows to report.
#[derive(Clone, Debug)]
pub struct Selection {
    /// Hours since the epoch.
    pub hours: Range<u32>,
    /// One row per tenant and hour, instead of one per tenant.
    pub is_hourly: bool,
    pub tenant: Option<String>,
    /// Only the tenant that was created at this time, and no other that has had its name.
    pub created: Option<u64>,
    pub after: Option<RowId>,
    pub limit: usize,
}

/// A page of a report.
#[derive(Debug, Default)]
pub struct Rows {
    pub rows: BTreeMap<RowId, Totals>,
    pub has_more: bool,
}

/// Merges a tenant's figures for one hour. They must be added in the order of their nodes.
#[derive(Default)]
struct Merge {
    /// Its `connections` are the sum over the nodes before `node`.
    figures: Figures,
    node: Option<(u32, [u32; CONNECTION_SLOTS])>,
}

impl Merge {
    fn add(&mut self, node: u32, figures: &Figures) {
        if self.node.as_ref().is_some_and(|(current, _)| *current != node) {
            self.end_node();
        }
        // A node's processes follow each other, so their connections do not add up.
        let (_, connections) = self.node.get_or_insert((node, [0; CONNECTION_SLOTS]));
        connections.iter_mut().zip(figures.connections).for_each(|(own, other)| *own = other.max(*own));
        let merged = &mut self.figures;
        merged.counts = merged.counts.zip(figures.counts, u64::saturating_add);
        merged.peak_connections = merged.peak_connections.max(figures.peak_connections);
        // All nodes measure the same store.
        merged.peak_storage = merged.peak_storage.max(figures.peak_storage);
        merged.storage.iter_mut().zip(figures.storage).for_each(|(own, other)| *own = other.max(*own));
    }

    fn end_node(&mut self) {
        if let Some((_, connections)) = self.node.take() {
            let sums = self.figures.connections.iter_mut();
            sums.zip(connections).for_each(|(sum, open)| *sum = sum.saturating_add(open));
        }
    }

    /// The peaks of different nodes are not added: a client that moved between them would count twice.
    fn finish(mut self) -> Totals {
        self.end_node();
        let Figures { counts, peak_connections, peak_storage, connections, storage } = self.figures;
        let stored: u128 = storage.into_iter().map(u128::from).sum();
        Totals {
            counts,
            peak_connections: connections.into_iter().map(u64::from).fold(peak_connections, u64::max),
            peak_storage,
            storage_byte_hours: (stored / STORAGE_SLOTS as u128) as u64,
        }
    }
}

impl Selection {
    fn row_hour(&self, hour: u32) -> u32 {
        if self.is_hourly { hour } else { self.hours.start }
    }

    fn includes(&self, hour: u32, (name, created): Owner<&str>) -> bool {
        let is_after =
            |(last_hour, last): &RowId| (self.row_hour(hour), name, created) > (*last_hour, &*last.0, last.1);
        self.tenant.as_deref().is_none_or(|tenant| tenant == name)
            && self.created.is_none_or(|wanted| wanted == created)
            && self.after.as_ref().is_none_or(is_after)
    }

    /// Adds the records of one hour and bucket, which are in the order of their nodes.
    fn add_group(&self, page: &mut Rows, records: &[(RecordId, Bytes)]) -> Result<(), Unreadable> {
        let mut merged = BTreeMap::<(u32, Owner<&str>), Merge>::new();
        for (id, value) in records {
            let mut decoder = Decoder::new(value)?;
            while let Some((owner, figures)) = decoder.next_row()? {
                if self.includes(id.hour, owner) {
                    merged.entry((self.row_hour(id.hour), owner)).or_default().add(id.node, &figures);
                }
            }
        }
        for ((hour, (name, created)), merge) in merged {
            page.rows.entry((hour, (name.to_owned(), created))).or_default().add_hour(&merge.finish());
            if page.rows.len() > self.limit {
                page.rows.pop_last();
                page.has_more = true;
            }
        }
        Ok(())
    }

    /// Builds a page. `read` returns the records of the groups with the given names.
    pub fn page(&self, read: impl Fn(&[String]) -> io::Result<Vec<(Key, Bytes)>>) -> io::Result<Rows> {
        let buckets = self.tenant.as_deref().map(bucket_of).map_or(0..BUCKETS, |bucket| bucket..bucket + 1);
        let resume = self.after.as_ref().filter(|_| self.is_hourly).map_or(0, |(hour, _)| *hour);
        let mut hours = self.hours.start.max(resume)..self.hours.end;
        let (mut page, mut hours_per_read) = (Rows::default(), 1);
        while !(hours.is_empty() || self.is_hourly && page.has_more) {
            let groups = hours.by_ref().take(hours_per_read);
            let groups = groups.flat_map(|hour| buckets.clone().map(move |bucket| group_name(hour, bucket)));
            let records = read(&Vec::from_iter(groups))?.into_iter();
            let mut records =
                Vec::from_iter(records.filter_map(|(key, value)| Some((RecordId::parse(&key)?, value))));
            records.sort_unstable_by_key(|(id, _)| *id);
            for group in records.chunk_by(|(a, _), (b, _)| (a.hour, a.bucket) == (b.hour, b.bucket)) {
                self.add_group(&mut page, group).map_err(io::Error::other)?;
            }
            let is_small = records.iter().map(|(_, value)| value.len()).sum::<usize>() < SMALL_READ_BYTES;
            hours_per_read =
                if is_small { (2 * hours_per_read).min(MAX_GROUPS_PER_READ / buckets.len()) } else { 1 };
        }
        Ok(page)
    }
}
