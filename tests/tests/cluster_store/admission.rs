//! A cluster's store near its size limit refuses only the tenants that have used their share.

use crate::cluster_store::model_cluster::{Cluster, Edge, FAST, LIMIT, simulate};
use mast_core::connector::DeadLetter;
use mast_core::store::port::{Append, CommitResult, Refusal, Write};
use mast_sim::jetstream::LinkState;
use mast_tests::contract::{ACME, ZETA, logged, message, retained};
use std::time::Duration;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
static PAYLOAD: [u8; 32 << 10] = [7; _];

/// Retains messages of [`ACME`] until it is refused even after a pause. Returns their number.
async fn retain_until_refused(edge: &mut Edge) -> usize {
    let (mut stored, mut refusals) = (0, 0);
    while refusals < 3 {
        if edge.stores(retained(message(ACME, &format!("large/{stored}"), &PAYLOAD))).await {
            (stored, refusals) = (stored + 1, 0);
        } else {
            refusals += 1;
            sleep(2 * SECOND).await;
        }
    }
    stored
}

/// The number and size of [`ACME`]'s retained messages, according to its totals record.
fn totals(cluster: &Cluster) -> [u64; 2] {
    let server = cluster.model.read();
    let mut messages = server.streams()["KV_mast_state"].messages(0).map(|(_, message)| message);
    let record = messages.find(|message| message.subject.ends_with(".acme.retained-totals.watermark"));
    let numbers = record.expect("a totals record").body.as_chunks().0;
    [0, 1].map(|at| u64::from_be_bytes(numbers[at]))
}

#[test]
fn only_the_tenant_that_fills_the_store_is_refused_until_it_deletes_retained_messages() {
    simulate(async |cluster| {
        let (mut a, mut b) = (cluster.edge("a", FAST).await, cluster.edge("b", FAST).await);
        // Small messages come first, so that a sample would miss the large ones.
        for n in 0..300 {
            assert!(b.stores(retained(message(ACME, &format!("small/{n}"), b"x"))).await);
        }
        let stored = retain_until_refused(&mut b).await;
        for edge in [&mut a, &mut b] {
            assert!(!edge.stores(logged(message(ACME, "t", b"x"))).await);
        }
        for edge in [&mut a, &mut b] {
            assert_eq!(edge.refused_of(ZETA, 60, Duration::from_millis(25)).await, 0);
        }
        let percent = cluster.bytes_of("retained") * 100 / LIMIT;
        assert!((75..=82).contains(&percent), "{percent}");
        for n in 0..stored / 4 {
            let Write::Append(deletion) = retained(message(ACME, &format!("large/{n}"), b"")) else {
                unreachable!()
            };
            // An offline session needs the deletion too.
            assert!(b.stores(Write::Append(Append { log: true, ..deletion })).await);
        }
        sleep(4 * SECOND).await;
        assert_eq!(b.refused_of(ACME, 10, Duration::from_millis(25)).await, 0);
    });
}

#[test]
fn a_tenant_that_has_used_its_share_can_still_store_a_dead_letter() {
    simulate(async |cluster| {
        let mut edge = cluster.edge("a", FAST).await;
        retain_until_refused(&mut edge).await;
        assert!(!edge.stores(logged(message(ACME, "t/dead", b"x"))).await);
        assert!(edge.stores(logged(message(ACME, &DeadLetter::queue_topic("hook"), b"x"))).await);
    });
}

#[test]
fn messages_that_are_not_stored_yet_count_against_their_tenant() {
    simulate(async |cluster| {
        let mut edge = cluster.edge("a", FAST).await;
        cluster.model.edit().set_link(edge.link, LinkState::Stalled);
        (0..1000)
            .for_each(|_| edge.submit(logged(message(ACME, "t", &PAYLOAD))).expect("the queue has room"));
        // A stalled link admits a small window every few seconds. The excess then waits for a trim, which cannot happen.
        sleep(600 * SECOND).await;
        let refused = edge.take_results();
        assert!(refused.iter().all(|result| *result == CommitResult::Refused(Refusal::Full)));
        let percent = ((1000 - refused.len()) * PAYLOAD.len()) as u64 * 100 / LIMIT;
        // A third of the share, because a trim can store each message three times.
        assert!((24..=29).contains(&percent), "{percent}");
        assert_eq!(edge.submit(logged(message(ZETA, "t", &PAYLOAD))), Ok(()));
        sleep(40 * SECOND).await;
        assert_eq!(edge.take_results(), []);
    });
}

#[test]
fn retained_totals_are_exact_after_overwrites_deletions_and_a_change_of_janitor() {
    simulate(async |cluster| {
        let (a, mut b) = (cluster.edge("a", FAST).await, cluster.edge("b", FAST).await);
        let of_size = |n: usize, size: usize| message(ACME, &format!("t/{n:03}"), &PAYLOAD[..size]);
        let (small, large) = (of_size(0, 1).size() as u64, of_size(0, 1000).size() as u64);
        let mut retain = async |topics: std::ops::Range<usize>, size| {
            for n in topics {
                assert!(b.stores(retained(of_size(n, size))).await);
            }
            sleep(15 * SECOND).await;
        };
        retain(0..600, 1).await;
        retain(500..700, 1000).await;
        assert_eq!(totals(&cluster), [700, 500 * small + 200 * large]);
        cluster.model.edit().kill(a.link);
        retain(600..700, 0).await;
        assert_eq!(totals(&cluster), [600, 500 * small + 100 * large]);
    });
}

#[test]
fn the_health_of_a_store_full_of_retained_messages_names_their_limit() {
    simulate(async |cluster| {
        let mut edge = cluster.edge("a", FAST).await;
        retain_until_refused(&mut edge).await;
        // With its copy, this exceeds the free space.
        assert!(edge.stores(retained(message(ZETA, "t", &vec![7; 600_000]))).await);
        let health = edge.store.health();
        let reason = health.reason.unwrap_or_default();
        assert!(
            health.full && reason.contains("retained_bytes") && !reason.contains("log_bytes"),
            "{reason}"
        );
    });
}
