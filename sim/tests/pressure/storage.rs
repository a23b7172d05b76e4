//! Storing, trimming and reading cost a small multiple of the messages, and a full store refuses the tenant that filled it.

use super::script::*;
use mast_sim::scenario::LinkShape;

const SMALL_STORE_BYTES: u64 = 64 << 20;
const DEEP_TOPIC: &str = "x/x/x/x/x/x";

/// Returns `count` of the 64 filters that match [`DEEP_TOPIC`] without `#`.
fn overlapping_filters(count: usize) -> Vec<String> {
    let level = |wildcards: usize, level: usize| if wildcards >> level & 1 == 1 { "+" } else { "x" };
    (0..count).map(|wildcards| Vec::from_iter((0..6).map(|n| level(wildcards, n))).join("/")).collect()
}

#[test]
fn trimming_does_not_depend_on_the_link_of_an_idle_edge() {
    const COUNT: u64 = 400;
    const BYTES: u64 = 200_000;
    let mut script = Script::new(slow_link(4), 4);
    (script.store.max_bytes, script.store.tenant_bytes) = (SMALL_STORE_BYTES, 24 << 20);
    script.offline_session(&[FAST], &["data"]);
    let (publisher, subscriber) =
        (script.client(A, &[FAST], false), script.subscriber(A, OTHER_FAST, "data"));
    (0..COUNT)
        .for_each(|n| script.at(START_MS + 100 * n, publisher, publish("data", 1, false, BYTES as usize)));
    let last_ms = START_MS + 100 * COUNT;
    let mut outcome = script.run(last_ms + 10_000);
    outcome.expect_accepted(publisher);
    outcome.expect_received(subscriber, COUNT as usize, last_ms + 1_000);
    outcome.expect_at_most("bytes over the slow link", outcome.link_bytes(SLOW), COUNT * BYTES / 20);
    outcome.finish("80 MB through a store of 64 MiB");
}

/// Publishes 9 MB for an offline session, of which its tenant may keep 2 MiB.
fn queue_for_filters(filters: usize) -> Outcome {
    let mut script = Script::new(FAST_LINK, 1);
    (script.store.max_bytes, script.store.tenant_bytes) = (SMALL_STORE_BYTES, 2 << 20);
    script.offline_session(&[FAST], &overlapping_filters(filters));
    let publisher = script.client(A, &[FAST], false);
    (0..250).for_each(|n| script.at(START_MS + 40 * n, publisher, publish(DEEP_TOPIC, 1, false, 36_000)));
    let bystanders = script.bystanders(OTHER_FAST, START_MS..START_MS + 20_000);
    let mut outcome = script.run(START_MS + 60_000);
    outcome.expect_accepted(publisher);
    outcome.expect_unaffected(bystanders);
    outcome
}

#[test]
fn a_message_that_matches_64_filters_costs_at_most_three_times_the_writes_of_one() {
    let (one, mut many) = (queue_for_filters(1), queue_for_filters(64));
    many.expect_at_most("bytes written", many.bytes_written(), 3 * one.bytes_written());
    one.finish("1 filter");
    many.finish("64 filters");
}

#[test]
fn a_tenant_that_fills_the_store_with_retained_messages_is_the_only_one_refused() {
    let mut script = Script::new(FAST_LINK, 1);
    script.store.max_bytes = SMALL_STORE_BYTES;
    let publisher = script.client(A, &[FAST], false);
    (0..360)
        .for_each(|n| script.at(START_MS + 100 * n, publisher, publish(&format!("r/{n}"), 1, true, 200_000)));
    let bystanders = script.bystanders(FAST, START_MS..START_MS + 50_000);
    let mut outcome = script.run(START_MS + 55_000);
    let refusals = outcome.refusals(publisher);
    let over_quota = !refusals.is_empty() && refusals.iter().all(|reason| *reason == 0x97);
    outcome.expect(over_quota, format!("tenant A's refusals: {refusals:02x?}"));
    outcome.expect_unaffected(bystanders);
    outcome.finish("72 MB for a store of 64 MiB");
}

