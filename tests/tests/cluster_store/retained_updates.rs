//! A stored session's retained update needs no outbox entry, and a former owner's never replaces a newer one.

use super::model_cluster::{Edge, FAST, simulate};
use mast_core::ids::ShardIx;
use mast_core::store::key::{Key, Space};
use mast_core::store::port::{Append, CommitResult, Expect, Refusal, Write};
use mast_core::store::position::{Partition, Seq};
use mast_core::topic::Shapes;
use mast_sim::jetstream::LinkState;
use mast_tests::contract::{ACME, message};
use std::assert_matches;
use std::time::Duration;
use tokio::time::sleep;

const OUTBOX: &str = "$KV.mast_state.outbox.";

fn record(client: &str) -> Key {
    Key::new(Space::Session, "acme", &[client.as_bytes()])
}

async fn claim(edge: &mut Edge, client: &str) -> Seq {
    let put = Write::Put { key: record(client), value: "record".into(), expect: Expect::Any };
    let CommitResult::Done { last } = edge.commit(vec![put]).await else { panic!("not stored") };
    last
}

fn update(client: &str, revision: Seq, payload: &str) -> Vec<Write> {
    let message = message(ACME, "state", payload.as_bytes());
    vec![
        Write::Check { key: record(client), expect: Expect::Revision(revision) },
        Write::Append(Append { message, partition: Partition(0), log: true, retain: true, spill: None }),
    ]
}

/// An edge's first write to a partition starts a new epoch, so it needs the outbox.
async fn register_as_writer(edge: &mut Edge) {
    let revision = claim(edge, "earlier").await;
    edge.commit(update("earlier", revision, "earlier")).await;
    sleep(Duration::from_secs(1)).await;
    edge.take_payloads();
}

#[test]
fn an_uncontested_update_bypasses_the_outbox() {
    simulate(async |cluster| {
        let mut edge = cluster.edge("edge", FAST).await;
        edge.store.set_interest(ShardIx(0), ACME, Shapes::from_iter(["#"]));
        let revision = claim(&mut edge, "device").await;
        register_as_writer(&mut edge).await;
        cluster.take_writers(OUTBOX);
        for payload in ["1", "2", "3"] {
            assert_matches!(
                edge.commit(update("device", revision, payload)).await,
                CommitResult::Done { .. }
            );
        }
        assert_eq!(edge.take_payloads(), ["1", "2", "3"]);
        assert!(cluster.take_writers(OUTBOX).is_empty());
    });
}

/// The other edge acts at each point of the first edge's update, either for the same client or for another.
#[test]
fn a_contested_update_is_stored_once_unless_its_session_has_moved() {
    for client in ["device", "other"] {
        let mut results = Vec::new();
        for delay_ms in (0..400).step_by(16) {
            simulate(async |cluster| {
                let mut first = cluster.edge("first", FAST).await;
                let mut second =
                    cluster.edge("second", LinkState::Up { delay_us: 10, kbit_per_sec: 0 }).await;
                second.store.set_interest(ShardIx(0), ACME, Shapes::from_iter(["#"]));
                let revision = claim(&mut first, "device").await;
                register_as_writer(&mut first).await;
                register_as_writer(&mut second).await;
                cluster
                    .model
                    .edit()
                    .set_link(first.link, LinkState::Up { delay_us: 20_000, kbit_per_sec: 0 });
                let (result, _) = tokio::join!(first.commit(update("device", revision, "old")), async {
                    sleep(Duration::from_millis(delay_ms)).await;
                    let revision = claim(&mut second, client).await;
                    second.commit(update(client, revision, "new")).await
                });
                sleep(Duration::from_secs(1)).await;
                let stored = second.take_payloads();
                let is_refused = matches!(result, CommitResult::Refused(Refusal::Conflict { .. }));
                assert_eq!(is_refused, stored == ["new"], "after {delay_ms} ms");
                results.push(stored.join(" "));
            });
        }
        results.sort();
        results.dedup();
        assert_eq!(results, [if client == "device" { "new" } else { "new old" }, "old new"]);
    }
}
