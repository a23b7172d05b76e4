//! The request forms, placeholders, response forms, claims and ACL rules of EMQX 4.4, 5.8 and 6, and what mast does with each.

use crate::support::{JWT_SECRET, assert_contains, jwt, publish, sh, sh_fails, start_after};
use mast_core::codec::PacketType;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker, Connect};
use serde_json::{Value, json};

const CONFIG: &str = "[limits]\nlogin_rate_per_source = 0\nlogin_rate_per_user = 0\n\
                      [listener.main]\nbind = ['{ip}']\ntenant = 'default'\nallow_anonymous = false\n\
                      [jwt]\nsecret_file = '{dir}/secret'\nalgorithms = ['HS256']\naudience = ['*']\nacl_claim = 'acl'\n\
                      superuser_claim = 'is_superuser'\nattributes_claim = 'client_attrs'\n";

fn start() -> Broker {
    start_after(&format!("echo {JWT_SECRET} > secret"), CONFIG)
}

fn set_command(part: &str, url: &str, settings: &str) -> String {
    format!("mast identity set -t default {part} 'url={url}' cache_ttl=0s {settings}")
}

/// Responds with the status and the body that a field of the request spells out.
fn scripted_service(field: &'static str) -> Server {
    Server::start(move |request| {
        let fields: Value = serde_json::from_str(&request.body).expect("JSON");
        let (status, body) = fields[field].as_str().expect("text").split_at(3);
        Response::with(status.parse().expect("a status"), body.trim_start())
    })
}

fn with_password(password: &str) -> Connect {
    Connect::v5("dev").login("ann", password)
}

fn with_token(claims: &Value) -> Connect {
    with_password(&jwt(JWT_SECRET.as_bytes(), claims))
}

/// Logins that get these fields from a scripted service, and from a token.
fn with_fields(mut fields: Value) -> [Connect; 2] {
    fields["result"] = json!("allow");
    [with_password(&format!("200 {fields}")), with_token(&fields)]
}

#[test]
fn each_placeholder_is_filled_in_or_refused_when_it_is_set() {
    // The start of the value in authentication and in authorization. `None`: the setting is refused.
    let table = [
        ("username", [Some("ann"), Some("ann")]),
        ("clientid", [Some("dev"), Some("dev")]),
        ("password", [Some("pw"), None]),
        ("peerhost", [Some("127."), Some("127.")]),
        ("peerport", [Some("PORT"), None]),
        ("listener", [Some("main"), None]),
        ("cert_common_name", [Some(""), None]),
        ("cert_subject", [None, None]),
        ("cert_pem", [None, None]),
        ("zone", [None, None]),
        ("client_attrs.site", [None, Some("berlin")]),
        ("proto_name", [None, Some("mqtt")]),
        ("mountpoint", [None, Some("")]),
        ("topic", [None, Some("news")]),
        ("action", [None, Some("publish")]),
        ("access", [None, Some("2")]),
        ("qos", [None, Some("1")]),
        ("retain", [None, Some("false")]),
    ];
    let broker = start();
    let service =
        Server::start(|_| Response::ok(json!({ "result": "allow", "client_attrs": { "site": "berlin" } })));
    for (column, part) in ["http", "authorization"].into_iter().enumerate() {
        let mut body = Vec::new();
        for (name, values) in table {
            if values[column].is_some() {
                body.push(format!("'body={name}=${{{name}}}'"));
                continue;
            }
            for setting in [format!("body=x=${{{name}}}"), format!("headers=x: ${{{name}}}")] {
                let command = set_command(part, &service.url("/"), &format!("wire=emqx '{setting}'"));
                assert_contains(&sh_fails(&broker, &command), &["placeholder"]);
            }
        }
        sh(&broker, &set_command(part, &service.url("/"), &format!("wire=emqx {}", body.join(" "))));
    }
    let socket = broker.tcp();
    let port = socket.local_addr().expect("an address").port().to_string();
    assert!(with_password("pw").open_on(socket).publish("news", "", 1) < 0x80);
    assert_eq!(service.seen().len(), 2);
    for (column, request) in service.seen().iter().enumerate() {
        let fields: Value = serde_json::from_str(&request.body).expect("JSON");
        for (name, values) in table {
            let Some(start) = values[column] else { continue };
            let sent = fields[name].as_str().expect("text");
            assert!(sent.starts_with(&start.replace("PORT", &port)), "{name}: {sent}");
            assert_eq!(sent.is_empty(), start.is_empty(), "{name}: {sent}");
        }
    }
}

