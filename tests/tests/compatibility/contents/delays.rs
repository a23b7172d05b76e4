//! Delayed wills, publishes and copies of local connectors. On the broker's clock, one of each is due and one is pending.

use super::messages::publish_marker;
use super::{UMBRELLA, WAYNE, connect, get};
use crate::compatibility::fixture::{DAY_SECS, Fixture};
use mast_tests::{Api, Connect, Property};

pub fn check_wills(fixture: &Fixture) {
    let mut heir = connect(UMBRELLA, "heir").open(&fixture.broker);
    // A reconnect cancels a will only within its delay [MQTT-3.1.3-9], which counts from the original disconnect.
    connect(UMBRELLA, "due").open(&fixture.broker).disconnect();
    assert_eq!(heir.message().text(), "due");
    publish_marker(fixture, UMBRELLA, "wills/marker");
    assert_eq!(heir.message().text(), "new");

    // A clean start ends the session, and with it the will's delay [MQTT-3.1.2-8].
    Connect::v5("pending").login("umbrella-user", "secret").open(&fixture.broker).disconnect();
    let will = heir.message();
    assert_eq!(will.topic, "wills/pending");
    assert_eq!(will.text(), "pending");
}

pub fn check_copies(fixture: &Fixture) {
    let mut actuator = connect(UMBRELLA, "actuator").open(&fixture.broker);
    let due = actuator.message();
    assert_eq!(due.topic, "commands/door");
    assert_eq!(due.text(), "due");
    assert_eq!(get(fixture, UMBRELLA, "connectors/later")["settings"]["delay"], "6d");
    publish_marker(fixture, UMBRELLA, "commands/marker");
    assert_eq!(actuator.message().text(), "new");

    // This delay has passed only if it counts from the original receive time. `latest` skips the topic's first message.
    Api::bootstrap(&fixture.broker).run(&["connector", "set", "-t", UMBRELLA, "later", "delay=23h"]);
    let pending = actuator.message();
    assert_eq!(pending.topic, "commands/lamp");
    assert_eq!(pending.text(), "pending");
}

/// The subscriber of the delayed publishes. Its session has to outlast the jump of the clock.
fn sprinkler() -> Connect {
    Connect::v5("sprinkler").resume().prop(Property::SessionExpiry(u32::MAX)).login("wayne-user", "secret")
}

pub fn check_due_publish(fixture: &Fixture) {
    let mut sprinkler = sprinkler().open(&fixture.broker);
    let due = sprinkler.message();
    assert_eq!(due.topic, "garden/lawn");
    assert_eq!(due.text(), "due");
    assert_eq!(due.props.user, [("unit".to_owned(), "litre".to_owned())]);
    publish_marker(fixture, WAYNE, "garden/marker");
    assert_eq!(sprinkler.message().text(), "new");
    // The response shows that the broker has read the acknowledgements.
    sprinkler.ping();
}

/// Follows [`check_due_publish`]. The delay of three days has passed only if it counts from the original publish.
pub fn check_pending_publish(fixture: &mut Fixture) {
    assert!(fixture.broker.terminate().success());
    fixture.set_age(3 * DAY_SECS + DAY_SECS / 2);
    fixture.broker.launch();
    let pending = sprinkler().open(&fixture.broker).message();
    assert_eq!(pending.topic, "garden/roses");
    assert_eq!(pending.text(), "pending");
}
