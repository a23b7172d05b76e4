//! Publishes a connector's records to NATS subjects or JetStream.

use super::barrier::{self, Denied};
use super::{Connection, ORIGIN, guard, subject};
use crate::record::Record;
use crate::requests::{Replies, Request, Sink};
use crate::{Account, Failure};
use async_nats::HeaderMap;
use async_nats::jetstream::context::{
    GetStreamByNameErrorKind, PublishAckFuture, PublishError, PublishErrorKind,
};
use async_nats::jetstream::{self, ErrorCode};
use futures_util::FutureExt;
use mast_core::connector::dispatch::{Channel, Item, Reply};
use std::time::Duration;

/// A longer subject would exceed the server's default limit for a protocol line, which closes the connection.
const MAX_SUBJECT_BYTES: usize = 3900;
/// The client library blocks at 5,000 unacknowledged publishes.
const MAX_DEPTH: usize = 4096;
const STREAM_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

impl Connection {
    /// Resolves when the server has processed everything sent so far.
    pub(super) async fn barrier(
        &self,
    ) -> Result<impl Future<Output = Result<Denied, Failure>> + use<>, Failure> {
        let announcement = self.pings.announce();
        self.client.publish(barrier::SUBJECT, "".into()).await.map_err(Failure::new)?;
        Ok(announcement.published().map(|denied| denied.map_err(guard::lost)))
    }

    /// Fails if the server says that no stream would store the record. A user who may only publish gets no answer.
    pub(super) async fn check_stream_for(&self, record: &Record) -> Result<(), Failure> {
        let subject = subject::of_topic(&record.topic);
        let lookup = self.jetstream.stream_by_subject(subject.clone());
        match tokio::time::timeout(STREAM_LOOKUP_TIMEOUT, lookup).await {
            Ok(Err(error)) if matches!(error.kind(), GetStreamByNameErrorKind::NotFound) => {
                Err(Failure::new(format!("no stream has the subject {subject}")))
            }
            _ => Ok(()),
        }
    }

    /// The subject and headers of a record, or why it can never be sent.
    fn prepare(
        &self,
        tenant: &str,
        record: &Record,
        item: Item,
    ) -> Result<(String, HeaderMap), &'static str> {
        let subject = subject::of_topic(&record.topic);
        if subject::is_reserved(&subject, &self.target.cluster) {
            return Err("its subject is reserved");
        }
        let mut headers = HeaderMap::new();
        let mut size = record.body.len() + self.origin.len() + 128;
        for (name, value) in record.escaped_headers() {
            size += name.len() + value.len() + 4;
            headers.append(name, value);
        }
        headers.insert(ORIGIN, &*self.origin);
        if self.target.connector.keys.jetstream {
            // JetStream would deduplicate a repetition, and leave the topic out of order.
            let id = if item.repetition == 0 {
                record.id.clone()
            } else {
                format!("{}.{}", record.id, item.repetition)
            };
            // A stream compares IDs across its subjects, and all connectors give a message the same ID.
            let connector = &self.target.connector;
            let suffix = connector.keys.id_suffix.as_deref().unwrap_or_default();
            let sender = format!("/{tenant}/{}/{suffix}", connector.name);
            let sender = sender.trim_end_matches('/');
            size += sender.len();
            headers.insert(async_nats::header::NATS_MESSAGE_ID, id + sender);
        }
        let fits = size <= self.client.max_payload()
            && size - record.body.len() < 1 << 16
            && subject.len() <= MAX_SUBJECT_BYTES;
        if fits { Ok((subject, headers)) } else { Err("it exceeds the NATS server's size limits") }
    }

    async fn acknowledgement(
        &self,
        account: &Account,
        ack: PublishAckFuture,
        subject: String,
        item: Item,
    ) -> Reply {
        let error = match ack.await {
            Ok(ack) => {
                if ack.duplicate {
                    account.status().lock().duplicates += 1;
                }
                return Reply::Stored(ack.sequence);
            }
            Err(error) => error,
        };
        let reason = format!("subject {subject}: {error}");
        let is_unavailable = match cause_of(&error) {
            Some(cause) if is_too_large(cause) => return Reply::Rejected(error.to_string()),
            Some(cause) => cause.code() == 503,
            // A stream without a leader does not respond either.
            None if item.is_retry && error.kind() == PublishErrorKind::StreamNotFound => {
                let stream = self.jetstream.stream_by_subject(subject).await;
                stream.map_or_else(
                    |error| !matches!(error.kind(), GetStreamByNameErrorKind::NotFound),
                    |_| true,
                )
            }
            None => false,
        };
        if is_unavailable { Reply::Busy { reason, retry_after_ms: 0 } } else { Reply::Failed(reason) }
    }
}

fn cause_of(error: &PublishError) -> Option<&jetstream::Error> {
    std::error::Error::source(error)?.downcast_ref()
}

fn is_too_large(error: &jetstream::Error) -> bool {
    [ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM, ErrorCode::STREAM_HEADER_EXCEEDS_MAXIMUM]
        .contains(&error.error_code())
}

impl Sink for Connection {
    fn channel(&self) -> Channel {
        Channel::Pipeline { depth: self.target.connector.keys.batch.min(MAX_DEPTH) }
    }

    async fn submit<'a>(
        &'a self,
        requests: Vec<Request<'a>>,
        replies: &mut Replies<'a>,
    ) -> Result<(), Failure> {
        let _submitting = self.submitting.lock().await;
        let mut unconfirmed = Vec::new();
        for Request { id, account, records, .. } in requests {
            let (record, item) = &records[0];
            let (item, body) = (*item, record.body.clone());
            match self.prepare(account.tenant(), record, item) {
                Err(why) => replies.push(async move { vec![(id, Reply::Unsendable(why.into()))] }.boxed()),
                Ok((subject, headers)) if self.target.connector.keys.jetstream => {
                    let ack = self.jetstream.publish_with_headers(subject.clone(), headers, body).await;
                    let reply = self.acknowledgement(account, ack.map_err(Failure::new)?, subject, item);
                    replies.push(reply.map(move |reply| vec![(id, reply)]).boxed());
                }
                Ok((subject, headers)) => {
                    self.client
                        .publish_with_headers(subject.clone(), headers, body)
                        .await
                        .map_err(Failure::new)?;
                    unconfirmed.push((id, subject));
                }
            }
        }
        if !unconfirmed.is_empty() {
            let processed = self.barrier().await?;
            let confirm = async move {
                // The guard reports why the connection was lost.
                let Ok(denied) = processed.await else { return Vec::new() };
                let reply = |subject: &str| match denied.contains(subject) {
                    true => Reply::Failed(format!("the NATS user may not publish to {subject}")),
                    false => Reply::Accepted,
                };
                Vec::from_iter(unconfirmed.iter().map(|(id, subject)| (*id, reply(subject))))
            };
            replies.push(confirm.boxed());
        }
        Ok(())
    }
}
