//! Conditional, atomic writes to one stream.

use super::scan::{last_of, retry};
use crate::api::{Api, ApiError, parse_response};
use crate::connection;
use crate::incoming::Incoming;
use crate::log::format::records::parse;
use crate::refusal::classify;
use crate::wire::{HEAD, OFFSET, REMOVED, Stored, body_of, head_of, replacing};
use async_nats::{HeaderMap, HeaderName};
use bytes::Bytes;
use mast_core::store::port::Append;
use mast_core::store::position::Seq;
use mast_core::time::Wall;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The most messages in a batch. The server allows 1000, so this leaves room for the marker.
pub(in crate::log) const MAX_PUTS: usize = 990;
/// No further message joins a batch that has reached this size.
pub(in crate::log) const MAX_BYTES: usize = 1 << 20;
/// JetStream error: the server has lost the start of the batch, for example to a leader change.
pub(in crate::log) const INCOMPLETE: u64 = 10176;
/// A tombstone has to outlast a read from a lagging replica.
const TOMBSTONE_SECS: u64 = 60;

/// Whether a condition failed, or its subject has another write in progress.
pub(in crate::log) const fn is_conflict(error: &ApiError) -> bool {
    matches!(error, ApiError::Refused { code: 10071 | 10164, .. })
}

/// Whether the same request may succeed later.
pub(crate) fn is_transient(error: &ApiError) -> bool {
    match error {
        ApiError::Refused { code, text } => *code == INCOMPLETE || classify(*code, text).is_none(),
        ApiError::TooMany => false,
        ApiError::Silence | ApiError::Nobody | ApiError::Busy(_) => true,
    }
}

/// The server acknowledged a batch of another length than the one sent, so any part of it may be stored.
pub(in crate::log) fn miscounted() -> ApiError {
    ApiError::local("the server stored a batch with the wrong length")
}

/// One message to store.
#[derive(Clone, Debug)]
pub(in crate::log) struct Put {
    subject: String,
    /// A later value replaces an earlier one of the same name.
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    size: usize,
}

impl Put {
    pub fn new(subject: String, body: impl Into<Bytes>) -> Put {
        let body = body.into();
        Put { size: subject.len() + body.len(), subject, headers: Vec::new(), body }
    }

    pub fn json(subject: String, value: &impl Serialize) -> Put {
        Put::new(subject, json!(value).to_string())
    }

    pub fn message(subject: String, append: &Append) -> Put {
        Put::new(subject, body_of(&append.message)).with(HEAD, head_of(append))
    }

    /// A KV deletion that stays until it is replaced.
    pub fn tombstone(subject: String, body: &'static str) -> Put {
        Put::new(subject, body).with(HEAD, REMOVED).with("KV-Operation", "DEL")
    }

    /// A KV deletion whose tombstone expires after [`TOMBSTONE_SECS`].
    pub fn delete(subject: String) -> Put {
        Put::tombstone(subject, "").expiring(TOMBSTONE_SECS)
    }

    /// A topic's entry in the retained bucket, numbered like its log entry.
    pub fn retained(subject: String, seq: Seq, append: &Append, now: Wall) -> Put {
        let put = match append.message.expires {
            _ if append.message.payload().is_empty() => {
                Put::message(subject, append).with("KV-Operation", "DEL").expiring(TOMBSTONE_SECS)
            }
            Some(at) => {
                Put::message(subject, append).expiring(at.millis_since(now).div_ceil(1000) + TOMBSTONE_SECS)
            }
            None => Put::message(subject, append),
        };
        put.with(OFFSET, seq.0.to_string())
    }

    /// Stores a key of the state bucket again with its revision, unless it has changed.
    pub fn moved(stored: &Stored) -> Put {
        let mut put = Put::new(stored.subject.clone(), stored.body.clone());
        if stored.is_removal() {
            put = put.with(HEAD, REMOVED).with("KV-Operation", "DEL");
        }
        put.with(OFFSET, stored.revision().to_string()).after(stored.seq)
    }

    fn with(mut self, header: &'static str, value: impl Into<String>) -> Put {
        let value = value.into();
        self.size += value.len();
        self.headers.push((header, value));
        self
    }

    fn header_map(&self) -> HeaderMap {
        let mut map = if self.subject.starts_with("$KV.") { replacing() } else { HeaderMap::new() };
        for (name, value) in &self.headers {
            map.insert(HeaderName::from_static(name), value.as_str());
        }
        map
    }

    pub fn expiring(self, secs: u64) -> Put {
        self.with("Nats-TTL", secs.to_string())
    }

    /// Requires the subject's last message to have this sequence; 0 for none.
    pub fn after(self, seq: u64) -> Put {
        self.with("Nats-Expected-Last-Subject-Sequence", seq.to_string())
    }

    /// Requires the last message of another subject to have the sequence `seq`.
    pub fn provided(self, subject: String, seq: u64) -> Put {
        self.after(seq).with("Nats-Expected-Last-Subject-Sequence-Subject", subject)
    }