const BACKLOG_MESSAGES: usize = 12;
const BACKLOG_MESSAGE_BYTES: usize = 3_900_000;

/// A session returns on another edge to a backlog of large messages. They must cross that edge's link about once.
fn replay(filters: &[String], topic: impl Fn(usize) -> String) {
    let mut script = Script::new(FAST_LINK, 1);
    let (publisher, subscriber) =
        (script.client(A, &[FAST], false), script.offline_session(&[FAST, OTHER_FAST], filters));
    for n in 0..BACKLOG_MESSAGES {
        script.at(START_MS + 200 * n as u64, publisher, publish(&topic(n), 1, false, BACKLOG_MESSAGE_BYTES));
    }
    let (returns_ms, bytes) = (START_MS + 5_000, BACKLOG_MESSAGES * BACKLOG_MESSAGE_BYTES);
    script.at(returns_ms, subscriber, CONNECT);
    let mut outcome = script.run(returns_ms + 40_000);
    outcome.expect_accepted(publisher);
    outcome.expect_received(
        subscriber,
        BACKLOG_MESSAGES,
        returns_ms + 3 * wire_time_ms(FAST_LINK, bytes) + 500,
    );
    outcome.expect_at_most("bytes read", outcome.link(OTHER_FAST).bytes_down, 3 * bytes as u64);
    // Whatever waits for the link is in a server's memory.
    let queued = outcome.link(OTHER_FAST).longest_wait_us * FAST_LINK.kbit_per_sec / 8_000;
    outcome.expect_at_most("bytes that waited for the link", queued, 32 << 20);
    outcome.finish(&format!("{} filters", filters.len()));
}

#[test]
fn a_backlog_of_large_messages_is_read_once_with_one_filter() {
    replay(&overlapping_filters(1), |_| DEEP_TOPIC.to_owned());
}

#[test]
fn a_backlog_of_large_messages_is_read_once_with_48_overlapping_filters() {
    replay(&overlapping_filters(48), |_| DEEP_TOPIC.to_owned());
}

#[test]
fn a_backlog_of_large_messages_is_read_once_with_48_disjoint_filters() {
    replay(&Vec::from_iter((0..48).map(|n| format!("t{n}/data"))), |n| format!("t{n}/data"));
}

/// The model's servers take no time for their work, so the subscriber's link stands in for it: reading all of the new
/// messages before the first page would take two seconds.
#[test]
fn the_first_retained_message_arrives_at_once_right_after_many_were_written() {
    const COUNT: usize = 4_000;
    let mut script = Script::new(LinkShape { kbit_per_sec: 20_000, ..FAST_LINK }, 1);
    let (publisher, subscriber) = (script.client(A, &[FAST], false), script.client(A, &[SLOW], false));
    // Links get their rate when the script begins, so the edge needs time to notice.
    const START_MS: u64 = 15_000;
    (0..COUNT).for_each(|n| script.at(START_MS, publisher, publish(&format!("r/{n}"), 1, true, 1_000)));
    let subscribes_ms = START_MS + 600;
    script.at(subscribes_ms, subscriber, subscribe(&["r/+"], 1));
    let mut outcome = script.run(subscribes_ms + 20_000);
    outcome.expect_accepted(publisher);
    outcome.expect_received(subscriber, COUNT, subscribes_ms + 10_000);
    let first_ms = outcome.deliveries_ms(subscriber).first().map_or(0, |at| at - subscribes_ms);
    outcome.expect_at_most("the time to the first message, ms", first_ms, 500);
    // Otherwise the first message could be a live one.
    let acked = Vec::from_iter(outcome.published(publisher).filter_map(|publication| publication.acked_at));
    let writing_ms = acked.last().zip(acked.first()).map_or(0, |(last, first)| (last - first) / 1000);
    outcome.expect_at_most("the time to write the messages, ms", writing_ms, subscribes_ms - START_MS - 50);
    outcome.finish("4,000 retained messages");
}
