//! A tenant above `log_bytes` loses the oldest messages of its largest queue, and a small queue keeps its own.

use crate::connectors::integrations::PATH;
use crate::support::{publish, publish_many, subscribe_and_leave};
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::json;

const LIMIT: u64 = 1 << 20;
const COMMANDS: usize = 10;
/// Each has 1,000 bytes.
const READINGS: usize = 3000;

fn start() -> Broker {
    let broker = Broker::with(&format!("[tenant.default.limits]\nlog_bytes = '{LIMIT}B'"));
    subscribe_and_leave(&broker, "device", "cmd");
    broker
}

fn resume(broker: &Broker, client: &str) -> Client {
    Connect::v5(client).persistent().open(broker)
}

fn logged_bytes(api: &Api) -> u64 {
    api.get("/api/v1/tenants/default/usage").ok()["log_bytes"].as_u64().expect("a size")
}

/// Publishes the commands and then the readings, and waits until the limit holds.
fn overfill(broker: &Broker) {
    let mut writer = broker.client("writer");
    publish_many(&mut writer, COMMANDS, |n, id| publish("cmd", id, &n.to_string()));
    publish_many(&mut writer, READINGS, |n, id| {
        publish(&format!("data/{}", n % 7), id, &format!("{n:01000}"))
    });
    let api = Api::bootstrap(broker);
    broker.until("the limit", || logged_bytes(&api) <= LIMIT);
}

fn assert_commands_are_kept(broker: &Broker) {
    let session = Api::bootstrap(broker).get("/api/v1/tenants/default/sessions/device").ok();
    assert_eq!(session["queued"], COMMANDS);
    let mut device = resume(broker, "device");
    for number in 0..COMMANDS {
        assert_eq!(device.message().text(), number.to_string());
    }
}

/// The hoarder must receive the newest readings, and have each other one of its `total` messages counted once.
fn assert_accounted(broker: &Broker, total: usize) {
    let mut hoarder = resume(broker, "hoarder");
    let mut numbers = Vec::new();
    while numbers.last() != Some(&(READINGS - 1)) {
        numbers.push(hoarder.message().text().parse::<usize>().expect("a number"));
    }
    assert!(numbers.ends_with(&Vec::from_iter(READINGS - 900..READINGS)), "{numbers:?}");
    let lost = (total - numbers.len()) as f64;
    broker.until("the count", || broker.dropped("log_trimmed") >= lost);
    assert_eq!(broker.dropped("log_trimmed"), lost);
}

#[test]
fn an_offline_session_loses_only_its_own_messages_even_if_it_shares_those_of_a_small_queue() {
    let broker = start();
    subscribe_and_leave(&broker, "hoarder", "#");
    overfill(&broker);
    assert_commands_are_kept(&broker);
    broker.until("a count while it is offline", || broker.dropped("log_trimmed") > 0.0);
    assert_accounted(&broker, COMMANDS + READINGS);
}

#[test]
fn a_session_keeps_the_messages_of_its_other_filters_and_counts_each_loss_once() {
    const READINGS_PER_COMMAND: usize = READINGS / COMMANDS;
    let mut broker = start();
    subscribe_and_leave(&broker, "device", "data/#");
    let mut writer = broker.client("writer");
    for command in 0..COMMANDS {
        publish_many(&mut writer, READINGS_PER_COMMAND, |n, id| {
            publish("data/0", id, &format!("{:01000}", command * READINGS_PER_COMMAND + n))
        });
        assert_eq!(writer.publish("cmd", "command", 1), 0);
    }
    writer.disconnect();
    let api = Api::bootstrap(&broker);
    broker.until("the limit", || logged_bytes(&api) <= LIMIT);
    // An offline session counts only the loss before its oldest message.
    let counted_offline = READINGS_PER_COMMAND as f64;
    broker.until("a count while it is offline", || broker.dropped("log_trimmed") == counted_offline);
    broker.restart();

    let mut device = resume(&broker, "device");
    let (mut commands, mut readings) = (0, Vec::new());
    while readings.last() != Some(&(READINGS - 1)) {
        match device.message().text().parse::<usize>() {
            Ok(number) => readings.push(number),
            Err(_) => commands += 1,
        }
    }
    assert_eq!(commands, COMMANDS - 1);
    assert_eq!(device.message().text(), "command");
    let lost = READINGS - readings.len();
    assert!(readings.len() >= 900 && readings.iter().copied().eq(lost..READINGS), "{readings:?}");
    let uncounted = lost as f64 - counted_offline;
    broker.until("the count", || broker.dropped("log_trimmed") >= uncounted);
    assert_eq!(broker.dropped("log_trimmed"), uncounted);
}

#[test]
fn a_session_receives_a_message_that_the_smaller_of_its_overlapping_filters_keeps() {
    let broker = start();
    subscribe_and_leave(&broker, "device", "#");
    overfill(&broker);
    let mut device = resume(&broker, "device");
    for number in 0..COMMANDS {
        assert_eq!(device.message().text(), number.to_string());
    }
}

#[test]
fn a_group_loses_only_its_own_messages() {
    let broker = start();
    subscribe_and_leave(&broker, "hoarder", "$share/g/data/#");
    overfill(&broker);
    assert_commands_are_kept(&broker);
    broker.until("a count without a member", || broker.dropped("log_trimmed") > 0.0);
    assert_accounted(&broker, READINGS);
}

#[test]
fn a_stalled_session_counts_its_loss_once_after_a_restart() {
    let mut broker = start();
    let mut stalled = resume(&broker, "hoarder");
    stalled.subscribe("data/#", 1);
    overfill(&broker);
    broker.restart();
    assert!(logged_bytes(&Api::bootstrap(&broker)) <= LIMIT);
    assert_commands_are_kept(&broker);
    assert_accounted(&broker, READINGS);
}

#[test]
fn a_small_queue_keeps_its_messages_in_flight() {
    let mut broker = start();
    subscribe_and_leave(&broker, "hoarder", "#");
    let mut slow = resume(&broker, "slow");
    slow.subscribe("once", 1);
    broker.client("").publish("once", "in flight", 1);
    slow.expect_publish();
    slow.disconnect();
    overfill(&broker);
    broker.restart();
    assert_eq!(resume(&broker, "slow").message().text(), "in flight");
}

#[test]
fn a_failing_connector_and_its_side_queue_cost_no_other_session_a_message() {
    let server = Server::start(|request| {
        let is_failing = (1..7).any(|number| request.body.contains(&format!("data/{number}")));
        Response::with(if is_failing { 500 } else { 200 }, "")
    });
    let broker = start();
    let settings = json!({ "url": [server.url("/")], "topics": ["data/#"], "window": 50 });
    Api::bootstrap(&broker).put(PATH, &json!({ "settings": settings })).ok();
    overfill(&broker);
    assert_commands_are_kept(&broker);
}
