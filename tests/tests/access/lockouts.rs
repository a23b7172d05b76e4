//! Rotating a password, revoking a device and suspending a tenant.

use crate::support::*;
use mast_core::codec::Property;
use mast_tests::{Api, Broker, Connect};
use serde_json::json;

const SETUP: &str = "mast tenant create acme; echo old | mast user create -t acme ann";

fn device(id: &str, password: &str) -> Connect {
    Connect::v5(id).persistent().login("acme:ann", password)
}

fn clients_with_old_password(broker: &Broker) -> Vec<String> {
    let list = Api::bootstrap(broker).get("/api/v1/tenants/acme/rotations").ok();
    let old = list["clients"].as_array().expect("clients").iter().filter(|client| client["uses_old"] == true);
    let mut ids = Vec::from_iter(old.map(|client| client["client"].as_str().expect("an ID").to_owned()));
    ids.sort();
    ids
}

#[test]
fn an_old_password_works_until_its_deadline_and_its_clients_are_listed() {
    for mut broker in node_and_cluster("") {
        sh(&broker, SETUP);
        let mut early = device("early", "old").open(&broker);
        sh(&broker, "echo new | mast user rotate -t acme ann");
        early.ping();
        for (id, password) in [("late", "old"), ("updated", "old"), ("updated", "new")] {
            device(id, password).open(&broker).disconnect();
        }
        assert_eq!(clients_with_old_password(&broker), ["early", "late"]);
        assert_contains(
            &sh_fails(&broker, "echo third | mast user rotate -t acme ann"),
            &["finish that rotation"],
        );
        broker.crash();
        assert_eq!(
            ["old", "new", "third"].map(|password| login(&broker, "acme:ann", password)),
            [0, 0, 0x86]
        );
        assert_contains(&sh(&broker, "mast user rotations -t acme"), &["has restarted"]);
        sh(&broker, "mast user rotate -t acme ann --extend --expires-in 1s");
        broker.until("the deadline", || {
            Api::bootstrap(&broker).get("/api/v1/tenants/acme/rotations").ok()["rotations"] == json!([])
        });
        assert_eq!(
            ["old", "old", "new"].map(|password| login(&broker, "acme:ann", password)),
            [0x86, 0x86, 0]
        );
    }
}

#[test]
fn an_old_password_ends_with_its_rotation_a_password_change_or_its_user() {
    for change in [
        "mast user rotate -t acme ann --finish",
        "echo new | mast user set -t acme ann --password",
        "mast user delete -t acme ann; echo new | mast user create -t acme ann",
    ] {
        let broker = Broker::with("");
        sh(&broker, &format!("{SETUP}; echo new | mast user rotate -t acme ann"));
        assert_eq!(login(&broker, "acme:ann", "old"), 0);
        sh(&broker, change);
        assert_eq!(
            ["old", "new"].map(|password| login(&broker, "acme:ann", password)),
            [0x86, 0],
            "{change}"
        );
    }
}

#[test]
fn a_revoked_device_is_disconnected_and_a_shared_user_needs_a_choice() {
    for broker in node_and_cluster("") {
        sh(&broker, &format!("{SETUP}; echo own | mast user create -t acme bob"));
        let mut stolen = Connect::v5("stolen").login("acme:bob", "own").open(&broker);
        let [mut first, mut second] = ["first", "second"].map(|id| device(id, "old").open(&broker));
        sh(&broker, "mast revoke -t acme stolen");
        stolen.expect_closed();
        assert_eq!(login(&broker, "acme:bob", "own"), 0x8A);
        assert_contains(&sh_fails(&broker, "mast revoke -t acme first"), &["second", "--keep-user"]);
        first.ping();
        sh(&broker, "mast revoke -t acme first --keep-user");
        first.expect_closed();
        device("first", "old").expect_refusal(&broker, 0x8A);
        second.ping();
        broker.client("first").ping();
        sh(&broker, "echo own | mast user create -t acme cy");
        Connect::v5("left").login("acme:cy", "own").open(&broker).disconnect();
        Connect::v5("asleep").login("acme:cy", "own").open(&broker).disconnect();
        assert_contains(&sh_fails(&broker, "mast revoke -t acme left"), &["asleep"]);
        sh(&broker, "mast revoke -t acme left --ban-user; mast revoke -t acme unknown --keep-user");
        assert_eq!(login(&broker, "acme:cy", "own"), 0x8A);
    }
}

