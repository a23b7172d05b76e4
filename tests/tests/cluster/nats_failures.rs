//! Servers of the shared store that die, freeze or hand over, under load: nothing that was reported as done is lost or
//! there twice, the order of each publisher is kept, and another node is told all of it.

use bytes::Bytes;
use mast_core::ids::{OpId, ShardIx};
use mast_core::store::key::{Key, Space};
use mast_core::store::port::{CommitResult, Durability, Expect, Read, ReadResult, Refusal, Write};
use mast_core::store::position::Seq;
use mast_tests::broker::DEADLINE;
use mast_tests::contract::shared::SharedStore;
use mast_tests::contract::{
    ACME, Bench, SHARDS, StoreUnderTest, TENANTS, Told, log_read, logged, message, seqs,
};
use mast_tests::nats::Servers;
use mast_tests::store::shared::{Node, Nodes, fresh_root, options};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Commits that a publisher has under way. Every fourth publisher has one, which also moves a key from the revision that
/// the former one gave it: applied twice, it would refuse itself.
const WINDOW: u32 = 8;
const PUBLISHERS: u32 = 12;

#[derive(Default)]
struct Publisher {
    next: u32,
    under_way: u32,
    revision: Option<Seq>,
    /// Number and sequence of what was done.
    done: Vec<(u32, u64)>,
}

struct Load {
    node: Node,
    publishers: Vec<Publisher>,
    asked: HashMap<OpId, (u32, u32)>,
    ended: u64,
}

impl Load {
    fn on(node: Node) -> Load {
        let publishers = (0..PUBLISHERS).map(|_| Publisher::default()).collect();
        Load { node, publishers, asked: HashMap::new(), ended: 0 }
    }

    fn publish(&mut self, who: u32) {
        let publisher = &mut self.publishers[who as usize];
        let number = publisher.next;
        publisher.next += 1;
        publisher.under_way += 1;
        let op = OpId { idx: who, generation: number };
        let mut writes = vec![logged(message(ACME, &format!("p/{who}"), &number.to_be_bytes()))];
        if who.is_multiple_of(4) {
            let key = Key::new(Space::Session, TENANTS[0], &[&who.to_be_bytes()]);
            let expect = publisher.revision.map_or(Expect::Absent, Expect::Revision);
            writes.push(Write::Put { key, value: Bytes::new(), expect });
        }
        self.asked.insert(op, (who, number));
        let shard = ShardIx(who as u16 % SHARDS);
        self.node.client().commit(shard, op, writes, Durability::Synced).expect("the queue has room");
    }

    fn ended(&mut self, op: OpId, result: &CommitResult) {
        let CommitResult::Done { last } = result else { panic!("{op:?} ended with {result:?}") };
        let (who, number) = self.asked.remove(&op).expect("a commit ends once");
        let publisher = &mut self.publishers[who as usize];
        publisher.under_way -= 1;
        let with_key = who.is_multiple_of(4);
        publisher.revision = with_key.then_some(*last);
        publisher.done.push((number, last.0 - u64::from(with_key)));
        self.ended += 1;
    }

    /// Publishes until `count` more are done; with `last` nothing new begins, and all that is under way ends.
    fn run(&mut self, count: u64, last: bool) {
        let goal = self.ended + count;
        while if last { !self.asked.is_empty() } else { self.ended < goal } {
            for who in 0..PUBLISHERS {
                let window = if who.is_multiple_of(4) { 1 } else { WINDOW };
                while !last && self.publishers[who as usize].under_way < window {
                    self.publish(who);
                }
            }
            self.node.ears.wait(self.ended + 1);
            for shard in 0..SHARDS {
                for told in self.node.ears.take(ShardIx(shard)) {
                    if let Told::Commit(op, result) = told {
                        self.ended(op, &result);
                    }
                }
            }
        }
    }
}

/// The answer to a read that, as a shard does, asks again while the stream has no leader.
fn read(bench: &mut Bench<Node>, read: &Read) -> ReadResult {
    let until = Instant::now() + DEADLINE;
    loop {
        match bench.read(read.clone()) {
            ReadResult::Failed(Refusal::Unavailable) if Instant::now() < until => {
                std::thread::sleep(Duration::from_millis(100));
            }
            answer => return answer,
        }
    }
}

/// Everything of the log, in pages.
fn whole_log(bench: &mut Bench<Node>) -> Vec<(u64, String, Vec<u8>)> {
    let (mut all, mut after) = (Vec::new(), 0);
    loop {
        let answer = read(bench, &Read::Log(log_read(&["#"], after)));
        let ReadResult::Page(page) = answer else { panic!("the log was read with {answer:?}") };
        all.extend(
            page.entries
                .iter()
                .map(|e| (e.seq.0, e.message.topic().to_owned(), e.message.payload().to_vec())),
        );
        if page.entries.is_empty() {
            return all;
        }
        after = page.upto.0;
    }
}

