//! Random commit histories for crash tests. After a crash, the store must hold a prefix of the history that includes every
//! acknowledged commit.
//!
//! A *sink* receives the store's events for one shard.

use super::{Inline, TestClock, options};
use crate::contract::page_read;
use crate::contract::{
    ACME, SHARDS, StoreEvent, StoreUnderTest, delete, key, log_read, logged, message, put, retained, seqs,
};
use mast_core::ids::{OpId, ShardIx};
use mast_core::rng::Rng;
use mast_core::store::port::{CommitResult, Durability, Expect, Restored, Write};
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::store::read::{LogRead, ReadResult};
use mast_store::files::fault::FaultFiles;
use mast_store::{InlineStore, StoreError, StoreOptions};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A store's keys, retained messages and log after some commit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    /// Value and revision by key.
    pub keys: BTreeMap<Vec<u8>, (Vec<u8>, u64)>,
    /// Payload and sequence by topic.
    pub retained: BTreeMap<String, (Vec<u8>, u64)>,
    /// Topic and payload by sequence.
    pub log: BTreeMap<u64, (String, Vec<u8>)>,
    /// The last sequence.
    pub head: u64,
}

impl Image {
    fn apply(&mut self, writes: &[Write], last: u64) {
        let parts = writes.iter().filter(|w| !matches!(w, Write::Check { .. })).count() as u64;
        let mut seq = last - parts;
        for write in writes {
            match write {
                Write::Append(append) => {
                    seq += 1;
                    let (topic, payload) =
                        (append.message.topic().to_owned(), append.message.payload().to_vec());
                    if append.retain && payload.is_empty() {
                        self.retained.remove(&topic);
                    } else if append.retain {
                        self.retained.insert(topic.clone(), (payload.clone(), seq));
                    }
                    if append.log {
                        self.log.insert(seq, (topic, payload));
                    }
                }
                Write::Put { key, value, .. } => {
                    seq += 1;
                    self.keys.insert(key.as_bytes().to_vec(), (value.to_vec(), seq));
                }
                Write::Delete { key, .. } => {
                    seq += 1;
                    self.keys.remove(&key.as_bytes()[..]);
                }
                Write::Check { .. } => {}
            }
        }
        self.head = last;
    }
}

/// A store, and the expected contents after each of its commits.
pub struct History {
    /// The store under test.
    pub under: Inline,
    /// The image after each successful commit, in order. The first is that of the empty store.
    pub images: Vec<Image>,
    /// Everything up to here may be trimmed.
    pub floor: u64,
    /// Whether the history raises the low-water mark, so that the store trims and cleans segments.
    pub trims: bool,
    rng: Rng,
    next_op: u32,
}

/// Options for crash tests: tiny segments, so that rolling, cleaning and recycling happen.
#[must_use]
pub fn crash_options(clock: &TestClock) -> StoreOptions {
    let mut options = options(clock);
    options.segment_bytes = 32 << 10;
    options.max_commit_bytes = 16 << 10;
    options.batch_bytes = 8 << 10;
    options.ring_bytes = 0;
    options
}

impl History {
    /// Starts on an empty disk that records its operations. With every third seed, it offers no direct writes.
    #[must_use]
    pub fn start(seed: u64, trims: bool) -> History {
        let clock = TestClock::at(1000);
        let files = FaultFiles::new(64 << 20);
        if seed.is_multiple_of(3) {
            files.forbid_direct_writes();
        }
        let under = Inline::on(files, crash_options(&clock), clock, true);
        History { under, images: vec![Image::default()], floor: 0, trims, rng: Rng::new(seed), next_op: 0 }
    }

    fn writes(&mut self, id: u32) -> Vec<Write> {
        let mut writes = Vec::new();
        for _ in 0..=self.rng.below(3) {
            let n = self.rng.below(6);
            let size = if self.rng.below(8) == 0 { 2000 } else { 40 };
            let mut payload = id.to_le_bytes().to_vec();
            payload.resize(4 + self.rng.below(size) as usize, id as u8);
            writes.push(match self.rng.below(10) {
                0..5 => logged(message(ACME, &format!("t/{n}"), &payload)),
                5 => retained(message(ACME, &format!("r/{n}"), &payload)),
                6 => retained(message(ACME, &format!("r/{n}"), b"")),
                7 => delete(&format!("k{n}"), Expect::Any),
                _ => put(&format!("k{n}"), &format!("{id}"), Expect::Any),
            });
        }
        if self.rng.below(10) == 0 {
            writes.push(put("never", "x", Expect::Revision(Seq(u64::MAX))));
        }
        writes
    }

