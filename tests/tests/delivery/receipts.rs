//! A backend learns from receipts whether its commands have arrived.

use crate::support::*;
use mast_core::codec::AckKind;
use mast_tests::client::Out;
use mast_tests::{Api, Broker, Client, Connect, Property};
use serde_json::{Value, json};

const SETTING: &str = "/api/v1/tenants/default/receipts";
const PUBLISH: &str = "/api/v1/tenants/default/publish";

fn subscriber(broker: &Broker, client_id: &str, filter: &str) -> Client {
    let mut client = Connect::v5(client_id).persistent().open(broker);
    assert_eq!(client.subscribe(filter, 1), 1);
    client
}

fn send_command(sender: &mut Client, topic: &str, id: &str, expiry_secs: u32) {
    let props = [Property::MessageExpiry(expiry_secs), Property::UserProperty("mast-receipt", id)];
    assert!(
        sender.publish_out(&Out { topic, payload: b"open", qos: 1, props: &props, ..Out::default() }) < 0x80
    );
}

/// The topic, status and ID of the next receipt.
fn next_receipt(backend: &mut Client) -> String {
    let message = backend.message();
    let receipt: Value = serde_json::from_str(message.text()).expect("JSON");
    assert!(receipt["time"].as_u64() > Some(1_700_000_000_000), "{receipt}");
    let field = |name: &str| receipt[name].as_str().expect("a string").to_owned();
    format!("{} {} {}", message.topic, field("status"), field("id"))
}

#[test]
fn each_outcome_of_a_command_has_a_receipt() {
    for broker in node_and_cluster("") {
        sh(&broker, "mast tenant set default --receipts on");
        let mut backend = subscriber(&broker, "backend", "$receipts/#");
        let mut sender = broker.client("sender");
        subscriber(&broker, "sleeper", "cmd/sleeper").disconnect();
        let mut door = subscriber(&broker, "door", "cmd/door");

        let command =
            json!({ "topic": "cmd/door", "expires_in": 600, "user_properties": { "mast-receipt": "\"1\"" } });
        Api::bootstrap(&broker).post(PUBLISH, &command).ok();
        let received = door.expect_publish();
        backend.assert_quiet();
        door.acknowledge(&received);
        assert_eq!(next_receipt(&mut backend), "$receipts/door delivered \"1\"");

        send_command(&mut sender, "cmd/door", "2", 600);
        let received = door.expect_publish();
        door.ack_with(AckKind::PubAck, received.id, 0x83);
        assert_eq!(next_receipt(&mut backend), "$receipts/door rejected 2");

        let mut small = Connect::v5("small").prop(Property::MaximumPacketSize(200)).open(&broker);
        small.subscribe("cmd/small", 1);
        let long = "3".repeat(200);
        send_command(&mut sender, "cmd/small", &long, 600);
        assert_eq!(next_receipt(&mut backend), format!("$receipts/small dropped {long}"));

        send_command(&mut sender, "cmd/sleeper", "4", 1);
        assert_eq!(next_receipt(&mut backend), "$receipts/sleeper expired 4");
        backend.assert_quiet();
        broker.until("the metric", || broker.metric_sum("mast_receipts_total") == 4.0);
    }
}

#[test]
fn a_qos_2_command_has_a_receipt_from_subscribers_at_qos_1_and_2() {
    for broker in node_and_cluster("") {
        sh(&broker, "mast tenant set default --receipts on");
        let mut backend = subscriber(&broker, "backend", "$receipts/#");
        let mut sender = broker.client("sender");
        let devices = [
            ("lowered", Connect::v5("lowered").persistent(), 1),
            ("persistent", Connect::v5("persistent").persistent(), 2),
            ("clean", Connect::v5("clean"), 2),
        ];
        for (name, connect, qos) in devices {
            let mut device = connect.open(&broker);
            assert_eq!(device.subscribe(name, qos), qos);
            let props = [Property::UserProperty("mast-receipt", "1")];
            let command = Out { topic: name, payload: b"open", qos: 2, props: &props, ..Out::default() };
            assert!(sender.publish_out(&command) < 0x80);
            assert_eq!(device.message().qos, qos);
            assert_eq!(next_receipt(&mut backend), format!("$receipts/{name} delivered 1"));
        }
        backend.assert_quiet();
    }
}

