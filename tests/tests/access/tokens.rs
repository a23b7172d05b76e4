//! JWT authentication with keys from a JWKS server, and re-authentication on an open connection.

use std::{
    process::Command,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{SystemTime, UNIX_EPOCH},
};

use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use mast_core::codec::{Auth, Packet, PacketType};
use mast_tests::{
    Broker, Client, Connect, Property, Reason,
    broker::{target_dir, workspace},
    client::props_buf,
    covers,
    http::{Response, Server},
    two_tenants::runs_once,
};
use serde_json::{Value, json};

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs()
}

/// Returns the HMAC secret of key `number`.
fn secret(number: u32) -> String {
    format!("secret number {number} of the tests, 32 bytes and more")
}

/// Builds a JWKS document with the given keys.
fn jwks(numbers: &[u32]) -> Value {
    let keys: Vec<Value> = numbers
        .iter()
        .map(|n| json!({ "kty": "oct", "alg": "HS256", "kid": format!("k{n}"), "k": base64_of(secret(*n).as_bytes()) }))
        .collect();
    json!({ "keys": keys })
}

/// Encodes as URL-safe Base64 without padding.
fn base64_of(bytes: &[u8]) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let mut text = String::new();
    for chunk in bytes.chunks(3) {
        let word = chunk.iter().fold(0u32, |w, b| w << 8 | u32::from(*b)) << (8 * (3 - chunk.len()));
        for i in 0..=chunk.len() {
            text.push(char::from(LETTERS[(word >> (18 - 6 * i)) as usize & 63]));
        }
    }
    text
}

fn token(number: u32, tenant: &str, user: &str, seconds: u64) -> String {
    let header = Header { kid: Some(format!("k{number}")), ..Header::new(Algorithm::HS256) };
    let claims = json!({ "sub": user, "tenant": tenant, "exp": now() + seconds });
    encode(&header, &claims, &EncodingKey::from_secret(secret(number).as_bytes()).expect("a secret"))
        .expect("a token")
}

const TENANTS: &str = "[tenant.acme]\n[tenant.globex]\n[limits]\nlogin_rate_per_source = 0\n\
    [listener.main]\nbind = [\"{ip}\"]\nport = 1883\n";

fn broker_with_jwks(url: &str, more: &str) -> Broker {
    Broker::with(&format!(
        "[jwt]\nalgorithms = [\"HS256\"]\naudience = ['*']\njwks_url = \"{url}\"\n{more}\n{TENANTS}"
    ))
}

fn connack_reason(broker: &Broker, token: &str) -> u8 {
    Connect::v5("c").password(token.as_bytes()).attempt(broker).1.reason()
}

#[test]
fn jwks_keys_are_fetched_at_start_and_again_for_an_unknown_key_id() {
    let keys = Arc::new(Mutex::new(vec![1]));
    let shown = Arc::clone(&keys);
    let server = Server::start(move |_| Response::ok(jwks(&shown.lock().expect("the keys"))));
    let broker = broker_with_jwks(&server.url("/keys"), "jwks_pause = \"100ms\"\njwks_refresh = \"1h\"");
    assert_eq!(connack_reason(&broker, &token(1, "acme", "u", 600)), 0);
    assert!(server.seen()[0].line.starts_with("GET /keys "));
    *keys.lock().expect("the keys") = vec![2];
    // After a rotation, a token with the new key ID triggers a fetch, which also removes the old key.
    broker.until("the new key", || connack_reason(&broker, &token(2, "acme", "u", 600)) == 0);
    assert_eq!(connack_reason(&broker, &token(1, "acme", "u", 600)), 0x86);
}

