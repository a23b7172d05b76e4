//! Rules, bans, limits, password hashes and rotations, console accounts, tenants' own identity and locks.

use super::{UMBRELLA, connect, get};
use crate::compatibility::fixture::{Fixture, TLS_PORT};
use crate::support::{Browser, assert_contains, jwt, login};
use mast_tests::broker::DEADLINE;
use mast_tests::certs::{self, Pair, TlsStream};
use mast_tests::client::Event;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Client, Connect, Version, ws};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};
use serde_json::json;
use std::assert_matches;
use std::io::Write;

pub fn check_restrictions(fixture: &Fixture, tenant: &str) {
    let mut client = connect(tenant, "restricted").open(&fixture.broker);
    assert_eq!(client.subscribe("denied", 1), 0x87);
    connect(tenant, "banned").expect_refusal(&fixture.broker, 0x8A);
    assert_contains(&get(fixture, tenant, "limits").to_string(), &[":50"]);
}

pub fn check_console(fixture: &Fixture) {
    let broker = &fixture.broker;
    assert_eq!(Api::bootstrap(broker).get("/api/v1/console").ok()["branding"]["name"], "Fixture IoT");
    let log_in = |name: &str| Browser::log_in(broker, &json!({ "name": name, "password": "console-secret" }));
    assert_eq!(log_in("root").send("GET", "/operators", "").items("id").len(), 3);
    for (tenant, other) in [("acme", "globex"), ("globex", "acme")] {
        let viewer = log_in(&format!("{tenant}:viewer"));
        assert_eq!(viewer.send("GET", &format!("/tenants/{tenant}/users"), "").status, 200);
        assert_eq!(viewer.send("GET", &format!("/tenants/{other}/users"), "").status, 404);
    }
}

/// Identifies a client's tenant by its retained message.
#[track_caller]
fn assert_tenant(mut client: Client, tenant: &str) {
    assert_eq!(client.subscribe("state", 1), 1);
    assert_eq!(client.message().text(), format!("{tenant} state 2"));
}

/// Connects to the tenant's host name, which only its stored server certificate covers.
fn tls(fixture: &Fixture, tenant: &str, certificate: &str) -> TlsStream {
    let pair = Pair {
        cert: fixture.read(&format!("pki/{tenant}-{certificate}.pem")),
        key: fixture.read(&format!("pki/{tenant}-{certificate}.key")),
    };
    let config = certs::client_config(&fixture.read("pki/ca.pem"), Some(&pair));
    let host = ServerName::try_from(format!("{tenant}.test")).expect("a host name");
    let session = ClientConnection::new(config, host).expect("a TLS client");
    StreamOwned::new(session, ws::tcp(fixture.broker.at(TLS_PORT)))
}

pub fn check_host_and_ca(fixture: &Fixture, tenant: &str) {
    assert_tenant(Connect::v5("").open_on(tls(fixture, tenant, "valid")), tenant);

    // The failed handshake shows either when writing or when reading.
    let mut revoked = tls(fixture, tenant, "revoked");
    if revoked.write_all(&Connect::v5("").bytes()).is_ok() {
        let response = Client::on(revoked, Version::V5).read(DEADLINE);
        assert_matches!(response, Event::Closed, "a revoked certificate passed the handshake");
    }
}

pub fn check_issuer(fixture: &Fixture, tenant: &str) {
    let claims = json!({ "iss": format!("https://{tenant}.test") });
    let token = |signer: &str| jwt(format!("{signer}-0123456789abcdef0123456789abcdef").as_bytes(), &claims);
    assert_tenant(Connect::v5("").login("ann", &token(tenant)).open(&fixture.broker), tenant);
    assert_eq!(login(&fixture.broker, "ann", &token("forged")), 0x86);
}

pub fn check_http_authenticator(fixture: &Fixture, tenant: &str) {
    let stored = get(fixture, tenant, "identity/http");
    assert_eq!(stored["settings"]["url"], format!("http://127.0.0.1:9/{tenant}"));

    let service = Server::start(|_| Response::ok(""));
    let url = format!("url={}", service.url("/"));
    Api::bootstrap(&fixture.broker).run(&["identity", "set", "-t", tenant, "http", &url]);
    assert_tenant(Connect::v5("").login(&format!("{tenant}:guest"), "word").open(&fixture.broker), tenant);
    assert_eq!(service.seen()[0].body, format!("{tenant}=word"));
}

