//! Drop statistics, tested over TCP and HTTP: each dropped message is reported to its own tenant with the client, topic
//! and reason.

use crate::support::{assert_contains, sh};
use mast_tests::client::Out;
use mast_tests::{Api, Broker, Client, Connect, Property, Version};
use serde_json::{Value, json};

const VERSIONS: [(Version, &str); 2] = [(Version::V311, "old"), (Version::V5, "new")];
const TENANTS: [(&str, u16); 2] = [("acme", 1883), ("globex", 1884)];

/// Starts a broker with two tenants, each with its own listener. Publishing to `locked/#` is denied.
fn broker() -> (Broker, Api) {
    let broker = Broker::with(
        "[limits]\nsocket_buffer = \"4KiB\"\n[offline]\nmax_messages = 5\n[mqtt]\nmax_inflight = 1\n\
         [listener.acme]\nbind = [\"{ip}\"]\nport = 1883\ntenant = \"acme\"\nallow_anonymous = true\n\
         [listener.globex]\nbind = [\"{ip}\"]\nport = 1884\ntenant = \"globex\"\nallow_anonymous = true\n\
         [tenant.acme]\n[tenant.globex]\n",
    );
    let api = Api::bootstrap(&broker);
    let rules = json!({ "rules": [
        { "name": "locked", "effect": "deny", "action": "publish", "topics": ["locked/#"] },
        { "name": "rest", "effect": "allow", "action": "all" },
    ] });
    for (tenant, _) in TENANTS {
        api.put(&format!("/api/v1/tenants/{tenant}/rules"), &rules).ok();
    }
    (broker, api)
}

fn open(broker: &Broker, port: u16, connect: &Connect) -> Client {
    connect.open_on(mast_tests::ws::tcp(broker.at(port)))
}

fn drops(api: &Api, tenant: &str, query: &str) -> Value {
    api.get(&format!("/api/v1/tenants/{tenant}/drops?{query}")).ok()
}

/// Returns the role, topic and count of a client's drops for one reason.
fn client_drops(api: &Api, tenant: &str, reason: &str, client: &str) -> Option<(String, String, u64)> {
    let all = drops(api, tenant, &format!("reason={reason}&client={client}"));
    let items = all["items"].as_array().expect("items");
    assert!(items.len() < 2, "{all}");
    let text = |item: &Value, name: &str| item[name].as_str().unwrap_or_default().to_owned();
    items.first().map(|i| (text(i, "role"), text(i, "topic"), i["count"].as_u64().unwrap_or_default()))
}

fn entry(role: &str, topic: &str, count: u64) -> Option<(String, String, u64)> {
    Some((role.to_owned(), topic.to_owned(), count))
}

#[test]
fn every_drop_is_reported_to_its_tenant_with_reason_client_and_topic() {
    let (broker, api) = broker();
    let mut busy = Vec::new();
    for (tenant, port) in TENANTS {
        for (version, label) in VERSIONS {
            let name = |what: &str| format!("{what}-{label}-{tenant}");
            let connect = |what: &str| Connect::new(version, &name(what));
            let mut sender = open(&broker, port, &connect("sender"));
            // A publish that is not authorized.
            sender.publish("locked/x", "secret", 1);
            sender.publish("locked/x", "secret", 0);
            sender.ping();
            let denied = drops(&api, tenant, &format!("reason=not_authorized&client={}", name("sender")));
            let by_qos = denied["items"].as_array().map_or(0, Vec::len);
            assert_eq!(by_qos, 2, "one for each QoS: {denied}");
            // More messages than an offline session may queue.
            let offline = connect("away").persistent();
            let mut client = open(&broker, port, &offline);
            client.subscribe(&format!("kept/{label}"), 1);
            client.disconnect();
            (0..8).for_each(|n| assert!(sender.publish(&format!("kept/{label}"), n.to_string(), 1) < 0x80));
            assert_eq!(open(&broker, port, &offline).message().text(), "3");
            assert_eq!(client_drops(&api, tenant, "offline_limit", &name("away")), entry("receiver", "", 3));
            // A client that does not read.
            let mut slow = open(&broker, port, &connect("slow"));
            slow.subscribe(&format!("live/{label}"), 0);
            broker.until("a full socket", || {
                (0..20).for_each(|_| {
                    sender.publish(&format!("live/{label}"), vec![b'x'; 100_000], 0);
                });
                sender.ping();
                client_drops(&api, tenant, "slow_consumer_qos0", &name("slow")).is_some()
            });
            let (role, topic, _) =
                client_drops(&api, tenant, "slow_consumer_qos0", &name("slow")).expect("a drop");
            assert_eq!((role, topic), ("receiver".to_owned(), format!("live/{label}")));
            // A message that expires while queued behind an unacknowledged one.
            let mut late = open(&broker, port, &connect("late"));
            late.subscribe(&format!("late/{label}"), 1);
            let mut publisher = open(&broker, port, &Connect::v5(&name("publisher")));
            publisher.publish(&format!("late/{label}"), "first", 1);
            let first = late.expect_publish();
            let props = [Property::MessageExpiry(1)];
            let topic = format!("late/{label}");
            publisher.publish_out(&Out {
                topic: &topic,
                payload: b"x",
                qos: 1,
                props: &props,
                ..Out::default()
            });
            busy.push((tenant, name("late"), topic, late, first));
        }
        // Only MQTT 5 clients can announce a maximum packet size.
        let small = Connect::v5(&format!("small-{tenant}")).prop(Property::MaximumPacketSize(100));
        let mut small = open(&broker, port, &small);
        small.subscribe("large", 1);
        let mut sender = open(&broker, port, &Connect::v311("sender"));
        sender.publish("large", [b'x'; 200], 1);
        small.ping();
        let expected = entry("receiver", "large", 1);
        assert_eq!(client_drops(&api, tenant, "too_large_for_client", &format!("small-{tenant}")), expected);
    }
    std::thread::sleep(std::time::Duration::from_millis(1500));
    for (tenant, name, topic, mut late, first) in busy {
        late.acknowledge(&first);
        late.ping();
        assert_eq!(client_drops(&api, tenant, "expired", &name), entry("receiver", &topic, 1));
    }
    for ((tenant, _), (other, _)) in [(TENANTS[0], TENANTS[1]), (TENANTS[1], TENANTS[0])] {
        let own = api.for_tenant(tenant);
        let all = drops(&own, tenant, "limit=1000");
        assert!(!all.to_string().contains(other), "{all}");
        for (reason, count) in
            [("not_authorized", 4), ("offline_limit", 6), ("expired", 2), ("too_large_for_client", 1)]
        {
            assert_eq!(all["totals"][reason], count, "{all}");
            let series =
                |l: &str| l.starts_with("mast_dropped_total{") && l.contains(&format!("\"{reason}\""));
            let metrics = own.get("/metrics").text;
            let counted = metrics
                .lines()
                .filter(|l| series(l))
                .filter_map(|l| l.rsplit(' ').next()?.parse::<f64>().ok());
            assert_eq!(counted.sum::<f64>(), f64::from(count), "{metrics}");
        }
        own.get(&format!("/api/v1/tenants/{other}/drops")).is(404, "missing");
    }
}

