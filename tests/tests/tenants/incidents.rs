//! Multi-tenancy incidents from other brokers. Each test shows, over TCP and HTTP, that one of them cannot happen in
//! mast.

use mast_tests::{
    Api, Broker, Client, Connect, Version,
    certs::{Authority, client_config, connect},
    two_tenants::runs_once,
    ws,
};
use serde_json::json;

/// Starts a broker with the tenants `acme` (user ann) and `globex` (users ann and gus), whose users are created through
/// the API.
fn broker() -> (Broker, Api) {
    let broker = Broker::with(
        "[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n\
         [listener.acme]\nbind = [\"{ip}\"]\nport = 1883\ntenant = \"acme\"\nallow_anonymous = false\n\
         [listener.globex]\nbind = [\"{ip}\"]\nport = 1884\ntenant = \"globex\"\nallow_anonymous = false\n\
         [tenant.acme]\n[tenant.globex]\n",
    );
    let api = Api::bootstrap(&broker);
    for (tenant, user) in [("acme", "ann"), ("globex", "ann"), ("globex", "gus")] {
        let users = format!("/api/v1/tenants/{tenant}/users");
        api.post(&users, &json!({ "name": user, "password": tenant })).ok();
    }
    (broker, api)
}

fn acme(broker: &Broker, connect: Connect) -> Client {
    connect.login("ann", "acme").open(broker)
}

fn globex(broker: &Broker, user: &str, connect: Connect) -> Client {
    connect.login(user, "globex").open_on(ws::tcp(broker.at(1884)))
}

#[test]
fn a_tenant_cannot_disconnect_or_hijack_another_tenants_session_by_client_id() {
    let (broker, api) = broker();
    let mut victim = acme(&broker, Connect::v5("device").persistent());
    assert!(victim.subscribe("t", 1) < 0x80);
    for version in [Version::V311, Version::V5] {
        for connect in [Connect::new(version, "device"), Connect::new(version, "device").persistent()] {
            let thief = globex(&broker, "ann", connect);
            assert!(!thief.connack().session_present());
            thief.disconnect();
        }
    }
    let token = api.for_tenant("globex");
    token.post("/api/v1/tenants/acme/sessions/device/disconnect", &json!({})).is(404, "missing");
    token.delete("/api/v1/tenants/acme/sessions/device").is(404, "missing");
    victim.ping();
    victim.disconnect();
    assert!(acme(&broker, Connect::v5("device").persistent()).connack().session_present());
}

#[test]
fn a_recreated_tenant_does_not_inherit_users_rules_or_denials() {
    let broker = Broker::with(
        "[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n[listener.main]\nbind = [\"{ip}\"]\nport = 1883\n\
         allow_anonymous = false\n",
    );
    let api = Api::bootstrap(&broker);
    let create_tenant = || api.post("/api/v1/tenants", &json!({ "name": "fleet" })).ok();
    let user = |name: &str| {
        api.post("/api/v1/tenants/fleet/users", &json!({ "name": name, "password": "pw" })).ok();
        Connect::v5("c").login(name, "pw").persistent().open(&broker)
    };
    create_tenant();
    let rules = json!({ "rules": [
        { "name": "locked", "effect": "deny", "action": "publish", "topics": ["locked/#"] },
        { "name": "rest", "effect": "allow", "action": "all" },
    ] });
    api.put("/api/v1/tenants/fleet/rules", &rules).ok();
    let mut old = user("old");
    assert_eq!(old.publish("locked/x", "x", 1), 0x87);
    assert!(old.retain("kept", "x", 1) < 0x80);
    let token = api.for_tenant("fleet");
    api.delete("/api/v1/tenants/fleet");
    broker.until("the tenant to be gone", || api.get("/api/v1/tenants/fleet").status == 404);
    token.get("/api/v1/tenants/fleet").is(401, "token_unknown");
    create_tenant();
    assert!(Connect::v5("c").login("old", "pw").attempt(&broker).1.reason() >= 0x80);
    let mut new = user("new");
    assert!(!new.connack().session_present());
    assert!(new.publish("locked/x", "x", 1) < 0x80, "the rules are gone");
    assert!(new.subscribe("#", 1) < 0x80);
    new.assert_quiet();
    assert!(api.get("/api/v1/tenants/fleet/denied").items("topic").is_empty());
    assert_eq!(api.get("/api/v1/tenants/fleet/users").items("name"), ["new"]);
}

