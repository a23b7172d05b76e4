//! The operator's interface to shared connectors: the API, the commands, `apply` and alarms, and what a tenant sees of them.

use crate::admin::apply::put;
use crate::support::*;
use mast_tests::http::{Response, Server};
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker};
use serde_json::{Value, json};

const DB: &str = "/api/v1/connectors/db";
const IN_T1: &str = "/api/v1/tenants/t1/connectors/@db";
const TENANTS: [&str; 3] = ["t1", "t2", "t3"];

fn with_tenants(broker: &Broker) -> Api {
    let api = Api::bootstrap(broker);
    for name in TENANTS {
        api.post("/api/v1/tenants", &json!({ "name": name })).ok();
    }
    api
}

/// A webhook for the tenants of [`with_tenants`].
fn webhook(url: &str, changes: &Value) -> Value {
    let mut settings = json!({ "url": url, "topics": ["m/#"], "tenants": ["t*"] });
    for (key, value) in changes.as_object().expect("an object") {
        settings[key] = value.clone();
    }
    json!({ "settings": settings })
}

/// Nothing listens there.
fn dead_url(broker: &Broker) -> String {
    format!("http://{}:1/", broker.admin().ip())
}

fn publish_in(api: &Api, tenant: &str, payload: &str) {
    let message = json!({ "topic": "m/1", "payload": payload, "qos": 1 });
    api.post(&format!("/api/v1/tenants/{tenant}/publish"), &message).ok();
}

fn connector_alarms(api: &Api, path: &str) -> Vec<Value> {
    let page = api.get(path).ok();
    let items = page["items"].as_array().expect("items").iter();
    items.filter(|alarm| alarm["kind"] == "connector").cloned().collect()
}

#[test]
fn a_shared_connector_sums_its_tenants_and_its_deletion_frees_the_name() {
    for broker in node_and_cluster("") {
        let server = Server::start(|_| Response::ok(""));
        let api = with_tenants(&broker);
        let created = api.put(DB, &webhook(&server.url("/"), &json!({}))).ok();
        assert_eq!((&created["name"], &created["shared"]), (&json!("db"), &json!(true)));
        assert_eq!((&created["tenants"], &created["settings"]["tenants"]), (&json!(3), &json!(["t*"])));
        assert!(created["warnings"].is_null(), "{created}");
        for tenant in TENANTS {
            publish_in(&api, tenant, "x");
        }
        broker.until("three deliveries", || {
            let view = api.get(DB).ok();
            view["delivered"] == 3 && view["backlog"] == 0 && view["state"] == "connected"
        });

        api.patch(DB, &json!({ "settings": { "enabled": false } })).ok();
        for tenant in ["t1", "t1", "t2"] {
            publish_in(&api, tenant, "y");
        }
        broker.until("the backlog", || api.get(DB).ok()["backlog"] == 3);
        let members = api.get(&format!("{DB}/tenants?limit=2")).ok();
        assert_eq!(members["total"], 3);
        let backlogs = members["items"].as_array().expect("items").iter().map(|member| &member["backlog"]);
        assert_eq!(Vec::from_iter(backlogs), [&json!(2), &json!(1)]);
        let after = members["next"].as_str().expect("a cursor");
        assert_eq!(api.get(&format!("{DB}/tenants?after={after}")).items("tenant"), ["t3"]);

        // A disabled connector cannot deliver the backlog of a tenant that leaves.
        let narrowed = api.patch(DB, &json!({ "settings": { "tenants": ["t2", "t3"] } })).ok();
        assert_eq!((&narrowed["tenants"], &narrowed["leaving_tenants"]), (&json!(2), &json!(1)));
        assert_eq!(api.get(&format!("{DB}/tenants")).items("phase"), ["leaving", "active", "active"]);

        assert_eq!(api.delete(DB).status, 204);
        api.get(DB).is(404, "missing");
        api.delete(DB).is(404, "missing");
        assert_eq!(api.get("/api/v1/connectors").items("name"), [""; 0]);
        let again = api.put(DB, &webhook(&server.url("/"), &json!({ "enabled": false }))).ok();
        assert_eq!((&again["backlog"], &again["dropped"]), (&json!(0), &json!(0)));
    }
}

