//! The cluster store under load while NATS servers are killed, freeze or hand over leadership. No acknowledged message may be
//! lost or duplicated, each publisher's order must be kept, and a second node must receive every message.

use bytes::Bytes;
use mast_core::ids::{OpId, ShardIx};
use mast_core::store::key::{Key, Space};
use mast_core::store::port::{CommitResult, Durability, Expect, Refusal, Write};
use mast_core::store::position::Seq;
use mast_core::store::read::{Read, ReadResult};
use mast_tests::broker::DEADLINE;
use mast_tests::contract::shared::SharedStore;
use mast_tests::contract::{
    ACME, SHARDS, StoreDriver, StoreEvent, StoreUnderTest, TENANTS, log_read, logged, message, seqs,
};
use mast_tests::contract::{page_read, seq_of};
use mast_tests::nats::Servers;
use mast_tests::store::shared::{Node, Nodes, commit_streams, fresh_root, options};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The commits that a publisher keeps in flight. Every fourth publisher has only one, which also updates a key on condition
/// of its previous revision. Applying such a commit twice would cause a conflict.
const WINDOW: u32 = 8;
const PUBLISHERS: u32 = 12;

#[derive(Default)]
struct Publisher {
    next: u32,
    in_flight: u32,
    revision: Option<Seq>,
    /// The number and log sequence of each acknowledged message. A commit with a key does not report that sequence.
    done: Vec<(u32, Option<u64>)>,
}

/// Publishers that keep a node busy with numbered messages.
struct Load {
    node: Node,
    publishers: Vec<Publisher>,
    /// The publisher and message number of each commit in flight.
    submitted: HashMap<OpId, (u32, u32)>,
    completed: u64,
}

impl Load {
    fn on(node: Node) -> Load {
        let publishers = (0..PUBLISHERS).map(|_| Publisher::default()).collect();
        Load { node, publishers, submitted: HashMap::new(), completed: 0 }
    }

    fn publish(&mut self, id: u32) {
        let publisher = &mut self.publishers[id as usize];
        let number = publisher.next;
        publisher.next += 1;
        publisher.in_flight += 1;
        let op = OpId { idx: id, generation: number };
        let mut writes = vec![logged(message(ACME, &format!("p/{id}"), &number.to_be_bytes()))];
        if id.is_multiple_of(4) {
            let key = Key::new(Space::Session, TENANTS[0], &[&id.to_be_bytes()]);
            let expect = publisher.revision.map_or(Expect::Absent, Expect::Revision);
            writes.push(Write::Put { key, value: Bytes::new(), expect });
        }
        self.submitted.insert(op, (id, number));
        let shard = ShardIx(id as u16 % SHARDS);
        self.node.commit(shard, op, writes, Durability::Synced);
    }

    fn complete(&mut self, op: OpId, result: &CommitResult) {
        let CommitResult::Done { last } = result else { panic!("{op:?} failed: {result:?}") };
        let (id, number) = self.submitted.remove(&op).expect("a commit completes once");
        let publisher = &mut self.publishers[id as usize];
        publisher.in_flight -= 1;
        let with_key = id.is_multiple_of(4);
        publisher.revision = with_key.then_some(*last);
        publisher.done.push((number, (!with_key).then_some(last.0)));
        self.completed += 1;
    }

    /// Publishes until `count` more commits have completed. With `drain`, only waits for the commits in flight.
    fn run(&mut self, count: u64, drain: bool) {
        let goal = self.completed + count;
        while if drain { !self.submitted.is_empty() } else { self.completed < goal } {
            for id in 0..PUBLISHERS {
                let window = if id.is_multiple_of(4) { 1 } else { WINDOW };
                while !drain && self.publishers[id as usize].in_flight < window {
                    self.publish(id);
                }
            }
            for event in self.node.next_events() {
                if let StoreEvent::Commit(op, result) = event {
                    self.complete(op, &result);
                }
            }
        }
    }
}

