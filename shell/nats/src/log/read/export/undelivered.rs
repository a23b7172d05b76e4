//! Exports a tenant's undelivered messages in one partition, at a cost that grows with the data.
//!
//! The trimmed part is read from the filters' offline queues, in batches. A message can match several batches, so only the
//! first of them exports it. The rest is scanned once, through a few filters that cover all others, because nats-server walks
//! over the whole log for each subject. If a trim overtakes the scan, that range is read from the queues too.

use super::{BATCH, read_of, step};
use crate::log::Log;
use crate::log::format::pack;
use crate::log::read::backlog::{self, Reader};
use crate::log::read::history::Selection;
use crate::ring::CachedMessage;
use mast_core::ids::TenantId;
use mast_core::store::partitioned::ALL_TOPICS;
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::store::read::LogRead;
use mast_core::time::Wall;
use mast_core::topic::{Shapes, Subscriber, TopicIndex};
use mast_store::export::{Each, Logged, deleted_tenant};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// Each batch reads the history of the streams that it overlaps, so a tenant with streams gets this many larger batches.
const HISTORY_PASSES: usize = 8;
/// The most filters in such a batch, whose chunks are all listed in memory.
const MAX_HISTORY_BATCH: usize = 8192;

/// A filter's place in [`Undelivered::filters`].
#[derive(Clone, Copy, Debug)]
struct FilterNumber(usize);

impl Subscriber for FilterNumber {
    type Key = ();
    fn key(&self) {}
}

pub(super) struct Undelivered<'a> {
    log: &'a Log,
    tenant: TenantId,
    /// Each filter with the sequence after which it is read, lowest first.
    filters: Vec<(&'a str, Seq)>,
    index: TopicIndex<FilterNumber>,
    /// The end of the export, which also names the partition.
    upto: Seq,
}

