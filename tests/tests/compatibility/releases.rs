//! Data and names of the releases e80f533 and 97677fd. See `tests/fixtures/README.md`.

use crate::support::{Browser, assert_contains, sh, start_after, try_sh};
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker, Connect, nats};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures");

const FIRST: &str = "e80f533";
/// This release added connectors, console accounts, backups and cluster format level 3.
const SECOND: &str = "97677fd";

fn unpack(release: &str, kind: &str) -> String {
    format!("tar -xf '{FIXTURES}/{release}/{kind}.tar.gz'")
}

fn check_tenant(broker: &Broker, tenant: &str) {
    let connect = |id| Connect::v5(id).persistent().login(&format!("{tenant}-user"), "secret");
    let (mut device, mut worker) = (connect("device").open(broker), connect("worker").open(broker));
    assert!(device.connack().session_present() && worker.connack().session_present());
    for n in [1, 2] {
        let message = device.message();
        assert_eq!((message.qos, message.text()), (n, format!("{tenant} {n}").as_str()));
        assert_eq!(message.props.user, [("unit".to_owned(), "celsius".to_owned())]);
        assert_eq!(worker.message().text(), format!("{tenant} job {n}"));
    }
    assert_eq!([device.subscribe("denied", 1), device.subscribe("state", 1)], [0x87, 1]);
    assert_eq!(device.message().text(), format!("{tenant} state 2"));
    connect("banned").expect_refusal(broker, 0x8A);
    assert_contains(&Api::bootstrap(broker).get(&format!("/api/v1/tenants/{tenant}/limits")).text, &[":50"]);
}

fn check_console_and_connectors(broker: &Broker) {
    let api = Api::bootstrap(broker);
    assert_eq!(api.get("/api/v1/console").ok()["branding"]["name"], "Fixture IoT");
    let log_in = |name: &str| Browser::log_in(broker, &json!({ "name": name, "password": "console-secret" }));
    assert_eq!(log_in("root").send("GET", "/operators", "").items("id").len(), 3);
    for (tenant, other) in [("acme", "globex"), ("globex", "acme")] {
        let viewer = log_in(&format!("{tenant}:viewer"));
        assert_eq!(viewer.send("GET", &format!("/tenants/{tenant}/users"), "").status, 200);
        assert_eq!(viewer.send("GET", &format!("/tenants/{other}/users"), "").status, 404);

        let target = Server::start(|_| Response::ok(""));
        api.run(&[
            "connector",
            "set",
            "-t",
            tenant,
            "hook",
            &format!("url={}", target.url("/")),
            "password=hook-secret",
        ]);
        let received = || -> BTreeSet<String> {
            let bodies =
                target.seen().into_iter().map(|request| serde_json::from_str::<Vec<Value>>(&request.body));
            let envelopes = bodies.flat_map(|body| body.expect("an array"));
            envelopes.map(|envelope| envelope["payload"].as_str().expect("text").to_owned()).collect()
        };
        broker.until("the connector's backlog", || received().len() >= 2);
        assert_eq!(received(), [1, 2].map(|n| format!("{tenant} {n}")).into());
    }
}

fn check_data(release: &str, broker: &Broker) {
    check_tenant(broker, "acme");
    check_tenant(broker, "globex");
    if release != FIRST {
        check_console_and_connectors(broker);
    }
}

fn settings(more: &str) -> String {
    format!("{}[node]\nname = 'fixture'\nshards = 8\n{more}", include_str!("../../fixtures/settings.toml"))
}

fn cluster_section() -> String {
    format!(
        "[cluster]\nrole = 'core,edge'\nbind = '{{ip}}'\nclient_bind = '{{ip}}'\nserver = {:?}",
        nats::binary()
    )
}

fn check_release_data(release: &str, kind: &str, config: &str) {
    let broker = start_after(&unpack(release, kind), &settings(config));
    check_data(release, &broker);
    let released = std::fs::read_to_string(format!("{FIXTURES}/{release}/{kind}.txt")).expect("the list");
    let mut missing: BTreeSet<&str> = released.lines().collect();
    // Some metrics appear only after their first sample.
    broker.until("every released name", || {
        for name in sh(&broker, &format!("bash '{FIXTURES}/interface.sh'")).lines() {
            missing.remove(name);
        }
        println!("missing: {missing:?}");
        missing.is_empty()
    });
}

