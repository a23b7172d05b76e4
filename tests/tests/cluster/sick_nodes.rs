//! Core nodes that are cut off, out of disk space or too few. The tests print how long acknowledgements paused.

use super::fleet::{Fleet, kill, make_leader, wait_for_acknowledgement, wait_for_problem};
use crate::support::rounds;
use mast_tests::broker::fresh_ip;
use mast_tests::chaos::disk::Disk;
use mast_tests::cluster::{Cluster, core_config, member};
use mast_tests::net::{Direction, inside};
use mast_tests::paths::is_home;
use mast_tests::{Broker, Connect};
use std::time::Instant;

fn report_pause(cluster: &Cluster, fault: &str) {
    let began = Instant::now();
    std::thread::scope(|scope| {
        for edge in &cluster.edges {
            scope.spawn(|| wait_for_acknowledgement(edge));
        }
    });
    println!("{fault}: every edge acknowledges after {:.1?}", began.elapsed());
}

#[test]
fn as_root_an_edge_leaves_a_core_node_that_is_cut_off() {
    let mut cluster = Cluster::in_network();
    let mut fleet = Fleet::with_commands(&cluster.edges[0]);
    for fault in ["both peers", "one peer", "input", "output", "everyone"]
        .into_iter()
        .cycle()
        .take(rounds("MAST_CUT_ROUNDS", 1))
    {
        let network = cluster.network.as_ref().expect("a network");
        let is_used = |core: &usize| {
            let node = &cluster.cores[*core];
            inside(&network.members()[*core].namespace, || is_home(node, "member3"))
        };
        let mut home = None;
        cluster.edges[0].until("the edge's one home", || {
            home = <[usize; 1]>::try_from(Vec::from_iter((0..3).filter(is_used))).ok();
            home.is_some()
        });
        let [used] = home.expect("just seen");
        let others = [(used + 1) % 3, (used + 2) % 3, 3, 4];
        match fault {
            "both peers" => network.cut_from(used, &others[..2]),
            "one peer" => network.cut_from(used, &others[..1]),
            "input" => network.cut_direction(used, Direction::In),
            "output" => network.cut_direction(used, Direction::Out),
            _ => network.cut_from(used, &others),
        }
        report_pause(&cluster, fault);
        fleet.send(&cluster.edges[0]);
        network.heal_direction(used);
        cluster.cores.iter_mut().for_each(Broker::wait_ready);
        fleet.check(&cluster.edges[1]);
    }
}

#[test]
fn as_root_a_core_node_names_its_full_disk_and_returns_by_itself() {
    let cluster = Cluster::prepared("");
    let disk = Disk::mount(&cluster.cores[0].data_dir(), 32 << 20).expect("a tmpfs");
    let mut cluster = cluster.launched();
    let mut fleet = Fleet::with_commands(&cluster.edges[0]);
    make_leader(&cluster, 0);
    disk.fill();
    cluster.edges[0].client("").send_bytes(&crate::support::publish("large", 1, &"x".repeat(20_000)));
    cluster.cores[0].until("a failed write", || cluster.cores[0].log().contains("no space"));
    report_pause(&cluster, "full disk");
    wait_for_problem(&cluster, &["core1", "the disk of", "is full"]);
    fleet.send(&cluster.edges[0]);
    disk.free();
    cluster.cores[0].wait_ready();
    make_leader(&cluster, 0);
    fleet.check(&cluster.edges[1]);
}

#[test]
fn clean_sessions_wills_and_retained_qos_0_work_without_a_quorum() {
    let mut cluster = Cluster::prepared("lease = '5s'\ngrace = '1s'");
    // Whatever waits for the store outlasts the test.
    cluster.edges.iter_mut().for_each(|edge| edge.env("MAST__STORE__DEADLINE", "90s"));
    let mut cluster = cluster.launched();
    cluster.cores[1..].iter_mut().for_each(kill);
    let with_will = |name: &str| {
        Connect::v5(name)
            .keep_alive(600)
            .will(&format!("state/{name}"), "gone", 0, false)
            .open(&cluster.edges[0])
    };
    let mut early = with_will("early");
    let _late = with_will("late");
    let mut reader = cluster.edges[0].client("reader");
    reader.subscribe("state/#", 0);
    early.retain("state/value", "7", 0);
    assert_eq!(reader.message().text(), "7");
    assert_eq!(early.subscribe("command", 0), 0);
    early.reset();
    assert_eq!(reader.message().text(), "gone");

    cluster.cores[1..].iter_mut().for_each(Broker::spawn);
    cluster.edges.iter().for_each(wait_for_acknowledgement);
    cluster.edges[0].client("").publish("state/marker", "marker", 1);
    assert_eq!(reader.message().text(), "marker", "nothing is delivered twice");
    let mut observer = cluster.edges[1].client("observer");
    observer.subscribe("state/#", 0);
    assert_eq!(observer.message().text(), "7");
    let lookup = r#"{"last_by_subj":"$KV.mast_state.sessions.default.late.session"}"#;
    cluster.edges[0].until("the stored will", || {
        let response = mast_tests::nats_client::NatsClient::to(&cluster.cores[0])
            .and_then(|mut core| core.request("$JS.API.STREAM.MSG.GET.KV_mast_state", lookup));
        response.is_some_and(|text| !text.contains("error"))
    });
    assert!(cluster.edges.iter().all(|edge| !edge.log().contains("moving to another")));
    cluster.edges[0].kill();
    assert_eq!(observer.message().text(), "gone");
}

#[test]
fn the_retained_limit_holds_without_a_quorum() {
    let mut cluster = Cluster::prepared("");
    cluster.edges.iter_mut().for_each(|edge| edge.env("MAST__STORE__DEADLINE", "90s"));
    let mut cluster = cluster.launched();
    cluster.apis()[0]
        .put("/api/v1/tenants/default/limits/retained_messages", &serde_json::json!({ "value": 2 }))
        .ok();
    cluster.cores[1..].iter_mut().for_each(kill);
    let mut reader = cluster.edges[0].client("reader");
    reader.subscribe("state/#", 0);
    let mut writer = cluster.edges[0].client("writer");
    (0..3).for_each(|n| {
        writer.retain(&format!("state/{n}"), n.to_string(), 0);
    });
    writer.publish("state/end", "end", 0);
    assert_eq!([(); 3].map(|()| reader.message().text().to_owned()), ["0", "1", "end"]);
}

#[test]
fn a_sole_core_node_may_list_itself() {
    let ip = fresh_ip();
    let mut core = member(&core_config(1, 1, ip).replace("cores = []", &format!("cores = ['{ip}']")), ip);
    core.launch();
    core.restart();
    assert_eq!(core.metric("mast_cluster_cores"), 1.0);
}

#[test]
fn commands_name_the_core_nodes_that_the_quorum_lacks() {
    let mut cluster = Cluster::start();
    let apis = cluster.apis();
    cluster.cores[1..].iter_mut().for_each(kill);
    let cause = "the core nodes have no quorum: no response from core2, core3";
    cluster.edges[0].until("the alarm", || apis[0].get("/api/v1/alarms").text.contains(cause));
    // At most one of the edges has recorded it.
    for api in &apis {
        let (has_passed, listed, remarks) = api.command(&["alarms"], "");
        assert!(has_passed && (listed.contains("no quorum") || remarks.contains(cause)), "{listed}{remarks}");
    }
    let (has_passed, _, errors) = apis[0].command(&["tenant", "create", "acme"], "");
    assert!(!has_passed && errors.contains(cause), "{errors}");
}