    /// Stores the message, retrying after transient errors. A lost response can then appear as a conflict.
    pub async fn store(self, api: &Api) -> Result<u64, ApiError> {
        retry(|| send(api, std::slice::from_ref(&self))).await
    }
}

/// Sends a batch once and returns the sequence of its last message.
pub(in crate::log) async fn send(api: &Api, puts: &[Put]) -> Result<u64, ApiError> {
    let id = api.connection().unique_id();
    let mut messages = (1..=puts.len()).map(|number| {
        let put = &puts[number - 1];
        let mut headers = put.header_map();
        if puts.len() > 1 {
            headers.insert("Nats-Batch-Id", id.as_str());
            headers.insert("Nats-Batch-Sequence", number.to_string());
            if number == puts.len() {
                headers.insert("Nats-Batch-Commit", "1");
            }
        }
        (put.subject.clone(), headers, put.body.clone())
    });
    let ack = if api.relays(puts.iter().map(|put| &put.body)) {
        let responses = api.responses().await?;
        let reply = |number| (number == puts.len()).then(|| responses.subject());
        let batch = (1..).zip(messages).map(|(number, (subject, headers, body))| {
            connection::message(api.address(subject), reply(number), headers, body)
        });
        api.relay(batch.collect()).await?;
        let response = Incoming::Responses(responses).next_in_time(api).await;
        parse_response(&response.ok_or(ApiError::Silence)?)?
    } else {
        for (subject, headers, body) in messages.by_ref().take(puts.len().saturating_sub(1)) {
            api.connection()
                .send(api.address(subject), None, headers, body)
                .await
                .map_err(ApiError::local)?;
        }
        let Some((subject, headers, body)) = messages.next() else { return Ok(0) };
        api.publish(subject, headers, body).await?
    };
    let last = ack["seq"].as_u64().ok_or(ApiError::Silence)?;
    // The acknowledgement of a single message has no count.
    if ack["count"].as_u64().unwrap_or(1) == puts.len() as u64 { Ok(last) } else { Err(miscounted()) }
}

/// An exclusive writer of a bucket. Each batch rewrites one fence key conditionally, so once another writer has written
/// that key, this one's batches fail, including those still in transit.
pub(in crate::log) struct Fenced {
    api: Api,
    key: String,
    /// The fence key's revision, on which the next batch is conditional.
    revision: u64,
    /// Data that each batch stores in the fence key, such as a checkpoint.
    value: Value,
    /// The writes of the next batch, by subject. A later write to a subject replaces an earlier one.
    pending: BTreeMap<String, Put>,
    bytes: usize,
}

impl Fenced {
    /// Reads the key. The first [`Fenced::flush`] replaces the previous writer.
    pub async fn open(api: &Api, key: String) -> Result<Fenced, ApiError> {
        let stored = last_of(api, &key).await?.unwrap_or_default();
        Ok(Fenced {
            api: api.clone(),
            key,
            revision: stored.seq,
            value: Fenced::value_in(&stored),
            pending: BTreeMap::new(),
            bytes: 0,
        })
    }

    /// The write that stops a key's current writer, and leaves `value` for the next.
    pub fn takeover(key: String, value: &Value) -> Put {
        Put::json(key, &json!({ "value": value }))
    }

    /// The value that was stored with the key.
    pub fn value_in(stored: &Stored) -> Value {
        parse::<Value>(stored).unwrap_or_default()["value"].clone()
    }

    pub const fn value(&self) -> &Value {
        &self.value
    }

    /// Sets the value that later batches store with the key.
    pub fn set_value(&mut self, value: Value) {
        self.value = value;
    }

    /// Whether the next [`Fenced::push`] stores a batch.
    pub fn is_full(&self) -> bool {
        self.pending.len() >= MAX_PUTS || self.bytes >= MAX_BYTES
    }

    /// Adds a write to the next batch, first storing that batch if it is full.
    pub async fn push(&mut self, put: Put) -> Result<(), ApiError> {
        if self.is_full() {
            self.flush().await?;
        }
        self.bytes += put.size;
        self.pending.insert(put.subject.clone(), put);
        Ok(())
    }

    /// Stores what is pending and returns the key's new revision.
    pub async fn flush(&mut self) -> Result<u64, ApiError> {
        let marker = Put::json(
            self.key.clone(),
            &json!({ "batch": self.api.connection().unique_id(), "value": self.value }),
        )
        .after(self.revision);
        let puts: Vec<Put> =
            std::mem::take(&mut self.pending).into_values().chain([marker.clone()]).collect();
        self.bytes = 0;
        // A retry after a lost response conflicts with its own first attempt. The stored marker shows whether that
        // happened.
        self.revision = match retry(|| send(&self.api, &puts)).await {
            Err(error) if is_conflict(&error) => {
                last_of(&self.api, &self.key)
                    .await?
                    .filter(|stored| stored.body == marker.body)
                    .ok_or(error)?
                    .seq
            }
            result => result?,
        };
        Ok(self.revision)
    }
}
