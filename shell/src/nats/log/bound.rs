//! Finds how much of a session's backlog has to be dropped to meet its count and byte limits. The result is a *floor*:
//! the position up to which messages are dropped.
//!
//! A short backlog is read in full. A long one is estimated from the server's counts. If the estimate exceeds a limit,
//! the newest part (the *tail*) is read to find the floor, so an estimate never decides which messages are dropped.

use super::backlog::{Reader, ranges};
use super::records::{Amount, Layout};
use super::scan::retry;
use super::{Log, pack};
use crate::nats::api::ApiError;
use futures_util::future::try_join_all;
use mast_core::store::partitioned::Measured;
use mast_core::store::port::{LogEntry, LogRead};
use mast_core::store::position::{Position, Seq};
use serde_json::json;
use std::collections::BTreeMap;

/// A backlog of up to this many messages, or bytes, is measured exactly.
const SHORT: Amount = Amount { count: 10_000, bytes: 16 << 20 };
const UNLIMITED: Amount = Amount { count: u64::MAX, bytes: u64::MAX };

/// The share of `limit` that `amount` uses, by count or by bytes, whichever is higher. Above 1 means over the limit.
/// Adding 0.5 avoids a division by zero.
fn load(amount: Amount, limit: Amount) -> f64 {
    (amount.count as f64 / (limit.count as f64 + 0.5)).max(amount.bytes as f64 / (limit.bytes as f64 + 0.5))
}

/// The messages in a range of one partition.
#[derive(Default)]
struct Sizes {
    /// The sequence and size in bytes of each message that was read.
    messages: Vec<(Seq, u64)>,
    total: Amount,
    /// Runs of messages that were deleted or not read, each as a sequence at or after its end, and its message count.
    skipped: Vec<(Seq, u64)>,
}

/// Reads the sizes of a range's messages, stopping early once their total exceeds `stop`.
async fn sizes(
    log: &Log,
    read: &LogRead,
    (after, upto): (Seq, Seq),
    stop: Amount,
) -> Result<Sizes, ApiError> {
    let (mut reader, mut sizes, mut trimmed) = (Reader::new(log, read, after, true)?, Sizes::default(), 0);
    while load(sizes.total, stop) <= 1.0
        && let Some(found) = reader.next(log, upto).await?
    {
        trimmed += found.trimmed;
        let Some(LogEntry { seq, message, .. }) = found.entry else { continue };
        sizes.skipped.extend((trimmed > 0).then_some((seq, std::mem::take(&mut trimmed))));
        sizes.messages.push((seq, message.size() as u64));
        sizes.total.add(Amount { bytes: message.size() as u64, count: 1 });
    }
    Ok(sizes)
}

/// Estimates the messages after `after`, and counts those that a limit has deleted.
async fn estimate(log: &Log, read: &LogRead, after: Seq) -> Result<(Amount, u64), ApiError> {
    let (reader, partition, mut total) =
        (Reader::new(log, read, after, true)?, after.partition(), Amount::default());
    let (chunks, end) = reader.chunks(log).await?;
    chunks.iter().filter_map(|chunk| chunk.amount()).for_each(|amount| total.add(amount));
    let api = log.reads.partition(partition);
    for (subject, before) in
        if partition.0 == 0 { BTreeMap::new() } else { reader.subjects(log, after.max(end)) }
    {
        // Sample the first 32 stream messages, and scale the result by the number that the server reports as remaining.
        let request =
            json!({ "seq": before + 1, "next_by_subj": subject, "batch": 32, "max_bytes": 1 << 20 });
        let page = retry(|| api.direct(&request)).await?;
        let sample: Vec<LogEntry> = pack::decode_all(partition, &page.messages, read.tenant)
            .iter()
            .filter_map(|entry| reader.wanted(entry))
            .collect();
        let scale = |sum: usize| sum as u64 + sum as u64 * page.pending / page.messages.len().max(1) as u64;
        total.add(Amount {
            count: scale(sample.len()),
            bytes: scale(sample.iter().map(|entry| entry.message.size()).sum()),
        });
    }
    Ok((total, chunks.iter().filter(|chunk| chunk.amount().is_none()).map(|chunk| chunk.lost()).sum()))
}

