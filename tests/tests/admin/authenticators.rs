//! Changes to authenticators, listener chains and certificates while the broker runs.

use mast_tests::certs::{Authority, client_config, connect};
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker, Connect};
use serde_json::json;

const LIMITS: &str = "[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n";

fn connack_reason(broker: &Broker, user: &str) -> u8 {
    Connect::v5("c").login(user, "pw").attempt(broker).1.reason()
}

#[test]
fn an_http_authenticator_applies_immediately_and_survives_a_kill() {
    let server = Server::start(|_| Response::ok(json!({ "result": "allow", "tenant": "default" })));
    let mut broker = Broker::with(&format!(
        "{LIMITS}[listener.main]\nbind = [\"{{ip}}\"]\nport = 1883\nallow_anonymous = false\n"
    ));
    let api = Api::bootstrap(&broker);
    assert_eq!(connack_reason(&broker, "eve"), 0x87);
    let http = "/api/v1/authenticators/http";
    let settings = json!({ "settings": {
        "url": server.url("/"), "headers": ["authorization: Bearer hidden"], "cache_ttl": "0s",
    } });
    let set = api.put(http, &settings).ok();
    assert_eq!(
        (&set["on"], &set["warnings"], &set["listeners"]),
        (&json!(true), &json!([]), &json!(["main"]))
    );
    assert!(!set.to_string().contains("hidden") && !api.get("/api/v1/audit").text.contains("hidden"));
    assert_eq!(connack_reason(&broker, "eve"), 0);
    broker.crash();
    assert_eq!(connack_reason(&broker, "eve"), 0);
    // Invalid settings change nothing.
    for bad in [
        json!({ "settings": { "url": "nowhere" } }),
        json!({ "settings": { "url": "http://a/", "timeot": "1s" } }),
        json!({ "settings": { "url": "http://a/", "headers_file": "/nowhere" } }),
        json!({ "settings": {} }),
    ] {
        api.put(http, &bad).is(422, "invalid");
    }
    api.put("/api/v1/authenticators/password", &settings).is(422, "invalid");
    api.put("/api/v1/authenticators/magic", &settings).is(404, "missing");
    api.for_tenant("default").put(http, &settings).is(403, "scope");
    assert_eq!(connack_reason(&broker, "eve"), 0);
    // The response can be sent back, but `on` changes nothing and must not seem to.
    let mut read = api.put(http, &json!({})).ok();
    assert_eq!(api.put(http, &read).ok()["on"], true);
    read["on"] = json!(false);
    api.put(http, &read).is(422, "invalid");
    assert_eq!(connack_reason(&broker, "eve"), 0);
    // Disabling and enabling keeps the settings.
    api.run(&["authenticator", "off", "http"]);
    assert_ne!(connack_reason(&broker, "eve"), 0);
    api.run(&["authenticator", "on", "http"]);
    assert_eq!(connack_reason(&broker, "eve"), 0);
    // Remove it from the listener's chain, then restore the default chain.
    api.run(&["authenticator", "chain", "main", "password"]);
    assert_ne!(connack_reason(&broker, "eve"), 0);
    api.run(&["authenticator", "chain", "main"]);
    assert_eq!(connack_reason(&broker, "eve"), 0);
    api.put("/api/v1/listeners/main/authenticators", &json!({ "authenticators": ["x"] })).is(422, "invalid");
    api.put("/api/v1/listeners/none/authenticators", &json!({ "authenticators": [] })).is(404, "missing");
    // An unreachable server causes a warning, and logins are refused.
    drop(server);
    let set = api.put(http, &json!({ "enabled": true })).ok();
    assert!(set["warnings"][0].as_str().is_some_and(|w| w.contains("cannot be reached")), "{set}");
    assert_eq!(connack_reason(&broker, "eve"), 0x88);
    api.run(&["authenticator", "remove", "http"]);
    assert_eq!(connack_reason(&broker, "eve"), 0x87);
    assert!(api.run(&["authenticator", "list"]).contains("http         false  none"));
}

