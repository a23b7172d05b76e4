//! A tenant's limits, suspension, erasures and events, as a shared connector meets them.

use crate::connectors::shared_setup::{Hook, deployments, login_to};
use crate::support::{publish, publish_many};
use serde_json::json;

#[test]
fn a_full_or_suspended_tenant_cannot_keep_a_shared_connector_out() {
    for deployment in deployments() {
        let hook = Hook::start();
        deployment.add_tenants(&["full", "suspended"]);
        for limit in ["connections", "persistent_sessions", "subscriptions", "deliveries_per_second"] {
            deployment.run(&format!("limit set {limit} 1 -t full"));
        }
        deployment.run("limit set wildcards false -t full");
        let mut device = login_to("full", "device").persistent().open(deployment.last());
        assert_eq!(device.subscribe("commands", 1), 1);
        deployment.run("tenant suspend suspended");
        deployment.share(json!({ "url": [hook.url()] }));

        // At one delivery a second, these would outlast the test's deadline.
        publish_many(&mut device, 200, |n, id| publish("t/1", id, if n == 100 { "poison" } else { "good" }));
        deployment.until_counts("full", 199, 1);

        hook.set_down(true);
        deployment.run("tenant resume suspended");
        deployment.send("suspended", "backlog");
        deployment.run("tenant suspend suspended");
        hook.set_down(false);
        hook.expect(&deployment, "suspended", &["backlog"]);
    }
}

#[test]
fn an_erasure_affects_one_tenant_and_stored_qos0_messages_and_events_survive_a_restart() {
    for mut deployment in deployments() {
        let hook = Hook::start();
        hook.set_down(true);
        deployment.share(json!({ "url": [hook.url()], "keep_qos0": true, "events": ["connect"] }));
        deployment.add_tenants(&["acme", "bolt"]);
        for tenant in ["acme", "bolt"] {
            let mut client = login_to(tenant, &format!("{tenant}-device")).open(deployment.last());
            client.publish("t/gone", "secret", 1);
            client.publish("t/1", "at most once", 0);
            client.publish("t/1", "at least once", 1);
            client.disconnect();
        }
        deployment
            .until("a request", || hook.server.seen().iter().any(|request| request.body.contains("acme")));
        deployment.run("erase --filter t/gone -t acme");
        hook.set_down(false);
        deployment.until("all three of bolt", || hook.payloads("bolt").len() == 3);
        deployment.until("an empty backlog", || deployment.view("acme")["backlog"] == 0);
        hook.expect(&deployment, "acme", &["at most once", "at least once"]);

        hook.set_down(true);
        deployment.add_tenants(&["late"]);
        let mut client = login_to("late", "late-device").open(deployment.last());
        client.publish("t/1", "at most once", 0);
        client.publish("t/1", "at least once", 1);
        client.disconnect();
        deployment.restart();
        hook.set_down(false);
        hook.expect(&deployment, "late", &["at most once", "at least once"]);

        let events = || {
            let accepted = hook.state().accepted.clone();
            let connects = accepted.iter().filter(|envelope| envelope["type"] == "connect");
            let mut names =
                Vec::from_iter(connects.map(|event| format!("{} {}", event["tenant"], event["client_id"])));
            names.sort();
            names.dedup();
            names
        };
        deployment.until("the events", || events().len() >= 3);
        assert_eq!(
            events(),
            ["acme", "bolt", "late"].map(|tenant| format!(r#""{tenant}" "{tenant}-device""#))
        );
    }
}
