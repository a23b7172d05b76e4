//! `mast import emqx`: the templates, functions and events of rules, and the settings that only need a note.

use super::emqx::{import, import_and_start, prepare};
use crate::support::{assert_contains, sh};
use mast_tests::http::{Response, Server};
use mast_tests::ws::tcp;
use mast_tests::{Broker, Client, Connect};
use serde_json::{Value, json};

const OPEN: &str = "--etc . --emqx-version 5.8.9";

fn anonymous(broker: &Broker, client_id: &str) -> Client {
    Connect::v5(client_id).open_on(tcp(broker.at(25101)))
}

/// Imports one rule with a webhook action. Returns the report too.
fn with_webhook(sql: &str, parameters: &Value, exit_code: u8) -> (Broker, Server, String) {
    let server = Server::start(|_| Response::ok(""));
    let mut broker = prepare("", "{allow, all}.");
    let settings = json!({
        "connectors": { "http": { "app": { "url": server.url("/") } } },
        "actions": { "http": { "hook": { "connector": "app", "parameters": parameters } } },
        "rule_engine": { "rules": { "a": { "sql": sql, "actions": ["http:hook"] } } },
    });
    broker.write("base.hocon", &settings.to_string());
    let report = import_and_start(&mut broker, OPEN, exit_code);
    (broker, server, report)
}

fn bodies(broker: &Broker, server: &Server, count: usize) -> Vec<Value> {
    broker.until("the requests", || server.seen().len() >= count);
    server.seen().iter().map(|request| serde_json::from_str(&request.body).expect("JSON")).collect()
}

#[test]
fn select_all_sends_the_members_of_emqx_and_the_report_names_the_others() {
    let (broker, server, report) = with_webhook("SELECT * FROM \"t/#\"", &json!({}), 0);
    assert_contains(&report, &["lacks peerhost", "pub_props", "its username is \"undefined\""]);
    sh(&broker, r"printf 'a\377' > binary; mosquitto_pub -h $HOST -p 25101 -t t/1 -q 1 -r -f binary");
    let body = &bodies(&broker, &server, 1)[0];
    assert_eq!(
        [&body["event"], &body["username"], &body["payload"]],
        ["message.publish", "undefined", "a\u{fffd}"]
    );
    assert_eq!(body["flags"], json!({ "dup": false, "retain": true }));
}

#[test]
fn a_kafka_key_is_converted_or_its_change_is_named() {
    for (key, exit_code, setting, note) in [
        ("${well}", 0, "key_level = 2", "key_level also counts"),
        ("${.clientid}", 0, "kafka_topic", "key is now the MQTT topic"),
        ("${payload.site}", 3, "kafka_topic", "adapt consumers that use the key"),
    ] {
        let broker = prepare("", "{allow, all}.");
        let parameters = json!({ "topic": "readings", "message": { "key": key } });
        let sql = "SELECT nth(2, split(topic, '/')) AS well, payload, topic FROM 's/#'";
        let settings = json!({
            "connectors": { "kafka_producer": { "bus": { "bootstrap_hosts": "127.0.0.1:9" } } },
            "actions": { "kafka_producer": { "out": { "connector": "bus", "parameters": parameters } } },
            "rule_engine": { "rules": { "a": { "sql": sql, "actions": ["kafka_producer:out"] } } },
        });
        broker.write("base.hocon", &settings.to_string());
        assert_contains(
            &import(&broker, &format!("emqx.conf {OPEN}"), exit_code),
            &[note, "fields of rules: ", "JSON templates: ", "Java's default partitioner"],
        );
        assert_contains(&sh(&broker, "cat out/mast.toml"), &[setting]);
    }
}

#[test]
fn a_json_template_is_filled_in_even_if_a_member_is_missing() {
    let sql = "SELECT payload.a.b AS b, nth(2, tokens(topic, '/')) as device, now_timestamp() as at, payload, topic FROM 't/#'";
    let template =
        r#"{"b": "${b}", "at": ${at}, "in": {"all": ${payload}, "from": ["${device} on ${topic}", 1]}}"#;
    let (broker, server, _) = with_webhook(sql, &json!({ "body": template }), 0);
    let mut device = anonymous(&broker, "plc");
    for payload in [r#"{"a":{"b":7}}"#, "{}"] {
        device.publish("t/9", payload, 1);
    }
    let bodies = bodies(&broker, &server, 2);
    assert_eq!([&bodies[0]["b"], &bodies[1]["b"]], ["7", "undefined"]);
    assert_eq!(bodies[0]["in"], json!({ "all": { "a": { "b": 7 } }, "from": ["9 on t/9", 1] }));
    assert!(
        bodies[0]["at"].as_u64().is_some_and(|seconds| (1 << 30..1 << 32).contains(&seconds)),
        "{bodies:?}"
    );
}

#[test]
fn rules_for_connects_and_disconnects_become_client_events() {
    let sql = r#"SELECT * FROM "$events/client_connected", "$events/client_disconnected""#;
    let (broker, server, report) = with_webhook(sql, &json!({}), 3);
    assert_contains(&report, &["client_id, time and address in place of"]);
    drop(anonymous(&broker, "plc"));
    let bodies = bodies(&broker, &server, 2);
    assert_eq!(
        [&bodies[0]["type"], &bodies[1]["type"], &bodies[1]["client_id"]],
        ["connect", "disconnect", "plc"]
    );
}

