//! Whatever a tenant stores, it cannot take the whole store, and its deletion makes room.

use crate::support::{edge, node_and_cluster};
use mast_tests::broker::fresh_ip;
use mast_tests::chaos::disk::Disk;
use mast_tests::client::qos;
use mast_tests::cluster::{core_config, member};
use mast_tests::http::{Response, Server};
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect, Property, SubOptions};
use serde_json::json;

const COMMON: &str =
    "[mqtt]\nemqx_prefixes = true\n[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n";
const NODE: &str = "[store]\nsegment_size = '1MiB'\ncheckpoint_interval = '500ms'\n";
const QUOTA_EXCEEDED: u8 = 0x97;
const STEP_BYTES: usize = 60_000;
const FILTERS_PER_STEP: usize = 20;
/// Each filler must be able to store this much. It is more than the previous one leaves, unless its deletion makes room.
const MIN_BYTES: usize = 6 << 20;

/// A way of storing data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Wills,
    Queue,
    Retained,
    Delayed,
    DeadLetters,
    Subscriptions,
}

const ALL_WAYS: [Way; 6] =
    [Way::Wills, Way::Queue, Way::Retained, Way::Delayed, Way::DeadLetters, Way::Subscriptions];

fn create_tenant(api: &Api, name: &str) {
    api.post("/api/v1/tenants", &json!({ "name": name })).ok();
    api.post(&format!("/api/v1/tenants/{name}/users"), &json!({ "name": name, "password": "pw" })).ok();
}

fn of_tenant(tenant: &str, client: &str) -> Connect {
    Connect::v5(client).login(tenant, "pw")
}

/// Leaves a session with a large delayed will, and returns the reason code of the CONNACK.
fn leave_will(broker: &Broker, connect: Connect) -> u8 {
    let delay = [Property::WillDelay(3600)];
    let connect = connect.persistent().will_with("will", &"x".repeat(STEP_BYTES), 1, false, &delay);
    connect.attempt(broker).1.reason()
}

/// Leaves a session with long filters, and returns the worst reason code.
fn leave_subscriptions(broker: &Broker, connect: Connect, step: usize) -> u8 {
    let (mut client, connack) = connect.persistent().attempt(broker);
    if connack.reason() != 0 {
        return connack.reason();
    }
    // This spares the broker a search for retained messages.
    let options = SubOptions { retain_handling: 2, ..SubOptions::new(qos(1)) };
    let level = "x".repeat(STEP_BYTES / FILTERS_PER_STEP);
    let filters = Vec::from_iter((0..FILTERS_PER_STEP).map(|number| format!("to/{step}/{number}/{level}")));
    let filters = Vec::from_iter(filters.iter().map(|filter| (filter.as_str(), options)));
    let codes = client.subscribe_all(&filters, &[]).codes();
    client.disconnect();
    codes.into_iter().max().expect("a code")
}

/// Stores [`STEP_BYTES`] more. Returns false if the broker refuses that.
fn store(broker: &Broker, writer: &mut Client, way: Way, tenant: &str, step: usize) -> bool {
    let payload = vec![b'x'; STEP_BYTES];
    let device = of_tenant(tenant, &format!("device{step}"));
    let code = match way {
        Way::Wills => leave_will(broker, device),
        Way::Queue | Way::DeadLetters => writer.publish("t", payload, 1),
        Way::Retained => writer.retain(&format!("r/{step}"), payload, 1),
        Way::Delayed => writer.publish("$delayed/900/t", payload, 1),
        Way::Subscriptions => leave_subscriptions(broker, device, step),
    };
    assert!(code < 0x80 || code == QUOTA_EXCEEDED, "{way:?} got {code:#x}:\n{}", broker.log());
    code != QUOTA_EXCEEDED
}

/// A new client of the other tenant stores a session, a will, a subscription and a message.
fn assert_other_is_served(broker: &Broker, name: &str) {
    let mut client = of_tenant("other", name).persistent().will("will", "gone", 1, false).open(broker);
    assert_eq!(client.subscribe(name, 1), 1, "{name}");
    assert_eq!(client.publish(name, "served", 1), 0, "{name}");
    assert_eq!(client.message().text(), "served");
    client.disconnect();
}