#[test]
fn a_jwt_authenticator_applies_immediately_when_set_or_removed() {
    let broker = Broker::with(&format!(
        "{LIMITS}[listener.main]\nbind = [\"{{ip}}\"]\nport = 1883\nallow_anonymous = false\n"
    ));
    let api = Api::bootstrap(&broker);
    let secret = "a secret of the tests with 32 bytes and more";
    let file = broker.write("secret", secret).display().to_string();
    let claims = json!({ "sub": "ann", "tenant": "default", "exp": 4_000_000_000_u64 });
    let key = jsonwebtoken::EncodingKey::from_secret(secret.as_bytes()).expect("a secret");
    let header = jsonwebtoken::Header::new(jsonwebtoken::Algorithm::HS256);
    let token = jsonwebtoken::encode(&header, &claims, &key).expect("a token");
    let connack_reason = || Connect::v5("c").password(token.as_bytes()).attempt(&broker).1.reason();
    assert_eq!(connack_reason(), 0x87);
    api.put("/api/v1/authenticators/jwt", &json!({ "settings": { "secret_file": file } })).is(422, "invalid");
    api.run(&[
        "authenticator",
        "set",
        "jwt",
        "algorithms=HS256",
        "audience=*",
        &format!("secret_file={file}"),
    ]);
    assert_eq!(connack_reason(), 0);
    api.run(&["authenticator", "remove", "jwt"]);
    assert_eq!(connack_reason(), 0x87);
}

#[test]
fn the_api_cannot_change_authenticators_defined_in_the_configuration_file() {
    let server = Server::start(|_| Response::ok(json!({ "result": "ignore" })));
    let broker = Broker::with(&format!(
        "[http_auth]\nurl = \"{}\"\n[listener.main]\nbind = [\"{{ip}}\"]\nport = 1883\nauthenticators = [\"http\"]\n",
        server.url("/")
    ));
    let api = Api::bootstrap(&broker);
    let refused = api.put("/api/v1/authenticators/http", &json!({ "enabled": false }));
    refused.is(409, "owned_by_file");
    assert!(refused.text.contains("[http_auth]"), "{refused:?}");
    let refused = api.put("/api/v1/listeners/main/authenticators", &json!({ "authenticators": [] }));
    refused.is(409, "owned_by_file");
    assert!(refused.text.contains("listener.main.authenticators"), "{refused:?}");
}

#[test]
fn replacing_a_certificate_keeps_connections_open_and_never_exposes_the_key() {
    let mut broker = Broker::with(&format!("{LIMITS}[listener.main]\nbind = [\"{{ip}}\"]\nport = 1883\n"));
    let api = Api::bootstrap(&broker);
    let ip = broker.address().ip();
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let listener = |tls: serde_json::Value| json!({ "name": "secure", "kind": "mqtt", "bind": [ip], "port": 8883, "allow_anonymous": true, "tls": tls });
    let first = old.server(ip);
    let pem = |pair: &mast_tests::certs::Pair| json!({ "cert_pem": pair.cert, "key_pem": pair.key });
    api.post("/api/v1/listeners", &listener(json!({ "cert_pem": first.cert }))).is(422, "invalid");
    api.post("/api/v1/listeners", &listener(json!({ "cert_pem": first.cert, "key_pem": "x" })))
        .is(422, "invalid");
    api.post("/api/v1/listeners", &listener(pem(&first))).ok();
    let open = |broker: &Broker, authority: &Authority, id: &str| {
        let tcp = std::net::TcpStream::connect(broker.at(8883)).expect("connect");
        Connect::v5(id).open_on(connect(&client_config(&authority.pem, None), tcp))
    };
    let mut staying = open(&broker, &old, "staying");
    let certificate = "/api/v1/listeners/secure/certificate";
    let (second, foreign) = (new.server(ip), new.server(ip));
    api.put(certificate, &json!({ "cert_pem": second.cert, "key_pem": foreign.key })).is(422, "invalid");
    open(&broker, &old, "still").ping();
    api.put(certificate, &pem(&second)).ok();
    open(&broker, &new, "c1").ping();
    staying.ping();
    broker.crash();
    open(&broker, &new, "c1").ping();
    // Replace it with the CLI, from files on the broker's machine.
    let third = old.server(ip);
    let (cert, key) = (broker.write("third.pem", &third.cert), broker.write("third.key", &third.key));
    let (cert, key) = (cert.display().to_string(), key.display().to_string());
    api.run(&["listener", "certificate", "secure", "--cert", &cert, "--key", &key]);
    open(&broker, &old, "c2").ping();
    api.run(&["listener", "certificate", "secure", "--cert", &cert, "--key", &key, "--send"]);
    open(&broker, &old, "c2").ping();
    let responses = api.get("/api/v1/audit").text + &api.get("/api/v1/listeners").text;
    assert!(
        responses.contains("cert_pem")
            && !responses.contains("PRIVATE KEY")
            && !responses.contains("key_pem"),
        "{responses}"
    );
    api.put("/api/v1/listeners/main/certificate", &pem(&first)).is(409, "owned_by_file");
    api.put("/api/v1/listeners/none/certificate", &pem(&first)).is(404, "missing");
}
