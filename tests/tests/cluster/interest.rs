//! An edge receives only the topics that its clients need, and misses none of those.

use crate::support::{publish, publish_many, rounds};
use mast_tests::client::Out;
use mast_tests::cluster::Cluster;
use mast_tests::nats_client::NatsClient;
use mast_tests::paths::{assert_qos_0_crosses_no_route, is_home};
use mast_tests::{Broker, Connect};

/// Subscribes to everything that NATS delivers to edges: inter-node messages and the feeds' inboxes.
fn tap(cluster: &Cluster) -> [NatsClient; 2] {
    ["mast.node.*", "_INBOX.*"].map(|subject| {
        let mut tap = NatsClient::to(&cluster.cores[0]).expect("a server");
        tap.subscribe(subject);
        tap.flush();
        tap
    })
}

#[test]
fn an_edge_with_5000_command_subscriptions_receives_no_telemetry() {
    let cluster = Cluster::start();
    let mut gateways: Vec<_> = (0..100).map(|n| cluster.edges[1].client(&format!("gateway{n}"))).collect();
    for (n, gateway) in gateways.iter_mut().enumerate() {
        let filters: Vec<_> = (0..50).map(|k| format!("dev/{}/cmd", n * 50 + k)).collect();
        let filters: Vec<_> = filters.iter().map(|filter| (filter.as_bytes(), 1)).collect();
        gateway.send_bytes(&mast_tests::raw::subscribe(0x82, 1, Some(&[]), &filters));
        gateway.recv();
    }
    let (taps, mut writer) = (tap(&cluster), cluster.edges[0].client("writer"));
    for (qos, mut tap) in (0..).zip(taps) {
        for n in 0..20 {
            writer.publish(&format!("dev/{n}/telemetry"), "reading", qos);
        }
        writer.publish("dev/4999/cmd", "reboot", qos);
        assert_eq!(gateways[99].message().text(), "reboot");
        loop {
            let body = tap.receive().expect("the command").body;
            assert!(!String::from_utf8_lossy(&body).contains("reading"), "QoS {qos}");
            if body.ends_with(b"reboot") {
                break;
            }
        }
    }
}

#[test]
fn a_new_filter_is_active_at_suback_and_after_the_session_moves_to_another_edge() {
    let mut cluster = Cluster::prepared("");
    for (edge, port) in cluster.edges.iter_mut().zip([7421, 7422]) {
        edge.env("MAST__CLUSTER__JOIN", &format!("{}:{port}", cluster.ip));
    }
    // An edge whose core node is late would make another one its home.
    cluster.cores.iter_mut().for_each(Broker::spawn);
    cluster.cores.iter_mut().for_each(Broker::wait_ready);
    cluster.edges.iter_mut().for_each(Broker::spawn);
    cluster.edges.iter_mut().for_each(Broker::wait_ready);
    assert!(is_home(&cluster.cores[0], "edge1") && is_home(&cluster.cores[1], "edge2"));
    assert_qos_0_crosses_no_route(&cluster.cores, &cluster.edges[0], &cluster.edges[1]);

    for round in 0..rounds("MAST_NEW_FILTERS", 20) {
        let topic = format!("a{round}/b{round}");
        let connect = Connect::v5(&topic).persistent();
        let (mut near, mut far) = (cluster.edges[0].client("near"), cluster.edges[1].client("far"));
        for payload in [b"old", b"new"] {
            far.publish_out(&Out { topic: &topic, payload, qos: 1, retain: true, ..Out::default() });
        }
        let mut reader = connect.open(&cluster.edges[0]);
        reader.subscribe(&topic, 1);
        assert_eq!(reader.message().text(), "new");
        far.publish(&topic, "live", 0);
        assert_eq!(reader.message().text(), "live");
        reader.disconnect();
        near.publish(&topic, "queued", 1);
        // This edge has never followed the topic, so its cache of recent messages cannot serve the replay.
        let mut reader = connect.open(&cluster.edges[1]);
        while reader.message().text() != "queued" {}
        for qos in [0, 1] {
            near.publish(&topic, "moved", qos);
            assert_eq!(reader.message().text(), "moved");
        }
    }
}

#[test]
fn a_device_that_arrives_gets_the_commands_that_its_new_edge_had_not_received() {
    let cluster = Cluster::start();
    let connect = Connect::v5("roamer").persistent();
    let mut roamer = connect.open(&cluster.edges[0]);
    roamer.subscribe("dev/roamer/cmd", 1);
    roamer.disconnect();
    let mut gateway = cluster.edges[1].client("gateway");
    for n in 0..20 {
        gateway.subscribe(&format!("dev/{n}/cmd"), 1);
    }
    let mut service = cluster.edges[0].client("service");
    for round in 0..10 {
        publish_many(&mut service, 100, |n, id| publish(&format!("dev/other{n}/cmd"), id, "foreign"));
        service.publish("dev/roamer/cmd", round.to_string(), 1);
        service.publish("dev/0/cmd", round.to_string(), 1);
        assert_eq!(gateway.message().text(), round.to_string());
    }
    let mut roamer = connect.open(&cluster.edges[1]);
    service.publish("dev/roamer/cmd", "10", 1);
    for round in 0..=10 {
        assert_eq!(roamer.message().text(), round.to_string());
    }
}