#[test]
fn unknown_key_ids_do_not_trigger_repeated_jwks_fetches() {
    let server = Server::start(|_| Response::ok(jwks(&[1])));
    let broker = broker_with_jwks(&server.url("/"), "jwks_pause = \"1h\"\njwks_refresh = \"1h\"");
    assert_eq!(connack_reason(&broker, &token(1, "acme", "u", 600)), 0);
    for n in 10..30 {
        assert_eq!(connack_reason(&broker, &token(n, "acme", "u", 600)), 0x88);
        assert_eq!(connack_reason(&broker, &token(n, "acme", "u", 0)), 0x86, "no key makes it valid");
    }
    assert_eq!(server.seen().len(), 1);
}

#[test]
fn tokens_are_refused_until_the_first_jwks_fetch_and_later_failures_keep_the_keys() {
    let works = Arc::new(AtomicBool::new(false));
    let now = Arc::clone(&works);
    let server = Server::start(move |_| match now.load(Ordering::SeqCst) {
        true => Response::ok(jwks(&[1])),
        false => Response::with(503, "{}"),
    });
    let broker = broker_with_jwks(&server.url("/"), "jwks_pause = \"100ms\"\njwks_refresh = \"1s\"");
    assert_eq!(connack_reason(&broker, &token(1, "acme", "u", 600)), 0x88);
    broker.until("a warning", || broker.log().contains("token keys could not be fetched"));
    works.store(true, Ordering::SeqCst);
    broker.until("the keys", || connack_reason(&broker, &token(1, "acme", "u", 600)) == 0);
    // The keys are refreshed periodically, and kept if a refresh fails.
    works.store(false, Ordering::SeqCst);
    let before = server.seen().len();
    broker.until("another try", || server.seen().len() > before + 1);
    assert_eq!(connack_reason(&broker, &token(1, "acme", "u", 600)), 0);
    // A reload keeps them as well.
    assert!(broker.reload());
    assert_eq!(connack_reason(&broker, &token(1, "acme", "u", 600)), 0);
}

fn broker_with_secret() -> Broker {
    let mut broker = Broker::prepared();
    broker.write("secret", &secret(1));
    broker.configure(&format!(
        "[jwt]\nalgorithms = [\"HS256\"]\naudience = ['*']\nsecret_file = \"{{dir}}/secret\"\n{TENANTS}\
         [listener.open]\nbind = [\"{{ip}}\"]\nport = 1884\nallow_anonymous = true\nauthenticators = [\"password\"]\n"
    ));
    broker.launch();
    broker
}

fn connect_with_method(id: &str, method: &str, token: &str) -> Connect {
    Connect::v5(id).prop(Property::AuthMethod(method)).prop(Property::AuthData(token.as_bytes()))
}

fn renew(client: &mut Client, token: &str) {
    let props = props_buf(&[Property::AuthMethod("JWT"), Property::AuthData(token.as_bytes())]);
    client.send(&Packet::Auth(Auth { reason: Reason::REAUTHENTICATE, props: props.as_props() }));
}

#[test]
fn the_jwt_auth_method_accepts_a_token_and_renews_it_while_connected() {
    covers!["MQTT-4.12.0-1", "MQTT-4.12.1-1", "MQTT-4.12.1-2", "MQTT-4.12.0-5"];
    let broker = broker_with_secret();
    let mut short = connect_with_method("short", "JWT", &token(1, "acme", "u", 4)).open(&broker);
    let mut long = connect_with_method("long", "JWT", &token(1, "acme", "u", 4)).open(&broker);
    assert_eq!(long.connack().props().auth_method(), Some("JWT"));
    renew(&mut long, &token(1, "acme", "u", 600));
    let done = long.expect(PacketType::Auth);
    assert_eq!((done.reason(), done.props().auth_method()), (0, Some("JWT")));
    // The connection that was not renewed expires; the renewed one stays open.
    short.expect_end(0x87);
    long.ping();
    assert!(long.publish("t", "x", 1) < 0x80);
    // A renewal can also shorten the lifetime.
    renew(&mut long, &token(1, "acme", "u", 2));
    assert_eq!(long.expect(PacketType::Auth).reason(), 0);
    long.expect_end(0x87);
}

