//! Receipts tell the publisher of a command what has happened to it at each receiver.

use crate::shard_support::{Client, Node, WillSpec, packet, text};
use mast_core::codec::{self, Packet, Version};
use mast_core::erasure::{Boundary, Erasure};
use mast_core::policy::TenantPolicy;
use mast_core::settings::Settings;
use mast_core::store::port::Refusal;
use mast_core::sys::Drop;

const NONE: [&str; 0] = [];

fn policy(has_receipts: bool) -> TenantPolicy {
    let mut policy = TenantPolicy::default();
    policy.receipts = has_receipts;
    policy
}

/// A node with receipts, and a backend that sends commands and reads all receipts.
struct Fixture {
    node: Node,
    backend: Client,
}

impl Fixture {
    fn new() -> Fixture {
        let mut node = Node::new(1, Settings::default());
        node.set_policy(policy(true));
        let backend = node.connect(Version::V5, "backend", 1000);
        node.subscribe(backend, "$receipts/#", 1);
        Fixture { node, backend }
    }

    fn device(&mut self, client_id: &str, expiry: u32) -> Client {
        let device = self.node.connect(Version::V5, client_id, expiry);
        self.node.subscribe(device, "cmd", 1);
        device
    }

    /// Publishes a command that expires in ten seconds.
    fn command(&mut self, id: &str) {
        self.node.send(self.backend, &command_packet(id));
    }

    /// Acknowledges the deliveries that a client has received, and returns their number.
    fn acknowledge(&mut self, client: Client, code: u8) -> usize {
        let received = self.node.take(client);
        for bytes in &received {
            let frame = codec::cut(bytes, u32::MAX).unwrap().unwrap();
            let Ok(Packet::Publish(publish)) = codec::decode(&frame, Version::V5) else {
                panic!("{bytes:02x?}")
            };
            self.node.send(client, &packet(0x40, &[&publish.packet_id.to_be_bytes(), &[code]]));
        }
        received.len()
    }

