//! Journal writes that a shard starts itself. The crash tests cover them too, with two of three seeds.

use mast_core::ids::{OpId, ShardIx};
use mast_core::store::port::{CommitResult, Durability, Expect, Refusal};
use mast_core::store::read::LogRead;
use mast_store::files::fault::FaultFiles;
use mast_store::files::os::OsFiles;
use mast_store::{Store, StoreClient};
use mast_tests::contract::{ACME, StoreDriver, StoreEvent, StoreUnderTest, log_read, logged, message, put};
use mast_tests::store::dir::TempDir;
use mast_tests::store::history::{History, crash_options, read_image};
use mast_tests::store::{EventCollector, Inline, TestClock, options, registry};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[test]
fn the_crash_tests_cover_both_ways_to_write() {
    let direct_writes = [1, 3].map(|seed| {
        let mut history = History::start(seed, false);
        (0..60).for_each(|_| history.step());
        history.under.client.direct_writes()
    });
    assert!(direct_writes[0] >= 5 && direct_writes[1] == 0, "{direct_writes:?}");
}

#[test]
fn a_failed_direct_write_is_refused_and_never_recovered_and_its_block_keeps_the_earlier_commits() {
    let faults: [fn(&FaultFiles); 2] =
        [|files| files.fail_writes(1), |files| files.fail_syncs("journal-", 1)];
    for fault in faults {
        let clock = TestClock::at(1000);
        let inline = Inline::on(FaultFiles::new(64 << 20), crash_options(&clock), clock.clone(), false);
        let mut driver = StoreDriver::new(inline);
        for topic in ["first", "direct"] {
            driver.done(vec![logged(message(ACME, topic, b"x"))]);
        }
        assert_eq!(driver.store.client.direct_writes(), 1);
        fault(&driver.store.files);
        let failed = driver.commit(vec![logged(message(ACME, "failed", b"x"))]);
        assert_eq!(failed, CommitResult::Refused(Refusal::Unavailable));
        for topic in ["next", "direct again"] {
            driver.done(vec![logged(message(ACME, topic, b"x"))]);
        }
        assert_eq!(driver.store.client.direct_writes(), 2);
        let files = &driver.store.files;
        for disk in [files.crash(files.ops(), &mut |_| 0), files.kill(files.ops())] {
            let image = read_image(&disk, &crash_options(&clock), &clock).expect("the store opens");
            assert!(image.log.values().map(|entry| &*entry.0).eq([
                "first",
                "direct",
                "next",
                "direct again"
            ]));
        }
    }
}

#[test]
fn a_commit_after_an_unsynced_one_is_not_written_directly() {
    let mut driver = StoreDriver::new(Inline::start(false));
    driver.done(vec![logged(message(ACME, "t", b"x"))]);
    let op = driver.op();
    driver.store.commit(ShardIx(0), op, vec![logged(message(ACME, "t", b"x"))], Durability::Stored);
    driver.store.take_events(ShardIx(0));
    driver.done(vec![logged(message(ACME, "t", b"x"))]);
    assert_eq!(driver.store.client.direct_writes(), 0);
}

#[test]
fn unsynced_records_between_direct_writes_add_few_syncs() {
    const MESSAGES: u64 = 100;
    let mut driver = StoreDriver::new(Inline::start(false));
    for _ in 0..MESSAGES / 2 {
        driver.done(vec![logged(message(ACME, "t", b"x"))]);
        driver.done(vec![logged(message(ACME, "t", b"x"))]);
        let op = driver.op();
        driver.store.commit(ShardIx(0), op, vec![put("watermark", "x", Expect::Any)], Durability::Stored);
        driver.store.take_events(ShardIx(0));
    }
    let syncs = driver.store.client.stats().syncs;
    assert!((MESSAGES..MESSAGES + 4).contains(&syncs), "{syncs}");
}

/// Checks that the messages after a sequence hold their own sequences, and returns the last one.
fn read_on(client: &StoreClient, after: u64) -> u64 {
    let read = LogRead { max_entries: u32::MAX, max_bytes: u32::MAX, ..log_read(&["t"], after) };
    let (entries, _) = client.peek_log(&read).expect("a page");
    for (entry, seq) in entries.iter().zip(after + 1..) {
        assert_eq!((entry.seq.0, &entry.message.payload()[..8]), (seq, &seq.to_le_bytes()[..]));
    }
    after + entries.len() as u64
}

#[test]
fn direct_writes_and_the_writer_thread_keep_one_order_that_concurrent_readers_and_a_restart_see() {
    const COMMITS: u64 = 3000;
    let dir = TempDir::new();
    let collector = EventCollector::default();
    let open = || {
        let mut options = options(&TestClock::at(1000));
        options.segment_bytes = 256 << 10;
        options.ring_bytes = 0;
        let files = Arc::new(OsFiles::new(dir.path()).expect("a directory"));
        Store::open(options, files, registry(), collector.sinks()).expect("the store opens").0
    };
    let store = open();
    let client = store.client();
    let Some(completions) = client.allow_direct_writes() else {
        return eprintln!("not tested: this system forbids io_uring");
    };
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut after = 0;
            while !is_done.load(Ordering::Relaxed) && after < COMMITS {
                after = read_on(&client, after);
                std::thread::yield_now();
            }
        });
        let mut results = Vec::new();
        for seq in 1..=COMMITS {
            let mut payload = seq.to_le_bytes().to_vec();
            payload.resize(8 + (seq * 37 % 900) as usize, 1);
            let class = if seq % 50 == 0 { Durability::Stored } else { Durability::Synced };
            let commit =
                (OpId { idx: seq as u32, generation: 0 }, vec![logged(message(ACME, "t", &payload))], class);
            assert!(client.commit_all(ShardIx(0), [commit].into_iter()).is_empty());
            // Some commits arrive while the write before them is running.
            while seq % 7 != 0 && results.len() < seq as usize {
                let timeout = Timespec { tv_sec: 0, tv_nsec: 200_000 };
                poll(&mut [PollFd::new(&completions, PollFlags::IN)], Some(&timeout)).unwrap_or_default();
                client.poll_direct_write();
                results.extend(collector.take(ShardIx(0)).into_iter().filter_map(|event| match event {
                    StoreEvent::Commit(op, result) => Some((op.idx, result)),
                    StoreEvent::Read(..) | StoreEvent::Committed(_) | StoreEvent::Notices(_) => None,
                }));
            }
        }
        is_done.store(true, Ordering::Relaxed);
        for ((op, result), seq) in results.iter().zip(1..) {
            assert_matches!(result, CommitResult::Done { last } if last.0 == seq && u64::from(*op) == seq);
        }
    });
    if client.direct_writes() == 0 {
        eprintln!("not tested: this file system has no direct writes");
    }
    assert_eq!(client.stats().damage, 0);
    store.shutdown();
    assert_eq!(read_on(&open().client(), 0), COMMITS);
}