/// Stores data until the tenant is refused, which must happen below `max_bytes`.
fn fill(broker: &Broker, api: &Api, way: Way, tenant: &str, max_bytes: usize) {
    let mut writer = of_tenant(tenant, "writer").open(broker);
    let mut step: usize = 0;
    // An early refusal lasts only until the store has freed the previous filler's data, or the second copy of this one's.
    broker.until(&format!("a store that is full of {way:?}"), || {
        while store(broker, &mut writer, way, tenant, step) {
            step += 1;
            assert!(step * STEP_BYTES < max_bytes, "{way:?} are not bounded");
            if step.is_multiple_of(50) {
                assert_other_is_served(broker, &format!("{tenant}-{step}"));
            }
        }
        step * STEP_BYTES >= MIN_BYTES
    });
    if way == Way::DeadLetters {
        let path = format!("/api/v1/tenants/{tenant}/connectors/c");
        broker.until("dead letters", || api.get(&path).ok()["dead_letters"].as_u64() > Some(0));
    }
}

/// Has one tenant after the other fill the store, restarts the broker while it is full, and deletes the tenant.
fn fill_and_delete(broker: &mut Broker, ways: &[Way], max_bytes: usize) {
    let target = Server::start(|_| Response::ok(""));
    let api = Api::bootstrap(broker);
    create_tenant(&api, "other");
    for &way in ways {
        let tenant = format!("{way:?}").to_lowercase();
        let path = format!("/api/v1/tenants/{tenant}");
        create_tenant(&api, &tenant);
        if way == Way::DeadLetters {
            let settings = json!({ "url": [target.url("/")], "topics": ["t"], "where": "payload.missing" });
            api.put(&format!("{path}/connectors/c"), &json!({ "settings": settings })).ok();
        } else if matches!(way, Way::Queue | Way::Delayed) {
            let mut reader = of_tenant(&tenant, "reader").persistent().open(broker);
            assert_eq!(reader.subscribe("t", 1), 1);
            reader.disconnect();
        }
        fill(broker, &api, way, &tenant, max_bytes);
        assert_other_is_served(broker, &format!("{tenant}-full"));
        broker.restart();
        assert_other_is_served(broker, &format!("{tenant}-restarted"));
        assert_eq!(api.delete(&path).status, 202);
        broker.until(&format!("the deletion of {tenant}"), || api.get(&path).status == 404);
    }
    broker.restart();
    assert_other_is_served(broker, "last");
}

#[test]
fn as_root_no_way_of_storing_fills_the_disk_of_a_node() {
    const DISK_BYTES: usize = 20 << 20;
    let mut broker = Broker::prepared();
    broker.configure(&format!("{COMMON}{NODE}reserve_bytes = '2MiB'\n"));
    let _disk = Disk::mount(&broker.data_dir(), DISK_BYTES as u64).expect("a tmpfs");
    broker.launch();
    fill_and_delete(&mut broker, &ALL_WAYS, DISK_BYTES);
}

#[test]
fn as_root_no_way_of_storing_fills_the_disk_of_a_cluster() {
    let ip = fresh_ip();
    let role = core_config(1, 1, ip).replace("'core'", "'core,edge'");
    let mut broker = member(&format!("{role}\nmax_bytes = '64MiB'\n{COMMON}"), ip);
    let _disk = Disk::mount(&broker.data_dir(), 128 << 20).expect("a tmpfs");
    broker.launch();
    // This halves the smallest store that a cluster can have.
    let api = Api::bootstrap(&broker);
    create_tenant(&api, "idle");
    api.run(&["limit", "set", "reserved_storage", "32MiB", "-t", "idle"]);
    fill_and_delete(&mut broker, &ALL_WAYS, 64 << 20);
}

#[test]
fn wills_and_retained_messages_count_against_the_maximum_size_of_a_node() {
    let mut broker = Broker::with(&format!("{COMMON}{NODE}max_bytes = '16MiB'\n"));
    fill_and_delete(&mut broker, &[Way::Wills, Way::Retained], 16 << 20);
}

