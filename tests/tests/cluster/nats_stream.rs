//! The stream of the shared store: what opening makes of it or says about it, and what happens when it is full or comes
//! faster than shards take it in.

use mast::nats::{NatsError, NatsStore};
use mast_core::ids::ShardIx;
use mast_core::store::port::Restored;
use mast_core::store::port::{CommitResult, Expect, Refusal};
use mast_core::tenant::registry::Registry;
use mast_tests::contract::{
    ACME, Bench, StoreUnderTest, Told, log_read, logged, message, put, retained, seqs,
};
use mast_tests::nats::Servers;
use mast_tests::store::Ears;
use mast_tests::store::shared::{Node, fresh_root, options};
use std::time::Duration;

#[test]
fn settings_that_others_changed_are_repaired() {
    let servers = Servers::common(1);
    let options = options(&servers, &fresh_root(), "a");
    let stream = options.stream();
    let mut bench = Bench::new(Node::open(&servers, options).0);
    let first = bench.done(vec![logged(message(ACME, "t", b"1"))]);
    let config = || servers.ask(0, &format!("STREAM.INFO.{stream}")).expect("an answer")["config"].clone();
    let good = config();
    assert_eq!((&good["discard"], &good["allow_atomic"]), (&"new".into(), &true.into()));
    let mut bad = good.clone();
    bad["discard"] = "old".into();
    bad["allow_direct"] = false.into();
    bad["max_age"] = 3_600_000_000_000_u64.into();
    let update = format!("STREAM.UPDATE.{stream}");
    let answer = servers.tell(0, &update, &bad.to_string()).expect("an answer");
    assert!(answer.get("error").is_none(), "{answer}");
    assert_ne!(config(), good);
    bench.store.reopen();
    assert_eq!(config(), good);
    assert_eq!(seqs(&bench.log(log_read(&["t"], 0))), [first]);
}

/// One edge that was told of fewer would take them from all.
#[test]
fn copies_that_are_there_stay() {
    let servers = Servers::common(3);
    let root = fresh_root();
    let open = |replicas: u8, node: &str| {
        let options = mast::nats::NatsOptions { replicas, ..options(&servers, &root, node) };
        let stream = options.stream();
        drop(Node::open(&servers, options));
        let info = servers.ask(0, &format!("STREAM.INFO.{stream}")).expect("an answer");
        info["config"]["num_replicas"].clone()
    };
    assert_eq!([open(1, "a"), open(3, "b"), open(1, "c")], [1, 3, 3]);
}

#[test]
fn a_server_without_jetstream_is_named_as_the_cause() {
    let servers = Servers::without_jetstream();
    let mut options = options(&servers, "mast", "a");
    options.start_patience = Duration::from_millis(200);
    let opened = NatsStore::open(options, &mut |_| Ok(Registry::default()), Ears::default().sinks());
    let Err(error) = opened else { panic!("it opened") };
    assert!(matches!(error, NatsError::NoJetStream(_)), "{error}");
}

#[test]
fn a_full_stream_refuses_messages_and_takes_keys() {
    let servers = Servers::common(1);
    let mut options = options(&servers, &fresh_root(), "a");
    (options.max_bytes, options.reserve) = (2 << 20, 50);
    let info = format!("STREAM.INFO.{}", options.stream());
    let mut bench = Bench::new(Node::open(&servers, options).0);
    let payload = vec![7; 20_000];
    let mut done = Vec::new();
    let refused = loop {
        // Retained messages, because the store deletes logged ones in the background to make room.
        match bench.commit(vec![retained(message(ACME, &format!("t/{:03}", done.len()), &payload))]) {
            CommitResult::Done { last } => done.push(last.0),
            other => break other,
        }
    };
    assert_eq!(refused, CommitResult::Refused(Refusal::Full));
    assert!(done.len() > 10);
    // The last message, which is stored twice, may reach into the reserve.
    let used = servers.ask(0, &info).expect("an answer")["state"]["bytes"].as_u64().expect("a size");
    assert!(used < (1 << 20) + 50_000, "messages took {used} bytes");
    for i in 0..20 {
        bench.done(vec![put(&format!("s{i}"), &"x".repeat(1000), Expect::Absent)]);
    }
    let retained = bench.store.reopen().into_iter().filter_map(|record| match record {
        Restored::Retained { seq, .. } => Some(seq.0),
        _ => None,
    });
    assert_eq!(retained.collect::<Vec<_>>(), done);
}

#[test]
fn a_full_stream_is_full_as_soon_as_it_is_open() {
    let servers = Servers::common(1);
    let mut options = options(&servers, &fresh_root(), "a");
    (options.max_bytes, options.reserve) = (2 << 20, 50);
    let mut bench = Bench::new(Node::open(&servers, options).0);
    bench.done(vec![retained(message(ACME, "t", &vec![7; 600_000]))]);
    for _ in 0..5 {
        bench.store.reopen();
        assert!(bench.store.client().health().full);
    }
}

#[test]
fn old_messages_leave_and_readers_are_told() {
    let servers = Servers::common(1);
    let mut options = options(&servers, &fresh_root(), "a");
    options.max_age = Duration::from_secs(1);
    let mut bench = Bench::new(Node::open(&servers, options).0);
    let last = bench.done(vec![logged(message(ACME, "t", b"x")), put("s", "kept", Expect::Any)]);
    assert_eq!(seqs(&bench.log(log_read(&["t"], 0))), [last - 1]);
    // The server drops them when it comes to it; a node looks when it opens.
    loop {
        let kept = bench.reopened_keys();
        assert_eq!(kept, [("s".to_owned(), "kept".to_owned(), last)]);
        let page = bench.log(log_read(&["#"], 0));
        if page.entries.is_empty() && page.first.0 > last {
            break;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn shards_that_are_behind_are_told_later_and_miss_nothing() {
    let servers = Servers::common(1);
    let root = fresh_root();
    let mut writer = Bench::new(Node::open(&servers, options(&servers, &root, "a")).0);
    let mut slow = Bench::new(Node::open(&servers, options(&servers, &root, "b")).0);
    let heard = |told: Vec<Told>| -> Vec<u64> {
        let entries = told.into_iter().flat_map(|told| match told {
            Told::Committed(committed) => committed.entries.iter().map(|entry| entry.seq.0).collect(),
            Told::Commit(..) | Told::Read(..) => Vec::new(),
        });
        entries.collect()
    };
    slow.store.ears.set_behind(true);
    let mut written: Vec<u64> =
        (0..20).map(|n| writer.done(vec![logged(message(ACME, "t", &[n]))])).collect();
    assert!(heard(slow.store.ears.take(ShardIx(1))).is_empty());
    slow.store.ears.set_behind(false);
    // The answer to this comes behind all that was written before.
    written.push(slow.done(vec![logged(message(ACME, "t", b"last"))]));
    assert_eq!(heard(slow.store.ears.take(ShardIx(1))), written);
}