#[test]
fn the_drop_list_is_sorted_paginated_and_survives_a_restart() {
    let (mut broker, api) = broker();
    let mut client = open(&broker, 1883, &Connect::v5("c"));
    for (topic, count) in [("locked/a", 3), ("locked/b", 1), ("locked/c", 2)] {
        (0..count).for_each(|_| assert_eq!(client.publish(topic, "x", 1), 0x87));
    }
    let topics = |query: &str| api.get(&format!("/api/v1/tenants/acme/drops?{query}")).items("topic");
    assert_eq!(topics("order=biggest"), ["locked/a", "locked/c", "locked/b"]);
    assert_eq!(topics("topic=locked/b"), ["locked/b"]);
    assert_eq!(topics("topic=other/%23"), Vec::<String>::new());
    let first = drops(&api, "acme", "order=biggest&limit=2");
    let next = first["next"].as_str().expect("a next page").replace('\n', "%0A").replace('/', "%2F");
    assert_eq!(topics(&format!("order=biggest&limit=2&after={next}")), ["locked/b"]);
    api.get("/api/v1/tenants/acme/drops?reason=bad_luck").is(422, "invalid");
    api.get("/api/v1/tenants/acme/drops?topic=a%23").is(422, "invalid");
    let before = drops(&api, "acme", "");
    broker.restart();
    assert_eq!(drops(&api, "acme", ""), before);
    let mut client = open(&broker, 1883, &Connect::v5("c"));
    assert_eq!(client.publish("locked/b", "x", 1), 0x87);
    let after = drops(&api, "acme", "topic=locked/b");
    assert_eq!((&after["items"][0]["count"], &after["totals"]), (&json!(2), &json!({ "not_authorized": 7 })));
    broker.restart();
    assert_eq!(drops(&api, "acme", "topic=locked/b"), after, "nothing is counted twice");
    assert_eq!(drops(&api, "globex", ""), json!({ "totals": {}, "items": [], "total": 0 }));
    assert_contains(&sh(&broker, "mast drops -t globex --totals 2>&1"), &["no dropped messages"]);
}

#[test]
fn a_tenant_recreated_under_the_same_name_starts_with_empty_drop_statistics() {
    let mut broker = Broker::with(
        "[listener.main]\nbind = [\"{ip}\"]\nport = 1883\nallow_anonymous = false\n\
         [limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n",
    );
    let api = Api::bootstrap(&broker);
    let create_tenant = || {
        api.post("/api/v1/tenants", &json!({ "name": "fleet" })).ok();
        api.post("/api/v1/tenants/fleet/users", &json!({ "name": "ann", "password": "pw" })).ok();
    };
    create_tenant();
    let nothing = json!({ "rules": [{ "name": "all", "effect": "deny", "action": "all" }] });
    api.put("/api/v1/tenants/fleet/rules", &nothing).ok();
    let lose = |broker: &Broker| {
        assert_eq!(Connect::v5("c").login("ann", "pw").open(broker).publish("t", "x", 1), 0x87);
    };
    lose(&broker);
    broker.restart();
    lose(&broker);
    assert_eq!(drops(&api, "fleet", "")["totals"], json!({ "not_authorized": 2 }));
    api.delete("/api/v1/tenants/fleet");
    broker.until("the tenant to be gone", || api.get("/api/v1/tenants/fleet").status == 404);
    create_tenant();
    assert_eq!(drops(&api, "fleet", ""), json!({ "totals": {}, "items": [], "total": 0 }));
    broker.restart();
    assert_eq!(drops(&api, "fleet", ""), json!({ "totals": {}, "items": [], "total": 0 }));
}
