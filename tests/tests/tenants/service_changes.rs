//! A service delivers what it has accepted, whatever becomes of its selector and its filters.

use crate::admin::apply::put;
use crate::support::{
    assert_contains, node_and_cluster, publish, publish_many, set_clock, sh, use_fake_clock,
};
use crate::tenants::services::{LISTENER, SECRET, USER, add_tenant, assert_next, device, set_up};
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::json;

const SERVICE: &str = "/api/v1/services/backend";

fn replica(broker: &Broker, secret: &str, filter: &str) -> Client {
    let mut client = Connect::v5("").login(USER, secret).open(broker);
    assert_eq!(client.subscribe(filter, 1), 1, "{filter}");
    client
}

fn send(broker: &Broker, topic: &str, payload: &str) {
    assert!(device(broker, "acme").publish(topic, payload, 1) < 0x80);
}

fn until_drained(broker: &Broker, api: &Api) {
    broker.until("the end of the former groups", || !api.get(SERVICE).text.contains("no longer selects"));
}

#[test]
fn a_tenant_that_leaves_a_service_delivers_its_backlog_and_nothing_later() {
    for mut broker in node_and_cluster(LISTENER) {
        let api = Api::bootstrap(&broker);
        let secret = set_up(&api);
        api.run(&["service", "set", "backend", "--tenants", "other", "--max-messages", "3", "--yes"]);
        send(&broker, "tele/1", "accepted");
        api.patch("/api/v1/tenants/acme", &json!({ "plan": null })).ok();
        (0..5).for_each(|_| send(&broker, "tele/1", "later"));
        broker.restart();
        send(&broker, "tele/1", "after the restart");

        let mut backend = replica(&broker, &secret, "+/tele/#");
        let message = backend.expect_publish();
        assert_eq!((message.topic.as_str(), message.text()), ("acme/tele/1", "accepted"));
        assert_contains(&api.get(SERVICE).text, &["no longer selects acme/tele/#"]);
        assert_eq!(backend.publish("acme/cmd/1", "x", 1), 0x87);
        assert_eq!(backend.subscribe("acme/state/#", 1), 0x87);
        backend.acknowledge(&message);
        until_drained(&broker, &api);
        device(&broker, "other").publish("tele/1", "marker", 1);
        assert_next(&mut backend, "other/tele/1", "marker");
        assert!(!api.get("/api/v1/tenants/acme/sessions").text.contains("$group/"));
    }
}

#[test]
fn a_restored_tenant_that_leaves_a_service_delivers_a_backlog_from_the_future_and_nothing_later() {
    for is_online in [true, false] {
        let mut broker = Broker::prepared();
        use_fake_clock(&mut broker);
        broker.configure(LISTENER);
        set_clock(&broker, 3600);
        broker.launch();
        let api = Api::bootstrap(&broker);
        let secret = set_up(&api);
        send(&broker, "tele/1", "accepted");
        set_clock(&broker, 0);
        broker.restart();
        api.patch(SERVICE, &json!({ "plans": [], "tenants": ["other"] })).ok();
        sh(&broker, "mast backup acme.backup --tenant acme");
        if is_online {
            sh(&broker, "mast restore acme.backup --online --force");
        } else {
            assert!(broker.terminate().success());
            sh(&broker, "mast restore acme.backup --force -c mast.toml --data-dir data");
            broker.launch();
        }
        send(&broker, "tele/1", "later");

        let mut backend = replica(&broker, &secret, "+/tele/#");
        assert_next(&mut backend, "acme/tele/1", "accepted");
        until_drained(&broker, &api);
        device(&broker, "other").publish("tele/1", "marker", 1);
        assert_next(&mut backend, "other/tele/1", "marker");
    }
}

#[test]
fn a_tenant_that_returns_to_a_service_keeps_its_backlog_and_starts_at_a_new_position() {
    for mut broker in node_and_cluster(LISTENER) {
        let api = Api::bootstrap(&broker);
        let secret = set_up(&api);
        for round in ["first", "second"] {
            send(&broker, "tele/1", round);
            api.patch(SERVICE, &json!({ "plans": [], "tenants": ["acmx"] })).ok();
            send(&broker, "tele/1", "in between");
            api.patch(SERVICE, &json!({ "tenants": ["acme"] })).ok();
        }
        send(&broker, "tele/1", "third");
        broker.restart();
        let mut backend = replica(&broker, &secret, "+/tele/#");
        for payload in ["first", "second", "third"] {
            assert_next(&mut backend, "acme/tele/1", payload);
        }
    }
}

