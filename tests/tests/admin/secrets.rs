//! No secret reaches a response, an export, a diff, the log or the audit log.

use crate::support::*;
use mast_base::model::records::{AuditObject, decode};
use mast_tests::certs::Authority;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker};
use serde_json::json;

const SCRIPT: &str = r#"export MAST_TENANT=a; cat cert key > both
    mast connector create http "url=https://$HOST:1/w?db=d&p=MARKER&password=MARKER" topics=t cert=@both key=@key ca=@both \
        username=u password=MARKER 'headers=X: MARKER' hmac_secret=MARKER
    mast connector create jwt url=http://$HOST:1/ topics=t "oauth_token_url=http://$HOST:1/?api_key=MARKER" oauth_client_id=i \
        oauth_client_secret=MARKER
    mast connector create ca url=nats://$HOST:1 topics=t token=MARKER
    mast connector create host url=nats://$HOST:1 topics=t credentials=MARKER || true
    mast connector create --shared ca "url=http://$HOST:1/?p=MARKER" topics=t tenants=a token=MARKER
    mast identity set jwt issuer=i algorithms=HS256 'audience=*' secret=MARKER-MARKER-MARKER-MARKER-MARKER "jwks_url=$SERVER?key=MARKER"
    mast identity set http "url=$SERVER?token=MARKER" 'headers=X: MARKER' body=apikey=MARKER
    mast authenticator set http "url=http://$HOST:1/?token=MARKER" 'headers=X: MARKER' body=apikey=MARKER
    mast authenticator set jwt algorithms=HS256 'audience=*' "jwks_url=http://$HOST:1/?key=MARKER"
    mast listener create host --bind $HOST --port 18999 --cert both --key key --send
    echo MARKER | mast user create http; echo MARKER-MARKER | mast operator create http --role viewer
    mast publish t x; mast connector test http || true; mast connector test jwt || true
    unset MAST_TENANT; mast export git; find git -type f | xargs cat; mast apply -f git --dry-run
    sed -i -e '/^ca =/d' -e '/^body =/d' git/broker.toml git/tenants/a.toml; mast apply -f git --dry-run || true"#;

#[test]
fn a_marker_in_every_secret_is_in_no_output_for_any_role() {
    let server = Server::start(|_| Response::ok(json!({ "keys": [{ "kty": "oct", "k": "a".repeat(44) }] })));
    let broker = Broker::with(
        "[node]\nlog_level = 'debug'\n[tenant.a.connector.file]\nurl = 'http://{ip}:1/?pass=MARKER'\ntopics = 't'\ntoken = 'MARKER'\n",
    );
    let pair = Authority::new("ca").server(broker.admin().ip());
    broker.write("cert", &pair.cert);
    broker.write("key", &pair.key);
    let check = |place: &str, text: &str| {
        for secret in ["MARKER", pair.key.lines().nth(1).expect("a line of the key")] {
            assert!(!text.contains(secret), "{place}: {:?}", text.lines().find(|line| line.contains(secret)));
        }
    };
    check("commands", &sh(&broker, &format!("SERVER={}; {SCRIPT}", server.url("/"))));
    check("configuration", &sh(&broker, "mast config show -c mast.toml"));
    login(&broker, "nobody", "MARKER");

    let api = Api::bootstrap(&broker);
    let document = api.get("/api/v1/openapi.json").ok();
    let mut paths = std::collections::BTreeSet::new();
    for (path, _) in
        document["paths"].as_object().expect("paths").iter().filter(|(_, item)| item["get"].is_object())
    {
        for name in ["http", "jwt", "ca", "host"] {
            let parts = path.split('/').map(|part| match part {
                "{tenant}" => "a",
                _ if part.starts_with('{') => name,
                _ => part,
            });
            paths.insert(Vec::from_iter(parts).join("/"));
        }
    }
    for tenant in [None, Some("a")] {
        for role in ["viewer", "operator", "admin"] {
            let token = api
                .post("/api/v1/tokens", &json!({ "tenant": tenant, "role": role, "expires_in": 9000 }))
                .ok();
            let caller = api.with(token["token"].as_str().expect("a token"));
            paths.iter().for_each(|path| check(path, &caller.get(path).text));
        }
    }
    check("metrics", &api.get("/metrics").text);
    check("log", &broker.log());
}

#[test]
fn a_masked_url_can_be_sent_back_but_not_to_another_server() {
    let server = Server::start(|_| Response::ok(""));
    let broker = Broker::with("");
    let api = Api::bootstrap(&broker);
    let path = "/api/v1/tenants/default/connectors/hook";
    let shown =
        api.put(path, &json!({ "settings": { "url": server.url("/w?db=d&p=secret"), "topics": "t" } })).ok();
    assert_eq!(shown["settings"]["url"][0], server.url("/w?db=d&p=********"));
    api.put(path, &shown).ok();
    api.patch(path, &json!({ "settings": { "url": server.url("/other?p=********") } })).is(422, "invalid");
    sh(&broker, "mast publish t x");
    broker.until("the request", || {
        server.seen().iter().any(|request| request.line.contains("/w?db=d&p=secret"))
    });
}

#[test]
fn an_audit_record_of_an_earlier_release_is_masked() {
    let record = json!({ "number": 1, "at": 1, "who": "w", "action": "update", "object": "connector/a/c", "tenant": "a",
        "before": { "settings": { "url": ["http://h/?p=MARKER"] } },
        "after": { "shortened_from_bytes": 3000, "beginning": r#"{"settings":{"cert":"-----BEGIN PRIVATE KEY-----\nMARKER"# },
    });
    let shown =
        json!(decode::<AuditObject>(format!("\u{1}{record}").as_bytes()).expect("a record")).to_string();
    assert!(!shown.contains("MARKER") && shown.contains("http://h/?p="), "{shown}");
}