#[test]
fn a_suspended_tenant_keeps_its_data_and_cannot_resume_itself() {
    for mut broker in node_and_cluster("") {
        sh(&broker, SETUP);
        let own = Api::bootstrap(&broker).for_tenant("acme");
        let mut reader = device("reader", "old").open(&broker);
        reader.subscribe("jobs", 1);
        reader.disconnect();
        let mut writer = device("writer", "old").open(&broker);
        writer.retain("jobs", "kept", 1);
        let mut neighbour = broker.client("writer");
        sh(&broker, "mast tenant suspend acme");
        writer.expect_closed();
        neighbour.ping();
        broker.crash();
        device("reader", "old").expect_refusal(&broker, 0x8A);
        assert_eq!(login(&broker, "acme:ann", "old"), 0x8A);
        assert_eq!(own.get("/api/v1/tenants/acme").ok()["state"], "suspended");
        assert_eq!(own.get("/api/v1/tenants/acme/retained").items("topic"), ["jobs"]);
        own.post("/api/v1/tenants/acme/publish", &json!({ "topic": "jobs" })).is(403, "suspended");
        assert_eq!(own.delete("/api/v1/tenants/acme/suspension").status, 403);
        sh(&broker, "mast tenant resume acme");
        assert_eq!(device("reader", "old").open(&broker).message().text(), "kept");
    }
}

/// Ending the sessions would publish any will that they still have.
#[test]
fn a_locked_out_device_loses_its_delayed_will() {
    for mut broker in node_and_cluster("") {
        sh(
            &broker,
            &format!("{SETUP}; for name in a b c d; do echo pw | mast user create -t acme $name; done"),
        );
        let open = |name: &str| {
            let connect = Connect::v5(name).persistent().login(&format!("acme:{name}"), "pw");
            connect
                .will_with(&format!("door/{name}"), "open", 1, true, &[Property::WillDelay(300)])
                .open(&broker)
        };
        for name in ["a", "b", "d"] {
            open(name).reset();
        }
        let mut connected = open("c");
        sh(&broker, "mast revoke -t acme a; mast user delete -t acme b c --disconnect");
        connected.expect_closed();
        broker.until("the drops are counted", || broker.dropped("not_authorized") >= 3.0);
        broker.restart();

        let mut observer = device("observer", "old").open(&broker);
        observer.subscribe("door/#", 1);
        for name in ["a", "b", "c", "d"] {
            let command = format!("mast session delete -t acme {name}");
            broker.until("the session is deleted", || try_sh(&broker, &command).0);
        }
        assert_eq!(observer.message().topic, "door/d");
        observer.assert_quiet();
    }
}

#[test]
fn a_revoked_device_leaves_no_will() {
    for mut broker in node_and_cluster("") {
        sh(
            &broker,
            &format!("{SETUP}; for name in a b c; do echo pw | mast user create -t acme $name; done"),
        );
        let open = |connect: Connect, name: &str| {
            connect
                .login(&format!("acme:{name}"), "pw")
                .will(&format!("door/{name}"), "open", 1, true)
                .open(&broker)
        };
        let mut devices = [
            open(Connect::v5("a"), "a"),
            open(Connect::v5("b").persistent(), "b"),
            open(Connect::v5("c"), "c"),
        ];
        let mut observer = device("observer", "old").open(&broker);
        observer.subscribe("door/#", 1);
        sh(&broker, "mast revoke -t acme a; mast revoke -t acme b; mast ban add -t acme --client-id c");
        for device in &mut devices {
            device.expect_closed();
        }
        assert_eq!(observer.message().topic, "door/c");
        broker.until("the drops are counted", || broker.dropped("not_authorized") >= 2.0);
        broker.restart();
        assert_eq!(Api::bootstrap(&broker).get("/api/v1/tenants/acme/retained").items("topic"), ["door/c"]);
    }
}

