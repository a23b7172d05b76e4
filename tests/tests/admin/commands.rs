//! The CLI commands that administer a running broker.

use crate::support::{assert_contains, sh};
use mast_tests::{Api, Broker, Connect};

fn broker() -> Broker {
    Broker::with("[listener.main]\nbind = [\"{ip}\"]\nport = 1883\nallow_anonymous = false\n")
}

#[test]
fn a_bulk_change_is_one_audit_entry_that_filters_find_and_csv_exports() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    sh(
        &broker,
        "(echo name; seq -f d%g 400) > users.csv; mast user import users.csv --generate-passwords passwords.csv
         mast user disable $(seq -f d%g 200); mast user delete $(seq -f d%g 400) --yes",
    );
    let audit = |query: &str| api.get(&format!("/api/v1/audit?{query}"));
    assert_eq!(audit("action=delete").items("object"), ["user/default/(400 users)"]);
    assert_eq!(audit("object=D200").items("action"), ["delete", "update"]);
    assert_eq!(audit("object=d201&since=1h").items("action"), ["delete"]);
    assert_eq!(audit("action=delete&until=1h").ok()["total"], 0);
    assert_eq!(audit("action=delete&who=nobody").ok()["total"], 0);
    assert_eq!(audit("since=soon").status, 422);
    let first = audit("object=d200&limit=1").ok();
    let next = first["next"].as_str().expect("a second page");
    assert_eq!(audit(&format!("object=d200&after={next}")).items("action"), ["update"]);

    assert_contains(&sh(&broker, "mast audit --action update --object d7"), &["(200 users)", "enabled"]);
    let csv = sh(&broker, "mast audit --action delete --csv");
    assert_eq!(csv.lines().count(), 2, "{csv}");
    assert_contains(&csv, &["number,at,who,", "user/default/d400"]);
}

#[test]
fn the_cli_creates_and_shows_tenants_users_and_rules() {
    let broker = broker();
    let api = Api::bootstrap(&broker);
    let run = |args: &[&str], input: &str| {
        let (success, out, err) = api.command(args, input);
        assert!(success, "{args:?}: {err}");
        out
    };
    run(&["tenant", "create", "acme", "--description", "the first"], "");
    assert!(run(&["tenant", "list"], "").contains("acme     serving  store  the first"));
    run(&["user", "create", "ann", "-t", "acme", "--attribute", "site=north"], "pw\n");
    let mut ann = Connect::v5("c1").login("ann", "pw").persistent().open(&broker);
    assert!(ann.subscribe("a/#", 1) < 0x80 && ann.retain("a/kept", "text", 1) < 0x80);
    assert!(run(&["session", "list", "-t", "acme"], "").contains("c1      ann   true"));
    assert!(run(&["session", "subscriptions", "c1", "-t", "acme"], "").contains("a/#"));
    assert_eq!(run(&["retained", "get", "a/kept", "-t", "acme"], ""), "text");
    let rules = r#"{"rules": [{"name": "a", "effect": "allow", "action": "all", "topics": ["a/#"]}]}"#;
    run(&["rule", "set", "-", "-t", "acme"], rules);
    assert_eq!(ann.publish("b", "x", 1), 0x87);
    assert!(run(&["rule", "denied", "-t", "acme"], "").contains("publish  b"));
    let dropped = run(&["drops", "-t", "acme", "--topic", "b"], "");
    assert!(dropped.contains("not_authorized  publisher  c1      b      1    1"), "{dropped}");
    assert!(run(&["drops", "-t", "acme", "--totals"], "").contains("not_authorized: 1"));
    run(&["session", "disconnect", "c1", "-t", "acme"], "");
    ann.take_publishes();
    ann.expect_end(0x98);
    run(&["user", "disable", "ann", "-t", "acme"], "");
    let json = run(&["user", "show", "ann", "-t", "acme", "--json"], "");
    assert!(json.contains("\"enabled\":false"), "{json}");
    assert!(run(&["audit"], "").contains("user/acme/ann"));
    let token = run(&["token", "create", "-t", "acme"], "");
    let token = token.lines().find_map(|line| line.strip_prefix("token: ")).expect("a token");
    let (success, _, err) = api.with(token).command(&["tenant", "create", "x"], "");
    assert!(
        !success && err.contains("this token is limited to one tenant") && err.contains("(scope)"),
        "{err}"
    );
    run(&["tenant", "delete", "acme", "--wait"], "");
    let (success, _, err) = api.command(&["tenant", "show", "acme"], "");
    assert!(!success && err.contains("(missing)"), "{err}");
    let audit = api.get("/api/v1/audit").ok();
    let mut records = audit["items"].as_array().expect("records").iter();
    let deletion = records.find(|record| record["action"] == "delete" && record["object"] == "tenant/acme");
    assert_ne!(deletion.expect("the deletion")["who"], "mast");
}
