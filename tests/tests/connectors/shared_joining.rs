//! A shared connector gets each tenant's messages from the first one on, and until the tenant leaves.

use crate::connectors::shared_setup::{
    Deployment, Hook, PATH, deployments, first_client, login_to, stopped_deployments,
};
use crate::support::sh;
use mast_tests::Broker;
use serde_json::json;

/// A table of the configuration file.
fn section(name: &str, hook: &Hook) -> String {
    format!(
        "[connector.{name}]\ntenants = ['*']\nurl = ['{}']\ntopics = ['t/#']\nkeep_qos0 = true\n",
        hook.url()
    )
}

/// Publishes as soon as the node admits a client. Only `keep_qos0` stores the first message.
fn send_first(node: &Broker, tenant: &str) {
    let mut client = first_client(node, tenant);
    client.publish("t/1", "first", 0);
    assert_eq!(client.publish("t/1", "second", 1), 0);
}

fn expect_first(deployment: &Deployment, hook: &Hook, tenant: &str) {
    hook.expect(deployment, tenant, &["first", "second"]);
}

#[test]
fn a_new_tenants_first_message_arrives_after_a_start_a_reload_or_a_request() {
    for mut deployment in stopped_deployments("") {
        let hook = Hook::start();
        let mut config = format!("[tenant.acme]\n{}", section("db", &hook));
        deployment.configure(&config);
        deployment.nodes[0].spawn();
        send_first(&deployment.nodes[0], "acme");
        deployment.nodes[0].wait_ready();
        deployment.nodes[1..].iter_mut().for_each(Broker::launch);
        expect_first(&deployment, &hook, "acme");

        for tenant in ["t0", "t1", "t2", "t3"] {
            let api = deployment.api();
            let last = deployment.api_of(deployment.last());
            std::thread::scope(|scope| {
                scope.spawn(|| api.post("/api/v1/tenants", &json!({ "name": tenant })).ok());
                deployment.until("the tenant's record", || {
                    last.get(&format!("/api/v1/tenants/{tenant}")).status == 200
                });
                send_first(deployment.last(), tenant);
            });
            expect_first(&deployment, &hook, tenant);
        }
        deployment.add_tenants(&["ready"]);
        login_to("ready", "").open(deployment.last()).publish("t/1", "at once", 1);
        hook.expect(&deployment, "ready", &["at once"]);

        config += "[tenant.late]\n";
        deployment.configure(&config);
        assert!(deployment.nodes.iter().all(Broker::reload));
        send_first(deployment.last(), "late");
        expect_first(&deployment, &hook, "late");

        let second = Hook::start();
        deployment.configure(&(config + &section("second", &second)));
        deployment.api().post("/api/v1/reload", &json!({})).ok();
        for tenant in ["late", "t0"] {
            deployment.send(tenant, "third");
            second.expect(&deployment, tenant, &["third"]);
            hook.expect(&deployment, tenant, &["first", "second", "third"]);
        }
    }
}

#[test]
fn a_tenant_that_leaves_delivers_its_backlog_and_nothing_later() {
    for mut deployment in deployments() {
        let hook = Hook::start();
        deployment.run("plan create pro");
        deployment.run("plan create basic");
        deployment.run("tenant create mover --plan pro");
        deployment.run("tenant create loyal --plan pro");
        deployment.add_tenants(&["named"]);
        hook.set_down(true);
        deployment.share(json!({ "url": [hook.url()], "plans": ["pro"], "tenants": ["name*"] }));
        let send_all = |deployment: &Deployment, payload: &str| {
            for tenant in ["mover", "named", "loyal", "default"] {
                deployment.send(tenant, payload);
            }
        };
        send_all(&deployment, "before");
        deployment.run("tenant set mover --plan basic");
        deployment.change(&json!({ "tenants": null }));
        send_all(&deployment, "after");
        deployment.restart();
        send_all(&deployment, "restarted");
        deployment
            .until("the sessions", || deployment.has_session("mover") && deployment.has_session("named"));

        hook.set_down(false);
        for tenant in ["mover", "named"] {
            deployment.until_left(tenant);
            assert_eq!(hook.payloads(tenant), ["before"], "{tenant}");
        }
        send_all(&deployment, "left");
        deployment.run("tenant set mover --plan pro");
        send_all(&deployment, "again");
        hook.expect(&deployment, "mover", &["before", "again"]);
        hook.expect(&deployment, "loyal", &["before", "after", "restarted", "left", "again"]);
        assert_eq!(hook.payloads("named"), ["before"]);
        assert!(hook.payloads("default").is_empty());
    }
}

