//! Setting the system clock of a single node ages nothing. The broker runs with libfaketime.

use crate::support::{assert_contains, sh, subscribe_and_leave};
use crate::support::{set_clock, use_fake_clock};
use mast_core::codec::Property;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker, Connect, client::Out};
use std::time::SystemTime;

const DAY: i64 = 86_400;
const STEP_LINE: &str = "the system clock was set";

fn real_secs() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("a set clock").as_secs() as i64
}

/// The offset of a clock that shows early 1970.
fn unset() -> i64 {
    100 - real_secs()
}

fn start_at(offset: i64) -> Broker {
    let mut broker = Broker::prepared();
    use_fake_clock(&mut broker);
    broker.configure("[tenant.default.presence]\nenabled = true");
    set_clock(&broker, offset);
    broker.launch();
    broker
}

/// Sets the clock of a running broker, and waits until it stamps messages by it.
fn set_clock_and_wait(broker: &Broker, offset: i64) {
    set_clock(broker, offset);
    let api = Api::bootstrap(broker);
    let mut client = broker.client("");
    broker.until("the new time", || {
        client.retain("time", "x", 1);
        let found = api.get("/api/v1/tenants/default/retained/message?topic=time").ok();
        (found["origin"]["time"].as_i64().expect("a time") / 1000 - real_secs() - offset).abs() < 600
    });
}

/// Like [`set_clock_and_wait`], and also waits until the broker has trimmed its log.
fn step(broker: &Broker, offset: i64) {
    set_clock_and_wait(broker, offset);
    let api = Api::bootstrap(broker);
    sh(broker, "mast stream create brief brief --keep 1s");
    broker.client("").publish("brief", "x", 1);
    broker.until("a trim", || api.get("/api/v1/tenants/default/streams/brief").ok()["messages"] == 0);
    sh(broker, "mast stream delete brief");
}

fn restart_at(broker: &mut Broker, offset: i64) {
    broker.kill();
    set_clock(broker, offset);
    broker.launch();
}

fn device() -> Connect {
    Connect::v5("device").resume().prop(Property::SessionExpiry(DAY as u32))
}

/// The message and the device's session expire after a day.
fn fill(broker: &Broker) {
    sh(broker, "mast stream create m 'm/#' --keep 1d");
    subscribe_and_leave(broker, "worker", "$share/g/m/#");
    let mut client = device().open(broker);
    client.subscribe("m/#", 1);
    client.disconnect();
    let props = [Property::MessageExpiry(DAY as u32)];
    let out =
        Out { topic: "m/1", payload: b"reading", qos: 1, retain: true, props: &props, ..Out::default() };
    assert_eq!(broker.client("").publish_out(&out), 0);
}

fn assert_queues_kept(broker: &Broker) {
    assert_contains(&sh(broker, "mast retained list '$presence/#'"), &["$presence/device"]);
    let mut late = broker.client("");
    late.subscribe("m/1", 1);
    for mut client in [device().open(broker), Connect::v5("worker").persistent().open(broker), late] {
        let message = client.message();
        let left = i64::from(message.props.expiry.expect("an expiry"));
        assert!((DAY - 1800..=DAY).contains(&left), "{left} s are left");
    }
}

fn assert_all_kept(broker: &Broker) {
    assert_contains(&sh(broker, "mast history 'm/#'"), &["reading"]);
    let mut replay = broker.client("");
    replay.subscribe("$since/earliest/m/#", 1);
    assert_eq!(replay.message().text(), "reading");
    assert_queues_kept(broker);
}

#[test]
fn setting_a_wrong_clock_keeps_everything_through_a_crash() {
    for offset in [unset(), -8 * DAY, 40 * DAY] {
        let mut broker = start_at(offset);
        fill(&broker);
        step(&broker, 0);
        broker.crash();
        assert_all_kept(&broker);
        assert_eq!(broker.log().matches(STEP_LINE).count(), 1);
    }
}

#[test]
fn a_brief_jump_ahead_deletes_nothing() {
    let broker = start_at(0);
    fill(&broker);
    step(&broker, 40 * DAY);
    step(&broker, 0);
    assert_all_kept(&broker);
}

