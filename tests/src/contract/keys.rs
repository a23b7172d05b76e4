//! Rules about keys and conditions.
//!
//! Each public function is a *rule* of the store contract: a test that runs against several store implementations.

#![allow(missing_docs, reason = "the name of each rule states it")]

use super::{StoreDriver, StoreEvent, StoreUnderTest, check, delete, put};
use mast_core::ids::ShardIx;
use mast_core::store::port::{CommitResult, Durability, Expect, Refusal};
use mast_core::store::position::Seq;

fn conflict(part: u32, current: Option<u64>) -> CommitResult {
    CommitResult::Refused(Refusal::Conflict { part, current: current.map(Seq) })
}

pub fn a_key_keeps_its_value_and_revision_after_reopening<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    bench.done(vec![put("a", "1", Expect::Any), put("b", "2", Expect::Any)]);
    let revision = bench.done(vec![put("a", "3", Expect::Any)]);
    let expected = [("a".to_owned(), "3".to_owned(), 3), ("b".to_owned(), "2".to_owned(), 2)];
    assert_eq!(revision, 3);
    assert_eq!(bench.reopened_keys(), expected);
    assert_eq!(bench.done(vec![put("a", "4", Expect::Revision(Seq(3)))]), 4);
    assert_eq!(bench.reopened_keys()[0], ("a".to_owned(), "4".to_owned(), 4));
}

pub fn a_deleted_key_is_gone_after_reopening<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    bench.done(vec![put("a", "1", Expect::Any), put("b", "1", Expect::Any)]);
    assert_eq!(bench.reopened_keys().len(), 2);
    bench.done(vec![delete("a", Expect::Any)]);
    assert_eq!(bench.reopened_keys().len(), 1);
    assert_eq!(bench.reopened_keys()[0].0, "b");
    bench.done(vec![put("a", "2", Expect::Absent)]);
}

pub fn an_absent_condition_fails_while_the_key_exists<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    let first = bench.done(vec![put("a", "1", Expect::Absent)]);
    assert_eq!(bench.commit(vec![put("a", "2", Expect::Absent)]), conflict(0, Some(first)));
    bench.done(vec![delete("a", Expect::Any)]);
    bench.done(vec![put("a", "3", Expect::Absent)]);
}

pub fn a_revision_condition_matches_only_the_latest_write<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    let first = bench.done(vec![put("a", "1", Expect::Any)]);
    let second = bench.done(vec![put("a", "2", Expect::Revision(Seq(first)))]);
    assert_eq!(bench.commit(vec![put("a", "3", Expect::Revision(Seq(first)))]), conflict(0, Some(second)));
    assert_eq!(bench.commit(vec![delete("a", Expect::Revision(Seq(first)))]), conflict(0, Some(second)));
    bench.done(vec![delete("a", Expect::Revision(Seq(second)))]);
    assert_eq!(bench.commit(vec![put("a", "4", Expect::Revision(Seq(second)))]), conflict(0, None));
    assert_eq!(bench.commit(vec![delete("never", Expect::Revision(Seq(0)))]), conflict(0, None));
}

pub fn conditions_see_earlier_writes_of_the_same_commit<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    bench.done(vec![
        put("a", "1", Expect::Absent),
        check("a", Expect::Revision(Seq(1))),
        delete("a", Expect::Any),
    ]);
    let again = vec![put("a", "1", Expect::Absent), put("a", "2", Expect::Absent)];
    assert_eq!(bench.commit(again), conflict(1, Some(3)));
    bench.done(vec![put("a", "1", Expect::Absent)]);
}

pub fn conditions_see_earlier_commits_of_the_same_batch<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    let ops: Vec<_> = (0..3).map(|_| bench.op()).collect();
    for op in &ops {
        bench.store.commit(ShardIx(0), *op, vec![put("a", "1", Expect::Absent)], Durability::Synced);
    }
    let results: Vec<CommitResult> = bench
        .store
        .take_events(ShardIx(0))
        .into_iter()
        .filter_map(|t| match t {
            StoreEvent::Commit(_, result) => Some(result),
            StoreEvent::Read(..) | StoreEvent::Committed(_) | StoreEvent::Notices(_) => None,
        })
        .collect();
    let done = CommitResult::Done { last: Seq(1) };
    assert_eq!(results, [done, conflict(0, Some(1)), conflict(0, Some(1))]);
}

pub fn deleting_an_absent_key_succeeds<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    bench.done(vec![delete("nothing", Expect::Any)]);
    bench.done(vec![delete("nothing", Expect::Absent)]);
}

pub fn a_conflict_reports_the_failed_write_and_the_current_revision<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    bench.done(vec![put("a", "1", Expect::Any), put("owner", "1", Expect::Any)]);
    let writes = vec![put("a", "2", Expect::Any), check("owner", Expect::Revision(Seq(7)))];
    assert_eq!(bench.commit(writes), conflict(1, Some(2)));
    bench.done(vec![check("a", Expect::Revision(Seq(1)))]);
}
