//! Admin commands change only what they name, and their exports can be applied again.

use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker};
use serde_json::json;

#[test]
fn exports_of_no_rules_and_of_an_empty_rule_list_differ_and_both_can_be_reapplied() {
    for broker in node_and_cluster("") {
        let mut clients = [broker.client("a"), broker.client("b")];
        let mut denied = || clients.each_mut().map(|client| client.publish("t", "x", 1) == 0x87);
        for rule in ["mast rule", "mast rule -t default"] {
            let set_again = format!("{rule} list --json | tee export | {rule} set - >&2; {rule} list");
            assert_contains(&sh(&broker, &format!("{set_again}; cp export none")), &["No stored rules"]);
            assert_eq!(denied(), [false; 2], "{rule}");
            sh(&broker, &format!(r#"echo '{{"rules": []}}' | {rule} set - --yes"#));
            assert_contains(&sh(&broker, &format!("{set_again}; cat export")), &["denies", "\"empty\":true"]);
            assert_eq!(denied(), [true; 2], "{rule}");
            sh(&broker, &format!("{rule} set none"));
            assert_eq!(denied(), [false; 2], "{rule}");
        }
    }
}

#[test]
fn setting_one_user_attribute_keeps_the_others() {
    let broker = Broker::start();
    sh(&broker, "echo pw | mast user create ann --attribute a=1 --attribute b=2");
    for (flags, expected) in [
        ("--attribute c=3", json!({ "a": "1", "b": "2", "c": "3" })),
        ("--remove-attribute a --attribute b=4", json!({ "b": "4", "c": "3" })),
        ("--replace-attributes --attribute d=5", json!({ "d": "5" })),
    ] {
        sh(&broker, &format!("mast user set ann {flags}"));
        assert_eq!(
            Api::bootstrap(&broker).get("/api/v1/tenants/default/users/ann").ok()["attributes"],
            expected
        );
    }
    assert_contains(&sh(&broker, "! mast user set ann --remove-attribute typo"), &["no attribute typo"]);
}

#[test]
fn changing_the_value_of_an_observe_only_limit_does_not_enforce_it() {
    let broker = Broker::start();
    for (arguments, value, observe) in [
        ("5 --observe", 5, true),
        ("6", 6, true),
        ("--enforce", 6, false),
        ("--observe", 6, true),
        ("6", 6, false),
    ] {
        sh(&broker, &format!("mast limit set connections {arguments}"));
        let limit = Api::bootstrap(&broker).get("/api/v1/tenants/default/limits/connections").ok();
        assert_eq!((&limit["value"], &limit["observe"]), (&json!(value), &json!(observe)), "{arguments}");
    }
    assert_contains(&sh(&broker, "! mast limit set subscriptions --observe"), &["has no value"]);
}

#[test]
fn setting_one_authenticator_setting_keeps_the_others() {
    let broker = Broker::with("[auth]\nallow_anonymous = false");
    broker.write("secret", JWT_SECRET);
    let foreign = jwt(JWT_SECRET.as_bytes(), &json!({ "iss": "other" }));
    let set = "mast authenticator set jwt algorithms=HS256 'audience=*' secret_file=$PWD/secret";
    for (script, accepted) in [
        (format!("{set} issuer=us; {set}"), false),
        ("mast authenticator set jwt --unset issuer".to_owned(), true),
        ("mast authenticator set jwt issuer=us".to_owned(), false),
        (format!("{set} --replace 2>&1 | grep 'issuer was removed'"), true),
    ] {
        sh(&broker, &script);
        assert_eq!(login(&broker, "ann", &foreign) == 0, accepted, "{script}");
    }
    let keys = Server::start(|_| Response::ok(json!({ "keys": [] })));
    let output = sh(&broker, &format!("mast authenticator set jwt jwks_url={}", keys.url("/")));
    assert_contains(&output, &["secret_file is still set"]);
}

#[test]
fn a_redaction_placeholder_is_refused_as_a_secret_and_removed_settings_are_reported() {
    let (server, broker) = (Server::start(|_| Response::ok("")), Broker::start());
    let (api, url, connector) =
        (Api::bootstrap(&broker), server.url("/"), "/api/v1/tenants/default/connectors/c");
    let settings = json!({ "settings": { "url": url, "topics": ["t"], "token": "********" } });
    api.put(connector, &settings).is(422, "invalid");
    let settings = json!({ "settings": { "url": url, "headers": ["x-key: ..."] } });
    api.put("/api/v1/authenticators/http", &settings).is(422, "invalid");

    api.put(connector, &json!({ "settings": { "url": url, "topics": ["t"], "enabled": false } })).ok();
    let replaced = api.put(connector, &json!({ "settings": { "url": url, "topics": ["t"] } })).ok();
    assert_contains(&replaced["warnings"].to_string(), &["enabled was removed"]);
}

#[test]
fn changing_a_read_only_field_is_refused() {
    let broker = Broker::with("[tenant.acme]");
    let api = Api::bootstrap(&broker);
    sh(&broker, "echo pw | mast user create 'a b'; echo password | mast operator create bob --role admin");
    let (user, account) = ("/api/v1/tenants/default/users/a%20b", "/api/v1/operators/bob");
    api.patch(user, &json!({ "revision": 1, "name": "a b" })).ok();
    api.patch(user, &json!({ "revision": 1, "name": "renamed" })).is(422, "invalid");
    api.patch(user, &json!({ "revision": 1, "tenant": "acme" })).is(422, "invalid");
    api.patch(user, &json!({ "revision": 1, "enabeld": false })).is(400, "body");
    api.patch(user, &json!({ "created": 1 })).is(400, "body");
    api.patch(account, &json!({ "revision": 1, "tenant": "acme" })).is(422, "invalid");
    api.post("/api/v1/bans", &json!({ "revision": 0, "source": "flapping", "client_id": "c" }))
        .is(422, "invalid");
    let chain = json!({ "revision": 0, "authenticators": [], "allow_anonymous": false });
    api.put("/api/v1/listeners/main/authenticators", &chain).is(400, "body");
}
