//! The data of a tenant that leaves the configuration file stays until the tenant returns or is deleted. The name is
//! never served without that data.

use crate::support::{assert_contains, login, node_and_cluster, sh, sh_fails};
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::json;

const BASE: &str = "[store]\nmin_age = '0s'\n[tenant.default]\n";
const ACME: &str = "/api/v1/tenants/acme";

fn with_acme(config: &str) -> String {
    format!("{config}[tenant.acme]\n")
}

fn create_user(api: &Api) {
    api.post(&format!("{ACME}/users"), &json!({ "name": "ann", "password": "pw" })).ok();
}

fn device(broker: &Broker) -> Client {
    Connect::v5("device").login("acme:ann", "pw").persistent().open(broker)
}

/// Gives acme a session with a queued message and a retained message, and restarts with `config`, which lacks acme.
fn fill_and_remove(broker: &mut Broker, config: &str) -> Api {
    let api = Api::bootstrap(broker);
    create_user(&api);
    let mut offline = device(broker);
    offline.subscribe("a/#", 1);
    offline.disconnect();
    let mut writer = Connect::v5("writer").login("acme:ann", "pw").open(broker);
    assert_eq!(writer.retain("a/1", "old", 1), 0);
    writer.disconnect();
    broker.configure(config);
    broker.restart();
    api
}

fn unloaded_alarms(api: &Api) -> usize {
    api.get("/api/v1/alarms").items("kind").iter().filter(|kind| *kind == "unloaded").count()
}

#[test]
fn a_removed_tenant_is_not_served_until_a_restart_loads_its_data() {
    let mut broker = Broker::with(&with_acme(BASE));
    let api = fill_and_remove(&mut broker, BASE);
    assert_eq!(unloaded_alarms(&api), 1);
    assert_contains(&broker.log(), &["the tenant acme has stored data"]);
    api.post("/api/v1/tenants", &json!({ "name": "acme" })).is(409, "unloaded");
    let refusal = sh_fails(&broker, "mast tenant create acme");
    assert_contains(&refusal, &["restart", "mast tenant delete acme"]);

    broker.configure(&with_acme(BASE));
    assert!(broker.reload());
    assert_eq!(api.get(ACME).ok()["state"], "unloaded");
    assert!(login(&broker, "acme:ann", "pw") >= 0x80);

    broker.restart();
    assert_eq!(unloaded_alarms(&api), 0);
    assert_eq!(api.get(&format!("{ACME}/retained")).items("topic"), ["a/1"]);
    assert_eq!(device(&broker).message().text(), "old");
}

#[test]
fn the_data_of_a_removed_tenant_does_not_return_after_its_deletion() {
    let mut broker = Broker::with(&with_acme(BASE));
    let api = fill_and_remove(&mut broker, BASE);
    assert_eq!(api.delete(ACME).status, 202);
    broker.until("the tenant to be gone", || api.get(ACME).status == 404);
    assert_eq!(unloaded_alarms(&api), 0);
    // The journal still holds the deleted messages, which must not reserve the name.
    broker.crash();
    api.post("/api/v1/tenants", &json!({ "name": "acme" })).ok();
    broker.restart();
    for path in ["users", "sessions", "retained"] {
        assert_eq!(api.get(&format!("{ACME}/{path}")).ok()["items"], json!([]), "{path}");
    }
    create_user(&api);
    assert!(!device(&broker).connack().session_present());
}

#[test]
fn a_whole_backup_includes_a_removed_tenant() {
    let mut broker = Broker::with(&with_acme(BASE));
    fill_and_remove(&mut broker, BASE);
    let summary = sh(&broker, "mast backup backup");
    assert_contains(&summary, &["sessions: 1", "queued messages: 1", "retained messages: 1"]);
}

#[test]
fn a_whole_backup_of_a_cluster_fails_until_a_removed_tenant_returns() {
    let servers = Servers::start(1);
    let urls = servers.urls();
    let config = format!(
        "[cluster]\nrole = 'edge'\nnats_sync_always = true\nnats = '{}'\nreplicas = 1\n[tenant.default]\n",
        urls[0]
    );
    let mut broker = Broker::with(&with_acme(&config));
    fill_and_remove(&mut broker, &config);
    assert_contains(&sh_fails(&broker, "mast backup first"), &["does not serve: acme"]);
    sh(&broker, "mast tenant create acme --adopt");
    assert_contains(&sh(&broker, "mast backup second"), &["sessions: 1", "retained messages: 1"]);
}

#[test]
fn a_new_tenant_gets_the_name_of_a_removed_one_only_after_its_deletion() {
    const REMAINING: &str = "[node]\nshards = 8\n[tenant.default]\n";
    for mut broker in node_and_cluster("[tenant.default]\n[tenant.acme]\n") {
        let api = Api::bootstrap(&broker);
        create_user(&api);
        let former = api.for_tenant("acme");
        broker.configure(REMAINING);
        broker.restart();

        assert_eq!(api.get("/api/v1/tenants").items("state"), ["removed", "serving"]);
        api.post("/api/v1/tenants", &json!({ "name": "acme" })).is(409, "removed");
        let refusal =
            sh_fails(&broker, "mkdir -p git/tenants; touch git/tenants/acme.toml; mast apply -f git");
        assert_contains(&refusal, &["mast tenant delete acme"]);
        broker.until("the alarm", || unloaded_alarms(&api) > 0);

        sh(&broker, "mast tenant delete acme --wait; mast tenant create acme");
        assert_eq!(api.get(&format!("{ACME}/users")).ok()["items"], json!([]));
        former.get(ACME).is(401, "token_unknown");
    }
}

#[test]
fn a_removed_tenant_that_is_still_served_can_be_adopted_or_deleted() {
    let mut broker = Broker::with(&format!("{}[tenant.bolt]\n", with_acme(BASE)));
    let api = Api::bootstrap(&broker);
    create_user(&api);
    sh(&broker, "mast publish -t bolt --retain a/1 old");
    broker.configure(BASE);
    assert!(broker.reload());
    for name in ["acme", "bolt"] {
        api.post("/api/v1/tenants", &json!({ "name": name })).is(409, "removed");
    }
    sh(&broker, "mast tenant create acme --adopt; mast tenant delete bolt --wait; mast tenant create bolt");
    broker.restart();
    assert_eq!(login(&broker, "acme:ann", "pw"), 0);
    assert_eq!(api.get("/api/v1/tenants/bolt/retained").ok()["items"], json!([]));
    assert_eq!(unloaded_alarms(&api), 0);
}

#[test]
fn a_reload_asks_before_a_removed_tenant_returns_with_its_users() {
    let mut broker = Broker::with(&with_acme(BASE));
    create_user(&Api::bootstrap(&broker));
    broker.configure(BASE);
    broker.restart();
    broker.configure(&with_acme(BASE));
    let refusal = sh_fails(&broker, "mast reload </dev/null");
    assert_contains(&refusal, &["former users", "mast tenant delete acme", "--yes"]);
    assert!(login(&broker, "acme:ann", "pw") >= 0x80);
    sh(&broker, "mast reload --yes");
    assert_eq!(login(&broker, "acme:ann", "pw"), 0);
}
