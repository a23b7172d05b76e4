//! Tenants share the time of each shard, and each can use all shards.

use crate::support::sh;
use mast_tests::client::Event;
use mast_tests::{Api, Broker, Client, Connect, ws};
use rustix::process::Signal;
use serde_json::json;
use std::time::Duration;

const PINGREQ: [u8; 2] = [0xC0, 0];

#[test]
fn a_quiet_tenant_is_not_read_after_all_flooding_connections_of_another() {
    let mut broker = Broker::prepared();
    broker.configure(
        "[node]\nshards = 1\n[tenant.quiet]\n[listener.main]\nbind = ['{ip}']\nport = 1883\n\
         [listener.quiet]\nbind = ['{ip}']\nport = 1884\ntenant = 'quiet'\n",
    );
    broker.launch();
    let mut noisy: Vec<Client> = (0..150).map(|n| Connect::v311(&format!("n{n}")).open(&broker)).collect();
    let mut quiet = Connect::v5("q").open_on(ws::tcp(broker.at(1884)));
    // QoS 0 publishes to `t`. The response to the PINGREQ shows that they have been read.
    let flood = [&[0x30, 3, 0, 1, b't'].repeat(12_000)[..], &PINGREQ].concat();
    broker.signal(Signal::STOP);
    noisy.iter_mut().for_each(|client| client.send_bytes(&flood));
    broker.signal(Signal::CONT);
    quiet.ping();
    assert!(quiet.publish("t", "x", 1) < 0x80);
    broker.signal(Signal::STOP);
    let is_read = |client: &mut Client| matches!(client.read(Duration::from_millis(2)), Event::Packet(_));
    let read = noisy.iter_mut().map(is_read).filter(|read| *read).count();
    broker.signal(Signal::CONT);
    assert!(read < noisy.len() / 2, "{read} flooding connections were read first");
}

#[test]
fn a_tenant_uses_all_shards_unless_its_section_says_otherwise() {
    let mut broker = Broker::with("[node]\nshards = 3\n[tenant.listed]\n[tenant.small]\nspread = false\n");
    sh(&broker, "mast tenant create created");
    // A recording of a tenant has one file for each shard that the tenant uses.
    let shards = |broker: &Broker, tenant: &str| {
        let api = Api::bootstrap(broker);
        let started = api.post("/api/v1/recordings", &json!({ "tenant": tenant })).ok();
        api.delete("/api/v1/recordings").ok();
        started["items"].as_array().expect("a list").len()
    };
    assert_eq!(["created", "listed", "small"].map(|tenant| shards(&broker, tenant)), [3, 3, 1]);
    broker.restart();
    assert_eq!(shards(&broker, "created"), 3);
}
