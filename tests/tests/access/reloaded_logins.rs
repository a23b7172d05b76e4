//! A reload disconnects the clients whose password it has removed or changed, and anonymous clients that it no longer allows.

use crate::support::*;
use mast_tests::{Broker, Client, Connect, Version, ws};
use serde_json::json;

const NODE_FILE: &str = "[auth]\npassword_file = '{dir}/users'";

fn open_at(broker: &Broker, port: u16, user: &str) -> Client {
    Connect::v5(&format!("{user}-{port}")).login(user, "pw").open_on(ws::tcp(broker.at(port)))
}

#[test]
fn a_removed_user_and_a_changed_password_are_disconnected_on_every_shard() {
    let broker = start_after(
        "touch users; for name in removed changed same; do mast passwd -b users $name pw; done",
        &format!("[node]\nshards = 8\n{NODE_FILE}"),
    );
    let open = |user: &str, number: usize| {
        let version = if number.is_multiple_of(2) { Version::V5 } else { Version::V311 };
        Connect::new(version, &format!("{user}-{number}")).login(user, "pw").open(&broker)
    };
    let [removed, changed, same] =
        ["removed", "changed", "same"].map(|user| Vec::from_iter((0..16).map(|number| open(user, number))));
    sh(
        &broker,
        "mast passwd -D users removed; mast passwd -b users changed new; mast passwd -b users added pw",
    );
    assert!(broker.reload());
    for mut client in removed.into_iter().chain(changed) {
        client.expect_end(0x87);
    }
    for mut client in same {
        client.ping();
    }
    broker.until("the log names the users", || {
        let log = broker.log();
        ["removed-0", "no longer in the password file", "changed-0", "password has changed"]
            .iter()
            .all(|part| log.contains(part))
    });
    // The cache of successful logins does not keep the old password valid.
    assert_eq!([login(&broker, "removed", "pw"), login(&broker, "changed", "pw")], [0x86; 2]);
    assert_eq!(login(&broker, "changed", "new"), 0);
}

#[test]
fn each_password_file_disconnects_only_its_own_users() {
    let broker = start_after(
        "mast passwd -c -b users ann pw; mast passwd -b users bob pw; cp users own; cp users acme",
        &format!(
            "{NODE_FILE}\n[tenant.default]\n[tenant.acme]\npassword_file = '{{dir}}/acme'\n\
             [listener.main]\nbind = ['{{ip}}']\nport = 1883\ntenant = 'default'\n\
             [listener.own]\nbind = ['{{ip}}']\nport = 1884\ntenant = 'default'\npassword_file = '{{dir}}/own'\n\
             [listener.acme]\nbind = ['{{ip}}']\nport = 1885\ntenant = 'acme'"
        ),
    );
    let mut clients = Vec::from_iter([1883, 1884, 1885].map(|port| open_at(&broker, port, "ann")));
    for file in ["acme", "own", "users"] {
        sh(&broker, &format!("mast passwd -D {file} ann; mast reload"));
        clients.pop().expect("a client for each file").expect_end(0x87);
        for client in &mut clients {
            client.ping();
        }
    }
}

#[test]
fn a_password_file_that_leaves_the_configuration_disconnects_its_users() {
    let broker = start_after("mast passwd -c -b users ann pw", NODE_FILE);
    let mut ann = Connect::v5("ann").login("ann", "pw").open(&broker);
    sh(&broker, "mv users moved");
    assert!(!broker.reload());
    ann.ping();
    broker.configure("");
    assert!(broker.reload());
    ann.expect_end(0x87);
}

#[test]
fn a_namesake_with_a_token_and_a_stored_user_stay_connected() {
    let broker = start_after(
        &format!("mast passwd -c -b users ann pw; echo {JWT_SECRET} > secret"),
        &format!(
            "{NODE_FILE}\n[jwt]\nalgorithms = ['HS256']\naudience = ['*']\nsecret_file = '{{dir}}/secret'"
        ),
    );
    sh(&broker, "echo pw | mast user create stored");
    let mut by_file = Connect::v5("by-file").login("ann", "pw").open(&broker);
    let mut by_token =
        Connect::v5("by-token").login("ann", &jwt(JWT_SECRET.as_bytes(), &json!({}))).open(&broker);
    let mut stored = Connect::v5("stored").login("stored", "pw").open(&broker);
    sh(&broker, "mast passwd -D users ann; mast reload");
    by_file.expect_end(0x87);
    by_token.assert_quiet();
    stored.assert_quiet();
}

#[test]
fn turning_anonymous_access_off_disconnects_anonymous_clients_and_refuses_those_that_are_connecting() {
    let broker =
        start_after("mast passwd -c -b users ann pw", &format!("{NODE_FILE}\nallow_anonymous = true"));
    // A connection keeps the listener's settings from the time when it was accepted.
    let accepted = broker.tcp();
    let mut anonymous = broker.client("anonymous");
    let mut ann = Connect::v5("ann").login("ann", "pw").open(&broker);
    assert!(broker.reload());
    anonymous.assert_quiet();
    broker.configure(&format!("{NODE_FILE}\nallow_anonymous = false"));
    assert!(broker.reload());
    anonymous.expect_end(0x87);
    assert_eq!(Connect::v5("late").attempt_on(accepted).1.reason(), 0x87);
    ann.assert_quiet();
}
