//! `mast restore` with a cluster node's own configuration, and what bridges need after a restore.

use crate::support::{assert_contains, edge, sh, sh_fails, subscribe_and_leave};
use mast_tests::broker::fresh_ip;
use mast_tests::cluster::{core_config, member};
use mast_tests::http::{Response, Server};
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect};
use std::net::Ipv4Addr;

const RECEIVED: &str =
    r#"mast_connector_messages_total{tenant="default",connector="link",outcome="received"}"#;

/// The command that restores `all.backup` with a node's configuration.
fn restore(ip: Ipv4Addr, arguments: &str) -> String {
    let server = mast_tests::nats::binary();
    format!(
        "MAST__CLUSTER__BIND={ip} MAST__CLUSTER__CLIENT_BIND={ip} \
         mast restore all.backup -c mast.toml --nats-server '{}' {arguments}",
        server.display()
    )
}

fn subscriber(broker: &Broker, filter: &str) -> Client {
    let mut client = broker.client("");
    client.subscribe(filter, 1);
    client
}

fn bridge(hub: &Broker, topics: &str) -> String {
    let address = hub.address();
    format!(
        "[tenant.default.connector.link]\nurl = ['mqtt://{address}']\ntopics = [{topics}]\nretry_min = '20ms'\n\
         retry_max = '200ms'\n"
    )
}

#[test]
fn a_forced_restore_replaces_other_tenants_of_the_same_names_at_the_first_attempt() {
    let create = "mast tenant create acme; echo pw | mast user create ann -t acme";
    let ann = |broker: &Broker| Connect::v5("").login("acme:ann", "pw").open(broker);
    let source = Broker::start();
    sh(&source, create);
    assert_eq!(ann(&source).retain("kept", "source", 1), 0);
    let servers = Servers::start(1);
    let mut target = edge(&servers, "a", 8, "");
    sh(&target, &format!("{create}; mast tenant create only-here"));
    assert_eq!(ann(&target).retain("kept", "target", 1), 0);
    sh(&source, &format!("mast backup {}/all.backup", target.dir().display()));
    assert!(target.terminate().success());
    let output = sh(&target, "mast restore all.backup --force -c mast.toml --data-dir data");
    assert!(!output.contains("still registered"), "{output}");
    target.launch();
    let mut reader = ann(&target);
    reader.subscribe("kept", 1);
    assert_eq!(reader.message().text(), "source");
}

#[test]
fn the_configuration_of_a_core_edge_node_restores_there_and_elsewhere() {
    let source = Broker::start();
    assert_eq!(source.client("").retain("kept", "1", 1), 0);
    let ip = fresh_ip();
    let mut nodes = [1, 2, 3].map(|n| member(&core_config(n, 3, ip).replace("'core'", "'core,edge'"), ip));
    sh(&source, &format!("mast backup {}/all.backup", nodes[0].dir().display()));
    for node in &mut nodes {
        node.env("MAST__CLUSTER__ROLE", "core");
        node.spawn();
    }
    nodes.iter_mut().for_each(Broker::wait_ready);
    sh(&nodes[0], &restore(ip, "--data-dir data"));
    sh(&nodes[0], &restore(ip, "--data-dir elsewhere --force"));
    assert_eq!(sh(&nodes[0], "ls -A elsewhere"), "");

    nodes[0].env("MAST__CLUSTER__ROLE", "core,edge");
    nodes[0].restart();
    assert_eq!(subscriber(&nodes[0], "kept").message().text(), "1");
    assert_eq!(nodes[0].metric("mast_cluster_cores") as u64, 3);
    let refusal = sh_fails(&nodes[0], &restore(ip, "--data-dir data --force"));
    assert_contains(&refusal, &["stop these edges first: core1", "--role core", "nothing was written"]);
}

#[test]
fn a_bridge_keeps_its_remote_session_when_its_node_is_restored_into_a_cluster() {
    let hub = Broker::start();
    let ip = fresh_ip();
    let link = bridge(&hub, "'down/# in 1'");
    let mut site = member(&link, ip);
    site.launch();
    site.until("the bridge's subscription", || {
        hub.client("").publish("down/probe", "", 1) == 0 && site.metric(RECEIVED) >= 1.0
    });
    subscribe_and_leave(&site, "device", "down/command");
    sh(&site, "mast backup all.backup");
    // The second round restores the cluster's own backup.
    for round in ["first", "second"] {
        assert!(site.terminate().success());
        assert_eq!(hub.client("").publish("down/command", round, 1), 0);
        site.configure(&format!("[cluster]\nrole = 'core,edge'\n{link}"));
        sh(&site, "cp data/bootstrap-token token; mast cluster forget --data-dir data");
        sh(
            &site,
            &format!("{}; cp token data/bootstrap-token", restore(ip, "--data-dir data --start-connectors")),
        );
        site.launch();
        let mut device = Connect::v5("device").persistent().open(&site);
        while device.message().text() != round {}
        sh(&site, "mast backup all.backup --force");
    }
}