#[test]
fn a_single_node_keeps_the_data_routes_flags_keys_and_metrics_of_earlier_releases() {
    for release in [FIRST, SECOND] {
        check_release_data(release, "single", "");
    }
}

#[test]
fn a_cluster_keeps_the_data_and_metrics_of_earlier_releases() {
    for release in [FIRST, SECOND] {
        check_release_data(release, "cluster", &cluster_section());
    }
}

#[test]
fn node_and_cluster_backups_from_an_earlier_release_restore_completely() {
    for kind in ["single", "cluster"] {
        // The restored tokens are those of the source.
        let restore = format!(
            "{}; mv data source; mast restore {kind}.backup --data-dir data; cp source/bootstrap-token data",
            unpack(SECOND, kind)
        );
        check_data(SECOND, &start_after(&restore, &settings("")));
    }
}

#[test]
fn a_migration_that_is_killed_at_each_stage_completes() {
    let mut broker = Broker::prepared();
    sh(&broker, &unpack(FIRST, "cluster"));
    broker.configure(&settings(&format!("{}\npartitions = 4", cluster_section())));
    for stage in
        ["sealed the stream", "migrating the cluster's data", "copying offline queues", "migration complete"]
    {
        broker.spawn();
        // A stage takes only milliseconds.
        let end = Instant::now() + mast_tests::broker::DEADLINE;
        while !broker.log().contains(stage) && broker.http("/readyz").is_none_or(|(status, _)| status != 200)
        {
            assert!(Instant::now() < end, "{stage}");
            std::thread::sleep(Duration::from_micros(200));
        }
        broker.kill();
    }
    broker.launch();
    check_tenant(&broker, "acme");
    check_tenant(&broker, "globex");
}

#[test]
fn recordings_from_earlier_releases_are_read_to_the_end() {
    for release in [FIRST, SECOND] {
        let scratch = Broker::prepared();
        let files = sh(&scratch, &format!("{}; ls recordings/*", unpack(release, "single")));
        // The replay may report a difference where behaviour was corrected.
        let traces: Vec<String> =
            files.lines().map(|file| try_sh(&scratch, &format!("mast replay --trace {file}")).1).collect();
        assert_contains(&traces.concat(), &["queue/2"]);
        traces.iter().for_each(|trace| assert_contains(trace, &["Drain"]));
    }
}

#[test]
fn migration_waits_for_an_edge_of_the_old_format_and_logs_its_name() {
    use mast_core::store::port::{Expect, Write};
    use mast_tests::contract::{ACME, StoreDriver, TENANTS, message, retained};
    use mast_tests::store::shared::{Format, Node, options};

    let servers = std::sync::Arc::new(nats::Servers::start(1));
    let mut old =
        StoreDriver::new(Node::open_as(Format::One, &servers, options(&servers, "mast", "old-edge")));
    old.done(vec![retained(message(ACME, "t", b"kept"))]);
    let lease = Write::Put {
        key: mast_core::cluster::node_key(mast_core::ids::NodeId(7)),
        value: vec![1].into(),
        expect: Expect::Any,
    };
    old.done(vec![lease.clone()]);
    let mut edges = ["a", "b"].map(|name| {
        let (mut edge, tenant) = (Broker::prepared(), TENANTS[0]);
        edge.configure(&format!(
            "[node]\nname = '{name}'\n[cluster]\nrole = 'edge'\nnats = '{}'\nreplicas = 1\nlease = '6s'\n\
             [tenant.{tenant}]\n[listener.main]\nbind = ['{{ip}}']\nport = 1883\ntenant = '{tenant}'",
            servers.urls()[0]
        ));
        edge.spawn();
        edge
    });
    edges[0].until("both warnings", || {
        old.done(vec![lease.clone()]);
        edges.iter().all(|edge| edge.log().contains("old-edge"))
    });
    drop(old);
    for edge in &mut edges {
        edge.wait_ready();
        let mut reader = edge.client("");
        reader.subscribe("t", 1);
        assert_eq!(reader.message().text(), "kept");
    }
    let stream = servers.ask(0, "STREAM.INFO.MAST_0").expect("info");
    assert!(stream["config"]["sealed"] == true && stream["state"]["messages"] == 0, "{stream}");
}
