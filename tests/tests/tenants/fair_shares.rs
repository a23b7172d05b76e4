//! With default tenant limits, a tenant that fills the memory budget or the store is refused, and the others are served.

use crate::support::*;
use mast_core::codec::{PacketType, SubOptions};
use mast_tests::{Api, Broker, Connect, ReceivedPacket};
use serde_json::json;

const TENANTS: &str = "[node]\nshards = 8\n";
const QUOTA_EXCEEDED: u8 = 0x97;
const SERVER_BUSY: u8 = 0x89;

/// A broker with the tenants `a` and `b`, each with a user of that name.
fn start(config: &str) -> (Broker, Api) {
    let broker = Broker::with(&format!("{TENANTS}{config}"));
    let api = Api::bootstrap(&broker);
    for name in ["a", "b"] {
        api.post("/api/v1/tenants", &json!({ "name": name })).ok();
        api.post(&format!("/api/v1/tenants/{name}/users"), &json!({ "name": name, "password": "secret" }))
            .ok();
    }
    (broker, api)
}

fn of_tenant(tenant: &str, client: &str) -> Connect {
    Connect::v5(client).login(tenant, "secret")
}

/// Repeats a request until the broker refuses it, and returns the number that it accepted and its Reason String.
fn until_refused(most: usize, mut request: impl FnMut(usize) -> (u8, ReceivedPacket)) -> (usize, String) {
    let refused = (0..most).map(|n| (n, request(n))).find(|(_, (code, _))| *code >= 0x80);
    let (accepted, (code, response)) = refused.expect("a refusal");
    assert_eq!(code, QUOTA_EXCEEDED);
    (accepted, response.props().reason_string().unwrap_or_default().to_owned())
}

/// A new client of `b` can subscribe, retain and receive.
fn assert_b_is_served(broker: &Broker) {
    let mut client = of_tenant("b", "quiet").persistent().open(broker);
    assert_eq!(client.subscribe("t/#", 1), 1);
    assert_eq!(client.retain("t/1", "hello", 1), 0);
    assert_eq!(client.message().text(), "hello");
    client.disconnect();
}

fn alarms(api: &Api, kind: &str) -> String {
    let alarms = api.get("/api/v1/alarms").ok();
    let of_memory = alarms["items"].as_array().expect("a list").iter().filter(|alarm| alarm["kind"] == kind);
    of_memory.map(|alarm| alarm["message"].to_string()).collect()
}

#[test]
fn a_tenant_that_fills_the_memory_budget_with_retained_topics_is_refused_alone() {
    let (broker, api) = start("[limits]\nmemory_budget = '224MiB'\nmemory_refuse_percent = 60\n");
    let mut writer = of_tenant("a", "writer").open(&broker);
    let topic = |n: usize| format!("{n:04000}");
    let (_, why) = until_refused(4000, |n| {
        writer.send_bytes(&Vec::from_iter(
            (1..=32).flat_map(|id| retain(&topic(32 * n + usize::from(id)), id, "x")),
        ));
        let acks = Vec::from_iter((0..32).map(|_| writer.expect(PacketType::PubAck)));
        acks.into_iter().map(|ack| (ack.reason(), ack)).max_by_key(|(code, _)| *code).expect("32 of them")
    });
    assert_contains(&why, &["limits.memory_budget"]);
    // The usage now varies around the threshold. A lower one makes the pressure steady, from the first measurement that
    // uses it. The changed budget marks that measurement.
    broker.configure(&format!("{TENANTS}[limits]\nmemory_budget = '225MiB'\nmemory_refuse_percent = 10\n"));
    assert!(broker.reload());
    broker.until("the new limits", || broker.metric("mast_memory_budget_bytes") > f64::from(224 << 20));
    broker.until("a is refused, and told the setting", || {
        let refusal = of_tenant("a", "more").attempt(&broker).1;
        refusal.reason() == SERVER_BUSY
            && refusal.props().reason_string().is_some_and(|why| why.contains("limits.memory_budget"))
    });

    assert_b_is_served(&broker);
    assert_contains(&alarms(&api, "memory"), &["largest tenants: a (", "mostly retained messages"]);
    assert_contains(&alarms(&api.for_tenant("a"), "memory"), &["its share of the memory budget"]);
    assert_eq!(alarms(&api.for_tenant("b"), "memory"), "");
    assert!(writer.retain(&topic(1), "", 1) < 0x80, "deleting stays possible");
}