#[test]
fn each_request_form_is_sent_or_refused_when_it_is_set() {
    let broker = start();
    let service = Server::start(|_| Response::with(204, ""));
    let url = service.url("/${username}?a=b");
    for (part, connect) in [("http", with_password("pw")), ("authorization", with_token(&json!({})))] {
        let in_host = set_command(part, "http://${username}.localhost/", "");
        assert_contains(&sh_fails(&broker, &in_host), &["only in the path"]);
        for (settings, head, body) in [
            ("method=get", "get /ann?a=b&id=dev ", ""),
            ("method=post", "post /ann?a=b ", r#"{"id":"dev"}"#),
            ("'headers=x-user: ${username}'", "x-user: ann", r#"{"id":"dev"}"#),
            ("'headers=content-type: application/x-www-form-urlencoded'", "urlencoded", "id=dev"),
        ] {
            sh(&broker, &set_command(part, &url, &format!("wire=emqx 'body=id=${{clientid}}' {settings}")));
            assert_eq!(connect.open(&broker).subscribe("a", 1), 1);
            let request = service.seen().pop().expect("a request");
            assert_contains(&request.head, &[head]);
            assert_eq!(request.body, body, "{part} {settings}");
        }
        for (settings, cause) in [
            ("'body=${username}=x'", "name=value"),
            (r#"'body={"nested":{"id":"${clientid}"}}'"#, "body"),
            ("oauth2=on", "unknown key"),
        ] {
            assert_contains(&sh_fails(&broker, &set_command(part, &url, settings)), &[cause]);
        }
    }
}

#[test]
fn each_authentication_response_has_its_connack() {
    let broker = start();
    let service = scripted_service("password");
    sh(&broker, &set_command("http", &service.url("/"), "wire=emqx"));
    for (response, code) in [
        ("204", 0),
        (r#"200 {"result":"allow","other":1}"#, 0),
        ("200 is_superuser=false&result=allow", 0),
        (r#"200 {"result":"deny"}"#, 0x86),
        (r#"200 {"result":"ignore"}"#, 0x86),
        ("200 {}", 0x86),
        ("200 ignore", 0x86),
        ("200", 0x88),
        ("200 unknown user x=&result=allow", 0x88),
        (r#"200 {"result":"maybe"}"#, 0x88),
        (r#"200 {"result":"allow","expire_at":9000000000}"#, 0),
        (r#"200 {"result":"allow","expire_at":1}"#, 0x86),
        (r#"200 {"result":"allow","expire_at":9000000000000}"#, 0x88),
        (r#"200 {"result":"allow","clientid_override":"dev"}"#, 0),
        (r#"200 {"result":"allow","clientid_override":"other"}"#, 0x85),
        (r#"200 {"result":"allow","clientid_override":"*"}"#, 0x88),
        (r#"200 {"result":"allow","zone_override":"guests"}"#, 0x88),
        ("400", 0x86),
        ("401", 0x86),
        (r#"403 {"result":"allow"}"#, 0x86),
        ("404", 0x86),
        ("429", 0x88),
        ("502", 0x88),
    ] {
        assert_eq!(with_password(response).attempt(&broker).1.reason(), code, "{response}");
    }
    // EMQX 4.
    sh(&broker, &set_command("http", &service.url("/"), "wire=status"));
    for (response, code) in [("200", 0), ("200 ignore", 0x86), ("400", 0x86)] {
        assert_eq!(with_password(response).attempt(&broker).1.reason(), code, "{response}");
    }
}

#[test]
fn each_authorization_response_allows_denies_or_disconnects() {
    let broker = start();
    let service = scripted_service("topic");
    for (settings, response, is_allowed) in [
        ("wire=status", "200", true),
        ("wire=status", "200 ignore", false),
        ("wire=emqx", "204", true),
        ("wire=emqx", r#"200 {"result":"allow"}"#, true),
        ("wire=emqx", "200 result=allow", true),
        ("wire=emqx", r#"200 {"result":"ignore"}"#, false),
        ("wire=emqx no_match=allow", r#"200 {"result":"ignore"}"#, true),
        ("wire=emqx no_match=allow", r#"200 {"result":"deny"}"#, false),
        ("wire=emqx no_match=allow", "401", false),
        ("wire=emqx no_match=allow", "404", false),
    ] {
        sh(&broker, &set_command("authorization", &service.url("/"), settings));
        let code = with_token(&json!({})).open(&broker).subscribe(response, 1);
        assert_eq!(code, if is_allowed { 1 } else { 0x87 }, "{settings} {response}");
    }
    sh(&broker, &set_command("authorization", &service.url("/"), "timeout=400ms"));
    for response in ["200", "200 {}", "302", "429", "500"] {
        let mut client = with_token(&json!({})).open(&broker);
        client.send_bytes(&publish(response, 1, ""));
        assert_eq!(client.expect(PacketType::Disconnect).reason(), 0x89, "{response}");
    }
}

#[test]
fn each_superuser_flag_and_acl_rule_means_the_same_in_a_response_and_a_token() {
    let broker = start();
    let service = scripted_service("password");
    sh(&broker, &set_command("http", &service.url("/"), "wire=emqx"));
    for (flags, code) in
        [(json!([true, "true", 1, "1", 2]), 1), (json!([false, "false", 0, "0", "", null, "no"]), 0x87)]
    {
        for flag in flags.as_array().expect("a list") {
            for connect in with_fields(json!({ "is_superuser": flag, "acl": [] })) {
                assert_eq!(connect.open(&broker).subscribe("a", 1), code, "{flag}");
            }
        }
    }
    let rule = |changes: Value| {
        let mut rule = json!({ "permission": "allow", "action": "all", "topic": "ann/#" });
        for (name, value) in changes.as_object().expect("an object") {
            rule[name] = value.clone();
        }
        json!([rule])
    };
    // Whether the ACL allows a publish at QoS 1, one at QoS 2, a retained one at QoS 1, and a subscription at QoS 1.
    for (acl, expected) in [
        (rule(json!({ "id": 7, "qos": null, "retain": null })), [true; 4]),
        (rule(json!({ "permission": "deny" })), [false; 4]),
        (rule(json!({ "action": "pub" })), [true, true, true, false]),
        (rule(json!({ "action": "sub", "retain": "unused" })), [false, false, false, true]),
        (rule(json!({ "qos": "0,1" })), [true, false, true, true]),
        (rule(json!({ "qos": [0, "1"] })), [true, false, true, true]),
        (rule(json!({ "qos": 2 })), [false, true, false, false]),
        (rule(json!({ "retain": "all" })), [true; 4]),
        (rule(json!({ "retain": "false" })), [true, true, false, true]),
        (rule(json!({ "retain": 1 })), [false, false, true, true]),
        (rule(json!({ "topic": "${username}/${clientid}/${client_attrs.site}" })), [true; 4]),
        (rule(json!({ "topic": "${client_attrs.username}/#" })), [false; 4]),
        (rule(json!({ "topic": "eq ann/#" })), [false; 4]),
        (rule(json!({ "topic": null, "topics": ["other", "ann/#"] })), [true; 4]),
        (rule(json!({ "topic": null, "topics": [] })), [false; 4]),
        (rule(json!({ "topic": "other", "topics": ["#"] })), [false; 4]),
        (
            json!([
                { "permission": "deny", "action": "all", "topic": "other", "topics": ["ann/#"] },
                { "permission": "allow", "action": "all", "topic": "#" },
            ]),
            [false; 4],
        ),
        (json!({ "pub": ["ann/#"], "id": 7 }), [true, true, true, false]),
        (json!({ "sub": ["eq ann/dev/x"] }), [false, false, false, true]),
        (json!({ "all": ["${username}/#"] }), [true; 4]),
    ] {
        for connect in with_fields(json!({ "acl": acl, "client_attrs": { "site": "x" } })) {
            let mut client = connect.open(&broker);
            let topic = "ann/dev/x";
            let codes = [
                client.publish(topic, "", 1),
                client.publish(topic, "", 2),
                client.retain(topic, "", 1),
                client.subscribe(topic, 1),
            ];
            assert_eq!(codes.map(|code| code < 0x80), expected, "{acl}");
        }
    }
    for unsupported in [
        json!({ "username_re": "a" }),
        json!({ "clientid_re": "a" }),
        json!({ "ipaddr": "192.0.2.1" }),
        json!({ "zone": "a" }),
        json!({ "zone_re": "a" }),
        json!({ "listener": "a" }),
        json!({ "listener_re": "a" }),
        json!({ "topic": "${zone}" }),
        json!({ "topic": "${cert_common_name}" }),
        json!({ "qos": "0,3" }),
        json!({ "retain": "yes" }),
    ] {
        let logins = with_fields(json!({ "acl": rule(unsupported.clone()) }));
        assert_eq!(logins.map(|login| login.attempt(&broker).1.reason()), [0x88, 0x86], "{unsupported}");
    }
}

#[test]
fn each_claim_has_its_connack_and_other_token_settings_are_refused() {
    let broker = start();
    for (claims, code) in [
        (json!({ "exp": "9000000000", "nbf": "1.5" }), 0),
        (json!({ "exp": "1" }), 0x86),
        (json!({ "nbf": "9000000000" }), 0x86),
        (json!({ "clientid_override": "dev" }), 0),
        (json!({ "clientid_override": "other" }), 0x85),
        (json!({ "exp": null }), 0x86),
        // Unlike EMQX, mast requires a user.
        (json!({ "sub": null }), 0x86),
    ] {
        assert_eq!(with_token(&claims).attempt(&broker).1.reason(), code, "{claims}");
    }
    for key in ["from", "verify_claims", "secret_base64_encoded", "disconnect_after_expire"] {
        let command = format!(
            "mast identity set -t default jwt issuer=a algorithms=HS256 'audience=*' secret={JWT_SECRET} {key}=x"
        );
        assert_contains(&sh_fails(&broker, &command), &["unknown key", key]);
    }
}

#[test]
fn the_go_format_has_the_clients_port_at_login() {
    let broker = start();
    let service = Server::start(|_| Response::ok(json!({ "allow": true })));
    sh(&broker, &set_command("http", &service.url("/"), "wire=mast"));
    let socket = broker.tcp();
    let address = socket.local_addr().expect("an address");
    with_password("pw").open_on(socket).ping();
    assert_contains(&service.seen()[0].body, &[&format!(r#""remote_addr":"{address}""#)]);
}

#[test]
fn a_credentials_denial_covers_values_with_several_levels() {
    let broker = start();
    let service = scripted_service("password");
    sh(&broker, &set_command("http", &service.url("/"), "wire=emqx"));
    for (denied, site, topic, code) in [
        ("at/${client_attrs.site}/key", "a/b", "at/a/b/key", 0x87),
        ("at/x-${client_attrs.site}", "a/b", "at/x-a/b", 0x87),
        ("at/${client_attrs.site}", "#", "at/a/b", 0x87),
        ("at/${client_attrs.site}/key", "a/b", "$SYS/a/key", 0),
        ("at/${client_attrs.site}/key", "a", "at/a/state", 0),
        ("${client_attrs.site}/key", "$SYS/a", "$SYS/a/key", 0x87),
    ] {
        let acl = json!([
            { "permission": "deny", "action": "all", "topic": denied },
            { "permission": "allow", "action": "all", "topics": ["#", "$SYS/#"] },
        ]);
        for login in with_fields(json!({ "acl": acl, "client_attrs": { "site": site } })) {
            assert_eq!(login.open(&broker).subscribe(topic, 0), code, "{denied}, {site}, {topic}");
        }
    }
}

#[test]
fn settings_make_the_expiry_optional_and_bind_the_user_name() {
    let key = jsonwebtoken::EncodingKey::from_secret(JWT_SECRET.as_bytes()).expect("a key");
    let claims = json!({ "sub": "ann", "tenant": "default" });
    let token = jsonwebtoken::encode(&jsonwebtoken::Header::default(), &claims, &key).expect("a token");
    assert_eq!(with_password(&token).attempt(&start()).1.reason(), 0x86);

    let config = format!("{CONFIG}allow_no_expiry = true\nmatch_user_name = true\n");
    let broker = start_after(&format!("echo {JWT_SECRET} > secret"), &config);
    for (name, code) in [("ann", 0), ("bob", 0x86), ("Ann", 0x86), ("", 0x86)] {
        assert_eq!(Connect::v5("dev").login(name, &token).attempt(&broker).1.reason(), code, "{name}");
    }
    for expiry in [json!(1), json!(null), json!("never")] {
        assert_eq!(with_token(&json!({ "exp": expiry })).attempt(&broker).1.reason(), 0x86, "{expiry}");
    }
}

#[test]
fn a_status_that_suggests_a_wrong_url_or_key_denies_and_raises_the_alarm() {
    let broker = start();
    let api = Api::bootstrap(&broker);
    let service = scripted_service("topic");
    sh(&broker, &set_command("authorization", &service.url("/"), "wire=emqx no_match=allow"));
    let mut client = with_token(&json!({})).open(&broker);
    let has_alarm = || api.get("/api/v1/alarms").items("kind").contains(&"authorization".to_owned());
    for (response, expected) in [("401", true), ("403", false), ("404", true), ("200 result=deny", false)] {
        assert_eq!(client.subscribe(response, 1), 0x87, "{response}");
        broker.until(response, || has_alarm() == expected);
    }
}

#[test]
fn a_response_without_a_result_leaves_the_client_to_the_next_authenticator() {
    let service = Server::start(|_| Response::ok(json!({ "is_superuser": true })));
    let chain =
        CONFIG.replace("allow_anonymous = false", "allow_anonymous = true\nauthenticators = ['http', 'jwt']");
    let config = format!("{chain}[http_auth]\nwire = 'emqx'\nurl = '{}'\n", service.url("/"));
    let broker = start_after(&format!("echo {JWT_SECRET} > secret"), &config);
    assert_eq!(with_password("pw").attempt(&broker).1.reason(), 0x86);
    assert_eq!(with_token(&json!({ "acl": [] })).open(&broker).subscribe("a", 1), 0x87);
    assert_eq!(service.seen().len(), 2);
}
