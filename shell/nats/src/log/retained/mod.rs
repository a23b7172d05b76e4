//! Retained messages in a cluster. A retained publish is committed by its log entry. Shortly afterwards, the janitor
//! copies the new updates to the retained bucket, which has one key per topic.
//!
//! The bucket's *checkpoint* key holds the log position up to which it is current, and keeps two nodes from copying at
//! once. A read combines the bucket with the updates that the log holds after the checkpoint ([`retained_pages`]).

pub(super) mod copier;
pub(super) mod retained_pages;
pub(super) mod retained_usage;
pub(super) mod searches;

use super::format::names::{Names, Streams};
use super::format::records::position;
use super::streams::scan::Scan;
use crate::wire::{Stored, append_of};
use mast_core::ids::TenantId;
use mast_core::store::position::{Position, Seq};
use mast_core::store::read::LogEntry;
use serde::Deserialize;
use serde_json::Value;

pub(super) fn checkpoint(value: &Value) -> Position {
    position(&Vec::deserialize(value).unwrap_or_default())
}

/// Decodes a key of the retained bucket. The entry has the sequence that the message had in the log.
pub(super) fn entry(tenant: TenantId, stored: &Stored) -> Option<LogEntry> {
    let append =
        append_of(stored.head.as_deref()?, tenant, &Names::retained_topic(&stored.subject)?, &stored.body)?;
    Some(LogEntry { seq: Seq(stored.offset), message: append.message, spilled: false })
}

/// The retained updates of a filter in one partition, after `from`.
pub(super) fn updates(reads: &Streams, token: &str, filter: &str, from: &Position, upto: Seq) -> Scan {
    let partition = upto.partition();
    let subject = reads.names.messages(partition, Some(true), token, filter);
    Scan::new(
        &reads.partition(partition),
        subject.map(|subject| (subject, from.get(partition).in_stream())),
        upto.in_stream(),
    )
}
