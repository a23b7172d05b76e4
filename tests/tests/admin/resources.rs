//! Every kind in the admin registry takes effect on all edges, survives a restart and ends with its tenant.

use crate::support::{JWT_SECRET, edge, jwt, login, sh};
use mast_admin::state::KINDS;
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::json;
use std::net::TcpStream;

const TENANT: &str = "mast tenant create acme; echo pw | mast user create probe -t acme";

fn probe(broker: &Broker) -> Client {
    Connect::v5("").login("probe", "pw").open(broker)
}

struct Case {
    /// The shell command that creates the resource.
    create: &'static str,
    ends_with_tenant: bool,
    /// Returns whether the resource is active. It gets the node to test, and the first node, which holds the files and
    /// the listener's address.
    in_effect: fn(&Broker, &Broker) -> bool,
}

fn api(node: &Broker, first: &Broker) -> Api {
    Api::at(node, Api::bootstrap(first).token())
}

fn case(kind: &str) -> Case {
    let owned = |create, in_effect| Case { create, in_effect, ends_with_tenant: true };
    let global = |create, in_effect| Case { create, in_effect, ends_with_tenant: false };
    match kind {
        "ban" => owned("mast ban add --client-id lost -t acme", |node, _| {
            Connect::v5("lost").login("probe", "pw").attempt(node).1.reason() == 0x8A
        }),
        "user" => owned("echo pw | mast user create ann -t acme", |node, _| login(node, "ann", "pw") == 0),
        "tenant" => global("mast tenant create globex", |node, first| {
            api(node, first).get("/api/v1/tenants/globex/usage").status == 200
        }),
        "plan" => {
            global("mast plan create pro; mast limit set subscriptions 77 --plan pro", |node, first| {
                let plan = api(node, first).get("/api/v1/plans/pro");
                plan.status == 200 && plan.json()["limits"]["subscriptions"]["value"] == 77
            })
        }
        "assignment" => owned("mast tenant set acme --plan pro", |node, first| {
            let limit = api(node, first).get("/api/v1/tenants/acme/limits/subscriptions");
            limit.status == 200 && limit.json()["value"] == 77
        }),
        // The marker lasts only until the group has subscribed.
        "setup" => global(
            "mast plan create team; mast group create g jobs --plan team; mast tenant create initech --plan team",
            |node, first| {
                let tenant = api(node, first).get("/api/v1/tenants/initech");
                tenant.status == 200 && tenant.json()["state"] == "serving"
            },
        ),
        "enrollment" => owned("mast enrollment create kit -t acme --uses 2 > kit", |node, first| {
            api(node, first).get("/api/v1/tenants/acme/enrollments/kit").status == 200
        }),
        "serial" => {
            owned("mast enrollment create line; mast enrollment assign line SN1 -t acme", |node, first| {
                api(node, first).get("/api/v1/enrollments/line/assignments/SN1").status == 200
            })
        }
        "enrolled" => owned(
            r#"mast rule set rules -t acme
               mast pub -h $HOST -i SN2 -u _enroll:kit -P "$(sed -n 's/^code: //p' kit).0123456789abcdef" -t t -m x"#,
            |node, first| {
                let kit = std::fs::read_to_string(first.dir().join("kit")).expect("the file");
                let code = kit.lines().find_map(|line| line.strip_prefix("code: ")).expect("a code");
                let password = format!("{code}.0123456789abcdef");
                Connect::v5("SN2").login("_enroll:kit", &password).attempt(node).1.reason() == 0
            },
        ),
        "rules" => owned("mast rule set rules -t acme", |node, _| probe(node).subscribe("secret", 0) == 0x87),
        "limit" => owned("mast limit set max_qos 1 -t acme", |node, _| probe(node).subscribe("t", 2) == 1),
        "authenticator" => global(
            "mast authenticator set jwt secret_file=$PWD/secret algorithms=HS256 'audience=*'",
            |node, _| login(node, "", &jwt(JWT_SECRET.as_bytes(), &json!({}))) == 0,
        ),
        "identity" => owned(
            "mast identity set jwt issuer=acme algorithms=HS256 'audience=*' secret=@secret -t acme",
            |node, _| {
                let token =
                    jwt(JWT_SECRET.as_bytes(), &json!({ "iss": "acme", "sub": "own", "tenant": null }));
                login(node, "", &token) == 0
            },
        ),
        "claim" => owned("mast host approve acme.test -t acme", |node, first| {
            api(node, first).get("/api/v1/hosts").items("name") == ["acme.test"]
        }),
        // Edges on one machine share the address, so the second one gets the port when it restarts alone.
        "listener" => owned("mast listener create extra --bind $HOST --port 1999 -t acme", |_, first| {
            TcpStream::connect((first.admin().ip(), 1999)).is_ok()
        }),
        "chain" => global("mast authenticator chain side jwt", |node, _| {
            let socket = TcpStream::connect((node.admin().ip(), 1884)).expect("the listener");
            Connect::v5("").login("probe", "pw").attempt_on(socket).1.reason() != 0
        }),
        "token" => owned("mast token create -t acme --json > token", |node, first| {
            let file = std::fs::read(first.dir().join("token")).expect("the file");
            let created: serde_json::Value = serde_json::from_slice(&file).expect("JSON");
            Api::at(node, created["token"].as_str().expect("a token")).get("/api/v1/scope").status == 200
        }),
        "operator" => {
            owned("echo password | mast operator create ann --role viewer -t acme", |node, first| {
                api(node, first).get("/api/v1/operators").items("id").contains(&"acme:ann".to_owned())
            })
        }
        "login" => owned(
            r#"curl -fsi --noproxy '*' $MAST_ADMIN/api/v1/login -H 'Content-Type: application/json' \
                -d '{"name": "acme:ann", "password": "password"}' | grep -o 'mast_login=[^;]*' > cookie"#,
            |node, first| {
                let cookie = std::fs::read_to_string(first.dir().join("cookie")).expect("the file");
                Api::at(node, "")
                    .send("GET", "/api/v1/scope", &format!("Cookie: {}\r\n", cookie.trim()), b"")
                    .status
                    == 200
            },
        ),
        "connector" => owned("mast connector create c url=mqtt://$HOST:1 topics=t -t acme", |node, first| {
            api(node, first).get("/api/v1/tenants/acme/connectors/c").status == 200
        }),
        "shared_connector" => global(
            "mast connector create --shared s url=http://$HOST:1 topics=shared plans=pro enabled=false",
            |node, first| api(node, first).get("/api/v1/connectors/s").status == 200,
        ),
        // It has the plan that the connector above selects.
        "connector_member" => owned("true", |node, first| {
            api(node, first).get("/api/v1/tenants/acme/connectors/@s").status == 200
        }),
        "stream" => owned("mast stream create s 'kept/#' -t acme", |node, _| {
            probe(node).subscribe("$since/1h/other", 1) == 0x83
        }),
        "group" => owned("mast group create g jobs -t acme", |node, first| {
            probe(node).publish("jobs", "x", 1);
            let group = api(node, first).get("/api/v1/tenants/acme/groups/g");
            group.status == 200 && group.json()["backlog"].as_u64() > Some(0)
        }),
        "presence" => owned("mast tenant set acme --presence on", |node, first| {
            let _device = Connect::v5("seen").login("probe", "pw").open(node);
            api(node, first).get("/api/v1/tenants/acme/retained/message?topic=$presence/seen").status == 200
        }),
        "rotation" => owned(
            "echo old | mast user create rob -t acme; echo new | mast user rotate rob -t acme",
            |node, _| login(node, "rob", "old") == 0,
        ),
        "receipts" => owned("mast tenant set acme --receipts on", |node, _| {
            probe(node).publish("$receipts/a", "", 1) == 0x87
        }),
        "sparkplug" => owned("mast tenant set acme --sparkplug on", |node, _| {
            probe(node).publish("$sparkplug/certificates/a", "", 1) == 0x87
        }),
        "erasure" => owned("mast erase --client gone -t acme", |node, first| {
            api(node, first).get("/api/v1/tenants/acme/erasures").items("client") == ["gone"]
        }),
        // The connector above cannot connect.
        "alarms" => {
            owned("true", |node, first| api(node, first).get("/api/v1/alarm-history").text.contains("acme/c"))
        }
        "service" => global("mast service create backend --tenants acme --topics svc", |node, first| {
            api(node, first).get("/api/v1/services/backend").status == 200
        }),
        // The tenant that reuses the name is selected too.
        "service_group" => global("true", |node, first| {
            probe(node).publish("svc", "x", 1);
            let group = api(node, first).get("/api/v1/tenants/acme/groups/$service:backend:svc?filter=svc");
            group.status == 200 && group.json()["backlog"].as_u64() > Some(0)
        }),
        "branding" => global("mast branding --name Acme", |node, _| {
            Api::at(node, "").get("/api/v1/console").text.contains("Acme")
        }),
        // The marker lasts only until the tenant is open again.
        "tenant_restore" => global(
            "mast tenant create hooli; mast backup hooli.backup -t hooli; mast restore hooli.backup --online --force",
            |node, first| {
                let tenant = api(node, first).get("/api/v1/tenants/hooli");
                tenant.status == 200 && tenant.json()["state"] == "serving"
            },
        ),
        "mark" => global("true", |node, first| {
            let descriptions = api(node, first).get("/api/v1/tokens").items("description");
            descriptions.iter().filter(|text| *text == "bootstrap").count() == 1
        }),
        "audit" => global("true", |node, first| {
            api(node, first).get("/api/v1/audit").items("object").contains(&"tenant/globex".to_owned())
        }),
        "drops" | "recent_drops" => {
            owned("mast pub -h $HOST -u probe -P pw -t secret -m x", |node, first| {
                api(node, first).get("/api/v1/tenants/acme/drops").ok().to_string().contains("secret")
            })
        }
        _ => panic!("add a case for the resource {kind}"),
    }
}

