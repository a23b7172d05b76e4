//! A service receives from its tenants and publishes into them, and reaches nothing else.

use crate::admin::apply::put;
use crate::support::{assert_contains, login, node_and_cluster, sh, sh_fails};
use mast_core::codec::{PacketType, Property};
use mast_tests::certs::{self, Authority};
use mast_tests::client::Out;
use mast_tests::http::{Response, Server};
use mast_tests::ws::{self, Ws};
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::{Value, json};

pub const LISTENER: &str = "[listener.main]\nbind = ['{ip}']\nport = 1883\nservices = true\n";
pub const USER: &str = "_global:backend";
pub const SECRET: &str = "mast_0123456789abcdefghijklmnopqrstuvwxyz";

pub fn add_tenant(api: &Api, name: &str, plan: Option<&str>) {
    api.post("/api/v1/tenants", &json!({ "name": name, "plan": plan })).ok();
    api.post(&format!("/api/v1/tenants/{name}/users"), &json!({ "name": "dev", "password": "pw" })).ok();
}

pub fn device(broker: &Broker, tenant: &str) -> Client {
    Connect::v5("").login(&format!("{tenant}:dev"), "pw").open(broker)
}

fn secret_of(api: &Api, arguments: &str) -> String {
    let output = api.run(&Vec::from_iter(arguments.split(' ')));
    let created: Value = serde_json::from_str(&output).expect("JSON");
    created["secret"].as_str().expect("a secret").to_owned()
}

/// Creates the tenant acme with the plan pro, the tenant other without one, and a service for that plan. Returns its secret.
pub fn set_up(api: &Api) -> String {
    api.run(&["plan", "create", "pro"]);
    add_tenant(api, "acme", Some("pro"));
    add_tenant(api, "other", None);
    secret_of(
        api,
        "service create backend --plans pro --topics tele/# --subscribe state/# --publish cmd/# --json",
    )
}

fn subscribed(mut client: Client) -> Client {
    assert_eq!(client.subscribe("+/tele/#", 1), 1);
    client
}

pub fn replica(broker: &Broker, secret: &str) -> Client {
    subscribed(Connect::v5("").login(USER, secret).open(broker))
}

pub fn assert_next(client: &mut Client, topic: &str, payload: &str) {
    let message = client.message();
    assert_eq!((message.topic.as_str(), message.text()), (topic, payload));
}

#[test]
fn a_service_stays_within_its_selector_and_grants() {
    for broker in node_and_cluster(LISTENER) {
        let api = Api::bootstrap(&broker);
        let secret = set_up(&api);
        let mut acme = device(&broker, "acme");
        let mut other = device(&broker, "other");
        other.publish("tele/1", "unselected", 1);
        acme.publish("secret", "not granted", 1);
        acme.retain("state/1", "on", 1);
        acme.publish_out(&Out {
            topic: "tele/1",
            payload: b"early",
            qos: 1,
            props: &[Property::ResponseTopic("other/cmd/1")],
            ..Out::default()
        });
        let mut backend = replica(&broker, &secret);
        let message = backend.message();
        assert_eq!((message.topic.as_str(), message.text()), ("acme/tele/1", "early"));
        assert_eq!(message.props.response_topic.as_deref(), Some("acme/other/cmd/1"));
        for filter in ["#", "+/secret", "other/tele/#", "nobody/tele/#", "+/$SYS/#"] {
            assert_eq!(backend.subscribe(filter, 1), 0x87, "{filter}");
        }
        assert_eq!(backend.subscribe("acme/state/+", 2), 1);
        assert_next(&mut backend, "acme/state/1", "on");

        for client in [&mut acme, &mut other] {
            assert_eq!(client.subscribe("cmd/#", 1), 1);
        }
        for topic in ["other/cmd/1", "nobody/cmd/1", "acme/tele/1", "cmd/1"] {
            assert_eq!(backend.publish(topic, "refused", 1), 0x87, "{topic}");
        }
        for (response_topic, code) in [("other/state/1", 0x87), ("acme/state/2", 0)] {
            let props = [Property::ResponseTopic(response_topic)];
            assert_eq!(
                backend.publish_out(&Out {
                    topic: "acme/cmd/1",
                    payload: b"go",
                    qos: 1,
                    props: &props,
                    ..Out::default()
                }),
                code
            );
        }
        assert_eq!(acme.message().props.response_topic.as_deref(), Some("state/2"));
        other.assert_quiet();
        assert_eq!(other.subscribe("$share/$service:backend:tele%2F%23/tele/#", 1), 0x87);
        let tenant_admin = api.for_tenant("acme");
        tenant_admin.get("/api/v1/services/backend").is(403, "scope");
        let queue = "/api/v1/tenants/acme/groups/$service:backend:tele%252F%2523/queue?filter=tele/%23";
        tenant_admin.delete(queue).is(403, "owned_by_operator");
        assert!(api.get("/api/v1/audit").items("action").contains(&"login".to_owned()));
    }
}

