//! A shared connector keeps what it has accepted while tenants leave and return, and while the files of the edges differ.

use crate::connectors::shared_setup::{Deployment, Hook, deployments, first_client};
use mast_tests::Connect;
use serde_json::json;

const SECRET: &str = "mast_0123456789abcdefghijklmnopqrstuvwxyz";

#[test]
fn a_tenant_that_returns_to_a_shared_connector_starts_at_a_new_position() {
    for deployment in deployments() {
        let hook = Hook::start();
        deployment.add_tenants(&["acme"]);
        // With a stream, a single node logs the messages in between too.
        deployment.run("stream create all t/# -t acme");
        hook.set_down(true);
        // The backlog exceeds the window, so the session has not passed the messages from in between.
        deployment.share(json!({ "url": [hook.url()], "window": 1 }));
        for round in [["1", "2", "3"], ["4", "5", "6"]] {
            for payload in round {
                deployment.send("acme", payload);
            }
            deployment.change(&json!({ "tenants": ["default"] }));
            deployment.send("acme", "in between");
            deployment.change(&json!({ "tenants": ["*"] }));
        }
        deployment.send("acme", "7");
        hook.set_down(false);
        hook.expect(&deployment, "acme", &["1", "2", "3", "4", "5", "6", "7"]);
    }
}

#[test]
fn a_tenant_that_leaves_a_shared_connector_keeps_its_dead_letters() {
    for deployment in deployments() {
        let hook = Hook::start();
        deployment.add_tenants(&["acme", "bolt"]);
        deployment.share(json!({ "url": [hook.url()] }));
        deployment.send("acme", "poison");
        deployment.send("acme", "good");
        deployment.until_counts("acme", 1, 1);
        deployment.change(&json!({ "tenants": ["default"] }));
        deployment.until_left("bolt");
        deployment.until("the dead letter", || deployment.view("acme")["dead_letters"] == 1);

        deployment.send("acme", "not selected");
        hook.state().is_lenient = true;
        deployment.run("connector resend @db -t acme");
        deployment.until_left("acme");
        assert_eq!(hook.payloads("acme"), ["good", "poison"]);
    }
}

#[test]
fn edges_with_different_files_follow_the_one_that_has_changed() {
    let hook = Hook::start();
    let file = |tenants: &str, topic: &str| {
        let selection = format!("tenants = [{tenants}]\ntopics = ['{topic}']");
        format!(
            "[tenant.acme]\n[tenant.bolt]\n[listener.main]\nbind = ['{{ip}}']\nport = 1883\nservices = true\n\
             [connector.db]\nurl = '{}'\n{selection}\n[service.backend]\nsecret = '{SECRET}'\n{selection}\n",
            hook.url()
        )
    };
    let (old, new) = (file("'acme'", "t/+"), file("'acme', 'bolt'", "t/#"));
    let mut deployment = Deployment::stopped(true, &old);
    deployment.launch();
    let mut sent = Vec::new();
    let mut send = |deployment: &Deployment, payload: &'static str| {
        assert!(first_client(deployment.last(), "bolt").publish("t/1/deep", payload, 1) < 0x80);
        sent.push(payload);
    };
    deployment.send("acme", "accepted");

    deployment.configure_node(0, &new);
    let reloaded = deployment.api().post("/api/v1/reload", &json!({})).text;
    send(&deployment, "after both reloads");
    deployment.api_of(deployment.last()).post("/api/v1/reload", &json!({})).ok();
    send(&deployment, "after further reloads");
    assert!(deployment.nodes[1].terminate().success());
    deployment.nodes[1].launch();
    send(&deployment, "after a restart");

    hook.expect(&deployment, "bolt", &sent);
    let mut backend = Connect::v5("").login("_global:backend", SECRET).open(deployment.last());
    assert_eq!(backend.subscribe("bolt/t/#", 1), 1);
    for payload in sent {
        assert_eq!(backend.message().text(), payload);
    }
    assert_eq!(backend.subscribe("acme/t/#", 1), 1);
    assert_eq!(backend.message().text(), "accepted");
    let warnings = deployment.api().post("/api/v1/reload", &json!({})).text;
    assert!(warnings.contains("follows another edge's file"), "{reloaded} {warnings}");
}

#[test]
fn a_new_route_applies_at_once_although_the_edge_of_the_connector_has_just_stopped() {
    for is_of_file in [false, true] {
        let hook = Hook::start();
        let file = |topic: &str| {
            let table =
                format!("[connector.db]\nurl = '{}'\ntenants = ['acme']\ntopics = ['{topic}']", hook.url());
            format!("[tenant.acme]\n{}", if is_of_file { table.as_str() } else { "" })
        };
        let mut deployment = Deployment::stopped(true, &file("t/+"));
        deployment.launch();
        if !is_of_file {
            deployment.share(json!({ "url": [hook.url()], "topics": ["t/+"] }));
        }
        deployment.send("acme", "before");
        hook.expect(&deployment, "acme", &["before"]);
        deployment.until_counts("acme", 1, 0);
        let api = deployment.api_of(deployment.last());
        assert!(deployment.nodes[0].terminate().success());

        if is_of_file {
            deployment.configure_node(1, &file("t/#"));
            api.post("/api/v1/reload", &json!({})).ok();
        } else {
            api.patch("/api/v1/connectors/db", &json!({ "settings": { "topics": ["t/#"] } })).ok();
        }
        assert!(deployment.client("acme").publish("t/1/deep", "after", 1) < 0x80);
        deployment
            .last()
            .until("the new route's message", || hook.payloads("acme").contains(&"after".to_owned()));
    }
}

#[test]
fn a_reload_applies_a_new_route_at_once_although_a_service_cannot_subscribe() {
    let hook = Hook::start();
    let file = |topic: &str| {
        format!(
            "[auth]\ndefault_access = 'allow'\n[tenant.acme]\n[tenant.bolt]\n\
             [listener.main]\nbind = ['{{ip}}']\nport = 1883\nservices = true\n\
             [connector.db]\nurl = '{}'\ntenants = ['acme']\ntopics = ['{topic}']\n",
            hook.url()
        )
    };
    let mut deployment = Deployment::stopped(true, &file("t/+"));
    deployment.launch();
    let api = deployment.api_of(deployment.last());
    let deny = json!({ "name": "closed", "effect": "deny", "action": "subscribe", "topics": ["closed/#"] });
    api.put("/api/v1/rules", &json!({ "rules": [deny] })).ok();
    deployment.send("acme", "before");
    deployment.until_counts("acme", 1, 0);
    assert!(deployment.nodes[0].terminate().success());

    let service =
        format!("[service.backend]\nsecret = '{SECRET}'\ntenants = ['bolt']\ntopics = ['closed/#']");
    deployment.configure_node(1, &[file("t/#"), service].concat());
    let reloaded = api.post("/api/v1/reload", &json!({})).text;
    assert!(deployment.client("acme").publish("t/1/deep", "after", 1) < 0x80);
    assert!(reloaded.contains("cannot update its subscription"), "{reloaded}");
    deployment
        .last()
        .until("the new route's message", || hook.payloads("acme").contains(&"after".to_owned()));
}
