//! `mast restore --online`: one tenant is replaced while the others are served.

use crate::support::*;
use mast_api::restore::RestorePart;
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::net::TcpStream;

const TENANTS: &str = "mast tenant create acme; echo pw | mast user create ann -t acme
    mast tenant create bolt; echo pw | mast user create bob -t bolt";
const RESTORE: &str = "mast restore backup --online";
/// Loading this many messages takes far longer than a test needs to notice it.
const BACKLOG: usize = 9000;

fn ann(client: &str) -> Connect {
    Connect::v5(client).login("ann", "pw")
}

fn bob(client: &str) -> Connect {
    Connect::v5(client).login("bob", "pw")
}

fn subscribe_and_disconnect(broker: &Broker, client: Connect, filter: &str) {
    let mut client = client.persistent().open(broker);
    assert_eq!(client.subscribe(filter, 1), 1);
    client.assert_quiet();
    client.disconnect();
}

fn texts(client: &mut Client, count: usize) -> Vec<String> {
    client.messages(count).iter().map(|message| message.text().to_owned()).collect()
}

/// Uploads a file as acme's backup without checking it, and returns the path of the restore's status.
fn upload(api: &Api, file: &[u8], force: bool) -> String {
    let request = json!({ "tenant": "acme", "bytes": file.len(), "force": force });
    let status = api.post("/api/v1/restores", &request).ok();
    let path = format!("/api/v1/restores/{}", status["id"].as_str().expect("an ID"));
    let size = status["part_bytes"].as_u64().expect("a size") as usize;
    for (index, part) in file.chunks(size).enumerate() {
        api.put(&path, &json!(RestorePart::new((index * size) as u64, part))).ok();
    }
    path
}

fn result(broker: &Broker, api: &Api, path: &str) -> Value {
    broker.until("the end of the restore", || {
        matches!(api.get(path).ok()["phase"].as_str(), Some("done" | "failed"))
    });
    api.get(path).ok()
}

fn backup_of(broker: &Broker) -> Vec<u8> {
    std::fs::read(broker.dir().join("backup")).expect("a backup")
}

fn has_alarm(api: &Api) -> bool {
    api.get("/api/v1/alarms").items("kind").iter().any(|kind| kind == "restore")
}

