//! Streams in the index. A stream's history is the messages of its topics after its *mark*. Earlier ones stay for as long as
//! a reader needs them, like any other message. A topic belongs to one stream at most.

use super::Index;
use super::tenants::Tenant;
use mast_base::model::declared::{HistoryUse, StreamObject};
use mast_core::store::position::Partition;
use mast_core::time::Wall;
use mast_core::topic;
use std::collections::BTreeMap;

/// Separates the tenant, ID and filter in the name of a stream's row among the checkpoint's trim marks.
const SEPARATOR: char = '\0';
/// A message can be received this long after the time at which the store notes an earlier one, if the clocks differ.
const CLOCK_MARGIN_MS: u64 = 1000;

#[derive(Clone, Debug)]
pub(crate) struct Stream {
    id: Box<str>,
    pub filter: Box<str>,
    pub keep_ms: u64,
    pub max_bytes: u64,
    /// Messages up to this sequence are older than the stream or its restore. They can still be a group's backlog.
    pub created_after: u64,
    /// Its messages up to this sequence have left the history.
    pub mark: u64,
    /// None of those was received later.
    pub evicted: Wall,
    /// For the filter of each group that is behind the mark: the sequence after which its messages are all there.
    intact: BTreeMap<Box<str>, u64>,
    /// The part of `bytes` and `count` up to the mark.
    pub(super) backlog: (u64, u64),
    pub bytes: u64,
    pub count: u64,
}

impl Stream {
    /// A stream without limits.
    fn new(id: &str, filter: &str, mark: u64) -> Stream {
        Stream {
            id: id.into(),
            filter: filter.into(),
            keep_ms: u64::MAX,
            max_bytes: u64::MAX,
            created_after: 0,
            mark,
            evicted: Wall(0),
            intact: BTreeMap::new(),
            backlog: (0, 0),
            bytes: 0,
            count: 0,
        }
    }

    /// Whether both are copies of one stream.
    pub fn is(&self, other: &Stream) -> bool {
        self.id == other.id
    }

    /// The bytes and the number of the messages after the mark.
    pub const fn history(&self) -> (u64, u64) {
        (self.bytes.saturating_sub(self.backlog.0), self.count.saturating_sub(self.backlog.1))
    }

    /// The sequence after which no message of a filter is missing. `trimmed` is the reader's trim mark.
    pub fn intact_after(&self, filter: &str, trimmed: u64) -> u64 {
        self.intact.get(filter).map_or(self.mark, |after| trimmed.max(*after).min(self.mark))
    }

    /// Moves the mark past messages of this size and number. Only `groups` keep earlier ones, after their low-water marks.
    pub fn advance(&mut self, mark: u64, bytes: u64, count: u64, groups: &[(&str, u64)]) {
        let intact =
            groups.iter().map(|(filter, after)| (*filter, self.intact_after(filter, *after).max(*after)));
        self.intact =
            intact.filter(|(_, after)| *after < mark).map(|(filter, after)| (filter.into(), after)).collect();
        self.backlog = (self.backlog.0 + bytes, self.backlog.1 + count);
        self.mark = mark;
    }
}

impl Tenant {
    /// The number of the stream that holds all messages of a filter or topic.
    pub fn stream_of(&self, filter: &str) -> Option<usize> {
        self.streams.iter().position(|stream| topic::covers(&stream.filter, filter))
    }
}

impl Index {
    /// Replaces all streams. One whose ID is known keeps its history.
    pub fn set_streams(&mut self, streams: &[StreamObject]) {
        let mut wanted = BTreeMap::<u32, Vec<&StreamObject>>::new();
        streams
            .iter()
            .for_each(|stream| wanted.entry(self.tenants.slot(&stream.tenant)).or_default().push(stream));
        for slot in 0..self.tenants.len() as u32 {
            self.replace_streams(slot, wanted.remove(&slot).unwrap_or_default());
        }
    }

    /// Like [`Index::set_streams`], for one tenant.
    pub fn set_streams_of(&mut self, tenant: &str, streams: &[StreamObject]) {
        if !streams.is_empty() || self.tenants.has_slot(tenant) {
            let slot = self.tenants.slot(tenant);
            self.replace_streams(slot, streams.iter().collect());
        }
    }

    fn replace_streams(&mut self, slot: u32, objects: Vec<&StreamObject>) {
        let tenant = self.tenants.get_mut(slot);
        let former = std::mem::take(&mut tenant.streams);
        for object in objects {
            let mark = tenant.trimmed.max(object.start_position().get(Partition(0)).0);
            let known = former.iter().find(|stream| *stream.id == *object.id).cloned();
            let stream = known.unwrap_or_else(|| Stream::new(&object.id, &object.filter, mark));
            tenant.streams.push(Stream {
                keep_ms: object.keep_ms,
                max_bytes: object.max_bytes,
                created_after: object.history_start().get(Partition(0)).0,
                ..stream
            });
        }
        if !tenant.streams.iter().map(|stream| &stream.id).eq(former.iter().map(|stream| &stream.id)) {
            self.tenants.assign_streams(slot);
            self.needs_sweep = true;
        }
    }