fn survives(fault: impl FnOnce(&Servers, &str, &mut Load)) {
    let servers = Arc::new(Servers::start(3));
    let root = fresh_root();
    let stream = options(&servers, &root, "a").stream();
    let mut witness = Bench::new(Node::open(&servers, options(&servers, &root, "b")).0);
    let mut load = Load::on(Node::open(&servers, options(&servers, &root, "a")).0);
    load.run(500, false);
    fault(&servers, &stream, &mut load);
    load.run(500, false);
    load.run(0, true);
    let barrier = read(&mut witness, &Read::Barrier);
    assert!(!matches!(barrier, ReadResult::Failed(_)), "{barrier:?}");
    let mut told: Vec<(u64, String, Vec<u8>)> = Vec::new();
    for committed in &witness.heard {
        told.extend(committed.entries.iter().map(|e| {
            let m = &e.append.message;
            (e.seq.0, m.topic().to_owned(), m.payload().to_vec())
        }));
    }
    assert!(told.windows(2).all(|w| w[0].0 < w[1].0), "told in order, and once");
    assert!(told == whole_log(&mut witness), "what was told is what is there");
    for (who, publisher) in load.publishers.iter().enumerate() {
        let topic = format!("p/{who}");
        let there: Vec<(u32, u64)> = told
            .iter()
            .filter(|(_, t, _)| *t == topic)
            .map(|(seq, _, payload)| (u32::from_be_bytes(payload[..].try_into().expect("a number")), *seq))
            .collect();
        assert!(publisher.next > 0 && there.len() as u32 == publisher.next, "{topic}: {} there", there.len());
        assert_eq!(there, publisher.done, "{topic}: as it was reported, once, in order");
    }
}

#[test]
fn the_leader_is_killed() {
    survives(|servers, stream, load| {
        let leader = servers.leader(stream);
        servers.kill(leader);
        load.run(500, false);
        servers.run(leader);
    });
}

#[test]
fn the_leader_freezes_and_comes_back() {
    survives(|servers, stream, load| {
        let leader = servers.leader(stream);
        servers.freeze(leader);
        load.run(500, false);
        servers.thaw(leader);
    });
}

#[test]
fn all_servers_freeze_for_a_while() {
    survives(|servers, _, load| {
        (0..3).for_each(|ix| servers.freeze(ix));
        // Longer than an answer is waited for: what is under way is sent again.
        std::thread::sleep(Duration::from_secs(5));
        (0..3).for_each(|ix| servers.thaw(ix));
        load.run(100, false);
    });
}

#[test]
fn the_leader_steps_down() {
    survives(|servers, stream, load| {
        for _ in 0..3 {
            let leader = servers.leader(stream);
            assert!(servers.ask(leader, &format!("STREAM.LEADER.STEPDOWN.{stream}")).is_some());
            load.run(300, false);
        }
    });
}

/// With one server, which answers late: the answers to the first tries get lost in effect.
#[test]
fn a_lost_answer_does_not_apply_a_commit_twice() {
    let servers = Arc::new(Servers::start(1));
    let mut options = options(&servers, &fresh_root(), "a");
    options.patience = Duration::from_millis(100);
    let mut bench = Bench::new(Node::open(&servers, options).0);
    let mut done = Vec::new();
    for i in 0..5u8 {
        servers.freeze(0);
        let op = bench.op();
        // Once with a condition that the commit itself breaks, once with nothing that would stop a second one.
        let with_key = i % 2 == 1;
        let mut writes = vec![logged(message(ACME, "t", &[i]))];
        if with_key {
            let key = Key::new(Space::Session, TENANTS[0], &[&[i]]);
            writes.push(Write::Put { key, value: Bytes::new(), expect: Expect::Absent });
        }
        bench.store.commit(ShardIx(0), op, writes, Durability::Synced);
        std::thread::sleep(Duration::from_millis(700));
        servers.thaw(0);
        for told in bench.store.told(ShardIx(0)) {
            if let Told::Commit(of, result) = told {
                let CommitResult::Done { last } = result else { panic!("it ended with {result:?}") };
                assert_eq!(of, op);
                done.push(last.0 - u64::from(with_key));
            }
        }
    }
    assert_eq!(seqs(&bench.log(log_read(&["t"], 0))), done);
}

/// Topics that would break the protocol between broker and server, or mean something else to it.
#[test]
fn no_topic_ends_the_connection() {
    let mut nodes = Nodes::on(1);
    let mut bench = Bench::new(nodes.join("a"));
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
    let mut wanted = Vec::new();
    for topic in topics {
        wanted.push(bench.done(vec![logged(message(ACME, topic, topic.as_bytes()))]));
        let page = bench.log(log_read(&[topic], 0));
        let found: Vec<&str> = page.entries.iter().map(|e| e.message.topic()).collect();
        assert_eq!(found, [topic]);
    }
    let refused = CommitResult::Refused(mast_core::store::port::Refusal::TooLarge);
    assert_eq!(bench.commit(vec![logged(message(ACME, &long, b"x"))]), refused);
    assert!(seqs(&bench.log(log_read(&[&long], 0))).is_empty());
    let plain = wanted.iter().zip(topics).filter(|(_, topic)| !topic.starts_with('$'));
    let plain: Vec<u64> = plain.map(|(seq, _)| *seq).collect();
    assert_eq!(seqs(&bench.log(log_read(&["#"], 0))), plain);
}