/// Restores through `first`, and checks the result on `node`.
fn everything_comes_back(first: &Broker, node: &Broker) {
    let api = Api::bootstrap(first);
    first.write(
        "rules",
        r#"{"rules": [{"effect": "deny", "action": "all", "topics": ["secret"]}, {"effect": "allow"}]}"#,
    );
    sh(first, TENANTS);
    sh(
        first,
        "export MAST_TENANT=acme; mast rule set rules; mast stream create kept 'kept/#'; mast group create jobs 'jobs/#'
         mast connector create copy url=local: 'topics=# out 1 in/ out/' 'to=out/#'",
    );
    for device in 0..20 {
        subscribe_and_disconnect(node, ann(&format!("device{device}")), &format!("to/{device}"));
    }
    subscribe_and_disconnect(node, ann("copies"), "out/#");
    subscribe_and_disconnect(node, bob("device0"), "to/0");
    let mut writer = ann("writer").open(node);
    for topic in (0..20).map(|device| format!("to/{device}")).chain(["jobs/1".into(), "kept/1".into()]) {
        for text in ["one", "two"] {
            assert_eq!(writer.publish(&topic, text, 1), 0);
        }
    }
    writer.retain("state", "saved", 1);
    sh(first, "mast backup backup -t acme");

    writer.publish("to/0", "undone", 1);
    writer.retain("state", "undone", 1);
    writer.retain("later", "undone", 1);
    subscribe_and_disconnect(node, ann("later"), "to/0");
    sh(
        first,
        "export MAST_TENANT=acme; echo pw | mast user create later; mast connector delete copy
         mast listener create own --bind $HOST --port 1999",
    );
    let created = api.get("/api/v1/tenants/acme").ok()["created"].clone();
    let mut neighbour = bob("writer").open(node);
    neighbour.publish("to/0", "before", 1);

    assert_contains(&sh_fails(first, RESTORE), &["acme already has data", "--force"]);
    writer.ping();
    assert_contains(&sh(first, &format!("{RESTORE} --force")), &["restored the tenant acme"]);
    let connector = api.get("/api/v1/tenants/acme/connectors/copy").ok();
    assert_ne!(connector["state"], "standby", "{connector}");
    writer.expect_end(0x98);
    neighbour.publish("to/0", "after", 1);
    assert_eq!(texts(&mut bob("device0").persistent().open(node), 2), ["before", "after"]);

    let tenant = api.get("/api/v1/tenants/acme").ok();
    assert_eq!((&tenant["state"], &tenant["created"]), (&json!("serving"), &created));
    first.until("all sessions to have an owner", || {
        let clients = api.get("/api/v1/tenants/acme/sessions").text;
        (0..20).all(|device| clients.contains(&format!("\"device{device}\"")))
    });
    let mut writer =
        ann("writer").open_on(TcpStream::connect(first.at(1999)).expect("the tenant's listener"));
    assert_eq!(writer.publish("secret", "x", 1), 0x87);
    assert_eq!(login(node, "later", "pw"), 0x86);
    for device in 0..20 {
        assert_eq!(writer.publish(&format!("to/{device}"), "new", 1), 0);
        let mut device = ann(&format!("device{device}")).persistent().open(node);
        assert_eq!(texts(&mut device, 3), ["one", "two", "new"]);
    }
    writer.publish("jobs/1", "new", 1);
    let mut worker = ann("worker").open(node);
    worker.subscribe("$share/jobs/jobs/#", 1);
    assert_eq!(texts(&mut worker, 3), ["one", "two", "new"]);
    let mut reader = ann("later").persistent().open(node);
    reader.subscribe("later", 1);
    reader.subscribe("state", 1);
    assert_eq!(reader.message().text(), "saved");
    reader.subscribe("$since/1h/kept/#", 1);
    assert_eq!(texts(&mut reader, 2), ["one", "two"]);
    reader.assert_quiet();
    writer.publish("in/1", "copied", 1);
    assert_eq!(ann("copies").persistent().open(node).message().text(), "copied");
    assert!(!has_alarm(&api));
}

#[test]
fn a_tenant_comes_back_whole_on_a_running_node() {
    let node = Broker::start();
    everything_comes_back(&node, &node);
}

#[test]
fn a_tenant_comes_back_whole_on_every_edge() {
    let servers = Servers::start(1);
    let [first, second] =
        ["a", "b"].map(|name| edge(&servers, name, 4, "partitions = 2\ntelemetry = ['to/+']"));
    everything_comes_back(&first, &second);
}

#[test]
fn a_tenant_of_the_configuration_and_a_deleted_one_are_restored() {
    for mut broker in node_and_cluster("[usage]\nsave_interval = '1s'\n") {
        let api = Api::bootstrap(&broker);
        let yesterday = sh(&broker, "date -u -d yesterday +%F");
        let published = || {
            let page = api.get(&format!("/api/v1/usage?period=total&from={}", yesterday.trim())).ok();
            Vec::from_iter(
                page["items"].as_array().expect("rows").iter().map(|row| row["messages_in"].clone()),
            )
        };
        subscribe_and_leave(&broker, "device", "t");
        broker.client("writer").publish("t", "saved", 1);
        sh(&broker, "mast backup backup -t default");
        broker.client("writer").publish("t", "undone", 1);
        assert_contains(&sh_fails(&broker, RESTORE), &["--force", "nothing was changed"]);
        sh(&broker, &format!("{RESTORE} --force; {RESTORE} --force"));
        broker.client("writer").publish("t", "new", 1);
        broker.until("the usage from before and after", || published() == [3]);

        broker.crash();
        assert_eq!(texts(&mut Connect::v5("device").persistent().open(&broker), 2), ["saved", "new"]);

        sh(
            &broker,
            &format!("{TENANTS}; mast backup --force backup -t acme; mast tenant delete acme --wait"),
        );
        sh(&broker, RESTORE);
        assert_eq!(login(&broker, "ann", "pw"), 0);
    }
}

