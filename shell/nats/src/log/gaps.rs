//! Asks a stream's leader about the sequences that a follower's response skips.
//!
//! A replica that has lost part of a file responds as if those messages were deleted. mast's core nodes verify their
//! replicas, but an external NATS does not.

use super::cover::matches;
use super::scan::retry;
use crate::api::Batch;
use crate::api::{Api, ApiError};
use crate::wire::Stored;
use futures_util::future::try_join_all;

/// The most gaps of a response that are checked. Damage takes a run of messages, so these are the widest.
const MAX_CHECKED: usize = 8;

/// The first message of `subject` that the leader has between two of the ascending `sequences`.
pub(super) async fn first_skipped(
    api: &Api,
    subject: &str,
    sequences: Vec<u64>,
) -> Result<Option<Stored>, ApiError> {
    let mut gaps =
        Vec::from_iter(sequences.windows(2).map(|pair| pair[0] + 1..pair[1]).filter(|gap| !gap.is_empty()));
    gaps.sort_by_key(|gap| std::cmp::Reverse(gap.end - gap.start));
    let check = |gap: std::ops::Range<u64>| async move {
        let next = retry(|| api.next_from_leader(gap.start, subject)).await?;
        Ok::<_, ApiError>(next.filter(|message| gap.contains(&message.seq)))
    };
    let checks = Vec::from_iter(gaps.into_iter().take(MAX_CHECKED).map(check));
    let first = try_join_all(checks).await?.into_iter().flatten().min_by_key(|message| message.seq);
    if let Some(message) = &first {
        mast_base::debug!(
            stream = api.stream(),
            seq = message.seq,
            "store: a replica lacks a message that its leader has"
        );
    }
    Ok(first)
}

/// Whether the leader has a subject that a complete `multi_last` response should have contained.
pub(crate) async fn lacks_subject(api: &Api, subjects: &[String], page: &Batch) -> Result<bool, ApiError> {
    if !api.has_unverified_replicas() || page.pending > 0 {
        return Ok(false);
    }
    for subjects in subjects.chunks(MAX_CHECKED) {
        let mut checks = Vec::new();
        for subject in
            subjects.iter().filter(|subject| page.messages.iter().all(|message| message.subject != **subject))
        {
            let found = page
                .messages
                .iter()
                .filter(|message| matches(subject, &message.subject))
                .map(|message| message.seq);
            checks.push(first_skipped(
                api,
                subject,
                [0].into_iter().chain(found).chain([page.upto + 1]).collect(),
            ));
        }
        let is_absent =
            |skipped: &Stored| page.messages.iter().all(|message| message.subject != skipped.subject);
        if try_join_all(checks).await?.iter().flatten().any(is_absent) {
            return Ok(true);
        }
    }
    Ok(false)
}
