//! Who may take over the session of another user.

use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::{Broker, Connect};
use serde_json::json;

fn device(user: &str) -> Connect {
    Connect::v5("device").persistent().login(user, "pw")
}

#[test]
fn a_device_keeps_its_session_with_a_first_or_a_new_user_but_not_against_an_existing_one() {
    for broker in node_and_cluster("[auth]\nallow_anonymous = true") {
        subscribe_and_leave(&broker, "device", "#");
        sh(&broker, "for name in old new; do echo pw | mast user create $name; done");
        let mut sender = broker.client("sender");
        // A cluster's connections alternate between its edges.
        broker.client("spacer").disconnect();
        sender.publish("open", "for the first user", 1);
        let mut client = device("old").open(&broker);
        assert_eq!(client.message().text(), "for the first user");
        sender.publish("private", "in flight", 1);
        client.expect_publish();
        client.disconnect();
        sender.publish("private", "queued", 1);
        sender.publish("open", "for the second user", 1);
        for command in ["enable", "disable"] {
            sh(&broker, &format!("mast user {command} old"));
            for thief in [device("new"), Connect::v5("device").login("new", "pw"), Connect::v5("device")] {
                thief.expect_refusal(&broker, 0x87);
            }
        }
        sh(
            &broker,
            r#"mast user delete old; echo '{"rules":[{"effect":"allow","users":["new"],"topics":["open"]},{"effect":"allow","users":["old"]}]}' | mast rule set -t default -"#,
        );
        assert_eq!(device("new").open(&broker).message().text(), "for the second user");
        sh(&broker, "echo pw | mast user create old");
        device("old").expect_refusal(&broker, 0x87);
    }
}

#[test]
fn a_user_that_left_its_password_file_during_a_restart_frees_its_client_id() {
    let mut broker = start_after(
        "mast passwd -c -b users old pw; mast passwd -b users new pw",
        "[auth]\npassword_file = '{dir}/users'",
    );
    device("old").open(&broker).disconnect();
    device("new").expect_refusal(&broker, 0x87);
    sh(&broker, "sed -i /^old:/d users");
    broker.restart();
    assert!(device("new").open(&broker).connack().session_present());
    broker.restart();
    assert_contains(&sh(&broker, "mast session show device"), &["user: new"]);
}

#[test]
fn a_user_name_that_changes_with_each_login_keeps_its_session() {
    let service = Server::start(|_| Response::ok(json!({ "result": "allow", "tenant": "default" })));
    let broker = Broker::with(&format!("[http_auth]\nurl = '{}'", service.url("/")));
    let now = std::time::UNIX_EPOCH.elapsed().expect("a time").as_secs();
    let date = mast_base::timestamp::rfc3339(now * 1000);
    let token = |subject, expiry| jwt(JWT_SECRET.as_bytes(), &json!({ "sub": subject, "exp": expiry }));
    for [first, renewed, stranger] in [
        ["d1@2020-01-01T00:00:00Z".to_owned(), format!("d1@{date}"), format!("d2@{date}")],
        ["a".repeat(600), "b".repeat(600), "bob".to_owned()],
        [token("d1", 1), token("d1", 2), token("d2", 2)],
        [format!("d1|{}", now - 900_000), format!("d1|{now}"), format!("d2|{}", now + 1)],
        [format!("{now}000&d1"), format!("{now}001&d1"), "9999999999999&d1".to_owned()],
    ] {
        device(&first).open(&broker).disconnect();
        assert!(device(&renewed).open(&broker).connack().session_present(), "{renewed}");
        device(&stranger).expect_refusal(&broker, 0x87);
        Connect::v5("device").login(&renewed, "pw").open(&broker).disconnect();
    }
}

#[test]
fn beside_tokens_only_a_deleted_password_user_frees_its_client_id() {
    let mut broker = Broker::start();
    sh(
        &broker,
        &format!(
            "echo {JWT_SECRET} > secret; mast authenticator set jwt secret_file=$PWD/secret algorithms=HS256 'audience=*'
         for name in old new; do echo pw | mast user create $name; done"
        ),
    );
    Connect::v5("app")
        .persistent()
        .login("", &jwt(JWT_SECRET.as_bytes(), &json!({})))
        .open(&broker)
        .disconnect();
    device("old").open(&broker).disconnect();
    sh(&broker, "mast user delete old");
    broker.restart();
    assert!(device("new").open(&broker).connack().session_present());
    for state in ["on", "off"] {
        sh(&broker, &format!("mast authenticator {state} jwt"));
        Connect::v5("app").login("new", "pw").expect_refusal(&broker, 0x87);
    }
}

#[test]
fn a_bound_user_gets_a_new_session_in_place_of_another_users() {
    for broker in node_and_cluster("") {
        sh(
            &broker,
            "echo pw | mast user create bob; echo pw | mast user create sensor --client-id '%u-*'
             echo pw | mast user create any --client-id '*'; echo pw | mast user create wide --client-id 'sensor-*'",
        );
        let connect = |user: &str| Connect::v5("sensor-2").persistent().login(user, "pw");
        let mut sender = Connect::v5("sender").login("bob", "pw").open(&broker);
        let mut owner = connect("bob").open(&broker);
        for user in ["any", "wide", "sensor"] {
            connect(user).expect_refusal(&broker, 0x87);
        }
        owner.subscribe("private", 1);
        owner.disconnect();
        sender.publish("private", "for the former user", 1);
        sh(
            &broker,
            "echo pw | mast user create sensor-2 --client-id %u; echo pw | mast user create twin --client-id sensor-2",
        );
        let mut owner = connect("sensor-2").open(&broker);
        assert!(!owner.connack().session_present());
        owner.assert_quiet();
        for user in ["bob", "sensor", "twin", "any"] {
            connect(user).expect_refusal(&broker, 0x87);
        }
        owner.ping();
    }
}

#[test]
fn a_bound_client_id_is_refused_to_others_even_without_a_session() {
    for mut broker in node_and_cluster("[auth]\nallow_anonymous = true") {
        sh(
            &broker,
            "echo pw | mast user create door-7 --client-id %u; echo pw | mast user create gate --client-id gate-1
             echo pw | mast user create bob; mast tenant create acme; echo pw | mast user create -t acme cy",
        );
        let connect = |id: &str, user: &str| Connect::v5(id).login(user, "pw");
        connect("door-7", "door-7").open(&broker).disconnect();
        connect("door-7", "acme:cy").open(&broker).disconnect();
        sh(&broker, "mast user disable gate");
        for is_restarted in [false, true] {
            if is_restarted {
                broker.restart();
            }
            for id in ["door-7", "gate-1"] {
                connect(id, "bob").expect_refusal(&broker, 0x87);
                Connect::v5(id).expect_refusal(&broker, 0x87);
            }
        }
        sh(&broker, "mast user delete gate; mast user set door-7 --client-id door-8");
        for id in ["door-7", "gate-1"] {
            connect(id, "bob").open(&broker).disconnect();
        }
        connect("door-8", "bob").expect_refusal(&broker, 0x87);
    }
}
