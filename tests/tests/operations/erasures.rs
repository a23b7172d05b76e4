//! Erasing a device: its data is unreadable at once, and then leaves the disk.

use crate::support::*;
use mast_tests::cluster::Cluster;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker, Client, Connect, Property, client::Out};
use serde_json::{Value, json};
use std::process::Command;
use std::time::{Duration, Instant};

const BASE: &str = "/api/v1/tenants/default";
const MARKER: &str = "qZ7-private-Xw93kLp2";
const LISTS: [&str; 5] = [
    "history?filter=dev/%23",
    "retained?filter=dev/%23",
    "sessions/offline/queue",
    "groups/g/queue",
    "connectors/hook/dead-letters",
];

fn topics(api: &Api, list: &str) -> Vec<String> {
    api.get(&format!("{BASE}/{list}")).items("topic")
}

/// Puts messages of the devices `gone` and `kept` into every place that holds messages. Returns the connector's target.
fn fill(broker: &Broker, api: &Api) -> Server {
    let server = Server::start(|request| {
        let has_content = [MARKER, "public"].iter().any(|text| request.body.contains(text));
        Response::with(if has_content && request.line.contains("/bad") { 400 } else { 200 }, "")
    });
    api.run(&["stream", "create", "s", "dev/#"]);
    api.run(&["group", "create", "g", "dev/#"]);
    api.run(&["connector", "create", "hook", &format!("url={}", server.url("/bad")), "topics=dev/#"]);
    api.put(&format!("{BASE}/presence"), &json!({ "enabled": true })).ok();
    subscribe_and_leave(broker, "offline", "dev/#");
    let mut device = Connect::v5("gone").persistent().will("dev/gone/will", MARKER, 1, true).open(broker);
    device.subscribe("commands/gone", 1);
    device.retain("dev/gone/state", MARKER, 1);
    device.reset();
    let mut other = broker.client("kept");
    other.publish("commands/gone", MARKER, 1);
    other.retain("dev/kept/state", "public", 1);
    for list in LISTS {
        broker.until(list, || topics(api, list).len() == 3);
    }
    server
}

fn erase(api: &Api) -> Value {
    api.post(&format!("{BASE}/erasures"), &json!({ "client": "gone", "filter": "commands/gone" })).ok()
}

/// Skips the empty messages that announce the deletion of retained ones.
fn next_text(reader: &mut Client) -> String {
    std::iter::repeat_with(|| reader.message().text().to_owned())
        .find(|text| !text.is_empty())
        .expect("a message")
}

fn assert_unreadable(broker: &Broker, api: &Api) {
    for list in LISTS {
        assert_eq!(topics(api, list), ["dev/kept/state"], "{list}");
    }
    assert_eq!(api.get(&format!("{BASE}/sessions/gone")).status, 404);
    assert!(!api.get("/api/v1/devices?search=gon").ok().to_string().contains("gone"));
    for path in ["topics?prefix=dev/", "retained?filter=%24presence/%23"] {
        let text = api.get(&format!("{BASE}/{path}")).ok().to_string();
        assert!(!text.contains("gone"), "{path}: {text}");
    }
    for filter in ["dev/#", "$since/earliest/dev/#"] {
        let mut reader = broker.client("");
        reader.subscribe(filter, 1);
        assert_eq!(next_text(&mut reader), "public", "{filter}");
        reader.ping();
        assert!(reader.take_publishes().iter().all(|message| message.payload.is_empty()));
    }
}

