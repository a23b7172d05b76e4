//! Rules about reading the log.
//!
//! Each public function is a *rule* of the store contract: a test that runs against several store implementations. A
//! *spilled* message is stored for specific sessions only, such as a slow consumer's overflow. A *floor*, or low-water
//! mark, is the log position up to which messages are no longer needed.

#![allow(missing_docs, reason = "the name of each rule states it")]

use super::{
    ACME, SHARDS, StoreDriver, StoreUnderTest, ZETA, expiring, log_read, logged, message, put, retained,
    seqs, spilled,
};
use crate::contract::{page_read, read_at, seq_of};
use mast_core::ids::{SessionUid, ShardIx};
use mast_core::store::port::{Expect, Restored};
use mast_core::store::position::{Partition, Position, Seq};
use mast_core::store::read::{LogFilter, LogRead};
use mast_core::time::Wall;

/// A store with one message on each topic. The payload is the topic.
fn with_messages<S: StoreUnderTest>(store: S, topics: &[&str]) -> StoreDriver<S> {
    let mut bench = StoreDriver::new(store);
    for topic in topics {
        bench.done(vec![logged(message(ACME, topic, topic.as_bytes()))]);
    }
    bench
}

fn filter_after(filter: &str, at: u64) -> LogFilter {
    LogFilter { filter: filter.into(), start: Position::at(Partition(0), Seq(at)) }
}

fn with_filters(filters: &[LogFilter]) -> LogRead {
    LogRead { filters: filters.iter().cloned().collect(), ..log_read(&[], 0) }
}

pub fn a_read_returns_exactly_the_matching_messages_in_order<S: StoreUnderTest>(store: S) {
    let mut bench = with_messages(store, &["a/1", "b/1", "a/2", "a", "a/1/x", "b/2", "a/1"]);
    for (filters, expected) in [
        (&["a/1"][..], &[1, 7][..]),
        (&["a/+"], &[1, 3, 7]),
        (&["a/#"], &[1, 3, 4, 5, 7]),
        (&["+/1", "b/2"], &[1, 2, 6, 7]),
        (&["#"], &[1, 2, 3, 4, 5, 6, 7]),
        (&["c/#", "nothing"], &[]),
    ] {
        assert_eq!(seqs(&bench.log(log_read(filters, 0))), expected, "{filters:?}");
    }
    assert_eq!(seqs(&bench.log(log_read(&["#"], 3))), [4, 5, 6, 7]);
    let page = bench.log(log_read(&["a/2"], 0));
    assert_eq!(page.entries[0].message.payload(), b"a/2");
    assert!(!page.entries[0].spilled);
}

pub fn a_filter_does_not_match_messages_before_its_start_position<S: StoreUnderTest>(store: S) {
    let mut bench = with_messages(store, &["a", "b", "a", "b", "a"]);
    assert_eq!(seqs(&bench.log(with_filters(&[filter_after("a", 1), filter_after("b", 3)]))), [3, 4, 5]);
    assert_eq!(seqs(&bench.log(with_filters(&[filter_after("#", 4)]))), [5]);
    assert!(seqs(&bench.log(with_filters(&[filter_after("a", 5)]))).is_empty());
}

pub fn overlapping_filters_return_a_message_once<S: StoreUnderTest>(store: S) {
    let mut bench = with_messages(store, &["a/b", "a/c", "a/b"]);
    assert_eq!(seqs(&bench.log(log_read(&["a/b", "a/+", "#", "a/b"], 0))), [1, 2, 3]);
    // A message is returned if it is after the start position of any matching filter.
    assert_eq!(
        seqs(&bench.log(with_filters(&[
            filter_after("a/b", 2),
            filter_after("a/+", 1),
            filter_after("#", 3)
        ]))),
        [2, 3]
    );
}

pub fn a_wildcard_does_not_match_dollar_topics<S: StoreUnderTest>(store: S) {
    let mut bench = with_messages(store, &["$SYS/x", "SYS/x"]);
    assert_eq!(seqs(&bench.log(log_read(&["#"], 0))), [2]);
    assert_eq!(seqs(&bench.log(log_read(&["+/x"], 0))), [2]);
    assert_eq!(seqs(&bench.log(log_read(&["$SYS/#"], 0))), [1]);
}

