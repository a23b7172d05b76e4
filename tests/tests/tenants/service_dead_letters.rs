//! A message that keeps crashing a service's backend becomes a dead letter, which the operator can resend.

use super::services::{LISTENER, assert_next, device, replica, set_up};
use crate::support::{assert_contains, node_and_cluster};
use mast_tests::{Api, Broker, Client};

const LETTERS: &str = "/api/v1/tenants/acme/connectors/@$service:backend/dead-letters";
/// Each node counts failures for itself, and the backend's connections alternate between the nodes.
const CRASHES_PER_NODE: usize = 8;

/// Returns the backend's last connection.
fn crash_until_dead_letter(broker: &Broker, api: &Api, secret: &str) -> Client {
    let mut acme = device(broker, "acme");
    acme.publish("tele/1", "poison", 1);
    acme.publish("tele/1", "innocent", 1);
    let mut crashes = 0;
    let mut backend = replica(broker, secret);
    while crashes < CRASHES_PER_NODE * broker.addresses().len() {
        let message = backend.expect_publish();
        if message.text() == "poison" {
            crashes += 1;
            backend.reset();
            backend = replica(broker, secret);
        } else {
            backend.acknowledge(&message);
        }
    }
    assert_next(&mut backend, "acme/tele/1", "innocent");
    broker.until("the dead letter", || api.get(LETTERS).json()["total"] == 1);
    backend
}

#[test]
fn a_message_that_crashes_the_backend_becomes_a_dead_letter_and_is_resent() {
    for broker in node_and_cluster(LISTENER) {
        let api = Api::bootstrap(&broker);
        let secret = set_up(&api);
        let mut backend = crash_until_dead_letter(&broker, &api, &secret);
        let listed = api.run(&["service", "dead-letters", "backend", "-t", "acme"]);
        assert_contains(&listed, &["tele/1", "kept disconnecting"]);
        api.for_tenant("acme").get(LETTERS).is(403, "owned_by_operator");

        std::thread::scope(|scope| {
            scope.spawn(move || {
                assert_next(&mut backend, "acme/tele/1", "poison");
                backend.ping();
            });
            api.run(&["service", "resend", "backend", "-t", "acme"]);
        });
        broker.until("its removal", || api.get(LETTERS).json()["total"] == 0);
    }
}

#[test]
fn a_dead_letter_raises_an_alarm_and_ends_with_its_service_even_in_a_former_tenant() {
    let broker = Broker::with(LISTENER);
    let api = Api::bootstrap(&broker);
    let secret = set_up(&api);
    let mut backend = crash_until_dead_letter(&broker, &api, &secret);
    backend.ping();
    broker.until("the alarm", || {
        let messages = api.get("/api/v1/alarms").items("message");
        messages.iter().any(|text| text.contains("has new dead letters") && text.contains("tenant acme"))
    });
    let stored = "mast_service_messages_total{service=\"backend\",outcome=\"dead_lettered\"}";
    broker.until("the metric", || broker.metric(stored) == 1.0);
    let sessions = || api.run(&["session", "list", "-t", "acme"]);
    api.run(&["service", "set", "backend", "--plans", "", "--tenants", "other"]);
    broker.until("the end of the group", || !sessions().contains("$group"));
    assert_eq!(api.get(LETTERS).json()["total"], 1);
    api.run(&["service", "delete", "backend", "--yes"]);
    broker.until("the end of the dead letters", || !sessions().contains("backend/dead"));
}
