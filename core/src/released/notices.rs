//! Released sinks and drivers, and recordings, know only announcements of commits. They get each [`StoreNotice`] as a record
//! in [`Space::Watermark`] that is never stored, and whose key has a name that no watermark has.

use crate::store::key::{Key, Space};
use crate::store::notice::{Notices, StoreNotice};
use crate::store::partitioned::RetainedTotals;
use crate::store::port::{Committed, CommittedRecord};
use crate::store::position::{Partition, Position, Seq};
use crate::tenant::registry::OWN;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

impl StoreNotice {
    fn encode(&self) -> CommittedRecord {
        let record = |tenant, name: &str, value| CommittedRecord {
            seq: Seq(1),
            key: Key::new(Space::Watermark, tenant, &[name.as_bytes()]),
            value,
        };
        match self {
            StoreNotice::ReportLowWater { request } => {
                record(OWN, "low-water", Some(Bytes::from_iter(request.to_be_bytes())))
            }
            StoreNotice::Gap { end } => {
                record(OWN, "gap", Some(end.iter().flat_map(|(_, seq)| seq.0.to_be_bytes()).collect()))
            }
            StoreNotice::Trimmed { tenant, end } => {
                CommittedRecord { seq: *end, ..record(tenant, "trimmed", None) }
            }
            StoreNotice::GroupsTrimmed { tenant, filter, end } => {
                let filter = Bytes::copy_from_slice(filter.as_bytes());
                CommittedRecord { seq: *end, ..record(tenant, "groups-trimmed", Some(filter)) }
            }
            StoreNotice::QuorumLost => record(OWN, "quorum", None),
            StoreNotice::QuorumRegained => record(OWN, "quorum", Some(Bytes::new())),
            StoreNotice::Progress => record(OWN, "progress", None),
        }
    }

    pub(crate) fn decode(record: &CommittedRecord) -> Option<StoreNotice> {
        let (Space::Watermark, tenant, name) = record.key.split()? else { return None };
        let numbers =
            record.value.as_ref().map(|value| value.as_chunks().0.iter().copied().map(u64::from_be_bytes));
        Some(match name {
            b"low-water" => StoreNotice::ReportLowWater { request: numbers?.next()? },
            b"gap" => StoreNotice::Gap { end: numbers?.map(Seq).collect() },
            b"trimmed" => StoreNotice::Trimmed { tenant: tenant.into(), end: record.seq },
            b"groups-trimmed" => {
                let filter = core::str::from_utf8(record.value.as_deref()?).ok()?;
                StoreNotice::GroupsTrimmed { tenant: tenant.into(), filter: filter.into(), end: record.seq }
            }
            b"quorum" if record.value.is_none() => StoreNotice::QuorumLost,
            b"quorum" => StoreNotice::QuorumRegained,
            b"progress" => StoreNotice::Progress,
            _ => return None,
        })
    }
}

impl Notices {
    /// The announcement that carries them.
    pub fn encode(&self) -> Arc<Committed> {
        let records = self.all.iter().map(StoreNotice::encode).collect();
        let upto = self.announced.unwrap_or_default();
        Arc::new(Committed { partition: Partition(0), entries: Vec::new(), records, upto })
    }

    /// `None` unless the announcement has nothing but a cluster's notices.
    pub(crate) fn decode(batch: &Committed) -> Option<Notices> {
        if batch.upto != Seq(0)
            || batch.partition != Partition(0)
            || batch.records.is_empty()
            || !batch.entries.is_empty()
        {
            return None;
        }
        Some(Notices::new(batch.records.iter().map(StoreNotice::decode).collect::<Option<_>>()?, None))
    }
}

/// The released form of two [`StoreNotice`]s and of [`RetainedTotals`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// See [`StoreNotice::ReportLowWater`].
    ReportLowWater(u64),
    /// See [`StoreNotice::Gap`].
    Gap(Position),
    /// A tenant's name, and the number and size of its retained messages.
    RetainedTotals(Box<str>, u64, u64),
}

impl Notice {
    /// The record that carries this notice.
    pub fn record(&self) -> CommittedRecord {
        match self.clone() {
            Notice::ReportLowWater(request) => StoreNotice::ReportLowWater { request }.encode(),
            Notice::Gap(end) => StoreNotice::Gap { end }.encode(),
            Notice::RetainedTotals(tenant, count, bytes) => {
                let (key, value) = RetainedTotals { count, bytes }.encode(&tenant);
                CommittedRecord { seq: Seq(1), key, value: Some(value.into()) }
            }
        }
    }

    /// The notice in a record, if it has one.
    pub fn parse(record: &CommittedRecord) -> Option<Notice> {
        match StoreNotice::decode(record) {
            Some(StoreNotice::ReportLowWater { request }) => Some(Notice::ReportLowWater(request)),
            Some(StoreNotice::Gap { end }) => Some(Notice::Gap(end)),
            _ => RetainedTotals::decode(record)
                .map(|(tenant, totals)| Notice::RetainedTotals(tenant.into(), totals.count, totals.bytes)),
        }
    }
}

/// The record that carries [`StoreNotice::Progress`].
#[must_use]
pub fn progress_record() -> CommittedRecord {
    StoreNotice::Progress.encode()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_survive_their_released_form() {
        let all = alloc::vec![
            StoreNotice::ReportLowWater { request: 7 },
            StoreNotice::Gap { end: Position::from_iter([Seq::through(Partition(2), 9)]) },
            StoreNotice::QuorumLost,
            StoreNotice::QuorumRegained,
            StoreNotice::Progress,
            StoreNotice::Trimmed { tenant: "acme".into(), end: Seq(5) },
            StoreNotice::GroupsTrimmed { tenant: "acme".into(), filter: "a/#".into(), end: Seq(6) },
        ];
        let notices = Notices::new(all, None);
        assert_eq!(Notices::decode(&notices.encode()), Some(notices));
    }
}
