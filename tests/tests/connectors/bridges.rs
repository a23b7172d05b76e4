//! MQTT bridges, against Mosquitto and against a mast cluster.

use crate::support::*;
use mast_tests::certs::{self, Authority};
use mast_tests::mosquitto::Mosquitto;
use mast_tests::nats::Servers;
use mast_tests::{Broker, Client, Connect};
use serde_json::json;

const RECEIVED: &str =
    r#"mast_connector_messages_total{tenant="default",connector="link",outcome="received"}"#;

fn site(urls: &[String], more: &str) -> Broker {
    Broker::with(&format!(
        "[tenant.default.connector.link]\nurl = {urls:?}\nretry_min = '20ms'\nretry_max = '200ms'\n{more}"
    ))
}

/// Reads until `0..total` have arrived in order. A number may come again after an interruption.
pub fn expect_numbers(client: &mut Client, total: usize) {
    let mut next = 0;
    while next < total {
        let number: usize = client.message().text().parse().expect("a number");
        assert!(number <= next, "{number} arrived before {next}");
        next = next.max(number + 1);
    }
}

/// Fills the site's backlog while its target is down, and crashes it. Returns the number of messages.
fn fill_and_crash(site: &mut Broker) -> usize {
    let (total, mut writer) = (rounds("MAST_BRIDGE_BACKLOG", 12_000), site.client(""));
    let mut fill = |from: usize, count| {
        publish_many(&mut writer, count, |n, id| publish("up/n", id, &format!("{:0>200}", from + n)));
        site.rss() >> 20
    };
    let (half, whole) = (fill(0, total / 2), fill(total / 2, total - total / 2));
    println!("resident memory with half of the backlog: {half} MiB; with all {total} messages: {whole} MiB");
    let view = mast_tests::Api::bootstrap(site).get("/api/v1/tenants/default/connectors/link").ok();
    assert_eq!((&view["state"], &view["backlog"]), (&json!("retrying"), &json!(total)), "{view}");
    assert!(view["last_error"].is_string() && view["oldest"].is_u64(), "{view}");
    site.crash();
    total
}

#[test]
fn a_backlog_for_mosquitto_survives_an_outage_and_a_crash() {
    let mut hub = Mosquitto::with("allow_anonymous true\npersistence true\nmax_queued_messages 0");
    let reader = Connect::v5("reader").persistent();
    hub.open(&reader).subscribe("sites/4/up/#", 1);
    hub.stop();
    let mut site = site(&[format!("mqtt://{}", hub.ip())], "topics = ['up/# out 1 \"\" sites/4/']");
    let total = fill_and_crash(&mut site);
    hub.launch();
    expect_numbers(&mut hub.open(&reader), total);
}

#[test]
fn a_backlog_for_a_cluster_survives_an_outage_a_crash_and_a_failover() {
    let servers = Servers::start(1);
    let mut edges = ["a", "b", "c"]
        .map(|name| edge(&servers, name, 8, "lease = '5s'\n[offline]\napplication_clients = ['reader']"));
    let mut reader = Connect::v5("reader").persistent().open(&edges[2]);
    reader.subscribe("up/#", 1);
    edges[..2].iter_mut().for_each(|edge| _ = edge.terminate());
    let mut site = site(&[0, 1].map(|n| format!("mqtt://{}", edges[n].address())), "topics = ['up/#']");
    let total = fill_and_crash(&mut site);
    edges[0].launch();
    site.until("the first deliveries", || site.metric_sum("mast_connector_messages_total") > 0.0);
    edges[0].kill();
    edges[1].launch();
    expect_numbers(&mut reader, total);
}

