//! Enrollment codes, enrolled devices and receipts.

use super::{STARK, WAYNE, connect, get};
use crate::compatibility::fixture::Fixture;
use mast_tests::Connect;
use serde_json::{Value, json};

fn secret_of(serial: &str) -> String {
    format!("{serial}-0123456789abcdef")
}

/// The CONNACK reason code of a device's login with an enrollment code.
fn enroll(fixture: &Fixture, enrollment: &str, serial: &str, secret: &str) -> u8 {
    let password = format!("{}.{secret}", fixture.read(&format!("{enrollment}.code")).trim());
    Connect::v5(serial).login(&format!("_enroll:{enrollment}"), &password).attempt(&fixture.broker).1.reason()
}

/// Each code has enrolled device 1. `kit` has one use left, and `factory` has an assignment for device 2.
pub fn check_enrollments(fixture: &Fixture) {
    for (enrollment, tenant) in [("kit", WAYNE), ("factory", STARK)] {
        let [enrolled, waiting, surplus] = [1, 2, 3].map(|n| format!("{enrollment}-{n}"));
        assert_eq!(enroll(fixture, enrollment, &enrolled, &secret_of("intruder")), 0x86);
        assert_eq!(enroll(fixture, enrollment, &waiting, &secret_of(&waiting)), 0);
        assert_eq!(enroll(fixture, enrollment, &surplus, &secret_of(&surplus)), 0x86);
        assert_eq!(enroll(fixture, enrollment, &enrolled, &secret_of(&enrolled)), 0);
        for serial in [&enrolled, &waiting] {
            let login = Connect::v5(serial).login(&format!("{tenant}:{serial}"), &secret_of(serial));
            login.open(&fixture.broker).disconnect();
        }
    }
    for serial in ["kit-1", "kit-2"] {
        assert_eq!(get(fixture, WAYNE, &format!("users/{serial}"))["groups"], json!(["sensors"]));
    }
}

/// The receipt of `order-1` waits for its reader, and the command `order-2` for its device.
pub fn check_receipts(fixture: &Fixture, tenant: &str) {
    let mut auditor = connect(tenant, "auditor").open(&fixture.broker);
    let mut expect_receipt = |id: &str| {
        let message = auditor.message();
        assert_eq!(message.topic, "$receipts/door");
        let receipt: Value = serde_json::from_str(message.text()).expect("JSON");
        assert_eq!(receipt["id"], id);
        assert_eq!(receipt["status"], "delivered");
        receipt["time"].as_u64().expect("a time")
    };
    fixture.assert_original_time(expect_receipt("order-1"));

    let mut door = connect(tenant, "door").open(&fixture.broker);
    assert_eq!(door.message().text(), "unlock");
    expect_receipt("order-2");
}
