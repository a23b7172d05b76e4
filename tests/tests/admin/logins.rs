//! Admin diagnostics for clients: refused logins, authorization explanations and the usage of tenant limits.

use mast_tests::{Api, Broker, Connect, ws};
use serde_json::{Value, json};

/// Starts a broker with a shared listener, and two tenants that each have a listener and a user.
fn broker() -> (Broker, Api) {
    let listener = |tenant: &str, port: u16| {
        format!("[listener.{tenant}]\nbind = [\"{{ip}}\"]\nport = {port}\ntenant = \"{tenant}\"\n")
    };
    let broker = Broker::with(&format!(
        "[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n[auth]\nallow_anonymous = false\n\
         [tenant.acme]\n[tenant.globex]\n[listener.main]\nbind = [\"{{ip}}\"]\nport = 1883\n{}{}",
        listener("acme", 1884),
        listener("globex", 1885)
    ));
    let api = Api::bootstrap(&broker);
    for (tenant, user) in [("acme", "ann"), ("globex", "gus")] {
        let users = format!("/api/v1/tenants/{tenant}/users");
        api.post(&users, &json!({ "name": user, "password": "pw" })).ok();
    }
    (broker, api)
}

/// Returns each refused login's client ID, user, last reason and count.
fn refused(api: &Api, scope_path: &str) -> Vec<(String, String, String, u64)> {
    let list = api.get(&format!("/api/v1{scope_path}/logins/refused")).ok();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let items = list["items"].as_array().expect("items").iter();
    items
        .map(|item| {
            let last = item["reasons"].as_array().and_then(|all| all.last()).expect("a reason");
            (
                text(&item["client_id"]),
                text(&item["user"]),
                text(&last["why"]),
                item["count"].as_u64().unwrap_or(0),
            )
        })
        .collect()
}

#[test]
fn a_refused_login_is_visible_only_to_the_tenant_that_it_targeted() {
    let (broker, api) = broker();
    let (acme, globex) = (api.for_tenant("acme"), api.for_tenant("globex"));
    for _ in 0..3 {
        Connect::v5("c1").login("ann", "secret-guess").expect_refusal(&broker, 0x86);
    }
    Connect::v5("c2").login("nobody", "pw").expect_refusal(&broker, 0x86);
    // The user is unknown on another tenant's listener.
    let (_, got) = Connect::v5("c3").login("ann", "pw").attempt_on(ws::tcp(broker.at(1885)));
    assert_eq!(got.reason(), 0x86);
    let (_, got) = Connect::v5("c4").attempt_on(ws::tcp(broker.at(1884)));
    assert_eq!(got.reason(), 0x87);
    let entry = |id: &str, user: &str, why: &str, count| (id.into(), user.into(), why.into(), count);
    let anonymous = entry("c4", "", "not allowed on this listener", 1);
    assert_eq!(refused(&acme, "/tenants/acme"), [anonymous, entry("c1", "ann", "wrong password", 3)]);
    assert_eq!(refused(&globex, "/tenants/globex"), [entry("c3", "ann", "no such user", 1)]);
    assert_eq!(refused(&api, ""), [entry("c2", "nobody", "no such user", 1)]);
    acme.get("/api/v1/tenants/globex/logins/refused").is(404, "missing");
    acme.get("/api/v1/logins/refused").is(403, "scope");
    assert!(!api.get("/api/v1/tenants/acme/logins/refused").text.contains("secret-guess"));
    let out = acme.run(&["logins", "refused", "-t", "acme"]);
    assert!(out.contains("password: wrong password"), "{out}");
    Connect::v5("c1").login("ann", "pw").open(&broker).ping();
}

