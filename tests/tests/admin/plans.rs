//! Plans give many tenants the same limits, rules, presence, streams and groups.

use crate::admin::apply::put;
use crate::support::{assert_contains, edge, login, node_and_cluster, sh, sh_fails};
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::json;

const PRO: &str = r#"mast plan create pro; mast plan set pro --presence on; mast limit set max_qos 1 --plan pro
    echo '{"rules": [{"effect": "deny", "topics": ["secret"]}, {"effect": "allow"}]}' | mast rule set - --plan pro
    mast stream create kept 'kept/#' --plan pro; mast group create workers jobs --plan pro"#;
const ACME: &str = "mast tenant create acme --plan pro; echo pw | mast user create ann -t acme";
const PRO_FILE: &str = r#"description = "Pro"

[limits]
max_qos = 1

[presence]
enabled = true

[[rule]]
effect = "deny"
topics = ["secret"]

[[rule]]
effect = "allow"

[stream.kept]
filter = "kept/#"

[group.workers]
filter = "jobs"
"#;

fn ann(broker: &Broker) -> Client {
    Connect::v5("device").login("ann", "pw").open(broker)
}

fn assert_has_pro(broker: &Broker, api: &Api) {
    let mut device = ann(broker);
    assert_eq!(device.subscribe("t", 2), 1);
    assert_eq!(device.subscribe("secret", 0), 0x87);
    assert_eq!(device.subscribe("$since/1h/kept/#", 1), 1);
    device.publish("jobs", "x", 1);
    broker.until("the group's backlog", || {
        api.get("/api/v1/tenants/acme/groups/workers").json()["backlog"].as_u64() > Some(0)
    });
    broker.until("presence", || {
        api.get("/api/v1/tenants/acme/retained/message?topic=$presence/device").status == 200
    });
}

#[test]
fn a_tenant_has_its_plan_from_the_start_and_follows_its_changes() {
    for broker in node_and_cluster("") {
        let api = Api::bootstrap(&broker);
        sh(&broker, &format!("{PRO}; {ACME}"));
        assert_has_pro(&broker, &api);
        assert_contains(&sh(&broker, "mast limit list -t acme"), &["plan pro"]);

        sh(&broker, "mast limit set max_qos 0 --plan pro; mast group create late other --plan pro");
        assert_eq!(ann(&broker).subscribe("t", 2), 0);
        assert_eq!(api.get("/api/v1/tenants/acme/groups/late").ok()["owner"], "plan");
        assert_contains(&sh(&broker, "mast limit set max_qos 0 --plan pro"), &["nothing changed"]);

        sh(&broker, "mast limit set max_qos 2 -t acme");
        api.put("/api/v1/tenants/acme/rules", &json!({ "rules": [{ "effect": "deny", "topics": ["own"] }] }))
            .ok();
        let mut device = ann(&broker);
        assert_eq!(["t", "own", "secret"].map(|filter| device.subscribe(filter, 2)), [2, 0x87, 0x87]);

        sh(&broker, "mast rule delete -t acme; mast plan create basic; mast tenant set acme --plan basic -y");
        assert_eq!(ann(&broker).subscribe("secret", 0), 0);
        assert_eq!(api.get("/api/v1/tenants/acme/streams/kept").ok()["owner"], "store");
        sh(&broker, "mast plan delete pro; mast tenant delete acme --wait; mast tenant create acme");
        assert_eq!(api.get("/api/v1/tenants/acme").ok()["plan"], json!(null));
    }
}

#[test]
fn a_new_tenant_admits_no_client_on_any_edge_until_its_groups_have_subscribed() {
    let servers = Servers::start(1);
    let [mut first, second] = ["a", "b"].map(|name| edge(&servers, name, 2, ""));
    second.until("the token", || {
        Api::at(&second, Api::bootstrap(&first).token()).get("/api/v1/scope").status == 200
    });
    assert_starts_late(&mut first, Some(&second));
}

