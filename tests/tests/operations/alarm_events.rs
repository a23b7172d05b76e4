//! Alarms that connectors send to people.

use crate::support::sh;
use mast_tests::http::{Response, Server};
use mast_tests::{Broker, Connect};
use serde_json::Value;

fn each_tenant_gets_only_its_own_alarms(start: fn(&str) -> Broker) {
    let chat = Server::start(|_| Response::ok(""));
    let broker = start("[alarms]\ntenant = \"default\"\n");
    sh(&broker, &format!(
        "for name in acme other; do mast tenant create $name; done
         for name in default acme other; do mast connector create -t $name chat url={}$name format=raw 'topics=$SYS-alarms'; done
         echo password | mast user create -t acme ann; mast limit set -t acme retained_messages 1", chat.url("/")));
    let events = |tenant: &str| {
        let own = chat.seen().into_iter().filter(|request| request.line.contains(tenant));
        let own = own.map(|request| serde_json::from_str::<Value>(&request.body).expect("JSON"));
        let own = own.filter(|event| tenant != "default" || event["kind"] == "limit");
        Vec::from_iter(own.map(|event| event["text"].as_str().expect("text").to_owned()))
    };
    let mut device = Connect::v5("device").login("ann", "password").open(&broker);
    assert_eq!(device.publish("$SYS-alarms", "forged", 1), 0x87);
    let mut expected = Vec::new();
    for (payload, label) in [("full", "Critical"), ("", "Cleared")] {
        device.retain("state", payload, 1);
        expected.push(format!(
            "{label}: acme/retained_messages: tenant acme uses 1 of its retained_messages limit of 1"
        ));
        for tenant in ["acme", "default"] {
            broker.until("the event", || events(tenant).len() >= expected.len());
            assert_eq!(events(tenant), expected);
        }
    }
    assert!(events("other").is_empty());
    assert!(chat.seen().iter().all(|request| request.head.contains("\ncontent-type: application/json")));
}

#[test]
fn a_node_sends_each_tenant_only_its_own_alarms() {
    each_tenant_gets_only_its_own_alarms(Broker::with);
}

#[test]
fn a_cluster_sends_each_tenant_only_its_own_alarms() {
    each_tenant_gets_only_its_own_alarms(Broker::of_cluster);
}