#[test]
fn tenants_come_and_go_and_a_reused_name_inherits_nothing() {
    for broker in node_and_cluster(LISTENER) {
        let api = Api::bootstrap(&broker);
        let secret = set_up(&api);
        let mut backend =
            subscribed(Connect::v5("").login(USER, &secret).prop(Property::ReceiveMaximum(1)).open(&broker));
        let mut acme = device(&broker, "acme");
        for _ in 0..3 {
            acme.publish("tele/1", "old", 1);
        }
        let held = backend.expect_publish();
        api.run(&["tenant", "delete", "acme", "--wait"]);
        add_tenant(&api, "acme", Some("pro"));
        let mut acme = device(&broker, "acme");
        acme.publish("tele/1", "first", 1);
        backend.acknowledge(&held);
        assert_next(&mut backend, "acme/tele/1", "first");

        api.run(&["tenant", "suspend", "acme"]);
        assert!(backend.publish("acme/cmd/1", "while suspended", 1) < 0x80);
        api.run(&["tenant", "resume", "acme"]);
        backend.disconnect();
        api.patch("/api/v1/tenants/acme", &json!({ "plan": null })).ok();
        let mut backend = replica(&broker, &secret);
        assert_eq!(backend.publish("acme/cmd/1", "x", 1), 0x87);
        api.delete("/api/v1/plans/pro").is(409, "in_use");
        api.patch("/api/v1/tenants/acme", &json!({ "plan": "pro" })).ok();
        device(&broker, "acme").publish("tele/1", "again", 1);
        assert_next(&mut backend, "acme/tele/1", "again");
    }
}

#[test]
fn a_killed_replicas_messages_go_to_another_in_order() {
    for broker in node_and_cluster(LISTENER) {
        let secret = set_up(&Api::bootstrap(&broker));
        let mut first = replica(&broker, &secret);
        let mut acme = device(&broker, "acme");
        for number in 0..20 {
            acme.publish("tele/1", number.to_string(), 1);
        }
        first.messages(5);
        first.expect_publish();
        let mut second = subscribed(Connect::v311("second").login(USER, &secret).open(&broker));
        first.ping();
        first.reset();
        for number in 5..20 {
            assert_next(&mut second, "acme/tele/1", &number.to_string());
        }
    }
}

#[test]
fn a_tenants_window_follows_max_inflight() {
    for broker in node_and_cluster(&format!("[mqtt]\nmax_inflight = 200\n{LISTENER}")) {
        let secret = set_up(&Api::bootstrap(&broker));
        let mut acme = device(&broker, "acme");
        for number in 0..=200 {
            acme.publish("tele/1", number.to_string(), 1);
        }
        let mut backend = replica(&broker, &secret);
        let batch = Vec::from_iter((0..200).map(|_| backend.expect_publish()));
        backend.assert_quiet();
        for message in &batch {
            backend.acknowledge(message);
        }
        assert_next(&mut backend, "acme/tele/1", "200");
    }
}

#[test]
fn an_unacknowledged_tenant_is_served_again_and_raises_an_alarm() {
    for broker in node_and_cluster(LISTENER) {
        let api = Api::bootstrap(&broker);
        let secret = set_up(&api);
        add_tenant(&api, "busy", Some("pro"));
        api.run(&["service", "set", "backend", "--ack-timeout", "3s"]);
        let mut busy = device(&broker, "busy");
        let mut backend = replica(&broker, &secret);
        device(&broker, "acme").publish("tele/1", "skipped", 1);
        assert_eq!(backend.expect_publish().text(), "skipped");
        broker.until("the second delivery", || {
            busy.publish("tele/1", "acknowledged", 1);
            backend.message().text() == "skipped"
        });
        backend.disconnect();
        broker.until("the alarm", || {
            let messages = api.get("/api/v1/alarms").items("message");
            messages.iter().any(|message| message.ends_with("the backend's log for tenant acme"))
        });
    }
}

