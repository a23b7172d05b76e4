//! Rules about stores that several nodes share.
//!
//! Each public function is a *rule* of the store contract: a test that runs against several store implementations. A
//! *barrier* waits until the node's shards have been sent everything that was stored earlier.

#![allow(missing_docs, reason = "the name of each rule states it")]

use super::{
    ACME, StoreDriver, StoreUnderTest, TENANTS, check, delete, key, log_read, logged, message, put, seqs,
};
use bytes::Bytes;
use mast_core::store::key::{Key, Space};
use mast_core::store::port::{CommitResult, CommittedRecord, Expect, Refusal, Restored, Write};
use mast_core::store::position::Seq;
use mast_core::store::read::{Read, ReadResult};
use std::assert_matches;

/// A store that nodes can join.
pub trait SharedStore {
    /// The store of one node.
    type Node: StoreUnderTest;
    /// Opens the store as the node `name`.
    fn join(&mut self, name: &str) -> Self::Node;
}

fn pair<S: SharedStore>(store: &mut S) -> (StoreDriver<S::Node>, StoreDriver<S::Node>) {
    (StoreDriver::new(store.join("a")), StoreDriver::new(store.join("b")))
}

/// Sets a key of `acme` in any key space.
fn put_in(space: Space, parts: &[&[u8]], value: &str) -> Write {
    let value = Bytes::copy_from_slice(value.as_bytes());
    Write::Put { key: Key::new(space, TENANTS[0], parts), value, expect: Expect::Any }
}

fn barrier<S: StoreUnderTest>(bench: &mut StoreDriver<S>) -> u64 {
    match bench.read(Read::Barrier) {
        ReadResult::Barrier { at } => at.0,
        other => panic!("expected a barrier, got {other:?}"),
    }
}

fn records<S: StoreUnderTest>(
    bench: &mut StoreDriver<S>,
    client: &str,
    at_least: u64,
) -> Vec<(Key, Bytes, u64)> {
    match bench.read(Read::Client { tenant: ACME, client: client.into(), at_least: Seq(at_least) }) {
        ReadResult::Client { records } => records.into_iter().map(|(k, v, seq)| (k, v, seq.0)).collect(),
        other => panic!("expected client records, got {other:?}"),
    }
}

pub fn a_condition_sees_the_writes_of_other_nodes<S: SharedStore>(mut store: S) {
    let (mut a, mut b) = pair(&mut store);
    let mut owner = a.done(vec![put("s", "a", Expect::Absent)]);
    for _ in 0..5 {
        let conflict = |current| CommitResult::Refused(Refusal::Conflict { part: 1, current });
        let stale = vec![logged(message(ACME, "t", b"lost")), check("s", Expect::Revision(Seq(1)))];
        assert_eq!(b.commit(stale), conflict(Some(Seq(owner))));
        let taken = b.done(vec![put("s", "b", Expect::Revision(Seq(owner)))]);
        let stale = vec![logged(message(ACME, "t", b"lost")), check("s", Expect::Revision(Seq(owner)))];
        assert_eq!(a.commit(stale), conflict(Some(Seq(taken))));
        owner = a.done(vec![put("s", "a", Expect::Revision(Seq(taken)))]);
    }
    assert!(seqs(&a.log(log_read(&["#"], 0))).is_empty());
}

pub fn a_barrier_completes_after_all_earlier_commits_are_announced<S: SharedStore>(mut store: S) {
    let (mut a, mut b) = pair(&mut store);
    let mut last = 0;
    for i in 0..40u8 {
        let done = a.done(vec![logged(message(ACME, "t", &[i]))]);
        // A barrier has a sequence in partition 0. That partition has the keys, but not always the messages.
        let revision = a.done(vec![put("s", "1", Expect::Any)]);
        let at = barrier(&mut b);
        assert!(at > revision && at > last, "barrier {at} must follow {revision} and {last}");
        last = at;
        let mut announced = b.announcements.iter().flat_map(|c| &c.entries);
        assert!(announced.any(|e| e.seq.0 == done), "message {i} was not announced");
        assert!(seqs(&b.log(log_read(&["t"], 0))).contains(&done), "message {i} cannot be read");
    }
}

pub fn shared_records_are_announced_to_all_nodes_in_the_same_order<S: SharedStore>(mut store: S) {
    let (mut a, mut b) = pair(&mut store);
    for i in 0..10 {
        a.done(vec![put(&format!("a{i}"), "1", Expect::Any), put_in(Space::Cursor, &[b"c"], "own")]);
        b.done(vec![put("both", "2", Expect::Any), logged(message(ACME, "t", b"x"))]);
        // A value that is replaced before a node reads it may never be announced there.
        barrier(&mut a);
        b.done(vec![delete("both", Expect::Any)]);
    }
    barrier(&mut a);
    barrier(&mut b);
    let announced = |bench: &StoreDriver<S::Node>| -> Vec<CommittedRecord> {
        bench.announcements.iter().flat_map(|c| c.records.clone()).collect()
    };
    let (records_a, records_b) = (announced(&a), announced(&b));
    assert_eq!(records_a.len(), 30, "cursors are not shared, so they are not announced");
    assert_eq!(records_a, records_b);
    assert!(records_a.windows(2).all(|w| w[0].seq < w[1].seq));
    assert_eq!((&records_a[0].key, records_a[0].value.as_deref()), (&key("a0"), Some(&b"1"[..])));
    assert_eq!((&records_a[2].key, &records_a[2].value), (&key("both"), &None));
}

