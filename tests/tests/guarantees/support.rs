//! Setup shared by the modules of this test binary.

use mast_tests::nats::Servers;
use mast_tests::{Broker, raw};

/// The number in the environment variable `name`, for longer runs, or `default`.
pub fn rounds(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Starts an edge on external NATS servers. `more` continues the `[cluster]` section.
pub fn edge(servers: &Servers, name: &str, shards: u16, more: &str) -> Broker {
    let urls = servers.urls();
    Broker::with(&format!(
        "[node]\nname = '{name}'\nshards = {shards}\n\
         [cluster]\nrole = 'edge'\nnats = '{}'\nreplicas = {}\n{more}\n",
        urls[0],
        urls.len()
    ))
}

/// An MQTT 5 PUBLISH at QoS 1.
pub fn publish(topic: &str, id: u16, payload: &str) -> Vec<u8> {
    raw::publish5(0x32, topic.as_bytes(), Some(id), &[], payload.as_bytes())
}

/// An MQTT 5 PUBLISH at QoS 1 with RETAIN.
pub fn retain(topic: &str, id: u16, payload: &str) -> Vec<u8> {
    raw::publish5(0x33, topic.as_bytes(), Some(id), &[], payload.as_bytes())
}

/// An MQTT 5 SUBSCRIBE with one filter.
pub fn subscribe(filter: &str, id: u16, options: u8) -> Vec<u8> {
    raw::subscribe(0x82, id, Some(&[]), &[(filter.as_bytes(), options)])
}

/// A single node and a cluster of two edges, one after the other, each with 8 shards.
pub fn node_and_cluster(config: &str) -> impl Iterator<Item = Broker> {
    let config = format!("[node]\nshards = 8\n{config}");
    [Broker::with, Broker::of_cluster].into_iter().map(move |start| start(&config))
}
