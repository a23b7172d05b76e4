//! Messages and settings in the cluster's stream.

use crate::support::{edge, publish, rounds};
use mast_tests::client::Out;
use mast_tests::nats::Servers;
use mast_tests::{Api, Client, Property};
use std::collections::BTreeSet;

/// A new edge's commit queues all start with the same batch numbers, so their batch IDs are most likely to collide
/// then.
fn bursts_arrive_once(shards: u16) {
    let servers = Servers::start(3);
    for round in 0..rounds("MAST_FRESH_EDGES", 3) {
        let edge = edge(&servers, "edge", shards, &format!("name = 'r{round}'\nmax_bytes = '64MiB'"));
        let mut reader = edge.client("reader");
        reader.subscribe("load/#", 1);
        let mut writers: Vec<Client> = (0..48).map(|n| edge.client(&format!("w{n}"))).collect();
        let mut pending = BTreeSet::new();
        for burst in 0..3 {
            let packets = |n: usize| -> Vec<u8> {
                let texts: Vec<String> = (1..=60).map(|id| format!("{n}/{burst}/{id}")).collect();
                pending.extend(texts.clone());
                (1..).zip(&texts).flat_map(|(id, text)| publish(&format!("load/{n}"), id, text)).collect()
            };
            let bursts: Vec<Vec<u8>> = (0..writers.len()).map(packets).collect();
            writers.iter_mut().zip(&bursts).for_each(|(writer, bytes)| writer.send_bytes(bytes));
            for writer in &mut writers {
                (1..=60).for_each(|id| assert_eq!(writer.finish_publish(id, 1), 0));
            }
        }
        writers[0].publish("load/end", "end", 1);
        for message in std::iter::repeat_with(|| reader.message()).take_while(|m| m.text() != "end") {
            assert!(pending.remove(message.text()), "round {round}: {} arrived twice", message.text());
        }
        assert_eq!(pending.len(), 0, "round {round}: acknowledged messages were lost");
    }
}

#[test]
fn message_bursts_on_a_new_edge_with_8_shards_are_delivered_exactly_once() {
    bursts_arrive_once(8);
}

#[test]
fn message_bursts_on_a_new_edge_with_32_shards_are_delivered_exactly_once() {
    bursts_arrive_once(32);
}

#[test]
fn large_properties_and_packets_of_the_announced_size_are_delivered() {
    let servers = Servers::start(1);
    let edges = ["a", "b"].map(|name| edge(&servers, name, 8, "max_bytes = '64MiB'"));
    let (mut writer, mut reader) = (edges[0].client("writer"), edges[1].client("reader"));
    reader.subscribe("t", 1);
    let max = writer.connack().props().maximum_packet_size().expect("announced") as usize;
    for (correlation, size) in [(50_000, 51_000), (1, max), (47_000, max), (65_535, max)] {
        let (data, payload) = (vec![7; correlation], vec![1; size - correlation - 15]);
        for (qos, retain) in [(1, true), (0, false)] {
            let props = [Property::CorrelationData(&data)];
            let out = Out { topic: "t", payload: &payload, qos, retain, props: &props, ..Out::default() };
            assert_eq!(writer.publish_out(&out), 0, "{correlation} of {size} bytes");
            let message = reader.message();
            assert!(message.payload == payload && message.props.correlation.as_ref() == Some(&data));
        }
    }
}

#[test]
fn the_cluster_uses_the_highest_edge_size_limit_and_does_not_set_it_on_the_stream() {
    let servers = Servers::start(1);
    let first = edge(&servers, "a", 1, "max_bytes = '128MiB'");
    let limit = || Api::bootstrap(&first).get("/api/v1/cluster").ok()["stream"]["max_bytes"].clone();
    for (name, config, mib) in
        [("lower", "max_bytes = '64MiB'", 128), ("default", "", 128), ("higher", "max_bytes = '1GiB'", 1024)]
    {
        edge(&servers, name, 1, config).terminate();
        assert_eq!(limit(), mib << 20, "{name}");
    }
    assert_eq!(servers.ask(0, "STREAM.INFO.KV_mast_state").expect("info")["config"]["max_bytes"], -1);
}

#[test]
fn an_edge_refuses_a_stream_of_a_newer_format() {
    let servers = Servers::start(1);
    let mut edge = edge(&servers, "a", 1, "max_bytes = '64MiB'");
    edge.terminate();
    let mut config = servers.ask(0, "STREAM.INFO.KV_mast_state").expect("info")["config"].clone();
    config["metadata"]["mast.format"] = "99".into();
    servers.tell(0, "STREAM.UPDATE.KV_mast_state", &config.to_string()).expect("updated");
    edge.spawn();
    assert!(!edge.wait_exit().success() && edge.log().contains("format level 99"));
}
