//! A restore does not undo what an operator has forbidden, erased or moved since the backup.

use crate::support::*;
use mast_tests::{Api, Broker, Connect};
use serde_json::json;

const ONLINE: &str = "mast restore tenant.backup --online --force";
const BACK_UP: &str = "mast backup tenant.backup -t acme; mast backup whole.backup";

fn as_user(client: &str, user: &str) -> Connect {
    Connect::v5(client).login(&format!("acme:{user}"), "pw")
}

/// A single node and a cluster whose only edge can be stopped for a restore.
fn stoppable(test: impl Fn(Broker)) {
    test(Broker::start());
    let servers = mast_tests::nats::Servers::start(1);
    test(edge(&servers, "a", 8, ""));
}

fn restore_stopped(broker: &mut Broker, file: &str) -> String {
    assert!(broker.terminate().success());
    let restore = format!("mast restore {file} --force -c mast.toml --data-dir data");
    let output =
        sh(broker, &format!("cp data/bootstrap-token token; {restore}; cp token data/bootstrap-token"));
    broker.launch();
    output
}

/// Backs acme up, and then revokes and erases the device `stolen`, and withdraws other credentials. Returns a revoked token and one
/// that is not.
fn back_up_and_revoke(broker: &Broker) -> [Api; 2] {
    let api = Api::bootstrap(broker);
    sh(
        broker,
        "mast tenant create acme; export MAST_TENANT=acme; mast stream create kept 'data/#'
         for user in ann stolen disabled renewed deleted; do echo pw | mast user create $user; done",
    );
    let leaked = api.post("/api/v1/tokens", &json!({ "tenant": "acme" })).ok();
    let tokens = [api.with(leaked["token"].as_str().expect("a token")), api.for_tenant("acme")];
    for user in ["ann", "stolen"] {
        let mut client = as_user(user, user).persistent().open(broker);
        assert_eq!(client.subscribe("data/#", 1), 1);
        client.assert_quiet();
        client.disconnect();
    }
    let mut stolen = as_user("stolen", "stolen").persistent().open(broker);
    assert_eq!(stolen.subscribe("data/#", 0), 0);
    stolen.send_bytes(&retain("private", 1, "private"));
    assert_eq!(stolen.finish_publish(1, 1), 0);
    assert_eq!(stolen.publish("data/1", "private", 1), 0);
    stolen.disconnect();
    let mut writer = as_user("writer", "ann").open(broker);
    writer.publish("data/stolen", "private", 1);
    writer.publish("data/2", "public", 1);
    sh(broker, BACK_UP);
    sh(
        broker,
        "export MAST_TENANT=acme; mast revoke stolen; mast erase --client stolen --filter data/stolen
         mast user disable disabled; echo new | mast user set renewed --password; mast user delete deleted",
    );
    assert_eq!(api.delete(&format!("/api/v1/tokens/{}", leaked["id"].as_str().expect("an ID"))).status, 204);
    tokens
}

fn expect_still_revoked(broker: &Broker, [revoked, valid]: &[Api; 2]) {
    assert_eq!(as_user("stolen", "ann").attempt(broker).1.reason(), 0x8A);
    assert_eq!(login(broker, "acme:stolen", "pw"), 0x8A);
    assert_eq!([revoked, valid].map(|api| api.get("/api/v1/tenants/acme").status), [401, 200]);
    assert_eq!(login(broker, "acme:deleted", "pw"), 0);

    let mut reader = as_user("ann", "ann").persistent().open(broker);
    assert_eq!(reader.message().text(), "public");
    reader.subscribe("private", 1);
    reader.subscribe("$since/1h/data/#", 1);
    assert_eq!(reader.message().text(), "public");
    reader.assert_quiet();
    assert!(!Api::bootstrap(broker).get("/api/v1/tenants/acme/sessions").text.contains("\"stolen\""));
}

fn expect_current_passwords(broker: &Broker) {
    assert_eq!(login(broker, "acme:disabled", "pw"), 0x86);
    assert_eq!(["pw", "new"].map(|password| login(broker, "acme:renewed", password)), [0x86, 0]);
}

