//! The QoS 0 messages that only a stream stores are not part of a client's queue.

use crate::support::*;
use mast_tests::{Api, Broker, Connect};

const SESSION: &str = "/api/v1/tenants/default/sessions/device";

/// Queues two messages, each after more than a page of QoS 0 messages.
fn fill(broker: &Broker) -> Api {
    let api = Api::bootstrap(broker);
    api.run(&["stream", "create", "s", "m/#"]);
    subscribe_and_leave(broker, "device", "m/#");
    let mut writer = broker.client("writer");
    for _ in 0..2 {
        for _ in 0..300 {
            writer.publish("m/1", "reading", 0);
        }
        writer.publish("m/1", "command", 1);
    }
    api
}

#[test]
fn stream_qos0_is_not_counted_as_trimmed_from_a_queue() {
    let broker = Broker::with("[node]\nshards = 1\n[offline]\nmax_age = '1s'\n[store]\nmin_age = '0s'\n");
    let api = fill(&broker);
    broker.until("the age limit", || api.get(SESSION).ok()["queued"] == 0);
    let _device = Connect::v5("device").persistent().open(&broker);
    broker.until("the count", || broker.dropped("log_trimmed") >= 2.0);
    assert_eq!(broker.dropped("log_trimmed"), 2.0);
}

#[test]
fn stream_qos0_neither_lengthens_nor_hides_a_queue() {
    for broker in node_and_cluster("[offline]\nwhen_full = 'refuse-new'\n") {
        let api = fill(&broker);
        broker.until("the queue's length", || api.get(SESSION).ok()["queued"] == 2);
        assert_eq!(api.get(&format!("{SESSION}/queue")).items("topic"), ["m/1", "m/1"]);
    }
}

#[test]
fn stream_qos0_is_counted_when_a_group_limit_skips_it() {
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        api.run(&["stream", "create", "s", "m/#"]);
        api.run(&["group", "create", "g", "m/#"]);
        let mut writer = broker.client("writer");
        // These fill the group's memory, so that the later ones are only in the log.
        publish_many(&mut writer, 1500, |_, id| publish("m/1", id, "command"));
        for _ in 0..50 {
            writer.publish("m/1", "reading", 0);
        }
        let backlog = || api.get("/api/v1/tenants/default/groups/g").ok()["backlog"].clone();
        broker.until("the backlog", || backlog() == 1550);
        for _ in 0..3 {
            writer.publish("m/1", "command", 1);
        }
        broker.until("the last commands", || backlog() == 1553);
        api.run(&["group", "set", "g", "--max-messages", "1", "--yes"]);
        broker.until("the count", || broker.dropped("offline_limit") >= 1552.0);
        assert_eq!(broker.dropped("offline_limit"), 1552.0);
    }
}
