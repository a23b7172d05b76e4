//! A shared connector names the tenant in every format, whatever a device claims.

use crate::connectors::databases::settings;
use crate::connectors::integrations::{envelopes, stream_messages};
use crate::connectors::recipes::clickhouse;
use crate::connectors::shared_setup::{Deployment, PATH, deployments, named_tenants};
use crate::support::{assert_contains, publish, publish_many, sh};
use mast_tests::Property;
use mast_tests::client::Out;
use mast_tests::http::{Request, Response, Server};
use mast_tests::influx::Influx;
use mast_tests::kafka::{Kafka, Listener};
use mast_tests::nats::Servers;
use mast_tests::postgres::Postgres;
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub const TENANTS: [&str; 2] = ["acme", "bolt"];
/// Sends `t/1` to `t.TENANT.1`.
const NATS_ROUTE: &str = "# out 1 t/ t/%t/";

/// Each tenant publishes a message that claims to be the other's, with the same topic and `id`. Only `sender` is true.
fn deliver_forgeries(deployment: &Deployment) {
    for (tenant, other) in TENANTS.into_iter().zip(TENANTS.into_iter().rev()) {
        let text = format!("hello\n[{other}] hello");
        let payload = json!({ "sender": tenant, "tenant": other, "id": "same", "text": text }).to_string();
        let props = ["Mast-Tenant", "mast_tenant", "tenant"].map(|name| Property::UserProperty(name, other));
        let message =
            Out { topic: "t/1", payload: payload.as_bytes(), qos: 1, props: &props, ..Out::default() };
        assert_eq!(deployment.client(tenant).publish_out(&message), 0);
        deployment.until_counts(tenant, 1, 0);
    }
    deployment.unshare();
}

fn deliver_with(deployment: &Deployment, settings: Value) {
    deployment.share(settings);
    deliver_forgeries(deployment);
}

fn parse(text: &str) -> Value {
    serde_json::from_str(text).expect("JSON")
}

