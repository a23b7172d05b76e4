//! Tenants' own CAs, issuers, HTTP authenticators and host names. Each speaks only for its tenant.

use crate::access::pki::{self, read, run};
use crate::support::*;
use mast_core::codec::{Auth, Packet, PacketType, Version};
use mast_tests::broker::DEADLINE;
use mast_tests::certs::{Authority, Pair};
use mast_tests::client::Event;
use mast_tests::client::props_buf;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker, Client, Connect, Property, Reason};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde_json::{Value, json};
use std::io::Write;
use std::sync::Arc;

/// Port 8883 is shared, 8884 requires the operator's CA, and 8885 belongs to globex.
const CONFIG: &str = "[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n\
    [tenant.globex]\n[auth]\nallow_anonymous = false\n[connectors]\nallow = ['127.0.0.0/8']\n\
    [tls]\ncert = '{dir}/server.pem'\nkey = '{dir}/server.key'\n\
    [listener.main]\nbind = ['{ip}']\n\
    [listener.shared]\nbind = ['{ip}']\nport = 8883\nsecure = true\n\
    [listener.mutual]\nbind = ['{ip}']\nport = 8884\nsecure = true\ntls = { client_ca = '{dir}/ca.pem' }\n\
    [listener.globex]\nbind = ['{ip}']\nport = 8885\nsecure = true\ntenant = 'globex'\n";

/// For each tenant: a CA, the certificate of `TENANT.test`, the clients `TENANT-1` and `TENANT-2`, and a token secret.
const FILES: &str = "for t in acme globex; do root $t $t; leaf $t-host ca 02 subjectAltName=DNS:$t.test
    leaf $t-1 $t 01; leaf $t-2 $t 02; echo $t-0123456789abcdef0123456789abcdef > $t.secret; done";

/// Each tenant sets its identity with its own token, and the operator approves the host names.
fn start(config: &str) -> Broker {
    let broker = pki::start(FILES, config);
    sh(&broker, "mast tenant create acme");
    for tenant in ["acme", "globex"] {
        let token = Api::bootstrap(&broker).for_tenant(tenant).token().to_owned();
        let script = r#"(export MAST_TOKEN=$token; mast identity set ca ca=@$t.pem
            mast identity set host name=$t.test cert=@$t-host.pem key=@$t-host.key
            mast identity set jwt issuer=https://$t.test algorithms=HS256 'audience=*' secret=@$t.secret)
            mast host approve $t.test -t $t"#;
        sh(&broker, &format!("t={tenant}; token={token}; {script}"));
    }
    broker
}

fn path(tenant: &str, part: &str) -> String {
    format!("/api/v1/tenants/{tenant}/identity/{part}")
}

const RSA_KEY_SET: &str = r#"{"keys": [{"kty": "RSA", "n": "AQ", "e": "AQAB"}]}"#;

fn set(api: &Api, tenant: &str, part: &str, settings: Value) -> mast_tests::api::Response {
    api.patch(&path(tenant, part), &json!({ "settings": settings }))
}

/// A token that `signer` signed, which names the issuer of `issuer` and always the tenant globex.
fn token(signer: &str, issuer: &str) -> String {
    let secret = format!("{signer}-0123456789abcdef0123456789abcdef");
    jwt(secret.as_bytes(), &json!({ "iss": format!("https://{issuer}.test"), "tenant": "globex" }))
}

fn open(
    broker: &Broker,
    (host, port): (&str, u16),
    config: &Arc<ClientConfig>,
    connect: &Connect,
) -> Option<Client> {
    let session = ClientConnection::new(Arc::clone(config), host.to_owned().try_into().expect("a name"));
    let mut stream = StreamOwned::new(session.expect("a client"), mast_tests::ws::tcp(broker.at(port)));
    stream.write_all(&connect.bytes()).and_then(|()| stream.flush()).ok()?;
    let mut client = Client::on(stream, Version::V5);
    matches!(client.read(DEADLINE), Event::Packet(connack) if connack.reason() == 0).then_some(client)
}