#[test]
fn the_connectors_of_a_copy_stay_off_until_they_are_started() {
    let hub = Broker::start();
    let mut at_hub = subscriber(&hub, "up/#");
    let link = format!("{}client_id = 'site'\n", bridge(&hub, "'up/# out 1'"));
    let hook = Server::start(|_| Response::ok(""));
    let site = Broker::with(&link);
    sh(
        &site,
        &format!("mast connector create hook --shared --tenants '*' url={} topics=up/#", hook.url("/")),
    );
    sh(&site, "mast backup all.backup");
    let from = site.dir().display();

    let servers = Servers::start(1);
    for (earlier, mut copy) in [Broker::start(), edge(&servers, "a", 8, "")].into_iter().enumerate() {
        assert!(copy.terminate().success());
        let script = format!(
            "printf %s \"{link}\" >> mast.toml; mast restore {from}/all.backup --force -c mast.toml --data-dir data
             cp {from}/data/bootstrap-token data"
        );
        assert_contains(&sh(&copy, &script), &["mast connector start"]);
        copy.launch();
        let api = Api::bootstrap(&copy);
        assert_eq!(copy.client("").publish("up/a", "of the copy", 1), 0);
        for name in ["link", "@hook"] {
            let path = format!("/api/v1/tenants/default/connectors/{name}");
            copy.until("a disabled connector", || api.get(&path).ok()["state"] == "disabled");
        }
        copy.until("the alarm", || api.get("/api/v1/alarms").text.contains("mast connector start"));
        at_hub.assert_quiet();
        assert_eq!(hook.seen().len(), earlier);

        sh(&copy, "mast connector start");
        assert_eq!(at_hub.message().text(), "of the copy");
        copy.until("the webhook", || hook.seen().len() > earlier);
        copy.until("the end of the alarm", || {
            !api.get("/api/v1/alarms").text.contains("mast connector start")
        });
    }
}

#[test]
fn the_connectors_of_a_tenant_stay_off_in_a_new_store() {
    let hook = Server::start(|_| Response::ok(""));
    let site = Broker::start();
    sh(&site, &format!("mast connector create hook url={} topics=up/#", hook.url("/")));
    sh(&site, "mast backup tenant.backup --tenant default");

    let mut copy = Broker::prepared();
    let from = site.dir().display();
    let script = format!("mast restore {from}/tenant.backup --force -c mast.toml --data-dir data");
    for _ in 0..2 {
        assert_contains(&sh(&copy, &script), &["mast connector start"]);
    }
    copy.launch();
    let api = Api::bootstrap(&copy);
    assert_eq!(copy.client("").publish("up/a", "of the copy", 1), 0);
    let path = "/api/v1/tenants/default/connectors/hook";
    copy.until("a disabled connector", || api.get(path).ok()["state"] == "disabled");
    assert!(hook.seen().is_empty());
    sh(&copy, "mast connector start");
    copy.until("the webhook", || !hook.seen().is_empty());
}

#[test]
fn a_copy_takes_no_scheduled_backups_until_its_connectors_are_started() {
    let hook = Server::start(|_| Response::ok(""));
    let site = Broker::start();
    sh(&site, &format!("mast connector create hook url={} topics=up/#", hook.url("/")));
    sh(&site, "mast backup all.backup");

    let directory = tempfile::tempdir().unwrap();
    let mut copy = Broker::prepared();
    copy.configure(&format!("[backup]\ndir = {:?}\ninterval = '1s'\n", directory.path()));
    let from = site.dir().display();
    sh(&copy, &format!("mast restore {from}/all.backup -c mast.toml --data-dir data"));
    copy.launch();
    sh(&copy, &format!("cp {from}/data/bootstrap-token data"));
    let api = Api::bootstrap(&copy);
    copy.until("the alarm", || api.get("/api/v1/alarms").text.contains("takes no backups"));
    assert!(api.get("/api/v1/backups").items("file").is_empty());
    sh(&copy, "mast connector start");
    copy.until("a backup", || !api.get("/api/v1/backups").items("file").is_empty());
}

#[test]
fn a_bridge_updates_a_hub_that_was_restored_from_an_older_backup() {
    let mut hub = Broker::start();
    let site = Broker::with(&bridge(&hub, "'up/# out 1', 'shared/# out 1', 'shared/+ in 1'"));
    let mut at_hub = subscriber(&hub, "up/a");
    let mut device = site.client("");
    assert_eq!(device.retain("shared/a", "from the site", 1), 0);
    assert_eq!(subscriber(&hub, "shared/a").message().text(), "from the site");
    for (value, then) in [("old", "mast backup all.backup"), ("new", "true")] {
        assert_eq!(device.retain("up/a", value, 1), 0);
        while at_hub.message().text() != value {}
        sh(&hub, then);
    }
    let delivered = r#"mast_connector_messages_total{tenant="default",connector="link",outcome="delivered"}"#;
    site.until("the hub's acknowledgements", || site.metric(delivered) >= 3.0);
    assert!(hub.terminate().success());
    sh(&hub, "mast restore all.backup --data-dir data --force");
    hub.launch();
    let mut at_hub = subscriber(&hub, "up/a");
    while at_hub.message().text() != "new" {}
    // Only `up/a` was sent again: the hub may have a newer value of a topic that travels both ways.
    assert_eq!(device.publish("up/a", "marker", 1), 0);
    while at_hub.message().text() != "marker" {}
    site.until("both acknowledgements", || site.metric(delivered) >= 5.0);
    assert_eq!(site.metric(delivered) as u64, 5);
}
