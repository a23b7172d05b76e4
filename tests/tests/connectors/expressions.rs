//! Connectors select and reshape messages with expressions.

use crate::connectors::faults::{dead_letters, started, until_counts};
use crate::connectors::integrations::{PATH, envelopes};
use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::mosquitto::Mosquitto;
use mast_tests::{Api, Broker, Connect};
use serde_json::json;

#[test]
fn a_webhook_gets_the_selected_messages_as_their_fields() {
    let server = Server::start(|_| Response::ok(""));
    let fields = ["device=levels[1]", "fahrenheit=payload.value * 1.8 + 32", "client_id"];
    let (broker, api) = started(
        json!({ "url": [server.url("/")], "topics": ["dev/#"], "where": "payload.value > -50", "fields": fields }),
    );
    let mut writer = broker.client("sensor");
    for payload in
        [r#"{"value": 20}"#, r#"{"value": -99}"#, "on", r#"{"value": "high"}"#, r#"{"value": 2.5}"#]
    {
        writer.publish("dev/7", payload, 1);
    }
    until_counts(&broker, &api, 2, 2);
    let sent = Vec::from_iter(server.seen().iter().flat_map(|request| envelopes(&request.body)));
    let object = |degrees| json!({ "device": "7", "fahrenheit": degrees, "client_id": "sensor" });
    assert_eq!(sent, [object(json!(68)), object(json!(36.5))]);
    assert_eq!(api.get(PATH).ok()["filtered"], 1);
    assert_contains(
        &json!(dead_letters(&api)).to_string(),
        &["where: the payload is not JSON", "where: wrong type: >"],
    );

    for _ in 0..3 {
        writer.publish("dev/7", "on", 1);
    }
    broker.until("the cause", || api.get(PATH).ok()["rejection_cause"] == "expression");
    assert_contains(
        &sh(&broker, "mast connector list; mast status"),
        &["rejecting (expression)", "one of its expressions fails"],
    );
}

#[test]
fn json_each_row_has_one_object_per_line() {
    let server = Server::start(|_| Response::ok(""));
    let settings = json!({ "url": [server.url("/")], "topics": ["t"], "format": "jsoneachrow", "fields": ["text"], "enabled": false });
    let (broker, api) = started(settings);
    let mut writer = broker.client("");
    ["a\n{\"text\": \"b\"}", "c", "d"].iter().for_each(|payload| _ = writer.publish("t", payload, 1));
    sh(&broker, "mast connector enable c");
    until_counts(&broker, &api, 3, 0);
    let lines = String::from_iter(server.seen().into_iter().map(|request| request.body));
    assert_eq!(
        lines,
        concat!(r#"{"text":"a\n{\"text\": \"b\"}"}"#, "\n{\"text\":\"c\"}\n{\"text\":\"d\"}\n")
    );
}

#[test]
fn a_bridge_selects_and_reshapes_a_burst_and_still_deletes_retained_messages() {
    let hub = Mosquitto::with("allow_anonymous true\nmax_queued_messages 0");
    let mut reader = hub.open(&Connect::v5("reader"));
    reader.subscribe("t/#", 1);
    let url = format!("mqtt://{}", hub.ip());
    let (broker, api) = started(
        json!({ "url": [url], "topics": ["t/#"], "where": "payload % 3 == 0", "fields": ["n=payload"] }),
    );
    let mut writer = broker.client("");
    publish_many(&mut writer, 6000, |n, id| publish("t/n", id, &n.to_string()));
    writer.retain("t/n", "", 1);
    for n in (0..6000).step_by(3) {
        assert_eq!(reader.message().text(), format!("{{\"n\":{n}}}"));
    }
    assert_eq!(reader.message().text(), "");
    until_counts(&broker, &api, 2001, 0);
}

#[test]
fn preview_shows_the_result_or_the_error_and_invalid_expressions_change_nothing() {
    let broker = Broker::start();
    sh(
        &broker,
        "mast connector create c url=http://127.0.0.1:9 enabled=false 'topics=dev/#' 'fields=v=[payload.a, 2]' fields=topic",
    );
    let preview = |more: &str| try_sh(&broker, &format!("mast connector preview c --topic dev/7 {more}"));
    assert_eq!(preview(r#"--payload '{"a": 1}'"#), (true, "{\"v\":[1,2],\"topic\":\"dev/7\"}\n".into()));
    assert_eq!(
        preview("--payload {}"),
        (false, "mast: it would become a dead letter: v: there is no field `a`\n".into())
    );
    assert_contains(&preview("'where=username != null'").1, &["`where` is false"]);
    assert_contains(&preview("topics=other").1, &["no outbound route"]);
    for (setting, error) in [
        ("'where=payload.a >'", "at position 12"),
        ("'fields=a=1 + levls[0]'", "a: at position 5: unknown variable `levls`"),
        ("fields=a=1 fields=a=2", "a is set twice"),
        ("fields=payload.a", "NAME=EXPRESSION"),
        ("columns=a=1", "does not apply"),
        ("tags=topic", "needs format=influx"),
    ] {
        let (success, output) = try_sh(&broker, &format!("mast connector set c {setting}"));
        assert!(!success && output.contains(error), "{output}");
    }
    let settings = Api::bootstrap(&broker).get(PATH).ok()["settings"].take();
    assert_eq!((&settings["fields"], settings.get("where")), (&json!(["v=[payload.a, 2]", "topic"]), None));
}

#[test]
fn a_tenant_with_expensive_expressions_does_not_hold_up_another() {
    let server = Server::start(|_| Response::ok(""));
    let costly = "where = 'payload.exists(a, payload.exists(b, a < b))'\nkeep_dead_letters = false";
    let mut config = String::new();
    for (tenant, count, more) in [("noisy", 20, costly), ("default", 1, "where = 'true'")] {
        config.extend((0..count).map(|n| {
            format!(
                "[tenant.{tenant}.connector.c{n}]\nurl = ['{}']\ntopics = ['t']\n{more}\n",
                server.url("/")
            )
        }));
    }
    let broker = Broker::with(&config);
    let (api, payload) = (Api::bootstrap(&broker), format!("[{}0]", "0,".repeat(400)));
    let dropped = || {
        let list = api.get("/api/v1/tenants/noisy/connectors").ok();
        list["items"]
            .as_array()
            .expect("a list")
            .iter()
            .filter_map(|view| view["dropped"].as_u64())
            .sum::<u64>()
    };
    for _ in 0..300 {
        api.post("/api/v1/tenants/noisy/publish", &json!({ "topic": "t", "payload": payload, "qos": 1 }))
            .ok();
    }
    broker.until("the cost limit", || dropped() > 0);
    let mut writer = broker.client("");
    for sent in 1..=10 {
        writer.publish("t", "x", 1);
        broker.until("the quiet tenant's message", || server.seen().len() == sent);
    }
    assert!(dropped() < 20 * 300, "the quiet tenant waited for the whole backlog");
}
