//! Alarms and client events reach a client only through a rule that names their topic.

use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Connect};
use serde_json::json;

const RULES: &str = "/api/v1/tenants/default/rules";

#[test]
fn alarms_and_events_need_a_rule_that_names_them() {
    for broker in node_and_cluster("") {
        sh(&broker, "echo pw | mast user create device; echo pw | mast user create root --superuser true");
        let api = Api::bootstrap(&broker);
        let codes = |user: &str| {
            let mut client = Connect::v5("").login(user, "pw").open(&broker);
            ["$SYS-alarms", "$SYS-alarms/#", "$share/g/$SYS-alarms", "$SYS-events"]
                .map(|filter| client.subscribe(filter, 1))
        };
        assert_eq!(codes("device"), [0x87; 4]);
        assert_eq!(codes("root"), [1; 4]);
        api.put(RULES, &json!({ "rules": [{ "effect": "allow" }] })).ok();
        assert_eq!(codes("device"), [0x87; 4]);
        let request = json!({ "action": "subscribe", "topic": "$SYS-alarms", "user": "device" });
        assert_eq!(api.post("/api/v1/tenants/default/explain", &request).ok()["allowed"], false);
        api.put(RULES, &json!({ "rules": [{ "effect": "allow", "topics": ["$SYS-alarms/#"] }] })).ok();
        assert_eq!(codes("device"), [1, 1, 1, 0x87]);
    }
}

#[test]
fn a_stored_subscription_gets_no_events_once_its_rule_is_gone() {
    for broker in node_and_cluster("") {
        let target = Server::start(|_| Response::ok(""));
        let api = Api::bootstrap(&broker);
        api.put(RULES, &json!({ "rules": [{ "effect": "allow", "topics": ["$SYS-events", "#"] }] })).ok();
        subscribe_and_leave(&broker, "device", "$SYS-events");
        sh(&broker, &format!("mast connector create hook url={} events=connect", target.url("/")));
        broker.client("visitor").disconnect();
        broker.until("the event", || !target.seen().is_empty());
        assert_eq!(api.delete(RULES).status, 204);
        let mut device = Connect::v5("device").persistent().open(&broker);
        broker.until("the drop is counted", || broker.dropped("not_authorized") >= 1.0);
        device.assert_quiet();
    }
}
