//! A helper process for kill tests. It commits as fast as it can and prints the number of each acknowledged commit.
//!
//! Commit `n` appends a message with payload `n` and sets the key `last` to `n`.

use mast_core::ids::{OpId, ShardIx};
use mast_core::store::port::{CommitResult, Durability, Expect};
use mast_store::files::os::OsFiles;
use mast_store::{Event, Sink, Store};
use mast_tests::contract::{ACME, SHARDS, logged, message, put};
use mast_tests::store::{TestClock, options, registry};
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};

const DIR_VAR: &str = "MAST_VICTIM_DIR";
const FIRST_VAR: &str = "MAST_VICTIM_FIRST";

struct Printer {
    first: u64,
    acked: Sender<u64>,
}

impl Sink for Printer {
    fn deliver(&mut self, events: Vec<Event>) {
        let mut out = std::io::stdout().lock();
        for event in events {
            let Event::CommitDone { op, result } = event else { continue };
            let CommitResult::Done { .. } = result else { panic!("{result:?}") };
            let number = self.first + u64::from(op.idx);
            // A closed pipe means that the parent test has finished reading.
            if writeln!(out, "{number}").is_err() || self.acked.send(number).is_err() {
                std::process::exit(0);
            }
        }
        if out.flush().is_err() {
            std::process::exit(0);
        }
    }
}

struct NullSink;

impl Sink for NullSink {
    fn deliver(&mut self, _events: Vec<Event>) {}
}

/// Runs the test named `test` again as the victim, which numbers its commits from `first`. That test must begin with
/// [`run_if_requested`].
pub fn spawn(test: &str, dir: &Path, first: u64) -> Child {
    Command::new(std::env::current_exe().expect("the test has a path"))
        .args([test, "--exact", "--nocapture", "--quiet"])
        .env(DIR_VAR, dir)
        .env(FIRST_VAR, first.to_string())
        .stdout(Stdio::piped())
        .spawn()
        .expect("a victim")
}

/// If [`spawn`] started this process, commits until the process is killed.
pub fn run_if_requested() {
    let Some(dir) = std::env::var_os(DIR_VAR) else { return };
    let first: u64 = std::env::var(FIRST_VAR).expect("the first number").parse().expect("a number");
    let mut options = options(&TestClock::at(1000));
    options.segment_bytes = 256 << 10;
    let files = OsFiles::new(Path::new(&dir)).expect("a directory");
    let (acked, acks) = channel();
    let mut sinks: Vec<Box<dyn Sink>> = vec![Box::new(Printer { first, acked })];
    sinks.extend((1..SHARDS).map(|_| Box::new(NullSink) as Box<dyn Sink>));
    let (store, _) = Store::open(options, Arc::new(files), registry(), sinks).expect("the store opens");
    let client = store.client();
    for i in 0..=u32::MAX {
        let number = first + u64::from(i);
        let topic = format!("t/{}", i % 10);
        let writes = vec![
            logged(message(ACME, &topic, &number.to_le_bytes())),
            put("last", &number.to_string(), Expect::Any),
        ];
        let op = OpId { idx: i, generation: 0 };
        client.commit(ShardIx(0), op, writes, Durability::Synced).expect("the queue has room");
        if i >= 64 {
            acks.recv().expect("the store answers");
        }
    }
}
