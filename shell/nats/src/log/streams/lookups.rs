//! Combines a tenant's concurrent lookups in a stream into one `multi_last` request. A request costs the servers several times as
//! much as a small message in its response, so this makes a fleet's reconnect much cheaper.
//!
//! It only saves work. A lookup that is alone, or whose combined request fails or is too large, is left to its caller.

use crate::api::{Api, Backoff};
use crate::log::format::cover::matches;
use crate::wire::Stored;
use mast_base::sync::lock;
use mast_base::task;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;

/// After a lookup, the following ones are collected for this long.
const WINDOW: Duration = Duration::from_millis(2);
/// The most lookups in one request. The server refuses one that matches more than 1,024 subjects.
const MAX_LOOKUPS: usize = 64;
/// A lookup whose subjects are longer than this in total is not combined.
const MAX_SUBJECT_BYTES: usize = 768;
/// Bounds what is read in vain if a response turns out to be too large.
const MAX_RESPONSE_BYTES: usize = 512 << 10;
/// How often a request is sent while replicas that lag respond to it.
const MAX_ATTEMPTS: usize = 5;

type Found = BTreeMap<String, Stored>;

/// A request for the last message of each matching subject.
#[derive(Clone, Copy)]
pub(in crate::log) struct Lookup<'a> {
    pub api: &'a Api,
    pub tenant: &'a str,
    pub subjects: &'a [String],
    /// A subject that exists, as for [`super::scan::latest`].
    pub anchor: &'a str,
    /// The messages up to this sequence are not wanted.
    pub after: u64,
    /// The replica must have reached this sequence.
    pub min_seq: u64,
}

struct Waiting {
    subjects: Vec<String>,
    after: u64,
    min_seq: u64,
    reply: oneshot::Sender<Found>,
}

/// The lookups of the current window, by stream and tenant.
#[derive(Default)]
pub(in crate::log) struct Lookups(Arc<Mutex<Windows>>);

type Windows = BTreeMap<(String, String), Vec<Waiting>>;

impl Lookups {
    /// Adds a lookup to its window. Returns `None` if there was none, and opens one.
    fn join(&self, lookup: Lookup<'_>) -> Option<oneshot::Receiver<Found>> {
        let key = (lookup.api.stream().to_owned(), lookup.tenant.to_owned());
        let mut windows = lock(&self.0);
        let Some(window) = windows.get_mut(&key) else {
            windows.insert(key.clone(), Vec::new());
            task::spawn(collect(Arc::clone(&self.0), key, lookup.api.clone(), lookup.anchor.to_owned()));
            return None;
        };
        let (reply, response) = oneshot::channel();
        window.push(Waiting {
            subjects: lookup.subjects.to_vec(),
            after: lookup.after,
            min_seq: lookup.min_seq,
            reply,
        });
        Some(response)
    }

    /// The result of a lookup, or `None` if the caller has to send its own request.
    pub async fn combined(&self, lookup: Lookup<'_>) -> Option<Found> {
        let bytes: usize = lookup.subjects.iter().map(String::len).sum();
        // A slow link must not carry anything twice.
        if !(1..=MAX_SUBJECT_BYTES).contains(&bytes) || lookup.api.relays_reads() {
            return None;
        }
        self.join(lookup)?.await.ok()
    }

    /// Like [`super::scan::latest`], for a lookup of all sequences.
    pub async fn latest(&self, lookup: Lookup<'_>) -> Result<Found, crate::api::ApiError> {
        match self.combined(lookup).await {
            Some(found) => Ok(found),
            None => super::scan::latest(lookup.api, lookup.subjects, lookup.anchor, lookup.min_seq).await,
        }
    }
}

/// Sends the lookups of each window, until one has nothing to combine.
async fn collect(windows: Arc<Mutex<Windows>>, key: (String, String), api: Api, anchor: String) {
    loop {
        tokio::time::sleep(WINDOW).await;
        let mut windows = lock(&windows);
        let mut waiting = windows.remove(&key).unwrap_or_default().into_iter();
        if waiting.len() <= 1 {
            return;
        }
        windows.insert(key.clone(), Vec::new());
        while waiting.len() > 0 {
            task::spawn(respond(api.clone(), anchor.clone(), waiting.by_ref().take(MAX_LOOKUPS).collect()));
        }
    }
}

async fn respond(api: Api, anchor: String, lookups: Vec<Waiting>) {
    let Some(found) = read(&api, &anchor, &lookups).await else { return };
    for Waiting { subjects, after, reply, .. } in lookups {
        let own =
            subjects.iter().flat_map(|subject| matching(&found, subject)).filter(|stored| stored.seq > after);
        reply.send(own.map(|stored| (stored.subject.clone(), stored.clone())).collect()).unwrap_or_default();
    }
}

async fn read(api: &Api, anchor: &str, lookups: &[Waiting]) -> Option<Found> {
    let subjects = lookups.iter().flat_map(|lookup| &lookup.subjects).map(String::as_str);
    let subjects = BTreeSet::from_iter(subjects.chain([anchor]));
    let mut request = json!({ "multi_last": subjects, "batch": 1024, "max_bytes": MAX_RESPONSE_BYTES });
    let after = lookups.iter().map(|lookup| lookup.after).min()?;
    if after > 0 {
        request["seq"] = json!(after + 1);
    }
    let min_seq = lookups.iter().map(|lookup| lookup.min_seq).max()?;
    let mut backoff = Backoff::default();
    for _ in 0..MAX_ATTEMPTS {
        // An empty response does not say how current the replica is.
        let page = api.direct(&request).await.ok().filter(|page| page.pending == 0 && page.upto > 0)?;
        if page.upto >= min_seq {
            return Some(page.messages.into_iter().map(|stored| (stored.subject.clone(), stored)).collect());
        }
        backoff.wait().await;
    }
    None
}

fn matching<'a>(found: &'a Found, filter: &'a str) -> impl Iterator<Item = &'a Stored> {
    let prefix = filter.split(['*', '>']).next().unwrap_or_default();
    let suffix = filter.rsplit(['*', '>']).next().unwrap_or_default();
    found
        .range::<str, _>((Bound::Included(prefix), Bound::Unbounded))
        .take_while(move |(subject, _)| subject.starts_with(prefix))
        .filter(move |(subject, _)| subject.ends_with(suffix) && matches(filter, subject))
        .map(|(_, stored)| stored)
}
