//! Clients of a cluster: single-node behaviour also holds when publisher and subscriber use different edges, and
//! acknowledged messages survive node failures. `MAST_CLUSTER_ROUNDS` sets the number of rounds for each failure.

use mast_tests::client::qos;
use mast_tests::cluster::{Cluster, apis};
use mast_tests::cluster_kill::{FAILURES, Failure, run};
use mast_tests::{Broker, Client, Connect, Reason, SubOptions};
use rustix::process::Signal;
use serde_json::json;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

fn text(client: &mut Client) -> String {
    client.message().text().to_owned()
}

#[test]
fn two_edges_behave_like_one_broker() {
    let mut cluster = Cluster::start();
    let [one, two] = &mut cluster.edges[..] else { panic!("two edges") };
    check_delivery_across_edges(one, two);
    check_session_migration(one, two);
    check_wills_and_groups(one, two);
    check_admin_changes_on_both_edges(one, two);

    // When the session's edge is killed, the client resumes on the other edge.
    let mut resuming = Connect::v5("stays").persistent().open(one);
    resuming.subscribe("s/#", 2);
    one.kill();
    let mut publisher = two.client("publisher");
    assert_eq!(publisher.publish("s/1", "while away", 2), 0);
    let mut resuming = Connect::v5("stays").persistent().open(two);
    assert!(resuming.connack().session_present());
    assert_eq!(text(&mut resuming), "while away");
}

/// The subscriptions do not fit into one commit.
#[test]
fn a_session_may_have_thousands_of_subscriptions() {
    let cluster = Cluster::start();
    let [one, two] = &cluster.edges[..] else { panic!("two edges") };
    let filters: Vec<String> = (0..2500).map(|n| format!("many/{n}")).collect();
    let subscriptions: Vec<_> = filters.iter().map(|f| (f.as_str(), SubOptions::new(qos(1)))).collect();
    let many = Connect::v5("many").persistent();
    let mut session = many.open(one);
    for chunk in subscriptions.chunks(900) {
        assert!(session.subscribe_all(chunk, &[]).codes().iter().all(|code| *code == 1));
    }
    session.disconnect();
    let mut publisher = two.client("publisher");
    assert_eq!(publisher.publish("many/2499", "kept", 1), 0);
    let mut session = many.open(two);
    assert!(session.connack().session_present());
    assert_eq!(text(&mut session), "kept");
    session.disconnect();
    // Deleting the session does not fit into one commit either.
    let mut session = Connect::v5("many").open(one);
    assert!(!session.connack().session_present());
    assert!(publisher.publish("many/7", "nobody's", 1) < 0x80);
    session.assert_quiet();
    session.disconnect();
    many.open(two).assert_quiet();
}

fn check_delivery_across_edges(one: &Broker, two: &Broker) {
    let mut subscriber = two.client("subscriber");
    assert_eq!(subscriber.subscribe("x/#", 2), 2);
    let mut publisher = one.client("publisher");
    for qos in 0..=2 {
        assert_eq!(publisher.publish("x/1", format!("QoS {qos}"), qos), 0);
        let message = subscriber.message();
        assert_eq!((message.text(), message.qos), (format!("QoS {qos}").as_str(), qos));
    }
    publisher.retain("r/1", "kept", 1);
    let mut late = two.client("late");
    late.subscribe("r/#", 1);
    let kept = late.message();
    assert_eq!((kept.text(), kept.retain), ("kept", true));
}

fn check_session_migration(one: &Broker, two: &Broker) {
    let mut mover = Connect::v5("mover").persistent().open(one);
    mover.subscribe("m/#", 2);
    mover.disconnect();
    let mut publisher = two.client("publisher");
    for n in 0..50 {
        assert_eq!(publisher.publish("m/1", n.to_string(), 1), 0);
    }
    let mut mover = Connect::v5("mover").persistent().open(two);
    assert!(mover.connack().session_present());
    let received: Vec<String> = mover.messages(50).iter().map(|m| m.text().to_owned()).collect();
    assert_eq!(received, (0..50).map(|n: u8| n.to_string()).collect::<Vec<_>>());

    // A takeover from the other edge while the client is connected.
    let _again = Connect::v5("mover").persistent().open(one);
    mover.expect_end(Reason::SESSION_TAKEN_OVER.0);
}

fn check_wills_and_groups(one: &Broker, two: &Broker) {
    let mut watcher = two.client("watcher");
    watcher.subscribe("will/#", 1);
    Connect::v5("mortal").will("will/mortal", "gone", 1, false).open(one).reset();
    assert_eq!(text(&mut watcher), "gone");

    let mut workers = [one.client("w1"), two.client("w2")];
    for worker in &mut workers {
        assert_eq!(worker.subscribe("$share/g/job/#", 1), 1);
    }
    let mut publisher = one.client("publisher");
    for n in 0..10 {
        assert_eq!(publisher.publish("job/1", n.to_string(), 1), 0);
    }
    let mut done: Vec<String> =
        workers.iter_mut().flat_map(|w| w.messages(5)).map(|m| m.text().to_owned()).collect();
    done.sort();
    assert_eq!(
        done,
        (0..10).map(|n| n.to_string()).collect::<Vec<_>>(),
        "each job is delivered once, half to each worker"
    );
    workers.iter_mut().for_each(Client::assert_quiet);
}

