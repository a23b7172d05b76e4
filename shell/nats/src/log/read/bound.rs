//! Finds how much of a session's backlog has to be dropped to meet its count and byte limits. The result is a floor:
//! the position up to which messages are dropped.
//!
//! A short backlog is read in full. A long one is estimated from the server's counts. If the estimate exceeds a limit,
//! the newest part (the *tail*) is read to find the floor, so an estimate never decides which messages are dropped.
//! What was read from the start of a backlog is kept for the session's first pages.

use super::backlog::{Found, Reader, ranges};
use super::sample;
use crate::api::ApiError;
use crate::log::Log;
use crate::log::format::records::{Amount, Layout};
use futures_util::future::try_join_all;
use mast_core::origin::{self, Origin};
use mast_core::store::exempt::Exempt;
use mast_core::store::position::{Position, Seq};
use mast_core::store::read::{BacklogScope, LogEntry, LogRead, Measured, Measurement};
use mast_core::time::Wall;
use std::time::Duration;
use tokio::time::Instant;

/// A backlog of up to this many messages, or bytes, is measured exactly.
const SHORT: Amount = Amount { count: 10_000, bytes: 16 << 20 };
/// A backlog that takes longer than this to read is not short either, so that a slow link does not time the measurement out.
const SHORT_TIME: Duration = Duration::from_secs(4);
/// That applies only once this many bytes have arrived. A pause of the servers is no reason to estimate.
const SLOW_LINK_BYTES: u64 = 256 << 10;

/// The share of `limit` that `amount` uses, by count or by bytes, whichever is higher. Above 1 means over the limit.
/// Adding 0.5 avoids a division by zero.
fn load(amount: Amount, limit: Amount) -> f64 {
    (amount.count as f64 / (limit.count as f64 + 0.5)).max(amount.bytes as f64 / (limit.bytes as f64 + 0.5))
}

/// A message that was read.
struct Counted {
    seq: Seq,
    bytes: u64,
    /// When the broker received it; 0 if it has no origin.
    received: Wall,
}

/// Decides which messages a measurement counts.
#[derive(Clone, Copy)]
struct Counting<'a> {
    purpose: Measurement,
    reader: BacklogScope,
    exempt: &'a Exempt,
}

impl Counting<'_> {
    fn ignores(self, entry: &LogEntry) -> bool {
        !self.purpose.scope(self.reader).includes_history_only()
            && origin::is_history_only(entry.message.stored_props())
    }
}

/// The messages in a range of one partition.
#[derive(Default)]
struct Sizes {
    messages: Vec<Counted>,
    total: Amount,
    /// The messages that the measurement ignores. An estimate includes them.
    ignored: Amount,
    has_oversized: bool,
    /// Runs of messages that were deleted or not read, each as a sequence at or after its end, and its message count.
    skipped: Vec<(Seq, u64)>,
    /// The number of the reader's deleted, expired or ignored messages after the last of `messages`.
    trimmed: u64,
}

impl Sizes {
    fn add(&mut self, found: &Found, now: Wall, counting: Counting<'_>) {
        self.trimmed += found.trimmed;
        let Some(entry) = &found.entry else { return };
        let bytes = entry.message.size() as u64;
        if counting.exempt.is_own(entry) {
            self.ignored.add(Amount { bytes, count: 1 });
            return;
        }
        if counting.ignores(entry) {
            // It takes no room in the limit, but a cut after it makes this reader lose it.
            self.trimmed += u64::from(counting.reader.includes_history_only());
            self.ignored.add(Amount { bytes, count: 1 });
            return;
        }
        if entry.message.is_expired(now) {
            self.trimmed += 1;
            return;
        }
        if counting.exempt.is_oversized(bytes) {
            self.has_oversized = true;
            self.trimmed += 1;
            self.ignored.add(Amount { bytes, count: 1 });
            return;
        }
        if self.trimmed > 0 {
            self.skipped.push((entry.seq, std::mem::take(&mut self.trimmed)));
        }
        let received = Origin::decode(entry.message.stored_props()).map_or(Wall(0), |origin| origin.time);
        self.messages.push(Counted { seq: entry.seq, bytes, received });
        self.total.add(Amount { bytes, count: 1 });
    }

    /// Adds the range that starts after this one's last message.
    fn followed_by(mut self, later: Sizes) -> Sizes {
        self.messages.extend(later.messages);
        self.skipped.extend(later.skipped);
        self.total.add(later.total);
        self.ignored.add(later.ignored);
        self.has_oversized |= later.has_oversized;
        Sizes { trimmed: later.trimmed, ..self }
    }
}