    /// What is stored of each stream, by ID.
    pub fn history_use(&self) -> BTreeMap<String, HistoryUse> {
        let streams = self.tenants.iter().flat_map(|tenant| &tenant.streams);
        streams
            .map(|s| {
                (
                    s.id.to_string(),
                    HistoryUse { messages: s.history().1, bytes: s.history().0, evicted: s.evicted },
                )
            })
            .collect()
    }

    /// See [`StoreClient::evictions`](crate::StoreClient::evictions).
    pub fn evictions(&self) -> BTreeMap<String, Wall> {
        let streams = self.tenants.iter().flat_map(|tenant| &tenant.streams);
        let shortened = streams.filter(|stream| stream.evicted != Wall(0));
        shortened.map(|stream| (stream.id.to_string(), stream.evicted)).collect()
    }

    /// A sequence up to which every message was received before the steady time `time`.
    pub(crate) fn seq_before(&self, time: Wall) -> u64 {
        let time = Wall(time.0.saturating_sub(CLOCK_MARGIN_MS));
        // The samples thin out with age, but each segment keeps its time.
        let earlier = self.segments.values().take_while(|segment| segment.sealed && segment.wall <= time);
        self.seq_at(time).max(earlier.last().map_or(0, |segment| segment.next.saturating_sub(1)))
    }

    /// The trim marks that a checkpoint stores. A stream has two rows: its mark, and under an empty filter its `evicted`.
    /// Its `intact` filters, the cuts of queues, and deleted messages that a reader has yet to count,
    /// have rows of the second form, which earlier releases ignore.
    pub(crate) fn marks(&self) -> Vec<(Box<str>, u64)> {
        let mut rows = Vec::from_iter(self.tenants.retired_marks());
        for tenant in self.tenants.iter() {
            rows.push((tenant.name.clone(), tenant.trimmed));
            let evicted = if tenant.unneeded_upto() < tenant.trimmed || !tenant.cuts.is_empty() {
                tenant.evicted.rows(tenant.trimmed)
            } else if tenant.trimmed > 0 && !tenant.ended {
                // An idle session's stored cursor can be before the mark. After a crash, that must not count as a loss.
                super::evicted::Evicted::rows_without_loss()
            } else {
                Vec::new()
            };
            rows.extend(
                evicted.into_iter().chain(tenant.cuts.rows()).map(|(name, value)| {
                    (format!("{}{SEPARATOR}{name}{SEPARATOR}", tenant.name).into(), value)
                }),
            );
            for Stream { id, filter, mark, evicted, intact, .. } in &tenant.streams {
                let name = |filter: &str| format!("{}{SEPARATOR}{id}{SEPARATOR}{filter}", tenant.name).into();
                rows.extend([(name(""), evicted.0), (name(filter), *mark)]);
                rows.extend(intact.iter().map(|(filter, after)| {
                    (format!("{}{SEPARATOR}{id}:{filter}{SEPARATOR}", tenant.name).into(), *after)
                }));
            }
        }
        rows
    }

    /// The inverse of [`Index::marks`], for an empty index.
    pub(crate) fn restore_marks(&mut self, rows: &[(Box<str>, u64)]) {
        let values = BTreeMap::from_iter(rows.iter().map(|(name, value)| (&**name, *value)));
        for (name, value) in rows {
            let mut parts = name.splitn(3, SEPARATOR);
            let slot = self.tenants.slot(parts.next().unwrap_or_default());
            let tenant = self.tenants.get_mut(slot);
            match parts.next().zip(parts.next()) {
                None => {
                    tenant.trimmed = *value;
                    tenant.evicted = super::evicted::Evicted::opened_at(*value);
                }
                Some((name, "")) => {
                    tenant.evicted.restore_row(name, *value);
                    tenant.cuts.restore_row(name, *value);
                }
                Some((id, filter)) => {
                    let evicted = Wall(values.get(&name[..name.len() - filter.len()]).copied().unwrap_or(0));
                    let prefix = format!("{}{SEPARATOR}{id}:", tenant.name);
                    let intact = values
                        .range(&*prefix..)
                        .map_while(|(name, after)| {
                            Some((name.strip_prefix(&prefix)?.strip_suffix(SEPARATOR)?.into(), *after))
                        })
                        .collect();
                    tenant.streams.push(Stream { evicted, intact, ..Stream::new(id, filter, *value) });
                }
            }
        }
    }
}
