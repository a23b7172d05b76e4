//! Everyday use of the admin commands.

use crate::support::{assert_contains, sh, try_sh};
use mast_tests::{Api, Broker};
use serde_json::json;

const RULES: &str =
    r#"{"rules":[{"name":"r","effect":"allow","action":"all","groups":["pumps"],"sources":["10.0.0.0/8"]}]}"#;

#[test]
fn the_mast_tenant_variable_scopes_tokens_rules_and_bans() {
    let broker = Broker::with("[tenant.acme]");
    broker.write("rules", RULES);
    for command in ["token create", "ban add --client-id x --expires-in 1d"] {
        assert_contains(&sh(&broker, &format!("MAST_TENANT=acme mast {command}")), &["tenant: acme"]);
    }
    sh(&broker, "MAST_TENANT=acme mast rule set rules");
    let count = |path| Api::bootstrap(&broker).get(path).ok()["rules"].as_array().map(Vec::len);
    assert_eq!([count("/api/v1/rules"), count("/api/v1/tenants/acme/rules")], [Some(0), Some(1)]);
}

#[test]
fn a_tenant_token_implies_its_tenant() {
    let broker = Broker::with("[tenant.acme]");
    let acme = Api::bootstrap(&broker).for_tenant("acme");
    assert!(acme.command(&["user", "create", "ann"], "pw").0 && acme.command(&["rule", "set", "-"], RULES).0);
    assert_eq!(acme.get("/api/v1/tenants/acme/users").items("name"), ["ann"]);
}

#[test]
fn listed_rules_show_every_condition_and_can_be_set_again() {
    let broker = Broker::start();
    broker.write("rules", &format!("\u{FEFF}{RULES}"));
    sh(&broker, "mast rule set rules; mast rule list --json > saved; mast rule delete; mast rule set saved");
    assert_contains(&sh(&broker, "mast rule list"), &["pumps", "10.0.0.0/8"]);
}

#[test]
fn a_wrong_type_in_a_rule_file_names_the_file_and_line() {
    let broker = Broker::start();
    broker.write("typo.json", "{\"rules\": [\n{\n\"qos\": [\"high\"]\n}]}");
    assert_contains(&sh(&broker, "! mast rule set typo.json 2>&1"), &["typo.json", "line 3"]);
}

#[test]
fn urls_durations_and_token_ids_are_accepted_and_times_are_readable() {
    let broker = Broker::start();
    let output = sh(&broker, "mast token create --address http://$MAST_ADMIN/ --expires-in 1d");
    assert_eq!(
        output.lines().filter(|line| line.contains(": 20") && line.ends_with('Z')).count(),
        2,
        "{output}"
    );
    assert_contains(&try_sh(&broker, "mast token revoke -xAbCdEfGhIj").1, &["no such token"]);
    let api = Api::bootstrap(&broker);
    (0..200).for_each(|_| drop(api.post("/api/v1/tokens", &json!({ "read_only": true })).ok()));
    assert!(api.get("/api/v1/tokens?limit=1000").items("id").iter().all(|id| !id.starts_with('-')));
}

#[test]
fn invisible_characters_are_escaped_in_tables() {
    let broker = Broker::start();
    let _client = broker.client("a\u{202E}b\u{2028}c");
    assert_contains(&sh(&broker, "mast session list"), &[r"a\u{202e}b\u{2028}c"]);
}

#[test]
fn startup_authentication_advice_takes_stored_users_into_account() {
    let mut broker = Broker::start();
    sh(&broker, "echo pw | mast user create ann");
    let earlier = broker.log().len();
    broker.restart();
    let log = broker.log().split_off(earlier);
    assert!(!log.contains("no authentication") && log.contains("auth.allow_anonymous = false"), "{log}");
}

const USE_TOKEN: &str = "| sed -n 's/^token: //p' > token; mast tenant list --token-file token";

#[test]
fn revoking_the_bootstrap_token_is_announced_and_the_data_directory_can_restore_access() {
    let broker = Broker::start();
    assert_contains(&sh(&broker, "mast token create"), &["bootstrap token is now revoked"]);
    assert_contains(&try_sh(&broker, "mast token reset --data-dir .").1, &["invalid recovery key"]);
    assert_contains(&sh(&broker, &format!("mast token reset --data-dir data {USE_TOKEN}")), &["default"]);
    assert!(!broker.data_dir().join("token-reset").exists());
}

#[test]
fn the_cluster_secret_can_restore_admin_access() {
    let broker = Broker::of_cluster("[cluster]\nsecret = 'the-secret-of-this-test'");
    let reset =
        |secret| try_sh(&broker, &format!("MAST__CLUSTER__SECRET={secret} mast token reset {USE_TOKEN}")).1;
    assert_contains(&reset("another-secret-of-some-length"), &["invalid recovery key"]);
    assert_contains(&reset("the-secret-of-this-test"), &["default"]);
}
