//! Declared groups collect messages without members, keep each key in order, and can be shown, purged and rewound.

use crate::support::*;
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect, Property, ReceivedPublish};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const GROUP: &str = "/api/v1/tenants/default/groups/g";
const SHARED: &str = "$share/g/m/#";

fn send(broker: &Broker, numbers: std::ops::Range<usize>, topic: impl Fn(usize) -> String) {
    let first = numbers.start;
    publish_many(&mut broker.client(""), numbers.len(), |n, id| {
        publish(&topic(first + n), id, &(first + n).to_string())
    });
}

fn numbers(messages: &[ReceivedPublish]) -> Vec<usize> {
    messages.iter().map(|message| message.text().parse().expect("a number")).collect()
}

fn member(broker: &Broker, name: &str, window: u16) -> Client {
    let mut client = Connect::v5(name).prop(Property::ReceiveMaximum(window)).open(broker);
    assert_eq!(client.subscribe(SHARED, 1), 1);
    client
}

fn until_group(broker: &Broker, what: &str, done: impl Fn(&Value) -> bool) -> Value {
    let api = Api::bootstrap(broker);
    broker.until(what, || done(&api.get(GROUP).ok()));
    api.get(GROUP).ok()
}

#[test]
fn a_group_collects_without_members_through_a_crash_and_after_its_last_member() {
    for mut broker in [
        Broker::with("[node]\nshards = 8"),
        Broker::of_cluster("[node]\nshards = 8\n[cluster]\ngrace = '5s'"),
    ] {
        sh(&broker, "mast group create g 'm/#' --order topic");
        send(&broker, 0..117, |_| "m/1".into());
        broker.crash();
        // The list leaves out a count that takes long, so it is checked while the backlog is short.
        broker.until("the backlog in the list", || sh(&broker, "mast group list").contains("117"));
        send(&broker, 117..1500, |_| "m/1".into());
        let group = until_group(&broker, "the backlog", |group| group["backlog"] == 1500);
        until_group(&broker, "the age", |group| group["oldest"].is_u64());
        assert_eq!((&group["members"], &group["settings"]["order"]), (&json!([]), &json!("topic")));
        assert_contains(&sh(&broker, "mast group list; mast group peek g"), &["m/#", "topic", "m/1"]);
        let mut first = member(&broker, "first", 100);
        assert_eq!(numbers(&first.messages(1500)), Vec::from_iter(0..1500));
        first.disconnect();
        send(&broker, 1500..1510, |_| "m/1".into());
        assert_eq!(numbers(&member(&broker, "second", 100).messages(10)), Vec::from_iter(1500..1510));
        sh(&broker, "mast group delete g");
        // After a failover, an empty group waits `cluster.grace` for members from its former leader.
        broker.until("its end", || !sh(&broker, "mast group list; mast session list").contains("m/#"));
        broker.client("").publish("m/1", "late", 1);
        member(&broker, "third", 100).assert_quiet();
    }
}

#[test]
fn a_stalled_member_holds_up_only_its_own_key_and_then_loses_it() {
    for broker in node_and_cluster("") {
        sh(&broker, "mast group create g 'm/#' --order level:2 --ack-timeout 1h");
        let mut slow = member(&broker, "slow", 1);
        send(&broker, 0..1, |_| "m/slow/a".into());
        slow.expect_publish();
        let mut fast = member(&broker, "fast", 10);
        send(&broker, 1..201, |n| if n % 2 == 0 { format!("m/slow/{n}") } else { "m/fast/a".into() });
        assert_eq!(numbers(&fast.messages(100)), Vec::from_iter((1..201).step_by(2)));
        let group =
            until_group(&broker, "the parked messages", |group| group["members"][1]["waiting"] == 100);
        assert_eq!(
            (&group["members"][1]["client"], &group["members"][1]["inflight"]),
            (&json!("slow"), &json!(1))
        );
        assert!(group["members"][1]["lag_ms"].is_u64());
        fast.assert_quiet();
        sh(&broker, "mast group set g --ack-timeout 1s");
        assert_eq!(numbers(&fast.messages(101)), Vec::from_iter((0..201).step_by(2)));
        slow.expect_closed();
    }
}

