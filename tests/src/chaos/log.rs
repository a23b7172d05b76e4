//! Records the events of a chaos run and writes them to a history file. All threads share one log behind a mutex, so
//! the order of its entries is the order of the events.
//!
//! The log wraps the simulator's `ClientHarness` (`book`), which holds the model clients and the facts: everything that
//! they sent and received. The harness derives the expected broker state from the facts (`book.tracker`), and its
//! oracles (`book.judges`) check each fact against that state. New facts are copied to the history file, so that the
//! run can be checked again from the file alone.
//!
//! Three more kinds of entry are written only to the file: an injected fault (`fault`), a fault that may make the store
//! fail (`trouble`), and a violation found outside the oracles (`broken`). The history ends at the first violation.

use mast_sim::book::ClientHarness;
use mast_sim::client::{Client, Ctx};
use mast_sim::facts::{End, Fact};
use mast_sim::history::{self, Entry, Setup};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Large enough for most histories, so that no thread waits for the disk while it holds the lock.
const BUFFER_BYTES: usize = 32 << 20;

/// The state of a run, and the history file that mirrors it.
pub struct Log {
    /// The model clients, their facts, the delivery tracker and the oracles.
    pub book: ClientHarness,
    file: BufWriter<File>,
    /// The numbers of publications and facts already written to the file.
    written: (usize, usize),
    began: Instant,
    /// Whether a violation was found. Nothing more is written after it.
    failed: bool,
}

/// The log, shared between threads.
pub struct SharedLog(Mutex<Log>);

impl SharedLog {
    /// Creates the history file at `path`, with `setup` as its first entry.
    pub fn new(path: &Path, setup: Setup) -> SharedLog {
        let mut book = ClientHarness::new(&setup.clients);
        book.tracker.clustered = setup.clustered;
        let file = File::create(path).expect("a history can be written here");
        let file = BufWriter::with_capacity(BUFFER_BYTES, file);
        let mut log = Log { book, file, written: (0, 0), began: Instant::now(), failed: false };
        log.write(0, Entry::Run(setup));
        SharedLog(Mutex::new(log))
    }

    pub fn lock(&self) -> MutexGuard<'_, Log> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Log {
    /// Returns the microseconds since the run began.
    pub fn now(&self) -> u64 {
        self.began.elapsed().as_micros() as u64
    }

    /// Returns the time since the last recorded fact.
    pub fn quiet(&self) -> Duration {
        let last = self.book.facts.last().map_or(0, |(at, _)| *at);
        Duration::from_micros(self.now().saturating_sub(last))
    }

    /// Calls a model client. Returns the bytes that it wants to send, and whether it closes the connection.
    pub fn with_client(
        &mut self,
        index: usize,
        f: impl FnOnce(&mut Client, &mut Ctx<'_>),
    ) -> (Vec<u8>, bool) {
        let now = self.now();
        let done = self.book.with_client(index, now, f);
        self.write_new_entries(now);
        done
    }

    /// Records an event of a node or a connection.
    pub fn note(&mut self, fact: Fact) {
        let now = self.now();
        self.book.note(now, fact);
        self.write_new_entries(now);
    }

    /// Records the end of a client's connection.
    pub fn ended(&mut self, index: usize, end: End) {
        let now = self.now();
        self.book.ended(index, now, end);
        self.write_new_entries(now);
    }

    /// Describes an injected fault of the broker or its network, for whoever reads the history. The oracles ignore it.
    pub fn fault(&mut self, what: String) {
        let now = self.now();
        self.write(now, Entry::Fault(what));
    }

    /// Records a fault that may make the store refuse commits or time out, such as a full disk. From then on, the
    /// oracles accept the outcomes that a store failure can cause.
    pub fn trouble(&mut self, why: String) {
        self.book.tracker.store_failed = true;
        let now = self.now();
        self.write(now, Entry::StoreTrouble(why));
    }

    /// Records a violation that the caller found itself, such as a client that never becomes idle, and ends the
    /// history. `oracle` is the name under which it is reported.
    pub fn broken(&mut self, oracle: &str, detail: String) {
        let now = self.now();
        self.finish(now, Entry::Broken(oracle.to_owned(), detail));
    }

    /// Checks that everything has been delivered, and returns the violation if not. `drops` is the broker's count of
    /// dropped messages, by reason. The caller repeats a failed check, so it is written to the history only on the
    /// `last` attempt.
    pub fn at_rest(&mut self, drops: BTreeMap<String, u64>, last: bool) -> Option<String> {
        let now = self.now();
        self.book.tracker.now = now;
        let rest = self.book.observed_final_state(&drops);
        self.book.at_rest(&rest);
        // Take the failure out of the oracles, so that a later attempt can still pass.
        let missing = self.book.judges.failure.take().map(|(oracle, detail)| format!("{oracle}: {detail}"));
        if missing.is_none() || last {
            self.write(now, Entry::AtRest(drops));
        }
        missing
    }

    /// Returns whether a violation was found.
    pub fn has_failed(&self) -> bool {
        self.failed
    }

    /// Writes the publications and facts that are not in the file yet, and ends the history if they revealed a
    /// violation. Publications come first, because facts refer to them.
    fn write_new_entries(&mut self, now: u64) {
        let (publications_written, facts_written) = self.written;
        self.written = (self.book.tracker.publications.len(), self.book.facts.len());
        for at in publications_written..self.written.0 {
            let publication = self.book.tracker.publications[at].clone();
            self.write(now, Entry::Publication(publication));
        }
        for at in facts_written..self.written.1 {
            let (at, fact) = self.book.facts[at].clone();
            self.write(at, Entry::Fact(fact));
        }
        // `breach` returns the first violation of a guarantee, if there is one.
        match self.book.breach() {
            // A wire protocol error cannot be derived from the facts, so it needs its own entry for a later check of
            // the file.
            Some((oracle, detail)) if oracle == "wire" => {
                let entry = Entry::Broken(oracle.to_owned(), detail.to_owned());
                self.finish(now, entry);
            }
            Some(_) => self.failed = true,
            None => {}
        }
    }

    /// Writes a violation as the last entry, unless the history has already ended.
    fn finish(&mut self, now: u64, entry: Entry) {
        if !self.failed {
            self.write(now, entry);
            self.failed = true;
        }
    }

    fn write(&mut self, at: u64, entry: Entry) {
        if !self.failed {
            history::write(&mut self.file, &(at, entry)).expect("the history can be written");
        }
    }

    /// Flushes the history file.
    pub fn flush(&mut self) {
        self.file.flush().expect("the history can be written");
    }
}
