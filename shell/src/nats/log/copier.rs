//! Copies retained updates from the log to the retained bucket, conditionally on the bucket's checkpoint key. See
//! [`super::retained`].

use super::Log;
use super::batch::{Fenced, Put, is_conflict};
use super::names::{Content, Names, Streams, tenant_name};
use super::pack::ANY_TENANT;
use super::records::numbers;
use super::retained::{checkpoint, entry, updates};
use super::scan::{Scan, retry};
use crate::nats::api::ApiError;
use crate::nats::shared::lock;
use crate::nats::wire::append_of;
use bytes::Bytes;
use mast_core::store::partitioned::{ALL_TOPICS, Notice};
use mast_core::store::position::{Position, Seq};
use mast_core::time::Wall;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The delay that collects updates into one copy, and the pause after a conflict with another edge's copy.
const COPY_INTERVAL: Duration = Duration::from_millis(200);
/// A tenant's totals are exact up to this many messages and bytes, and extrapolated beyond.
const SAMPLE: (usize, usize) = (256, 256 << 10);

#[derive(Default)]
pub(super) struct Copier {
    requested: Notify,
    /// Held during a copy, so that this edge runs only one at a time.
    running: tokio::sync::Mutex<()>,
}

impl Copier {
    pub fn request(&self) {
        self.requested.notify_one();
    }
}

/// Copies the updates up to `head`, and notes their tenants. Fails with a conflict if another edge copies at the same time.
async fn copy_upto(log: &Log, head: &Position, tokens: &mut BTreeSet<String>) -> Result<(), ApiError> {
    let mut bucket = Fenced::open(&log.writes.retained, log.names().checkpoint()).await?;
    let mut copied = checkpoint(bucket.value());
    if copied.covers_all(head) {
        return Ok(());
    }
    for (partition, upto) in head.iter() {
        let mut scan = updates(log, "*", ALL_TOPICS, &copied, upto);
        while let Some(page) = scan.next().await? {
            for stored in &page {
                let Content::Single { token, topic } = Names::content(&stored.subject) else { continue };
                let append =
                    stored.head.as_deref().and_then(|head| append_of(head, ANY_TENANT, &topic, &stored.body));
                let subject =
                    log.names().retained(token, &topic).filter(|_| lock(&log.tenants).is_current(token));
                let (Some(append), Some(subject)) = (append, subject) else { continue };
                bucket
                    .push(Put::retained(subject, Seq::packed(partition, stored.seq, 0), &append, log.now()))
                    .await?;
                copied.raise(partition, Seq::through(partition, stored.seq));
                bucket.set_value(json!(numbers(&copied)));
                tokens.insert(token.to_owned());
            }
        }
        copied.raise(partition, upto);
    }
    bucket.set_value(json!(numbers(&copied)));
    bucket.flush().await.map(drop)
}

/// Brings the bucket up to what this edge has announced.
pub(super) async fn copy(log: &Log) -> Result<(), ApiError> {
    let _alone = log.copier.running.lock().await;
    let (head, mut tokens) = (log.feeds.announced(), BTreeSet::new());
    // Tokens have to be at least as new as the messages.
    log.state_barrier().await?;
    while let Err(error) = copy_upto(log, &head, &mut tokens).await {
        if !is_conflict(&error) {
            return Err(error);
        }
        sleep(COPY_INTERVAL).await;
    }
    for token in tokens {
        totals(&log.reads, &token, log.now()).await?.1.store(&log.writes.state).await?;
    }
    Ok(())
}

/// Counts a tenant's retained messages. Returns the value of its totals record, and the write that stores it.
pub(super) async fn totals(streams: &Streams, token: &str, now: Wall) -> Result<(Bytes, Put), ApiError> {
    let request = json!({ "seq": 1, "next_by_subj": streams.names.retained(token, ALL_TOPICS), "batch": SAMPLE.0, "max_bytes": SAMPLE.1 });
    let page = retry(|| streams.retained.direct(&request)).await?;
    let sample =
        page.messages.iter().filter_map(|stored| entry(ANY_TENANT, stored)).map(|entry| entry.message);
    let sizes: Vec<u64> = sample
        .filter(|message| !message.payload().is_empty() && !message.is_expired(now))
        .map(|message| message.size() as u64)
        .collect();
    let scale = |sum: u64| sum + sum * page.pending / page.messages.len().max(1) as u64;
    let record = Notice::RetainedTotals(
        tenant_name(token).into(),
        scale(sizes.len() as u64),
        scale(sizes.iter().sum()),
    )
    .record();
    let (subject, value) =
        streams.names.state.key(&record.key).zip(record.value).ok_or_else(ApiError::subject_too_long)?;
    Ok((value.clone(), Put::new(subject, value)))
}

/// Corrects all totals, which do not follow expiry by themselves.
pub(super) async fn recount(log: &Log) -> Result<(), ApiError> {
    for stored in Scan::keys(&log.reads.state, log.names().in_state("meta.*.retained-totals.watermark"))
        .collect()
        .await?
    {
        let token = lock(&log.tenants).current(stored.subject.split('.').nth(3).unwrap_or_default());
        let (value, put) = totals(&log.reads, &token, log.now()).await?;
        if value != stored.body {
            put.store(&log.writes.state).await?;
        }
    }
    Ok(())
}

/// Copies retained updates to the bucket whenever this edge has written some.
pub(super) async fn run(log: Arc<Log>) {
    loop {
        log.copier.requested.notified().await;
        // One copy serves all edges, so each waits longer in a larger cluster.
        sleep(COPY_INTERVAL * log.readers.all().len().div_ceil(4) as u32).await;
        if let Err(error) = async {
            log.barriers.wait().await?;
            copy(&log).await
        }
        .await
        {
            tracing::warn!(%error, "store: failed to copy retained messages to their bucket; they stay in the log");
        }
    }
}
