//! Reads the current values of keys from the stream, to resolve a failed condition or to load a client's or tenant's
//! records.

use super::api::{ApiError, Backoff};
use super::fault::Fault;
use super::refusal::classify;
use super::shared::Shared;
use super::wire::Stored;
use bytes::Bytes;
use mast_core::store::key::Key;
use mast_core::store::port::Refusal;
use mast_core::store::position::Seq;
use mast_core::store::read::ReadResult;
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering;

/// The most subjects in one request. The server's limit is 1024.
const MAX_SUBJECTS: usize = 500;
/// The most bytes of subjects in one request.
const MAX_SUBJECT_BYTES: usize = 128 << 10;
/// The most passes made to get a consistent snapshot of keys that keep changing.
const MAX_PASSES: usize = 20;
/// After this many empty responses, this edge writes its fence again. It may have been deleted during a long absence.
const EMPTY_BEFORE_NEW_FENCE: usize = 10;

/// Whether the server rejected a request, and repeating it is not expected to help.
fn is_permanent(error: &ApiError) -> bool {
    matches!(error, ApiError::Refused { code, text } if classify(*code, text).is_some())
}

/// The last message of each of the literal `subjects` that has one. Responses from replicas behind [`Shared::known`] are
/// retried, so the result includes every write that this node has seen.
///
/// The caller needs the result to learn a batch's outcome, so even a rejected read is repeated. The store is reported as not
/// writable meanwhile.
pub async fn last_of(shared: &Shared, subjects: &[&str]) -> HashMap<String, Stored> {
    let mut found = HashMap::new();
    let fence = shared.subjects.fence(&shared.options.node);
    let mut rest = subjects;
    while !rest.is_empty() {
        let mut bytes = 0;
        let fits = |s: &&&str| {
            bytes += s.len();
            bytes <= MAX_SUBJECT_BYTES
        };
        let count = rest.iter().take(MAX_SUBJECTS).take_while(fits).count().max(1);
        // Include the fence, because an empty response would not give the replica's position.
        let mut requested = rest[..count].to_vec();
        requested.push(&fence);
        let known = shared.known.load(Ordering::Acquire);
        let request = json!({ "multi_last": requested, "batch": requested.len() });
        let mut backoff = Backoff::default();
        let mut fault = Fault::of(shared, "state");
        let messages = loop {
            match read_at_least(shared, &request, known).await {
                Ok(messages) => break messages,
                Err(error) => fault.raise(format!("cannot read keys: {error}")),
            }
            backoff.wait().await;
        };
        found.extend(messages.into_iter().map(|m| (m.subject.clone(), m)));
        rest = &rest[count..];
    }
    found
}

/// Repeats a direct get until the responding replica has reached the sequence `min_seq`.
///
/// # Errors
/// More subjects match than one response can hold, or the server rejects the request.
async fn read_at_least(shared: &Shared, request: &Value, min_seq: u64) -> Result<Vec<Stored>, ApiError> {
    let mut backoff = Backoff::default();
    let mut empty = 0;
    loop {
        match shared.api.direct(request).await {
            Ok(batch) if batch.upto >= min_seq && batch.pending == 0 => {
                // The caller may rely on these revisions, so later reads must be at least as recent.
                shared.advance_known(batch.upto);
                return Ok(batch.messages);
            }
            Ok(batch) if batch.messages.is_empty() => {
                empty += 1;
                if empty == EMPTY_BEFORE_NEW_FENCE {
                    empty = 0;
                    shared.barrier().await;
                }
                backoff.wait().await;
            }
            Err(error) if error == ApiError::TooMany || is_permanent(&error) => return Err(error),
            Ok(_) | Err(_) => backoff.wait().await,
        }
    }
}

/// Reads all stored records of a client.
pub async fn client(shared: &Shared, tenant: &str, client: &str, at_least: u64) -> ReadResult {
    // Every commit that completed before this read is below the fence.
    let Some(fence) = shared.barrier().await else { return ReadResult::Failed(Refusal::Unavailable) };
    client_at(shared, tenant, client, fence.max(at_least)).await
}