#[test]
fn a_tenant_that_fills_the_memory_budget_with_subscriptions_is_refused_alone() {
    let (broker, _) = start("[limits]\nmemory_budget = '224MiB'\nmemory_refuse_percent = 60\n");
    let mut clients = Vec::from_iter((0..32).map(|n| of_tenant("a", &format!("c{n}")).open(&broker)));
    let (_, why) = until_refused(2000, |n| {
        let filters = Vec::from_iter((0..20).map(|at| format!("{n}/{at:04000}")));
        let filters = Vec::from_iter(filters.iter().map(|filter| (filter.as_str(), SubOptions::default())));
        let client = &mut clients[n % 32];
        client.send_subscribe(&filters, &[]);
        let ack = client.expect(PacketType::SubAck);
        (ack.codes()[19], ack)
    });
    assert_contains(&why, &["limits.memory_budget"]);
    assert_b_is_served(&broker);
}

#[test]
fn a_tenant_that_holds_memory_in_unfinished_packets_loses_those_connections() {
    let (broker, _) =
        start("[limits]\nmemory_budget = '256MiB'\nmemory_refuse_percent = 50\nmemory_pause_percent = 55\n");
    let packet = publish("t", 1, &"x".repeat(4_000_000));
    let sockets = Vec::from_iter((0..60).map(|n| {
        let socket = broker.tcp();
        let client = of_tenant("a", &format!("c{n}")).open_on(socket.try_clone().expect("a descriptor"));
        (socket, client)
    }));
    std::thread::scope(|scope| {
        let packet = &packet[..packet.len() - 1];
        for (socket, _) in &sockets {
            // The write fails if the broker closes the connection.
            scope.spawn(move || std::io::Write::write_all(&mut &*socket, packet).is_ok());
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        broker.until("publishers are paused", || broker.metric_sum("mast_memory_pressure") >= 2.0);
        assert_b_is_served(&broker);
        broker.until("a connection is shed", || {
            broker.metric("mast_connections_cut_total{reason=\"memory\"}") > 0.0
        });
        sockets.iter().for_each(|(socket, _)| socket.shutdown(std::net::Shutdown::Both).unwrap_or_default());
    });
}

const SMALL_STORE: &str = "[store]\nmax_bytes = '16MiB'\nsegment_size = '1MiB'\n";

/// Fills a tenant's backlog until it is refused, and returns its size in MiB.
fn fill_backlog(broker: &Broker, tenant: &str) -> f64 {
    let mut offline = of_tenant(tenant, "offline").persistent().open(broker);
    offline.subscribe("backlog", 1);
    offline.disconnect();
    let (mut writer, packet) =
        (of_tenant(tenant, "writer").open(broker), publish("backlog", 1, &"x".repeat(1 << 16)));
    let (accepted, why) = until_refused(1000, |_| {
        writer.send_bytes(&packet);
        let ack = writer.expect(PacketType::PubAck);
        (ack.reason(), ack)
    });
    assert_contains(&why, &["its share of the store"]);
    accepted as f64 / 16.0
}

#[test]
fn a_tenant_that_fills_the_store_with_a_backlog_is_refused_alone() {
    let (broker, api) = start(SMALL_STORE);
    assert!(fill_backlog(&broker, "a") > 10.0);
    for viewer in [&api, &api.for_tenant("a")] {
        assert_contains(&alarms(viewer, "storage"), &["no room for the tenant", "store.max_bytes"]);
    }
    assert_eq!(alarms(&api.for_tenant("b"), "storage"), "");
    assert!(broker.metric("mast_storage_share_refusals_total") > 0.0);
    // What b consumes is reclaimed, so it can write more than the space that is left.
    let mut client = of_tenant("b", "busy").persistent().open(&broker);
    client.subscribe("work", 1);
    for _ in 0..12 {
        for _ in 0..8 {
            assert_eq!(client.publish("work", vec![b'x'; 1 << 15], 1), 0);
            client.message();
        }
        let api = Api::bootstrap(&broker);
        broker.until("b's log is trimmed", || {
            api.get("/api/v1/tenants/b/limits/log_bytes").ok()["used"].as_u64() < Some(1 << 19)
        });
    }
}

#[test]
fn reserved_storage_is_left_to_its_tenant() {
    let (mut broker, api) = start(SMALL_STORE);
    api.run(&["limit", "set", "reserved_storage", "6MiB", "-t", "b"]);
    broker.restart();
    assert!(fill_backlog(&broker, "a") < 9.0);
    assert!(fill_backlog(&broker, "b") > 5.5);
}

#[test]
fn weights_and_reservations_are_validated_and_shown_with_their_source() {
    let (mut broker, api) = start("[tenant.c.limits]\nweight = 3");
    let path = |tenant: &str| format!("/api/v1/tenants/{tenant}/limits/weight");
    api.put(&path("a"), &json!({ "value": 5 })).ok();
    for (caller, tenant, change, status) in [
        (&api, "a", json!({ "value": 0 }), 422),
        (&api, "a", json!({ "value": 2, "observe": true }), 422),
        (&api, "c", json!({ "value": 2 }), 409),
        (&api.for_tenant("a"), "a", json!({ "value": 1000 }), 403),
    ] {
        assert_eq!(caller.put(&path(tenant), &change).status, status, "{tenant}: {change}");
    }
    broker.restart();
    let shown = |tenant| ["value", "source"].map(|field| api.get(&path(tenant)).ok()[field].clone());
    assert_eq!(
        ["a", "b", "c"].map(shown),
        [[json!(5), json!("api")], [json!(null), json!("none")], [json!(3), json!("file")]]
    );
    api.run(&["limit", "remove", "weight", "-t", "a"]);
    assert_eq!(shown("a")[0], json!(null));
}

#[test]
fn stalled_readers_of_one_tenant_cost_another_tenant_no_qos_0_message() {
    const READERS: usize = 32;
    let (broker, _) = start("[limits]\nmemory_budget = '256MiB'\nstall_timeout = '10m'\n");
    let mut pausing = of_tenant("b", "reader").open(&broker);
    pausing.subscribe("burst/#", 0);
    let _stalled = Vec::from_iter((0..READERS).map(|number| {
        let mut reader = of_tenant("a", &format!("reader{number}")).open(&broker);
        reader.subscribe(&format!("to/{number}"), 0);
        reader
    }));
    let mut flooder = of_tenant("a", "flooder").open(&broker);
    // Once a whole round is dropped, the backlogs hold as much as the budget lets them.
    broker.until("full backlogs", || {
        let before = broker.dropped("slow_consumer_qos0");
        for number in 0..4 * READERS {
            flooder.publish(&format!("to/{}", number % READERS), vec![0; 100_000], 0);
        }
        flooder.ping();
        broker.dropped("slow_consumer_qos0") >= before + (4 * READERS) as f64
    });
    let mut writer = of_tenant("b", "writer").open(&broker);
    for number in 0..600 {
        writer.publish(&format!("burst/{number}"), vec![0; 11_000], 0);
    }
    writer.ping();
    for number in 0..600 {
        assert_eq!(pausing.message().topic, format!("burst/{number}"));
    }
}