/// Reduces an estimate by the share of ignored messages among those that were read.
fn without_ignored(estimated: Amount, samples: &[Sizes]) -> Amount {
    let reduce = |of: fn(Amount) -> u64| {
        let counted: u64 = samples.iter().map(|sizes| of(sizes.total)).sum();
        let ignored: u64 = samples.iter().map(|sizes| of(sizes.ignored)).sum();
        let share = ignored as f64 / (counted + ignored).max(1) as f64;
        (of(estimated) as f64 * (1.0 - share)).round() as u64
    };
    Amount { bytes: reduce(|amount| amount.bytes), count: reduce(|amount| amount.count) }
}

/// Reads the sizes of a range's messages.
async fn sizes(
    log: &Log,
    read: &LogRead,
    after: Seq,
    upto: Seq,
    counting: Counting<'_>,
) -> Result<Sizes, ApiError> {
    let mut reader = Reader::new(log, read, after, true)?;
    let mut sizes = Sizes::default();
    while let Some(found) = reader.next(log, upto).await? {
        sizes.add(&found, read.now, counting);
    }
    Ok(sizes)
}

/// Reads the sizes of a backlog's messages while it may be short, and returns whether it is. The messages are kept for
/// the session's pages.
async fn sizes_if_short(
    log: &Log,
    read: &LogRead,
    ranges: &[(Seq, Seq)],
    counting: Counting<'_>,
) -> Result<(Vec<Sizes>, bool), ApiError> {
    // Pages include expired messages, so that the session can count them.
    let with_expired = read.clone().with_expired();
    let started = Instant::now();
    let mut partitions = Vec::new();
    let mut total = Amount::default();
    let mut held = Amount::default();
    for (after, upto) in ranges.iter().copied() {
        let mut reader = Reader::new(log, &with_expired, after, true)?;
        let mut sizes = Sizes::default();
        let mut last = after;
        let mut is_short = true;
        while is_short && let Some((seq, found)) = reader.peek(log, last, upto).await? {
            last = seq;
            sizes.add(found, read.now, counting);
            held.add(Amount {
                bytes: found.entry.as_ref().map_or(0, |entry| entry.message.size() as u64),
                count: 1,
            });
            // Expired messages do not count towards `SHORT`, so they must not pile up in the reader.
            if load(held, SHORT) > 1.5 {
                while reader.next(log, seq).await?.is_some() {}
            }
            let mut so_far =
                Amount { bytes: total.bytes + sizes.total.bytes, count: total.count + sizes.total.count };
            // A count may be estimated, so all that it reads counts towards its bound.
            if counting.purpose == Measurement::Count {
                so_far.add(sizes.ignored);
            }
            is_short = load(so_far, SHORT) <= 1.0
                && (so_far.bytes < SLOW_LINK_BYTES || started.elapsed() < SHORT_TIME);
        }
        if last > after {
            log.queries.paused.offer(reader);
        }
        total.add(sizes.total);
        partitions.push(sizes);
        if !is_short {
            return Ok((partitions, false));
        }
    }
    Ok((partitions, true))
}

/// Estimates the messages after `after`, and counts those that a limit has deleted.
async fn estimate(log: &Log, read: &LogRead, after: Seq) -> Result<(Amount, u64), ApiError> {
    let reader = Reader::new(log, read, after, true)?;
    let partition = after.partition();
    let mut total = Amount::default();
    let (chunks, end) = reader.chunks(log).await?;
    chunks.iter().filter_map(|chunk| chunk.amount()).for_each(|amount| total.add(amount));
    if partition.0 > 0 {
        let subjects = reader.subjects(log, after.max(end));
        total.add(sample::estimate(log, &reader, read.tenant, partition, &subjects).await?);
    }
    Ok((total, chunks.iter().filter(|chunk| chunk.amount().is_none()).map(|chunk| chunk.lost()).sum()))
}

/// Reads a tail of the range that is just long enough to exceed the limit by itself, or the whole range if none does.
/// `start` is what has been read from the start of the range already.
async fn tail(
    log: &Log,
    read: &LogRead,
    after: Seq,
    upto: Seq,
    start: Sizes,
    limit: Amount,
    counting: Counting<'_>,
) -> Result<Sizes, ApiError> {
    let (all, all_lost) = estimate(log, read, after).await?;
    // `rest` is the estimate for the tail after `low`.
    let mut low = after;
    let mut high = upto;
    let mut rest = (all, all_lost);
    // Binary search for a tail that is estimated at 1.2 to 1.5 times the limit.
    while load(rest.0, limit) > 1.5 && high.0 - low.0 > Seq::PACK as u64 {
        // Round up to the end of a pack, because the server counts whole stream messages.
        let middle = Seq(low.0.midpoint(high.0) | (Seq::PACK as u64 - 1));
        if middle >= high {
            break;
        }
        let found = estimate(log, read, middle).await?;
        if load(found.0, limit) > 1.2 {
            low = middle;
            rest = found;
        } else {
            high = middle;
        }
    }
    let known = start.messages.last().map_or(after, |message| message.seq);
    let read_rest = async move { Ok(start.followed_by(sizes(log, read, known, upto, counting).await?)) };
    if low <= known {
        return read_rest.await;
    }
    let mut end = sizes(log, read, low, upto, counting).await?;
    // The estimate was too high: the tail fits, so the cut may lie before it.
    if load(end.total, limit) <= 1.0 {
        return read_rest.await;
    }
    let count = match counting.reader {
        BacklogScope::Queued => without_ignored(all, std::slice::from_ref(&end)).count,
        BacklogScope::All => all.count.saturating_sub(end.ignored.count),
    };
    end.skipped.push((low, (count + all_lost).saturating_sub(end.total.count + rest.1)));
    Ok(end)
}