#[test]
fn a_new_tenant_admits_no_client_across_a_crash_until_its_groups_have_subscribed() {
    assert_starts_late(&mut Broker::with(""), None);
}

/// A node rule keeps the plan's group from subscribing.
fn assert_starts_late(broker: &mut Broker, other: Option<&Broker>) {
    let api = Api::bootstrap(broker);
    sh(broker, PRO);
    api.put("/api/v1/rules", &json!({ "rules": [{ "effect": "deny", "topics": ["jobs"] }] })).ok();
    api.post("/api/v1/tenants", &json!({ "name": "acme", "plan": "pro" })).is(409, "not_started");
    sh(broker, "echo pw | mast user create ann -t acme");
    assert_eq!(api.get("/api/v1/tenants/acme").ok()["state"], "starting");
    if other.is_none() {
        broker.crash();
    }
    let node = other.unwrap_or(broker);
    assert_eq!(login(node, "ann", "pw"), 0x88);
    let has_alarm = || api.get("/api/v1/alarms").items("kind").iter().any(|kind| kind == "plan");
    node.until("the alarm", has_alarm);
    api.delete("/api/v1/rules").ok();
    node.until("the tenant to start", || login(node, "ann", "pw") == 0);
    assert_has_pro(node, &api);
    node.until("the alarm to end", || !has_alarm());
}

#[test]
fn bad_input_for_plans_changes_nothing() {
    let broker = Broker::with("");
    let api = Api::bootstrap(&broker);
    sh(&broker, &format!("{PRO}; {ACME}; mast stream create own 'kept/a' -t default"));
    let before = api.get("/api/v1/audit?limit=1").text;
    for (command, reason) in [
        ("mast tenant create other --plan gold", "there is no plan"),
        ("mast tenant set acme --plan gold", "there is no plan"),
        ("mast limit set connections 1 --plan gold", "no such plan"),
        ("mast plan delete pro", "in use"),
        ("mast tenant set default --plan pro", "overlaps"),
        ("mast stream create second 'kept/b' --plan pro", "overlaps"),
        ("mast limit list --plan pro -t acme", "either"),
    ] {
        assert_contains(&sh_fails(&broker, command), &[reason]);
    }
    assert_contains(&sh(&broker, "mast tenant set acme --plan pro"), &["nothing changed"]);
    assert_eq!(api.get("/api/v1/audit?limit=1").text, before);
}

#[test]
fn a_tenants_admin_sees_what_its_plan_declares_and_cannot_remove_it() {
    let broker = Broker::with("");
    sh(&broker, &format!("{PRO}; {ACME}; mast tenant set default --plan pro"));
    let acme = Api::bootstrap(&broker).for_tenant("acme");
    assert_eq!(acme.get("/api/v1/tenants/acme/limits/max_qos").ok()["plan"], "pro");
    assert_eq!(acme.get("/api/v1/tenants/acme/rules").ok()["plan_rules"][0]["topics"][0], "secret");
    acme.get("/api/v1/plans/pro").is(403, "scope");
    acme.patch("/api/v1/tenants/acme", &json!({ "plan": null })).is(403, "scope");
    acme.delete("/api/v1/tenants/acme/streams/kept").is(409, "owned_by_plan");
    acme.delete("/api/v1/tenants/acme/groups/workers").is(409, "owned_by_plan");
    acme.put("/api/v1/tenants/acme/presence", &json!({ "enabled": false })).is(409, "owned_by_plan");
    let audit = acme.get("/api/v1/audit").text;
    assert!(audit.contains("assignment/acme") && !audit.contains("default"), "{audit}");
}

