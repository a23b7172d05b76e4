//! Kills a committing process with SIGKILL at random moments. Every commit that it printed as acknowledged must be
//! recovered.

use super::victim;
use mast_core::ids::{OpId, ShardIx};
use mast_core::rng::Rng;
use mast_core::store::port::Restored;
use mast_core::store::read::{LogRead, ReadResult};
use mast_store::files::os::OsFiles;
use mast_store::{InlineStore, StoreClient};
use mast_tests::contract::page_read;
use mast_tests::contract::{StoreEvent, log_read};
use mast_tests::store::dir::TempDir;
use mast_tests::store::{EventCollector, TestClock, options, registry};
use std::io::{BufRead, BufReader};
use std::sync::Arc;

const TEST: &str =
    "store::kill::after_a_process_kill_the_store_recovers_every_acknowledged_commit_without_gaps";

/// Runs a victim until it has acknowledged `acks` commits, kills it, and returns the last acknowledged number.
fn run_and_kill(dir: &TempDir, first: u64, acks: u64) -> u64 {
    let mut victim = victim::spawn(TEST, dir.path(), first);
    let lines = BufReader::new(victim.stdout.take().expect("a pipe")).lines();
    // The test harness prints a header before the first number.
    let mut lines = lines.skip_while(|line| line.as_ref().is_ok_and(|line| line.parse::<u64>().is_err()));
    let mut last = 0;
    for _ in 0..acks {
        last = lines.next().expect("more output").expect("a line").parse().expect("a number");
    }
    victim.kill().expect("a kill");
    // Include the lines that it printed before it died, except for a truncated one.
    for line in lines.map_while(Result::ok) {
        last = line.parse().map_or(last, |n: u64| n.max(last));
    }
    victim.wait().expect("an exit status");
    last
}

fn read_all(client: &StoreClient, store: &mut InlineStore, collector: &EventCollector) -> Vec<u64> {
    let read = LogRead { max_entries: u32::MAX, max_bytes: u32::MAX, ..log_read(&["t/#"], 0) };
    client.read(ShardIx(0), OpId { idx: 0, generation: 0 }, page_read(read)).expect("the store runs");
    store.pump();
    let told = collector.take(ShardIx(0)).into_iter().next().expect("an answer");
    let StoreEvent::Read(_, ReadResult::Page(page)) = told else { panic!("{told:?}") };
    let number = |payload: &[u8]| u64::from_le_bytes(payload.try_into().expect("eight bytes"));
    page.entries.iter().map(|e| number(e.message.payload())).collect()
}

#[test]
fn after_a_process_kill_the_store_recovers_every_acknowledged_commit_without_gaps() {
    victim::run_if_requested();
    let dir = TempDir::new();
    let mut rng = Rng::new(42);
    let mut first = 1;
    for round in 0..8 {
        let acked = run_and_kill(&dir, first, 1 + rng.below(3000));
        let collector = EventCollector::default();
        let files = Arc::new(OsFiles::new(dir.path()).expect("a directory"));
        let opened = InlineStore::open(options(&TestClock::at(1000)), files, registry(), collector.sinks());
        let (mut store, restored) = opened.expect("the store opens");
        let last = restored.iter().find_map(|r| match r {
            Restored::Key { value, .. } => std::str::from_utf8(value).ok()?.parse().ok(),
            Restored::Retained { .. } | Restored::End { .. } => None,
        });
        let last: u64 = last.unwrap_or(0);
        assert!(last >= acked, "round {round}: {acked} was acknowledged, {last} is the last");
        let client = store.client();
        let numbers = read_all(&client, &mut store, &collector);
        let wanted: Vec<u64> = (1..=last).collect();
        assert_eq!(numbers, wanted, "round {round}");
        if round % 2 == 0 {
            store.shutdown();
        }
        first = last + 1;
    }
}