#[test]
fn mistakes_are_refused_with_their_reason_and_change_nothing() {
    let broker = Broker::start();
    let api = with_tenants(&broker);
    let url = dead_url(&broker);
    let stored = api.put(DB, &webhook(&url, &json!({ "token": "hunter2", "enabled": false }))).ok();
    assert_eq!(stored["settings"]["token"], "********");
    for (change, field, reason) in [
        (json!({ "plans": ["gold"] }), "plans", "there is no plan"),
        (json!({ "tenants": null }), "tenants", "no tenant is selected"),
        (json!({ "fields": ["tenant=payload.t"] }), "fields", "mast adds tenant"),
        (json!({ "url": url.replace("http", "mqtt") }), "url", "a bridge cannot be shared"),
        (json!({ "url": url.replace(":1/", ":2/") }), "token", "is not reused"),
    ] {
        let refusal = api.patch(DB, &json!({ "settings": change }));
        refusal.is(422, "invalid");
        assert_eq!(refusal.json()["field"], field);
        assert_contains(&refusal.text, &[reason]);
    }
    api.put("/api/v1/connectors/@db", &webhook(&url, &json!({}))).is(422, "invalid");
    api.patch("/api/v1/connectors/other", &json!({ "settings": {} })).is(404, "missing");
    api.send("PATCH", DB, "If-Match: 1\r\n", br#"{"settings": {}}"#).is(412, "changed_meanwhile");
    api.send("DELETE", DB, "If-Match: 1\r\n", b"").is(412, "changed_meanwhile");
    assert_eq!(api.get(DB).ok()["revision"], stored["revision"]);

    api.post("/api/v1/plans", &json!({ "name": "gold" })).ok();
    let change = json!({ "tenants": ["nobody"], "plans": ["gold"], "keep_qos0": true });
    let changed = api.patch(DB, &json!({ "settings": change })).ok();
    assert_contains(&changed["warnings"].to_string(), &["selects no tenant", "nobody", "keep_qos0"]);
    api.delete("/api/v1/plans/gold").is(409, "in_use");
    api.delete(DB).ok();
    api.delete("/api/v1/plans/gold").ok();
    let audit = api.get("/api/v1/audit").text;
    assert!(audit.contains("shared_connector/db") && !audit.contains("hunter2"), "{audit}");
}

#[test]
fn a_tenant_sees_only_its_own_counters_and_the_operator_reaches_its_dead_letters() {
    let broker = Broker::start();
    let server =
        Server::start(|request| Response::with(if request.body.contains("bad") { 400 } else { 200 }, ""));
    let api = with_tenants(&broker);
    api.put(DB, &webhook(&server.url("/private"), &json!({}))).ok();
    publish_in(&api, "t2", "good");
    publish_in(&api, "t1", "bad");
    broker.until("the dead letter", || api.get(DB).ok()["dead_letters"] == 1);

    let own = api.for_tenant("t1");
    let list = own.get("/api/v1/tenants/t1/connectors");
    assert_eq!(list.items("name"), ["@db"]);
    let view = &list.json()["items"][0];
    let shown = ["shared", "locked", "settings", "last_error", "delivered", "dead_letters"]
        .map(|key| view[key].clone());
    assert_eq!(json!(shown), json!([true, true, {}, null, 0, 1]));
    let session = "/api/v1/tenants/t1/sessions/$connector%2F@db";
    let settings = r#"{"settings": {}}"#;
    for (method, path, body) in [
        ("PUT", IN_T1.to_owned(), settings),
        ("PATCH", IN_T1.to_owned(), settings),
        ("DELETE", IN_T1.to_owned(), ""),
        ("POST", format!("{IN_T1}/test"), ""),
        ("POST", format!("{IN_T1}/preview"), r#"{"topic": "m/1"}"#),
        ("POST", format!("{IN_T1}/rewind?to=earliest"), ""),
        ("GET", format!("{IN_T1}/dead-letters"), ""),
        ("DELETE", format!("{IN_T1}/dead-letters"), ""),
        ("POST", format!("{IN_T1}/dead-letters/resend"), ""),
        ("DELETE", session.to_owned(), ""),
        ("POST", format!("{session}/disconnect"), ""),
        ("GET", format!("{session}/queue"), ""),
        ("DELETE", format!("{session}%2Fdead/queue"), ""),
    ] {
        own.send(method, &path, "", body.as_bytes()).is(403, "owned_by_operator");
    }
    for path in ["/api/v1/connectors", DB, &format!("{DB}/tenants")] {
        own.get(path).is(403, "scope");
    }
    assert!(connector_alarms(&own, "/api/v1/alarms").is_empty());

    let failing = api.get(&format!("{DB}/tenants?failing=true"));
    assert_eq!(failing.items("tenant"), ["t1"]);
    let alarms = connector_alarms(&api, "/api/v1/alarms");
    assert_eq!(alarms.len(), 1, "{alarms:?}");
    assert_contains(&alarms[0]["message"].to_string(), &["1 tenant (t1)"]);
    for method in ["PUT", "PATCH", "DELETE"] {
        let refusal = api.send(method, IN_T1, "", settings.as_bytes());
        refusal.is(409, "shared_connector");
        assert_contains(&refusal.text, &[DB]);
    }
    let sample = json!({ "topic": "m/1", "payload": "{}", "settings": { "fields": ["at=topic"] } });
    for (path, tenant) in [(format!("{IN_T1}/preview"), "t1"), (format!("{DB}/preview?tenant=t2"), "t2")] {
        let preview = api.post(&path, &sample).ok();
        let body: Value = serde_json::from_str(preview["body"].as_str().expect("a body")).expect("JSON");
        assert_eq!(body, json!({ "at": "m/1", "tenant": tenant }));
    }
    for path in [IN_T1, DB] {
        assert_eq!(api.send("POST", &format!("{path}/test"), "", b"").ok()["ok"], true);
    }
    assert_eq!(api.delete(&format!("{IN_T1}/dead-letters")).ok()["count"], 1);
    assert_contains(&api.get("/api/v1/audit?tenant=t1").text, &["@db"]);
    assert!(!own.get("/api/v1/audit").text.contains("@db"));
}

#[test]
fn the_list_of_all_connectors_is_paged_and_filtered() {
    for broker in node_and_cluster("") {
        let server = Server::start(|_| Response::ok(""));
        let api = with_tenants(&broker);
        api.put(DB, &webhook(&server.url("/"), &json!({ "tenants": ["t1", "t2"] }))).ok();
        for (path, url) in [("t1/connectors/up", server.url("/")), ("t3/connectors/down", dead_url(&broker))]
        {
            let settings = json!({ "settings": { "url": url, "topics": ["m/#"] } });
            api.put(&format!("/api/v1/tenants/{path}"), &settings).ok();
        }
        publish_in(&api, "t3", "x");
        let list = |query: &str| api.get(&format!("/api/v1/connectors?{query}"));
        broker.until("the failure", || list("state=retrying").items("name") == ["down"]);
        assert_eq!(list("state=retrying").ok()["items"][0]["backlog"], 1);
        assert_eq!(list("").items("tenant"), ["", "t1", "t3"]);
        assert_eq!(list("").ok()["items"][0]["tenants"], 2);
        for (query, names) in [
            ("shared=true", vec!["db"]),
            ("shared=false", vec!["up", "down"]),
            ("tenant=t1", vec!["db", "up"]),
            ("tenant=t3", vec!["down"]),
            ("search=OWN", vec!["down"]),
            ("failing=true", vec!["down"]),
            ("failing=false&limit=1", vec!["db"]),
        ] {
            assert_eq!(list(query).items("name"), names, "{query}");
        }
        let first = list("limit=1").ok();
        assert_eq!(first["total"], 3);
        let after = first["next"].as_str().expect("a cursor");
        assert_eq!(list(&format!("after={after}")).items("name"), ["up", "down"]);
        list("after=nonsense").is(422, "invalid");
        list("tenant=nobody").is(404, "missing");
    }
}

#[test]
fn an_outage_on_two_edges_is_one_alarm_and_a_silent_edge_is_named() {
    let servers = Servers::start(1);
    let edges = ["a", "b"].map(|name| edge(&servers, name, 2, ""));
    let apis = mast_tests::cluster::apis([&edges[0], &edges[1]]);
    for api in &apis {
        edges[0].until("both edges", || {
            let nodes = api.get("/api/v1/cluster").json()["nodes"].to_string();
            nodes.contains("\"a\"") && nodes.contains("\"b\"")
        });
    }
    let url = dead_url(&edges[0]);
    apis[0].put(DB, &webhook(&url, &json!({ "timeout": "10m" }))).ok();
    // The edge that creates a tenant runs its connector.
    for (number, tenant) in TENANTS.into_iter().enumerate() {
        apis[number % 2].post("/api/v1/tenants", &json!({ "name": tenant })).ok();
        publish_in(&apis[number % 2], tenant, "x");
    }
    edges[0].until("all tenants to fail", || apis[0].get(DB).ok()["failing_tenants"] == 3);
    assert_eq!(apis[0].get(&format!("{DB}/tenants")).items("node"), ["a", "b", "a"]);
    for api in &apis {
        let alarms = connector_alarms(api, "/api/v1/alarms");
        assert_eq!(alarms.len(), 1, "{alarms:?}");
        assert_eq!((&alarms[0]["subject"], &alarms[0]["tenant"]), (&json!("@db"), &Value::Null));
        assert_eq!(alarms[0]["cause"], format!("{}:1", edges[0].admin().ip()));
    }
    assert_eq!(edges[0].metric("mast_shared_connector_tenants{connector=\"@db\"}"), 2.0);
    edges[0].until("the recorded alarm", || !connector_alarms(&apis[0], "/api/v1/alarm-history").is_empty());
    assert_eq!(connector_alarms(&apis[0], "/api/v1/alarm-history").len(), 1);

    edges[1].freeze(rustix::process::Signal::STOP);
    let list = apis[0].get("/api/v1/connectors").ok();
    edges[1].freeze(rustix::process::Signal::CONT);
    assert_eq!((&list["missing"], &list["items"][0]["name"]), (&json!(["b"]), &json!("db")));
}

#[test]
fn a_tenant_that_cannot_subscribe_causes_a_warning_and_the_alarm() {
    let broker = Broker::with("[auth]\ndefault_access = 'allow'");
    let server = Server::start(|_| Response::ok(""));
    let api = with_tenants(&broker);
    let rule =
        json!({ "name": "r", "effect": "deny", "action": "subscribe", "topics": ["m/#"], "tenants": ["t2"] });
    api.put("/api/v1/rules", &json!({ "rules": [rule] })).ok();
    let created = api.put(DB, &webhook(&server.url("/"), &json!({}))).ok();
    assert_contains(&created["warnings"].to_string(), &["cannot start", "t2"]);
    let alarms = || json!(connector_alarms(&api, "/api/v1/alarms")).to_string();
    broker.until("the alarm", || alarms().contains("cannot start in 1 tenant (t2)"));
    api.delete("/api/v1/rules").ok();
    broker.until("the end of the alarm", || alarms() == "[]");
}

#[test]
fn a_connector_of_the_file_is_read_only_and_its_leftovers_can_be_deleted() {
    let table = "[connector.db]\nurl = 'http://{ip}:1/'\ntopics = ['m/#']\ntenants = ['*']\nplans = ['gold']\nenabled = false\n";
    let broker = Broker::with(table);
    let api = Api::bootstrap(&broker);
    assert_eq!(api.get(DB).ok()["owner"], "file");
    api.patch(DB, &json!({ "settings": {} })).is(409, "owned_by_file");
    api.delete(DB).is(409, "owned_by_file");
    let alarms = || json!(connector_alarms(&api, "/api/v1/alarms")).to_string();
    assert_contains(&alarms(), &["the plan gold, which does not exist"]);

    broker.configure("");
    assert!(broker.reload());
    broker.until("the alarm", || alarms().contains("mast connector delete --shared db"));
    assert_eq!(api.get(&format!("{DB}/tenants")).items("tenant"), ["default"]);
    sh(&broker, "mast connector delete --shared db");
    assert_eq!(alarms(), "[]");
    assert_eq!(api.get("/api/v1/tenants/default/sessions").items("client"), [""; 0]);
}

#[test]
fn the_commands_manage_a_shared_connector() {
    let broker = Broker::start();
    let server = Server::start(|_| Response::ok(""));
    with_tenants(&broker);
    let create =
        format!("mast connector create --shared db url={} 'topics=m/#' --tenants t1,t2", server.url("/"));
    for (command, expected) in [
        (create.as_str(), "created the shared connector db for messages of 2 tenants"),
        ("mast connector set db --shared 'tenants=t*'", "updated the shared connector db"),
        ("mast connector set db --shared --tenants 't*'", "nothing changed"),
        ("mast connector show --shared @db", "leaving_tenants"),
        ("mast connector tenants db --search 3", "t3"),
        ("mast connector list --all", "FAILING_TENANTS"),
        ("mast connector list -t t1", "@db"),
        ("mast connector test --shared db", "accepted a connection"),
        ("mast connector preview --shared db -t t2 --topic m/1", "\"t2\""),
        ("! mast connector set db tenants=t1", "add --shared"),
        ("! mast connector delete --shared db -t t1", "remove -t"),
        ("! mast connector purge --shared db", "@NAME"),
        ("! mast connector list --failing", "--all"),
        ("mast connector purge @db -t t1", "deleted 0 dead letters"),
        ("mast connector delete --shared db", "deleted the shared connector db with 0 waiting messages"),
    ] {
        assert_contains(&sh(&broker, command), &[expected]);
    }
}

#[test]
fn apply_creates_a_shared_connector_with_its_plan_and_prunes_it() {
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    let table = format!(
        "[connector.db]\nurl = '{}'\ntopics = ['m/#']\nplans = ['pro']\ntoken = {{ file = 'token' }}\nenabled = false\n",
        dead_url(&broker)
    );
    put(&broker, "git/broker.toml", &table);
    put(&broker, "git/token", "hunter2\n");
    assert_contains(&sh_fails(&broker, "mast apply -f git"), &["broker.toml:4", "\"pro\" has no file"]);
    put(&broker, "git/plans/pro.toml", "");
    put(&broker, "git/tenants/acme.toml", "plan = 'pro'\n");
    assert_contains(&sh(&broker, "mast apply -f git"), &["+ shared_connector db"]);
    assert_eq!(api.get(&format!("{DB}/tenants")).items("tenant"), ["acme"]);
    assert_eq!(sh(&broker, "mast apply -f git --prune"), "No changes.\n");
    let exported =
        sh(&broker, "mast export copy; mast apply -f copy --dry-run --prune; cat copy/broker.toml");
    assert_contains(
        &exported,
        &["No changes.", "[connector.db]", "secrets/broker/shared_connector.db.token"],
    );
    assert!(!exported.contains("hunter2"), "{exported}");

    api.patch(DB, &json!({ "settings": { "batch": 7 } })).ok();
    let viewer = api.post("/api/v1/tokens", &json!({ "role": "viewer", "expires_in": 9000 })).ok();
    let token = viewer["token"].as_str().expect("a token");
    let drift = sh_fails(&broker, &format!("MAST_TOKEN={token} mast apply -f git --dry-run"));
    assert_contains(&drift, &["~ shared_connector db", "- batch: 7"]);

    put(&broker, "git/broker.toml", "");
    put(&broker, "git/tenants/acme.toml", "");
    let pruned = sh(&broker, "rm git/plans/pro.toml git/token; mast apply -f git --prune");
    assert_contains(&pruned, &["- shared_connector db", "0 waiting messages", "- plan pro"]);
    api.get(DB).is(404, "missing");
}