#[test]
fn a_refused_restore_changes_nothing() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    sh(&broker, TENANTS);
    let mut client = ann("client").open(&broker);
    client.retain("state", "saved", 1);
    sh(&broker, "mast backup backup -t acme; mast backup other -t bolt; mast backup whole");
    client.retain("state", "current", 1);

    let read = |name: &str| std::fs::read(broker.dir().join(name)).expect("a backup");
    let good = backup_of(&broker);
    let mut damaged = good.clone();
    damaged[good.len() - 40] ^= 1;
    for (file, cause) in [
        (good[..good.len() - 1].to_vec(), "truncated"),
        (damaged, "corrupt"),
        (b"listener 1883\n".to_vec(), "not a mast backup"),
        (read("whole"), "backup of all tenants"),
        (read("other"), "backup of the tenant bolt"),
    ] {
        let status = result(&broker, &api, &upload(&api, &file, true));
        assert_contains(&status["error"].to_string(), &[cause, "nothing was changed"]);
    }
    assert_contains(&sh_fails(&broker, "mast restore whole --online --force"), &["backup of all tenants"]);
    let token = api.for_tenant("acme");
    let as_tenant = format!("MAST_TOKEN={} {RESTORE} --force", token.token());
    assert_contains(&sh_fails(&broker, &as_tenant), &["use a global token"]);

    let begin = |bytes: u64| {
        api.post("/api/v1/restores", &json!({ "tenant": "acme", "bytes": bytes, "force": true }))
    };
    begin(1 << 60).is(413, "too_large");
    let path = format!("/api/v1/restores/{}", begin(4).ok()["id"].as_str().expect("an ID"));
    api.put(&path, &json!(RestorePart::new(0, b"12345"))).is(422, "invalid");
    api.put(&path, &json!(RestorePart::new(1, b"234"))).is(422, "invalid");
    assert_contains(&sh_fails(&broker, &format!("{RESTORE} --force")), &["acme is already running"]);

    client.subscribe("state", 1);
    assert_eq!(client.message().text(), "current");
}

/// Gives acme a long queue and bolt a short one, and backs acme up.
fn fill(broker: &Broker) {
    sh(broker, TENANTS);
    subscribe_and_disconnect(broker, ann("device"), "t");
    subscribe_and_disconnect(broker, bob("device"), "t");
    publish_many(&mut ann("writer").open(broker), BACKLOG, |number, id| {
        publish("t", id, &number.to_string())
    });
    bob("writer").open(broker).publish("t", "kept", 1);
    sh(broker, "mast listener create own --bind $HOST --port 1999 -t acme; mast backup backup -t acme");
}

/// Starts a restore, and returns the path of its status once it is loading messages.
fn start_loading(broker: &Broker, api: &Api) -> String {
    let path = upload(api, &backup_of(broker), true);
    broker.until("the load", || {
        let status = api.get(&path).ok();
        assert!(!matches!(status["phase"].as_str(), Some("done" | "failed")), "{status}");
        status["phase"] == "loading" && status["done_bytes"].as_u64() > Some(20_000)
    });
    path
}

fn expect_only_acme_closed(broker: &Broker, api: &Api) {
    broker.until("the alarm", || has_alarm(api));
    assert_eq!(api.get("/api/v1/tenants/acme").ok()["state"], "restoring");
    api.get("/api/v1/tenants/acme/sessions").is(409, "restoring");
    assert!(login(broker, "ann", "pw") >= 0x80);
    assert_eq!(bob("device").persistent().open(broker).message().text(), "kept");
}

fn expect_whole_queue(broker: &Broker, api: &Api) {
    assert!(!has_alarm(api));
    assert_eq!(api.get("/api/v1/listeners/own").ok()["tenant"], "acme");
    ann("writer").open(broker).publish("t", BACKLOG.to_string(), 1);
    let mut device = ann("device").persistent().open(broker);
    for number in 0..=BACKLOG {
        assert_eq!(device.message().text(), number.to_string());
    }
}

#[test]
fn a_kill_during_the_load_keeps_only_that_tenant_closed_until_the_restore_is_repeated() {
    for mut broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        fill(&broker);
        start_loading(&broker, &api);
        broker.crash();
        expect_only_acme_closed(&broker, &api);
        assert_contains(&sh(&broker, "mast backup others"), &["tenants: 2"]);
        sh(&broker, RESTORE);
        expect_whole_queue(&broker, &api);
    }
}