#[test]
fn a_single_active_group_fails_over_to_a_standby_member() {
    for broker in node_and_cluster("") {
        sh(&broker, "mast group create g 'm/#' --single-active");
        let (mut active, mut standby) = (member(&broker, "active", 5), member(&broker, "standby", 5));
        send(&broker, 0..20, |n| format!("m/1/{n}"));
        assert_eq!(numbers(&active.messages(10)), Vec::from_iter(0..10));
        until_group(&broker, "the acknowledgements", |group| group["members"][0]["acknowledged"] == 10);
        standby.assert_quiet();
        active.reset();
        assert_eq!(numbers(&standby.messages(10)), Vec::from_iter(10..20));
    }
}

#[test]
fn a_groups_limit_and_a_purge_drop_the_oldest_messages_and_count_them() {
    for broker in node_and_cluster("") {
        sh(&broker, "mast group create g 'm/#' --order topic --max-messages 2000");
        send(&broker, 0..3000, |_| "m/1".into());
        until_group(&broker, "the limit", |group| group["backlog"] == 2000);
        let oldest = Api::bootstrap(&broker).get(&format!("{GROUP}/queue")).ok();
        assert_eq!(oldest["items"][0]["payload"], "MTAwMA==");
        assert_contains(&sh(&broker, "mast group purge g"), &["purged: 2000"]);
        send(&broker, 3000..3001, |_| "m/1".into());
        assert_eq!(member(&broker, "late", 10).message().text(), "3000");
        assert_contains(&sh(&broker, "mast drops --totals"), &["purged: 2000", "offline_limit: 1000"]);
    }
}

#[test]
fn a_rewind_delivers_the_history_again() {
    for broker in node_and_cluster("") {
        sh(&broker, "mast group create g 'm/#' --order topic");
        assert_contains(&try_sh(&broker, "mast group rewind g --to 1s").1, &["no_stream"]);
        sh(&broker, "mast stream create m 'm/#'");
        let mut reader = member(&broker, "reader", 50);
        send(&broker, 0..300, |_| "m/1".into());
        reader.messages(300);
        let (sent, middle) = (crate::delivery::origin::now(), crate::delivery::origin::now() + 5);
        broker.until("a later time", || crate::delivery::origin::now() > sent + 10);
        send(&broker, 300..400, |_| "m/1".into());
        reader.messages(100);
        until_group(&broker, "the acknowledgements", |group| group["inflight"] == 0);
        assert_contains(&try_sh(&broker, "mast group rewind g --to 1d").1, &["too_old", "begins only at"]);
        sh(&broker, &format!("mast group rewind g --to {middle}"));
        assert_eq!(numbers(&reader.messages(100)), Vec::from_iter(300..400));
        until_group(&broker, "the acknowledgements", |group| group["inflight"] == 0);
        sh(&broker, "mast group rewind g --to earliest");
        assert_eq!(numbers(&reader.messages(400)), Vec::from_iter(0..400));
        reader.assert_quiet();
        until_group(&broker, "the acknowledgements", |group| group["inflight"] == 0);
        reader.disconnect();
        until_group(&broker, "no member", |group| group["members"] == json!([]));

        // The store finds a time only roughly, so more than a page of older messages can precede the rewind.
        sh(&broker, &format!("mast group rewind g --to {middle}"));
        let api = Api::bootstrap(&broker);
        let first = api.get(&format!("{GROUP}/queue")).ok()["items"][0].take();
        assert_eq!(first["payload"], "MzAw");
        until_group(&broker, "the age", |group| group["oldest"] == first["origin"]["time"]);
        assert_eq!(api.delete(&format!("{GROUP}/queue")).ok()["purged"], 100);
        send(&broker, 400..401, |_| "m/1".into());
        assert_eq!(member(&broker, "late", 10).message().text(), "400");
    }
}