    /// The topic and payload of each new receipt, without its time.
    fn receipts(&mut self) -> Vec<String> {
        let mut receipts = Vec::new();
        for bytes in self.node.take(self.backend) {
            let frame = codec::cut(&bytes, u32::MAX).unwrap().unwrap();
            let Ok(Packet::Publish(publish)) = codec::decode(&frame, Version::V5) else { continue };
            let payload = std::str::from_utf8(publish.payload).unwrap();
            let (before, after) = payload.split_once(r#","time":"#).unwrap_or((payload, ""));
            let after = after.trim_start_matches(|character: char| character.is_ascii_digit());
            receipts.push(format!("{} {before}{after}", publish.topic));
            self.node.send(self.backend, &packet(0x40, &[&publish.packet_id.to_be_bytes()]));
        }
        receipts
    }

    fn crash(&mut self) {
        self.node.crash();
        self.backend = self.node.connect(Version::V5, "backend", 1000);
    }

    fn lost_receipts(&self) -> u64 {
        self.node.counters()[0].drops[Drop::StoreRefused as usize]
    }
}

fn command_packet(id: &str) -> Vec<u8> {
    let props = [&[0x02, 0, 0, 0, 10, 0x26][..], &text("mast-receipt"), &text(id)].concat();
    packet(0x32, &[&text("cmd"), &[0, 7], &[props.len() as u8], &props, b"open"])
}

/// Like [`command_packet`] at QoS 2, followed by its PUBREL.
fn send_qos_2_command(fixture: &mut Fixture, id: &str) {
    let mut bytes = command_packet(id);
    bytes[0] = 0x34;
    fixture.node.send(fixture.backend, &bytes);
    fixture.node.send(fixture.backend, &pubrel(7));
}

fn pubrel(packet_id: u8) -> Vec<u8> {
    vec![0x62, 2, 0, packet_id]
}

fn receipt(client_id: &str, status: &str, id: &str) -> String {
    format!(r#"$receipts/{client_id} {{"status":"{status}","id":"{id}"}}"#)
}

#[test]
fn each_receiver_confirms_a_command_with_its_puback() {
    let mut fixture = Fixture::new();
    let old = fixture.node.connect(Version::V311, "old", 0);
    fixture.node.subscribe(old, "cmd", 1);
    let strict = fixture.device("a/b", 100);
    fixture.command("1");
    assert_eq!(fixture.receipts(), NONE);
    fixture.node.messages(old);
    assert_eq!(fixture.node.messages(fixture.backend), [r#"{"status":"delivered","id":"1","time":1000000}"#]);
    fixture.acknowledge(strict, 0x99);
    assert_eq!(
        fixture.receipts(),
        [r#"$receipts/a%2Fb {"status":"rejected","id":"1","reason":"payload_format_invalid"}"#]
    );
    let counts = [("delivered", 1), ("rejected", 1), ("expired", 0), ("dropped", 0)];
    assert_eq!(fixture.node.shards[0].receipt_counts(), counts);
}

#[test]
fn a_clean_session_that_ends_right_after_repeated_pubacks_gives_one_receipt() {
    let mut fixture = Fixture::new();
    let device = fixture.device("device", 0);
    fixture.command("1");
    fixture.node.send(device, &[0x40, 2, 0, 1, 0x40, 2, 0, 1, 0xE0, 0]);
    assert_eq!(fixture.receipts(), [receipt("device", "delivered", "1")]);
}

#[test]
fn commands_that_wait_for_the_window_are_confirmed_in_order() {
    let mut fixture = Fixture::new();
    fixture.node.connect_props = vec![0x21, 0, 1];
    let device = fixture.device("device", 0);
    for id in ["1", "2", "3"] {
        fixture.command(id);
    }
    assert_eq!(fixture.node.messages(device).len(), 3);
    assert_eq!(fixture.receipts(), ["1", "2", "3"].map(|id| receipt("device", "delivered", id)));
}

#[test]
fn the_messages_that_follow_a_command_are_not_commands() {
    let mut fixture = Fixture::new();
    let device = fixture.device("device", 100);
    let plain = packet(0x32, &[&text("cmd"), &[0, 8, 0], b"plain"]);
    let bytes = [command_packet("1"), plain.clone(), plain, command_packet("2")].concat();
    fixture.node.send(fixture.backend, &bytes);
    assert_eq!(fixture.acknowledge(device, 0), 4);
    assert_eq!(fixture.receipts(), ["1", "2"].map(|id| receipt("device", "delivered", id)));
}

#[test]
fn groups_internal_clients_and_qos_0_subscribers_give_no_receipts() {
    let mut fixture = Fixture::new();
    let receivers = [("worker", "$share/g/cmd", 1), ("$connector/hook", "cmd", 1), ("viewer", "cmd", 0)].map(
        |(client_id, filter, qos)| {
            let client = fixture.node.connect(Version::V5, client_id, 100);
            fixture.node.subscribe(client, filter, qos);
            client
        },
    );
    fixture.command("1");
    for client in receivers {
        let received = fixture.node.take(client);
        assert!(received.len() == 1 && received[0].ends_with(b"open"), "{received:02x?}");
        fixture.node.send(client, &[0x40, 2, 0, 1]);
    }
    assert_eq!(fixture.receipts(), NONE);
}

#[test]
fn a_command_needs_receipts_both_when_it_is_published_and_when_it_is_acknowledged() {
    let mut fixture = Fixture::new();
    let device = fixture.device("device", 100);
    for is_on_at_first in [false, true] {
        fixture.node.set_policy(policy(is_on_at_first));
        fixture.command("1");
        fixture.node.set_policy(policy(!is_on_at_first));
        assert_eq!(fixture.acknowledge(device, 0), 1);
        assert_eq!(fixture.receipts(), NONE);
    }
}

#[test]
fn a_receipt_is_retried_while_the_store_is_unavailable() {
    let mut fixture = Fixture::new();
    let device = fixture.device("device", 100);
    fixture.command("1");
    fixture.node.message_refusal = Some(Refusal::Unavailable);
    fixture.acknowledge(device, 0);
    fixture.node.drop_socket(device);
    fixture.node.advance_ms(2500);
    assert_eq!(fixture.receipts(), NONE);
    fixture.node.message_refusal = None;
    fixture.node.advance_ms(2500);
    assert_eq!(fixture.receipts(), [receipt("device", "delivered", "1")]);

    fixture.crash();
    let device = fixture.node.connect(Version::V5, "device", 100);
    assert_eq!(fixture.node.messages(device), NONE, "the stored cursor no longer lists the command");
}

#[test]
fn a_crash_before_the_receipt_is_stored_repeats_the_command() {
    let mut fixture = Fixture::new();
    let device = fixture.device("device", 100);
    fixture.command("1");
    fixture.node.message_refusal = Some(Refusal::Unavailable);
    fixture.acknowledge(device, 0);
    fixture.node.advance_ms(3000);
    fixture.node.message_refusal = None;
    fixture.crash();

    fixture.node.delayed_reads = Some(Vec::new());
    let device = fixture.node.connect(Version::V5, "device", 100);
    fixture.node.send(device, &[0x40, 2, 0, 1]);
    fixture.node.resume_reads();
    assert_eq!(fixture.receipts(), NONE, "a PUBACK from before the resend confirms nothing");
    assert_eq!(fixture.acknowledge(device, 0), 1);
    assert_eq!(fixture.receipts(), [receipt("device", "delivered", "1")]);
}

#[test]
fn pubrels_wait_in_order_for_the_receipt_of_a_qos_2_command() {
    for expiry in [0, 100] {
        let mut fixture = Fixture::new();
        let device = fixture.node.connect(Version::V5, "device", expiry);
        fixture.node.subscribe(device, "cmd", 2);
        send_qos_2_command(&mut fixture, "1");
        send_qos_2_command(&mut fixture, "2");
        fixture.node.publish(fixture.backend, "cmd", b"plain", 2);
        assert_eq!(fixture.node.take(device).len(), 3);

        fixture.node.message_refusal = Some(Refusal::Unavailable);
        fixture.node.send(device, &[0x50, 2, 0, 1, 0x50, 3, 0, 2, 0x99, 0x50, 2, 0, 3]);
        assert!(fixture.node.take(device).is_empty());
        fixture.node.message_refusal = None;
        fixture.node.advance_ms(2500);
        assert_eq!(fixture.node.take(device), [pubrel(1), pubrel(3)]);
        let rejected = r#"$receipts/device {"status":"rejected","id":"2","reason":"payload_format_invalid"}"#;
        assert_eq!(fixture.receipts(), [receipt("device", "delivered", "1"), rejected.to_owned()]);
    }
}

#[test]
fn a_pubrel_waits_for_an_earlier_command_even_if_a_message_between_them_is_unacknowledged() {
    let mut fixture = Fixture::new();
    let device = fixture.node.connect(Version::V5, "device", 0);
    fixture.node.subscribe(device, "cmd", 2);
    send_qos_2_command(&mut fixture, "1");
    send_qos_2_command(&mut fixture, "2");
    fixture.node.publish(fixture.backend, "cmd", b"plain", 2);
    assert_eq!(fixture.node.take(device).len(), 3);

    fixture.node.message_refusal = Some(Refusal::Unavailable);
    fixture.node.send(device, &[0x50, 2, 0, 1, 0x50, 2, 0, 3]);
    assert!(fixture.node.take(device).is_empty());
    fixture.node.message_refusal = None;
    fixture.node.advance_ms(2500);
    assert_eq!(fixture.node.take(device), [pubrel(1), pubrel(3)]);
}

#[test]
fn a_crash_before_the_receipt_is_stored_repeats_a_qos_2_command_with_its_packet_id() {
    let mut fixture = Fixture::new();
    let device = fixture.node.connect(Version::V5, "device", 100);
    fixture.node.subscribe(device, "cmd", 2);
    send_qos_2_command(&mut fixture, "1");
    assert_eq!(fixture.node.take(device).len(), 1);
    fixture.node.message_refusal = Some(Refusal::Unavailable);
    fixture.node.send(device, &[0x50, 2, 0, 1]);
    fixture.node.advance_ms(3000);
    fixture.node.message_refusal = None;
    fixture.crash();

    let device = fixture.node.connect(Version::V5, "device", 100);
    let resent = fixture.node.take(device);
    assert!(resent.len() == 1 && resent[0][0] == 0x3C, "{resent:02x?}");
    fixture.node.send(device, &[0x50, 2, 0, 1]);
    assert_eq!(fixture.node.take(device), [pubrel(1)]);
    assert_eq!(fixture.receipts(), [receipt("device", "delivered", "1")]);
}

#[test]
fn a_receipt_without_room_frees_the_window_and_is_stored_later() {
    let mut fixture = Fixture::new();
    fixture.node.connect_props = vec![0x21, 0, 1];
    let device = fixture.device("device", 0);
    fixture.command("1");
    fixture.command("2");
    fixture.node.message_refusal = Some(Refusal::Full);
    assert_eq!(fixture.node.messages(device).len(), 2);
    fixture.node.drop_socket(device);
    fixture.node.advance_ms(2500);
    assert_eq!(fixture.node.messages(fixture.backend).len(), 2, "a connected reader gets one copy of each");
    assert_eq!(fixture.node.shards[0].receipt_counts()[0], ("delivered", 0));

    fixture.node.message_refusal = None;
    fixture.node.advance_ms(2500);
    assert_eq!(fixture.receipts(), ["1", "2"].map(|id| receipt("device", "delivered", id)));
    assert_eq!(fixture.lost_receipts(), 0);
}

#[test]
fn a_receipt_that_waits_for_room_is_erased_with_its_device() {
    let mut fixture = Fixture::new();
    let devices = ["erased", "kept"].map(|client_id| fixture.device(client_id, 0));
    fixture.command("1");
    fixture.node.drop_socket(fixture.backend);
    fixture.node.message_refusal = Some(Refusal::Full);
    for device in devices {
        assert_eq!(fixture.acknowledge(device, 0), 1);
    }
    let mut erasing = policy(true);
    erasing.add_erasure(Erasure::new(Some("erased"), None, Boundary::Number(1)));
    erasing.erasure_number = 1;
    fixture.node.set_policy(erasing);
    fixture.node.set_policy(policy(true));

    fixture.node.message_refusal = None;
    fixture.node.advance_ms(2500);
    fixture.backend = fixture.node.connect(Version::V5, "backend", 1000);
    assert_eq!(fixture.receipts(), [receipt("kept", "delivered", "1")]);
}

#[test]
fn a_command_expires_once_whether_or_not_its_device_returns() {
    for returns_first in [false, true] {
        let mut fixture = Fixture::new();
        let device = fixture.device("device", 100);
        fixture.node.drop_socket(device);
        fixture.command("1");
        fixture.node.advance_ms(9000);
        assert_eq!(fixture.receipts(), NONE);
        if returns_first {
            fixture.node.stall(2000);
            fixture.node.connect(Version::V5, "device", 100);
        }
        fixture.node.advance_ms(7000);
        assert_eq!(fixture.receipts(), [receipt("device", "expired", "1")]);
        let device = fixture.node.connect(Version::V5, "device", 100);
        assert_eq!(fixture.node.messages(device), NONE);
        assert_eq!(fixture.receipts(), NONE);
    }
}

#[test]
fn a_command_that_is_too_large_for_its_device_is_dropped() {
    let mut fixture = Fixture::new();
    fixture.node.connect_props = vec![0x27, 0, 0, 0, 90];
    fixture.device("device", 0);
    let id = "x".repeat(100);
    fixture.command(&id);
    let expected =
        format!(r#"$receipts/device {{"status":"dropped","id":"{id}","reason":"too_large_for_client"}}"#);
    assert_eq!(fixture.receipts(), [expected]);
}

#[test]
fn an_erased_command_gives_no_receipt_and_an_erasure_covers_the_receipts_of_its_device() {
    for erased in ["backend", "device"] {
        let mut fixture = Fixture::new();
        let device = fixture.device("device", 100);
        fixture.command("1");
        fixture.node.drop_socket(fixture.backend);
        let mut erasing = policy(true);
        erasing.add_erasure(Erasure::new(Some(erased), None, Boundary::Number(1)));
        erasing.erasure_number = 1;
        if erased == "backend" {
            fixture.node.set_policy(erasing.clone());
        }
        assert_eq!(fixture.acknowledge(device, 0), 1);
        assert_eq!(fixture.node.shards[0].receipt_counts()[0].1, u64::from(erased == "device"));
        fixture.node.set_policy(erasing);
        fixture.backend = fixture.node.connect(Version::V5, "backend", 1000);
        assert_eq!(fixture.receipts(), NONE);
    }
}

#[test]
fn no_client_can_publish_a_receipt() {
    let mut fixture = Fixture::new();
    for client_id in ["device", "$connector/copy/copies"] {
        for topic in ["$receipts/device", "$receipts"] {
            fixture.node.set_policy(policy(false));
            fixture.node.will = Some(WillSpec { topic: topic.into(), qos: 1, delay: 0 });
            let client = fixture.node.connect(Version::V5, client_id, 0);
            fixture.node.publish(client, topic, b"ordinary", 1);
            assert_eq!(fixture.receipts(), [format!("{topic} ordinary")]);
            fixture.node.set_policy(policy(true));
            assert_eq!(fixture.node.publish(client, topic, b"forged", 1)[0][4], 0x87);
            fixture.node.drop_socket(client);
            assert_eq!(fixture.receipts(), NONE);
        }
    }
}

#[test]
fn turning_presence_on_also_reserves_a_topic_that_a_client_has_just_used() {
    let mut node = Node::new(1, Settings::default());
    let client = node.connect(Version::V5, "forger", 0);
    assert_eq!(node.publish(client, "$presence/door", b"ordinary", 1)[0][4], 0x10);
    let mut policy = TenantPolicy::default();
    policy.presence = true;
    node.set_policy(policy);
    assert_eq!(node.publish(client, "$presence/door", b"forged", 1)[0][4], 0x87);
}
