//! Commits admin changes to the store and waits until they are durable.

use super::remote_changes::PendingChanges;
use mast_base::sync::lock;
use mast_core::ids::{OpId, ShardIx};
use mast_core::store::port::{Append, CommitResult, Durability, Refusal, Write};
use mast_core::store::position::Seq;
use mast_runtime::backup::load::Lane;
use mast_runtime::store_handle::StoreHandle;
use mast_store::{Event, Sink};
use std::collections::HashMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::oneshot;

/// Commits that await their result.
#[derive(Debug, Default)]
pub struct PendingCommits {
    open: Mutex<(u32, HashMap<u32, oneshot::Sender<CommitResult>>)>,
    restore: Mutex<RestoreQueue>,
}

/// Where the results of the latest restore's commits go. The generation of their IDs tells them from all others.
#[derive(Debug, Default)]
struct RestoreQueue {
    generation: u32,
    results: Option<Sender<(OpId, CommitResult)>>,
}

impl PendingCommits {
    fn begin(&self) -> (OpId, oneshot::Receiver<CommitResult>) {
        let (reply, response) = oneshot::channel();
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.0 = open.0.wrapping_add(1);
        let idx = open.0;
        open.1.insert(idx, reply);
        (OpId { idx, generation: 0 }, response)
    }

    fn end(&self, op: OpId, result: CommitResult) {
        if op.generation > 0 {
            let queue = lock(&self.restore);
            if let Some(results) = queue.results.as_ref().filter(|_| queue.generation == op.generation) {
                // The restore may have failed.
                results.send((op, result)).unwrap_or_default();
            }
            return;
        }
        let reply = self.open.lock().unwrap_or_else(PoisonError::into_inner).1.remove(&op.idx);
        if let Some(reply) = reply {
            // The requester may have been cancelled.
            reply.send(result).unwrap_or_default();
        }
    }
}

/// Receives the store's events for the admin layer: commit results, and announcements of committed records.
pub struct CommitSink(pub Arc<PendingCommits>, pub Arc<PendingChanges>);

impl Sink for CommitSink {
    fn deliver(&mut self, events: Vec<Event>) {
        for event in events {
            match event {
                Event::CommitDone { op, result } => self.0.end(op, result),
                Event::Committed(committed) => self.1.notify(&committed),
                // The admin layer issues no reads through this sink.
                Event::ReadDone { .. } | Event::Notices(_) => {}
            }
        }
    }
}

/// Submits the admin layer's commits.
pub struct Writer {
    client: StoreHandle,
    /// The index of the admin sink, which follows those of the shards.
    sink: ShardIx,
    waiting: Arc<PendingCommits>,
}

impl Writer {
    pub fn new(client: StoreHandle, sink: ShardIx, waiting: Arc<PendingCommits>) -> Writer {
        Writer { client, sink, waiting }
    }

    /// Whether other nodes share the store, and so can make changes too.
    pub fn is_shared(&self) -> bool {
        matches!(self.client, StoreHandle::Shared(_))
    }

    /// Lets a restore commit beside the admin changes, and apart from the shards. It replaces the previous restore's lane.
    pub(crate) fn open_restore_queue(&self) -> (Lane, Receiver<(OpId, CommitResult)>) {
        let (sender, results) = channel();
        let mut queue = lock(&self.waiting.restore);
        queue.generation += 1;
        queue.results = Some(sender);
        (Lane::new(self.sink, queue.generation), results)
    }

    /// Commits the writes atomically, and waits until they are on stable storage.
    pub async fn commit(&self, writes: Vec<Write>) -> CommitResult {
        self.submit(|op| self.client.commit(self.sink, op, writes, Durability::Synced)).await
    }

    /// On a single node, commits a retained update unless its topic has got another after `since`.
    pub(crate) async fn retain_unless_updated(&self, append: Append, since: Seq) -> CommitResult {
        let StoreHandle::Own(store) = &self.client else {
            return CommitResult::Refused(Refusal::Unavailable);
        };
        self.submit(|op| store.retain_unless_updated(self.sink, op, append, since)).await
    }

    async fn submit(&self, commit: impl FnOnce(OpId) -> Result<(), Refusal>) -> CommitResult {
        let (op, response) = self.waiting.begin();
        if let Err(refusal) = commit(op) {
            self.waiting.end(op, CommitResult::Refused(refusal));
        }
        response.await.unwrap_or(CommitResult::Unknown)
    }
}