    /// Submits one batch of random commits, and sometimes runs maintenance. The number of each acknowledged commit of class
    /// `Synced` is noted in the disk's recording.
    pub fn step(&mut self) {
        let mut submitted = BTreeMap::new();
        for _ in 0..=self.rng.below(4) {
            self.next_op += 1;
            let op = OpId { idx: self.next_op, generation: 0 };
            let writes = self.writes(op.idx);
            let class = if self.rng.below(3) == 0 { Durability::Stored } else { Durability::Synced };
            self.under.commit(ShardIx(0), op, writes.clone(), class);
            submitted.insert(op, (writes, class));
        }
        for event in self.under.take_events(ShardIx(0)) {
            let StoreEvent::Commit(op, CommitResult::Done { last }) = event else { continue };
            let (writes, class) = submitted.remove(&op).expect("the commit was submitted");
            let mut image = self.images.last().cloned().unwrap_or_default();
            image.apply(&writes, last.0);
            self.images.push(image);
            if class == Durability::Synced {
                self.under.files.note(self.images.len() as u64 - 1);
            }
        }
        drop(self.under.collector.take(ShardIx(1)));
        if self.trims && self.rng.below(4) == 0 {
            let head = self.images.last().map_or(0, |i| i.head);
            self.floor = self.floor.max(head.saturating_sub(self.rng.below(60)));
            for shard in 0..SHARDS {
                let position = Position::at(Partition(0), Seq(self.floor));
                self.under.set_floor(ShardIx(shard), ACME, Some(position));
            }
        }
        if self.rng.below(3) == 0 {
            self.under.clock.set(1000 + u64::from(self.next_op) * 10);
            self.under.running().tick();
        }
    }

    /// Reopens the store on `disk`, the state after a crash.
    pub fn reopen_on(&mut self, disk: FaultFiles) {
        let (options, clock) = (self.under.options.clone(), self.under.clock.clone());
        // Dropping the old store writes only to the old disk, which is discarded.
        self.under = Inline::on(disk, options, clock, true);
    }

    /// Opens the store on `disk` and checks its contents, given that the commits up to number `acked` were
    /// acknowledged.
    ///
    /// # Errors
    /// The store cannot be read, or its contents are not a valid prefix of the history.
    pub fn judge(&self, disk: &FaultFiles, acked: u64) -> Result<(), String> {
        let image = read_image(disk, &self.under.options, &self.under.clock).map_err(|e| e.to_string())?;
        self.check_image(&image, acked)
    }

    /// Like [`History::judge`], for contents that have already been read.
    ///
    /// # Errors
    /// The contents are not a valid prefix of the history.
    pub fn check_image(&self, image: &Image, acked: u64) -> Result<(), String> {
        // A commit without writes has the same head as the previous one.
        let Some(n) = self.images.iter().rposition(|i| i.head == image.head) else {
            return Err(format!("head {} is not the end of a commit", image.head));
        };
        let expected = &self.images[n];
        if (n as u64) < acked && self.images[acked as usize].head > image.head {
            return Err(format!("commit {acked} was acknowledged, but only {n} are stored"));
        }
        if (&image.keys, &image.retained) != (&expected.keys, &expected.retained) {
            return Err(format!("keys or retained messages differ: {image:?} instead of {expected:?}"));
        }
        for (seq, message) in &expected.log {
            let stored = image.log.get(seq);
            let required = *seq > self.floor;
            if stored != Some(message) && (required || stored.is_some()) {
                return Err(format!("message {seq} is {stored:?}"));
            }
        }
        match image.log.keys().find(|seq| !expected.log.contains_key(seq)) {
            Some(seq) => Err(format!("message {seq} was never committed")),
            None => Ok(()),
        }
    }
}

/// Opens the store on `disk` and reads its contents.
///
/// # Errors
/// The store cannot be opened or read.
pub fn read_image(disk: &FaultFiles, options: &StoreOptions, clock: &TestClock) -> Result<Image, StoreError> {
    let mut options = options.clone();
    options.clock = clock.clock();
    let collector = super::EventCollector::default();
    let opened = InlineStore::open(options, Arc::new(disk.clone()), super::registry(), collector.sinks());
    let (mut store, restored) = opened?;
    let mut image = Image::default();
    for item in restored {
        match item {
            Restored::Key { key, value, revision } => {
                image.keys.insert(key.as_bytes().to_vec(), (value.to_vec(), revision.0));
            }
            Restored::Retained { seq, message, .. } => {
                let kept = (message.payload().to_vec(), seq.0);
                image.retained.insert(message.topic().to_owned(), kept);
            }
            Restored::End { head } => image.head = head.get(Partition(0)).0,
        }
    }
    let read = LogRead { max_entries: u32::MAX, max_bytes: u32::MAX, ..log_read(&["#"], 0) };
    let op = OpId { idx: 0, generation: 0 };
    store.client().read(ShardIx(0), op, page_read(read)).expect("the store runs");
    store.pump();
    for event in collector.take(ShardIx(0)) {
        match event {
            StoreEvent::Read(_, ReadResult::Page(page)) => {
                assert_eq!(seqs(&page).len(), page.entries.len());
                for entry in page.entries {
                    let content = (entry.message.topic().to_owned(), entry.message.payload().to_vec());
                    image.log.insert(entry.seq.0, content);
                }
            }
            StoreEvent::Read(_, result) => {
                let reason = format!("expected a page, got {result:?}");
                return Err(StoreError::State { place: "log".to_owned(), reason });
            }
            StoreEvent::Commit(..) | StoreEvent::Committed(_) | StoreEvent::Notices(_) => {}
        }
    }
    assert!(image.keys.keys().all(|k| k.starts_with(&key("").as_bytes()[..])));
    Ok(image)
}
