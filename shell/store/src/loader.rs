//! Fills a new store while no broker runs on it.

use super::files::os::OsFiles;
use super::shared::{Event, Sink};
use super::{InlineStore, StoreOptions};
use mast_core::ids::{OpId, ShardIx};
use mast_core::store::port::{CommitResult, Durability, Write};
use mast_core::store::position::Seq;
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::SystemTime;

/// A batch ends at this many writes or bytes.
const BATCH_WRITES: usize = 4096;
const BATCH_BYTES: usize = 1 << 20;

/// A sink that forwards commit results to the loader.
struct Results(Sender<CommitResult>);

impl Sink for Results {
    fn deliver(&mut self, events: Vec<Event>) {
        for event in events {
            if let Event::CommitDone { result, .. } = event {
                // The receiver is gone only after a failure.
                self.0.send(result).ok();
            }
        }
    }
}

/// Writes records to a new store in batches, on the calling thread.
pub struct Loader {
    store: InlineStore,
    results: Receiver<CommitResult>,
    batch: Vec<Write>,
    bytes: usize,
    /// The sequence of the last write that was added.
    last: Seq,
}

impl Loader {
    /// Creates a store in `dir`, which must not have one.
    pub fn create(dir: &Path, registry: Registry) -> io::Result<Loader> {
        let clock = || Wall(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64);
        let options = StoreOptions::new(Arc::new(clock), mast_base::entropy::entropy()?);
        let (sender, results) = channel();
        let opened = InlineStore::open(
            options,
            Arc::new(OsFiles::new(dir)?),
            registry,
            vec![Box::new(Results(sender))],
        );
        let (store, _) = opened.map_err(io::Error::other)?;
        Ok(Loader { store, results, batch: Vec::new(), bytes: 0, last: Seq(0) })
    }

    /// Adds appends and puts, and returns the sequence of the last.
    pub fn add(&mut self, writes: Vec<Write>) -> io::Result<Seq> {
        for write in writes {
            let bytes = super::client::bytes_of(std::slice::from_ref(&write));
            if self.batch.len() >= BATCH_WRITES || self.bytes + bytes > BATCH_BYTES {
                self.commit(Durability::Stored)?;
            }
            self.bytes += bytes;
            self.batch.push(write);
            self.last.0 += 1;
        }
        Ok(self.last)
    }

    fn commit(&mut self, durability: Durability) -> io::Result<()> {
        if self.batch.is_empty() {
            return Ok(());
        }
        self.bytes = 0;
        let queued = self.store.client().commit(
            ShardIx(0),
            OpId { idx: 0, generation: 0 },
            std::mem::take(&mut self.batch),
            durability,
        );
        self.store.pump();
        self.store.tick();
        match queued
            .map_or_else(|refusal| Some(CommitResult::Refused(refusal)), |()| self.results.try_recv().ok())
        {
            Some(CommitResult::Done { last }) if last == self.last => Ok(()),
            other => Err(io::Error::other(format!("failed to write to the store: {other:?}"))),
        }
    }

    /// Syncs and closes the store.
    pub fn finish(mut self) -> io::Result<()> {
        self.commit(Durability::Synced)?;
        self.store.shutdown();
        Ok(())
    }
}
