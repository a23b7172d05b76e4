//! Consecutive messages of one topic share a stream message. Readers and counts must not be able to tell.

use super::metered_edge::{Backlog, read_of, simulate};
use mast_core::store::port::Write;
use mast_core::store::position::{Position, Seq};
use mast_core::store::read::{BacklogScope, LogRead, Measurement, Read, ReadResult};
use mast_tests::contract::{ACME, logged, message};
use std::collections::BTreeSet;
use std::ops::Range;

const NO_LIMIT: u64 = u64::MAX;

fn numbered(numbers: Range<usize>, size: usize, topic: impl Fn(usize) -> String) -> Vec<Write> {
    let payload = |n: usize| [&n.to_be_bytes()[..], &vec![0; size - 8]].concat();
    numbers.map(|n| logged(message(ACME, &topic(n), &payload(n)))).collect()
}

fn stream_messages(sequences: &[Seq]) -> usize {
    BTreeSet::from_iter(sequences.iter().map(|seq| seq.in_stream())).len()
}

#[test]
fn bursts_keep_the_order_across_topics_in_the_log_and_in_the_offline_queues() {
    simulate(NO_LIMIT, async |edge| {
        let all = ["t/#".to_owned()];
        let one = ["t/1".to_owned()];
        edge.subscribe(&[&all[..], &one[..]].concat()).await;
        // Each run of 19 messages is two bursts and three single messages, unless a batch ends within it.
        let sequences = edge.publish_together(numbered(0..190, 8, |n| format!("t/{}", n / 19 % 2))).await;
        assert!(sequences.is_sorted_by(|a, b| a < b));
        assert!((50..80).contains(&stream_messages(&sequences)), "{sequences:?}");
        for _ in ["log", "queues"] {
            assert_eq!(edge.backlog(&all).await.0, Backlog::of(0..190));
            assert_eq!(edge.backlog(&one).await.0, Backlog::of((0..190).filter(|n| n / 19 % 2 == 1)));
            edge.trim().await;
        }
        assert!(edge.queue_keys() > 0);
    });
}

#[test]
fn large_messages_are_stored_singly() {
    for (size, expected) in [(1000, 5), (5000, 40)] {
        simulate(NO_LIMIT, async |edge| {
            let sequences = edge.publish_together(numbered(0..40, size, |_| "t".to_owned())).await;
            assert_eq!(stream_messages(&sequences), expected, "{size} bytes");
        });
    }
}

/// Such a backlog is not read in full, but calculated from its first messages and the server's counts.
#[test]
fn a_long_backlog_is_counted_exactly_wherever_its_bursts_are() {
    const TOTAL: usize = 14_000;
    const LIMIT: u64 = 1000;
    for singles in [0..2000, 6000..8000] {
        simulate(NO_LIMIT, async |edge| {
            let topic = |n: usize| format!("t/{}", if singles.contains(&n) { n % 2 } else { 0 });
            let mut sequences = Vec::new();
            for first in (0..TOTAL).step_by(2000) {
                sequences.extend(edge.publish_together(numbered(first..first + 2000, 8, topic)).await);
            }
            assert!(stream_messages(&sequences) < TOTAL / 3);
            // The reader has had three messages, which can be a part of a burst.
            let waiting = TOTAL as u64 - 3;
            for (max_count, kept) in [(1_000_000, waiting), (LIMIT, LIMIT)] {
                let read = read_of(&["t/+".to_owned()]);
                let from = Position::from_iter([sequences[2]]);
                let response = edge
                    .query(Read::Bound {
                        read: LogRead { after: from, ..read },
                        scope: BacklogScope::All,
                        measurement: Measurement::Limit { max_count, max_bytes: 1 << 30 },
                        exempt: Box::default(),
                    })
                    .await;
                let ReadResult::Bound(measured) = response else { panic!("{response:?}") };
                assert_eq!((measured.kept, measured.dropped), (kept, waiting - kept), "{singles:?}");
            }
        });
    }
}
