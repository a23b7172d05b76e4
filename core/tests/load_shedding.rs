//! Load shedding (H24): when memory is low, the broker disconnects consumers that have no delivery guarantee, starting
//! with the largest output buffer.

use crate::shard_support::{Client, Node};
use mast_core::codec::Version;
use mast_core::ids::TenantId;
use mast_core::settings::Settings;
use mast_core::sys::Cut;
use mast_core::tenant::memory::{Restriction, Restrictions};

/// A node whose clients read nothing.
fn stalled(filters: &[(&str, &str, u8, u32)]) -> (Node, Vec<Client>) {
    let mut node = Node::new(1, Settings::default());
    let clients: Vec<Client> = filters
        .iter()
        .map(|(id, filter, qos, expiry)| {
            let client = node.connect(Version::V5, id, *expiry);
            node.subscribe(client, filter, *qos);
            client
        })
        .collect();
    node.stalled.extend(&clients);
    (node, clients)
}

#[test]
fn load_shedding_disconnects_the_largest_qos_0_consumer_first_and_spares_qos_1_consumers() {
    let (mut node, clients) =
        stalled(&[("a", "t/#", 0, 0), ("b", "t/big/#", 0, 0), ("c", "t/#", 1, 0), ("d", "t/#", 1, 100)]);
    let publisher = node.connect(Version::V5, "p", 0);
    let body = [b'x'; 10_000];
    for topic in ["t/x", "t/x", "t/big/x", "t/big/x"] {
        node.publish(publisher, topic, &body, 0);
    }
    for gone in [0, 1] {
        node.shed_load();
        for (n, client) in clients.iter().enumerate() {
            assert_eq!(node.is_open(*client), n > gone, "client {n} after round {gone}");
        }
    }
    node.shed_load();
    assert!(node.is_open(clients[2]) && node.is_open(clients[3]) && node.is_open(publisher));
    assert_eq!(node.counters()[0].cuts[Cut::Memory as usize], 2);
}

#[test]
fn load_shedding_disconnects_an_eighth_at_a_time_and_ignores_small_buffers() {
    let ids: Vec<String> = (0..20).map(|n| format!("c{n}")).collect();
    let all: Vec<_> = ids.iter().map(|id| (id.as_str(), "t", 0, 0)).collect();
    let (mut node, clients) = stalled(&all);
    let publisher = node.connect(Version::V5, "p", 0);
    node.publish(publisher, "t", &[b'x'; 1000], 0);
    node.shed_load();
    let open = |node: &Node| clients.iter().filter(|c| node.is_open(**c)).count();
    assert_eq!(open(&node), 20);
    node.publish(publisher, "t", &[b'x'; 20_000], 0);
    node.shed_load();
    assert_eq!(open(&node), 17);
    node.shed_load();
    assert_eq!(open(&node), 14);
}

#[test]
fn a_fan_out_stops_filling_output_buffers_while_its_tenant_lacks_memory() {
    let (mut node, clients) = stalled(&[("stalled", "t", 0, 0)]);
    let (reader, publisher) = (node.connect(Version::V5, "reader", 0), node.connect(Version::V5, "p", 0));
    node.subscribe(reader, "t", 0);
    let buffered_after_flood = |node: &mut Node| {
        for _ in 0..100 {
            node.publish(publisher, "t", &[b'x'; 1000], 0);
        }
        assert_eq!(node.messages(reader).len(), 100);
        node.buffered_bytes(clients[0])
    };
    let (mut restriction, mut restrictions) = (Restriction::default(), Restrictions::default());
    restriction.output = true;
    restrictions.insert(TenantId(0), restriction);
    node.restrict(&restrictions);
    assert!(buffered_after_flood(&mut node) < 20_000);
    node.restrict(&Restrictions::default());
    assert!(buffered_after_flood(&mut node) > 100_000);
}

#[test]
fn reading_from_a_client_pauses_while_it_does_not_read_its_responses() {
    for expiry in [0, 100] {
        let mut node = Node::new(1, Settings::default());
        let client = node.connect(Version::V5, "c", expiry);
        let pings = [0xC0, 0].repeat(50_000);
        node.stalled.insert(client);
        for _ in 0..100 {
            node.send(client, &pings);
        }
        let waiting = node.buffered_bytes(client);
        assert!((1 << 20..2 << 20).contains(&waiting), "{waiting} bytes of responses are buffered");
        node.unstall(client);
        let answers: usize = node.take(client).len();
        assert_eq!(answers, 5_000_000, "all are answered in the end");
        // A client that never reads is disconnected, even if its session is persistent.
        node.stalled.insert(client);
        for _ in 0..20 {
            node.send(client, &pings);
        }
        node.advance_ms(200_000);
        assert!(!node.is_open(client));
        assert_eq!(node.counters()[0].cuts[Cut::Stall as usize], 1);
    }
}