const fn limit_of(purpose: Measurement) -> Amount {
    let (count, bytes) = purpose.limits();
    Amount { count, bytes }
}

/// Drops the oldest messages until the rest is within the limit.
fn cut(layout: &Layout, partitions: &[Sizes], purpose: Measurement) -> Measured {
    // Sort by generation, time of arrival and relative position in the partition. Positive floats sort like their bits.
    let mut order = Vec::new();
    for sizes in partitions {
        let skipped: u64 = sizes.skipped.iter().map(|(_, count)| count).sum();
        // A partition keeps its own order, whatever the clocks of the edges say. A message is never newer than its successor.
        let mut arrival = Wall(u64::MAX);
        for (index, Counted { seq, bytes, received }) in sizes.messages.iter().enumerate().rev() {
            let place = skipped + 1 + index as u64;
            arrival = arrival.min(*received);
            order.push((
                layout.generation_of(seq.partition()).first,
                arrival,
                (place as f64 / (skipped + sizes.total.count) as f64).to_bits(),
                *seq,
                *bytes,
            ));
        }
    }
    order.sort_unstable();
    let limit = limit_of(purpose);
    // Keep the newest messages while they fit. Those that remain in `order` are dropped.
    let mut kept = Amount::default();
    while let Some((.., bytes)) =
        order.pop_if(|(.., size)| kept.count < limit.count && kept.bytes + *size <= limit.bytes)
    {
        kept.add(Amount { bytes, count: 1 });
    }
    let floor: Position = order.iter().map(|(.., seq, _)| *seq).collect();
    let skipped = partitions
        .iter()
        .flat_map(|sizes| &sizes.skipped)
        .filter(|(seq, _)| floor.covers(seq.partition(), *seq));
    // A purge keeps nothing, and skips to the end.
    let is_purge = purpose == Measurement::Purge;
    let trailing: u64 = if is_purge { partitions.iter().map(|sizes| sizes.trimmed).sum() } else { 0 };
    Measured {
        dropped: order.len() as u64 + trailing + skipped.map(|(_, count)| count).sum::<u64>(),
        floor,
        kept: kept.count,
        kept_bytes: kept.bytes,
        has_oversized: partitions.iter().any(|sizes| sizes.has_oversized),
        upto: Position::start(),
    }
}

/// Measures a backlog, for [`Read::Bound`].
pub(in crate::log) async fn measure(
    log: &Log,
    read: &LogRead,
    purpose: Measurement,
    reader: BacklogScope,
    exempt: &Exempt,
) -> Result<Measured, ApiError> {
    let limit = limit_of(purpose);
    let counting = Counting { purpose, reader, exempt };
    let upto = log.head();
    let ranges = ranges(&read.after, &upto);
    let mut partitions = Vec::new();
    let mut is_short = true;
    if purpose == Measurement::Size {
        for &(after, upto) in &ranges {
            partitions.push(sizes(log, read, after, upto, counting).await?);
        }
    } else {
        (partitions, is_short) = sizes_if_short(log, read, &ranges, counting).await?;
    }
    if !is_short {
        let mut total = Amount::default();
        partitions.iter().for_each(|sizes| total.add(sizes.total));
        let mut estimated = Amount::default();
        for (after, _) in &ranges {
            estimated.add(estimate(log, read, *after).await?.0);
        }
        if load(estimated, limit).max(load(total, limit)) <= 1.0 {
            let estimated = without_ignored(estimated, &partitions);
            return Ok(Measured {
                kept: estimated.count,
                kept_bytes: estimated.bytes,
                has_oversized: partitions.iter().any(|sizes| sizes.has_oversized),
                upto,
                ..Measured::default()
            });
        }
        partitions.resize_with(ranges.len(), Sizes::default);
        let tails = ranges
            .into_iter()
            .zip(partitions)
            .map(|((after, upto), start)| tail(log, read, after, upto, start, limit, counting));
        partitions = try_join_all(tails).await?;
    }
    let layout = log.catalog.layout.borrow().clone();
    Ok(Measured { upto, ..cut(&layout, &partitions, purpose) })
}
