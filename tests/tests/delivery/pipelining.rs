//! Clients that send several packets in one write, and close without waiting.

use crate::support::{node_and_cluster, publish, retain, rounds, subscribe};
use mast_core::codec::PacketType;
use mast_tests::{Broker, Client, Connect, Property, raw};
use std::collections::BTreeMap;
use std::io::Write;
use std::net::Shutdown;

const DISCONNECT: &[u8] = &[0xE0, 0];

fn last_value_is_current(broker: &Broker, rounds: usize) {
    let mut clients: Vec<Client> = (0..7).map(|n| broker.client(&format!("c{n}"))).collect();
    let current = |round: usize| if round.is_multiple_of(5) { "" } else { "new" };
    for round in 0..rounds {
        let (topic, publisher) = (format!("value/{round}"), round % 7);
        clients[publisher].retain(&topic, "old", 1);
        let request = subscribe(&topic, 2, 0);
        clients[publisher].send_bytes(&[retain(&topic, 1, current(round)), request.clone()].concat());
        (0..7).filter(|n| *n != publisher).for_each(|n| clients[n].send_bytes(&request));
        clients[publisher].finish_publish(1, 1);
        for client in &mut clients {
            client.expect(PacketType::SubAck);
        }
        if round % 100 != 99 {
            continue;
        }
        for client in &mut clients {
            // Pages of retained messages arrive in order, so this one ends the batch.
            client.retain(&format!("end/{round}"), "end", 1);
            client.subscribe(&format!("end/{round}"), 0);
            let messages = std::iter::repeat_with(|| client.message()).take_while(|m| m.text() != "end");
            let last: BTreeMap<String, String> =
                messages.map(|m| (m.topic.clone(), m.text().into())).collect();
            client.unsubscribe(&[&format!("end/{round}")]);
            for n in round - 99..=round {
                assert_eq!(
                    last.get(&format!("value/{n}")).map_or("", String::as_str),
                    current(n),
                    "round {n}"
                );
            }
        }
    }
}

#[test]
fn the_last_retained_value_received_is_the_current_one() {
    last_value_is_current(&Broker::with("[node]\nshards = 8"), rounds("MAST_RETAINED_ROUNDS", 2000));
}

#[test]
fn the_last_retained_value_received_in_a_cluster_is_the_current_one() {
    last_value_is_current(&Broker::of_cluster("[node]\nshards = 8"), rounds("MAST_RETAINED_ROUNDS", 300));
}

#[test]
fn a_retained_update_at_qos_0_does_not_overtake_the_queued_value() {
    let broker = Broker::start();
    let mut writer = broker.client("writer");
    writer.retain("v/a", "first", 1);
    writer.retain("v/b", "old", 1);
    let mut reader = Connect::v5("reader").prop(Property::ReceiveMaximum(1)).open(&broker);
    reader.subscribe("v/#", 1);
    let first = reader.expect_publish();
    writer.retain("v/b", "new", 0);
    writer.retain("marker", "x", 1);
    reader.subscribe("other", 0);
    reader.acknowledge(&first);
    assert_eq!([reader.message().text(), reader.message().text()], ["old", "new"]);
}

#[test]
fn packets_in_one_write_take_effect_in_order() {
    for broker in node_and_cluster("") {
        let mut client = Connect::v5("c").persistent().open(&broker);
        let mut exchange = |packets: &[Vec<u8>]| {
            client.send_bytes(&packets.concat());
            let message = client.message();
            (message.text().to_owned(), message.retain)
        };
        let unsubscribe = |filter: &[u8]| raw::unsubscribe(0xA2, 9, Some(&[]), &[filter]);
        let skipped = [retain("a", 1, "skipped"), subscribe("a", 2, 0x21)].concat();
        assert_eq!(
            exchange(&[skipped, retain("b", 3, "stored"), subscribe("b", 4, 1)]),
            ("stored".into(), true)
        );
        assert_eq!(exchange(&[subscribe("$share/g/c", 5, 1), publish("c", 6, "shared")]).0, "shared");
        assert_eq!(exchange(&[publish("a", 7, "before"), unsubscribe(b"a")]).0, "before");
        let after = raw::publish5(0x30, b"b", None, &[], b"after");
        assert_eq!(exchange(&[unsubscribe(b"b"), after, publish("c", 8, "end")]).0, "end");
    }
}

#[test]
fn everything_sent_before_a_close_is_delivered() {
    for broker in node_and_cluster("") {
        let mut reader = broker.client("reader");
        reader.subscribe("#", 1);
        for round in 0..20 {
            let mut bytes = Connect::v5(&format!("s{round}")).will("will", "will", 1, false).bytes();
            // The long bursts make the broker write to a socket that the client has already closed.
            let burst = if round < 10 { 0 } else { 200 };
            bytes.extend((1..=burst).flat_map(|id| retain("data", id, &"x".repeat(50))));
            bytes.extend(raw::publish5(0x30, b"data", None, &[], b"last"));
            let mut socket = broker.tcp();
            socket.write_all(&[&bytes, DISCONNECT].concat()).expect("write");
            drop(socket);
            assert!(reader.messages(usize::from(burst) + 1).iter().all(|m| m.topic == "data"));
        }
        reader.assert_quiet();
    }
}