#[test]
fn a_restore_keeps_a_demotion_and_a_disabled_connector_and_names_the_rules_that_it_undoes() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    sh(
        &broker,
        &format!(
            "mast tenant create acme; echo pw | mast user create root -t acme --superuser true
             mast connector create hook -t acme url=http://$HOST:1/ 'topics=d/#'; {BACK_UP}
             mast user set root -t acme --superuser false; mast connector disable hook -t acme"
        ),
    );
    let rules = json!({ "rules": [{ "effect": "deny", "topics": ["secret/#"] }, { "effect": "allow" }] });
    api.put("/api/v1/tenants/acme/rules", &rules).ok();
    assert_contains(&sh(&broker, ONLINE), &["the rules of acme are undone"]);
    assert_eq!(api.get("/api/v1/tenants/acme/users/root").ok()["superuser"], false);
    assert_eq!(api.get("/api/v1/tenants/acme/connectors/hook").ok()["state"], "disabled");
}

#[test]
fn a_user_whose_login_was_withdrawn_returns_disabled_with_its_deleted_tenant() {
    let broker = Broker::start();
    sh(
        &broker,
        &format!(
            "mast tenant create acme; for user in ann disabled renewed; do echo pw | mast user create $user -t acme; done
             {BACK_UP}; mast user disable disabled -t acme; echo new | mast user set renewed -t acme --password"
        ),
    );
    assert_contains(&sh(&broker, "mast tenant delete acme --wait --yes"), &["3 users, 0 sessions"]);
    assert_contains(&sh(&broker, ONLINE), &["user/acme/disabled", "user/acme/renewed"]);
    let is_admitted = |user| login(&broker, &format!("acme:{user}"), "pw") == 0;
    assert_eq!(["ann", "disabled", "renewed"].map(is_admitted), [true, false, false]);
}

#[test]
fn a_restore_names_the_limits_that_keep_less_than_at_the_source() {
    let mut broker = Broker::start();
    sh(
        &broker,
        &format!(
            "mast plan create p; mast stream create s 'd/#' --keep 30d --plan p; mast tenant create acme --plan p
             echo pw | mast user create ann -t acme; mast sub --host $HOST -u acme:ann -P pw -c -i panel -q 1 -t 'd/#' -E
             mast pub --host $HOST -u acme:ann -P pw -q 1 -t d/1 -m reading; {BACK_UP}"
        ),
    );
    assert!(!sh(&broker, ONLINE).contains("lower here"));
    sh(&broker, "mast limit set offline_messages 5 --plan p; mast stream set s --keep 1h --plan p");
    assert_contains(&sh(&broker, ONLINE), &["lower here", "limit/acme/offline_messages, stream/acme/s;"]);
    broker.configure("[offline]\nmax_bytes = '1MiB'\n");
    assert_contains(&restore_stopped(&mut broker, "whole.backup"), &["limit/acme/offline_bytes"]);
}

#[test]
fn a_whole_restore_leaves_the_file_of_a_bootstrap_token_that_it_restores() {
    let mut broker = Broker::start();
    sh(&broker, "mast backup whole.backup");
    assert!(broker.terminate().success());
    sh(&broker, "mast restore whole.backup --force -c mast.toml --data-dir data");
    broker.launch();
    sh(&broker, "mast tenant list");
}

#[test]
fn a_tenant_that_was_taken_from_a_restored_copy_keeps_the_bans_since_the_first_backup() {
    let broker = Broker::with("[tenant.filed]");
    sh(
        &broker,
        "mast backup whole.backup; mast ban add -t filed --client-id stolen
         printf 'node.data_dir = \"spare\"\\n[tenant.filed]\\n' > spare.toml
         mast restore whole.backup -c spare.toml
         mast backup tenant.backup --tenant filed --data-dir spare -c spare.toml",
    );
    sh(&broker, ONLINE);
    assert_contains(&sh(&broker, "mast ban list -t filed"), &["stolen"]);
}