#[test]
fn a_bridge_forwards_both_ways_without_echo_over_every_version_and_transport() {
    let authority = Authority::new("ca");
    let mut hub = Mosquitto::prepared(
        "allow_anonymous true\nlistener 8080 {ip}\nprotocol websockets\nsocket_domain ipv4\n\
         listener 8883 {ip}\ncafile ca.crt\ncertfile hub.crt\nkeyfile hub.key\nrequire_certificate true",
    );
    let (ip, dir) = (hub.ip(), hub.dir().display().to_string());
    certs::write(hub.dir(), "hub", &authority.server(ip.into()));
    certs::write(hub.dir(), "site", &authority.client("site"));
    std::fs::write(hub.dir().join("ca.crt"), &authority.pem).expect("a file");
    hub.launch();
    let tls = format!("ca_file = '{dir}/ca.crt'\ncert_file = '{dir}/site.crt'\nkey_file = '{dir}/site.key'");
    let cases = [
        (format!("mqtt://{ip}"), "3.1", ""),
        (format!("mqtt://{ip}"), "3.1.1", ""),
        (format!("mqtts://{ip}"), "5", &*tls),
        (format!("ws://{ip}:8080/mqtt"), "5", ""),
    ];
    for (n, (url, protocol, more)) in cases.into_iter().enumerate() {
        let (mut remote, mut state) = (hub.open(&Connect::v5("")), hub.open(&Connect::v5("")));
        remote.subscribe(&format!("site{n}/#"), 1);
        state.subscribe(&format!("state{n}"), 1);
        let keys = format!(
            "protocol = '{protocol}'\nclient_id = 's{n}'\nremote_state_topic = 'state{n}'\ntopics = ['# both 1 a/ site{n}/']\n{more}"
        );
        let mut site = site(&[url], &keys);
        assert_eq!(state.message().text(), "1");
        let mut local_client = site.client("");
        local_client.subscribe("a/#", 1);
        for (received, payload) in [(1.0, "kept"), (2.0, "")] {
            site.client("").retain("a/up", payload, 1);
            assert_eq!(
                [remote.message().topic, local_client.message().topic],
                [format!("site{n}/up"), "a/up".into()]
            );
            hub.open(&Connect::v5("")).retain(&format!("site{n}/down"), payload, 1);
            assert_eq!(
                [remote.message().topic, local_client.message().topic],
                [format!("site{n}/down"), "a/down".into()]
            );
            // Wait until the retained message is stored, so that a new subscription receives it.
            site.until("the acknowledgement to the bridge", || site.metric(RECEIVED) >= received);
            for (mut late, filter) in
                [(site.client(""), "a/#".to_owned()), (hub.open(&Connect::v5("")), format!("site{n}/#"))]
            {
                late.subscribe(&filter, 1);
                assert!(
                    late.messages(if payload.is_empty() { 0 } else { 2 })
                        .iter()
                        .all(|message| message.retain)
                );
                late.assert_quiet();
            }
        }
        local_client.assert_quiet();
        remote.assert_quiet();
        site.kill();
        assert_eq!(state.message().text(), "0");
    }
}

#[test]
fn a_bridge_obeys_the_remote_limits_and_dead_letters_an_oversized_message() {
    let hub = Broker::with("[mqtt]\nreceive_maximum = 2\nmax_packet_size = '1KiB'\nretain_available = false");
    let mut reader = hub.client("");
    reader.subscribe("#", 1);
    let site = site(&[format!("mqtt://{}", hub.address())], "topics = ['up/#']\ndead_letter_topic = 'dead'");
    let (mut writer, mut dead_letters) = (site.client(""), site.client(""));
    dead_letters.subscribe("dead", 1);
    writer.publish("up/large", vec![0; 2000], 1);
    publish_many(&mut writer, 300, |n, id| retain("up/n", id, &n.to_string()));
    expect_numbers(&mut reader, 300);
    assert!(dead_letters.message().props.user.contains(&("mast-topic".into(), "up/large".into())));
    assert_eq!(site.log().matches("connector connected").count(), 1, "the bridge never had to reconnect");
}

/// Uses the bridge configuration from the migration guide.
#[test]
fn a_stock_mosquitto_bridge_into_a_cluster_has_no_echo_and_no_loss_across_a_failover() {
    let servers = Servers::start(1);
    let mut edges =
        ["a", "b"].map(|name| edge(&servers, name, 8, "lease = '5s'\n[auth]\nallow_anonymous = true"));
    sh(&edges[0], "echo secret | mast user create mosquitto --client-type application");
    edges[1].until("the user", || login(&edges[1], "mosquitto", "secret") == 0);
    let guide =
        std::fs::read_to_string(mast_tests::broker::workspace().join("docs/migrate-from-mosquitto.md"))
            .expect("the guide");
    let bridge = guide
        .split("```")
        .find(|block| block.contains("\nconnection mast\n"))
        .expect("the bridge's configuration");
    let bridge = bridge
        .split_once('\n')
        .expect("a code block")
        .1
        .replace("edge-1.example", &edges[0].address().ip().to_string());
    let old = Mosquitto::with(&format!(
        "allow_anonymous true\n{}",
        bridge.replace("edge-2.example", &edges[1].address().ip().to_string())
    ));
    edges[0]
        .until("the bridge", || try_sh(&edges[0], "mast session subscriptions mosquitto").1.contains('#'));

    let mut sides = [old.open(&Connect::v5("")), edges[1].client("")];
    let mut readers = [
        (old.open(&Connect::v5("")), "new"),
        (edges[1].client(""), "old"),
        (old.open(&Connect::v5("")), "old"),
        (edges[1].client(""), "new"),
    ];
    readers.iter_mut().for_each(|(client, topic)| _ = client.subscribe(topic, 1));
    // The second batch exceeds a device client's queue limit.
    let mut next = 0;
    for count in [500, 10_500] {
        for (writer, topic) in sides.iter_mut().zip(["old", "new"]) {
            publish_many(writer, count, |n, id| publish(topic, id, &(next + n).to_string()));
        }
        if next == 0 {
            edges[0].kill();
        }
        next += count;
    }
    let [from_new, from_old, local @ ..] = &mut readers;
    expect_numbers(&mut from_new.0, next);
    expect_numbers(&mut from_old.0, next);
    for (client, _) in local {
        assert!(
            client.messages(next).iter().map(|message| message.text()).eq((0..next).map(|n| n.to_string()))
        );
        client.assert_quiet();
    }
}

