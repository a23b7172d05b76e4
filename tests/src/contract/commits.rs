//! Rules about commits and their announcement.
//!
//! Each public function is a *rule* of the store contract: a test that runs against several store implementations.

#![allow(missing_docs, reason = "the name of each rule states it")]

use super::{
    ACME, SHARDS, StoreDriver, StoreEvent, StoreUnderTest, ZETA, check, delete, key, log_read, logged,
    message, put, retained, seqs,
};
use mast_core::ids::ShardIx;
use mast_core::store::port::{CommitResult, Durability, Expect, Refusal, Restored};
use mast_core::store::position::Seq;
use mast_core::store::read::LogRead;
use std::collections::{BTreeMap, BTreeSet};

pub fn writes_are_numbered_consecutively_and_checks_get_no_number<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    assert_eq!(bench.done(vec![put("a", "1", Expect::Any)]), 1);
    let writes = vec![
        logged(message(ACME, "t", b"x")),
        check("a", Expect::Revision(Seq(1))),
        put("b", "2", Expect::Absent),
        delete("a", Expect::Any),
    ];
    assert_eq!(bench.done(writes), 4);
    assert_eq!(bench.done(vec![check("b", Expect::Revision(Seq(3)))]), 4, "a check gets no number");
    assert_eq!(bench.done(vec![logged(message(ACME, "t", b"y"))]), 5);
}

pub fn a_commit_with_a_failed_condition_changes_nothing<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    bench.done(vec![put("owner", "n1", Expect::Absent)]);
    for append in [logged(message(ACME, "t", b"lost")), retained(message(ACME, "r", b"lost"))] {
        let writes = vec![
            append,
            put("other", "lost", Expect::Any),
            delete("owner", Expect::Any),
            check("absent", Expect::Revision(Seq(9))),
        ];
        assert_eq!(bench.commit(writes), CommitResult::Refused(Refusal::Conflict { part: 3, current: None }));
    }
    assert_eq!(bench.done(vec![put("x", "1", Expect::Any)]), 2, "a refused commit uses no numbers");
    assert!(seqs(&bench.log(log_read(&["#"], 0))).is_empty());
    let keys: Vec<String> = bench.reopened_keys().into_iter().map(|k| k.0).collect();
    assert_eq!(keys, ["owner", "x"]);
    assert!(!bench.store.reopen().iter().any(|record| matches!(record, Restored::Retained { .. })));
}

pub fn a_commit_with_several_messages_stores_all_or_none<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    let writes = |expect| {
        vec![
            logged(message(ACME, "t", b"1")),
            retained(message(ACME, "r", b"2")),
            retained(message(ZETA, "r", b"3")),
            logged(message(ZETA, "t", b"4")),
            check("absent", expect),
        ]
    };
    let refused = CommitResult::Refused(Refusal::Conflict { part: 4, current: None });
    assert_eq!(bench.commit(writes(Expect::Revision(Seq(9)))), refused);
    assert_eq!(bench.done(writes(Expect::Absent)), 4);
    assert_eq!(seqs(&bench.log(log_read(&["#"], 0))), [1]);
    assert_eq!(seqs(&bench.log(LogRead { tenant: ZETA, ..log_read(&["#"], 0) })), [4]);
    let retained = bench.store.reopen().into_iter().filter_map(|record| match record {
        Restored::Retained { seq, .. } => Some(seq.0),
        Restored::Key { .. } | Restored::End { .. } => None,
    });
    assert_eq!(BTreeSet::from_iter(retained), [2, 3].into());
}

pub fn messages_are_announced_to_every_shard_before_their_commit_completes<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    let op = bench.op();
    bench.store.commit(ShardIx(1), op, vec![logged(message(ACME, "t", b"x"))], Durability::Synced);
    for shard in 0..SHARDS {
        let events = bench.store.take_events(ShardIx(shard));
        let announced = events
            .iter()
            .position(|t| matches!(t, StoreEvent::Committed(c) if c.entries.iter().any(|e| e.seq == Seq(1))));
        let done = events.iter().position(|t| matches!(t, StoreEvent::Commit(o, _) if *o == op));
        assert!(announced.is_some(), "shard {shard} received no announcement");
        match shard {
            1 => assert!(announced < done),
            _ => assert_eq!(done, None, "only the submitting shard receives the result"),
        }
    }
}

pub fn every_message_is_announced_once_in_sequence_order<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    for i in 0..20u16 {
        let op = bench.op();
        let topic = format!("t/{i}");
        let writes = vec![logged(message(ACME, &topic, b"x")), put(&topic, "1", Expect::Any)];
        bench.store.commit(ShardIx(i % SHARDS), op, writes, Durability::Synced);
    }
    let (mut seen, mut upto) = (Vec::new(), BTreeMap::new());
    for event in bench.store.take_events(ShardIx(0)) {
        if let StoreEvent::Committed(committed) = event {
            let upto = upto.entry(committed.partition).or_insert(0);
            for entry in &committed.entries {
                assert!(entry.seq.0 > *upto, "an earlier announcement already covered this message");
                seen.push((entry.seq.0, entry.append.message.topic().to_owned()));
            }
            *upto = committed.upto.0;
        }
    }
    let expected: Vec<(u64, String)> = (0..20).map(|i| (2 * i + 1, format!("t/{i}"))).collect();
    assert_eq!(seen, expected);
    assert_eq!(upto.into_values().max(), Some(40));
}

pub fn commits_without_messages_are_not_announced<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    bench.done(vec![put("a", "1", Expect::Any)]);
    assert!(bench.announcements.is_empty());
    bench.done(vec![retained(message(ACME, "r", b"x"))]);
    assert_eq!(bench.announcements.len(), 1, "a retained message is announced");
}

pub fn commits_of_every_durability_class_complete<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    for class in [Durability::Memory, Durability::Stored, Durability::Synced, Durability::Stored] {
        let op = bench.op();
        bench.store.commit(ShardIx(0), op, vec![logged(message(ACME, "t", b"x"))], class);
    }
    let events = bench.store.take_events(ShardIx(0));
    let completed = events.iter().filter(|t| matches!(t, StoreEvent::Commit(_, CommitResult::Done { .. })));
    assert_eq!(completed.count(), 4);
    assert!(key("a").split().is_some());
}