/// The tenant that a client gets into with the certificate `name`, or "" if it is refused.
fn tenant_of(broker: &Broker, at: (&str, u16), name: &str, (user, password): (&str, &str)) -> &'static str {
    static NEXT: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
    let id = format!("c{}", NEXT.fetch_add(1, std::sync::atomic::Ordering::Relaxed));
    let connect = if password.is_empty() { Connect::v5(&id) } else { Connect::v5(&id).login(user, password) };
    let Some(_client) = open(broker, at, &pki::identity(broker, name), &connect) else { return "" };
    let has_it = |tenant: &&str| {
        Api::bootstrap(broker).get(&format!("/api/v1/tenants/{tenant}/sessions/{id}")).status == 200
    };
    ["acme", "globex", "default"].into_iter().find(has_it).expect("a session")
}

const ACME: (&str, u16) = ("acme.test", 8883);
const GLOBEX: (&str, u16) = ("globex.test", 8883);
const SHARED: (&str, u16) = ("localhost", 8883);
const OF_GLOBEX: (&str, u16) = ("localhost", 8885);
const NO_LOGIN: (&str, &str) = ("", "");

#[test]
fn two_tenants_share_a_tls_port_and_neither_credential_works_in_the_other() {
    let broker = start(CONFIG);
    for (at, certificate, expected) in [
        (ACME, "acme-1", "acme"),
        (GLOBEX, "globex-1", "globex"),
        (ACME, "globex-1", ""),
        (GLOBEX, "acme-1", ""),
        (SHARED, "acme-1", ""),
        (OF_GLOBEX, "globex-1", "globex"),
        (OF_GLOBEX, "acme-1", ""),
        (("acme.test", 8885), "acme-1", ""),
        (("acme.test", 8884), "acme-1", ""),
    ] {
        assert_eq!(tenant_of(&broker, at, certificate, NO_LOGIN), expected, "{certificate} at {at:?}");
    }
    for (at, signer, issuer, expected) in [
        (ACME, "acme", "acme", "acme"),
        (GLOBEX, "globex", "globex", "globex"),
        (SHARED, "acme", "acme", "acme"),
        (ACME, "globex", "globex", ""),
        (GLOBEX, "acme", "acme", ""),
        (GLOBEX, "acme", "globex", ""),
        (SHARED, "acme", "globex", ""),
        (OF_GLOBEX, "acme", "acme", ""),
        (("acme.test", 8884), "acme", "acme", ""),
    ] {
        let tenant = tenant_of(&broker, at, "", ("x", &token(signer, issuer)));
        assert_eq!(tenant, expected, "{signer} as {issuer} at {at:?}");
    }

    let with = |token: &str| props_buf(&[Property::AuthMethod("JWT"), Property::AuthData(token.as_bytes())]);
    let own = token("acme", "acme");
    let connect =
        Connect::v5("renews").prop(Property::AuthMethod("JWT")).prop(Property::AuthData(own.as_bytes()));
    assert!(open(&broker, GLOBEX, &pki::identity(&broker, ""), &connect).is_none());
    let mut client = connect.open(&broker);
    client.send(&Packet::Auth(Auth { reason: Reason::REAUTHENTICATE, props: with(&own).as_props() }));
    assert_eq!(client.expect(PacketType::Auth).reason(), 0);
    let foreign = with(&token("globex", "globex"));
    client.send(&Packet::Auth(Auth { reason: Reason::REAUTHENTICATE, props: foreign.as_props() }));
    client.expect_end(0x87);
}

