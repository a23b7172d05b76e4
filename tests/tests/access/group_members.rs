//! Who may join a shared subscription.

use crate::support::*;
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::{Value, json};

const GROUP: &str = "$share/invoices/meters/#";
const SETUP: &str = "for name in meter billing; do echo pw | mast user create $name; done; mast group create invoices 'meters/#'";

fn open(broker: &Broker, user: &str) -> Client {
    Connect::v5(user).persistent().login(user, "pw").open(broker)
}

fn set_rules(broker: &Broker, rules: Value) {
    Api::bootstrap(broker).put("/api/v1/tenants/default/rules", &json!({ "rules": rules })).ok();
}

fn confine_meters(broker: &Broker) {
    set_rules(
        broker,
        json!([
            { "effect": "allow", "topics": ["meters/%u/#", "marker"] },
            { "effect": "allow", "action": "subscribe", "users": ["billing"], "topics": ["meters/#"] },
        ]),
    );
}

/// The meter publishes readings. It receives none of them, and billing receives all.
fn assert_billing_gets_all(broker: &Broker, meter: &mut Client) {
    for n in 0..20 {
        assert_eq!(meter.publish("meters/meter/kwh", n.to_string(), 1), 0);
    }
    let mut billing = open(broker, "billing");
    assert_eq!(billing.subscribe(GROUP, 1), 1);
    let mut missing = Vec::from_iter((0..20).map(|n| n.to_string()));
    while !missing.is_empty() {
        let message = billing.message();
        missing.retain(|text| text != message.text());
    }
    billing.disconnect();
    assert_eq!(meter.subscribe("marker", 1), 1);
    meter.publish("marker", "end", 1);
    assert_eq!(meter.message().text(), "end");
}

#[test]
fn a_client_that_may_read_a_part_of_the_filter_cannot_join() {
    for broker in node_and_cluster("") {
        sh(&broker, SETUP);
        confine_meters(&broker);
        let mut meter = open(&broker, "meter");
        assert_eq!(meter.subscribe(GROUP, 1), 0x87);
        assert_billing_gets_all(&broker, &mut meter);
        assert_eq!(
            ["meters/#", "$share/own/meters/meter/#"].map(|filter| meter.subscribe(filter, 1)),
            [1, 1]
        );
        for (user, is_allowed) in [("meter", false), ("billing", true)] {
            let request = json!({ "action": "subscribe", "topic": GROUP, "user": user, "client_id": user });
            let verdict = Api::bootstrap(&broker).post("/api/v1/tenants/default/explain", &request).ok();
            assert_eq!(verdict["allowed"], is_allowed, "{user}");
        }
    }
}

#[test]
fn a_member_receives_nothing_while_the_rules_would_refuse_it() {
    for broker in node_and_cluster("") {
        sh(&broker, SETUP);
        let mut meter = open(&broker, "meter");
        assert_eq!(meter.subscribe(GROUP, 1), 1);
        confine_meters(&broker);
        assert_billing_gets_all(&broker, &mut meter);
        meter.publish("meters/meter/kwh", "allowed again", 1);
        assert_eq!(Api::bootstrap(&broker).delete("/api/v1/tenants/default/rules").status, 204);
        while meter.message().text() != "allowed again" {}
    }
}

#[test]
fn a_stored_membership_is_checked_after_a_restart() {
    for mut broker in node_and_cluster("") {
        sh(&broker, SETUP);
        let mut meter = open(&broker, "meter");
        assert_eq!(meter.subscribe(GROUP, 1), 1);
        meter.disconnect();
        confine_meters(&broker);
        broker.restart();
        let mut meter = open(&broker, "meter");
        assert!(meter.connack().session_present());
        assert_billing_gets_all(&broker, &mut meter);
    }
}

#[test]
fn rules_name_groups() {
    let rules = "[[rule]]\neffect = 'allow'\nusers = ['billing']\ntopics = ['$share/invoices/#']\n\
                 [[rule]]\neffect = 'deny'\ntopics = ['$share/#']\n\
                 [[rule]]\neffect = 'allow'\n";
    for broker in node_and_cluster(rules) {
        sh(&broker, &format!("{SETUP}; mast stream create history 'history/#'"));
        let filters = [GROUP, "$share/other/meters/#", "$share/$since=1h/history/#", "meters/#"];
        for (user, codes) in [("meter", [0x87, 0x87, 1, 1]), ("billing", [1, 0x87, 1, 1])] {
            let mut client = open(&broker, user);
            assert_eq!(filters.map(|filter| client.subscribe(filter, 1)), codes, "{user}");
        }
        let incomplete = json!({ "rules": [{ "effect": "allow", "topics": ["$share/invoices"] }] });
        let response = Api::bootstrap(&broker).put("/api/v1/tenants/default/rules", &incomplete);
        assert_contains(&response.text, &["a filter must follow the group"]);
    }
}