#[test]
fn a_tenant_admin_cannot_read_another_tenants_metrics() {
    let (broker, api) = broker();
    let (_a, _g) = (acme(&broker, Connect::v5("c")), globex(&broker, "gus", Connect::v5("c")));
    let token = api.for_tenant("acme");
    let own = token.get("/metrics");
    assert_eq!(own.status, 200, "{own:?}");
    assert!(own.text.contains("tenant=\"acme\"") && !own.text.contains("globex"), "{}", own.text);
    token.get("/api/v1/tenants/globex/usage").is(404, "missing");
}

#[test]
fn a_tenant_admin_cannot_read_another_tenants_sessions_or_payloads() {
    let (broker, api) = broker();
    let mut offline = globex(&broker, "gus", Connect::v5("absent").persistent());
    assert!(offline.subscribe("queued/#", 1) < 0x80);
    offline.disconnect();
    let mut p = globex(&broker, "ann", Connect::v5("p"));
    assert!(p.publish("queued/x", "secret", 1) < 0x80);
    assert!(p.retain("kept", "secret", 1) < 0x80);
    let token = api.for_tenant("acme");
    for path in [
        "sessions/absent",
        "sessions/absent/subscriptions",
        "sessions",
        "subscriptions",
        "retained?filter=%23",
        "retained/message?topic=kept",
        "denied",
    ] {
        let answer = token.get(&format!("/api/v1/tenants/globex/{path}"));
        answer.is(404, "missing");
        assert!(!answer.text.contains("secret") && !answer.text.contains("globex"), "{answer:?}");
    }
    assert!(token.get("/api/v1/tenants/acme/retained?filter=%23").items("topic").is_empty());
}

#[test]
fn omitting_or_mangling_the_tenant_in_a_path_does_not_reveal_other_tenants() {
    let (_broker, api) = broker();
    let token = api.for_tenant("acme");
    for path in ["/api/v1/tenants", "/api/v1/tokens", "/api/v1/audit"] {
        let answer = token.get(path);
        answer.ok();
        assert!(!answer.text.contains("globex") && !answer.text.contains("gus"), "{path}: {}", answer.text);
    }
    for path in
        ["/api/v1/users", "/api/v1/sessions", "/api/v1/tenants//users", "/api/v1/tenants/%2e%2e/users"]
    {
        let answer = token.get(path);
        assert_eq!(answer.status, 404, "{path}");
        assert!(!answer.text.contains("gus"), "{answer:?}");
    }
    for path in
        ["/api/v1/tenants/*/users", "/api/v1/tenants/acme%00globex/users", "/api/v1/tenants/GLOBEX/users"]
    {
        token.get(path).is(404, "missing");
    }
}

#[test]
fn a_superuser_has_privileges_only_in_its_own_tenant() {
    let (broker, api) = broker();
    api.patch("/api/v1/tenants/acme/users/ann", &json!({ "superuser": true })).ok();
    let node = json!({ "rules": [
        { "name": "nobody", "effect": "deny", "action": "all", "topics": ["node/#"] },
    ] });
    api.put_confirmed("/api/v1/rules", &node).ok();
    let deny = json!({ "rules": [{ "name": "none", "effect": "deny", "action": "all" }] });
    for tenant in ["acme", "globex"] {
        api.put(&format!("/api/v1/tenants/{tenant}/rules"), &deny).ok();
    }
    let mut superuser = acme(&broker, Connect::v5("c"));
    let mut same_name_user = globex(&broker, "ann", Connect::v5("c"));
    assert!(superuser.publish("x", "x", 1) < 0x80, "tenant rules do not apply to a superuser");
    assert_eq!(superuser.publish("node/x", "x", 1), 0x87, "node rules apply to a superuser");
    assert_eq!(
        same_name_user.publish("x", "x", 1),
        0x87,
        "the same name in another tenant is not a superuser"
    );
    assert!(superuser.subscribe("#", 1) < 0x80);
    assert!(superuser.publish("x", "own", 1) < 0x80);
    assert_eq!(superuser.message().text(), "own");
    superuser.assert_quiet();
    let token = api.for_tenant("acme");
    token.patch("/api/v1/tenants/globex/users/gus", &json!({ "superuser": true })).is(404, "missing");
}

