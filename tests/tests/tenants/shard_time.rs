//! Tenants share the time of each shard, and each can use all shards.

use crate::support::sh;
use mast_core::codec::{PacketType, SubOptions};
use mast_tests::client::{Event, qos};
use mast_tests::{Api, Broker, Client, Connect, ws};
use rustix::process::Signal;
use serde_json::json;
use std::assert_matches;
use std::time::Duration;

const PINGREQ: [u8; 2] = [0xC0, 0];

/// The default tenant has port 1883, and the tenant `quiet` port 1884.
fn two_tenants_on_one_shard() -> Broker {
    let mut broker = Broker::prepared();
    broker.configure(
        "[node]\nshards = 1\n[tenant.quiet]\n[listener.main]\nbind = ['{ip}']\nport = 1883\n\
         [listener.quiet]\nbind = ['{ip}']\nport = 1884\ntenant = 'quiet'\n",
    );
    broker.launch();
    broker
}

#[test]
fn a_quiet_tenant_is_not_read_after_all_flooding_connections_of_another() {
    let broker = two_tenants_on_one_shard();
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
fn a_quiet_tenant_does_not_wait_until_all_large_sessions_of_another_have_resumed() {
    let broker = two_tenants_on_one_shard();
    let filters = Vec::from_iter((0..1000).map(|n| format!("{}{n}/#", "t/".repeat(120))));
    let filters = Vec::from_iter(filters.iter().map(|filter| (&**filter, SubOptions::new(qos(0)))));
    let connects = Vec::from_iter((0..24).map(|n| Connect::v5(&format!("n{n}")).persistent()));
    for connect in &connects {
        let mut client = connect.open(&broker);
        assert_eq!(client.subscribe_all(&filters, &[]).codes(), [0; 1000]);
        client.disconnect();
    }
    broker.signal(Signal::STOP);
    let mut noisy = Vec::from_iter(connects.iter().map(|connect| connect.start_on(broker.tcp())));
    broker.signal(Signal::CONT);
    let mut quiet = Connect::v5("q").persistent().open_on(ws::tcp(broker.at(1884)));
    assert_eq!(quiet.subscribe("t", 1), 1);
    broker.signal(Signal::STOP);
    noisy.retain_mut(|client| matches!(client.read(Duration::from_millis(2)), Event::Nothing));
    broker.signal(Signal::CONT);
    assert!(noisy.len() > 1, "only {} sessions were left", noisy.len());

    // Nobody is refused for waiting, and a client that gives up and connects again keeps its new connection.
    let mut again = Vec::from_iter(connects.iter().map(|connect| connect.start_on(broker.tcp())));
    again.iter_mut().for_each(|client| assert!(client.expect(PacketType::ConnAck).session_present()));
    for mut client in noisy {
        let reasons = Vec::from_iter(client.expect_closed().iter().map(|packet| packet.reason()));
        assert_matches!(reasons[..], [0x89] | [0, 0x8E] | [0x8E]);
    }
    again.iter_mut().for_each(Client::ping);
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
