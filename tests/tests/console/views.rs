//! The API behind the console's pages, on a single node and across edges.

use crate::support::*;
use mast_tests::{Api, Broker, Connect, Property};
use serde_json::{Value, json};

fn get(broker: &Broker, path: &str) -> Value {
    Api::bootstrap(broker).get(&format!("/api/v1/tenants/default/{path}")).ok()
}

/// One field of all items, read in pages of two.
fn column(broker: &Broker, path: &str, field: &str) -> Value {
    let (mut values, mut after) = (Vec::new(), String::new());
    loop {
        let page = get(broker, &format!("{path}&limit=2{after}"));
        values.extend(page["items"].as_array().expect("items").iter().map(|item| item[field].clone()));
        match page["next"].as_str() {
            Some(next) => after = format!("&after={}", mast_api::wire::escape(next)),
            None if page["total"] == values.len() => return values.into(),
            None => return page,
        }
    }
}

#[test]
fn clients_can_be_searched_and_sorted_and_their_queues_shown_and_purged() {
    for mut broker in node_and_cluster("") {
        let mut writer = broker.client("writer");
        for (client, backlog) in [("pump-a", 2), ("pump-b", 300), ("pump-c", 0), ("Pump-d", 7), ("valve", 5)]
        {
            subscribe_and_leave(&broker, client, client);
            publish_many(&mut writer, backlog, |n, id| publish(client, id, &n.to_string()));
        }
        broker.until("the backlogs", || {
            column(&broker, "clients?sort=backlog&connected=false", "queued") == json!([300, 7, 5, 2, 0])
        });
        assert_eq!(
            column(&broker, "clients?search=PUMP", "client"),
            json!(["Pump-d", "pump-a", "pump-b", "pump-c"])
        );
        assert_eq!(get(&broker, "sessions/valve")["last_disconnect"], "by the client");
        assert_eq!(get(&broker, "sessions/pump-b/queue")["items"][1]["payload"], "MQ==");
        assert_contains(
            &sh(&broker, "mast session purge pump-b; mast session purge Pump-d"),
            &["purged: 300", "purged: 7"],
        );
        broker.until("the drops", || {
            column(&broker, "clients?sort=drops&min_drops=1", "dropped") == json!([300, 7])
        });

        let mut stalled = Connect::v5("stalled").persistent().prop(Property::ReceiveMaximum(1)).open(&broker);
        stalled.subscribe("t", 1);
        publish_many(&mut writer, 3000, |n, id| publish("t", id, &n.to_string()));
        broker.until("its backlog", || get(&broker, "sessions/stalled")["queued"] == 2999);
        assert_contains(
            &sh(&broker, "mast session purge stalled; mast publish t later; mast publish pump-b later"),
            &["purged: 3000", "inflight: 1"],
        );
        ["0", "later"].into_iter().for_each(|text| assert_eq!(stalled.message().text(), text));
        assert_contains(
            &sh(&broker, "mast session disconnect stalled; mast session find stall"),
            &["Administrative action"],
        );
        broker.restart();
        assert_eq!(Connect::v5("pump-b").persistent().open(&broker).message().text(), "later");
    }
}