#[test]
fn a_reused_name_of_a_tenant_or_connector_inherits_nothing() {
    for deployment in deployments() {
        let hook = Hook::start();
        let settings = json!({ "url": [hook.url()], "plans": ["pro"] });
        deployment.run("plan create pro");
        deployment.share(settings.clone());
        for tenant in ["acme", "bolt"] {
            deployment.run(&format!("tenant create {tenant} --plan pro"));
            hook.set_down(false);
            deployment.send(tenant, "poison");
            deployment.send(tenant, "delivered");
            deployment.until_counts(tenant, 1, 1);
            hook.set_down(true);
            deployment.send(tenant, "of the deleted tenant");
            deployment.run(&format!("tenant delete {tenant} --wait"));
        }
        deployment.run("tenant create acme --plan pro");
        deployment.run("tenant create bolt");
        hook.set_down(false);
        deployment.send("bolt", "not selected");
        deployment.send("acme", "new tenant");
        hook.expect(&deployment, "acme", &["delivered", "new tenant"]);
        deployment.until_counts("acme", 1, 0);
        deployment.until_left("bolt");
        assert_eq!(hook.payloads("bolt"), ["delivered"]);

        hook.set_down(true);
        deployment.send("acme", "of the deleted connector");
        deployment.unshare();
        assert_eq!(deployment.api().get(PATH).status, 404);
        deployment.send("acme", "between");
        deployment.share(settings);
        hook.set_down(false);
        deployment.send("acme", "new connector");
        hook.expect(&deployment, "acme", &["delivered", "new tenant", "new connector"]);
        deployment.until_counts("acme", 1, 0);
        assert_eq!(deployment.view("acme")["dropped"], 0);
    }
}

fn restore(deployment: &mut Deployment, files: &[&str]) {
    deployment.stop();
    for file in files {
        sh(&deployment.nodes[0], &format!("mast restore {file} --force -c mast.toml --data-dir data"));
    }
    deployment.launch();
}

#[test]
fn a_restore_of_one_tenant_or_of_all_brings_back_their_backlogs() {
    for mut deployment in deployments() {
        let hook = Hook::start();
        let send_all = |deployment: &Deployment, payload: &str| {
            for tenant in ["acme", "bolt", "early"] {
                deployment.send(tenant, payload);
            }
        };
        deployment.add_tenants(&["acme", "bolt", "early"]);
        sh(&deployment.nodes[0], "mast backup early.backup --tenant early");
        hook.set_down(true);
        deployment.share(json!({ "url": [hook.url()] }));
        send_all(&deployment, "saved");
        sh(&deployment.nodes[0], "mast backup all.backup; mast backup acme.backup --tenant acme");
        send_all(&deployment, "later");

        restore(&mut deployment, &["acme.backup", "early.backup"]);
        send_all(&deployment, "restored");
        hook.set_down(false);
        hook.expect(&deployment, "acme", &["saved", "restored"]);
        hook.expect(&deployment, "bolt", &["saved", "later", "restored"]);
        hook.expect(&deployment, "early", &["restored"]);

        deployment.unshare();
        hook.state().accepted.clear();
        restore(&mut deployment, &["all.backup"]);
        send_all(&deployment, "all restored");
        for tenant in ["acme", "bolt", "early"] {
            hook.expect(&deployment, tenant, &["saved", "all restored"]);
        }
        deployment.add_tenants(&["new"]);
        deployment.send("new", "first");
        hook.expect(&deployment, "new", &["first"]);
    }
}