#[test]
fn a_repeated_restore_keeps_the_revocations_that_the_interrupted_one_has_deleted() {
    let mut broker = Broker::start();
    let api = Api::bootstrap(&broker);
    fill(&broker);
    sh(&broker, "mast user disable ann -t acme");
    start_loading(&broker, &api);
    broker.crash();
    assert_contains(&sh(&broker, RESTORE), &["user/acme/ann"]);
    assert_eq!(login(&broker, "ann", "pw"), 0x86);
}

#[test]
fn a_tenant_is_closed_to_services_while_it_is_restored() {
    const USER: &str = "_global:backend";
    for broker in node_and_cluster("[listener.main]\nbind = ['{ip}']\nport = 1883\nservices = true\n") {
        let api = Api::bootstrap(&broker);
        let created = sh(
            &broker,
            "mast service create backend --tenants '*' --topics 'tele/#' --publish 'cmd/#' --json",
        );
        let created: Value = serde_json::from_str(&created).expect("JSON");
        let secret = created["secret"].as_str().expect("a secret");
        fill(&broker);
        sh(&broker, "mast stream create kept 'tele/#' -t acme");
        subscribe_and_disconnect(&broker, ann("lamp"), "cmd/#");
        subscribe_and_disconnect(&broker, bob("lamp"), "cmd/#");
        let mut backend = Connect::v5("").login(USER, secret).open(&broker);
        assert_eq!(backend.subscribe("+/tele/#", 1), 1);
        ann("writer").open(&broker).publish("tele/1", "delivered", 1);
        assert_eq!(backend.message().text(), "delivered");
        let mut old_backend = Connect::v311("").login(USER, secret).open(&broker);
        sh(&broker, "mast backup backup -t acme --force");

        let path = start_loading(&broker, &api);
        assert_eq!(backend.publish("acme/cmd/1", "refused", 1), 0x80);
        assert_eq!(backend.publish("bolt/cmd/1", "served", 1), 0);
        old_backend.send_bytes(b"\x32\x0e\0\x0aacme/cmd/1\0\x01");
        old_backend.expect_closed();
        assert_eq!(result(&broker, &api, &path)["error"], Value::Null);

        ann("writer").open(&broker).publish("tele/1", "new", 1);
        // The backup may precede the stored acknowledgement.
        let mut message = backend.message();
        if message.text() == "delivered" {
            message = backend.message();
        }
        assert_eq!(message.text(), "new");
        assert_eq!(backend.publish("acme/cmd/1", "accepted", 1), 0);
        assert_eq!(ann("lamp").persistent().open(&broker).message().text(), "accepted");
    }
}

#[test]
fn a_tenant_whose_restore_was_interrupted_can_be_deleted() {
    let mut broker = Broker::start();
    let api = Api::bootstrap(&broker);
    fill(&broker);
    start_loading(&broker, &api);
    broker.crash();
    api.post("/api/v1/tenants", &json!({ "name": "acme" })).is(409, "restoring");
    sh(
        &broker,
        "mast tenant delete acme --wait; mast tenant create acme; echo pw | mast user create ann -t acme",
    );
    assert!(!has_alarm(&api));
    let mut device = ann("device").persistent().open(&broker);
    device.subscribe("t", 1);
    device.assert_quiet();
}

#[test]
fn an_edge_that_stalls_during_its_load_cannot_harm_the_restore_that_replaces_it() {
    let servers = Servers::start(1);
    let [first, second] = ["a", "b"].map(|name| edge(&servers, name, 4, "lease = '8s'"));
    let api = Api::bootstrap(&first);
    let other_api = Api::at(&second, api.token());
    fill(&first);
    let stalled = start_loading(&first, &api);
    first.freeze(Signal::STOP);
    let refusal = other_api.post("/api/v1/restores", &json!({ "tenant": "acme", "bytes": 1 }));
    assert_contains(&refusal.text, &["already running on the edge a"]);
    expect_only_acme_closed(&second, &other_api);

    let repeated = upload(&other_api, &backup_of(&first), false);
    assert_eq!(result(&second, &other_api, &repeated)["error"], Value::Null);
    first.freeze(Signal::CONT);
    assert_contains(
        &result(&first, &api, &stalled)["error"].to_string(),
        &["has taken the tenant acme over"],
    );
    first.until("the tenant to open", || login(&first, "ann", "pw") == 0);
    expect_whole_queue(&first, &api);
}