/// Reads, and retries while the stream has no leader, as a shard does.
fn read(bench: &mut StoreDriver<Node>, read: &Read) -> ReadResult {
    let until = Instant::now() + DEADLINE;
    loop {
        match bench.read(read.clone()) {
            ReadResult::Failed(Refusal::Unavailable) if Instant::now() < until => {
                std::thread::sleep(Duration::from_millis(100));
            }
            result => return result,
        }
    }
}

/// The sequence, topic and payload of every message in the log.
fn whole_log(bench: &mut StoreDriver<Node>) -> Vec<(u64, String, Vec<u8>)> {
    let (mut all, mut after) = (Vec::new(), 0);
    loop {
        let result = read(bench, &page_read(log_read(&["#"], after)));
        let ReadResult::Page(page) = result else { panic!("expected a page, got {result:?}") };
        all.extend(
            page.entries
                .iter()
                .map(|e| (e.seq.0, e.message.topic().to_owned(), e.message.payload().to_vec())),
        );
        if page.entries.is_empty() {
            return all;
        }
        after = seq_of(&page.upto).0;
    }
}

/// Injects a fault under load, once for the log partition and once for the state bucket, and then checks the log.
fn check_under_load(fault: impl Fn(&Servers, &str, &mut Load)) {
    let servers = Arc::new(Servers::start(3));
    let root = fresh_root();
    let mut observer = StoreDriver::new(Node::open(&servers, options(&servers, &root, "b")));
    let mut load = Load::on(Node::open(&servers, options(&servers, &root, "a")));
    load.run(500, false);
    for stream in commit_streams(&root) {
        fault(&servers, &stream, &mut load);
        load.run(500, false);
    }
    load.run(0, true);
    let barrier = read(&mut observer, &Read::Barrier);
    assert!(!matches!(barrier, ReadResult::Failed(_)), "{barrier:?}");
    let mut announced: Vec<(u64, String, Vec<u8>)> = Vec::new();
    for committed in &observer.announcements {
        announced.extend(committed.entries.iter().map(|e| {
            let m = &e.append.message;
            (e.seq.0, m.topic().to_owned(), m.payload().to_vec())
        }));
    }
    assert!(announced.windows(2).all(|w| w[0].0 < w[1].0), "each message is announced once, in order");
    assert!(announced == whole_log(&mut observer), "the announcements match the log");
    for (id, publisher) in load.publishers.iter().enumerate() {
        let topic = format!("p/{id}");
        let stored: Vec<(u32, Option<u64>)> = announced
            .iter()
            .filter(|(_, t, _)| *t == topic)
            .map(|(seq, _, payload)| {
                (
                    u32::from_be_bytes(payload[..].try_into().expect("a number")),
                    (!id.is_multiple_of(4)).then_some(*seq),
                )
            })
            .collect();
        assert!(
            publisher.next > 0 && stored.len() as u32 == publisher.next,
            "{topic}: {} stored",
            stored.len()
        );
        // Results can arrive in any order. A shard restores the order of a client's acknowledgements.
        let mut done = publisher.done.clone();
        done.sort_unstable();
        assert_eq!(stored, done, "{topic}: each acknowledged message is stored once, in order");
    }
}

#[test]
fn commits_survive_the_stream_leader_being_killed() {
    check_under_load(|servers, stream, load| {
        let leader = servers.leader(stream);
        servers.kill(leader);
        load.run(500, false);
        servers.run(leader);
    });
}

#[test]
fn commits_survive_the_stream_leader_freezing_and_resuming() {
    check_under_load(|servers, stream, load| {
        let leader = servers.leader(stream);
        servers.freeze(leader);
        load.run(500, false);
        servers.thaw(leader);
    });
}