/// The edge is stalled for longer than its lease, so the other edge declares it dead.
#[test]
fn shared_subscriptions_work_again_after_an_edge_was_stalled() {
    let cluster = Cluster::with("lease = \"5s\"\ngrace = \"2s\"");
    let [one, two] = &cluster.edges[..] else { panic!("two edges") };
    let mut publisher = two.client("publisher");
    let mut share = |workers: &mut [Client; 2], group: &str| {
        // Use enough groups that some of them share a shard.
        for n in 0..8 {
            let mut got = [false; 2];
            two.until("a message for each member", || {
                assert_eq!(publisher.publish(&format!("{group}/{n}"), "x", 1), 0);
                for (worker, got) in workers.iter_mut().zip(&mut got) {
                    worker.ping();
                    for message in worker.take_publishes() {
                        worker.acknowledge(&message);
                        *got = true;
                    }
                }
                got == [true; 2]
            });
        }
    };
    let join = |group: &str| {
        let mut workers = [one.client(&format!("{group}1")), two.client(&format!("{group}2"))];
        for n in 0..8 {
            for worker in &mut workers {
                assert_eq!(worker.subscribe(&format!("$share/g/{group}/{n}"), 1), 1);
            }
        }
        workers
    };
    let mut before = join("before");
    share(&mut before, "before");
    let mut watcher = two.client("watcher");
    watcher.subscribe("will/#", 1);
    let _with_will = Connect::v5("mortal").will("will/mortal", "gone", 1, false).open(one);

    one.signal(Signal::STOP);
    assert_eq!(text(&mut watcher), "gone");
    one.signal(Signal::CONT);
    share(&mut join("after"), "after");
    share(&mut before, "before");
}

fn check_admin_changes_on_both_edges(one: &Broker, two: &Broker) {
    let apis = apis([one, two]);
    apis[0].post("/api/v1/tenants", &json!({ "name": "acme" })).ok();
    let user = json!({ "name": "ann", "password": "secret of ann" });
    two.until("the tenant at the other edge", || {
        let created = apis[1].post("/api/v1/tenants/acme/users", &user);
        created.status == 201
    });
    one.until("the user at the first edge", || {
        let login = Connect::v5("a").login("ann", "secret of ann");
        login.attempt(one).1.reason() == 0
    });
    let mut banned = one.client("villain");
    apis[1].post("/api/v1/bans", &json!({ "client_id": "villain" })).ok();
    banned.expect_end(Reason::ADMINISTRATIVE_ACTION.0);
}

/// Runs `MAST_CLUSTER_ROUNDS` rounds of the network partitions, or of all other failures. `cluster_drain` tests rolling
/// restarts.
fn assert_failures_are_survived(partitions: bool) {
    let rounds = std::env::var("MAST_CLUSTER_ROUNDS").ok().and_then(|n| n.parse().ok());
    let failures: Vec<Failure> = FAILURES
        .iter()
        .map(|(_, f)| *f)
        .filter(|f| f.is_partition() == partitions && *f != Failure::RollingRestart)
        .collect();
    // Each partition lasts 30 seconds.
    let report = run(rounds.unwrap_or(if partitions { 1 } else { 3 }), &failures, |_, _| {});
    println!("{report:?}");
    assert!(report.acknowledged > 0, "{report:?}");
    assert!(report.is_clean(), "{report:?}");
}

#[test]
fn killed_or_stalled_nodes_cause_no_loss_duplication_or_reordering() {
    assert_failures_are_survived(false);
}

#[test]
fn killing_the_stream_leader_disconnects_no_clients() {
    println!("{:?}", mast_tests::crowd::run(300, 1));
}

#[test]
fn as_root_partitioned_nodes_cause_no_loss_duplication_or_reordering() {
    assert_failures_are_survived(true);
}

#[test]
fn as_root_an_edge_with_unsent_data_reconnects_promptly_when_its_core_is_unreachable() {
    /// Less than the timeout of a write.
    const RECONNECT_TIMEOUT: Duration = Duration::from_secs(19);
    let cluster = Cluster::in_network();
    let edge = &cluster.edges[0];
    let (mut client, mut reader) = (edge.client("writer"), cluster.edges[1].client("reader"));
    reader.subscribe("t", 0);
    // The link may be compressed, so the payload must be incompressible.
    let payload = Vec::from_iter((0..50_000).flat_map(|n| RandomState::new().hash_one(n).to_le_bytes()));
    let attempts = || edge.log().matches("cannot connect to a core node").count();
    let before = attempts();
    cluster.network.as_ref().expect("a network").cut(cluster.cores.len());
    let cut = Instant::now();
    for _ in 0..16 {
        client.publish("t", &payload, 0);
    }
    edge.until("an attempt to reconnect", || attempts() > before);
    assert!(cut.elapsed() < RECONNECT_TIMEOUT, "after {:?}", cut.elapsed());
}
