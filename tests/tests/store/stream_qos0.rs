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
#[ignore = "fails: a read does not tell the store whether its reader receives these messages, so all 602 are counted"]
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
