//! Estimates a reader's messages in a partition from the first few of each subject, and the server's count of the others.

use super::backlog::Reader;
use crate::api::{Api, ApiError};
use crate::log::Log;
use crate::log::format::cover::matches;
use crate::log::format::names::{Content, Names};
use crate::log::format::pack;
use crate::log::format::records::Amount;
use crate::log::streams::scan::retry;
use crate::log::write::burst;
use crate::wire::Stored;
use mast_core::ids::TenantId;
use mast_core::store::position::Partition;
use serde_json::json;
use std::collections::BTreeMap;
use std::ops::Range;

/// The bytes requested for a sample, which its subjects share.
const SAMPLE_BYTES: usize = 1 << 20;
/// Each subject returns at least one message, so a sample leaves out the remaining subjects once it has this size.
const MAX_SAMPLE_BYTES: usize = 3 << 20;

/// The first stream messages of a subject.
struct Page {
    messages: Vec<Stored>,
    /// The number of those that follow.
    pending: u64,
}

impl Page {
    async fn read(api: &Api, subject: &str, before: u64, max_bytes: usize) -> Result<Page, ApiError> {
        let request =
            json!({ "seq": before + 1, "next_by_subj": subject, "batch": 32, "max_bytes": max_bytes });
        let batch = retry(|| api.direct(&request)).await?;
        Ok(Page { messages: batch.messages, pending: batch.pending })
    }

    /// The number of stream messages that one of the page stands for. The reader may have read a part of the first, so
    /// that is not typical of the others.
    fn weight(&self, index: usize) -> f64 {
        match self.messages.len() {
            1 => 1.0 + self.pending as f64,
            _ if index == 0 => 1.0,
            length => 1.0 + self.pending as f64 / (length - 1) as f64,
        }
    }
}

struct Sample<'a> {
    reader: &'a Reader,
    tenant: TenantId,
    partition: Partition,
    subjects: &'a BTreeMap<String, u64>,
    count: f64,
    bytes: f64,
    received_bytes: usize,
}

impl Sample<'_> {
    /// Adds the messages that a page stands for. Of a burst, only those at the indexes `of_bursts` count.
    fn add(&mut self, page: &Page, of_bursts: &Range<usize>) {
        for (index, stored) in page.messages.iter().enumerate() {
            self.received_bytes += stored.body.len();
            // Overlapping subjects share a message.
            let sharing = self
                .subjects
                .iter()
                .filter(|(other, before)| **before < stored.seq && matches(other, &stored.subject));
            let weight = page.weight(index) / sharing.count().max(1) as f64;
            let entries = pack::decode_all(self.partition, std::slice::from_ref(stored), self.tenant);
            let counted = match Names::content(&stored.subject) {
                Content::Burst { .. } => entries.get(of_bursts.clone()).unwrap_or_default(),
                Content::Single { .. } | Content::Pack { .. } | Content::Other => &entries,
            };
            for entry in counted.iter().filter_map(|entry| self.reader.wanted(entry)) {
                self.count += weight;
                self.bytes += weight * entry.message.size() as f64;
            }
        }
    }
}

/// Estimates the messages of `subjects`, each after its stream sequence.
pub(in crate::log) async fn estimate(
    log: &Log,
    reader: &Reader,
    tenant: TenantId,
    partition: Partition,
    subjects: &BTreeMap<String, u64>,
) -> Result<Amount, ApiError> {
    let api = log.reads.partition(partition);
    let max_bytes = SAMPLE_BYTES.div_ceil(subjects.len().max(1));
    let mut sample =
        Sample { reader, tenant, partition, subjects, count: 0.0, bytes: 0.0, received_bytes: 0 };
    let mut sampled = 0_usize;
    for (subject, before) in subjects {
        if sample.received_bytes > MAX_SAMPLE_BYTES {
            break;
        }
        let page = Page::read(&api, subject, *before, max_bytes).await?;
        if page.pending > 0
            && let Some(bursts) = Names::bursts_among(subject)
        {
            // The page does not show how many of the pending messages are bursts. So each stream message counts as one
            // message, and the bursts add their others.
            sample.add(&page, &(0..1));
            sample.add(&Page::read(&api, &bursts, *before, max_bytes).await?, &(1..burst::LENGTH));
        } else {
            sample.add(&page, &(0..burst::LENGTH));
        }
        sampled += 1;
    }
    let scaled = |sum: f64| (sum * subjects.len() as f64 / sampled.max(1) as f64).round() as u64;
    Ok(Amount { count: scaled(sample.count), bytes: scaled(sample.bytes) })
}
