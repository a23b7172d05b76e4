//! What a cluster writes for offline queues and receives for backlogs does not grow with the number of filters. These tests
//! count bytes on the in-memory model of JetStream.

use super::metered_edge::{Backlog, simulate};
use mast_tests::contract::ACME;
use std::sync::atomic::Ordering::Relaxed;

/// Almost the model's largest message.
const LARGE: usize = 900_000;

fn common_topic(_: usize) -> String {
    "t/x/x/x/x/x/x".to_owned()
}

/// Up to 64 filters that match [`common_topic`].
fn overlapping(count: usize) -> Vec<String> {
    let filter = |n: usize| String::from_iter((0..6).map(|bit| if n >> bit & 1 == 1 { "/+" } else { "/x" }));
    (0..count).map(|n| format!("t{}", filter(n))).collect()
}

fn disjoint(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("t/{n}/#")).collect()
}

#[test]
fn overlapping_filters_store_and_load_a_message_once_until_the_last_of_them_is_gone() {
    simulate(u64::MAX, async |edge| {
        let filters = overlapping(64);
        edge.subscribe(&filters).await;
        edge.publish(100, 20_000, common_topic).await;
        edge.trim().await;
        let written = edge.written.load(Relaxed);
        assert!((2_000_000..2_400_000).contains(&written), "{written}");
        assert!(edge.store.log_of(ACME).0 < 2_400_000);
        let (backlog, received) = edge.backlog(&filters).await;
        assert_eq!(backlog, Backlog::of(0..100));
        assert!(received < 2_400_000, "{received}");

        edge.unsubscribe(&filters[..63]).await;
        edge.trim().await;
        assert_eq!(edge.backlog(&filters[63..]).await.0, Backlog::of(0..100));
        edge.unsubscribe(&filters[63..]).await;
        edge.trim().await;
        assert_eq!(edge.queue_keys(), 0);
    });
}

#[test]
fn a_reader_of_overlapping_filters_counts_each_message_that_a_limit_deleted_once() {
    simulate(200_000, async |edge| {
        let filters = overlapping(4);
        edge.subscribe(&filters).await;
        // Enough trims for the deleted chunks' index keys to be merged.
        for _ in 0..8 {
            edge.publish(20, 6000, common_topic).await;
            edge.trim().await;
        }
        for filters in [&filters[..], &filters[3..]] {
            let Backlog { numbers, lost } = edge.backlog(filters).await.0;
            assert_eq!((numbers.len(), numbers.last(), lost), (26, Some(&19), 134));
        }
        edge.unsubscribe(&filters).await;
        edge.trim().await;
        assert_eq!(edge.queue_keys(), 0);
    });
}

#[test]
fn each_reader_gets_only_its_own_messages_from_chunks_that_mix_many_filters() {
    simulate(u64::MAX, async |edge| {
        let filters = overlapping(64);
        let level = |n: usize, bit: usize| if n >> bit & 1 == 1 { "/y" } else { "/x" };
        edge.subscribe(&filters).await;
        edge.publish(128, 4000, |n| format!("t{}", String::from_iter((0..6).map(|bit| level(n, bit))))).await;
        edge.trim().await;
        let written = edge.written.load(Relaxed);
        assert!(written < 3 * 128 * 4000, "{written}");
        for wildcards in [0, 5, 30, 63] {
            let expected = Backlog::of((0..128).filter(|n| (n % 64) & !wildcards == 0));
            assert_eq!(edge.backlog(&filters[wildcards..=wildcards]).await.0, expected);
        }
    });
}

#[test]
fn large_messages_are_received_about_once_however_many_filters_read_them() {
    let own_topic: fn(usize) -> String = |n| format!("t/{n}");
    for (filters, topic) in
        [(overlapping(24), common_topic as fn(usize) -> String), (disjoint(24), own_topic)]
    {
        simulate(u64::MAX, async |edge| {
            edge.publish(24, LARGE, topic).await;
            let (measured, to_measure) = edge.measure(&filters).await;
            assert_eq!((measured.kept, measured.dropped), (24, 0));
            let (backlog, to_read) = edge.backlog(&filters).await;
            assert_eq!(backlog, Backlog::of(0..24));
            assert!(to_measure + to_read < 44 * LARGE, "{to_measure} + {to_read}");
        });
    }
}

#[test]
fn large_messages_of_many_filters_arrive_in_order_among_those_of_other_topics() {
    simulate(u64::MAX, async |edge| {
        // Most messages match no filter, so one subject that covers all filters wastes more than it saves.
        let topic =
            |n: usize| if n.is_multiple_of(3) { format!("t/{}", n / 3) } else { "t/other".to_owned() };
        edge.publish(48, LARGE, topic).await;
        let (backlog, received) = edge.backlog(&disjoint(16)).await;
        assert_eq!(backlog, Backlog::of((0..48).step_by(3)));
        assert!(received < 56 * LARGE, "{received}");
    });
}

#[test]
fn a_backlog_that_was_measured_is_not_received_again() {
    simulate(u64::MAX, async |edge| {
        edge.publish(100, 20_000, common_topic).await;
        assert_eq!(edge.measure(&overlapping(1)).await.0.kept, 100);
        let (backlog, received) = edge.backlog(&overlapping(1)).await;
        assert_eq!(backlog, Backlog::of(0..100));
        assert!(received < 100_000, "{received}");
    });
}