pub fn another_tenants_messages_are_never_read<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    bench.done(vec![logged(message(ACME, "t", b"acme"))]);
    bench.done(vec![logged(message(ZETA, "t", b"zeta"))]);
    bench.done(vec![logged(message(ZETA, "only/zeta", b"zeta"))]);
    let page = bench.log(log_read(&["#", "t", "only/zeta"], 0));
    assert_eq!(seqs(&page), [1]);
    assert_eq!(page.entries[0].message.tenant, ACME);
    let page = bench.log(LogRead { tenant: ZETA, ..log_read(&["#"], 0) });
    assert_eq!(seqs(&page), [2, 3]);
    assert!(page.entries.iter().all(|e| e.message.tenant == ZETA && e.message.payload() == b"zeta"));
}

pub fn a_page_that_reaches_its_count_or_byte_limit_ends_at_its_last_entry<S: StoreUnderTest>(store: S) {
    let mut bench = with_messages(store, &["a", "b", "a", "a", "b"]);
    let page = bench.log(LogRead { max_entries: 2, ..log_read(&["a"], 0) });
    assert_eq!((seqs(&page), seq_of(&page.upto)), (vec![1, 3], Seq(3)));
    let page = bench.log(LogRead { max_entries: 0, ..log_read(&["b"], 0) });
    assert_eq!((seqs(&page), seq_of(&page.upto)), (vec![2], Seq(2)), "a page has at least one entry");
    let page = bench.log(LogRead { max_bytes: 0, ..log_read(&["#"], 1) });
    assert_eq!((seqs(&page), seq_of(&page.upto)), (vec![2], Seq(2)), "a page has at least one entry");
    // Each message has 4 bytes: topic 1, properties 2, payload 1.
    let page = bench.log(LogRead { max_bytes: 8, ..log_read(&["#"], 0) });
    assert_eq!(
        (seqs(&page), seq_of(&page.upto)),
        (vec![1, 2, 3], Seq(3)),
        "a page ends once it exceeds the byte limit"
    );
    let page = bench.log(LogRead { max_bytes: 7, ..log_read(&["#"], 0) });
    assert_eq!(seqs(&page), [1, 2]);
}

pub fn a_page_without_matches_ends_at_the_head_of_the_log<S: StoreUnderTest>(store: S) {
    let mut bench = with_messages(store, &["a", "b", "c"]);
    assert_eq!(seq_of(&bench.log(log_read(&["nothing"], 0)).upto), Seq(3));
    assert_eq!(seq_of(&bench.log(log_read(&["x/#", "+/y"], 1)).upto), Seq(3));
    assert_eq!(seq_of(&bench.log(log_read(&["a"], 0)).upto), Seq(3), "even after the last match");
    bench.store.reopen();
    assert_eq!(seq_of(&bench.log(log_read(&["nothing"], 0)).upto), Seq(3));
}

pub fn a_read_after_the_last_message_keeps_its_position<S: StoreUnderTest>(store: S) {
    let mut bench = with_messages(store, &["a"]);
    let last = bench.done(vec![put("k", "1", Expect::Any)]);
    let page = bench.log(log_read(&["#"], last));
    assert_eq!((seqs(&page), seq_of(&page.upto)), (vec![], Seq(last)));
}

pub fn reads_skip_expired_messages<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    bench.done(vec![logged(expiring(ACME, "t", b"1", Some(Wall(500))))]);
    bench.done(vec![logged(expiring(ACME, "t", b"2", Some(Wall(5000))))]);
    bench.done(vec![logged(message(ACME, "t", b"3"))]);
    for reopened in [false, true] {
        if reopened {
            bench.store.reopen();
        }
        for filter in ["t", "#"] {
            let at = |now| LogRead { now: Wall(now), ..log_read(&[filter], 0) };
            assert_eq!(seqs(&bench.log(at(499))), [1, 2, 3]);
            assert_eq!(seqs(&bench.log(at(500))), [2, 3], "a message is expired at its expiry time");
            let page = bench.log(at(6000));
            assert_eq!((seqs(&page), seq_of(&page.upto)), (vec![3], Seq(3)));
            assert_eq!(page.entries[0].message.expires, None);
        }
    }
    let page = bench.log(LogRead { now: Wall(1), ..log_read(&["t"], 0) });
    assert_eq!(page.entries[1].message.expires, Some(Wall(5000)));
}