#[test]
fn everything_sent_before_a_half_close_is_answered() {
    for broker in node_and_cluster("") {
        let requests = [retain("t", 1, "x"), subscribe("u", 2, 1)].concat();
        let responses = [PacketType::ConnAck, PacketType::PubAck, PacketType::SubAck];
        for (n, (bytes, count)) in
            [([&requests, DISCONNECT].concat(), 3), (requests, 3), (vec![], 1)].iter().enumerate()
        {
            let socket = broker.tcp();
            let mut client =
                Connect::v5(&format!("c{n}")).persistent().start_on(socket.try_clone().expect("clone"));
            client.send_bytes(bytes);
            socket.shutdown(Shutdown::Write).expect("shutdown");
            assert_eq!(
                client.expect_closed().iter().map(|got| got.ty()).collect::<Vec<_>>(),
                responses[..*count]
            );
        }
    }
}

#[test]
fn a_qos_1_burst_beyond_the_receive_maximum_is_acknowledged() {
    for broker in node_and_cluster("") {
        let mut client = broker.client("c");
        client.send_bytes(&(1..=200).flat_map(|id| retain("t", id, "x")).collect::<Vec<_>>());
        (1..=200).for_each(|id| assert_eq!(client.finish_publish(id, 1), 0));
    }
}

#[test]
fn qos_0_messages_that_a_takeover_discards_are_counted() {
    let broker = Broker::with("[tenant_limits]\npublishes_per_second = 1");
    let mut first = broker.client("c");
    first.send_bytes(&[vec![0xC0, 0], raw::publish5(0x30, b"t", None, &[], b"x").repeat(200)].concat());
    first.expect(PacketType::PingResp);
    let _second = broker.client("c");
    broker.until("the drop counter", || broker.dropped("connection_closed") > 100.0);
}

#[test]
fn a_reconnect_to_the_same_node_inherits_the_throttled_publishes_of_the_previous_connection() {
    let broker = Broker::with("[tenant_limits]\npublishes_per_second = 10");
    let mut reader = broker.client("reader");
    reader.subscribe("t", 0);
    let node = broker.address();
    let mut first = Connect::v5("c").will("t", "will", 0, false).open_on(mast_tests::ws::tcp(node));
    let payloads = Vec::from_iter((0..=60).map(|number: u32| number.to_string()));
    let burst = |payloads: &[String]| {
        Vec::from_iter(payloads.iter().flat_map(|text| raw::publish5(0x30, b"t", None, &[], text.as_bytes())))
    };
    first.send_bytes(&[vec![0xC0, 0], burst(&payloads[..40])].concat());
    first.expect(PacketType::PingResp);
    // The connection is paused by now, so these stay in its socket.
    first.send_bytes(&[burst(&payloads[40..60]), DISCONNECT.to_vec()].concat());
    let mut second = Connect::v5("c").open_on(mast_tests::ws::tcp(node));
    second.send_bytes(&burst(&payloads[60..]));
    for payload in &payloads {
        assert_eq!(reader.message().text(), payload.as_str());
    }
}

#[test]
fn an_immediate_reconnect_loses_no_publish_of_the_previous_connection_and_triggers_no_will() {
    let broker = Broker::with("[node]\nshards = 8");
    let mut reader = broker.client("reader");
    reader.subscribe("#", 0);
    for _ in 0..1000 {
        let mut device = Connect::v5("device").will("will", "will", 0, false).open(&broker);
        device.send_bytes(&[&raw::publish5(0x30, b"data", None, &[], b"x"), DISCONNECT].concat());
    }
    assert!(reader.messages(1000).iter().all(|message| message.topic == "data"));
}

#[test]
fn messages_pipelined_after_a_superseded_connect_are_delivered_or_counted_as_dropped() {
    for broker in node_and_cluster("") {
        let mut reader = broker.client("reader");
        reader.subscribe("data", 0);
        let connect = Connect::v5("device").will("will", "will", 0, false).bytes();
        let bytes = [&connect, &raw::publish5(0x30, b"data", None, &[], b"x"), DISCONNECT].concat();
        (0..100).for_each(|_| broker.tcp().write_all(&bytes).expect("write"));
        let mut delivered = 0;
        broker.until("every message to be accounted for", || {
            reader.ping();
            delivered += reader.take_publishes().len();
            delivered as f64 + broker.dropped("connection_closed") == 100.0
        });
    }
}

/// Otherwise it would send the stored ones again after each reconnect, and never get further.
#[test]
fn a_refused_mqtt_3_publisher_first_gets_its_earlier_acknowledgements() {
    let broker = Broker::with("[tenant_limits]\nretained_messages = 1\n");
    let mut client = Connect::v311("device").open(&broker);
    let retain = |topic: u8, id: u8| [0x33, 6, 0, 1, topic, 0, id, b'0' + id];
    client.send_bytes(&[retain(b'a', 1), retain(b'a', 2), retain(b'b', 3), retain(b'a', 4)].concat());
    assert_eq!(client.expect_closed().len(), 2);
    let mut reader = broker.client("");
    reader.subscribe("#", 1);
    assert_eq!(reader.message().text(), "2");
}