#[test]
fn a_group_in_the_file_exists_from_the_start_and_follows_a_reload() {
    let config = |order: &str| format!("[tenant.default.group.g]\nfilter = 'm/#'\norder = '{order}'");
    let broker = Broker::with(&config("topic"));
    send(&broker, 0..3, |_| "m/1".into());
    assert_contains(&try_sh(&broker, "mast group delete g").1, &["owned_by_file"]);
    broker.configure(&config("publisher"));
    assert!(broker.reload());
    until_group(&broker, "the new order", |group| {
        group["settings"]["order"] == "publisher" && group["owner"] == "file"
    });
    broker.configure("");
    assert!(broker.reload());
    until_group(&broker, "the new owner", |group| group["owner"] == "store" && group["backlog"] == 3);
}

#[test]
fn an_order_whose_keys_would_span_log_partitions_is_refused() {
    let servers = Servers::start(1);
    let broker = edge(&servers, "a", 8, "");
    let api = Api::bootstrap(&broker);
    let partition =
        |levels: u8| api.put("/api/v1/cluster/partitions", &json!({ "count": 2, "levels": levels }));
    sh(&broker, "mast group create g 'm/#' --order publisher");
    assert_contains(&partition(2).text, &["the group g of the tenant default would lose"]);
    sh(&broker, "mast group set g --order level:2");
    assert_contains(&partition(3).text, &["the group g of the tenant default would lose"]);
    partition(2).ok();
    for command in [
        "set g --order publisher",
        "create x 'm/#' --order publisher",
        "create x 'm/#' --order level:3",
        "create x '+/+/v' --order level:2",
        "create x '#' --order level:1",
    ] {
        assert_contains(&sh_fails(&broker, &format!("mast group {command}")), &["different log partitions"]);
    }
    let plan = json!({ "groups": { "x": { "filter": "m/#", "order": "publisher" } } });
    assert_contains(&api.put("/api/v1/plans/p", &plan).text, &["different log partitions"]);
    sh(&broker, "mast group create x 'm/1/#' --order publisher");
    sh(&broker, "mast group create y '#' --order topic");
}

#[test]
fn invalid_declarations_are_refused_with_their_cause_and_change_nothing() {
    let broker = Broker::with("[tenant.other]\n[tenant.small.limits]\nsubscriptions = 0");
    sh(&broker, "mast group create g 'm/#'; mast stream create s 'm/#'");
    for (command, cause) in [
        ("group create x 'm/#' --order level:0", "level:N with N from 1"),
        ("group create x 'm/#/a'", "filter"),
        ("group create x '$share/a/b'", "cannot start with $share"),
        ("group create 'a b' m", "1 to 64"),
        ("group create g 'm/#'", "already exists"),
        ("group create x m --max-size many", "max_size"),
        ("group create x m -t small", "not_started"),
        ("group show g -t other", "no such group"),
        ("session delete '$connector/$group/g'", "delete the group instead"),
        ("stream create x 'm/1'", "overlaps m/#"),
        ("stream create x n --keep 0s", "keep"),
    ] {
        let (success, output) = try_sh(&broker, &format!("mast {command}"));
        assert!(!success && output.contains(cause), "{command}: {output}");
    }
    let api = Api::bootstrap(&broker);
    api.patch(GROUP, &json!({ "settings": { "filter": "n" } })).is(422, "invalid");
    api.for_tenant("other").get(GROUP).is(404, "missing");
    let declared = |tenant: &str| api.get(&format!("/api/v1/tenants/{tenant}/declared-groups")).items("name");
    assert_eq!((declared("default"), declared("small")), (vec!["g".to_owned()], Vec::new()));
    // What was read can be written back.
    api.put(GROUP, &api.get(GROUP).ok()).ok();
}

#[test]
fn an_ordered_group_of_real_clients_loses_and_reorders_nothing_when_its_edge_is_killed() {
    let report = mast_tests::ordered_group::kill_leader();
    assert_eq!(report.served, 10, "{report:?}");
}