#[test]
fn revocation_closes_connections_and_failed_logins_are_limited() {
    for broker in node_and_cluster(&format!("[limits]\nlogin_rate_per_source = 1\n{LISTENER}")) {
        let api = Api::bootstrap(&broker);
        let old = set_up(&api);
        let replicas = [replica(&broker, &old), replica(&broker, &old)];
        let new = secret_of(&api, "service rotate backend --json");
        for mut replica in replicas {
            replica.expect_end(0x87);
        }
        assert_eq!(login(&broker, USER, &old), 0x86);
        broker.until("the limit on failed logins", || login(&broker, USER, &old) == 0x9F);
        assert_eq!(
            Connect::v5("").login(USER, &new).will("acme/cmd/1", "x", 0, false).attempt(&broker).1.reason(),
            0x87
        );
        let mut backend = replica(&broker, &new);
        api.run(&["service", "set", "backend", "--publish", ""]);
        backend.expect_end(0x98);
        let mut backend = replica(&broker, &new);
        assert_eq!(backend.publish("acme/cmd/1", "x", 1), 0x87);
        api.run(&["service", "delete", "backend"]);
        backend.expect_end(0x87);
    }
}

#[test]
fn a_service_of_the_file_keeps_its_backlog_across_a_crash_and_logs_in_over_tls_and_websocket() {
    let mut broker = Broker::prepared();
    let authority = Authority::new("ca");
    certs::write(broker.dir(), "server", &authority.server(broker.address().ip()));
    let listeners = "[tls]\ncert = '{dir}/server.crt'\nkey = '{dir}/server.key'\n\
        [listener.main]\nbind = ['{ip}']\nport = 1883\nallow_anonymous = true\n\
        [listener.backends]\nbind = ['{ip}']\nport = 8084\nkind = 'ws'\nsecure = true\nservices = true\n";
    broker.configure(&format!(
        "{listeners}[service.backend]\ntenants = ['*']\ntopics = ['tele/#']\nsecret = '{SECRET}'\n"
    ));
    broker.launch();
    let large = "x".repeat(300_000);
    broker.client("device").publish("tele/1", &large, 1);
    assert_eq!(login(&broker, USER, SECRET), 0x87);
    assert_eq!(login(&broker, "nobody", "pw"), 0x86);
    assert_contains(&sh_fails(&broker, "mast service delete backend"), &["owned_by_file"]);
    broker.crash();
    let socket = certs::connect(&certs::client_config(&authority.pem, None), ws::tcp(broker.at(8084)));
    let mut backend = subscribed(Connect::v311("replica").login(USER, SECRET).open_on(Ws::open(socket, "/")));
    assert_next(&mut backend, "default/tele/1", &large);
    broker.until("the metric", || {
        broker.metric("mast_service_messages_total{service=\"backend\",outcome=\"delivered\"}") == 1.0
    });
    broker.configure(listeners);
    assert!(broker.reload());
    backend.expect_closed();
}

#[test]
fn services_are_applied_exported_restored_and_pruned() {
    let broker = Broker::with(LISTENER);
    let file = "[service.backend]\ntenants = ['*']\ntopics = ['tele/#']\n";
    put(&broker, "git/broker.toml", file);
    assert_contains(&sh_fails(&broker, "mast apply -f git"), &["secret or digest is required"]);
    put(&broker, "git/broker.toml", &format!("{file}secret = {{ file = 'secret' }}\n"));
    put(&broker, "git/secret", SECRET);
    sh(&broker, "mast apply -f git; mast publish tele/1 kept");
    let exported = sh(&broker, "mast export again; cat again/broker.toml; mast backup all.backup");
    assert!(exported.contains("[service.backend]") && !exported.contains(SECRET), "{exported}");
    assert_contains(&sh(&broker, "mast apply -f again --prune"), &["No changes."]);

    let mut restored = Broker::prepared();
    restored.configure(LISTENER);
    sh(
        &broker,
        &format!(
            "mkdir -p {0}; mast restore all.backup --data-dir {0} --force",
            restored.data_dir().display()
        ),
    );
    restored.launch();
    assert_next(&mut replica(&restored, SECRET), "default/tele/1", "kept");

    put(&broker, "git/broker.toml", "");
    assert_contains(&sh(&broker, "mast apply -f git --prune"), &["- service backend"]);
    assert_eq!(login(&broker, USER, SECRET), 0x86);
}