impl<'a> Undelivered<'a> {
    pub fn new(
        log: &'a Log,
        tenant: TenantId,
        floors: &BTreeMap<&'a str, Position>,
        upto: Seq,
    ) -> io::Result<Undelivered<'a>> {
        let partition = upto.partition();
        let token = log.token(tenant).map_err(|_| deleted_tenant())?;
        let generation = log.catalog.layout.borrow().generation_of(partition);
        let floors =
            floors.iter().map(|(filter, floor)| (*filter, floor.get(partition).max(partition.start())));
        let mut filters = Vec::from_iter(
            floors.filter(|(filter, floor)| *floor < upto && generation.may_hold(partition, &token, filter)),
        );
        filters.sort_by_key(|(_, floor)| *floor);
        let mut index = TopicIndex::new(log.now().0);
        for (number, (filter, _)) in filters.iter().enumerate() {
            index.insert(filter, FilterNumber(number));
        }
        Ok(Undelivered { log, tenant, filters, index, upto })
    }

    /// The number of the matching filter with the lowest floor, if the message follows that floor. This filter's queue has all
    /// of the topic's undelivered messages.
    fn reader_of(&self, seq: Seq, topic: &str) -> Option<usize> {
        let mut lists = Vec::new();
        self.index.matches(topic, &mut lists);
        let first = lists.iter().flat_map(|list| self.index.list(*list)).map(|number| number.0).min()?;
        (self.filters[first].1 < seq).then_some(first)
    }

    /// `in_flight` lists the unacknowledged messages, each with the filters through which it was delivered.
    pub async fn export(
        &self,
        in_flight: &BTreeMap<Seq, BTreeSet<&str>>,
        each: Each<'_, Logged>,
    ) -> io::Result<()> {
        self.export_in_flight(in_flight, each).await?;
        let mut covered = self.filters.first().map_or(self.upto, |(_, floor)| *floor);
        while covered < self.upto {
            let trimmed = self.trimmed().min(self.upto);
            if covered < trimmed {
                self.export_queues(covered, trimmed, each).await?;
                covered = trimmed;
            } else if self.upto.partition() == Partition(0) {
                // After the migrated messages, partition 0 has only keys.
                break;
            } else {
                covered = self.export_log(covered, each).await?;
            }
        }
        Ok(())
    }

    fn trimmed(&self) -> Seq {
        self.log.trimmed().get(self.upto.partition())
    }

    /// Exports the in-flight messages below every floor. They precede the rest of their topic.
    async fn export_in_flight(
        &self,
        in_flight: &BTreeMap<Seq, BTreeSet<&str>>,
        each: Each<'_, Logged>,
    ) -> io::Result<()> {
        for batch in Vec::from_iter(in_flight.range(self.upto.partition().start()..=self.upto)).chunks(BATCH)
        {
            let through = BTreeSet::from_iter(batch.iter().flat_map(|(_, filters)| filters.iter().copied()));
            let read = read_of(self.tenant, through.into_iter().map(|filter| (filter, Seq(0))));
            let seqs = Vec::from_iter(batch.iter().map(|(seq, _)| **seq));
            for entry in step(backlog::at(self.log, &read, &seqs)).await? {
                if self.reader_of(entry.seq, entry.message.topic()).is_none() {
                    each(Logged::Message(entry.seq, entry.message, None))?;
                }
            }
        }
        Ok(())
    }

    /// Exports the trimmed range that follows `after` and ends at `end`.
    async fn export_queues(&self, after: Seq, end: Seq, each: Each<'_, Logged>) -> io::Result<()> {
        let filters = &self.filters[..self.filters.partition_point(|(_, floor)| *floor < end)];
        // A replay's backlog can be in the history of a stream.
        let history_of = |read: &_| Selection::new(self.log, read, Wall(0), false);
        let size = if history_of(&read_of(self.tenant, filters.iter().copied())).is_empty() {
            BATCH
        } else {
            filters.len().div_ceil(HISTORY_PASSES).clamp(BATCH, MAX_HISTORY_BATCH)
        };
        for (number, batch) in filters.chunks(size).enumerate() {
            let read = read_of(self.tenant, batch.iter().copied());
            let reader =
                Reader::new(self.log, &read, after.max(batch[0].1), true).map_err(|_| deleted_tenant())?;
            let mut reader = reader.with_history(history_of(&read)).unfiltered();
            while let Some(found) = step(reader.next(self.log, end)).await? {
                if found.trimmed > 0 {
                    each(Logged::Lost(found.trimmed))?;
                }
                if let Some(entry) = found.entry
                    && self
                        .reader_of(entry.seq, entry.message.topic())
                        .is_some_and(|first| first / size == number)
                {
                    each(Logged::Message(entry.seq, entry.message, found.only))?;
                }
            }
        }
        Ok(())
    }

    /// A few filters that cover all others, each from the lowest floor among those.
    fn covering_read(&self, after: Seq) -> LogRead {
        let shapes = Shapes::from_iter(self.filters.iter().map(|(filter, _)| filter));
        // A leading wildcard does not select the packs of `$` topics.
        if shapes.iter().any(|shape| shape.starts_with(['+', '#']))
            && self.filters.iter().any(|(filter, _)| filter.starts_with('$'))
        {
            return read_of(self.tenant, [(ALL_TOPICS, after)].into_iter());
        }
        let with_floor = |shape| {
            let alone = Shapes::from_iter([shape]);
            let first = self.filters.iter().find(|(filter, _)| alone.covers(filter));
            (shape, first.map_or(after, |(_, floor)| *floor))
        };
        read_of(self.tenant, shapes.iter().map(with_floor))
    }

    /// Exports the log after `covered`, until it ends or a trim overtakes the scan. Returns how far it has got.
    async fn export_log(&self, mut covered: Seq, each: Each<'_, Logged>) -> io::Result<Seq> {
        let partition = self.upto.partition();
        let read = self.covering_read(covered);
        let reader = Reader::new(self.log, &read, covered, true).map_err(|_| deleted_tenant())?;
        let mut scan = step(async { Ok(reader.open_scan(self.log, self.upto).await) }).await?;
        let mut last_count = 0;
        while covered < self.upto {
            // The filters share a page's size, so a page can be far smaller than that.
            if scan.long_page().is_some() {
                tokio::time::sleep_until(self.log.state.pace.page(last_count)).await;
            }
            let page = step(async {
                let page = scan.next().await?;
                self.log.readers.registered().await;
                Ok(page.unwrap_or_default())
            });
            let page = page.await?;
            last_count = page.len();
            // The page is complete only if its range has not been trimmed meanwhile.
            if covered < self.trimmed() {
                break;
            }
            for entry in pack::decode_all(partition, &page, self.tenant) {
                if covered < entry.seq
                    && entry.seq <= self.upto
                    && let Some(logged) = CachedMessage::new(entry.seq.0, &entry.append)
                    && self.reader_of(entry.seq, logged.message.topic()).is_some()
                {
                    each(Logged::Message(entry.seq, logged.message, logged.spill))?;
                }
            }
            covered = covered.max(Seq::through(partition, scan.covered()));
        }
        Ok(covered)
    }
}