#[test]
fn a_planned_restart_repeats_no_qos_2_message() {
    let servers = Servers::start(1);
    let mut edges = ["a", "b"].map(|name| edge(&servers, name, 8, ""));
    sh(&edges[0], "mast group create g 'm/#' --order topic");
    let leader = usize::from(Api::bootstrap(&edges[0]).get(GROUP).ok()["node"] == "b");
    let [first, second] = &mut edges;
    let (stopping, staying) = if leader == 0 { (first, second) } else { (second, first) };
    let mut members = ["m0", "m1", "m2"].map(|name| Connect::v5(name).persistent().open(staying));
    members.iter_mut().for_each(|member| assert_eq!(member.subscribe(SHARED, 2), 2));
    let (mut writer, mut sent, mut received) = (staying.client("writer"), 0, BTreeSet::new());
    std::thread::scope(|scope| {
        let (mut stopping, mut stop, mut last) = (Some(stopping), None, usize::MAX);
        staying.until("every message", || {
            for _ in 0..10.min(last - sent) {
                assert_eq!(writer.publish(&format!("m/{}", sent % 7), sent.to_string(), 2), 0);
                sent += 1;
            }
            for member in &mut members {
                member.ping();
                for message in member.take_publishes() {
                    assert!(received.insert(message.text().to_owned()), "repeated: {message:?}");
                    member.acknowledge(&message);
                }
            }
            if let Some(edge) = stopping.take_if(|_| received.len() > 100) {
                stop = Some(scope.spawn(|| edge.terminate()));
            }
            if stop.take_if(|stop| stop.is_finished()).is_some() {
                last = sent + 100;
            }
            received.len() == last
        });
    });
}

#[test]
fn the_backlog_of_a_deleted_group_is_counted() {
    for broker in node_and_cluster("") {
        sh(&broker, "mast group create g 'm/#'");
        send(&broker, 0..2500, |n| format!("m/{n}"));
        until_group(&broker, "the backlog", |group| group["backlog"] == 2500);
        sh(&broker, "mast group delete g");
        broker.until("the count", || sh(&broker, "mast drops --totals").contains("purged: 2500"));
        let table = sh(&broker, "mast drops --reason purged");
        assert_contains(&Vec::from_iter(table.split_whitespace()).join(" "), &["purged group g - - 2500 - "]);
    }
}

#[test]
fn a_rewind_or_a_replay_does_not_count_erased_history_as_dropped() {
    for broker in node_and_cluster("") {
        sh(&broker, "mast stream create m 'm/#'; mast group create g 'm/#' --order topic");
        let mut worker = member(&broker, "worker", 50);
        send(&broker, 0..10, |n| if n < 9 { "m/erased" } else { "m/kept" }.into());
        worker.messages(10);
        until_group(&broker, "the acknowledgements", |group| group["inflight"] == 0);
        sh(&broker, "mast erase --filter m/erased; mast group rewind g --to earliest");
        let mut reader = broker.client("reader");
        reader.subscribe("$since/earliest/m/#", 1);
        assert_eq!(numbers(&worker.messages(1)), [9]);
        assert_eq!(numbers(&reader.messages(1)), [9]);
        assert_eq!(Api::bootstrap(&broker).get("/api/v1/tenants/default/drops").ok()["items"], json!([]));
    }
}

#[test]
fn abandoned_members_make_room_in_a_full_group_and_can_return() {
    for broker in crate::support::node_and_cluster("[limits]\nmax_group_members = 3\n") {
        let worker = |number: usize| mast_tests::Connect::v5(&format!("worker{number}")).persistent();
        let mut sender = broker.client("sender");
        for number in 0..8 {
            let mut running = worker(number).open(&broker);
            assert_eq!(running.subscribe("$share/g/jobs", 1), 1, "start {number}");
            sender.publish("jobs", number.to_string(), 1);
            broker.until("the job", || running.message().text() == number.to_string());
            running.ping();
            running.disconnect();
        }
        sender.publish("jobs", "waiting", 1);
        let mut first = worker(0).open(&broker);
        broker.until("the waiting job", || first.message().text() == "waiting");
    }
}
