//! Messages and settings in the cluster's stream.

use crate::support::{edge, publish, rounds};
use mast_tests::Client;
use mast_tests::nats::Servers;
use std::collections::BTreeSet;

/// The lanes of a fresh edge number their batches alike, so this is when batch ids could collide.
fn bursts_arrive_once(shards: u16) {
    let servers = Servers::start(3);
    for round in 0..rounds("MAST_FRESH_EDGES", 3) {
        let edge = edge(&servers, "edge", shards, &format!("name = 'r{round}'\nmax_bytes = '64MiB'"));
        let mut reader = edge.client("reader");
        reader.subscribe("load/#", 1);
        let mut writers: Vec<Client> = (0..48).map(|n| edge.client(&format!("w{n}"))).collect();
        let mut owed = BTreeSet::new();
        for burst in 0..3 {
            let packets = |n: usize| -> Vec<u8> {
                let texts: Vec<String> = (1..=60).map(|id| format!("{n}/{burst}/{id}")).collect();
                owed.extend(texts.clone());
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
            assert!(owed.remove(message.text()), "round {round}: {} arrived twice", message.text());
        }
        assert_eq!(owed.len(), 0, "round {round}: acknowledged messages were lost");
    }
}

#[test]
fn bursts_on_a_fresh_edge_with_8_shards_arrive_once() {
    bursts_arrive_once(8);
}

#[test]
fn bursts_on_a_fresh_edge_with_32_shards_arrive_once() {
    bursts_arrive_once(32);
}
