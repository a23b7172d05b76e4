//! Data that does not fit into the caches is read from disk. benches/compare measures the memory usage itself.

use crate::support::*;
use mast_tests::{Broker, Connect};
use std::collections::BTreeMap;

/// An unoptimized build needs most of this for its code, and small caches are what matters here.
const SMALL: &str = "[limits]\nmemory_budget = '256MiB'\n[node]\nshards = 8\n";

fn expect_retained(broker: &Broker, filter: &str, expected: &BTreeMap<String, String>) {
    let mut reader = broker.client("reader");
    reader.subscribe(filter, 1);
    let messages = reader.messages(expected.len());
    assert!(messages.iter().all(|message| message.retain));
    let found = BTreeMap::from_iter(messages.iter().map(|m| (m.topic.clone(), m.text().to_owned())));
    assert!(found == *expected, "{} topics", found.len());
    reader.assert_quiet();
}

#[test]
fn retained_messages_beyond_the_cache_are_replaced_deleted_and_replayed() {
    let mut broker = Broker::with(&format!("{SMALL}[store]\ncheckpoint_interval = '300ms'"));
    let mut expected = BTreeMap::new();
    for (step, mark) in [(1, "first"), (3, "second"), (7, "")] {
        let topic = |n: usize| format!("r/{}", n * step);
        let payload = |n: usize| if mark.is_empty() { String::new() } else { format!("{mark}{n:4000}") };
        publish_many(&mut broker.client("writer"), 3000 / step, |n, id| retain(&topic(n), id, &payload(n)));
        expected.extend((0..3000 / step).map(|n| (topic(n), payload(n))));
        expected.retain(|_, payload| !payload.is_empty());
        expect_retained(&broker, "r/#", &expected);
    }
    broker.crash();
    expect_retained(&broker, "r/+", &expected);
    broker.restart();
    expect_retained(&broker, "#", &expected);
    expected.retain(|topic, _| topic == "r/2999");
    expect_retained(&broker, "r/2999", &expected);
}

#[test]
fn a_live_message_is_never_followed_by_an_older_retained_one() {
    let broker = Broker::with(SMALL);
    let (mut writer, mut reader) = (broker.client("writer"), broker.client("reader"));
    let mut write = |version: u8| {
        publish_many(&mut writer, 2000, |n, id| retain(&format!("r/{n}"), id, &format!("{version}{n:4000}")));
    };
    write(1);
    reader.subscribe("r/#", 1);
    std::thread::scope(|scope| {
        scope.spawn(|| write(2));
        let mut updated = std::collections::BTreeSet::new();
        while updated.len() < 2000 {
            let message = reader.message();
            match message.payload[0] {
                b'2' => drop(updated.insert(message.topic)),
                _ => assert!(!updated.contains(&message.topic), "{} went back", message.topic),
            }
        }
    });
}

#[test]
fn a_backlog_larger_than_the_cache_is_delivered_in_order_after_a_crash() {
    let mut broker = Broker::with(&format!("{SMALL}[offline]\napplication_clients = ['app']"));
    subscribe_and_leave(&broker, "app", "t/#");
    publish_many(&mut broker.client("writer"), 30_000, |n, id| {
        publish(&format!("t/{}", n % 7), id, &format!("{n:400}"))
    });
    broker.crash();
    let mut app = Connect::v5("app").persistent().open(&broker);
    (0..30_000).for_each(|n| assert_eq!(app.message().text().trim(), n.to_string()));
    assert_eq!(broker.metric_sum("mast_dropped_total"), 0.0);
}