#[test]
fn a_secret_is_a_token_for_publishing_only() {
    let broker = Broker::with(LISTENER);
    let api = Api::bootstrap(&broker);
    let service = api.with(&set_up(&api));
    let mut acme = device(&broker, "acme");
    assert_eq!(acme.subscribe("#", 1), 1);
    let message = |tenant: &str, topic: &str| json!({ "tenant": tenant, "topic": topic });
    let messages = [
        message("other", "cmd/1"),
        message("nobody", "cmd/1"),
        message("acme", "secret"),
        message("acme", "cmd/1"),
    ];
    let batch = service.post("/api/v1/publish", &json!({ "messages": messages })).ok();
    assert_eq!(
        [0, 1, 2, 3].map(|index| batch["results"][index]["status"].clone()),
        [403, 403, 403, 204].map(Value::from)
    );
    assert_eq!(acme.message().topic, "cmd/1");
    for path in
        ["/api/v1/tenants", "/api/v1/scope", "/api/v1/services/backend", "/api/v1/tenants/acme/retained"]
    {
        service.get(path).is(403, "scope");
    }
    let spying = json!({ "topic": "cmd/1", "response_topic": "secret" });
    service.post("/api/v1/tenants/acme/request?uncorrelated=true", &spying).is(403, "denied");
    std::thread::scope(|scope| {
        let request =
            scope.spawn(|| service.post("/api/v1/tenants/acme/request", &json!({ "topic": "cmd/2" })).status);
        let command = acme.message();
        let props =
            [Property::CorrelationData(command.props.correlation.as_deref().expect("Correlation Data"))];
        acme.send_publish(&Out { topic: "cmd/2/reply", props: &props, ..Out::default() });
        acme.expect(PacketType::Publish);
        assert_eq!(request.join().expect("the request"), 200);
    });
    api.run(&["service", "rotate", "backend"]);
    service.post("/api/v1/tenants/acme/publish", &json!({ "topic": "cmd/1" })).is(401, "token_unknown");
}

#[test]
fn a_request_that_loses_its_access_never_says_that_a_delivered_command_was_not_published() {
    for change in
        ["tenant set acme --plan free", "service set backend --publish other/#", "service rotate backend"]
    {
        let broker = Broker::with(LISTENER);
        let api = Api::bootstrap(&broker);
        let service = api.with(&set_up(&api));
        api.run(&["plan", "create", "free"]);
        let mut acme = device(&broker, "acme");
        assert_eq!(acme.subscribe("cmd/1", 1), 1);
        std::thread::scope(|scope| {
            let path = "/api/v1/tenants/acme/request?timeout=25";
            let waiting = scope.spawn(|| service.post(path, &json!({ "topic": "cmd/1" })));
            acme.message();
            api.run(&Vec::from_iter(change.split(' ')));
            waiting.join().expect("the request").is(424, "no_reply");
        });
    }
}

#[test]
fn a_tenant_whose_group_cannot_subscribe_stays_closed_and_raises_an_alarm() {
    let broker = Broker::with(LISTENER);
    let api = Api::bootstrap(&broker);
    set_up(&api);
    let deny = json!({ "name": "closed", "effect": "deny", "action": "subscribe", "topics": ["tele/#"] });
    api.put_confirmed("/api/v1/rules", &json!({ "rules": [deny] })).ok();
    api.post("/api/v1/tenants", &json!({ "name": "late", "plan": "pro" })).is(409, "not_started");
    let has_alarm = || api.get("/api/v1/alarms").items("kind").contains(&"service".to_owned());
    let is_starting = || api.get("/api/v1/tenants/late").ok()["state"] == "starting";
    broker.until("the alarm", has_alarm);
    assert!(is_starting());
    api.delete("/api/v1/rules").ok();
    broker.until("the tenant's start", || !is_starting() && !has_alarm());
}

#[test]
fn the_sessions_of_services_and_shared_connectors_are_not_counted() {
    let config = format!("{LISTENER}[connectors]\nallow = ['127.0.0.0/8']\n[usage]\nsave_interval = '1s'\n");
    for (broker, is_cluster) in node_and_cluster(&config).zip([false, true]) {
        let server = Server::start(|_| Response::ok(json!({})));
        let api = Api::bootstrap(&broker);
        let mut backend = replica(&broker, &set_up(&api));
        let url = format!("url={}", server.url("/"));
        api.run(&["connector", "create", "--shared", "db", &url, "topics=tele/#", "tenants=acme"]);
        let mut acme = device(&broker, "acme");
        acme.publish("tele/1", "x", 1);
        assert_next(&mut backend, "acme/tele/1", "x");
        broker.until("the connector's request", || !server.seen().is_empty());

        broker.until("only the device is counted", || {
            let metrics = ["mast_tenant_connections", "mast_tenant_sessions"];
            metrics.iter().all(|name| broker.metric(&format!("{name}{{tenant=\"acme\"}}")) == 1.0)
        });
        let sum = |path: &str, list: &str, field: &str| -> u64 {
            let page = api.get(path).ok();
            page[list].as_array().expect("rows").iter().filter_map(|row| row[field].as_u64()).sum()
        };
        let peak = || sum("/api/v1/usage?period=total&tenant=acme", "items", "peak_connections");
        broker.until("the device's usage", || peak() > 0);
        assert_eq!(peak(), 1);
        if is_cluster {
            assert_eq!(sum("/api/v1/cluster", "nodes", "clients"), 1);
        }
        assert_eq!(api.get("/api/v1/tenants/acme/groups").items("order"), ["topic"]);
    }
}