#[test]
fn limits_are_shown_with_their_usage_and_hit_counts() {
    let (broker, api) = broker();
    api.run(&["limit", "set", "connections", "1", "-t", "acme"]);
    api.run(&["limit", "set", "subscriptions", "1", "--observe", "-t", "acme"]);
    let mut ann = Connect::v5("c1").login("ann", "pw").open(&broker);
    assert!(ann.subscribe("a", 0) < 0x80 && ann.subscribe("b", 0) < 0x80);
    Connect::v5("c2").login("ann", "pw").expect_refusal(&broker, 0x97);
    let acme = api.for_tenant("acme");
    let limit = |name: &str| acme.get(&format!("/api/v1/tenants/acme/limits/{name}")).ok();
    let (connections, subscriptions) = (limit("connections"), limit("subscriptions"));
    assert_eq!((&connections["used"], &connections["hits"]["enforced"]), (&json!(1), &json!(1)));
    assert_eq!((&subscriptions["used"], &subscriptions["hits"]["observed"]), (&json!(2), &json!(1)));
    let out = acme.run(&["limit", "list", "-t", "acme"]);
    let words = |name: &str| {
        let line = out.lines().find(|line| line.starts_with(&format!("{name} "))).unwrap_or_default();
        line.split_whitespace().map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(words("connections"), ["connections", "1", "1", "count", "false", "api", "1", "0"], "{out}");
    let (success, _, err) = api.command(&["limit", "set", "conections", "1", "-t", "acme"], "");
    assert!(!success && err.contains("did you mean \"connections\"?"), "{err}");
    api.run(&["limit", "remove", "connections", "-t", "acme"]);
    Connect::v5("c2").login("ann", "pw").open(&broker).ping();
}

#[test]
fn explain_uses_the_active_rules_of_the_running_broker() {
    let (_broker, api) = broker();
    let rules = json!({ "rules": [
        { "name": "own site", "effect": "allow", "action": "all", "topics": ["s/${site}/#"] },
    ] });
    api.put("/api/v1/tenants/acme/rules", &rules).ok();
    api.patch("/api/v1/tenants/acme/users/ann", &json!({ "attributes": { "site": "north" } })).ok();
    let explain = |topic: &str| {
        let args = ["authz", "explain", "--running", "publish", topic, "-t", "acme", "--user", "ann"];
        let (success, out, _) = api.command(&args, "");
        (success, out)
    };
    let (success, out) = explain("s/north/x");
    assert!(success && out.starts_with("allowed: rule \"own site\" (acme, rule 1 of the API)"), "{out}");
    assert_eq!(explain("s/south/x"), (false, "denied: no rule matches\n".to_owned()));
    // A tenant token sees only the rule's name.
    let acme = api.for_tenant("acme");
    let request = json!({ "action": "publish", "topic": "s/north/x", "user": "ann" });
    let explanation = acme.post("/api/v1/tenants/acme/explain", &request).ok();
    assert_eq!(explanation, json!({ "allowed": true, "why": "rule \"own site\"" }));
    acme.post("/api/v1/tenants/globex/explain", &request).is(404, "missing");
    api.post("/api/v1/tenants/acme/explain", &json!({ "action": "publish", "topic": "a/#" }))
        .is(422, "invalid");
    api.post("/api/v1/tenants/acme/explain", &json!({ "action": "publish", "topic": "a", "qos": 3 }))
        .is(422, "invalid");
}

#[test]
fn a_user_change_applies_immediately_and_keeps_other_users_logins_cached() {
    let (broker, api) = broker();
    let cached = || broker.metric("mast_logins_total{reason=\"cached\"}");
    // Log in twice, so that each edge of a two-edge cluster caches the login.
    let login =
        |password: &str| (0..2).for_each(|_| Connect::v5("c").login("ann", password).open(&broker).ping());
    login("pw");
    api.post("/api/v1/tenants/globex/users", &json!({ "name": "new", "password": "pw" })).ok();
    let before = cached();
    login("pw");
    assert!(cached() >= before + 2.0, "{before}, then {}", cached());
    let ann = "/api/v1/tenants/acme/users/ann";
    api.patch(ann, &json!({ "password": "other" })).ok();
    (0..2).for_each(|_| Connect::v5("c").login("ann", "pw").expect_refusal(&broker, 0x86));
    login("other");
    api.delete(ann).ok();
    (0..2).for_each(|_| Connect::v5("c").login("ann", "other").expect_refusal(&broker, 0x86));
}

#[test]
fn a_password_hash_with_excessive_cost_is_refused() {
    let (broker, api) = broker();
    let acme = api.for_tenant("acme");
    let users = "/api/v1/tenants/acme/users";
    let hash = |cost: &str| {
        format!(
            "$argon2id$v=19${cost},p=1$AQIDBAUGBwgJCgsMYWJjZA$AtOBncSFYxkBIWnJSbTPbX7LGmfABdxAdrvhJrp+0HU"
        )
    };
    let refused = acme.post(users, &json!({ "name": "dear", "hash": hash("m=1048576,t=64") }));
    refused.is(422, "invalid");
    assert!(refused.text.contains("argon2id") && refused.text.contains("password"), "{refused:?}");
    acme.patch(&format!("{users}/ann"), &json!({ "hash": hash("m=1048576,t=1") })).is(422, "invalid");
    // The default parameters of other programs are accepted.
    acme.post(users, &json!({ "name": "usual", "hash": hash("m=65536,t=3") })).ok();
    Connect::v5("c").login("nobody", "x").expect_refusal(&broker, 0x86);
}