#[test]
fn a_wider_or_narrower_filter_of_a_service_gets_the_backlog_first() {
    for broker in node_and_cluster(LISTENER) {
        let api = Api::bootstrap(&broker);
        let secret = set_up(&api);
        api.patch(SERVICE, &json!({ "topics": ["tele/+"] })).ok();
        publish_many(&mut device(&broker, "acme"), 50, |n, id| publish("tele/1", id, &n.to_string()));
        api.patch(SERVICE, &json!({ "topics": ["tele/#"] })).ok();
        send(&broker, "tele/1", "50");
        let mut backend = replica(&broker, &secret, "+/tele/#");
        for number in 0..=50 {
            assert_next(&mut backend, "acme/tele/1", &number.to_string());
        }
        backend.disconnect();

        send(&broker, "tele/1/deep", "accepted");
        api.patch(SERVICE, &json!({ "topics": ["tele/+"] })).ok();
        send(&broker, "tele/1/deep", "not selected");
        send(&broker, "tele/1", "selected");
        let mut backend = replica(&broker, &secret, "+/tele/+");
        assert_next(&mut backend, "acme/tele/1/deep", "accepted");
        assert_next(&mut backend, "acme/tele/1", "selected");
    }
}

#[test]
fn a_former_filter_of_a_service_follows_the_backlog_of_the_filter_before_it() {
    let broker = Broker::with(LISTENER);
    let api = Api::bootstrap(&broker);
    let secret = set_up(&api);
    send(&broker, "tele/1", "first");
    api.patch(SERVICE, &json!({ "topics": ["#"] })).ok();
    send(&broker, "tele/1", "second");
    api.patch(SERVICE, &json!({ "topics": ["logs/#"] })).ok();
    send(&broker, "logs/1", "third");
    let mut backend = replica(&broker, &secret, "+/logs/#");
    assert_next(&mut backend, "acme/tele/1", "first");
    assert_next(&mut backend, "acme/tele/1", "second");
    assert_next(&mut backend, "acme/logs/1", "third");
}

#[test]
fn a_removed_filter_of_a_service_can_be_subscribed_to_until_it_has_drained() {
    let broker = Broker::with(LISTENER);
    let api = Api::bootstrap(&broker);
    let secret = set_up(&api);
    send(&broker, "tele/1", "accepted");
    api.patch(SERVICE, &json!({ "topics": ["logs/#"] })).ok();
    let mut backend = replica(&broker, &secret, "+/tele/#");
    assert_next(&mut backend, "acme/tele/1", "accepted");
    until_drained(&broker, &api);
    assert_eq!(backend.subscribe("+/tele/#", 1), 0x87);
}

#[test]
fn a_former_filter_of_one_tenant_gets_the_overlapping_backlog_of_another() {
    let broker = Broker::with(LISTENER);
    let api = Api::bootstrap(&broker);
    let secret = set_up(&api);
    api.patch(SERVICE, &json!({ "topics": ["tele/+"] })).ok();
    send(&broker, "tele/1", "of acme");
    api.patch(SERVICE, &json!({ "plans": [], "tenants": ["other"] })).ok();
    api.patch(SERVICE, &json!({ "topics": ["tele/#"] })).ok();
    assert!(device(&broker, "other").publish("tele/1/deep", "of other", 1) < 0x80);
    api.patch(SERVICE, &json!({ "topics": ["logs/#"] })).ok();
    let mut backend = replica(&broker, &secret, "+/tele/#");
    let mut payloads = [(); 2].map(|()| backend.message().text().to_owned());
    payloads.sort();
    assert_eq!(payloads, ["of acme", "of other"]);
    assert_eq!(backend.subscribe("+/#", 1), 0x87);
}

#[test]
fn a_filter_that_a_rule_has_refused_does_not_hold_up_its_successor() {
    let broker = Broker::with(&format!("[auth]\ndefault_access = 'allow'\n{LISTENER}"));
    let api = Api::bootstrap(&broker);
    add_tenant(&api, "acme", None);
    let deny = json!({ "name": "closed", "effect": "deny", "action": "subscribe", "topics": ["tele/a/#"] });
    api.put("/api/v1/rules", &json!({ "rules": [deny] })).ok();
    let created = api.put(SERVICE, &json!({ "tenants": ["acme"], "topics": ["tele/a/#"] })).ok();
    assert_contains(&created["warnings"].to_string(), &["cannot update its subscription"]);
    assert!(api.patch(SERVICE, &json!({ "topics": ["tele/b/#"] })).ok()["warnings"].is_null());
}

#[test]
fn one_apply_that_moves_a_tenant_and_its_service_to_a_new_plan_keeps_the_backlog() {
    let broker = Broker::with(LISTENER);
    let service = |plans: &str| {
        format!("[service.backend]\nplans = [{plans}]\ntopics = ['tele/#']\nsecret = {{ file = 'secret' }}\n")
    };
    put(&broker, "git/secret", SECRET);
    put(&broker, "git/plans/basic.toml", "");
    put(&broker, "git/tenants/acme.toml", "plan = 'basic'\n");
    put(&broker, "git/broker.toml", &service("'basic'"));
    sh(&broker, "mast apply -f git; mast publish -t acme tele/1 accepted");
    put(&broker, "git/plans/pro.toml", "");
    put(&broker, "git/tenants/acme.toml", "plan = 'pro'\n");
    put(&broker, "git/broker.toml", &service("'basic', 'pro'"));
    sh(&broker, "mast apply -f git; mast publish -t acme tele/1 later");
    let mut backend = replica(&broker, SECRET, "+/tele/#");
    assert_next(&mut backend, "acme/tele/1", "accepted");
    assert_next(&mut backend, "acme/tele/1", "later");
}
