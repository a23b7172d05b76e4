//! Data and names of release e80f533. See `tests/fixtures/README.md`.

use crate::support::{assert_contains, sh, start_after, try_sh};
use mast_tests::{Api, Broker, Connect, nats};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures");

fn unpack(kind: &str) -> String {
    format!("tar -xf '{FIXTURES}/e80f533/{kind}.tar.gz'")
}

fn check_tenant(broker: &Broker, tenant: &str) {
    let connect = |id| Connect::v5(id).lasting().login(&format!("{tenant}-user"), "secret");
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
    assert_contains(&Api::first(broker).get(&format!("/api/v1/tenants/{tenant}/limits")).text, &[":50"]);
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

fn opens_whole(kind: &str, config: &str) {
    let broker = start_after(&unpack(kind), &settings(config));
    check_tenant(&broker, "acme");
    check_tenant(&broker, "globex");
    let released = std::fs::read_to_string(format!("{FIXTURES}/e80f533/{kind}.txt")).expect("the list");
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
fn a_single_node_keeps_its_data_routes_flags_keys_and_metrics() {
    opens_whole("single", "");
}

#[test]
fn a_cluster_keeps_its_data_and_metrics() {
    opens_whole("cluster", &cluster_section());
}

#[test]
fn a_migration_that_is_killed_at_each_stage_completes() {
    let mut broker = Broker::prepared();
    sh(&broker, &unpack("cluster"));
    broker.configure(&settings(&format!("{}\npartitions = 4", cluster_section())));
    for stage in
        ["sealed the stream", "migrating the cluster's data", "copying offline queues", "migration complete"]
    {
        broker.spawn();
        // A stage takes only milliseconds.
        let end = Instant::now() + mast_tests::broker::DEADLINE;
        while ![stage, "is ready"].iter().any(|text| broker.log().contains(text)) {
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
fn recordings_are_read_to_their_end() {
    let scratch = Broker::prepared();
    let files = sh(&scratch, &format!("{}; ls recordings/*", unpack("single")));
    // The replay may report a difference where behaviour was corrected.
    let traces: Vec<String> =
        files.lines().map(|file| try_sh(&scratch, &format!("mast replay --trace {file}")).1).collect();
    assert_contains(&traces.concat(), &["queue/2"]);
    traces.iter().for_each(|trace| assert_contains(trace, &["Drain"]));
}
