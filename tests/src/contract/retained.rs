//! Rules about retained messages.
//!
//! Each public function is a *rule* of the store contract: a test that runs against several store implementations.

#![allow(missing_docs, reason = "the name of each rule states it")]

use super::{ACME, StoreDriver, StoreUnderTest, ZETA, log_read, logged, message, retained, seqs};
use mast_core::ids::ShardIx;
use mast_core::store::port::{Append, Restored, Write};
use mast_core::store::position::Partition;

/// The tenant, topic, payload and sequence of each retained message, sorted.
fn retained_in(restored: Vec<Restored>) -> Vec<(u32, String, Vec<u8>, u64)> {
    let mut list: Vec<_> = restored
        .into_iter()
        .filter_map(|r| match r {
            Restored::Retained { seq, message, .. } => {
                Some((message.tenant.0, message.topic().to_owned(), message.payload().to_vec(), seq.0))
            }
            Restored::Key { .. } | Restored::End { .. } => None,
        })
        .collect();
    list.sort();
    list
}

pub fn the_last_retained_message_of_each_topic_survives_reopening<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    bench.done(vec![retained(message(ACME, "r/1", b"old"))]);
    bench.done(vec![retained(message(ACME, "r/2", b"b"))]);
    bench.done(vec![retained(message(ACME, "r/1", b"new"))]);
    bench.done(vec![retained(message(ZETA, "r/1", b"z"))]);
    let expected = [
        (0, "r/1".to_owned(), b"new".to_vec(), 3),
        (0, "r/2".to_owned(), b"b".to_vec(), 2),
        (1, "r/1".to_owned(), b"z".to_vec(), 4),
    ];
    assert_eq!(retained_in(bench.store.reopen()), expected);
    assert_eq!(retained_in(bench.store.reopen()), expected, "after a second reopening");
}

pub fn an_empty_payload_removes_the_retained_message<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    bench.done(vec![retained(message(ACME, "r/1", b"x"))]);
    bench.done(vec![retained(message(ACME, "r/2", b"x"))]);
    assert_eq!(retained_in(bench.store.reopen()).len(), 2);
    bench.done(vec![retained(message(ACME, "r/1", b""))]);
    let left = retained_in(bench.store.reopen());
    assert_eq!(left.len(), 1);
    assert_eq!(left[0].1, "r/2");
}

pub fn a_message_can_be_both_logged_and_retained<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    let both = Append {
        message: message(ACME, "r/1", b"x"),
        partition: Partition(0),
        log: true,
        retain: true,
        spill: None,
    };
    assert_eq!(bench.done(vec![Write::Append(both)]), 1);
    assert_eq!(seqs(&bench.log(log_read(&["r/+"], 0))), [1]);
    assert_eq!(retained_in(bench.store.reopen()).len(), 1);
    assert_eq!(seqs(&bench.log(log_read(&["r/+"], 0))), [1]);
}

pub fn retained_messages_survive_trimming<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    bench.done(vec![retained(message(ACME, "keep", b"me"))]);
    for i in 0..500 {
        bench.done(vec![logged(message(ACME, &format!("t/{}", i % 7), &[7u8; 900]))]);
    }
    for shard in 0..super::SHARDS {
        bench.store.set_floor(ShardIx(shard), ACME, None);
    }
    bench.store.trim();
    assert!(seqs(&bench.log(log_read(&["t/#"], 0))).is_empty());
    assert_eq!(retained_in(bench.store.reopen()).len(), 1);
}