/// Messages 1 and 3 are logged. Message 2 is spilled for sessions 5 and 6, and message 4 for session 6.
fn with_spills<S: StoreUnderTest>(store: S) -> StoreDriver<S> {
    let mut bench = StoreDriver::new(store);
    bench.done(vec![logged(message(ACME, "t", b"1"))]);
    bench.done(vec![spilled(message(ACME, "t", b"2"), &[5, 6])]);
    bench.done(vec![logged(message(ACME, "u", b"3"))]);
    bench.done(vec![spilled(message(ACME, "u", b"4"), &[6])]);
    bench
}

fn session_read(session: u64, filters: &[&str]) -> LogRead {
    LogRead { spill_of: Some(SessionUid(session)), ..log_read(filters, 0) }
}

pub fn a_spilled_message_is_read_only_by_its_sessions<S: StoreUnderTest>(store: S) {
    let mut bench = with_spills(store);
    assert_eq!(seqs(&bench.log(log_read(&["#"], 0))), [1, 3]);
    assert_eq!(seqs(&bench.log(session_read(5, &["t"]))), [1, 2]);
    assert_eq!(seqs(&bench.log(session_read(6, &["#"]))), [1, 2, 3, 4]);
    assert_eq!(seqs(&bench.log(session_read(7, &["#"]))), [1, 3]);
    let spilled: Vec<bool> = bench.log(session_read(6, &["#"])).entries.iter().map(|e| e.spilled).collect();
    assert_eq!(spilled, [false, true, false, true]);
}

pub fn sessions_that_page_through_the_same_filter_get_only_their_own_spilled_messages<S: StoreUnderTest>(
    store: S,
) {
    let mut bench = with_spills(store);
    for (first, second, expected) in [(6, 7, &[3][..]), (7, 6, &[2, 3, 4])] {
        // The store may have read ahead for the first session when the second continues at the same position.
        assert_eq!(seqs(&bench.log(LogRead { max_entries: 1, ..session_read(first, &["#"]) })), [1]);
        assert_eq!(
            seqs(&bench.log(LogRead { after: Seq(1).into(), ..session_read(second, &["#"]) })),
            expected
        );
    }
}

pub fn a_spilled_message_is_read_regardless_of_the_sessions_filters<S: StoreUnderTest>(store: S) {
    let mut bench = with_spills(store);
    assert_eq!(seqs(&bench.log(session_read(6, &["t"]))), [1, 2, 4]);
    // A filter's start position does not hide a spilled message either.
    let late = LogRead { filters: [filter_after("t", 4)].into(), ..session_read(5, &[]) };
    assert_eq!(seqs(&bench.log(late)), [2]);
}

pub fn messages_that_are_only_retained_are_not_in_the_log<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    bench.done(vec![retained(message(ACME, "t", b"1"))]);
    bench.done(vec![logged(message(ACME, "t", b"2"))]);
    assert_eq!(seqs(&bench.log(log_read(&["#"], 0))), [2]);
    bench.store.reopen();
    assert_eq!(seqs(&bench.log(log_read(&["t"], 0))), [2]);
}

pub fn a_read_by_sequence_returns_only_the_requested_messages<S: StoreUnderTest>(store: S) {
    let mut bench = with_messages(store, &["a", "b", "c"]);
    bench.done(vec![put("k", "1", Expect::Any), logged(message(ACME, "d", b"d"))]);
    for reopened in [false, true] {
        if reopened {
            bench.store.reopen();
        }
        let requested = [2, 3, 4, 5, 99].map(Seq).to_vec();
        let page = bench.page(read_at(requested));
        assert_eq!(seqs(&page), [2, 3, 5]);
        assert_eq!(page.entries[2].message.topic(), "d");
    }
}

pub fn messages_are_unchanged_after_reopening<S: StoreUnderTest>(store: S) {
    let mut bench = StoreDriver::new(store);
    let big = vec![0xA5; 20_000];
    let messages = [
        message(ACME, "t/ü", b""),
        expiring(ACME, "t/big", &big, Some(Wall(77_000))),
        message(ACME, "t", b"\0\xff"),
    ];
    for m in &messages {
        bench.done(vec![logged(m.clone())]);
    }
    bench.store.reopen();
    let page = bench.log(log_read(&["t/#"], 0));
    let got: Vec<_> = page.entries.iter().map(|e| &*e.message).collect();
    let expected: Vec<_> = messages.iter().map(|m| &**m).collect();
    assert_eq!(got, expected);
}