#[test]
fn a_remote_broker_cannot_forge_dead_letters_or_alarms() {
    let hub = Broker::start();
    let mut remote = hub.client("remote");
    for topic in ["down/$SYS-connector/link/dead", "down/$SYS-alarms", "down/ordinary"] {
        remote.retain(topic, "text", 1);
    }
    let site = site(&[format!("mqtt://{}", hub.address())], "topics = ['# in 1 \"\" down/']");
    let dropped = RECEIVED.replace("received", "dropped");
    site.until("all three messages", || site.metric(RECEIVED) + site.metric(&dropped) >= 3.0);
    assert_eq!(site.metric(RECEIVED), 1.0);
}

#[test]
fn a_two_way_bridge_without_the_bridge_flag_delivers_each_message_once() {
    let hub = Mosquitto::with("allow_anonymous true");
    let keys =
        "protocol = '3.1.1'\nbridge_flag = false\ntopics = ['a/# both 1']\nremote_state_topic = 'state'";
    let mut state = hub.open(&Connect::v5(""));
    state.subscribe("state", 1);
    let site = site(&[format!("mqtt://{}", hub.ip())], keys);
    assert_eq!(state.message().text(), "1");
    let mut remote = hub.open(&Connect::v5(""));
    let mut local = site.client("");
    for client in [&mut remote, &mut local] {
        client.subscribe("a/#", 1);
    }
    let mut plug = site.client("");
    for _ in 0..3 {
        plug.publish("a/lamp", "on", 1);
    }
    remote.messages(3);
    for payload in ["on", "last"] {
        remote.publish("a/lamp", payload, 1);
    }
    let received = Vec::from_iter(local.messages(5).iter().map(|message| message.text().to_owned()));
    assert_eq!(received, ["on", "on", "on", "on", "last"]);
}

#[test]
fn a_message_stops_circling_between_two_sites_that_bridge_to_each_other() {
    let mut sites = [Broker::prepared(), Broker::prepared()];
    let addresses = [sites[1].address(), sites[0].address()];
    for (site, other) in sites.iter_mut().zip(addresses) {
        site.configure(&format!(
            "[tenant.default.connector.link]\nurl = ['mqtt://{other}']\ntopics = ['a/#']\nretry_min = '20ms'\nretry_max = '200ms'"
        ));
        site.launch();
    }
    let stopped = || {
        let name =
            r#"mast_connector_messages_total{tenant="default",connector="link",outcome="dead_lettered"}"#;
        sites.iter().map(|site| site.metric(name)).sum::<f64>()
    };
    sites[0].client("").publish("a/first", "x", 1);
    sites[0].until("the end of the loop", || stopped() == 1.0);
    let mut reader = sites[1].client("");
    reader.subscribe("a/#", 1);
    sites[0].client("").publish("a/second", "x", 1);
    sites[0].until("the end of the second loop", || stopped() == 2.0);
    assert_eq!(reader.message().topic, "a/second");
    reader.assert_quiet();
}

#[test]
fn a_repeated_message_is_not_taken_for_a_loop() {
    let hub = Broker::start();
    let site = site(&[format!("mqtt://{}", hub.address())], "topics = ['a/#']");
    let mut reader = hub.client("");
    reader.subscribe("a/#", 1);
    publish_many(&mut site.client(""), 100, |_, id| publish("a/lamp", id, "on"));
    assert!(reader.messages(100).iter().all(|message| message.text() == "on"));
}