#[test]
fn a_host_name_restricts_a_login_but_grants_no_tenant() {
    let config = CONFIG.replace("allow_anonymous = false", "allow_anonymous = true");
    let broker = start(&config);
    sh(&broker, "echo first | mast user create ann -t globex; echo second | mast user create ann -t acme");
    for (at, login, expected) in [
        (SHARED, NO_LOGIN, "default"),
        (ACME, NO_LOGIN, ""),
        (ACME, ("ann", "second"), "acme"),
        (ACME, ("ann", "first"), ""),
        (ACME, ("globex:ann", "first"), ""),
        (OF_GLOBEX, ("x", token("acme", "acme").as_str()), ""),
    ] {
        assert_eq!(tenant_of(&broker, at, "", login), expected, "{login:?} at {at:?}");
    }
}

#[test]
fn an_unknown_client_that_is_refused_under_a_host_name_is_listed_for_its_tenant() {
    let broker = start(CONFIG);
    let acme = Api::bootstrap(&broker).for_tenant("acme");
    for login in [("mistyped", "password"), ("foreign", token("other", "other").as_str())] {
        assert_eq!(tenant_of(&broker, ACME, "", login), "");
        broker
            .until("the refusal", || acme.get("/api/v1/tenants/acme/logins/refused").text.contains(login.0));
    }
}

#[test]
fn a_rule_binds_an_operator_ca_to_its_tenant() {
    let mut broker = pki::start(
        &format!(
            "{FILES}; leaf globex-9 acme 09; intermediate fake acme 08 globex; leaf globex-8 fake 01
                  cat fake.pem >> globex-8.pem; cat acme.pem globex.pem ca.pem > all.pem"
        ),
        "",
    );
    let rule = |tenant: &str| {
        let issuer = sh(&broker, &format!("openssl x509 -in {tenant}.pem -noout -fingerprint -sha256"));
        format!(
            "[tenant.{tenant}]\n[[certificate]]\nissuer = '{}'\ncn = '{tenant}-*'\ntenant = '{tenant}'\n",
            issuer.trim()
        )
    };
    let listener = "[listener.main]\nbind = ['{ip}']\n[listener.tls]\nbind = ['{ip}']\nport = 8883\nsecure = true\n\
        [tls]\ncert = '{dir}/server.pem'\nkey = '{dir}/server.key'\nclient_ca = '{dir}/all.pem'\nusername_from = 'cn'\n\
        [[certificate]]\ncn = '*'\ntenant = 'globex'\n";
    broker.configure(&format!("{listener}{}{}", rule("acme"), rule("globex")));
    broker.restart();
    for (name, expected) in
        [("acme-1", "acme"), ("globex-1", "globex"), ("globex-9", ""), ("globex-8", ""), ("ann", "globex")]
    {
        assert_eq!(tenant_of(&broker, SHARED, name, NO_LOGIN), expected, "{name}");
    }
}

#[test]
fn a_tenants_new_crl_closes_revoked_connections_and_its_rules_map_names() {
    let broker = start(CONFIG);
    let identities = ["acme-1", "acme-2"].map(|name| pki::identity(&broker, name));
    let connect = |index: usize, id: &str| open(&broker, ACME, &identities[index], &Connect::v5(id));
    let mut clients =
        [connect(0, "a"), connect(0, "resumed"), connect(1, "b")].map(|client| client.expect("accepted"));
    let mut other =
        open(&broker, GLOBEX, &pki::identity(&broker, "globex-1"), &Connect::v5("a")).expect("accepted");
    run(
        &broker,
        "crl acme 01 2020 01 | openssl crl -outform der > crl; mast identity set ca -t acme crl=@crl",
    );
    for client in &mut clients[..2] {
        client.expect_end(0x87);
    }
    clients[2].ping();
    other.ping();
    assert!(connect(0, "a").is_none());

    sh(
        &broker,
        r#"mast identity set ca -t acme 'rules=[{"cn": "acme-*", "user": "u-%cn", "client_id": "%u"}]'"#,
    );
    assert!(
        connect(1, "b").is_none() && connect(1, "u-acme-2").is_some() && connect(0, "u-acme-1").is_none()
    );
}