#[test]
fn history_includes_the_messages_after_a_step_back() {
    let broker = start_at(0);
    fill(&broker);
    step(&broker, -8 * DAY);
    broker.client("").publish("m/2", "later", 1);
    assert_contains(&sh(&broker, "mast history 'm/#'"), &["reading", "later"]);
}

#[test]
fn a_rewind_right_after_a_step_back_repeats_the_later_messages() {
    let broker = start_at(0);
    let api = Api::bootstrap(&broker);
    sh(&broker, "mast stream create s 'm/#'; mast group create g 'm/#'");
    let mut member = broker.client("member");
    member.subscribe("$share/g/m/#", 1);
    let mut publisher = broker.client("publisher");
    // A shard's periodic task can notice any single step in time.
    for days in 1..=3 {
        set_clock_and_wait(&broker, -days * DAY);
        publisher.publish("m/1", days.to_string(), 1);
        assert_eq!(member.message().text(), days.to_string());
        let group = "/api/v1/tenants/default/groups/g";
        member.ping();
        broker.until("the acknowledgement", || api.get(group).ok()["inflight"] == 0);
        api.post(&format!("{group}/rewind?to=earliest"), &serde_json::json!({})).ok();
        for earlier in 1..=days {
            assert_eq!(member.message().text(), earlier.to_string());
        }
    }
}

#[test]
fn a_run_with_a_slow_clock_does_not_count_as_downtime() {
    for (offset, is_set_while_running) in [(-8 * DAY, true), (-8 * DAY, false), (unset(), false)] {
        let mut broker = start_at(0);
        fill(&broker);
        restart_at(&mut broker, offset);
        if is_set_while_running {
            step(&broker, 0);
        }
        restart_at(&mut broker, 0);
        assert_all_kept(&broker);
    }
}

#[test]
fn real_downtime_counts_after_a_step() {
    let mut broker = start_at(-8 * DAY);
    fill(&broker);
    step(&broker, 0);
    restart_at(&mut broker, 2 * DAY);
    assert!(!device().open(&broker).connack().session_present());
    assert!(!sh(&broker, "mast retained list").contains("m/1"));
}

#[test]
fn a_backup_after_a_step_keeps_the_ages() {
    let broker = start_at(unset());
    fill(&broker);
    step(&broker, 0);
    sh(&broker, "mast backup backup");
    assert_queues_kept(&crate::operations::backups::restore(&broker, Broker::prepared()));
}

#[test]
fn a_restore_returns_the_history_of_a_wrong_clock_or_reports_the_gap() {
    let broker = start_at(40 * DAY);
    sh(&broker, "mast stream create fast fast --keep 30d");
    broker.client("").publish("fast", "first", 1);
    step(&broker, 0);
    sh(&broker, "mast stream create slow slow --keep 30d");
    broker.client("").publish("slow", "first", 1);
    broker.client("").publish("fast", "second", 1);
    step(&broker, -40 * DAY);
    broker.client("").publish("slow", "second", 1);
    step(&broker, 0);
    sh(&broker, "mast backup backup");
    let restored = crate::operations::backups::restore(&broker, Broker::prepared());
    let api = Api::bootstrap(&restored);
    let read = |query: &str| api.get(&format!("/api/v1/tenants/default/history?filter={query}")).ok();
    assert_contains(&sh(&restored, "mast history fast"), &["first", "second"]);
    assert_eq!(read("fast")["incomplete"], false);
    assert_contains(&sh(&restored, "mast history slow"), &["first"]);
    let page = read("slow");
    assert_eq!(page["incomplete"], true);
    let position = page["position"].as_str().expect("a position");
    assert_eq!(read(&format!("slow&since={position}"))["incomplete"], false);
}

#[test]
fn a_step_does_not_lengthen_the_stall_of_a_connector() {
    let broker = start_at(0);
    let target = Server::start(|_| Response { status: Some(503), ..Response::ok("") });
    sh(&broker, &format!("mast connector create hook url={} topics=t retry_max=1s", target.url("/")));
    broker.client("").publish("t", "x", 1);
    let stall = || broker.metric_sum("mast_connector_stalled_seconds");
    broker.until("a stall", || stall() > 0.0);
    step(&broker, 40 * DAY);
    broker.until("the real length", || (1.0..1800.0).contains(&stall()));
}