pub fn a_backlog_over_its_count_or_byte_limit_drops_the_oldest_messages<S: StoreUnderTest>(store: S) {
    // Each message has 4 bytes.
    let mut bench = with_messages(store, &["a", "b", "a", "a", "a"]);
    let read = log_read(&["a"], 0);
    assert_eq!(bench.bound(read.clone(), 10, 1000), (0, 0, 0));
    assert_eq!(bench.bound(read.clone(), 4, 16), (0, 0, 0));
    assert_eq!(bench.bound(read.clone(), 3, 1000), (1, 1, 4));
    assert_eq!(bench.bound(read.clone(), 10, 11), (3, 2, 8));
    assert_eq!(bench.bound(read.clone(), 0, 1000), (5, 4, 16));
    assert_eq!(bench.bound(LogRead { after: Seq(3).into(), ..read }, 1, 1000), (4, 1, 4));
}

pub fn trimming_keeps_all_messages_while_a_shard_has_no_low_water_mark<S: StoreUnderTest>(store: S) {
    let mut bench = with_messages(store, &["a", "b", "a", "b"]);
    bench.store.trim();
    assert_eq!(seqs(&bench.log(log_read(&["#"], 0))), [1, 2, 3, 4]);
}

pub fn messages_that_no_shard_needs_are_trimmed<S: StoreUnderTest>(store: S) {
    let mut bench = with_messages(store, &["a", "b", "a", "b"]);
    for shard in 0..SHARDS {
        bench.store.set_floor(ShardIx(shard), ACME, Some(Position::at(Partition(0), Seq(2))));
    }
    bench.store.trim();
    assert_eq!(seqs(&bench.log(log_read(&["#"], 0))), [3, 4]);
    let at = bench.page(read_at(vec![Seq(1), Seq(3)]));
    assert_eq!(seqs(&at), [3]);
    for shard in 0..SHARDS {
        bench.store.set_floor(ShardIx(shard), ACME, None);
    }
    bench.store.trim();
    let page = bench.log(log_read(&["#"], 0));
    assert_eq!((seqs(&page), seq_of(&page.upto)), (vec![], Seq(4)));
}

pub fn a_page_reports_no_loss_after_a_trim_to_the_floor<S: StoreUnderTest>(store: S) {
    let mut bench = with_messages(store, &["a", "b", "a", "b"]);
    for (floor, trimmed) in [(Some(Position::at(Partition(0), Seq(2))), Seq(2)), (None, Seq(4))] {
        for shard in 0..SHARDS {
            bench.store.set_floor(ShardIx(shard), ACME, floor.clone());
        }
        bench.store.trim();
        let page = bench.page(page_read(log_read(&["#"], 0)));
        assert_eq!(seqs(&page), Vec::from_iter(trimmed.0 + 1..=4));
        // No shard needed the trimmed messages, so none counts as lost. A store that cannot tell names the trim's end.
        assert!(page.trimmed == 0 && page.uncounted_upto.is_none_or(|end| end == trimmed), "{page:?}");
    }
}

pub fn trimming_keeps_the_messages_that_any_shard_needs<S: StoreUnderTest>(store: S) {
    let mut bench = with_messages(store, &["a", "b", "a", "b"]);
    bench.store.set_floor(ShardIx(0), ACME, None);
    bench.store.set_floor(ShardIx(1), ACME, Some(Position::at(Partition(0), Seq(1))));
    bench.store.trim();
    assert_eq!(seqs(&bench.log(log_read(&["#"], 0))), [2, 3, 4]);
    bench.store.set_floor(ShardIx(0), ACME, Some(Position::start()));
    bench.done(vec![logged(message(ACME, "c", b"c"))]);
    bench.store.set_floor(ShardIx(1), ACME, Some(Position::at(Partition(0), Seq(5))));
    bench.store.trim();
    assert_eq!(seqs(&bench.log(log_read(&["#"], 0))), [2, 3, 4, 5]);
}

pub fn the_log_continues_at_its_head_after_reopening<S: StoreUnderTest>(store: S) {
    let mut bench = with_messages(store, &["a", "b"]);
    for round in 0..4u64 {
        let restored = bench.store.reopen();
        let Some(Restored::End { head }) = restored.last() else { panic!("the last record must be `End`") };
        assert_eq!(head.get(Partition(0)), Seq(2 + round));
        assert_eq!(bench.done(vec![logged(message(ACME, "a", b"more"))]), 3 + round);
        assert_eq!(seqs(&bench.log(log_read(&["#"], 0))).len() as u64, 3 + round);
    }
}
