//! A session delivers only messages that its current user could have subscribed to.

use crate::support::*;
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::{Value, json};

fn device(user: &str) -> Connect {
    Connect::v5("device").persistent().login(user, "pw")
}

/// Lets everyone publish and receive, and lets the group `wide` subscribe to everything. `subscribing` applies to the others.
fn set_rules(broker: &Broker, subscribing: Value) {
    let rules = json!([
        { "effect": "allow", "action": "publish" },
        { "effect": "allow", "action": "receive", "topics": ["#"] },
        { "effect": "allow", "action": "subscribe-pattern", "groups": ["wide"], "topics": ["#"] },
        subscribing,
    ]);
    Api::bootstrap(broker).put("/api/v1/tenants/default/rules", &json!({ "rules": rules })).ok();
}

fn own_topics() -> Value {
    json!({ "effect": "allow", "action": "subscribe-pattern", "topics": ["own/%u/#"] })
}

/// Creates the users `old`, which may subscribe to everything, `new` and `sender`. Returns a client of `sender`.
fn prepare(broker: &Broker) -> Client {
    sh(
        broker,
        "echo pw | mast user create old --groups wide; for name in new sender; do echo pw | mast user create $name; done",
    );
    set_rules(broker, own_topics());
    Connect::v5("sender").login("sender", "pw").open(broker)
}

#[test]
fn another_user_gets_only_the_messages_that_it_could_have_subscribed_to() {
    for broker in node_and_cluster("") {
        let mut sender = prepare(&broker);
        let mut old = device("old").open(&broker);
        assert_eq!(old.subscribe("own/#", 2), 2);
        for qos in [1, 2] {
            sender.publish("own/old/a", "in flight", qos);
            old.expect_publish();
        }
        old.disconnect();
        sender.publish("own/old/a", "queued", 1);
        sender.publish("own/new/a", "its own, queued", 1);
        sh(&broker, "mast user delete old");

        let mut new = device("new").open(&broker);
        assert!(new.connack().session_present());
        assert_eq!(new.message().text(), "its own, queued");
        for qos in [0, 1] {
            sender.publish("own/old/a", "live", qos);
        }
        sender.publish("own/new/a", "its own, live", 1);
        assert_eq!(new.message().text(), "its own, live");
        broker.until("the drops are counted", || broker.dropped("not_authorized") >= 5.0);
    }
}

#[test]
fn a_recreated_user_does_not_inherit_subscriptions_across_a_restart() {
    let mut broker = Broker::start();
    let mut sender = prepare(&broker);
    let mut old = device("old").open(&broker);
    assert_eq!([old.subscribe("secret/#", 1), old.subscribe("own/old/#", 1)], [1, 1]);
    sender.publish("secret/a", "in flight", 1);
    old.expect_publish();
    old.disconnect();
    sender.publish("secret/a", "queued", 1);
    sender.publish("own/old/a", "its own", 1);
    sh(&broker, "mast user delete old; echo pw | mast user create old");
    broker.restart();
    assert_eq!(device("old").open(&broker).message().text(), "its own");
}

#[test]
fn a_message_in_flight_is_withheld_even_if_its_subscription_has_ended() {
    let broker = Broker::start();
    let mut sender = prepare(&broker);
    let mut old = device("old").open(&broker);
    old.subscribe("secret/#", 1);
    sender.publish("secret/a", "in flight", 1);
    old.expect_publish();
    old.unsubscribe(&["secret/#"]);
    old.disconnect();
    sh(&broker, "mast user delete old");
    let mut new = device("new").open(&broker);
    new.subscribe("own/new/#", 1);
    sender.publish("own/new/a", "its own", 1);
    assert_eq!(new.message().text(), "its own");
}

#[test]
fn an_inherited_shared_subscription_leaves_its_messages_to_other_members() {
    let broker = Broker::start();
    let mut sender = prepare(&broker);
    let mut old = device("old").open(&broker);
    old.subscribe("$share/workers/jobs/#", 1);
    sender.publish("jobs/a", "in flight", 1);
    old.expect_publish();
    // The new user takes the session over from a connected client.
    sh(&broker, "mast user delete old; echo pw | mast user create worker --groups wide");
    let mut new = device("new").open(&broker);
    new.subscribe("own/new/#", 1);
    sender.publish("jobs/a", "later", 1);
    sender.publish("own/new/a", "its own", 1);
    assert_eq!(new.message().text(), "its own");
    let mut worker = Connect::v5("worker").login("worker", "pw").open(&broker);
    worker.subscribe("$share/workers/jobs/#", 1);
    while worker.message().text() != "later" {}
    new.assert_quiet();
}

#[test]
fn a_literal_grant_keeps_its_own_filter_working_and_no_other() {
    let broker = Broker::start();
    let mut sender = prepare(&broker);
    set_rules(&broker, json!({ "effect": "allow", "action": "subscribe-literal", "topics": ["news/#"] }));
    let mut old = device("old").open(&broker);
    assert_eq!([old.subscribe("news/#", 1), old.subscribe("secret/#", 1)], [1, 1]);
    old.disconnect();
    sender.publish("secret/a", "queued", 1);
    sender.publish("news/a", "news", 1);
    sh(&broker, "mast user delete old");
    assert_eq!(device("new").open(&broker).message().text(), "news");
}

#[test]
fn a_subscription_pauses_while_the_rules_would_refuse_it() {
    let broker = Broker::start();
    let mut sender = prepare(&broker);
    let everything = json!({ "effect": "allow", "action": "subscribe-pattern", "topics": ["#"] });
    set_rules(&broker, everything.clone());
    let mut client = device("new").open(&broker);
    assert_eq!(client.subscribe("#", 1), 1);
    set_rules(&broker, own_topics());
    sender.publish("secret/a", "withheld", 1);
    sender.publish("own/new/a", "its own", 1);
    assert_eq!(client.message().text(), "its own");
    set_rules(&broker, everything);
    sender.publish("secret/a", "allowed again", 1);
    assert_eq!(client.message().text(), "allowed again");
}

#[test]
fn a_session_that_is_resumed_behind_a_mount_point_delivers_nothing_from_outside() {
    let listeners = "[listener.main]\nbind = ['{ip}']\nport = 1883\n\
                     [listener.site]\nbind = ['{ip}']\nport = 18831\nclients.mount_point = 'site-4/'";
    for broker in node_and_cluster(listeners) {
        sh(&broker, "mast stream create history 'history/#'");
        let mut sender = broker.client("sender");
        let connect = Connect::v5("device").persistent();
        let mut outside = connect.open(&broker);
        for filter in ["+/state", "$share/workers/jobs/#", "$since/earliest/history/#"] {
            assert_eq!(outside.subscribe(filter, 1), 1, "{filter}");
        }
        sender.publish("site-5/state", "in flight", 1);
        outside.expect_publish();
        outside.disconnect();
        let mut publish_all = |text: &str| {
            for topic in ["jobs/a", "history/a", "site-5/state", "site-4/state"] {
                sender.publish(topic, text, 1);
            }
        };
        publish_all("queued");

        let mut inside = connect.open_on(mast_tests::ws::tcp(broker.at(18831)));
        assert!(inside.connack().session_present());
        publish_all("live");
        for text in ["queued", "live"] {
            let message = inside.message();
            assert_eq!(message.topic, "state");
            assert_eq!(message.text(), text);
        }
        inside.assert_quiet();
        broker.until("the drops are counted", || broker.dropped("not_authorized") >= 3.0);
    }
}