pub fn a_client_read_returns_the_latest_records_from_any_node<S: SharedStore>(mut store: S) {
    let (mut a, mut b) = pair(&mut store);
    assert!(records(&mut b, "c", 0).is_empty());
    a.done(vec![
        put_in(Space::Session, &[b"c2"], "another"),
        put_in(Space::Filter, &[b"c.", b"x"], "another"),
    ]);
    let first = a.done(vec![
        put_in(Space::Session, &[b"c"], "s"),
        put_in(Space::Filter, &[b"c", b"a/+"], "f"),
        put_in(Space::Filter, &[b"c", b"gone"], "f"),
        put_in(Space::Cursor, &[b"c"], "c"),
        put_in(Space::Inbound, &[b"c", &[0, 1, 255]], "i"),
    ]) - 4;
    let gone = Key::new(Space::Filter, TENANTS[0], &[b"c", b"gone"]);
    a.done(vec![Write::Delete { key: gone, expect: Expect::Any }]);
    for value in ["1", "2", "3"] {
        let last = a.done(vec![put_in(Space::Cursor, &[b"c"], value)]);
        let expected: Vec<(Key, Bytes, u64)> = [
            (Space::Session, &[&b"c"[..]][..], "s", first),
            (Space::Filter, &[b"c", b"a/+"], "f", first + 1),
            (Space::Cursor, &[b"c"], value, last),
            (Space::Inbound, &[b"c", &[0, 1, 255]], "i", first + 4),
        ]
        .map(|(space, parts, value, seq)| {
            (Key::new(space, TENANTS[0], parts), Bytes::copy_from_slice(value.as_bytes()), seq)
        })
        .into();
        assert_eq!(records(&mut b, "c", last), expected);
        assert_eq!(records(&mut b, "c", 0), expected, "even without a minimum sequence");
    }
}

pub fn a_client_read_returns_all_of_1500_records<S: SharedStore>(mut store: S) {
    let (mut a, mut b) = pair(&mut store);
    let names: Vec<String> = (0..1500).map(|i| format!("f/{i:04}")).collect();
    for chunk in names.chunks(300) {
        a.done(chunk.iter().map(|n| put_in(Space::Filter, &[b"c", n.as_bytes()], n)).collect());
    }
    let last = a.done(vec![put_in(Space::Session, &[b"c"], "s")]);
    let read = records(&mut b, "c", last);
    assert_eq!(read.len(), 1501);
    assert!(read[1..].iter().zip(&names).all(|((_, value, _), name)| value == name.as_bytes()));
}

pub fn a_reopened_node_finds_the_writes_of_other_nodes<S: SharedStore>(mut store: S) {
    let (mut a, mut b) = pair(&mut store);
    let revision = a.done(vec![put("s", "1", Expect::Any), put_in(Space::Cursor, &[b"c"], "own")]) - 1;
    let retained = match logged(message(ACME, "r", b"x")) {
        Write::Append(mut append) => {
            append.retain = true;
            Write::Append(append)
        }
        other => other,
    };
    a.done(vec![put("other", "1", Expect::Any)]);
    let number = a.done(vec![retained]);
    a.done(vec![delete("other", Expect::Any)]);
    let restored = b.store.reopen();
    let found: Vec<(String, u64)> = restored
        .iter()
        .filter_map(|r| match r {
            Restored::Key { key: k, revision, .. } => Some((format!("{}", *k == key("s")), revision.0)),
            Restored::Retained { seq, message, .. } => Some((message.topic().to_owned(), seq.0)),
            Restored::End { .. } => None,
        })
        .collect();
    assert_eq!(found, [("true".to_owned(), revision), ("r".to_owned(), number)]);
    assert_matches!(restored.last(), Some(Restored::End { .. }));
    // The announcements continue without a gap after the restored records.
    let next = a.done(vec![logged(message(ACME, "t", b"y"))]);
    barrier(&mut b);
    assert!(b.announcements.iter().flat_map(|c| &c.entries).any(|e| e.seq.0 == next));
    assert_eq!(seqs(&b.log(log_read(&["#"], 0))), [number, next]);
}

pub fn nodes_can_create_and_delete_the_same_key_repeatedly<S: SharedStore>(mut store: S) {
    let (mut a, mut b) = pair(&mut store);
    for i in 0..5 {
        let revision = a.done(vec![put("s", "a", Expect::Absent)]);
        let twice = a.commit(vec![put("s", "a", Expect::Absent)]);
        let conflict = Refusal::Conflict { part: 0, current: Some(Seq(revision)) };
        assert_eq!(twice, CommitResult::Refused(conflict), "round {i}");
        a.done(vec![delete("s", Expect::Revision(Seq(revision)))]);
        b.done(vec![put("s", "b", Expect::Absent)]);
        b.done(vec![delete("s", Expect::Any)]);
    }
}
