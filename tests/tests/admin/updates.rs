//! Every kind of admin resource: a partial update keeps the other fields, and writing back a read changes nothing.

use crate::support::*;
use mast_tests::certs::{Authority, client_config, connect};
use mast_tests::http::{Response, Server};
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// POST routes that create a new object or perform an action, and never change a stored one.
const NOT_UPDATES: [&str; 43] = [
    // These seven have their own tests.
    "/tenants/{tenant}/connectors/{name}/lock",
    "/tenants/{tenant}/connectors/{name}/unlock",
    "/tenants/{tenant}/identity/{name}/lock",
    "/tenants/{tenant}/identity/{name}/unlock",
    "/tenants/{tenant}/users/{user}/rotation",
    "/apply",
    "/tenants/{tenant}/user-batch",
    "/backup",
    "/cluster/nodes/{node}/drain",
    "/cluster/rebalance",
    "/cluster/verify",
    "/cluster/upgrade",
    "/connectors/{name}/preview",
    "/connectors/{name}/test",
    "/drift",
    "/enrollments",
    "/hosts/{name}/approve",
    "/listeners",
    "/login",
    "/operators",
    "/plans",
    "/publish",
    "/recordings",
    "/reload",
    "/restores",
    "/services/{name}/secret",
    "/tenants",
    "/tenants/{tenant}/connectors/{name}/dead-letters/resend",
    "/tenants/{tenant}/connectors/{name}/preview",
    "/tenants/{tenant}/connectors/{name}/rewind",
    "/tenants/{tenant}/connectors/{name}/test",
    "/tenants/{tenant}/devices/{client}/revoke",
    "/tenants/{tenant}/enrollments",
    "/tenants/{tenant}/erasures",
    "/tenants/{tenant}/explain",
    "/tenants/{tenant}/groups/{name}/rewind",
    "/tenants/{tenant}/publish",
    "/tenants/{tenant}/request",
    "/tenants/{tenant}/sessions/{client}/disconnect",
    "/tenants/{tenant}/traces/{client}",
    "/tenants/{tenant}/user-import",
    "/tenants/{tenant}/users",
    "/token-reset",
];
/// Fields that change without a change in behaviour.
const VOLATILE: [&str; 9] =
    ["revision", "hits", "used", "state", "node", "backlog", "oldest", "delivered", "last_error"];
const CONFIG: &str = "[tenant_limits]\nsubscriptions = 50\nretained_messages = 50\n\
                      [limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n";

struct Fixture {
    broker: Broker,
    api: Api,
    /// A webhook and login server. It allows the user `web` if the request has the secret header.
    server: Server,
    authority: Authority,
}