#[test]
fn an_online_restore_keeps_later_revocations_and_erasures() {
    for broker in node_and_cluster("") {
        let tokens = back_up_and_revoke(&broker);
        assert_contains(&sh(&broker, ONLINE), &["ban/revoked-", "erasure/acme/", "token/"]);
        expect_still_revoked(&broker, &tokens);
        expect_current_passwords(&broker);
    }
}

#[test]
fn a_restore_over_a_stopped_broker_keeps_later_revocations_and_erasures_each_time() {
    stoppable(|mut broker| {
        let tokens = back_up_and_revoke(&broker);
        for file in ["whole.backup", "whole.backup", "tenant.backup"] {
            assert_contains(
                &restore_stopped(&mut broker, file),
                &["ban/revoked-", "erasure/acme/", "token/"],
            );
            expect_still_revoked(&broker, &tokens);
            expect_current_passwords(&broker);
        }
    });
}

#[test]
fn a_deleted_tenant_comes_back_without_what_was_revoked_and_erased_in_it() {
    let broker = Broker::start();
    let tokens = back_up_and_revoke(&broker);
    sh(&broker, &format!("mast tenant delete acme --wait; {ONLINE}"));
    expect_still_revoked(&broker, &tokens);
}

#[test]
fn a_whole_restore_keeps_the_admin_token_that_has_replaced_a_revoked_one() {
    let mut broker = Broker::start();
    let bootstrap = Api::bootstrap(&broker);
    sh(&broker, "mast backup whole.backup");
    let created = bootstrap.post("/api/v1/tokens", &json!({})).ok();
    let replacement = bootstrap.with(created["token"].as_str().expect("a token"));
    assert!(broker.terminate().success());
    sh(&broker, "mast restore whole.backup --force --data-dir data");
    broker.launch();
    assert_eq!([bootstrap, replacement].map(|api| api.get("/api/v1/tenants").status), [401, 200]);
}

#[test]
fn a_newer_backup_replaces_the_passwords_and_bans_of_an_older_one() {
    let source = Broker::start();
    sh(
        &source,
        "mast tenant create acme; echo pw | mast user create ann -t acme; mast ban add --user ann -t acme --json > ban
         mast backup older; mast ban remove $(jq -r .id ban); echo new | mast user set ann -t acme --password
         mast backup newer",
    );
    let mut standby = Broker::prepared();
    for file in ["older", "newer"] {
        sh(&standby, &format!("mast restore {}/{file} --force --data-dir data", source.dir().display()));
    }
    standby.launch();
    assert_eq!(["pw", "new"].map(|password| login(&standby, "acme:ann", password)), [0x86, 0]);
}

#[test]
fn a_device_that_has_moved_to_another_tenant_stays_there() {
    const SECRET: &str = "0123456789abcdef0123456789abcdef";
    stoppable(|mut broker| {
        let api = Api::bootstrap(&broker);
        let code = api.post("/api/v1/enrollments", &json!({ "name": "factory" })).ok()["code"].clone();
        let password = format!("{}.{SECRET}", code.as_str().expect("a code"));
        let connect = |broker: &Broker, user: &str, password: &str| {
            Connect::v5("SN1").login(user, password).attempt(broker).1.reason()
        };
        sh(
            &broker,
            "mast tenant create acme; mast tenant create bolt; mast enrollment assign factory SN1 -t acme",
        );
        assert_eq!(connect(&broker, "_enroll:factory", &password), 0);
        sh(&broker, BACK_UP);
        sh(
            &broker,
            "mast user delete SN1 -t acme; mast enrollment unassign factory SN1; mast enrollment assign factory SN1 -t bolt",
        );
        assert_eq!(connect(&broker, "_enroll:factory", &password), 0);

        let expect_moved = |broker: &Broker, output: &str| {
            assert_contains(output, &["moved to another tenant", "SN1 in bolt"]);
            assert_eq!(api.get("/api/v1/enrollments/factory/assignments/SN1").ok()["tenant"], "bolt");
            assert_eq!(["acme:SN1", "bolt:SN1"].map(|user| connect(broker, user, SECRET)), [0x86, 0]);
        };
        expect_moved(&broker, &sh(&broker, ONLINE));
        let output = restore_stopped(&mut broker, "whole.backup");
        expect_moved(&broker, &output);
    });
}
