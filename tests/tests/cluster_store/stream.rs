//! The streams of the cluster store: how opening creates and repairs them, and what happens when they are full, when
//! messages are old, or when shards fall behind.

use mast_core::ids::ShardIx;
use mast_core::store::port::{CommitResult, Expect, Refusal, Restored};
use mast_core::store::read::{LogPage, ReadResult};
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use mast_core::timeline::Outage;
use mast_nats::{NatsError, NatsOptions, NatsStore};
use mast_tests::broker::DEADLINE;
use mast_tests::contract::page_read;
use mast_tests::contract::{
    ACME, SHARDS, StoreDriver, StoreEvent, StoreUnderTest, log_read, logged, message, put, retained, seqs,
};
use mast_tests::nats::Servers;
use mast_tests::store::EventCollector;
use mast_tests::store::shared::{Node, commit_streams, fresh_root, log_settings, now, options};
use serde_json::Value;
use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

fn streams_of(options: &NatsOptions) -> Vec<String> {
    let buckets = ["retained", "queues"].map(|name| format!("KV_{}_{name}", options.root));
    [commit_streams(&options.root), buckets].concat()
}

fn stream_info(servers: &Servers, stream: &str) -> Value {
    servers.ask(0, &format!("STREAM.INFO.{stream}")).expect("the server responds")
}

/// Options for a store with 1 MiB for messages and a reserve of 1 MiB for keys.
fn small_store(servers: &Servers) -> NatsOptions {
    NatsOptions { max_bytes: 2 << 20, reserve: 50, ..options(servers, &fresh_root(), "a") }
}

/// Opens a store whose shards need none of the logged messages.
fn open_without_readers(servers: &Arc<Servers>, options: NatsOptions) -> StoreDriver<Node> {
    let mut node = Node::open(servers, options);
    (0..SHARDS).for_each(|shard| node.set_floor(ShardIx(shard), ACME, None));
    StoreDriver::new(node)
}

#[test]
fn opening_the_store_repairs_stream_settings_that_were_changed_externally() {
    let servers = Servers::common(1);
    let options = options(&servers, &fresh_root(), "a");
    let streams = streams_of(&options);
    let mut bench = StoreDriver::new(Node::open(&servers, options));
    let first = bench.done(vec![logged(message(ACME, "t", b"1"))]);
    for stream in streams {
        let config = || stream_info(&servers, &stream)["config"].take();
        let good = config();
        assert_eq!((&good["discard"], &good["allow_atomic"]), (&"new".into(), &true.into()));
        let mut bad = good.clone();
        bad["discard"] = "old".into();
        bad["allow_direct"] = false.into();
        bad["max_age"] = 3_600_000_000_000_u64.into();
        let update = format!("STREAM.UPDATE.{stream}");
        let response = servers.tell(0, &update, &bad.to_string()).expect("the server responds");
        assert!(response.get("error").is_none(), "{response}");
        assert_ne!(config(), good);
        bench.store.reopen();
        assert_eq!(config(), good);
        assert_eq!(seqs(&bench.log(log_read(&["t"], 0))), [first]);
    }
}

/// Otherwise one misconfigured edge would reduce the replication of the whole cluster.
#[test]
fn opening_the_store_raises_the_replica_count_but_never_lowers_it() {
    let servers = Servers::common(3);
    let root = fresh_root();
    for (node, replicas, expected) in [("a", 1, 1), ("b", 3, 3), ("c", 1, 3)] {
        let options = NatsOptions { replicas, ..options(&servers, &root, node) };
        let streams = streams_of(&options);
        drop(Node::open(&servers, options));
        for stream in streams {
            assert_eq!(stream_info(&servers, &stream)["config"]["num_replicas"], expected, "{stream}");
        }
    }
}

#[test]
fn opening_the_store_reports_a_server_without_jetstream() {
    let servers = Servers::without_jetstream();
    let options = NatsOptions { start_timeout: Duration::from_secs(3), ..options(&servers, "mast", "a") };
    let sinks = EventCollector::default().sinks();
    let opened = NatsStore::open(options, log_settings(), &mut |_| Ok(Registry::default()), sinks);
    let Err(error) = opened else { panic!("the store opened") };
    assert_matches!(error, NatsError::NoJetStream(_), "{error}");
}

#[test]
fn a_full_store_refuses_messages_but_accepts_key_value_writes() {
    let servers = Servers::common(1);
    let options = small_store(&servers);
    let streams = streams_of(&options);
    let mut bench = open_without_readers(&servers, options);
    let payload = vec![7; 20_000];
    let mut stored = Vec::new();
    let refused = loop {
        // Retained messages, because the store deletes logged ones in the background to make room.
        match bench.commit(vec![retained(message(ACME, &format!("t/{:03}", stored.len()), &payload))]) {
            CommitResult::Done { last } => stored.push(last.0),
            other => break other,
        }
    };
    assert_eq!(refused, CommitResult::Refused(Refusal::Full));
    assert!(stored.len() > 10);
    // The last message, which is stored twice, may reach into the reserve. The partitioned store writes the second
    // copy later, so only each stream by itself is certain to be within the limit.
    for stream in streams {
        let used = stream_info(&servers, &stream)["state"]["bytes"].as_u64().expect("a size");
        assert!(used < (1 << 20) + 50_000, "messages use {used} bytes of {stream}");
    }
    for i in 0..20 {
        bench.done(vec![put(&format!("s{i}"), &"x".repeat(1000), Expect::Absent)]);
    }
    let retained = bench.store.reopen().into_iter().filter_map(|record| match record {
        Restored::Retained { seq, .. } => Some(seq.0),
        _ => None,
    });
    assert_eq!(retained.collect::<Vec<_>>(), stored);
}

