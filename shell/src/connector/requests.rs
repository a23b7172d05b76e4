//! The loop that webhooks, Kafka and NATS share: take a batch from the session, send it, and confirm it.

use super::pacer::Pacer;
use super::record::{Outcome, Record};
use super::{Failure, Link, State, Target};
use mast_core::connector::Session;
use std::collections::BTreeMap;
use std::convert::Infallible;

/// Kafka's default limit is 1 MiB per batch, and many HTTP servers have the same.
const MAX_BATCH_BYTES: usize = 512 << 10;
/// The largest `window`.
const MAX_RELEASED: usize = 8192;

/// The messages being sent, with the outcomes so far. It outlives a failed attempt.
#[derive(Default)]
pub(super) struct Batch {
    /// One for each of the session's oldest pending messages.
    records: Vec<Record>,
    /// The retries and outcomes of released records, by ID.
    released: BTreeMap<String, (u32, Outcome)>,
    /// The last send failed, so a new connection alone does not show that the target works.
    has_failed: bool,
}

impl Batch {
    /// Frees the records, because their messages were returned to the broker. Their outcomes apply when they come back.
    pub fn release(&mut self) {
        let has_history = |record: &Record| record.retries > 0 || !record.is_pending();
        let records = std::mem::take(&mut self.records).into_iter().filter(has_history);
        self.released.extend(records.map(|record| (record.id, (record.retries, record.outcome))));
        // An entry stays behind if its message expires or has QoS 0.
        while self.released.len() > MAX_RELEASED {
            self.released.pop_first();
        }
    }

    fn start(&mut self, mut records: Vec<Record>) {
        for record in &mut records {
            if let Some(history) = self.released.remove(&record.id) {
                (record.retries, record.outcome) = history;
            }
        }
        self.records = records;
    }
}

/// A connected target.
pub(super) trait Sink: Send + Sized {
    /// Sends the pending records and sets their outcomes. It must not send a record after an earlier one with the same
    /// key has failed, unless it leaves both pending.
    fn send(&mut self, batch: &mut [Record]) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Sends batches until one fails. That batch stays in `batch`, so the next attempt repeats only its pending records.
    fn run(
        mut self,
        link: &Link,
        target: &Target,
        batch: &mut Batch,
    ) -> impl Future<Output = Result<Infallible, Failure>> + Send {
        async move {
            let mut pacer = Pacer::default();
            link.target_connected();
            loop {
                if batch.records.is_empty() {
                    if !batch.has_failed || !link.has_backlog() {
                        link.set_state(State::Connected);
                    }
                    batch.start(link.wait(|session| next_batch(session, link, target)).await);
                    pacer.spend(batch.records.iter().map(|record| record.body.len()).sum()).await;
                }
                batch.has_failed = true;
                let sent = self.send(&mut batch.records).await;
                link.update(|session| settle(session, &mut batch.records));
                sent?;
                batch.has_failed = false;
            }
        }
    }
}

fn next_batch(session: &Session, link: &Link, target: &Target) -> Option<Vec<Record>> {
    let (mut batch, mut bytes, now) = (Vec::new(), 0, link.now());
    for delivery in session.pending().iter().take(target.connector.keys.batch) {
        if bytes + delivery.size() > MAX_BATCH_BYTES && !batch.is_empty() {
            break;
        }
        let record = Record::new(&target.connector, delivery, now);
        bytes += record.body.len().max(delivery.size());
        if bytes > MAX_BATCH_BYTES && !batch.is_empty() {
            break;
        }
        batch.push(record);
    }
    (!batch.is_empty()).then_some(batch)
}

/// Reports the finished records at the front of the batch to the session, and removes them from the batch.
fn settle(session: &mut Session, batch: &mut Vec<Record>) {
    let finished = batch.iter().take_while(|record| !record.is_pending()).count();
    for record in batch.drain(..finished) {
        match record.outcome {
            Outcome::Delivered => session.confirm(),
            Outcome::Rejected(why) => session.reject(&why),
            Outcome::Expired => session.expire(),
            Outcome::Skipped | Outcome::Pending => session.skip(),
        }
    }
}

/// Sends one group of records in a single request.
pub(super) trait Request: Send {
    /// Sends the records. Returns `Some(reason)` if the target rejects the group permanently, and an error if it should
    /// be retried.
    fn request(
        &mut self,
        records: &[&mut Record],
    ) -> impl Future<Output = Result<Option<String>, Failure>> + Send;

    /// Sends `records` in order, `size` at a time. A rejected group is halved until the offending records are isolated.
    fn send_all(
        &mut self,
        mut records: Vec<&mut Record>,
        size: usize,
    ) -> impl Future<Output = Result<(), Failure>> + Send {
        async move {
            let (mut at, mut count) = (0, size);
            while at < records.len() {
                let end = records.len().min(at + count);
                let outcome = match self.request(&records[at..end]).await? {
                    Some(_) if end - at > 1 => {
                        count = (end - at) / 2;
                        continue;
                    }
                    Some(why) => Outcome::Rejected(why),
                    None => Outcome::Delivered,
                };
                records[at..end].iter_mut().for_each(|record| record.outcome = outcome.clone());
                (at, count) = (end, size.min(2 * count));
            }
            Ok(())
        }
    }
}

/// Distributes the pending records over `senders` by `hash`, and runs the senders concurrently. If several fail,
/// returns the failure with the longest retry delay.
pub(super) async fn send_concurrently<R: Request>(
    senders: &mut [R],
    batch: &mut [Record],
    size: usize,
    hash: impl Fn(&Record) -> usize,
) -> Result<(), Failure> {
    let mut groups: Vec<Vec<&mut Record>> = senders.iter().map(|_| Vec::new()).collect();
    for record in batch.iter_mut().filter(|record| record.is_pending()) {
        groups[hash(record) % senders.len()].push(record);
    }
    let sends = Vec::from_iter(
        senders.iter_mut().zip(groups).map(|(sender, records)| sender.send_all(records, size)),
    );
    let failures = futures_util::future::join_all(sends).await.into_iter().filter_map(Result::err);
    failures.max_by_key(|failure| failure.retry_after).map_or(Ok(()), Err)
}
