//! Asks a stream's leader about the sequences that a follower's response skips.
//!
//! A replica that has lost part of a file responds as if those messages were deleted. mast's core nodes verify their
//! replicas, but an external NATS does not.

use super::scan::{Concurrency, retry};
use crate::api::{Api, ApiError, Batch};
use crate::log::format::cover::matches;
use crate::wire::Stored;
use futures_util::future::try_join_all;
use serde_json::Value;

/// The most concurrent requests for the gaps of one subject.
const MAX_REQUESTS: usize = 64;
/// The most subjects that are checked at a time.
const MAX_SUBJECTS: usize = 32;

/// The first message of `subject` that the leader has between two of the ascending `sequences`.
async fn first_skipped(api: &Api, subject: &str, sequences: Vec<u64>) -> Result<Option<Stored>, ApiError> {
    let gaps =
        Vec::from_iter(sequences.windows(2).map(|pair| pair[0] + 1..pair[1]).filter(|gap| !gap.is_empty()));
    let mut unchecked = &gaps[..];
    let mut concurrency = Concurrency::up_to(MAX_REQUESTS);
    while !unchecked.is_empty() {
        let batch;
        (batch, unchecked) = unchecked.split_at(concurrency.get().min(unchecked.len()));
        let requests =
            Vec::from_iter(batch.iter().map(|gap| retry(|| api.next_from_leader(gap.start, subject))));
        let responses = try_join_all(requests).await?;
        concurrency.received(responses.iter().flatten().map(|message| message.body.len()).sum());
        let mut checked = batch.iter().zip(responses);
        if let Some(message) =
            checked.find_map(|(gap, next)| next.filter(|message| gap.contains(&message.seq)))
        {
            mast_base::debug!(
                stream = api.stream(),
                seq = message.seq,
                "store: a replica lacks a message that its leader has"
            );
            return Ok(Some(message));
        }
    }
    Ok(None)
}

/// Checks a `multi_last` response for one of its subjects. Only the messages after the sequence `after` were requested.
async fn check_last(api: &Api, subject: &str, after: u64, page: &Batch) -> Result<(), ApiError> {
    let is_literal = !subject.split('.').any(|token| token == "*" || token == ">");
    let found = page.messages.iter().filter(|message| matches(subject, &message.subject));
    let mut sequences = Vec::from_iter(found.map(|message| message.seq));
    let is_absent = sequences.is_empty();
    if is_absent || !is_literal {
        sequences.insert(0, after);
    }
    sequences.push(match page.messages.last() {
        Some(last) if page.pending > 0 => last.seq,
        // An empty response states no position, and the leader may have replaced a key that the replica has lost.
        _ if page.upto == 0 || is_literal && is_absent => u64::MAX,
        _ => page.upto + 1,
    });
    let Some(skipped) = first_skipped(api, subject, sequences).await? else { return Ok(()) };
    // In a log, the gaps hold each subject's earlier messages, which hide a lost one. The caller must read them all.
    let is_replaced =
        page.messages.iter().any(|last| last.subject == skipped.subject && last.seq > skipped.seq);
    Err(if is_replaced { ApiError::TooMany } else { ApiError::Silence })
}

/// Checks the response to a direct get. A page in stream order is cut after the first message that it lacked. Any other
/// incomplete response fails like a timeout, so that the request is repeated and reaches another replica.
pub(crate) async fn verify(api: &Api, request: &Value, mut page: Batch) -> Result<Batch, ApiError> {
    let after = request["seq"].as_u64().map(|first| first.saturating_sub(1));
    if let Some(subjects) = request["multi_last"].as_array() {
        for subjects in subjects.chunks(MAX_SUBJECTS) {
            let checks = Vec::from_iter(
                subjects
                    .iter()
                    .filter_map(Value::as_str)
                    .map(|subject| check_last(api, subject, after.unwrap_or(0), &page)),
            );
            try_join_all(checks).await?;
        }
    } else if let (Some(subject), Some(after)) = (request["next_by_subj"].as_str(), after) {
        let sequences = [after].into_iter().chain(page.messages.iter().map(|message| message.seq)).collect();
        if let Some(skipped) = first_skipped(api, subject, sequences).await? {
            let complete = page.messages.partition_point(|message| message.seq < skipped.seq);
            page.pending += page.messages.drain(complete..).len() as u64;
            page.messages.push(skipped);
        }
    }
    Ok(page)
}