/// Like [`client`], from a replica that has reached `min_seq`.
pub(crate) async fn client_at(shared: &Shared, tenant: &str, client: &str, min_seq: u64) -> ReadResult {
    let Some(subjects) = shared.subjects.client(tenant, client) else {
        // The client ID is too long for a subject, so it cannot have stored keys.
        return ReadResult::Client { records: Vec::new() };
    };
    let [session, others] = &subjects;
    let fence_subject = shared.subjects.fence(&shared.options.node);
    let request = json!({ "multi_last": [session, others, fence_subject], "batch": 1024 });
    let messages = match read_at_least(shared, &request, min_seq).await {
        Ok(messages) => Some(messages),
        Err(ApiError::TooMany) => read_paged(shared, &subjects).await,
        Err(error) => {
            mast_base::warn!(%error, "store: cannot read keys");
            None
        }
    };
    let Some(messages) = messages else { return ReadResult::Failed(Refusal::Unavailable) };
    let mut records: BTreeMap<Key, (Bytes, Seq)> = BTreeMap::new();
    for stored in messages {
        if !stored.is_removal()
            && let Some(key) = shared.subjects.read(&stored.subject)
        {
            let revision = Seq(stored.revision());
            records.insert(key, (stored.body, revision));
        }
    }
    ReadResult::Client { records: records.into_iter().map(|(k, (v, seq))| (k, v, seq)).collect() }
}

/// All keys of a tenant; `None` if they changed during every attempt to read them, or the server rejects the read.
pub async fn of_tenant(shared: &Shared, tenant: &str) -> Option<Vec<Key>> {
    let subjects = shared.subjects.keys_of(tenant);
    let messages = read_paged(shared, &subjects).await?;
    let values = messages.iter().filter(|stored| !stored.is_removal());
    Some(values.filter_map(|stored| shared.subjects.read(&stored.subject)).collect())
}

/// Reads more keys than one request can return. It pages through any replica, confirms the end with the leader, and repeats
/// until a pass finds no change. Returns `None` after [`MAX_PASSES`], or if the server rejects a request.
async fn read_paged(shared: &Shared, subjects: &[String; 2]) -> Option<Vec<Stored>> {
    let mut found: BTreeMap<u64, Stored> = BTreeMap::new();
    let mut next_seqs = [1, 1];
    for _ in 0..MAX_PASSES {
        let before = next_seqs;
        for (subject, from) in subjects.iter().zip(&mut next_seqs) {
            let mut backoff = Backoff::default();
            loop {
                let request =
                    json!({ "seq": *from, "next_by_subj": subject, "batch": 1000, "max_bytes": 1 << 20 });
                let page = match shared.api.direct(&request).await {
                    Ok(page) if !page.messages.is_empty() => Ok(page.messages),
                    // A replica may lag, so only the leader can confirm the end.
                    Ok(_) => match shared.api.next_from_leader(*from, subject).await {
                        Ok(None) => break,
                        next => next.map(Vec::from_iter),
                    },
                    Err(error) => Err(error),
                };
                let page = match page {
                    Err(error) if is_permanent(&error) => {
                        mast_base::warn!(%error, "store: cannot read keys");
                        return None;
                    }
                    page => page.unwrap_or_default(),
                };
                if page.is_empty() {
                    backoff.wait().await;
                }
                *from = page.last().map_or(*from, |m| m.seq + 1);
                found.extend(page.into_iter().map(|m| (m.seq, m)));
            }
        }
        if next_seqs == before {
            // Keep the latest message of each key.
            let mut latest: HashMap<String, Stored> = HashMap::new();
            shared.advance_known(next_seqs[0].max(next_seqs[1]) - 1);
            latest.extend(found.into_values().map(|m| (m.subject.clone(), m)));
            return Some(latest.into_values().collect());
        }
    }
    None
}