#[test]
fn subscriber_group_topic_counter_and_alarm_views_cover_all_edges() {
    for broker in node_and_cluster("[tenant_limits]\nretained_messages = 5") {
        for (client, filter) in
            [("a", "$share/g/jobs/#"), ("b", "$share/g/jobs/#"), ("c", "+/1"), ("d", "other")]
        {
            subscribe_and_leave(&broker, client, filter);
        }
        let (browser, mut writer) =
            (Browser::with_role(&broker, Some("default"), "viewer"), broker.client("writer"));
        publish_many(&mut writer, 1500, |_, id| publish("jobs/2", id, "x"));
        ["site", "site/a/x", "site/a/y", "site/b", "site//z"]
            .into_iter()
            .for_each(|topic| assert!(writer.retain(topic, "on", 1) < 0x80));
        assert_eq!(column(&broker, "subscribers?topic=jobs/1", "client"), json!(["a", "b", "c"]));
        broker.until("the lag", || column(&broker, "groups?", "lag") == json!([1500]));
        broker
            .until("the tree", || column(&broker, "topics?prefix=site/", "descendants") == json!([1, 2, 0]));
        assert_eq!(
            get(&broker, "topics")["items"],
            json!([{ "topic": "site", "size": 2, "descendants": 4 }])
        );
        broker.until("the history", || {
            let overview = browser.send("GET", "/overview", "").ok();
            overview["history"].as_array().expect("samples").iter().any(|sample| {
                sample["sessions"] == 5 && sample["published"] == 1505 && sample["retained"] == 5
            })
        });
        assert_eq!(get(&broker, "limits/subscriptions")["used"], 4);
        assert!(broker.metric_sum("mast_tenant_backlog_messages") >= 1500.0);
        assert_eq!(browser.send("GET", "/alarms", "").items("subject"), ["default/retained_messages"]);
        assert_contains(&sh(&broker, "! mast publish --retain sixth x"), &["Quota exceeded"]);
    }
}

#[test]
fn a_packet_trace_follows_its_client_across_reconnects_and_shows_no_password() {
    for broker in node_and_cluster("") {
        sh(&broker, "echo secret | mast user create ann");
        let connect = Connect::v5("device").login("ann", "secret");
        let (api, mut device, packet) =
            (Api::bootstrap(&broker), connect.open(&broker), publish("t", 1, "hello"));
        // The trace starts inside a packet.
        device.send_bytes(&packet[..5]);
        api.post("/api/v1/tenants/default/traces/device", &Value::Null).ok();
        device.send_bytes(&packet[5..]);
        device.finish_publish(1, 1);
        device.disconnect();
        broker.until("the close", || get(&broker, "traces/device").to_string().contains("CLOSED"));
        let mut device = connect.open(&broker);
        device.subscribe("t", 0);
        sh(&broker, "mast publish t back");
        device.message();
        sh(&broker, "mast trace device --stop");
        device.ping();
        let trace = api.get("/api/v1/tenants/default/traces/device");
        assert_eq!(
            trace.items("packet").join(" "),
            "PUBLISH PUBACK DISCONNECT CLOSED CONNECT CONNACK SUBSCRIBE SUBACK PUBLISH"
        );
        assert!(trace.text.contains("hello") && !trace.text.contains("secret"));
    }
}

#[test]
fn a_user_csv_is_imported_completely_or_not_at_all() {
    let broker =
        Broker::with("[[rule]]\nname = 'guests'\neffect = 'allow'\naction = 'all'\ngroups = ['guests']");
    broker.write(
        "bad.csv",
        "name,password,client_type\nann,pw,\n\nbob,,device\nann,pw\ncy,pw,phone\n8.61235E+14,pw\n",
    );
    assert_contains(
        &sh(&broker, "! mast user import bad.csv"),
        &[
            "row 4: a user requires",
            "row 5: the name is also in row 2",
            "row 6: client_type",
            "row 7: column 1: a spreadsheet",
        ],
    );
    broker.write("wide.csv", &",".repeat(500_000));
    assert_contains(&sh(&broker, "! mast user import wide.csv"), &["more than 256 columns"]);
    assert_eq!(get(&broker, "users")["total"], 0);
    broker.write(
        "good.csv",
        "\u{FEFF}sep=;\r\nName;Password;groups;\r\nann;\"p;w\";;\r\nbob;p;\"staff; guests\";\r\n;;;\r\n",
    );
    assert_contains(&sh(&broker, "mast user import good.csv"), &["imported: 2"]);
    assert_eq!(
        [("ann", "p;w"), ("bob", "p")]
            .map(|(user, password)| Connect::v5("").login(user, password).open(&broker).subscribe("t", 1)),
        [0x87, 1]
    );
}