#[test]
fn plans_are_applied_exported_and_pruned() {
    let broker = Broker::with("");
    put(&broker, "git/tenants/acme.toml", "plan = \"pro\"\n");
    assert_contains(&sh_fails(&broker, "mast apply -f git"), &["acme.toml:1", "has no file"]);
    put(&broker, "git/plans/pro.toml", &PRO_FILE.replace("max_qos", "max_qoss"));
    assert_contains(&sh_fails(&broker, "mast apply -f git"), &["pro.toml:4", "unknown limit"]);
    put(&broker, "git/plans/pro.toml", PRO_FILE);
    assert_contains(&sh_fails(&broker, "mast apply -f git --dry-run"), &["+ plan pro", "3 to create"]);
    sh(&broker, "mast apply -f git; echo pw | mast user create ann -t acme");
    assert_has_pro(&broker, &Api::bootstrap(&broker));

    let tenant = sh(&broker, "mast export again; cat again/tenants/acme.toml");
    assert!(tenant.contains("plan = \"pro\"") && !tenant.contains("kept"), "{tenant}");
    assert_contains(&sh(&broker, "mast apply -f again --prune"), &["No changes."]);
    let prune = "mast apply -f again --prune";
    assert_contains(&sh_fails(&broker, &format!("rm again/plans/pro.toml; {prune}")), &["has no file"]);
    assert_contains(&sh(&broker, &format!("rm again/tenants/acme.toml; {prune}")), &["- plan pro"]);
    assert!(Api::bootstrap(&broker).get("/api/v1/plans").items("name").is_empty());
}

#[test]
fn a_tenants_restore_refuses_a_missing_plan() {
    let broker = Broker::with("");
    sh(&broker, &format!("{PRO}; {ACME}; mast backup acme.backup --tenant acme; mast backup all.backup"));
    let restore = |file: &str| format!("mkdir -p target; mast restore {file} --data-dir target --force");
    assert_contains(&sh_fails(&broker, &restore("acme.backup")), &["has the plan pro"]);
    sh(&broker, &restore("all.backup"));
    sh(&broker, &restore("acme.backup"));
}

#[test]
fn a_restored_tenant_admits_no_client_before_it_has_what_its_plan_has_gained() {
    let mut broker = Broker::with("");
    sh(&broker, &format!("{PRO}; {ACME}; mast backup acme.backup --tenant acme"));
    sh(&broker, "mast stream create new 'new/#' --plan pro; mast group create new 'new/#' --plan pro");
    broker.terminate();
    sh(&broker, &format!("mast restore acme.backup --data-dir {} --force", broker.data_dir().display()));
    broker.launch();
    broker.until("the tenant to start", || login(&broker, "ann", "pw") == 0);
    let mut device = ann(&broker);
    device.publish("new/1", "first", 1);
    for filter in ["$since/1h/new/#", "$share/new/new/#"] {
        assert_eq!(device.subscribe(filter, 1), 1, "{filter}");
        assert_eq!(device.message().text(), "first", "{filter}");
    }
}

#[test]
fn apply_changes_nothing_if_a_tenants_stream_or_group_conflicts_with_its_plan() {
    let broker = Broker::with("");
    sh(&broker, PRO);
    put(&broker, "with/plans/pro.toml", PRO_FILE);
    for dir in ["with", "without"] {
        for own in ["[stream.own]\nfilter = 'kept/a'", "[group.workers]\nfilter = 'other'"] {
            put(&broker, &format!("{dir}/tenants/acme.toml"), &format!("plan = 'pro'\n{own}\n"));
            assert_contains(
                &sh_fails(&broker, &format!("mast apply -f {dir}")),
                &["acme.toml:3", "of the plan pro"],
            );
        }
    }
    assert_eq!(Api::bootstrap(&broker).get("/api/v1/tenants/acme").status, 404);
}

#[test]
fn an_error_in_a_body_names_no_rust_type() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    for (body, expected) in [
        (json!({ "limits": { "connections": 5 } }), "expected an object with value"),
        (json!({ "rules": [5] }), "expected an object"),
    ] {
        let refusal = api.put("/api/v1/plans/pro", &body);
        refusal.is(400, "body");
        assert_contains(&refusal.text, &[expected]);
    }
}