#[test]
fn reserved_and_invalid_tenant_names_are_refused_on_every_route() {
    let (broker, api) = broker();
    for name in ["_sys", "_other", "_global", "system", "mast", "", "a/b", "a b", "ä", &"x".repeat(65)] {
        let answer = api.post("/api/v1/tenants", &json!({ "name": name }));
        assert_eq!(answer.status, 422, "{name:?}: {answer:?}");
        let created = api.post("/api/v1/tokens", &json!({ "tenant": name }));
        assert!(created.status == 404 || created.status == 422, "{name:?}: {created:?}");
    }
    // A client cannot create or select a tenant through its user name.
    for user in ["_sys/ann", "ann@globex", "globex/ann", "globex:ann"] {
        assert_eq!(Connect::v5("c").login(user, "globex").attempt(&broker).1.reason(), 0x86, "{user}");
    }
    assert_eq!(api.get("/api/v1/tenants").items("name"), ["acme", "default", "globex"]);
    // The store's internal namespace is not accessible as a tenant.
    api.get("/api/v1/tenants/_sys/sessions").is(404, "missing");
    api.get("/api/v1/tenants/_sys/users").is(404, "missing");
}

#[test]
fn node_rules_with_a_tenant_placeholder_do_not_match_across_tenants() {
    let (broker, api) = broker();
    let node = json!({ "rules": [
        { "name": "home", "effect": "allow", "action": "all", "topics": ["%t/#"] },
        { "name": "rest", "effect": "deny", "action": "all" },
    ] });
    api.put("/api/v1/rules", &node).ok();
    let (mut a, mut g) = (acme(&broker, Connect::v5("c")), globex(&broker, "ann", Connect::v5("c")));
    assert!(a.publish("acme/x", "x", 1) < 0x80);
    assert_eq!(a.publish("globex/x", "x", 1), 0x87);
    assert!(g.subscribe("globex/#", 1) < 0x80);
    assert_eq!(g.subscribe("acme/#", 1), 0x87);
    // A filter that is broader than the read permission is accepted, and each delivery is authorized.
    assert!(g.subscribe("#", 1) < 0x80);
    assert!(a.publish("acme/x", "x", 1) < 0x80);
    g.assert_quiet();
}

#[test]
fn a_client_without_a_tenant_is_refused_and_cannot_bypass_quotas() {
    // With no default tenant, an anonymous client has no tenant. It is refused, so no client runs without a quota.
    let broker = Broker::with(
        "[tenants]\ndefault = \"\"\nnames = [\"acme\"]\n[listener.main]\nbind = [\"{ip}\"]\nport = 1883\nallow_anonymous = true\n",
    );
    Connect::v5("c").expect_refusal(&broker, 0x87);
    Connect::v311("c").expect_refusal(&broker, 5);
}

#[test]
fn deleting_one_tenants_tls_listener_keeps_another_tenants_certificate() {
    runs_once("it has listeners of its own");
    let (mut broker, api) = broker();
    let ip = broker.address().ip();
    let authority = Authority::new("both");
    for (tenant, port) in [("acme", 8883), ("globex", 8884)] {
        let pair = authority.server(ip);
        let tls = json!({ "cert_pem": pair.cert, "key_pem": pair.key });
        api.post(
            "/api/v1/listeners",
            &json!({ "name": format!("{tenant}-tls"), "kind": "mqtt", "bind": [ip], "port": port, "tenant": tenant, "allow_anonymous": true, "tls": tls }),
        )
        .ok();
    }
    let open = |broker: &Broker, port| {
        Connect::v5("c").open_on(connect(&client_config(&authority.pem, None), ws::tcp(broker.at(port))))
    };
    open(&broker, 8883).ping();
    api.delete("/api/v1/listeners/acme-tls").ok();
    open(&broker, 8884).ping();
    broker.crash();
    open(&broker, 8884).ping();
}

#[test]
fn an_idle_tenant_uses_less_than_16_kib_of_memory() {
    runs_once("it measures the whole broker");
    let start = |tenants: usize| {
        let names: Vec<String> = (0..tenants).map(|n| format!("\"t{n}\"")).collect();
        let broker = Broker::with(&format!(
            "[node]\nshards = 2\n[tenants]\ndefault = \"t0\"\nnames = [{}]\n",
            names.join(", ")
        ));
        broker.client("c").ping();
        broker.rss()
    };
    let (few, many) = (start(1), start(2001));
    let each = many.saturating_sub(few) / 2000;
    eprintln!("{each} bytes for each tenant");
    assert!(each < 16 * 1024, "{each} bytes for each tenant, {few} and {many} in all");
}
