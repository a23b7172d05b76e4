//! Clients of a cluster: whatever works on one broker works with publisher and subscriber on different edges, and what is
//! acknowledged survives its members. `MAST_CLUSTER_ROUNDS` sets the number of rounds of each failure.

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
fn clients_of_two_edges_are_clients_of_one_broker() {
    let mut cluster = Cluster::start();
    let [one, two] = &mut cluster.edges[..] else { panic!("two edges") };
    messages_cross(one, two);
    sessions_move(one, two);
    wills_and_groups(one, two);
    administration_holds_everywhere(one, two);

    // The session's edge dies: its client goes on at the other one.
    let mut stays = Connect::v5("stays").lasting().open(one);
    stays.subscribe("s/#", 2);
    one.kill();
    let mut publisher = two.client("publisher");
    assert_eq!(publisher.publish("s/1", "while away", 2), 0);
    let mut stays = Connect::v5("stays").lasting().open(two);
    assert!(stays.connack().session_present());
    assert_eq!(text(&mut stays), "while away");
}

/// More than the store takes at once.
#[test]
fn a_session_may_have_thousands_of_subscriptions() {
    let cluster = Cluster::start();
    let [one, two] = &cluster.edges[..] else { panic!("two edges") };
    let filters: Vec<String> = (0..2500).map(|n| format!("many/{n}")).collect();
    let asked: Vec<_> = filters.iter().map(|f| (f.as_str(), SubOptions::new(qos(1)))).collect();
    let many = Connect::v5("many").lasting();
    let mut session = many.open(one);
    for some in asked.chunks(900) {
        assert!(session.subscribe_all(some, &[]).codes().iter().all(|code| *code == 1));
    }
    session.disconnect();
    let mut publisher = two.client("publisher");
    assert_eq!(publisher.publish("many/2499", "kept", 1), 0);
    let mut session = many.open(two);
    assert!(session.connack().session_present());
    assert_eq!(text(&mut session), "kept");
    session.disconnect();
    // Its end is as large.
    let mut session = Connect::v5("many").open(one);
    assert!(!session.connack().session_present());
    assert!(publisher.publish("many/7", "nobody's", 1) < 0x80);
    session.assert_quiet();
    session.disconnect();
    many.open(two).assert_quiet();
}

fn messages_cross(one: &Broker, two: &Broker) {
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

fn sessions_move(one: &Broker, two: &Broker) {
    let mut mover = Connect::v5("mover").lasting().open(one);
    mover.subscribe("m/#", 2);
    mover.disconnect();
    let mut publisher = two.client("publisher");
    for n in 0..50 {
        assert_eq!(publisher.publish("m/1", n.to_string(), 1), 0);
    }
    let mut mover = Connect::v5("mover").lasting().open(two);
    assert!(mover.connack().session_present());
    let came: Vec<String> = mover.messages(50).iter().map(|m| m.text().to_owned()).collect();
    assert_eq!(came, (0..50).map(|n: u8| n.to_string()).collect::<Vec<_>>());

    // Taken over while it is connected.
    let _again = Connect::v5("mover").lasting().open(one);
    mover.expect_end(Reason::SESSION_TAKEN_OVER.0);
}

fn wills_and_groups(one: &Broker, two: &Broker) {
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
        "each job once, and half of them each"
    );
    workers.iter_mut().for_each(Client::assert_quiet);
}

/// It stands still for longer than its lease, so the other one takes it for gone.
#[test]
fn an_edge_that_froze_shares_subscriptions_again() {
    let cluster = Cluster::with("lease = \"5s\"\ngrace = \"2s\"");
    let [one, two] = &cluster.edges[..] else { panic!("two edges") };
    let mut publisher = two.client("publisher");
    let mut share = |workers: &mut [Client; 2], group: &str| {
        // So many that shards have some in common.
        for n in 0..8 {
            let mut got = [false; 2];
            two.until("a message for each member", || {
                assert_eq!(publisher.publish(&format!("{group}/{n}"), "x", 1), 0);
                for (worker, got) in workers.iter_mut().zip(&mut got) {
                    worker.ping();
                    for message in worker.waiting() {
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
    let _mortal = Connect::v5("mortal").will("will/mortal", "gone", 1, false).open(one);

    one.signal(Signal::STOP);
    assert_eq!(text(&mut watcher), "gone");
    one.signal(Signal::CONT);
    share(&mut join("after"), "after");
    share(&mut before, "before");
}

fn administration_holds_everywhere(one: &Broker, two: &Broker) {
    let apis = apis([one, two]);
    apis[0].post("/api/v1/tenants", &json!({ "name": "acme" })).ok();
    let user = json!({ "name": "ann", "password": "secret of ann" });
    two.until("the tenant at the other edge", || {
        let made = apis[1].post("/api/v1/tenants/acme/users", &user);
        made.status == 201
    });
    one.until("the user at the first edge", || {
        let login = Connect::v5("a").login("ann", "secret of ann");
        login.attempt(one).1.reason() == 0
    });
    let mut villain = one.client("villain");
    apis[1].post("/api/v1/bans", &json!({ "client_id": "villain" })).ok();
    villain.expect_end(Reason::ADMINISTRATIVE_ACTION.0);
}

/// `MAST_CLUSTER_ROUNDS` rounds of each failure that is a cut, or is none. Restarts are in `cluster_drain`.
fn failures_break_nothing(cuts: bool) {
    let rounds = std::env::var("MAST_CLUSTER_ROUNDS").ok().and_then(|n| n.parse().ok());
    let failures: Vec<Failure> = FAILURES
        .iter()
        .map(|(_, f)| *f)
        .filter(|f| f.is_cut() == cuts && *f != Failure::RollingRestart)
        .collect();
    // A cut takes half a minute.
    let report = run(rounds.unwrap_or(if cuts { 1 } else { 3 }), &failures, |_, _| {});
    println!("{report:?}");
    assert!(report.acknowledged > 0, "{report:?}");
    assert!(report.is_clean(), "{report:?}");
}

#[test]
fn members_that_die_or_freeze_lose_double_and_reorder_nothing() {
    failures_break_nothing(false);
}

#[test]
fn a_leaders_death_disconnects_nobody() {
    println!("{:?}", mast_tests::crowd::run(300, 1));
}

#[test]
fn as_root_members_that_are_cut_off_lose_double_and_reorder_nothing() {
    failures_break_nothing(true);
}

#[test]
fn as_root_an_edge_with_unsent_data_leaves_a_silent_core() {
    /// Less than two of nats-server's default write deadlines.
    const RECONNECT_TIMEOUT: Duration = Duration::from_secs(19);
    let cluster = Cluster::in_network();
    let edge = &cluster.edges[0];
    let (mut client, mut reader) = (edge.client("writer"), cluster.edges[1].client("reader"));
    reader.subscribe("t", 0);
    // The link compresses, so the payload must not repeat itself.
    let payload = Vec::from_iter((0..50_000).flat_map(|n| RandomState::new().hash_one(n).to_le_bytes()));
    let attempts =
        || edge.log().matches("i/o timeout").count() + edge.log().matches("no route to host").count();
    let before = attempts();
    cluster.network.as_ref().expect("a network").cut(cluster.cores.len());
    let cut = Instant::now();
    for _ in 0..16 {
        client.publish("t", &payload, 0);
    }
    edge.until("an attempt to reconnect", || attempts() > before);
    assert!(cut.elapsed() < RECONNECT_TIMEOUT, "after {:?}", cut.elapsed());
}