#[test]
fn a_device_that_a_restart_has_forgotten_loses_its_user_or_the_command_asks_for_it() {
    for mut broker in node_and_cluster("") {
        sh(&broker, &format!("{SETUP}; echo pw | mast user create -t acme door --client-id door-7"));
        Connect::v5("door-7").login("acme:door", "pw").open(&broker).disconnect();
        broker.restart();
        assert_contains(&sh(&broker, "mast revoke -t acme door-7"), &["and its user door"]);

        assert_contains(&sh_fails(&broker, "mast revoke -t acme pump"), &["--user", "--keep-user"]);
        let mut other = device("other", "old").open(&broker);
        assert_contains(&sh_fails(&broker, "mast revoke -t acme other --user bob"), &["not \"bob\""]);
        other.ping();
        sh(&broker, "mast revoke -t acme pump --user ann");
        other.expect_closed();
        assert_eq!(login(&broker, "acme:ann", "old"), 0x8A);
    }
}

/// Ending the sessions would publish any will that they still have.
#[test]
fn a_banned_client_loses_its_delayed_will() {
    for broker in node_and_cluster("") {
        sh(&broker, &format!("{SETUP}; echo pw | mast user create -t acme bob"));
        let open = |connect: Connect, name: &str| {
            connect
                .will_with(&format!("door/{name}"), "open", 1, true, &[Property::WillDelay(300)])
                .open(&broker)
        };
        open(Connect::v5("of-bob").persistent().login("acme:bob", "pw"), "of-bob").reset();
        for name in ["lost-1", "kept"] {
            open(device(name, "old"), name).reset();
        }
        let mut clean = open(Connect::v5("clean").login("acme:ann", "old"), "clean");
        let mut observer = device("observer", "old").open(&broker);
        observer.subscribe("door/#", 1);
        sh(
            &broker,
            "mast ban add -t acme --user bob; mast ban add --client-id 'lost-*'; mast ban add -t acme --client-id clean",
        );
        clean.expect_closed();
        broker.until("the drops are counted", || broker.dropped("not_authorized") >= 3.0);
        for name in ["of-bob", "lost-1", "kept"] {
            let command = format!("mast session delete -t acme {name}");
            broker.until("the session is deleted", || try_sh(&broker, &command).0);
        }
        assert_eq!(observer.message().topic, "door/kept");
        observer.assert_quiet();
    }
}

#[test]
fn a_configured_ban_of_an_address_drops_the_delayed_will_of_an_offline_client() {
    let mut broker = Broker::with("");
    Connect::v5("gone")
        .persistent()
        .will_with("door", "open", 1, true, &[Property::WillDelay(300)])
        .open(&broker)
        .reset();
    broker.restart();
    broker.configure("[[ban]]\naddress = '127.0.0.0/8'");
    assert!(broker.reload());
    broker.until("the drop is counted", || broker.dropped("not_authorized") >= 1.0);
    broker.until("the session is deleted", || try_sh(&broker, "mast session delete -t default gone").0);
    assert!(Api::bootstrap(&broker).get("/api/v1/tenants/default/retained").items("topic").is_empty());
}

#[test]
fn a_second_revocation_says_so_and_keeps_the_first() {
    let mut broker = Broker::with("");
    sh(&broker, SETUP);
    sh(&broker, "mast revoke -t acme pump --keep-user --reason stolen");
    assert_contains(&sh(&broker, "mast revoke -t acme pump --user ann"), &["revoked pump and its user ann"]);
    broker.restart();
    let bans = sh(&broker, "mast ban list");
    assert_contains(&bans, &["stolen"]);
    for options in ["", "--keep-user", "--user ann --reason lost"] {
        let output = sh(&broker, &format!("mast revoke -t acme pump {options}"));
        assert_contains(&output, &["pump is already revoked", "its reason stays \"stolen\""]);
        assert!(!output.contains("no user was banned"), "{output}");
        assert_eq!(sh(&broker, "mast ban list"), bans);
    }
}

#[test]
fn the_lists_of_sessions_and_users_mark_the_revoked_ones() {
    let broker = Broker::with("");
    sh(&broker, &format!("{SETUP}; echo own | mast user create -t acme bob"));
    device("pump", "old").open(&broker).disconnect();
    Connect::v5("valve").persistent().login("acme:bob", "own").open(&broker).disconnect();
    sh(&broker, "mast revoke -t acme pump");
    for (list, column) in [("session list", 3), ("session find", 3), ("user list", 2)] {
        let revoked = sh(&broker, &format!("mast {list} -t acme | awk '${column} == \"revoked\"'"));
        assert!(revoked.contains("ann") && !revoked.contains("bob"), "{list}: {revoked}");
    }
}