#[test]
fn a_copy_can_have_a_template_an_absent_user_name_and_the_retain_flag() {
    let args = json!({ "topic": "out/${username}", "payload": "${clientid}: ${payload}", "retain": "${flags.retain}" });
    let rule = json!({ "sql": "SELECT * FROM 'in'", "actions": [{ "function": "republish", "args": args }] });
    let mut broker = prepare(&format!("rule_engine.rules.a = {rule}"), "{allow, all}.");
    import_and_start(&mut broker, OPEN, 0);
    let mut reader = anonymous(&broker, "reader");
    reader.subscribe("out/#", 1);
    let mut device = anonymous(&broker, "plc");
    device.retain("in", "kept", 1);
    device.publish("in", "passing", 1);
    let copies = reader.messages(2);
    assert_eq!([copies[0].topic.as_str(), copies[1].text()], ["out/undefined", "plc: passing"]);
    let mut late = anonymous(&broker, "late");
    late.subscribe("out/#", 1);
    assert_eq!(late.message().text(), "plc: kept");
}

#[test]
fn an_insert_can_have_the_time_constants_and_casts() {
    let sql =
        "INSERT INTO t(at, kept, body, site) VALUES (NOW(), ${flags.retain}, ${payload}::jsonb, 'a, b')";
    let settings = json!({
        "connectors": { "pgsql": { "db": { "server": "127.0.0.1:9", "database": "iot", "username": "emqx" } } },
        "actions": { "pgsql": { "db": { "connector": "db", "parameters": { "sql": sql } } } },
        "rule_engine": { "rules": { "a": { "sql": "SELECT * FROM 't'", "actions": ["pgsql:db"] } } },
    });
    let broker = prepare("", "{allow, all}.");
    broker.write("base.hocon", &settings.to_string());
    import(&broker, &format!("emqx.conf {OPEN}"), 3);
    assert_contains(&sh(&broker, "cat out/mast.toml"), &["at=time", "kept=retain", "body=raw", "a, b"]);
}

#[test]
fn harmless_settings_get_notes_instead_of_decisions() {
    let broker = prepare(
        "force_shutdown.enable = false\nsys_topics.sys_msg_interval = 1m\nauthorization.deny_action = disconnect",
        "{allow, all}.",
    );
    broker.write("env", "EMQX_API_URL=http://emqx\nEMQX_LOADED_PLUGINS=emqx_dashboard\n");
    broker.write(
        "more.conf",
        "bridges.mqtt.hub.enable = false\nconnectors.http.hook.enable = false\nmqtt {max_qos_allowed = 2, session_expiry_interval = 0s}",
    );
    let report = import(&broker, &format!("emqx.conf more.conf env {OPEN}"), 0);
    assert_contains(&report, &["docs/devices.md#presence", "stays connected", "api_url", "sys_topics: "]);
    assert_contains(&report, &["bridges.mqtt.hub: disabled", "sessions of MQTT 3.x last 7 days"]);
    assert!(!report.contains("max_qos_allowed"), "{report}");
    broker.write("running.conf", "connectors.http.other.enable = true");
    let report = import(&broker, &format!("emqx.conf more.conf running.conf {OPEN}"), 3);
    assert_contains(&report, &["connectors: not converted"]);
}

#[test]
fn malformed_connectors_are_not_reported_as_disabled() {
    for (settings, exit_code) in
        [("connectors = 5", 0), ("connectors {http = 5, mqtt.hub.enable = false}", 3)]
    {
        let report = import(&prepare(settings, "{allow, all}."), &format!("emqx.conf {OPEN}"), exit_code);
        assert!(!report.contains("all are disabled"), "{report}");
    }
}

#[test]
fn an_authorization_service_that_asks_for_the_password_keeps_deciding() {
    let source =
        r#"{type = http, url = "http://127.0.0.1:9/", body {topic = "${topic}", password = "${password}"}}"#;
    let broker = prepare(&format!("authorization.sources = [{source}]"), "");
    assert_contains(&import(&broker, &format!("emqx.conf {OPEN}"), 0), &["is now empty"]);
}

#[test]
fn the_report_names_what_differs_for_http_services_and_mqtt_defaults() {
    let service = r#"method = post, url = "http://127.0.0.1:9/", body {id = "${clientid}"}"#;
    let settings = format!(
        "authentication = [{{mechanism = password_based, backend = http, {service}}}]
         authorization {{no_match = deny, sources = [{{type = http, {service}}}]}}"
    );
    assert_contains(
        &import(&prepare(&settings, ""), &format!("emqx.conf {OPEN}"), 0),
        &[
            "without a user name is refused",
            "stored in the data directory",
            "authorization responses: ",
            "long user names: ",
            "reserved user names: ",
            "whatever request_timeout says",
            "quick reconnects: ",
            "0x00 instead of 0x10",
            "16 topic aliases",
            "/api/v5",
            "even if the service would deny it by then",
            "even if its client has been banned",
            "client_attrs of a login response: a client is refused if it has more than 64",
            "also counts the fixed header",
            "0x87 instead of 0x8F",
            "such as an empty string",
            "whose ports you did not publish",
            "a subscription to it can be refused",
        ],
    );
}

#[test]
fn the_report_does_not_suggest_that_a_service_loses_tls() {
    let source = r#"{type = http, url = "https://127.0.0.1:9/", ssl {enable = true, verify = verify_peer}}"#;
    let broker = prepare(&format!("authorization.sources = [{source}]"), "");
    let report = import(&broker, &format!("emqx.conf {OPEN}"), 0);
    assert!(!report.contains("ssl: not converted"), "{report}");
}

#[test]
fn the_report_says_that_an_allowed_wildcard_no_longer_covers_dollar_topics() {
    let broker = prepare("", r##"{allow, all, all, ["#"]}. {deny, all}."##);
    for (version, differs) in [("5.8.1", true), ("5.8.2", false)] {
        let report = import(&broker, &format!("emqx.conf --etc . --emqx-version {version}"), 0);
        assert_eq!(report.contains("topics that start with $: "), differs, "{report}");
    }
}