#[test]
fn host_names_issuers_and_cas_have_one_owner_and_host_names_need_approval() {
    let node =
        "[jwt]\nalgorithms = ['HS256']\naudience = ['*']\nsecret_file = '{dir}/acme.secret'\nissuer = 'node'";
    let broker = start(&format!("{CONFIG}{node}"));
    let operator = Api::bootstrap(&broker);
    let (acme, globex) = (operator.for_tenant("acme"), operator.for_tenant("globex"));
    for (part, settings) in [
        ("host", json!({ "name": "GLOBEX.test.", "cert": null, "key": null })),
        ("jwt", json!({ "issuer": "https://globex.test" })),
        ("jwt", json!({ "issuer": "node" })),
        ("ca", json!({ "ca": read(&broker, "acme.pem") + &read(&broker, "globex.pem") })),
        ("ca", json!({ "ca": read(&broker, "ca.pem") })),
    ] {
        let refused = set(&acme, "acme", part, settings);
        refused.is(409, "claimed");
        assert!(!refused.text.contains("globex") && !refused.text.contains("broker"), "{}", refused.text);
    }
    acme.post("/api/v1/hosts/acme.test/approve", &json!({ "tenant": "acme" })).is(403, "scope");
    acme.put(&path("acme", "host"), &acme.get(&path("acme", "host")).ok()).ok();
    assert_eq!(tenant_of(&broker, ACME, "acme-1", NO_LOGIN), "acme");

    // Another name needs approval, and so does the way back.
    let host = |name| json!({ "name": name, "cert": null, "key": null });
    assert_eq!(set(&acme, "acme", "host", host("localhost")).ok()["state"], "pending");
    assert_eq!(tenant_of(&broker, ACME, "acme-1", NO_LOGIN), "");
    assert_eq!(tenant_of(&broker, SHARED, "acme-1", NO_LOGIN), "");
    assert_eq!(set(&acme, "acme", "host", host("acme.test")).ok()["state"], "pending");

    set(&acme, "acme", "host", host("localhost")).ok();
    set(&globex, "globex", "host", host("localhost")).is(409, "claimed");
    sh(
        &broker,
        "mast host delete globex.test; mast host approve localhost -t globex; ! mast host approve localhost -t acme || exit 1",
    );
    acme.get(&path("acme", "host")).is(404, "missing");
    assert_eq!(operator.get("/api/v1/hosts").items("tenant"), ["globex"]);
    assert_eq!(tenant_of(&broker, SHARED, "globex-1", NO_LOGIN), "globex");

    acme.delete(&path("acme", "jwt")).ok();
    set(&globex, "globex", "jwt", json!({ "issuer": "https://acme.test" })).ok();
}

#[test]
fn registering_the_issuer_of_the_nodes_tokens_captures_no_clients() {
    let broker = start(&format!(
        "{CONFIG}[jwt]\nalgorithms = ['HS256']\naudience = ['*']\nsecret_file = '{{dir}}/acme.secret'"
    ));
    assert_eq!(tenant_of(&broker, SHARED, "", ("x", &token("acme", "acme"))), "globex");

    let server = Server::start(|_| Response::ok(json!({ "result": "allow", "tenant": "default" })));
    let broker = start(&format!("{CONFIG}[http_auth]\nurl = '{}'", server.url("/")));
    for (user, expected) in [("x", "default"), ("globex:x", "default"), ("acme:x", "acme")] {
        assert_eq!(tenant_of(&broker, SHARED, "", (user, &token("acme", "acme"))), expected, "{user}");
    }
}