#[test]
fn a_full_store_reports_that_immediately_after_opening() {
    let servers = Servers::common(1);
    let mut bench = open_without_readers(&servers, small_store(&servers));
    for size in [200_000, 900_000] {
        bench.done(vec![retained(message(ACME, &format!("t/{size}"), &vec![7; size]))]);
    }
    for _ in 0..5 {
        bench.store.reopen();
        assert!(bench.store.client().health().full);
    }
}

#[test]
fn messages_past_the_maximum_age_are_deleted_and_a_read_reports_how_many_it_missed() {
    let servers = Servers::common(1);
    let options = NatsOptions { max_age: Duration::from_secs(1), ..options(&servers, &fresh_root(), "a") };
    let mut bench = StoreDriver::new(Node::open(&servers, options));
    let last = bench.done(vec![logged(message(ACME, "t", b"x")), put("s", "kept", Expect::Any)]);
    assert_eq!(seqs(&bench.log(log_read(&["t"], 0))).len(), 1);
    let started = Instant::now();
    loop {
        let query = page_read(log_read(&["#"], 0));
        let Ok(ReadResult::Page(LogPage { entries, trimmed, .. })) = bench.store.read_and_wait(query) else {
            panic!("the read failed")
        };
        assert_eq!(entries.len() as u64 + trimmed, 1, "the message is either read or counted as lost");
        if entries.is_empty() {
            break;
        }
        assert!(started.elapsed() < DEADLINE, "the message was not deleted");
        std::thread::sleep(Duration::from_millis(100));
    }
    assert_eq!(bench.reopened_keys(), [("s".to_owned(), "kept".to_owned(), last)]);
}

#[test]
fn an_outage_lasts_until_an_edge_listens() {
    const STOPPED_MS: u64 = 3_600_000;
    const STARTING_MS: u64 = 5000;
    let servers = Servers::common(1);
    let skipped_ms = Arc::new(AtomicU64::new(0));
    let offset = Arc::clone(&skipped_ms);
    let clock = Arc::new(move || Wall(now().0 + offset.load(Ordering::Relaxed)));
    let options = NatsOptions { clock, ..options(&servers, &fresh_root(), "a") };
    let open = || {
        let sinks = EventCollector::default().sinks();
        let opened =
            NatsStore::open(options.clone(), log_settings(), &mut |_| Ok(Registry::default()), sinks);
        opened.unwrap_or_else(|error| panic!("the store does not open: {error}")).0
    };
    open().shutdown();
    skipped_ms.fetch_add(STOPPED_MS, Ordering::Relaxed);
    // This start fails before it listens.
    open().shutdown();
    let store = open();
    let client = store.client();
    skipped_ms.fetch_add(STARTING_MS, Ordering::Relaxed);
    client.log().set_listening();

    let started = Instant::now();
    while client.log().timeline().downtime().outages().iter().any(|outage| outage.until == Outage::ONGOING) {
        assert!(started.elapsed() < DEADLINE, "the outage did not end");
        std::thread::sleep(Duration::from_millis(10));
    }
    let outage_ms = client.log().timeline().downtime().millis_between(Wall(0), Outage::ONGOING);
    assert!(outage_ms >= STOPPED_MS + STARTING_MS, "{outage_ms} ms");
    store.shutdown();
}

#[test]
fn new_message_notifications_pause_while_shards_are_behind_and_none_is_lost() {
    let servers = Servers::common(1);
    let root = fresh_root();
    let mut writer = StoreDriver::new(Node::open(&servers, options(&servers, &root, "a")));
    let mut slow = StoreDriver::new(Node::open(&servers, options(&servers, &root, "b")));
    let announced = |node: &mut Node| -> Vec<u64> {
        let entries = node.take_events(ShardIx(1)).into_iter().flat_map(|event| match event {
            StoreEvent::Committed(committed) => committed.entries.iter().map(|entry| entry.seq.0).collect(),
            StoreEvent::Commit(..) | StoreEvent::Read(..) | StoreEvent::Notices(_) => Vec::new(),
        });
        entries.collect()
    };
    slow.store.collector.set_behind(true);
    let mut written: Vec<u64> =
        (0..20).map(|n| writer.done(vec![logged(message(ACME, "t", &[n]))])).collect();
    assert!(announced(&mut slow.store).is_empty());
    slow.store.collector.set_behind(false);
    // This commit completes only after all earlier messages have been announced.
    written.push(slow.done(vec![logged(message(ACME, "t", b"last"))]));
    assert_eq!(announced(&mut slow.store), written);
}