#[test]
fn commits_survive_all_servers_freezing_for_longer_than_the_request_timeout() {
    check_under_load(|servers, _, load| {
        (0..3).for_each(|ix| servers.freeze(ix));
        // This exceeds the request timeout, so the batches in flight are sent again.
        std::thread::sleep(Duration::from_secs(5));
        (0..3).for_each(|ix| servers.thaw(ix));
        load.run(100, false);
    });
}

#[test]
fn commits_survive_the_stream_leader_stepping_down() {
    check_under_load(|servers, stream, load| {
        for _ in 0..3 {
            let leader = servers.leader(stream);
            assert!(servers.ask(leader, &format!("STREAM.LEADER.STEPDOWN.{stream}")).is_some());
            load.run(300, false);
        }
    });
}

/// The server is frozen for several request timeouts, so it receives each batch several times.
#[test]
fn a_late_response_does_not_apply_a_commit_twice() {
    let servers = Arc::new(Servers::start(1));
    let mut options = options(&servers, &fresh_root(), "a");
    options.patience = Duration::from_millis(100);
    let mut bench = StoreDriver::new(Node::open(&servers, options));
    let mut done = Vec::new();
    for i in 0..5u8 {
        servers.freeze(0);
        let op = bench.op();
        // Alternate between a commit whose repetition would conflict, and one whose repetition would succeed.
        let with_key = i % 2 == 1;
        let mut writes = vec![logged(message(ACME, "t", &[i]))];
        if with_key {
            let key = Key::new(Space::Session, TENANTS[0], &[&[i]]);
            writes.push(Write::Put { key, value: Bytes::new(), expect: Expect::Absent });
        }
        bench.store.commit(ShardIx(0), op, writes, Durability::Synced);
        std::thread::sleep(Duration::from_millis(700));
        servers.thaw(0);
        for event in bench.store.take_events(ShardIx(0)) {
            if let StoreEvent::Commit(of, result) = event {
                let CommitResult::Done { last } = result else { panic!("the commit failed: {result:?}") };
                assert_eq!(of, op);
                done.push((i, (!with_key).then_some(last.0)));
            }
        }
    }
    let stored = bench.log(log_read(&["t"], 0)).entries.into_iter().map(|entry| {
        let number = entry.message.payload()[0];
        (number, number.is_multiple_of(2).then_some(entry.seq.0))
    });
    assert_eq!((done.len(), stored.collect::<Vec<_>>()), (5, done));
}

/// Unescaped, these topics would break the NATS protocol or act as subject wildcards.
#[test]
fn topics_with_special_characters_are_stored_and_oversized_topics_are_refused() {
    let mut nodes = Nodes::on(1);
    let mut bench = StoreDriver::new(nodes.join("a"));
    let long = "x".repeat(60_000);
    let topics = [
        " ",
        "a b",
        "\t\r\n",
        "*",
        ">",
        "a.b",
        "..",
        "%",
        "$",
        "/",
        "//",
        "\u{7f}",
        "\u{1}",
        "ü €",
        "\u{85}",
        "a\u{a0}b\u{2028}\u{3000}",
    ];
    let mut stored = Vec::new();
    for topic in topics {
        stored.push(bench.done(vec![logged(message(ACME, topic, topic.as_bytes()))]));
        let page = bench.log(log_read(&[topic], 0));
        let found: Vec<&str> = page.entries.iter().map(|e| e.message.topic()).collect();
        assert_eq!(found, [topic]);
    }
    let refused = CommitResult::Refused(Refusal::TooLarge);
    assert_eq!(bench.commit(vec![logged(message(ACME, &long, b"x"))]), refused);
    assert!(seqs(&bench.log(log_read(&[&long], 0))).is_empty());
    let plain = stored.iter().zip(topics).filter(|(_, topic)| !topic.starts_with('$'));
    let plain: Vec<u64> = plain.map(|(seq, _)| *seq).collect();
    assert_eq!(seqs(&bench.log(log_read(&["#"], 0))), plain);
}