#[test]
fn a_tenants_http_authenticator_sees_and_admits_only_its_own_clients() {
    let (broker, authority) = (start(CONFIG), Authority::new("web"));
    let pair = authority.server([127, 0, 0, 1].into());
    let server = Server::start_tls(&pair, |request| match request.body.contains("huge") {
        true => Response::ok(json!({ "result": "allow", "pad": "x".repeat(70_000) })),
        false => Response::ok(json!({ "result": "allow", "tenant": "globex" })),
    });
    let acme = Api::bootstrap(&broker).for_tenant("acme");
    let settings = json!({ "url": server.url("/login"), "ca": authority.pem, "headers": ["x-key: hunter2"] });
    set(&acme, "acme", "http", settings).ok();
    sh(
        &broker,
        "echo pw | mast user create bob -t globex; echo pw | mast user create acme:literal -t globex",
    );
    for (at, login, expected) in [
        (SHARED, ("bob", "pw"), "globex"),
        (SHARED, ("bob", "wrong"), ""),
        (SHARED, ("unknown", "pw"), ""),
        (SHARED, ("acme:literal", "pw"), "globex"),
        (ACME, ("globex:bob", "pw"), ""),
        (ACME, ("x", token("globex", "globex").as_str()), ""),
        (OF_GLOBEX, ("acme:web", "pw"), ""),
    ] {
        assert_eq!(tenant_of(&broker, at, "", login), expected, "{login:?} at {at:?}");
    }
    assert!(server.seen().is_empty(), "{:?}", server.seen());
    for (at, user) in [(ACME, "web"), (SHARED, "acme:web")] {
        assert_eq!(tenant_of(&broker, at, "", (user, "pw")), "acme");
        let request = server.seen().pop().expect("a request");
        assert_contains(
            &(request.head + &request.body),
            &["post /login ", "x-key: hunter2", r#""username":"web""#],
        );
    }
    assert_eq!(login(&broker, "acme:huge", "pw"), 0x88);

    set(&acme, "acme", "http", json!({ "url": server.url("/other") })).is(422, "invalid");
    broker.configure(&CONFIG.replace("'127.0.0.0/8'", ""));
    assert!(broker.reload());
    let requests = server.seen().len();
    assert_eq!(login(&broker, "acme:new", "pw"), 0x88);
    set(&acme, "acme", "http", json!({ "url": server.url("/other"), "headers": null }))
        .is(422, "destination");
    set(&acme, "acme", "jwt", json!({ "jwks_url": server.url("/keys") })).is(422, "destination");
    assert_eq!(server.seen().len(), requests);
}

#[test]
fn a_tenants_key_set_is_checked_when_it_is_set_and_fetched_again_for_new_keys() {
    use base64::Engine;
    let key = |secret: &str| json!({ "kty": "oct", "k": base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(secret) });
    let keys = Arc::new(std::sync::Mutex::new(json!({ "keys": [] })));
    let served = Arc::clone(&keys);
    let server = Server::start(move |_| Response::ok(served.lock().expect("a lock")));
    let serve = |set: Vec<Value>| *keys.lock().expect("a lock") = json!({ "keys": set });
    let broker = Broker::with(
        "[tenant.acme]\n[connectors]\nallow = ['127.0.0.0/8']\n[limits]\nlogin_rate_per_source = 0",
    );
    let acme = Api::bootstrap(&broker).for_tenant("acme");
    let settings = json!({ "issuer": "us", "algorithms": ["HS256"], "audience": ["*"], "jwks_url": server.url("/"), "jwks_refresh": "1s" });
    assert_contains(&set(&acme, "acme", "jwt", settings.clone()).text, &["no key that can verify"]);
    serve(vec![key(JWT_SECRET); 17]);
    assert_contains(&set(&acme, "acme", "jwt", settings.clone()).text, &["17 keys exceed the limit of 16"]);
    serve(vec![key(JWT_SECRET)]);
    set(&acme, "acme", "jwt", settings).ok();
    let with = |secret: &str| login(&broker, "x", &jwt(secret.as_bytes(), &json!({ "iss": "us" })));
    let next = JWT_SECRET.to_uppercase();
    assert_eq!((with(JWT_SECRET), with(&next)), (0, 0x86));
    serve(vec![key(&next)]);
    broker.until("the new key", || with(&next) == 0);
    assert_eq!(with(JWT_SECRET), 0x86);
}

#[test]
fn invalid_identity_settings_change_nothing_and_secrets_are_never_shown() {
    let broker = start(CONFIG);
    run(&broker, "crl globex 01 2020 > foreign.crl; root twin acme; crl twin - 2020 > forged.crl");
    let (acme, file) = (Api::bootstrap(&broker).for_tenant("acme"), |name| read(&broker, name));
    let Pair { cert, key } = Authority::new("old").server_for_days([127, 0, 0, 1].into(), -1);
    let before = acme.get("/api/v1/tenants/acme/identity").ok();
    for (part, settings, cause) in [
        ("ca", json!({ "ca": "text" }), "no certificate"),
        ("ca", json!({ "ca": file("acme-1.pem") }), "not a CA"),
        ("ca", json!({ "ca": file("acme.pem").repeat(17) }), "limit of 16"),
        ("ca", json!({ "ca": file("acme.pem") + &file("acme.key") }), "private key"),
        ("ca", json!({ "crl": file("foreign.crl") }), "no certificate in ca has signed"),
        ("ca", json!({ "crl": file("forged.crl") }), "has signed it"),
        ("ca", json!({ "crl": "x".repeat(300_000) }), "limit of 262144"),
        ("ca", json!({ "rules": [{ "cn": "*", "tenant": "globex" }] }), "unknown field `tenant`"),
        ("host", json!({ "key": file("globex-host.key") }), "does not match"),
        ("host", json!({ "name": "other.test" }), "cannot serve other.test"),
        ("host", json!({ "cert": cert, "key": key }), "cannot serve"),
        ("host", json!({ "name": "*.acme.test" }), "DNS name"),
        ("jwt", json!({ "secret": "short" }), "32 bytes"),
        ("jwt", json!({ "secret_file": "secret" }), "unknown key"),
        ("jwt", json!({ "tenant_claim": "tenant" }), "unknown key"),
        ("jwt", json!({ "algorithms": ["none"] }), "never accepted"),
        ("jwt", json!({ "algorithms": "HS256,ES256", "jwks": r#"{"keys": [{"d": "x"}]}"# }), "private"),
        ("jwt", json!({ "algorithms": "HS256,ES256", "jwks": "{" }), "invalid key set"),
        ("jwt", json!({ "algorithms": "ES256", "secret": null, "jwks": RSA_KEY_SET }), "none of the keys"),
        ("http", json!({ "url": "http://127.0.0.1/", "timeout": "1m" }), "maximum is 10s"),
        ("http", json!({ "url": "http://127.0.0.1/", "headers": "********" }), "stored value"),
    ] {
        let refused = set(&acme, "acme", part, settings);
        refused.is(422, "invalid");
        assert_contains(&refused.text, &[cause]);
    }
    assert_eq!(acme.get("/api/v1/tenants/acme/identity").ok(), before);
    let shown = format!("{before}{}", Api::bootstrap(&broker).get("/api/v1/audit").ok());
    assert_contains(&shown, &["identity/acme/host", "********"]);
    assert!(!shown.contains("PRIVATE") && !shown.contains("0123456789abcdef"), "{shown}");
}

#[test]
fn a_tenants_backup_restores_its_identity_unless_another_tenant_claims_it() {
    let mut broker = start(CONFIG);
    sh(
        &broker,
        "mast backup --tenant acme acme.backup; mast tenant delete acme --wait; mast host approve acme.test -t default",
    );
    let restore = "mast restore -c mast.toml --data-dir data acme.backup";
    assert!(broker.terminate().success());
    assert_contains(&try_sh(&broker, restore).1, &["a claim in the backup"]);
    broker.launch();
    sh(&broker, "mast host delete acme.test");
    assert!(broker.terminate().success());
    sh(&broker, restore);
    broker.launch();
    assert_eq!(tenant_of(&broker, ACME, "acme-1", NO_LOGIN), "acme");
    assert_eq!(tenant_of(&broker, ACME, "", ("x", &token("acme", "acme"))), "acme");
}