pub const LISTENERS: &str = "[listener.main]\nbind = ['{ip}']\n[listener.side]\nbind = ['{ip}']\nport = 1884";

pub fn is_in_effect(kind: &str, node: &Broker) -> bool {
    (case(kind).in_effect)(node, node)
}

pub fn create_all(first: &Broker) {
    let rules = json!({ "rules": [
        { "name": "secret", "effect": "deny", "action": "all", "topics": ["secret"] },
        { "name": "rest", "effect": "allow", "action": "all" },
    ]});
    first.write("rules", &rules.to_string());
    first.write("secret", JWT_SECRET);
    sh(first, TENANT);
    for kind in KINDS {
        sh(first, case(kind).create);
    }
}

fn expect_all(node: &Broker, first: &Broker, tenant_deleted: bool) {
    node.until("the probe user", || login(node, "probe", "pw") == 0);
    for kind in KINDS {
        let Case { ends_with_tenant, in_effect, .. } = case(kind);
        let expected = !(tenant_deleted && ends_with_tenant);
        node.until(&format!("{kind} in effect: {expected}"), || in_effect(node, first) == expected);
    }
}

fn replace_tenant(first: &Broker) {
    sh(first, &format!("mast tenant delete acme --wait; {TENANT}"));
}

#[test]
fn every_admin_resource_survives_a_restart_and_is_deleted_with_its_tenant() {
    let mut node = Broker::with(LISTENERS);
    create_all(&node);
    expect_all(&node, &node, false);
    node.restart();
    expect_all(&node, &node, false);
    replace_tenant(&node);
    expect_all(&node, &node, true);
}

#[test]
fn every_resource_takes_effect_on_another_edge() {
    let servers = Servers::start(1);
    let [mut first, mut second] = ["a", "b"].map(|name| edge(&servers, name, 8, LISTENERS));
    create_all(&first);
    expect_all(&second, &first, false);
    assert!(first.terminate().success());
    second.restart();
    first.launch();
    expect_all(&second, &first, false);
    replace_tenant(&first);
    expect_all(&second, &first, true);
}
