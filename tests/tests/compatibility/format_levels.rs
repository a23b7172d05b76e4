//! Edges of neighbouring format levels share a cluster. `cluster.max_format_level` makes an edge act as the older one.

use crate::support::*;
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Connect};

const OLD: &str = "max_format_level = 2";

fn level(edge: &Broker) -> Option<u64> {
    Api::bootstrap(edge).get("/api/v1/cluster").ok()["format_level"].as_u64()
}

fn replace_in_config(edge: &Broker, old: &str, new: &str) {
    let config = std::fs::read_to_string(edge.dir().join("mast.toml")).expect("a configuration");
    edge.write("mast.toml", &config.replace(old, new));
}

#[test]
fn cluster_storage_format_is_upgraded_only_when_every_edge_supports_it() {
    let servers = Servers::start(1);
    let mut edges = ["first", "second"].map(|name| edge(&servers, name, 8, OLD));
    let api = Api::bootstrap(&edges[0]);
    subscribe_and_leave(&edges[1], "device", "t");
    let mut sent = Vec::new();
    let mut exchange = |edges: &[Broker; 2]| {
        for (from, to) in [(0, 1), (1, 0)] {
            let (mut reader, text) = (edges[to].client("reader"), sent.len().to_string());
            reader.subscribe("t", 2);
            edges[from].client("writer").publish("t", &text, 2);
            assert_eq!(reader.message().text(), text);
            sent.push(text);
        }
    };
    // Upgrade one edge, roll it back, and upgrade it again.
    for (old, new) in [(OLD, "# new"), ("# new", OLD), (OLD, "# new")] {
        replace_in_config(&edges[0], old, new);
        edges[0].restart();
        exchange(&edges);
        assert_eq!(level(&edges[0]), Some(2));
    }
    let refused = api.post("/api/v1/cluster/upgrade", &serde_json::json!({}));
    refused.is(409, "old_edges");
    assert_contains(&refused.text, &["second"]);

    replace_in_config(&edges[1], OLD, "# new");
    edges[1].restart();
    assert_eq!(level(&edges[0]), Some(2));
    assert_contains(&api.run(&["cluster", "upgrade"]), &["from 2 to 7"]);
    assert_contains(&api.run(&["cluster", "upgrade"]), &["already at format level 7"]);
    assert_eq!(level(&edges[0]), Some(7));
    exchange(&edges);

    assert!(edges[1].terminate().success());
    replace_in_config(&edges[1], "# new", OLD);
    edges[1].spawn();
    assert!(!edges[1].wait_exit().success());
    assert_contains(&edges[1].log(), &["format level 7"]);
    let messages = Connect::v5("device").persistent().open(&edges[0]).messages(sent.len());
    assert_eq!(Vec::from_iter(messages.iter().map(|message| message.text())), sent);
}

#[test]
fn cluster_restore_is_refused_until_the_upgrade_to_the_newest_storage_format() {
    let servers = Servers::start(1);
    let mut old = edge(&servers, "old", 1, OLD);
    sh(&old, "mast backup backup");
    assert!(old.terminate().success());
    replace_in_config(&old, OLD, "");
    let (success, output) = try_sh(&old, "mast restore backup --force -c mast.toml --data-dir data");
    assert!(!success);
    assert_contains(&output, &["mast cluster upgrade", "nothing was written"]);
}

#[test]
fn new_connector_settings_need_level_6() {
    let servers = Servers::start(1);
    let mut edge = edge(&servers, "edge", 8, "max_format_level = 5");
    let address = edge.at(25_900);
    let kafka = format!("url=kafka://{address} kafka_topic=t");
    let oauth = format!("oauth_token_url=http://{address}/ oauth_client_id=a oauth_client_secret=b");
    let new_settings = [
        "url=local: to=out topic=payload".to_owned(),
        format!("{kafka} compression=gzip"),
        format!("{kafka} tombstones=false"),
        format!("{kafka} {oauth}"),
        format!("url=postgres://{address}/db username=a table=r columns=n=payload upsert=n"),
    ];
    let create = |name: &str, settings: &str| {
        format!("mast connector create {name} topics=in enabled=false {settings}")
    };
    sh(&edge, &create("kafka", &kafka));
    sh(&edge, &create("webhook", &format!("url=http://{address}/ {oauth}")));
    assert_contains(&sh_fails(&edge, "mast connector set kafka compression=gzip"), &["format level 6"]);
    for settings in &new_settings {
        assert_contains(&sh_fails(&edge, &create("new", settings)), &["format level 6"]);
    }
    let with_extension = create("new", &format!("{kafka} {oauth} oauth_extensions=a=b"));
    assert_contains(&sh_fails(&edge, &with_extension), &["format level 7"]);

    replace_in_config(&edge, "max_format_level = 5", "");
    edge.restart();
    Api::bootstrap(&edge).run(&["cluster", "upgrade"]);
    for (index, settings) in new_settings.iter().enumerate() {
        sh(&edge, &create(&format!("new-{index}"), settings));
    }
}

/// Below level 7, the operator's connectors are stored as earlier releases stored them.
#[test]
fn below_level_7_only_the_operators_connectors_with_a_secret_are_locked() {
    let servers = Servers::start(1);
    let mut edge = edge(&servers, "edge", 8, "max_format_level = 6");
    sh(
        &edge,
        "for name in secret unlocked; do mast connector create $name url=http://$HOST:1/ topics=t token=x; done
         mast connector create plain url=http://$HOST:1/ topics=t; mast connector unlock unlocked",
    );
    assert_contains(&sh_fails(&edge, "mast connector lock plain"), &["format level 7"]);
    let statuses = |edge: &Broker| {
        let tenant = Api::bootstrap(edge).for_tenant("default");
        let change = serde_json::json!({ "settings": { "batch": 2 } });
        ["secret", "unlocked", "plain"]
            .map(|name| tenant.patch(&format!("/api/v1/tenants/default/connectors/{name}"), &change).status)
    };
    assert_eq!(statuses(&edge), [403, 200, 200]);

    replace_in_config(&edge, "max_format_level = 6", "");
    edge.restart();
    sh(&edge, "mast cluster upgrade; mast connector lock plain");
    assert_eq!(statuses(&edge), [403, 200, 403]);
}

#[test]
fn a_backup_with_a_lock_needs_level_7() {
    let node = Broker::start();
    sh(&node, "mast connector create hook url=http://$HOST:1/ topics=t; mast backup backup");
    let servers = Servers::start(1);
    let mut edge = edge(&servers, "edge", 8, "max_format_level = 6");
    assert!(edge.terminate().success());
    let restore =
        format!("mast restore {}/backup --force -c mast.toml --data-dir data", node.dir().display());
    assert_contains(&sh_fails(&edge, &restore), &["format level 6", "mast cluster upgrade"]);
}

#[test]
fn a_delayed_publish_needs_level_7() {
    let servers = Servers::start(1);
    let mut edge = edge(&servers, "edge", 8, "max_format_level = 6\n[mqtt]\nemqx_prefixes = true");
    assert_eq!(edge.client("app").publish("$delayed/1/lamp", "early", 1), 0x87);

    replace_in_config(&edge, "max_format_level = 6", "");
    edge.restart();
    let mut app = edge.client("app");
    app.subscribe("lamp", 1);
    sh(&edge, "mast cluster upgrade");
    edge.until("the new level", || app.publish("$delayed/1/lamp", "on", 1) == 0);
    assert_eq!(app.message().text(), "on");
}