#[test]
fn a_tenant_is_deleted_although_its_retained_topics_exceed_a_commit() {
    let broker = Broker::with(&format!("{COMMON}{NODE}"));
    let api = Api::bootstrap(&broker);
    create_tenant(&api, "wordy");
    let mut writer = of_tenant("wordy", "writer").open(&broker);
    let level = "x".repeat(3000);
    for number in 0..200 {
        assert_eq!(writer.retain(&format!("{number}/{level}"), vec![b'x'], 1), 0);
    }
    let path = "/api/v1/tenants/wordy";
    assert_eq!(api.delete(path).status, 202);
    broker.until("the deletion", || api.get(path).status == 404);
}

/// Has the tenants fill their shares with delayed publishes, all of which must arrive.
fn fill_with_delayed_and_receive(broker: &Broker, tenants: &[&str], steps: usize, bytes: usize) {
    let api = Api::bootstrap(broker);
    let mut writers = Vec::new();
    for tenant in tenants {
        create_tenant(&api, tenant);
        let mut reader = of_tenant(tenant, "reader").persistent().open(broker);
        assert_eq!(reader.subscribe("t", 1), 1);
        reader.disconnect();
        writers.push((of_tenant(tenant, "writer").open(broker), 0_usize));
    }
    for _ in 0..steps {
        for (writer, accepted) in &mut writers {
            *accepted += usize::from(writer.publish("$delayed/5/t", vec![b'x'; bytes], 1) == 0);
        }
    }
    assert!(writers.iter().all(|(_, accepted)| *accepted > 0));
    let mut readers =
        Vec::from_iter(tenants.iter().map(|tenant| of_tenant(tenant, "reader").persistent().open(broker)));
    for step in 0..steps {
        for (reader, (_, accepted)) in readers.iter_mut().zip(&writers) {
            if step < *accepted {
                assert_eq!(reader.message().text().len(), bytes);
            }
        }
    }
}

#[test]
fn delayed_publishes_that_fill_the_shares_of_a_node_are_published() {
    let broker = Broker::with(&format!("{COMMON}{NODE}max_bytes = '8MiB'\n"));
    fill_with_delayed_and_receive(&broker, &["first", "second"], 70, STEP_BYTES);
}

#[test]
fn delayed_publishes_that_fill_a_share_of_a_cluster_are_published() {
    const BYTES: usize = 500_000;
    let servers = Servers::start(1);
    let broker = edge(&servers, "a", 2, &format!("max_bytes = '64MiB'\n{COMMON}"));
    let api = Api::bootstrap(&broker);
    create_tenant(&api, "idle");
    api.run(&["limit", "set", "reserved_storage", "32MiB", "-t", "idle"]);
    create_tenant(&api, "planner");
    let mut reader = of_tenant("planner", "reader").persistent().open(&broker);
    assert_eq!(reader.subscribe("t", 1), 1);
    reader.disconnect();
    let mut writer = of_tenant("planner", "writer").open(&broker);
    let accepted = (0..70).take_while(|_| writer.publish("$delayed/15/t", vec![b'x'; BYTES], 1) == 0).count();
    assert!((3..70).contains(&accepted), "{accepted}");
    let mut reader = of_tenant("planner", "reader").persistent().open(&broker);
    assert!(reader.messages(3).iter().all(|message| message.text().len() == BYTES));
}

#[test]
fn large_wills_are_bounded_by_log_bytes_and_their_clients_can_return() {
    for broker in node_and_cluster("[tenant.default.limits]\nlog_bytes = '1MiB'") {
        let leave = |number: usize| leave_will(&broker, Connect::v5(&format!("device{number}")));
        // 17 of them fit, and each of two edges can admit that many before it knows the other's.
        let refusal = (0..=34).map(|number| (number, leave(number))).find(|(_, code)| *code != 0);
        let (accepted, code) = refusal.expect("a refusal");
        assert_eq!(code, QUOTA_EXCEEDED);
        assert!(accepted >= 15, "{accepted} wills");
        assert_eq!(leave(0), 0);
        Connect::v5("small").persistent().will("will", "gone", 1, false).open(&broker);
    }
}