#[derive(Clone)]
enum Step {
    /// Sends the object as it was read.
    WriteBack(&'static str),
    /// Sends the object as it was read, which must fail with this error code.
    Refused(&'static str, &'static str),
    /// Sends this body. The object then differs by exactly its fields.
    Partial(&'static str, Value),
    /// Uses this method in a way that leaves the object as it is.
    Custom(&'static str, fn(&Fixture, &Value)),
}

struct Row {
    name: &'static str,
    /// As in the OpenAPI document, with the values of its parameters.
    route: (&'static str, &'static [&'static str]),
    /// A script. `$URL` is the fixture's server.
    setup: &'static str,
    /// If the route has no GET: another path, and the JSON pointer to the object.
    read: Option<(&'static str, &'static str)>,
    steps: Vec<Step>,
    /// Checks behaviour that a read does not show, such as the use of a secret.
    works: fn(&Fixture) -> bool,
}

fn row(
    name: &'static str,
    route: (&'static str, &'static [&'static str]),
    setup: &'static str,
    steps: &[Step],
) -> Row {
    Row { name, route, setup, read: None, steps: steps.to_vec(), works: |_| true }
}

fn ann(fixture: &Fixture) -> Client {
    Connect::v5("dev-1").login("acme:ann", "pw").open(&fixture.broker)
}

fn webhook_gets_its_secrets(fixture: &Fixture) -> bool {
    let requests =
        || Vec::from_iter(fixture.server.seen().into_iter().filter(|seen| seen.line.contains("/hook")));
    let marker = format!("marker-{}", requests().len());
    fixture.broker.client("").publish("hook/a", &marker, 1);
    fixture.broker.until("a request", || requests().iter().any(|request| request.body.contains(&marker)));
    requests()
        .iter()
        .all(|request| request.head.contains("bearer hunter2") && request.head.contains("x-key: hunter3"))
}

fn shared_webhook_gets_its_secret(fixture: &Fixture) -> bool {
    let marker = format!("shared-{}-end", fixture.server.seen().len());
    let request = || fixture.server.seen().into_iter().find(|request| request.body.contains(&marker));
    fixture.broker.client("").publish("shared/a", &marker, 1);
    fixture.broker.until("a request", || request().is_some());
    request().is_some_and(|request| request.head.contains("bearer hunter5"))
}

fn requires_a_certificate(fixture: &Fixture) -> bool {
    let is_accepted = |own| {
        let tcp = std::net::TcpStream::connect(fixture.broker.at(8883)).expect("a connection");
        let mut tls = connect(&client_config(&fixture.authority.pem, own), tcp);
        let mut connack = [0; 4];
        let sent = tls.write_all(&Connect::v311("tls").bytes());
        sent.and_then(|()| tls.read_exact(&mut connack)).is_ok() && connack[3] == 0
    };
    let own = fixture.authority.client("device");
    is_accepted(Some(&own)) && !is_accepted(None)
}

fn recreate_ban(fixture: &Fixture, ban: &Value) {
    fixture.api.delete(&format!("/api/v1/bans/{}", ban["id"].as_str().expect("an ID"))).ok();
    fixture.api.post("/api/v1/bans", ban).ok();
}

fn change_own_password(fixture: &Fixture, _: &Value) {
    let browser = Browser::log_in(&fixture.broker, &json!({ "name": "acme:bob", "password": "password" }));
    browser.send("PUT", "/password", r#"{"current": "password", "password": "password"}"#).ok();
}

fn resend_certificate(fixture: &Fixture, _: &Value) {
    let listener = std::fs::read(fixture.broker.dir().join("listener.json")).expect("a file");
    let tls = &serde_json::from_slice::<Value>(&listener).expect("JSON")["tls"];
    let pair = json!({ "cert_pem": tls["cert_pem"], "key_pem": tls["key_pem"] });
    fixture.api.put("/api/v1/listeners/a/certificate", &pair).ok();
}

fn repeat_partitions(fixture: &Fixture, count: &Value) {
    fixture.api.put("/api/v1/cluster/partitions", &json!({ "count": count })).ok();
}

/// One row per kind of resource. Later rows use the objects that earlier ones create.
fn table() -> Vec<Row> {
    use Step::{Custom, Partial, Refused, WriteBack};
    const LIMIT: &str = "/tenants/{tenant}/limits/{name}";
    const RULES: (&str, &[&str]) = ("/tenants/{tenant}/rules", &["acme"]);
    const CHAIN: (&str, &[&str]) = ("/listeners/{name}/authenticators", &["main"]);
    let (put, patch) = (|| WriteBack("PUT"), || WriteBack("PATCH"));
    let change = |body| Partial("PATCH", body);
    let account_works = |fixture: &Fixture| {
        Browser::attempt(&fixture.broker, &json!({ "name": "acme:bob", "password": "password" })).status < 300
    };
    vec![
        row(
            "tenant",
            ("/tenants/{tenant}", &["acme"]),
            "mast tenant create acme --description first",
            &[change(json!({})), change(json!({ "description": "second" })), patch()],
        ),
        Row {
            works: |fixture| ann(fixture).connack().reason() == 0,
            ..row(
                "user",
                ("/tenants/{tenant}/users/{user}", &["acme", "ann"]),
                "echo pw | mast user create ann --scram -t acme --client-id 'dev-*' --client-type application \
                 --attribute site=north --groups a,b --superuser true",
                &[change(json!({ "groups": ["c"] })), change(json!({ "superuser": false })), patch()],
            )
        },
        Row {
            read: Some(("/operators", "/items/0")),
            works: account_works,
            ..row(
                "account",
                ("/operators/{id}", &["acme:bob"]),
                "echo password | mast operator create bob -t acme --role viewer",
                &[change(json!({ "role": "operator" })), patch()],
            )
        },
        Row {
            read: Some(("/operators", "/items/0")),
            ..row("own password", ("/password", &[]), "", &[Custom("PUT", change_own_password)])
        },
        // A token cannot be changed, and a copy must not lose its expiry.
        Row {
            read: Some(("/tokens", "/items/0")),
            ..row("token", ("/tokens", &[]), "mast token create --expires-in 1h", &[Refused("POST", "body")])
        },
        Row {
            works: |fixture| ann(fixture).publish("t", "x", 1) < 0x80,
            ..row("no node rules", ("/rules", &[]), "", &[put()])
        },
        Row {
            works: |fixture| ann(fixture).publish("t", "x", 1) < 0x80,
            ..row("no rules", RULES, "", &[put()])
        },
        Row {
            works: |fixture| ann(fixture).publish("t", "x", 1) == 0x87,
            ..row("empty rule list", RULES, r#"echo '{"rules": []}' | mast rule set -y -t acme -"#, &[put()])
        },
        row(
            "rules",
            RULES,
            r#"echo '{"rules": [{"name": "r", "effect": "allow", "action": "publish", "topics": ["t/%u/%c"], "users": [""],
               "client_ids": ["d*"], "groups": ["g"], "sources": ["10.0.0.0/8"], "attributes": {"a": "b"}, "qos": [1],
               "retain": false}]}' | mast rule set -t acme -"#,
            &[put()],
        ),
        row(
            "limit",
            (LIMIT, &["acme", "connections"]),
            "mast limit set -t acme connections 5 --observe",
            &[put(), patch(), change(json!({ "value": 6 })), change(json!({ "observe": false }))],
        ),
        row("inherited limit", (LIMIT, &["acme", "subscriptions"]), "", &[put(), patch(), change(json!({}))]),
        row("unset limit", (LIMIT, &["acme", "shared_groups"]), "", &[put(), patch()]),
        row(
            "lifted limit",
            (LIMIT, &["acme", "retained_messages"]),
            "mast limit set -t acme retained_messages none",
            &[put(), patch()],
        ),
        Row {
            read: Some(("/bans", "/items/0")),
            works: |fixture| {
                Connect::v5("dev-bad").login("acme:ann", "pw").attempt(&fixture.broker).1.reason() == 0x8A
            },
            ..row(
                "ban",
                ("/bans", &[]),
                "mast ban add -t acme --client-id dev-bad --reason noisy --expires-in 1h",
                &[Refused("POST", "exists"), Custom("POST", recreate_ban)],
            )
        },
        Row {
            works: webhook_gets_its_secrets,
            ..row(
                "connector",
                ("/tenants/{tenant}/connectors/{name}", &["default", "c"]),
                "mast connector create c url=$URL/hook 'topics=hook/#' token=hunter2 'headers=x-key: hunter3' \
                 timeout=90s max_message_size=1000",
                &[change(json!({ "settings": { "batch": 7 } })), put(), patch()],
            )
        },
        Row {
            works: shared_webhook_gets_its_secret,
            ..row(
                "shared connector",
                ("/connectors/{name}", &["s"]),
                "mast connector create --shared s url=$URL/shared 'topics=shared/#' tenants=default token=hunter5",
                &[change(json!({ "settings": { "batch": 7 } })), put(), patch()],
            )
        },
        Row {
            works: |fixture| {
                login(&fixture.broker, "", &jwt(JWT_SECRET.as_bytes(), &json!({ "iss": "acme" }))) == 0
            },
            ..row(
                "identity",
                ("/tenants/{tenant}/identity/{name}", &["acme", "jwt"]),
                "mast identity set jwt -t acme issuer=acme algorithms=HS256 'audience=*' secret=@secret",
                &[change(json!({ "settings": { "leeway": "5s" } })), put(), patch()],
            )
        },
        row(
            "group",
            ("/tenants/{tenant}/groups/{name}", &["default", "g"]),
            "mast group create g 'jobs/#' --order level:2 --max-messages 7",
            &[change(json!({ "settings": { "single_active": true } })), put(), patch()],
        ),
        row(
            "stream",
            ("/tenants/{tenant}/streams/{name}", &["default", "s"]),
            "mast stream create s 'kept/#' --keep 30d",
            &[change(json!({ "settings": { "keep_qos0": false } })), put(), patch()],
        ),
        row(
            "plan",
            ("/plans/{name}", &["pro"]),
            "mast plan create pro; mast limit set connections 5 --plan pro; mast stream create s 'kept/#' --plan pro",
            &[change(json!({ "limits": { "connections": { "observe": true } } })), put(), patch()],
        ),
        row(
            "service",
            ("/services/{name}", &["backend"]),
            "mast service create backend --tenants 'eu-*' --topics 'tele/#' --publish 'cmd/#' --order none",
            &[change(json!({ "max_messages": 7 })), put(), patch()],
        ),
        row(
            "receipts",
            ("/tenants/{tenant}/receipts", &["default"]),
            "",
            &[Partial("PUT", json!({ "enabled": true }))],
        ),
        row(
            "serial",
            ("/enrollments/{name}/assignments/{serial}", &["line", "SN1"]),
            "mast enrollment create line; mast enrollment assign line SN1 -t default",
            &[Step::Partial("PUT", json!({ "tenant": "default" }))],
        ),
        row(
            "sparkplug",
            ("/tenants/{tenant}/sparkplug", &["default"]),
            "",
            &[Partial("PUT", json!({ "enabled": true }))],
        ),
        Row {
            read: Some(("/tenants/paused", "")),
            ..row(
                "suspension",
                ("/tenants/{tenant}/suspension", &["paused"]),
                "mast tenant create paused; mast tenant suspend paused",
                &[Partial("PUT", json!({}))],
            )
        },
        row(
            "presence",
            ("/tenants/{tenant}/presence", &["default"]),
            "",
            &[Partial("PUT", json!({ "enabled": true }))],
        ),
        Row {
            read: Some(("/console", "/branding")),
            ..row(
                "branding",
                ("/branding", &[]),
                "printf x > logo.png; mast branding --name Acme --color '#112233' --logo logo.png",
                &[put(), patch(), change(json!({ "name": "Globex" })), change(json!({ "color": null }))],
            )
        },
        Row {
            read: Some(("/listeners", "/items/0")),
            works: requires_a_certificate,
            ..row(
                "listener certificate",
                ("/listeners/{name}/certificate", &["a"]),
                r#"curl -fsS -H "Authorization: Bearer ${MAST_TOKEN%$'\n'}" http://$MAST_ADMIN/api/v1/listeners -d @listener.json"#,
                &[Custom("PUT", resend_certificate)],
            )
        },
        Row {
            works: requires_a_certificate,
            ..row(
                "listener",
                ("/listeners/{name}", &["a"]),
                "",
                &[patch(), change(json!({ "tls": { "max_record_size": 4096 } }))],
            )
        },
        Row {
            read: Some(("/authenticators", "/items/1")),
            ..row(
                "disabled authenticator",
                ("/authenticators/{name}", &["jwt"]),
                "mast authenticator set jwt algorithms=HS256 'audience=*' secret_file=$PWD/secret issuer=us; mast authenticator off jwt",
                &[put(), patch(), change(json!({ "settings": { "leeway": "5s" } }))],
            )
        },
        row("default chain", CHAIN, "", &[put()]),
        Row {
            read: Some(("/authenticators", "/items/3")),
            works: |fixture| login(&fixture.broker, "web", "x") == 0,
            ..row(
                "authenticator",
                ("/authenticators/{name}", &["http"]),
                "mast authenticator set http url=$URL/login 'headers=x-key: hunter4' cache_ttl=0s",
                &[put(), patch(), change(json!({ "settings": { "timeout": "9s" } }))],
            )
        },
        Row {
            works: |fixture| {
                let requests = fixture.server.seen().len();
                login(&fixture.broker, "web", "x");
                fixture.server.seen().len() == requests
            },
            ..row("chain of a disabled authenticator", CHAIN, "mast authenticator chain main jwt", &[put()])
        },
        Row {
            read: Some(("/cluster", "/partitions")),
            ..row("partitions", ("/cluster/partitions", &[]), "", &[Custom("PUT", repeat_partitions)])
        },
    ]
}

/// The object with the fields of `change`, at any depth.
fn merged(mut object: Value, change: &Value) -> Value {
    for (field, value) in change.as_object().expect("an object") {
        object[field] = if value.is_object() { merged(object[field].take(), value) } else { value.clone() };
    }
    object
}

impl Row {
    fn path(&self) -> String {
        let mut values = self.route.1.iter().copied();
        let fill =
            |part: &'static str| if part.starts_with('{') { values.next().expect("a value") } else { part };
        format!("/api/v1{}", Vec::from_iter(self.route.0.split('/').map(fill)).join("/"))
    }

    fn read(&self, api: &Api) -> Value {
        match self.read {
            Some((path, pointer)) => {
                api.get(&format!("/api/v1{path}")).ok().pointer(pointer).expect(pointer).clone()
            }
            None => api.get(&self.path()).ok(),
        }
    }

    fn stable(&self, mut object: Value) -> Value {
        if let Some(fields) = object.as_object_mut() {
            fields.retain(|field, _| !VOLATILE.contains(&&**field) && (self.name, &**field) != ("ban", "id"));
        }
        object
    }

    fn check(&self, fixture: &Fixture) {
        sh(&fixture.broker, &format!("URL={}; {}", fixture.server.url(""), self.setup));
        assert!((self.works)(fixture), "{}: before any update", self.name);
        let send =
            |method, body: &Value| fixture.api.send(method, &self.path(), "", body.to_string().as_bytes());
        for (number, step) in self.steps.iter().enumerate() {
            let mut expected = self.read(&fixture.api);
            match step {
                Step::WriteBack(method) => drop(send(method, &expected).ok()),
                Step::Refused(method, code) => {
                    assert_eq!(send(method, &expected).code(), *code, "{}", self.name)
                }
                Step::Partial(method, change) => {
                    send(method, change).ok();
                    expected = merged(expected, change);
                }
                Step::Custom(_, update) => update(fixture, &expected),
            }
            assert_eq!(
                self.stable(self.read(&fixture.api)),
                self.stable(expected),
                "{}, step {number}",
                self.name
            );
            assert!((self.works)(fixture), "{}: after step {number}", self.name);
        }
    }
}

fn check_all(broker: Broker, is_cluster: bool) {
    let server = Server::start(|request| {
        let allowed = request.head.contains("x-key: hunter4") && request.body.contains("\"web\"");
        Response::ok(json!({ "result": if allowed { "allow" } else { "deny" }, "tenant": "default" }))
    });
    let (authority, ip) = (Authority::new("ca"), broker.address().ip());
    let (pair, ca) = (authority.server(ip), broker.write("ca.pem", &authority.pem));
    let tls =
        json!({ "cert_pem": pair.cert, "key_pem": pair.key, "client_ca": ca, "require_client_cert": true });
    let listener = json!({ "name": "a", "kind": "mqtt", "bind": [ip], "port": 8883, "allow_anonymous": true, "tls": tls });
    broker.write("listener.json", &listener.to_string());
    broker.write("secret", JWT_SECRET);
    let fixture = Fixture { api: Api::bootstrap(&broker), broker, server, authority };
    let rows = table().into_iter().filter(|row| is_cluster || !row.route.0.starts_with("/cluster"));
    let failed = rows.filter(|row| catch_unwind(AssertUnwindSafe(|| row.check(&fixture))).is_err());
    assert_eq!(Vec::from_iter(failed.map(|row| row.name)), [""; 0]);
}

#[test]
fn admin_updates_change_only_the_given_fields_on_a_single_node() {
    check_all(Broker::with(CONFIG), false);
}

#[test]
fn admin_updates_change_only_the_given_fields_in_a_cluster() {
    let servers = Servers::start(1);
    check_all(edge(&servers, "a", 8, CONFIG), true);
}

#[test]
fn the_update_tests_cover_every_write_operation_in_the_openapi_document() {
    let broker = Broker::start();
    let (document, mut documented) =
        (Api::bootstrap(&broker).get("/api/v1/openapi.json").ok(), BTreeSet::new());
    for (path, item) in document["paths"].as_object().expect("paths") {
        let methods =
            ["PUT", "PATCH", "POST"].into_iter().filter(|method| item[method.to_lowercase()].is_object());
        documented.extend(methods.map(|method| (method, path.trim_start_matches("/api/v1"))));
    }
    let mut covered = BTreeSet::from(NOT_UPDATES.map(|path| ("POST", path)));
    // It receives a part of an upload.
    covered.insert(("PUT", "/restores/{id}"));
    for Row { route, steps, .. } in table() {
        covered.extend(steps.iter().map(|step| {
            let (Step::WriteBack(method)
            | Step::Refused(method, _)
            | Step::Partial(method, _)
            | Step::Custom(method, _)) = step;
            (*method, route.0)
        }));
    }
    let differences = Vec::from_iter(documented.symmetric_difference(&covered));
    assert!(differences.is_empty(), "update table() or NOT_UPDATES for {differences:?}");
}