#[test]
fn a_command_that_is_acknowledged_while_the_store_is_full_has_a_receipt() {
    let broker = Broker::with(
        "[store]\nsegment_size = '1MiB'\nmax_bytes = '16MiB'\nmin_age = '0s'\ncheckpoint_interval = '500ms'\n",
    );
    sh(&broker, "mast tenant set default --receipts on");
    subscribe_and_leave(&broker, "backend", "$receipts/#");
    subscribe_and_leave(&broker, "hoarder", "data");
    let mut watcher = broker.client("watcher");
    watcher.subscribe("$receipts/#", 1);
    let mut door = subscriber(&broker, "door", "cmd");
    let mut sender = broker.client("sender");
    send_command(&mut sender, "cmd", "1", 600);
    let received = door.expect_publish();
    broker.until("a full store", || sender.publish("data", [0; 50_000], 1) == 0x97);

    door.acknowledge(&received);
    assert_eq!(next_receipt(&mut watcher), "$receipts/door delivered 1");

    // A clean start discards the backlog.
    broker.client("hoarder").disconnect();
    broker.until("a stored receipt", || broker.metric_sum("mast_receipts_total") == 1.0);
    let mut backend = Connect::v5("backend").persistent().open(&broker);
    assert_eq!(next_receipt(&mut backend), "$receipts/door delivered 1");
}

#[test]
fn receipts_and_unconfirmed_commands_survive_a_crash_and_are_erased_with_their_device() {
    let mut broker = Broker::with("");
    sh(&broker, "mast tenant set default --receipts on");
    subscriber(&broker, "backend", "$receipts/#").disconnect();
    let mut watcher = broker.client("watcher");
    watcher.subscribe("$receipts/#", 1);
    let mut sender = broker.client("sender");
    for name in ["erased", "kept"] {
        let mut device = subscriber(&broker, name, name);
        send_command(&mut sender, name, "1", 600);
        device.message();
        watcher.message();
    }
    let mut slow = subscriber(&broker, "slow", "slow");
    send_command(&mut sender, "slow", "2", 600);
    slow.expect_publish();
    broker.crash();

    sh(&broker, "mast erase --client erased");
    let mut backend = Connect::v5("backend").persistent().open(&broker);
    assert_eq!(next_receipt(&mut backend), "$receipts/kept delivered 1");
    backend.assert_quiet();
    let mut slow = Connect::v5("slow").persistent().open(&broker);
    slow.message();
    assert_eq!(next_receipt(&mut backend), "$receipts/slow delivered 2");
}

#[test]
fn neither_the_api_nor_a_connector_nor_a_mount_point_can_forge_a_receipt() {
    let broker = Broker::with(
        "[listener.all]\nbind = ['{ip}']\nport = 1883\n\
         [listener.site]\nbind = ['{ip}']\nport = 18831\nclients.mount_point = 'site/'",
    );
    sh(&broker, "mast tenant set default --receipts on");
    let mut backend = subscriber(&broker, "backend", "$receipts/#");
    let mut forger = broker.client("forger");
    assert_eq!(forger.publish("$receipts/door", "forged", 1), 0x87);
    let response = Api::bootstrap(&broker).post(PUBLISH, &json!({ "topic": "$receipts/door" }));
    assert_eq!(response.status, 403, "{}", response.text);

    let socket = std::net::TcpStream::connect(broker.at(18831)).expect("the listener");
    let mut mounted = Connect::v5("mounted").open_on(socket);
    mounted.subscribe("#", 1);
    forger.publish("site/$receipts/door", "forged", 1);
    forger.publish("site/marker", "", 1);
    assert_eq!(mounted.message().topic, "marker");

    let connector = "mast connector create copy url=local: 'topics=# out 1 in/ $receipts/' 'to=$receipts/#'";
    assert_contains(&sh_fails(&broker, connector), &["does not start with $"]);
    backend.assert_quiet();
}

#[test]
fn a_plan_turns_receipts_on_and_files_keep_both_settings() {
    let broker = Broker::with("");
    let api = Api::bootstrap(&broker);
    let is_reserved = || broker.client("").publish("$receipts/door", "", 1) == 0x87;
    assert!(!is_reserved());
    sh(&broker, "mast plan create pro; mast plan set pro --receipts on; mast tenant set default --plan pro");
    assert!(is_reserved());
    assert_eq!(api.get(SETTING).ok(), json!({ "enabled": true, "owner": "plan" }));
    api.put(SETTING, &json!({ "enabled": false })).is(409, "owned_by_plan");

    sh(&broker, "mast tenant create acme; mast tenant set acme --receipts on; mkdir git; mast export git");
    assert_contains(&api.get("/api/v1/audit").text, &["receipts/acme"]);
    assert_contains(&sh(&broker, "grep -lrF '[receipts]' git"), &["plans/pro.toml", "tenants/acme.toml"]);
    sh(&broker, "mast plan set pro --receipts off; mast tenant set acme --receipts off");
    assert!(!is_reserved());
    sh(&broker, "mast apply -f git; mast apply -f git --dry-run");
    assert!(is_reserved());
    assert_eq!(api.get("/api/v1/tenants/acme/receipts").ok(), json!({ "enabled": true, "owner": "store" }));
}