#[test]
fn each_row_in_postgresql_has_its_tenant() {
    let database = Postgres::start();
    let replace_table =
        |columns: &str| database.sql(&format!("DROP TABLE IF EXISTS r; CREATE TABLE r ({columns})"));
    let assert_names = |value: &str| {
        assert_eq!(
            database.sql(&format!("SELECT tenant, {value} FROM r ORDER BY 1")),
            "acme|acme\nbolt|bolt"
        );
    };
    let sender = "sender=payload.sender";
    for deployment in deployments() {
        deployment.add_tenants(&TENANTS);
        database.sql("DROP TABLE IF EXISTS r");
        deployment.share(settings(&database, json!({ "table": "r" })));
        database.sql(deployment.view("acme")["ddl"].as_str().expect("a statement"));
        deliver_forgeries(&deployment);
        assert_names("payload ->> 'sender'");

        replace_table(
            "id uuid UNIQUE, sender text, tenant text, setting text DEFAULT current_setting('mast.tenant')",
        );
        deliver_with(&deployment, settings(&database, json!({ "table": "r", "columns": [sender] })));
        assert_names("sender");
        assert_names("setting");

        replace_table(
            "id uuid, time timestamptz, topic text, sender text, tenant text, PRIMARY KEY (tenant, topic)",
        );
        let upsert = json!({ "table": "r", "columns": ["topic", sender], "upsert": ["topic"] });
        deliver_with(&deployment, settings(&database, upsert));
        assert_names("sender");

        // With this key, one tenant's row would pass for a repetition of the other's.
        replace_table("id text PRIMARY KEY, sender text, tenant text");
        deployment.share(settings(&database, json!({ "table": "r", "columns": ["id=payload.id", sender] })));
        deployment.until("the advice", || {
            deployment.view("acme")["last_error"]
                .as_str()
                .is_some_and(|error| error.contains(r#"("tenant", "id")"#))
        });
        database.sql("ALTER TABLE r DROP CONSTRAINT r_pkey, ADD PRIMARY KEY (tenant, id)");
        deliver_forgeries(&deployment);
        assert_names("sender");
    }
}

/// The request of each tenant.
fn requests_with(deployment: &Deployment, mut settings: Value) -> Vec<(&'static str, Request)> {
    let server = Server::start(|_| Response::ok(""));
    settings["url"] = json!([server.url("/?query=INSERT")]);
    deliver_with(deployment, settings);
    let seen = server.seen();
    let find = |tenant: &'static str| {
        let request = seen.iter().find(|request| named_tenants(&request.head) == [tenant]);
        (tenant, request.unwrap_or_else(|| panic!("no request of {tenant}: {seen:?}")).clone())
    };
    TENANTS.map(find).into()
}

#[test]
fn each_request_to_a_webhook_or_chat_has_its_tenant() {
    let fields = ["sender=payload.sender"];
    for deployment in deployments() {
        deployment.add_tenants(&TENANTS);
        for (tenant, request) in requests_with(&deployment, json!({})) {
            let envelope = &envelopes(&request.body)[0];
            assert_eq!(envelope["tenant"], tenant);
            assert_eq!(parse(envelope["payload"].as_str().expect("text"))["sender"], tenant);
        }
        for (tenant, request) in requests_with(&deployment, json!({ "format": "raw" })) {
            assert_eq!(parse(&request.body)["sender"], tenant);
        }
        for (tenant, request) in requests_with(&deployment, json!({ "fields": fields })) {
            assert_eq!(parse(&request.body), json!([{ "sender": tenant, "tenant": tenant }]));
        }
        let signed = json!({ "format": "raw", "fields": fields, "hmac_secret": "key" });
        for (tenant, request) in requests_with(&deployment, signed) {
            assert_eq!(parse(&request.body), json!({ "sender": tenant, "tenant": tenant }));
            let header = request.head.split_once("mast-signature: t=").expect("a signature").1;
            let (time, signature) = header.split_once(",v1=").expect("a signature");
            deployment.last().write("signed", &format!("{time}.{}", request.body));
            assert_contains(
                &sh(deployment.last(), "openssl dgst -sha256 -hmac key signed"),
                &[&signature[..64]],
            );
        }
        let chats = requests_with(&deployment, json!({ "format": "slack" }));
        let texts = Vec::from_iter(chats.iter().map(|(_, request)| parse(&request.body)["text"].clone()));
        assert_eq!(texts, ["[acme] hello [bolt] hello", "[bolt] hello [acme] hello"]);
    }
}

#[test]
fn each_point_in_influxdb_and_row_in_clickhouse_has_its_tenant() {
    let influx = Influx::start();
    let mut statements = vec!["CREATE TABLE r (tenant String, sender String) ENGINE = Memory".to_owned()];
    for deployment in deployments() {
        deployment.add_tenants(&TENANTS);
        let name = deployment.name();
        deliver_with(
            &deployment,
            json!({ "url": [influx.write_url()], "format": "influx", "measurement": format!("{name}_%t") }),
        );
        for (tenant, other) in TENANTS.into_iter().zip(TENANTS.into_iter().rev()) {
            let points = influx.query(&format!(
                "SELECT sender, payload_tenant FROM {name}_{tenant} WHERE tenant::tag = '{tenant}'"
            ));
            assert_eq!(points.as_array().map(Vec::len), Some(1), "{points}");
            assert_eq!([&points[0][1], &points[0][2]], [tenant, other]);
        }

        let rows = json!({ "format": "jsoneachrow", "fields": ["sender=payload.sender"] });
        for (_, request) in requests_with(&deployment, rows) {
            statements.push(format!("INSERT INTO r FORMAT JSONEachRow {}", request.body));
        }
    }
    statements.push("SELECT countIf(tenant = sender), count(), uniqExact(tenant) FROM r".to_owned());
    assert_eq!(clickhouse(&statements), "4,4,2");
}

/// The tenant and payload of each message in the stream, which is then emptied.
fn take_messages(deployment: &Deployment, nats: &Servers, count: usize) -> BTreeSet<(String, String)> {
    let mut found = BTreeSet::new();
    deployment.until("the messages in the stream", || {
        let messages = stream_messages(nats).into_iter();
        found = messages.map(|(_, headers, payload)| (named_tenants(&headers).join(","), payload)).collect();
        found.len() >= count
    });
    deployment.until("the stream's deletion", || nats.ask(0, "STREAM.DELETE.s").is_some());
    found
}

#[test]
fn each_nats_message_has_its_tenant_and_a_denial_affects_no_other() {
    const COUNT: usize = 20;
    let users = r#"no_auth_user: all
        authorization { users: [{ user: all, password: p },
        { user: few, password: p, permissions: { publish: { allow: ["t.>"], deny: ["t.*.secret"] } } }] }"#;
    let nats = Servers::configured(1, |_, _, text| format!("{text}{users}"));
    let create_stream = |deployment: &Deployment| {
        let config = json!({ "name": "s", "subjects": ["t.>"] }).to_string();
        deployment.until("the stream", || {
            nats.tell(0, "STREAM.CREATE.s", &config).is_some_and(|response| response.get("error").is_none())
        });
    };
    for deployment in deployments() {
        deployment.add_tenants(&TENANTS);
        create_stream(&deployment);
        deliver_with(&deployment, json!({ "url": nats.urls(), "topics": [NATS_ROUTE], "jetstream": true }));
        for (tenant, payload) in take_messages(&deployment, &nats, 2) {
            assert_eq!(parse(&payload)["sender"], tenant);
        }

        // Both backlogs start together, on one connection.
        create_stream(&deployment);
        deployment.share(json!({ "url": nats.urls(), "topics": [NATS_ROUTE], "username": "few", "password": "p", "enabled": false }));
        let mut expected = BTreeSet::new();
        deployment.client("acme").publish("t/secret", "denied", 1);
        for tenant in TENANTS {
            publish_many(&mut deployment.client(tenant), COUNT, |n, id| {
                publish("t/1", id, &format!("{tenant}-{n}"))
            });
            expected.extend((0..COUNT).map(|n| (tenant.to_owned(), format!("{tenant}-{n}"))));
        }
        deployment.change(&json!({ "enabled": true }));
        deployment.until_counts("acme", COUNT, 1);
        deployment.until_counts("bolt", COUNT, 0);
        assert_eq!(take_messages(&deployment, &nats, expected.len()), expected);
    }
}

/// A node with [`TENANTS`], which has refused a connector with these settings.
fn node_that_refuses(mut settings: Value) -> Deployment {
    let deployment = deployments().next().expect("a node");
    deployment.add_tenants(&TENANTS);
    settings["tenants"] = json!(["*"]);
    settings["topics"] = json!(["t/#"]);
    let response = deployment.api().put(PATH, &json!({ "settings": settings }));
    response.is(422, "invalid");
    assert_contains(&response.text, &["%t"]);
    deployment
}

#[test]
fn a_last_value_stream_keeps_the_value_of_each_tenant() {
    let nats = Servers::start(1);
    let deployment = node_that_refuses(json!({ "url": nats.urls(), "jetstream": true }));
    let config = json!({ "name": "s", "subjects": ["t.>"], "max_msgs_per_subject": 1 }).to_string();
    deployment.until("the stream", || {
        nats.tell(0, "STREAM.CREATE.s", &config).is_some_and(|response| response.get("error").is_none())
    });
    deliver_with(&deployment, json!({ "url": nats.urls(), "topics": [NATS_ROUTE], "jetstream": true }));
    let subjects = Vec::from_iter(stream_messages(&nats).into_iter().map(|(subject, ..)| subject));
    assert_eq!(subjects, ["t.acme.1", "t.bolt.1"]);
}

#[test]
fn a_tenant_cannot_set_the_type_of_anothers_influxdb_field() {
    let influx = Influx::start();
    let deployment = node_that_refuses(json!({ "url": [influx.write_url()], "format": "influx" }));
    deployment.share(json!({ "url": [influx.write_url()], "format": "influx", "measurement": "m_%t" }));
    for (tenant, value) in [("acme", json!("broken")), ("bolt", json!(21.5))] {
        deployment.send(tenant, &json!({ "v": value }).to_string());
        deployment.until_counts(tenant, 1, 0);
        assert_eq!(influx.query(&format!("SELECT v FROM m_{tenant}"))[0][1], value);
    }
}

/// Starting Kafka takes seconds, so the test that kills it calls this. The deployment must have [`TENANTS`].
pub fn each_kafka_record_has_its_tenant(deployment: &Deployment, kafka: &Kafka) {
    for (key_level, key) in [(0, "t/1"), (2, "1")] {
        let topic = format!("{}-{key_level}", deployment.name());
        kafka.create_topic(&topic, 2);
        let url = kafka.url(Listener::Plaintext);
        deliver_with(
            deployment,
            json!({ "url": [url], "kafka_topic": topic, "key_level": key_level, "timeout": "1m" }),
        );
        let mut senders = BTreeSet::new();
        for record in kafka.records(&topic) {
            let sender = parse(&record.value)["sender"].as_str().expect("text").to_owned();
            assert_eq!(record.key, format!("{sender}/{key}"));
            assert_eq!(record.headers["Mast-Tenant"], sender);
            senders.insert(sender);
        }
        assert_eq!(Vec::from_iter(senders), TENANTS);
    }
}