/// Reads a tail of the range that is just long enough to exceed the limit by itself, or the whole range if none does.
async fn tail(
    log: &Log,
    read: &LogRead,
    (after, upto): (Seq, Seq),
    limit: Amount,
) -> Result<Sizes, ApiError> {
    let (all, all_lost) = estimate(log, read, after).await?;
    // `rest` is the estimate for the tail after `low`.
    let (mut low, mut high, mut rest) = (after, upto, (all, all_lost));
    // Binary search for a tail that is estimated at 1.2 to 1.5 times the limit.
    while load(rest.0, limit) > 1.5 && high.0 - low.0 > Seq::PACK as u64 {
        // Round up to the end of a pack, because the server counts whole stream messages.
        let middle = Seq(low.0.midpoint(high.0) | (Seq::PACK as u64 - 1));
        if middle >= high {
            break;
        }
        let found = estimate(log, read, middle).await?;
        if load(found.0, limit) > 1.2 {
            (low, rest) = (middle, found);
        } else {
            high = middle;
        }
    }
    let mut end = sizes(log, read, (low, upto), UNLIMITED).await?;
    // The estimate was too high: the tail fits, so the cut may lie before it.
    if low > after && load(end.total, limit) <= 1.0 {
        return sizes(log, read, (after, upto), UNLIMITED).await;
    }
    if low > after {
        end.skipped.push((low, (all.count + all_lost).saturating_sub(end.total.count + rest.1)));
    }
    Ok(end)
}

/// Drops the oldest messages until the rest is within the limit. Partitions of one generation lose the same share.
fn cut(layout: &Layout, partitions: &[Sizes], limit: Amount) -> Measured {
    // Sort by generation, then by relative position in the partition. Positive floats sort like their bits.
    let mut order = Vec::new();
    for sizes in partitions {
        let skipped: u64 = sizes.skipped.iter().map(|(_, count)| count).sum();
        for (place, (seq, size)) in (skipped + 1..).zip(&sizes.messages) {
            order.push((
                layout.generation_of(seq.partition()).first,
                (place as f64 / (skipped + sizes.total.count) as f64).to_bits(),
                *seq,
                *size,
            ));
        }
    }
    order.sort_unstable();
    // Keep the newest messages while they fit. Those that remain in `order` are dropped.
    let mut kept = Amount::default();
    while let Some((.., bytes)) =
        order.pop_if(|(.., size)| kept.count < limit.count && kept.bytes + *size <= limit.bytes)
    {
        kept.add(Amount { bytes, count: 1 });
    }
    let floor: Position = order.iter().map(|(_, _, seq, _)| *seq).collect();
    let skipped = partitions
        .iter()
        .flat_map(|sizes| &sizes.skipped)
        .filter(|(seq, _)| floor.covers(seq.partition(), *seq));
    Measured {
        dropped: order.len() as u64 + skipped.map(|(_, count)| count).sum::<u64>(),
        floor,
        kept: kept.count,
        kept_bytes: kept.bytes,
        upto: Position::start(),
    }
}

/// Measures the backlog after `from` against `limit`, for [`Query::Bound`].
pub(super) async fn measure(
    log: &Log,
    read: &LogRead,
    from: &Position,
    limit: Amount,
) -> Result<Measured, ApiError> {
    let upto = log.head();
    let (ranges, stop) = (ranges(from, &upto), if limit == UNLIMITED { UNLIMITED } else { SHORT });
    let (mut partitions, mut total) = (Vec::new(), Amount::default());
    for range in &ranges {
        if load(total, stop) > 1.0 {
            break;
        }
        let found = sizes(log, read, *range, stop).await?;
        total.add(found.total);
        partitions.push(found);
    }
    if load(total, stop) > 1.0 {
        let mut estimated = Amount::default();
        for (after, _) in &ranges {
            estimated.add(estimate(log, read, *after).await?.0);
        }
        if load(estimated, limit).max(load(total, limit)) <= 1.0 {
            return Ok(Measured {
                kept: estimated.count,
                kept_bytes: estimated.bytes,
                upto,
                ..Measured::default()
            });
        }
        partitions = try_join_all(ranges.into_iter().map(|range| tail(log, read, range, limit))).await?;
    }
    let layout = log.layout.borrow().clone();
    Ok(Measured { upto, ..cut(&layout, &partitions, limit) })
}