#[test]
fn reauthenticating_with_an_invalid_token_or_another_identity_closes_the_connection() {
    covers!["MQTT-4.12.1-2"];
    let broker = broker_with_secret();
    for bad in [
        token(1, "acme", "somebody else", 600),
        token(1, "globex", "u", 600),
        token(2, "acme", "u", 600),
        token(1, "acme", "u", 0),
        "no token".to_owned(),
        String::new(),
    ] {
        let mut c = connect_with_method("c", "JWT", &token(1, "acme", "u", 600)).open(&broker);
        renew(&mut c, &bad);
        c.expect_end(0x87);
    }
    for bad in [token(2, "acme", "u", 600), token(1, "acme", "u", 0), "no token".to_owned(), String::new()] {
        connect_with_method("d", "JWT", &bad).expect_refusal(&broker, 0x87);
    }
}

#[test]
fn a_token_with_a_key_that_cannot_be_fetched_yet_is_told_to_try_again() {
    let server = Server::start(|_| Response::ok(jwks(&[1])));
    let url = server.url("/");
    let of_node = broker_with_jwks(&url, "jwks_pause = '1h'");
    let of_tenant = Broker::with(TENANTS);
    let settings = format!("issuer=realm algorithms=HS256 'audience=*' jwks_url={url} jwks_pause=1h");
    crate::support::sh(&of_tenant, &format!("mast identity set -t acme jwt {settings}"));
    let token = |number, kid: Option<&str>, issued_at: u64| {
        let header = Header { kid: kid.map(str::to_owned), ..Header::new(Algorithm::HS256) };
        let claims =
            json!({ "iss": "realm", "sub": "u", "tenant": "acme", "iat": issued_at, "exp": now() + 600 });
        let key = EncodingKey::from_secret(secret(number).as_bytes()).expect("a secret");
        encode(&header, &claims, &key).expect("a token")
    };
    for broker in [of_node, of_tenant] {
        let mut client = connect_with_method("renews", "JWT", &token(1, Some("k1"), now())).open(&broker);
        for kid in [Some("k2"), Some("k1"), None] {
            assert_eq!(connack_reason(&broker, &token(2, kid, now())), 0x88, "{kid:?}");
        }
        // The keys were fetched after this token was issued, so its signature is wrong.
        assert_eq!(connack_reason(&broker, &token(2, Some("k1"), now() - 600)), 0x86);
        renew(&mut client, &token(2, Some("k2"), now()));
        client.expect_end(0x89);
        broker.until("the cause", || broker.log().contains("(jwks_pause)"));
    }
}

#[test]
fn an_auth_method_that_the_listener_does_not_support_is_refused() {
    covers!["MQTT-4.12.0-1"];
    let broker = broker_with_secret();
    let good = token(1, "acme", "u", 600);
    connect_with_method("c", "SCRAM-SHA-1", &good).expect_refusal(&broker, 0x8C);
    // A listener without `jwt` in its chain does not support the JWT method.
    let at = |connect: Connect| connect.attempt_on(mast_tests::ws::tcp(broker.at(1884))).1.reason();
    assert_eq!(at(connect_with_method("c", "JWT", &good)), 0x8C);
    // Re-authentication requires an authentication method in CONNECT.
    let mut c = Connect::v5("c").password(good.as_bytes()).open(&broker);
    renew(&mut c, &good);
    c.expect_end(0x82);
}

#[test]
fn mqttjs_renews_its_token() {
    runs_once("a real client");
    let broker = broker_with_secret();
    let node_modules = target_dir().join("real-clients/node/node_modules");
    assert!(node_modules.exists(), "run tests/setup.sh --all first");
    let output = Command::new("node")
        .env("NODE_PATH", node_modules)
        .arg(workspace().join("tests/clients/mqttjs_reauth.js"))
        .arg(format!("mqtt://{}", broker.address()))
        .args([secret(1), token(1, "acme", "u", 600), token(1, "acme", "another", 600)])
        .output()
        .expect("node runs");
    assert!(output.stdout.ends_with(b"ok\n"), "{output:?}");
}