/// Empties the queues, which must still deliver the other device's message and a new one of the erased device.
fn assert_queues_work(broker: &Broker, api: &Api, target: &Server) {
    api.run(&["connector", "set", "hook", &format!("url={}", target.url("/good"))]);
    api.run(&["connector", "resend", "hook"]);
    broker.client("gone").publish("dev/gone/state", "later", 1);
    let mut worker = broker.client("");
    worker.subscribe("$share/g/dev/#", 1);
    for mut reader in [worker, Connect::v5("offline").persistent().open(broker)] {
        let mut texts = [next_text(&mut reader), next_text(&mut reader)];
        texts.sort();
        assert_eq!(texts, ["later", "public"]);
    }
    let sent = || {
        String::from_iter(
            target
                .seen()
                .into_iter()
                .filter(|request| request.line.contains("/good"))
                .map(|request| request.body),
        )
    };
    broker.until("the connector", || sent().contains("later") && sent().contains("public"));
    assert_eq!(sent().matches(r#""qos":1"#).count(), 2, "{}", sent());
    broker.until("no dead letters", || {
        api.get(&format!("{BASE}/connectors/hook/dead-letters")).ok()["total"] == 0
    });
}

fn files_with_marker(node: &Broker) -> String {
    let output = Command::new("grep").args(["-rlaF", MARKER]).arg(node.dir()).output().expect("grep");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn wait_until_finished(api: &Api, result: &Value) {
    let deadline =
        Instant::now() + Duration::from_secs(result["leaves_disk_in_seconds"].as_u64().expect("a time"));
    let is_finished = |item: &Value| item["id"] == result["erasure"]["id"] && !item["finished"].is_null();
    while !api.get(&format!("{BASE}/erasures")).ok()["items"]
        .as_array()
        .expect("a list")
        .iter()
        .any(is_finished)
    {
        assert!(Instant::now() < deadline, "the stated time has passed");
        std::thread::sleep(Duration::from_millis(250));
    }
}

#[test]
fn a_filter_erases_a_published_will_from_the_journal_and_keeps_a_pending_one() {
    let mut broker = Broker::start();
    let api = Api::bootstrap(&broker);
    api.run(&["stream", "create", "s", "dev/#"]);
    // Compaction would remove a segment that holds little else.
    subscribe_and_leave(&broker, "offline", "other");
    let mut writer = broker.client("");
    for _ in 0..10 {
        writer.publish("other", "x".repeat(900_000).as_str(), 1);
    }
    let _pending = Connect::v5("kept").persistent().will("dev/kept", "public", 1, true).open(&broker);
    Connect::v5("gone").persistent().will("dev/gone", MARKER, 1, false).open(&broker).reset();
    broker.until("the will", || topics(&api, LISTS[0]) == ["dev/gone"]);
    wait_until_finished(&api, &api.post(&format!("{BASE}/erasures"), &json!({ "filter": "dev/#" })).ok());
    assert_eq!(files_with_marker(&broker), "");
    broker.crash();
    let mut reader = broker.client("");
    reader.subscribe("dev/kept", 1);
    assert_eq!(next_text(&mut reader), "public");
}

#[test]
fn a_clients_delayed_publish_leaves_the_files_after_the_clock_was_set_back() {
    let mut broker = Broker::prepared();
    broker.configure("[mqtt]\nemqx_prefixes = true");
    use_fake_clock(&mut broker);
    set_clock(&broker, 600);
    broker.launch();
    let api = Api::bootstrap(&broker);
    // Compaction would remove a segment that holds little else.
    subscribe_and_leave(&broker, "offline", "other");
    let mut device = broker.client("gone");
    let mut writer = broker.client("");
    for _ in 0..10 {
        writer.publish("other", "x".repeat(900_000).as_str(), 1);
    }
    assert_eq!(device.publish("$delayed/3600/lamp", MARKER, 1), 0);
    set_clock(&broker, 0);
    broker.until("the step", || broker.log().contains("the system clock was set"));
    let result = api.post(&format!("{BASE}/erasures"), &json!({ "client": "gone" })).ok();
    assert_eq!(broker.client("gone").retain("$delayed/3700/lamp", "later", 1), 0);
    wait_until_finished(&api, &result);
    assert_eq!(files_with_marker(&broker), "");
    broker.kill();
    set_clock(&broker, 7200);
    broker.launch();
    let mut lamp = broker.client("lamp");
    lamp.subscribe("lamp", 1);
    assert_eq!(next_text(&mut lamp), "later");
}

#[test]
fn erased_data_is_unreadable_at_once() {
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        let target = fill(&broker, &api);
        assert_contains(
            &sh(&broker, "mast erase --client gone --dry-run"),
            &["one session", "2 history", "backups"],
        );
        assert_eq!(topics(&api, LISTS[0]).len(), 3);
        assert_eq!(erase(&api)["session"], true);
        assert_unreadable(&broker, &api);
        assert_queues_work(&broker, &api, &target);
    }
}

#[test]
fn erased_data_leaves_the_files_of_a_node_that_crashes() {
    for has_checkpoint in [false, true] {
        let mut broker = Broker::with("[node]\nshards = 8\n");
        let api = Api::bootstrap(&broker);
        let target = fill(&broker, &api);
        if has_checkpoint {
            broker.restart();
        }
        // A connector that restarts stores its position. After the crash it would otherwise repeat its last dead letters.
        api.run(&["connector", "set", "hook", "batch=7"]);
        assert_ne!(files_with_marker(&broker), "");
        let result = erase(&api);
        broker.crash();
        assert_unreadable(&broker, &api);
        wait_until_finished(&api, &result);
        assert_eq!(files_with_marker(&broker), "");
        assert_unreadable(&broker, &api);
        broker.crash();
        assert_unreadable(&broker, &api);
        assert_queues_work(&broker, &api, &target);
    }
}

#[test]
fn an_erasure_covers_messages_that_arrived_before_the_clock_was_set_back() {
    for restarts in [false, true] {
        let mut broker = Broker::prepared();
        use_fake_clock(&mut broker);
        set_clock(&broker, 86_400);
        broker.launch();
        let api = Api::bootstrap(&broker);
        let target = fill(&broker, &api);
        if restarts {
            assert!(broker.terminate().success());
        }
        set_clock(&broker, 0);
        if restarts {
            broker.launch();
        }
        broker.until("the step", || broker.log().contains("the system clock was set"));
        let result = erase(&api);
        assert_unreadable(&broker, &api);
        assert_queues_work(&broker, &api, &target);
        wait_until_finished(&api, &result);
        assert_eq!(files_with_marker(&broker), "");
    }
}

#[test]
fn an_erasure_covers_exactly_the_earlier_messages_whatever_the_clock_does() {
    let mut broker = Broker::prepared();
    use_fake_clock(&mut broker);
    set_clock(&broker, 0);
    broker.launch();
    let api = Api::bootstrap(&broker);
    subscribe_and_leave(&broker, "offline", "m/#");
    let step = |offset, count| {
        set_clock(&broker, offset);
        broker.until("the step", || broker.log().matches("the system clock was set").count() >= count);
    };
    // The pause after the first erasure keeps the second one unfinished.
    wait_until_finished(&api, &erase(&api));
    let mut device = broker.client("meter");
    device.retain("m/old", MARKER, 1);
    step(-600, 1);
    let result = api.post(&format!("{BASE}/erasures"), &json!({ "filter": "m/#" })).ok();
    step(-660, 2);
    device.retain("m/new", "later", 1);
    assert_eq!(topics(&api, "retained"), ["m/new"]);
    assert!(broker.terminate().success());
    set_clock(&broker, 0);
    broker.launch();
    wait_until_finished(&api, &result);
    assert_eq!(topics(&api, "retained"), ["m/new"]);
    assert_eq!(next_text(&mut Connect::v5("offline").persistent().open(&broker)), "later");
    assert_eq!(files_with_marker(&broker), "");
}

#[test]
fn erased_messages_stay_erased_when_the_clock_catches_up_during_downtime() {
    let mut broker = Broker::prepared();
    use_fake_clock(&mut broker);
    set_clock(&broker, 600);
    broker.launch();
    let api = Api::bootstrap(&broker);
    wait_until_finished(&api, &erase(&api));
    broker.client("gone").retain("m/old", MARKER, 1);
    set_clock(&broker, 0);
    broker.until("the step", || broker.log().contains("the system clock was set"));
    let result = erase(&api);
    assert!(broker.terminate().success());
    set_clock(&broker, 600);
    broker.launch();
    wait_until_finished(&api, &result);
    assert_eq!((topics(&api, "retained"), files_with_marker(&broker)), (Vec::new(), String::new()));
}

#[test]
fn a_cluster_erases_by_number_and_spares_later_messages() {
    let servers = mast_tests::nats::Servers::start(1);
    let edge = edge(&servers, "edge", 8, "");
    let api = Api::bootstrap(&edge);
    edge.client("gone").retain("m/old", MARKER, 1);
    assert!(erase(&api)["erasure"]["number"].is_u64());
    edge.client("gone").retain("m/new", "later", 1);
    assert_eq!(topics(&api, "retained"), ["m/new"]);
}

#[test]
fn erased_data_leaves_the_files_of_three_core_nodes() {
    let cluster = Cluster::with("trim_interval = \"2s\"");
    let apis = cluster.apis();
    let target = fill(&cluster.edges[0], &apis[0]);
    cluster.cores.iter().for_each(|core| assert_ne!(files_with_marker(core), ""));
    wait_until_finished(&apis[1], &erase(&apis[1]));
    assert_eq!(String::from_iter(cluster.cores.iter().chain(&cluster.edges).map(files_with_marker)), "");
    for (edge, api) in cluster.edges.iter().zip(&apis) {
        assert_unreadable(edge, api);
    }
    assert_queues_work(&cluster.edges[0], &apis[0], &target);
}

/// Erases a device of the new tenant `acme` and deletes that tenant. Returns the time in which the data must leave the disk.
fn erase_and_delete_tenant(broker: &Broker, api: &Api, disk: &Broker) -> Duration {
    api.run(&["tenant", "create", "acme"]);
    api.run(&["stream", "create", "-t", "acme", "s", "dev/#"]);
    api.run(&["publish", "-t", "acme", "--retain", "dev/gone", MARKER]);
    broker.until("the message", || !files_with_marker(disk).is_empty());
    let result = api.post("/api/v1/tenants/acme/erasures", &json!({ "filter": "dev/gone" })).ok();
    api.delete("/api/v1/tenants/acme").ok();
    Duration::from_secs(result["leaves_disk_in_seconds"].as_u64().expect("a time"))
}

/// Waits until `acme` is deleted, and creates a tenant of that name with a message on the erased topic.
fn recreate_tenant(broker: &Broker, api: &Api) {
    broker.until("the deletion", || api.get("/api/v1/tenants/acme").status == 404);
    api.run(&["tenant", "create", "acme"]);
    api.run(&["publish", "-t", "acme", "--retain", "dev/gone", "later"]);
    assert!(api.get("/api/v1/tenants/acme/erasures").items("id").is_empty());
}

#[test]
fn erased_data_leaves_the_files_of_a_node_whose_tenant_is_deleted() {
    for crashes in [false, true] {
        let mut broker = Broker::with("");
        let api = Api::bootstrap(&broker);
        // The pause after the first erasure keeps the second one unfinished.
        wait_until_finished(&api, &erase(&api));
        erase_and_delete_tenant(&broker, &api, &broker);
        if crashes {
            broker.crash();
        }
        recreate_tenant(&broker, &api);
        assert_eq!(files_with_marker(&broker), "");
        assert_eq!(api.get("/api/v1/tenants/acme/retained").items("topic"), ["dev/gone"]);
    }
}

#[test]
fn erased_data_leaves_the_files_of_three_core_nodes_whose_tenant_is_deleted() {
    let cluster = Cluster::with("trim_interval = \"2s\"");
    let [api, _] = cluster.apis();
    let deadline = Instant::now() + erase_and_delete_tenant(&cluster.edges[0], &api, &cluster.cores[0]);
    recreate_tenant(&cluster.edges[0], &api);
    while cluster.cores.iter().any(|core| !files_with_marker(core).is_empty()) {
        assert!(Instant::now() < deadline, "the stated time has passed");
        std::thread::sleep(Duration::from_secs(2));
    }
    assert_eq!(api.get("/api/v1/tenants/acme/retained").items("topic"), ["dev/gone"]);
}

/// The round waits for the next trim, and the name has passed to a new tenant by then.
#[test]
fn a_round_spares_the_queues_of_a_new_tenant_with_the_same_name() {
    const TRIM_INTERVAL: Duration = Duration::from_secs(10);
    let mut cluster = Cluster::with(&format!("trim_interval = \"{}s\"", TRIM_INTERVAL.as_secs()));
    let [api, _] = cluster.apis();
    let edge = &cluster.edges[0];
    api.run(&["tenant", "create", "acme"]);
    api.post("/api/v1/tenants/acme/erasures", &json!({ "filter": "dev/gone" })).ok();
    // The job looks for work twice a second.
    std::thread::sleep(Duration::from_secs(1));
    api.delete("/api/v1/tenants/acme").ok();
    recreate_tenant(edge, &api);
    api.post("/api/v1/tenants/acme/users", &json!({ "name": "ann", "password": "pw" })).ok();
    let reader = |edge: &Broker| Connect::v5("reader").login("ann", "pw").persistent().open(edge);
    let mut offline = reader(edge);
    offline.subscribe("dev/#", 1);
    assert_eq!(offline.message().text(), "later");
    offline.disconnect();
    let mut writer = Connect::v5("writer").login("ann", "pw").open(edge);
    writer.publish("dev/gone", "queued", 1);
    std::thread::sleep(2 * TRIM_INTERVAL);
    // An edge that starts has no copy in memory.
    cluster.edges[0].restart();
    assert_eq!(reader(&cluster.edges[0]).message().text(), "queued");
}

#[test]
fn erased_data_leaves_the_files_of_a_tenant_that_has_left_the_configuration() {
    let mut broker = Broker::with("[tenant.default]\n[tenant.acme]\n");
    let api = Api::bootstrap(&broker);
    // The pause after the first erasure keeps the second one unfinished.
    wait_until_finished(&api, &erase(&api));
    api.run(&["publish", "-t", "acme", "--retain", "dev/gone", MARKER]);
    broker.until("the message", || !files_with_marker(&broker).is_empty());
    api.post("/api/v1/tenants/acme/erasures", &json!({ "filter": "dev/gone" })).ok();
    broker.configure("[tenant.default]\n");
    broker.restart();
    broker.until("the erasure", || files_with_marker(&broker).is_empty());
}

fn assert_queue_leaves_the_files(broker: &Broker) {
    let api = Api::bootstrap(broker);
    subscribe_and_leave(broker, "gone", "commands/gone");
    let mut backend = broker.client("backend");
    publish_many(&mut backend, 20, |_, id| publish("commands/gone", id, MARKER));
    // With this, the queue is a small part of its segment, which compaction therefore wants to empty.
    backend.retain("padding", "x".repeat(100_000), 1);
    assert_ne!(files_with_marker(broker), "");
    wait_until_finished(&api, &api.post(&format!("{BASE}/erasures"), &json!({ "client": "gone" })).ok());
    assert_eq!(files_with_marker(broker), "");
}

#[test]
fn the_queue_of_an_erased_client_leaves_the_files() {
    assert_queue_leaves_the_files(&Broker::with(""));
}

#[test]
fn the_filters_of_a_large_fleet_do_not_keep_the_queue_of_an_erased_client() {
    let broker = Broker::with("[node]\nshards = 1\n");
    // A shard merges the filters beyond the first 1,024 into `commands/+`.
    for gateway in 0..22 {
        let mut client = Connect::v5(&format!("gateway-{gateway}")).persistent().open(&broker);
        for device in 0..50 {
            assert_eq!(client.subscribe(&format!("commands/{gateway}-{device}"), 1), 1);
        }
        client.disconnect();
        broker.client("").publish(&format!("commands/{gateway}-0"), "public", 1);
    }
    assert_queue_leaves_the_files(&broker);
    assert_eq!(Connect::v5("gateway-21").persistent().open(&broker).message().text(), "public");
}

#[test]
fn a_tenant_that_keeps_erasing_does_not_hold_up_its_neighbour() {
    let broker = Broker::with("");
    let api = Api::bootstrap(&broker);
    let mut busy = broker.client("");
    sh(&broker, "mast tenant create other; echo pw | mast user create -t other ann");
    let mut neighbour = Connect::v5("").login("other:ann", "pw").open(&broker);
    for client in [&mut busy, &mut neighbour] {
        client.subscribe("dev/#", 0);
        for topic in ["dev/first", "dev/second"] {
            client.retain(topic, MARKER, 1);
            client.message();
        }
    }
    let erase_in = |tenant: &str, filter: &str| {
        api.post(&format!("/api/v1/tenants/{tenant}/erasures"), &json!({ "filter": filter })).ok()
    };
    erase_in("default", "dev/first");
    assert_eq!(busy.message().text(), "");
    erase_in("default", "dev/second");
    erase_in("other", "dev/first");
    assert_eq!(neighbour.message().text(), "");
    busy.ping();
    assert!(busy.take_publishes().is_empty(), "the busy tenant had a second turn first");
}

#[test]
fn an_erasure_needs_a_valid_filter_and_stays_in_its_tenant() {
    let broker = Broker::with("");
    sh(
        &broker,
        "mast tenant create other; for name in default other; do mast publish -t $name --retain a/b text; done",
    );
    for (filter, error) in
        [("a/#/b", "not a valid"), ("", "1 to"), ("#", "--everything"), ("+/#", "--everything")]
    {
        assert_contains(&sh_fails(&broker, &format!("mast erase -t other --filter '{filter}'")), &[error]);
    }
    assert_contains(&sh_fails(&broker, "mast erase -t other"), &["--client", "--filter"]);
    let api = Api::bootstrap(&broker);
    let result = api.for_tenant("other").post(&format!("{BASE}/erasures"), &json!({ "filter": "a/b" }));
    assert_eq!(result.status, 404);
    sh(&broker, "mast erase -t other --filter '#' --everything");
    assert!(api.get("/api/v1/tenants/other/retained").items("topic").is_empty());
    assert_eq!(topics(&api, "retained"), ["a/b"]);
}

#[test]
fn a_group_that_is_ordered_by_publisher_continues_after_an_erasure() {
    let broker = Broker::with("");
    sh(&broker, "mast group create g 'dev/#' --order publisher");
    let mut worker = Connect::v5("").prop(Property::ReceiveMaximum(1)).open(&broker);
    worker.subscribe("$share/g/dev/#", 1);
    let mut device = broker.client("device");
    for (topic, text) in [("dev/a", MARKER), ("dev/a", MARKER), ("dev/b", "public")] {
        device.publish(topic, text, 1);
    }
    let first = worker.expect_publish();
    sh(&broker, "mast erase --filter dev/a");
    worker.acknowledge(&first);
    assert_eq!(worker.message().text(), "public");
}

#[test]
fn an_erased_retained_message_that_awaits_its_deletion_is_not_a_drop() {
    let broker = Broker::with("");
    let api = Api::bootstrap(&broker);
    let mut device = broker.client("device");
    for topic in ["dev/a", "dev/b", "dev/c"] {
        device.retain(topic, topic, 1);
    }
    device.subscribe("dev/a", 0);
    assert_eq!(device.message().text(), "dev/a");
    api.post(&format!("{BASE}/erasures"), &json!({ "filter": "dev/a" })).ok();
    assert_eq!(device.message().text(), "");
    // The next deletion waits for the pause after that one.
    api.post(&format!("{BASE}/erasures"), &json!({ "filter": "dev/b" })).ok();
    let mut reader = broker.client("reader");
    reader.subscribe("dev/+", 1);
    assert_eq!(next_text(&mut reader), "dev/c");
    assert_eq!(api.get(&format!("{BASE}/drops")).ok()["totals"], json!({}));
}

#[test]
fn an_expired_retained_message_is_erased_and_subscribers_learn_of_the_deletion() {
    let broker = Broker::with("");
    let api = Api::bootstrap(&broker);
    let mut client = broker.client("");
    let props = &[Property::MessageExpiry(1)];
    client.publish_out(&Out {
        topic: "dev/a",
        payload: MARKER.as_bytes(),
        qos: 1,
        retain: true,
        dup: false,
        id: 0,
        props,
    });
    broker.until("the expiry", || topics(&api, LISTS[1]).is_empty());
    client.subscribe("dev/#", 1);
    wait_until_finished(&api, &api.post(&format!("{BASE}/erasures"), &json!({ "filter": "dev/#" })).ok());
    assert_eq!(files_with_marker(&broker), "");
    assert_eq!(client.message().text(), "");
}

#[test]
fn a_retained_message_that_is_published_during_an_erasure_stays() {
    const TOPICS: usize = 400;
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        let mut device = broker.client("device");
        let retain = |device: &mut Client, first: usize, count: usize, text: &str| {
            for n in 0..count {
                let topic = &format!("dev/{:03}", first + n);
                let id = n as u16 + 1;
                device.send_publish(&Out {
                    topic,
                    payload: text.as_bytes(),
                    qos: 1,
                    retain: true,
                    dup: false,
                    id,
                    props: &[],
                });
            }
            (0..count).for_each(|_| _ = device.expect(mast_core::codec::PacketType::PubAck));
        };
        (0..TOPICS).step_by(20).for_each(|first| retain(&mut device, first, 20, MARKER));
        let mut watcher = broker.client("watcher");
        let last = format!("dev/{TOPICS}");
        device.retain(&last, MARKER, 1);
        for topic in ["dev/000", &last] {
            watcher.subscribe(topic, 0);
            watcher.message();
        }
        let mut seen = std::thread::scope(|scope| {
            scope.spawn(|| api.post(&format!("{BASE}/erasures"), &json!({ "filter": "dev/#" })).ok());
            // The deletions have begun, and these updates pass through them in the opposite direction.
            let deletion = watcher.message();
            assert_eq!(deletion.text(), "");
            (0..TOPICS).step_by(20).rev().for_each(|first| retain(&mut device, first, 20, "new"));
            deletion
        });
        // A deletion that fails is left to the next scan, so the last topic's can be the first to arrive.
        while seen.topic != last {
            seen = watcher.message();
        }
        assert_eq!(seen.text(), "");
        assert_eq!(topics(&api, "retained?filter=dev/%23&limit=1000").len(), TOPICS);
    }
}

#[test]
fn an_erasure_does_not_overlook_the_session_of_a_failed_edge() {
    let mut broker = Broker::of_cluster("");
    let api = Api::bootstrap(&broker);
    let connect = Connect::v5("gone").persistent();
    let _device = connect.open(&broker);
    broker.crash();
    api.post(&format!("{BASE}/erasures"), &json!({ "client": "gone" })).is(503, "slow");
    connect.open(&broker).disconnect();
    assert_eq!(erase(&api)["session"], true);
}

#[test]
fn erased_data_leaves_the_files_of_three_core_nodes_that_are_full_of_other_data() {
    const BATCH: usize = 400;
    let cluster = Cluster::with("trim_interval = \"2s\"");
    let [api, _] = cluster.apis();
    let edge = &cluster.edges[0];
    api.run(&["stream", "create", "s", "dev/#"]);
    let mut writer = edge.client("writer");
    let payload = "x".repeat(4000);
    // The first two values have been replaced when the erasure begins.
    for batch in 0..3 {
        writer.retain("dev/gone", MARKER, 1);
        publish_many(&mut writer, BATCH, |n, id| retain(&format!("dev/{batch}/{n}"), id, &payload));
        edge.until("a trim", || logged(&api) < BATCH as u64 / 2);
    }
    for bucket in ["_retained", "_queues"] {
        edge.until(bucket, || files_with_marker(&cluster.cores[0]).contains(bucket));
    }
    wait_until_finished(&api, &api.post(&format!("{BASE}/erasures"), &json!({ "filter": "dev/gone" })).ok());
    assert_eq!(String::from_iter(cluster.cores.iter().map(files_with_marker)), "");
    for filter in ["dev/+/+", "$since/earliest/dev/+/+"] {
        let mut reader = cluster.edges[1].client("");
        reader.subscribe(filter, 1);
        assert!(reader.messages(3 * BATCH).iter().all(|message| message.text() == payload), "{filter}");
    }
}

#[test]
fn erased_data_leaves_the_files_of_three_core_nodes_that_are_full_of_sessions() {
    let mut cluster = Cluster::with("trim_interval = \"2s\"");
    let [api, _] = cluster.apis();
    api.run(&["stream", "create", "s", "dev/#"]);
    let padding = "x".repeat(60_000);
    let connect = |n: usize| Connect::v5(&format!("kept-{n}")).persistent().keep_alive(3600);
    let mut devices = Vec::new();
    // The wills of these devices keep the files more than half in use.
    for n in 0..150 {
        let mut device = connect(n).will("padding", &padding, 0, false).open(&cluster.edges[0]);
        device.subscribe(&format!("commands/{n}"), 1);
        devices.push(device);
        if n % 50 == 25 {
            let mut gone =
                Connect::v5("gone").persistent().will("dev/gone", MARKER, 1, false).open(&cluster.edges[0]);
            gone.publish("dev/gone", MARKER, 2);
            gone.disconnect();
        }
    }
    subscribe_and_leave(&cluster.edges[1], "offline", "dev/kept");
    devices[0].publish("dev/kept", "public", 1);
    cluster.edges[0].until("the will", || files_with_marker(&cluster.cores[0]).contains("_state"));
    wait_until_finished(&api, &erase(&api));
    assert_eq!(String::from_iter(cluster.cores.iter().map(files_with_marker)), "");

    // The edge still owns the sessions whose records have moved.
    assert_eq!(devices[0].subscribe("more", 1), 1);
    devices[1].publish("more", "later", 2);
    assert_eq!(devices[0].message().text(), "later");
    // A starting edge loads the moved keys, and can take the sessions over.
    cluster.edges[1].restart();
    let mut taken_over = connect(2).open(&cluster.edges[1]);
    devices[1].publish("commands/2", "command", 1);
    assert_eq!(taken_over.message().text(), "command");
    assert_eq!(Connect::v5("offline").persistent().open(&cluster.edges[1]).message().text(), "public");
}

#[test]
fn an_erasure_removes_payloads_from_packet_traces() {
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        let trace_of = |client: &str| api.get(&format!("{BASE}/traces/{client}"));
        let has_marker = |client: &str| trace_of(client).text.contains(MARKER);
        for client in ["gone", "reader"] {
            api.post(&format!("{BASE}/traces/{client}?seconds=3000"), &Value::Null).ok();
        }
        let (mut device, mut reader) = (broker.client("gone"), broker.client("reader"));
        reader.subscribe("dev/#", 0);
        device.publish("dev/gone/state", MARKER, 1);
        reader.message();
        broker.until("the traced payloads", || has_marker("gone") && has_marker("reader"));

        erase(&api);
        assert_eq!(trace_of("gone").ok()["items"], json!([]));
        assert!(!has_marker("reader"));
        broker.client("kept").publish("dev/kept/state", "public", 1);
        broker.until("a later payload", || trace_of("reader").text.contains("public"));
    }
}