pub fn check_rotations(fixture: &Fixture, tenant: &str) {
    let broker = &fixture.broker;
    let overdue = format!("{tenant}-overdue");
    assert_eq!(login(broker, &overdue, "new-secret"), 0);
    assert_eq!(login(broker, &overdue, "old-secret"), 0x86);

    let rotating = format!("{tenant}-rotating");
    assert_eq!(login(broker, &rotating, "new-secret"), 0);
    assert_eq!(login(broker, &rotating, "old-secret"), 0);
    let list = get(fixture, tenant, &format!("rotations?user={rotating}"));
    let deadline = list["rotations"][0]["until"].as_u64().expect("a time");
    fixture.assert_original_time(deadline - 366 * 86_400_000);
    Api::bootstrap(broker).run(&["user", "rotate", "-t", tenant, &rotating, "--finish"]);
    assert_eq!(login(broker, &rotating, "old-secret"), 0x86);
}

pub fn check_revocation(fixture: &Fixture, tenant: &str) {
    connect(tenant, "stolen").expect_refusal(&fixture.broker, 0x8A);
    assert_eq!(login(&fixture.broker, &format!("{tenant}-stolen"), "old-secret"), 0x8A);
}

pub fn check_suspension(fixture: &Fixture) {
    let api = Api::bootstrap(&fixture.broker);
    assert_eq!(api.get("/api/v1/tenants/hooli").ok()["state"], "suspended");
    assert_eq!(login(&fixture.broker, "hooli-user", "secret"), 0x8A);
    api.run(&["tenant", "resume", "hooli"]);
    assert_eq!(login(&fixture.broker, "hooli-user", "secret"), 0);
}

pub fn check_http_authorization(fixture: &Fixture) {
    // Only the tenant's unreachable service can cause this disconnect.
    let mut early = connect("initech", "early").open(&fixture.broker);
    early.send_bytes(&crate::support::subscribe("open", 1, 1));
    early.expect_end(0x89);

    let service = Server::start(|request| match request.body.as_str() {
        "operation=subscribe-open" => Response::ok(""),
        "operation=subscribe-unknown" => Response::with(404, ""),
        _ => Response::with(403, ""),
    });
    let url = format!("url={}", service.url("/"));
    Api::bootstrap(&fixture.broker).run(&["identity", "set", "-t", "initech", "authorization", &url]);
    let mut client = connect("initech", "late").open(&fixture.broker);
    assert_eq!(client.subscribe("open", 1), 1);
    assert_eq!(client.publish("open", "denied", 1), 0x87);
    // The stored settings allow what the service ignores, and turn the cache off.
    assert_eq!(client.subscribe("unknown", 1), 1);
    assert_eq!(client.subscribe("open", 1), 1);
    assert_eq!(service.seen().len(), 4);
}

pub fn check_foreign_hashes(fixture: &Fixture) {
    for scheme in ["sha256", "sha512", "django", "go-auth", "phc"] {
        let user = format!("{UMBRELLA}-{scheme}");
        assert_eq!(login(&fixture.broker, &user, "secret"), 0, "{user}");
        assert_eq!(login(&fixture.broker, &user, "wrong"), 0x86, "{user}");
    }
}

/// The issuer's tokens work only with the client ID in their claim `device`.
pub fn check_token_binding(fixture: &Fixture) {
    let claims = json!({ "iss": "https://umbrella.test", "device": "phone" });
    let token = jwt(b"umbrella-0123456789abcdef0123456789abcdef", &claims);
    Connect::v5("phone").login("ann", &token).open(&fixture.broker).disconnect();
    Connect::v5("tablet").login("ann", &token).expect_refusal(&fixture.broker, 0x85);
}

/// The tenant has an issuer, so the takeover needs the stored flag that the owner was a password user.
pub fn check_session_of_deleted_user(fixture: &Fixture) {
    let mut successor = connect(UMBRELLA, "inherited").open(&fixture.broker);
    assert!(successor.connack().session_present());
    assert_eq!(successor.message().text(), "queued");
}

/// The operator has created these objects, and unlocked only those of `globex`.
pub fn check_locks(fixture: &Fixture) {
    for (tenant, status) in [("acme", 403), ("globex", 200)] {
        let api = Api::bootstrap(&fixture.broker).for_tenant(tenant);
        for object in ["connectors/hook", "identity/http"] {
            let response =
                api.patch(&format!("/api/v1/tenants/{tenant}/{object}"), &json!({ "settings": {} }));
            assert_eq!(response.status, status, "{tenant} {object}: {}", response.text);
        }
    }
}
