//! JWTs, and ACLs that come with a credential.

use crate::support::{JWT_SECRET, assert_contains, jwt, login, sh, sh_fails, start_after};
use base64::Engine as _;
use mast_core::codec::{Auth, Packet, PacketType};
use mast_tests::client::props_buf;
use mast_tests::http::{Response, Server};
use mast_tests::{Broker, Connect, Property, Reason};
use serde_json::{Value, json};

fn with_jwt(config: &str) -> Broker {
    let config = format!(
        "[tenant.acme]\n[jwt]\nsecret_file = '{{dir}}/secret'\nalgorithms = ['HS256']\naudience = ['*']\n{config}"
    );
    start_after(&format!("echo {JWT_SECRET} > secret"), &config)
}

#[test]
fn a_jwks_without_usable_keys_revokes_the_old_ones() {
    let key = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(JWT_SECRET);
    let keys = json!({ "keys": [{ "kty": "oct", "k": key }] }).to_string();
    let broker = start_after(
        &format!("echo '{keys}' > jwks"),
        "[jwt]\njwks_file = '{dir}/jwks'\nalgorithms = ['HS256']\naudience = ['*']",
    );
    let token = jwt(JWT_SECRET.as_bytes(), &json!({}));
    let with_bom = format!("\u{FEFF}{keys}");
    for (set, code) in
        [("{", 0), (r#"{"keys":[]}"#, 0x86), (&with_bom, 0), (r#"{"keys":[{"kty":"new"}]}"#, 0x86)]
    {
        broker.write("jwks", set);
        assert_eq!(login(&broker, "ann", &token), code, "{set}");
    }
}

#[test]
fn without_a_tenant_claim_a_token_belongs_to_the_listeners_tenant() {
    let broker = with_jwt("tenant_claim = ''\n[listener.main]\nbind = ['{ip}']\ntenant = 'acme'");
    let token = jwt(JWT_SECRET.as_bytes(), &json!({ "tenant": null }));
    let props = [Property::AuthMethod("JWT"), Property::AuthData(token.as_bytes())];
    let mut client = Connect::v5("pump").prop(props[0]).prop(props[1]).open(&broker);
    client.send(&Packet::Auth(Auth { reason: Reason::REAUTHENTICATE, props: props_buf(&props).as_props() }));
    assert_eq!(client.expect(PacketType::Auth).reason(), 0);
    assert_contains(&sh(&broker, "mast session list -t acme"), &["pump"]);
}

#[test]
fn an_expired_jwt_appears_in_its_tenants_refused_logins_and_a_forged_one_does_not() {
    let broker = with_jwt("");
    let claims = json!({ "tenant": "acme", "exp": 1 });
    assert_eq!(login(&broker, "forger", &jwt(&[7; 40], &claims)), 0x86);
    assert_eq!(login(&broker, "ann", &jwt(JWT_SECRET.as_bytes(), &claims)), 0x86);
    let list = || sh(&broker, "mast logins refused -t acme");
    broker.until("the refusal", || list().contains("expired"));
    assert!(!list().contains("forger"));
}

#[test]
fn an_acl_from_the_auth_server_is_enforced() {
    // The password is the ACL to return.
    let server = Server::start(|request| {
        let request: Value = serde_json::from_str(&request.body).expect("JSON");
        let acl: Value = serde_json::from_str(request["password"].as_str().expect("text")).expect("JSON");
        Response::ok(
            json!({ "result": "allow", "client_attrs": { "tenant": "default", "site": "x" }, "acl": acl }),
        )
    });
    let broker = Broker::with(&format!("[http_auth]\nurl = '{}'\nwire = 'emqx'", server.url("/")));
    let connect = |id, acl: Value| Connect::v5(id).login("ann", &acl.to_string());
    let rules = json!([
        { "permission": "deny", "action": "publish", "topic": "t/#", "retain": true },
        { "permission": "deny", "action": "subscribe", "topic": "t/hidden" },
        { "permission": "allow", "action": "publish", "topic": "t/${client_attrs.site}/${clientid}", "qos": [1] },
        { "permission": "allow", "action": "subscribe", "topic": "eq t/#" },
    ]);
    let mut new = connect("c", rules).open(&broker);
    assert_eq!([new.subscribe("t/#", 1), new.subscribe("t/x", 1)], [1, 0x87]);
    assert_eq!(
        [new.retain("t/x/c", "", 1), new.publish("t/x/c", "", 2), new.publish("t/x/d", "", 1)],
        [0x87; 3]
    );
    let mut old = connect("d", json!({ "pub": ["t/hidden", "t/${username}"] })).open(&broker);
    assert_eq!(
        [old.publish("t/hidden", "", 1), old.publish("t/ann", "", 1), old.subscribe("t/ann", 1)],
        [0, 0, 0x87]
    );
    assert_eq!(new.message().topic, "t/ann");
    assert_eq!(new.publish("t/x/c", "", 1), 0);
    let conditional = json!([{ "permission": "allow", "action": "all", "topic": "#", "ipaddr": "10.0.0.1" }]);
    for unsupported in [conditional, json!({ "all": ["${zone}"] }), json!("all")] {
        connect("e", unsupported).expect_refusal(&broker, 0x88);
    }
}

#[test]
fn the_acl_claim_of_a_token_is_enforced() {
    let broker = with_jwt("acl_claim = 'acl'");
    let token = jwt(JWT_SECRET.as_bytes(), &json!({ "acl": { "sub": ["a"] } }));
    let mut client = Connect::v5("c").login("ann", &token).open(&broker);
    assert_eq!([client.subscribe("a", 1), client.subscribe("b", 1)], [1, 0x87]);
}

#[test]
fn an_empty_acl_grants_nothing() {
    let server =
        Server::start(|_| Response::ok(json!({ "result": "allow", "tenant": "default", "acl": [] })));
    let mut broker = with_jwt(&format!("acl_claim = 'acl'\n[http_auth]\nurl = '{}'", server.url("/")));
    for password in [jwt(JWT_SECRET.as_bytes(), &json!({ "acl": [] })), "for the service".to_owned()] {
        let mut client = Connect::v5("c").login("ann", &password).persistent().open(&broker);
        assert_eq!([client.subscribe("#", 1), client.publish("a", "", 1)], [0x87, 0x87]);
        broker.restart();
    }
}

#[test]
fn an_authorization_service_decides_what_an_acl_omits_until_it_is_removed() {
    let service = Server::start(|request| {
        Response::ok(json!({ "result": if request.body.contains("granted") { "allow" } else { "deny" } }))
    });
    let broker = with_jwt("acl_claim = 'acl'");
    sh(&broker, &format!("mast identity set -t default authorization wire=emqx url={}", service.url("/")));
    let acl = json!([{ "permission": "allow", "action": "all", "topic": "own" }]);
    let mut client =
        Connect::v5("c").login("ann", &jwt(JWT_SECRET.as_bytes(), &json!({ "acl": acl }))).open(&broker);
    assert_eq!(["own", "granted", "other"].map(|filter| client.subscribe(filter, 1)), [1, 1, 0x87]);
    sh(&broker, "mast identity delete -t default authorization");
    assert_eq!(["granted", "other"].map(|topic| client.publish(topic, "", 1)), [0x87, 0x87]);
}

#[test]
fn a_claim_binds_a_token_to_its_client_id() {
    let broker = with_jwt("acl_claim = 'acl'\nclient_id_claim = 'sub'");
    let set_issuer = format!(
        "mast identity set -t acme jwt issuer=own algorithms=HS256 'audience=*' secret={JWT_SECRET} acl_claim=acl"
    );
    assert_contains(&sh_fails(&broker, &set_issuer), &["without client_id_claim", "--yes"]);
    assert_contains(&sh(&broker, &format!("{set_issuer} --yes")), &["client_id_claim is not set"]);
    assert!(
        !sh(&broker, "mast identity set -t acme jwt client_id_claim=sub")
            .contains("client_id_claim is not set")
    );
    for issuer in ["node", "own"] {
        for (subject, client, code) in
            [("d1", "d1", 0), ("d1", "d2", 0x85), ("d1", "", 0x85), ("*", "d2", 0x86)]
        {
            let token = jwt(JWT_SECRET.as_bytes(), &json!({ "sub": subject, "iss": issuer }));
            assert_eq!(
                Connect::v5(client).login("", &token).attempt(&broker).1.reason(),
                code,
                "{issuer} {subject} {client}"
            );
        }
    }
    assert_contains(&with_jwt("acl_claim = 'acl'").log(), &["jwt.client_id_claim is not set"]);
}
