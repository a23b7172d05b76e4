//! `mast import emqx` on the exports in tests/fixtures/emqx. Passwords are the user name and `-pw`.

use crate::support::{JWT_SECRET, assert_contains, jwt, sh};
use mast_tests::http::{Response, Server};
use mast_tests::ws::{Ws, tcp};
use mast_tests::{Broker, Client, Connect};
use serde_json::{Value, json};

const PORT: u16 = 25101;
const WEB_PORT: u16 = 25102;
const NOT_AUTHORIZED: u8 = 0x87;
const BUILT_IN: &str = "{mechanism = password_based, backend = built_in_database}";

/// Copies the fixtures, and writes an emqx.conf that ends with `settings`.
pub fn prepare(settings: &str, acl: &str) -> Broker {
    let broker = Broker::prepared();
    let fixtures = mast_tests::broker::workspace().join("tests/fixtures/emqx");
    sh(&broker, &format!("cp '{}'/* .", fixtures.display()));
    let config = format!(
        "listeners.tcp.default.bind = \"{}\"\nlisteners.ws.default.bind = \"{}\"\n{settings}",
        broker.at(PORT),
        broker.at(WEB_PORT)
    );
    broker.write("emqx.conf", &config);
    broker.write("acl.conf", acl);
    broker
}

/// Imports into `out`, and returns the report.
#[track_caller]
pub fn import(broker: &Broker, arguments: &str, exit_code: u8) -> String {
    sh(
        broker,
        &format!(
            "rm -rf out; code=0; mast import emqx {arguments} --out out || code=$?; test $code = {exit_code}"
        ),
    )
}

#[track_caller]
pub fn import_and_start(broker: &mut Broker, arguments: &str, exit_code: u8) -> String {
    let report = import(broker, &format!("emqx.conf {arguments}"), exit_code);
    sh(broker, "rm -rf data; ln -s out/data data; cp out/mast.toml .");
    broker.launch();
    report
}

pub fn user(name: &str, client_id: &str) -> Connect {
    Connect::v5(client_id).login(name, &format!("{name}-pw"))
}

fn open(broker: &Broker, connect: Connect) -> Client {
    connect.open_on(tcp(broker.at(PORT)))
}

pub fn accepts(broker: &Broker, connect: Connect) -> bool {
    connect.attempt_on(tcp(broker.at(PORT))).1.reason() == 0
}

/// Each line of the table has a user, a client ID, an operation, a QoS, a topic and the decision. Users must not share a
/// client ID, because one cannot take over the session of another.
pub fn assert_decisions(broker: &Broker, table: &str) {
    for line in table.lines() {
        let [name, client_id, operation, qos, topic, decision] = Vec::from_iter(line.split_whitespace())[..]
        else {
            panic!("invalid row: {line}");
        };
        let qos = qos.parse().expect("a QoS");
        let mut client = open(broker, user(name, client_id));
        let code = match operation {
            "publish" => client.publish(topic, "x", qos),
            "retain" => client.retain(topic, "x", qos),
            _ => client.subscribe(topic, qos),
        };
        assert!(if decision == "allow" { code < 0x80 } else { code == NOT_AUTHORIZED }, "{line}: {code:#x}");
    }
}

#[test]
fn users_keep_their_passwords() {
    for hash in ["default", "sha256-suffix", "sha512-disable", "pbkdf2", "bcrypt", "plain"] {
        let mut broker = prepare("", "");
        assert_contains(&import_and_start(&mut broker, &format!("{hash}.tar.gz"), 0), &["users: 5 "]);
        for name in ["ann", "bob", "root", "ops-1"] {
            assert!(accepts(&broker, user(name, name)), "{hash}: {name}");
        }
        assert!(!accepts(&broker, Connect::v5("c").login("ann", "bob-pw")), "{hash}");
        assert!(!accepts(&broker, Connect::v5("c")), "{hash}");
    }
}

#[test]
fn clients_get_the_decisions_of_emqx() {
    let mut broker = prepare("", "");
    import_and_start(&mut broker, "default.tar.gz", 0);
    assert_decisions(
        &broker,
        "ann   c     publish   1 plant/valve  allow
         ann   kiosk publish   1 plant/valve  deny
         ann   kiosk subscribe 1 plant/valve  allow
         ann   c     subscribe 1 +/valve      deny
         ann   c     subscribe 1 exact/#      allow
         ann   c     subscribe 1 exact/a      deny
         ann   c     publish   1 ann/a        allow
         ann   c     publish   1 bob/a        deny
         ann   c     subscribe 1 dev/c/+      allow
         ann   c     subscribe 1 dev/+/a      deny
         ann   c     subscribe 1 $share/g/ann allow
         ann   c     subscribe 1 $queue/ann   allow
         ann   c     subscribe 1 $queue/bob   deny
         ann   c     publish   1 load/100%    allow
         ann   c     publish   1 near         allow
         ann   c     publish   1 far          deny
         ann   c     subscribe 0 cheap        allow
         ann   c     subscribe 1 cheap        deny
         ann   a     publish   1 both         deny
         bob   b     publish   1 both         allow
         bob   d     publish   1 both         deny
         bob   d     publish   1 plant/bob    allow
         bob   d     publish   2 plant/bob    deny
         bob   d     retain    1 plant/bob    deny
         ops-1 e     subscribe 1 any/#        allow
         ops-1 e     subscribe 1 #            deny
         ops-1 e     subscribe 1 $SYS/a       deny
         ops-1 e     publish   1 plant/valve  deny
         root  f     publish   1 plant/valve  allow",
    );
}

#[test]
fn bans_and_retained_messages_are_imported() {
    let mut broker = prepare("", "");
    assert_contains(
        &import_and_start(&mut broker, "default.tar.gz", 0),
        &["retained messages: 2", "expired bans: 1"],
    );
    for connect in [user("ann", "stolen"), user("ann", "bot-7"), user("mallory", "c")] {
        assert!(!accepts(&broker, connect));
    }
    assert!(accepts(&broker, user("ann", "forgiven")) && accepts(&broker, user("ann", "robot-7")));
    assert_contains(&sh(&broker, "mast ban list"), &["192.0.2.7", "198.51.100.0/24"]);
    let mut ann = user("ann", "web").open_on(Ws::open(tcp(broker.at(WEB_PORT)), "/mqtt"));
    assert_eq!(ann.subscribe("plant/#", 1), 1);
    let mut messages = ann.messages(2);
    ann.assert_quiet();
    messages.sort_by_key(|message| message.topic.clone());
    assert_eq!(messages[0].payload, [7; 70_000]);
    assert_eq!(messages[1].text(), "running");
    assert_eq!(messages[1].props.content_type.as_deref(), Some("text/plain"));
    assert!(messages[0].props.expiry.is_none() && messages[1].props.expiry.is_some());
}

#[test]
fn a_regular_expression_that_lists_names_is_converted_exactly() {
    let acl = r#"{deny, {client, {re, "^(old|test)-"}}, all, ["live"]}.
        {allow, {user, {re, "^(ann|bob)$"}}, all, ["live"]}.
        {deny, all}."#;
    let mut broker = prepare(&format!("authentication = [{BUILT_IN}]"), acl);
    broker.write(
        "users.csv",
        "user_id,password,is_superuser\nann,ann-pw,false\nbob,bob-pw,false\nbobby,bobby-pw,false\n",
    );
    import_and_start(&mut broker, "--acl acl.conf --users users.csv --emqx-version 5.8.9", 0);
    assert_decisions(
        &broker,
        "ann   a      publish 1 live allow
         bob   b      publish 1 live allow
         bobby c      publish 1 live deny
         ann   old-1  publish 1 live deny
         bob   test-1 publish 1 live deny",
    );
}

#[test]
fn text_files_are_imported_and_inexact_rules_grant_less() {
    let acl = r##"{deny, {client, {re, "^test-[0-9]+$"}}, publish, ["live"]}.
        {allow, {user, {re, "^(x|y)+$"}}, all, ["#"]}.
        {allow, {user, "a*"}, all, ["#"]}.
        {allow, all, all, ["secret/${cert_common_name}"]}.
        {deny, all, all, ["secret/#", "zone/${zone}/a"]}."##;
    let mut broker = prepare(&format!("authentication = [{BUILT_IN}]"), acl);
    sh(
        &broker,
        r"printf 'user_id,password,is_superuser\nann,old,true\nann,ann-pw,false\n' > plain.csv
          printf 'user_id,password_hash,salt,is_superuser\nbob,%.64s,salt,true\n' $(printf saltbob-pw | sha256sum | cut -c-64) > hashed.csv",
    );
    let report = import_and_start(
        &mut broker,
        "--acl acl.conf --users plain.csv --users hashed.csv --emqx-version 5.8.9",
        3,
    );
    assert_contains(
        &report,
        &["acl.conf:1: rule: denies more", "acl.conf:2: rule: allows less", "; it is left out"],
    );
    assert_decisions(
        &broker,
        "ann test-1 publish 1 live           deny
         ann c      publish 1 live           allow
         ann c      publish 1 secret/a       deny
         ann c      publish 1 zone/default/a deny
         bob d      publish 1 secret/a       allow",
    );
}

#[test]
fn a_listener_whose_access_control_is_not_converted_refuses_everyone() {
    let database_first =
        format!("authentication = [{{mechanism = password_based, backend = mysql}}, {BUILT_IN}]");
    for (settings, arguments, cause) in [
        (&*database_first, "default.tar.gz --prefer files", "mysql: left out"),
        ("authentication = null", "default.tar.gz --prefer files", "authentication: not in these files"),
        ("listeners.tcp.default.enable_authn = false", "default.tar.gz", "bans of user names"),
        ("", "md5.tar.gz", "user ann: left out"),
        ("listeners.tcp.default.access_rules = [\"deny all\"]", "default.tar.gz", "access_rules"),
        ("listeners.tcp.default.mountpoint = \"${username}/\"", "default.tar.gz", "mountpoint"),
        ("zones.default.mqtt.wildcard_subscription = false", "default.tar.gz", "`wildcard_subscription`"),
        (
            "zones.guest.mqtt.shared_subscription = false\nlisteners.tcp.default.zone = guest",
            "default.tar.gz",
            "`shared_subscription`",
        ),
        ("listeners.tcp.default.zone = elsewhere", "default.tar.gz", "`zone`"),
        ("mqtt.max_clientid_len = 23", "default.tar.gz", "`max_clientid_len`"),
        ("schema_validation.validations = [{name = strict}]", "default.tar.gz", "may drop or redact"),
        ("authenticaton = []", "--acl acl.conf", "did you mean `authentication`"),
        ("exhook.servers = [{name = guard}]", "--acl acl.conf", "exhook"),
    ] {
        let mut broker = prepare(settings, "");
        assert_contains(&import_and_start(&mut broker, arguments, 3), &[cause]);
        assert!(!accepts(&broker, user("ann", "c")) && !accepts(&broker, Connect::v5("c")), "{cause}");
    }
}

#[test]
fn a_zone_keeps_restricting_the_publishes_of_its_listener() {
    let settings =
        "zones.guest.mqtt {retain_available = false, max_qos_allowed = 1, wildcard_subscription = true}
        listeners.tcp.default.zone = guest";
    let mut broker = prepare(settings, "");
    import_and_start(&mut broker, "default.tar.gz", 0);
    assert_decisions(
        &broker,
        "ann  c publish 1 ann/a allow
         ann  c retain  1 ann/a deny
         ann  c publish 2 ann/a deny
         root d retain  1 ann/a deny",
    );
    let mut other_zone = user("ann", "web").open_on(Ws::open(tcp(broker.at(WEB_PORT)), "/mqtt"));
    assert!(other_zone.retain("ann/a", "x", 1) < 0x80);
}

#[test]
fn an_authorization_source_that_is_not_converted_denies() {
    for source in ["redis", "file"] {
        let settings = format!(
            "authorization {{no_match = allow, sources = [{{type = built_in_database}}, {{type = {source}}}]}}"
        );
        let mut broker = prepare(&settings, "");
        assert_contains(
            &import_and_start(&mut broker, "default.tar.gz --prefer files", 3),
            &[&format!("source {source}: left out")],
        );
        assert_decisions(&broker, "ann c publish 1 plant/a allow\n ann c publish 1 other deny");
    }
}

#[test]
fn tokens_and_http_services_keep_deciding() {
    let server = Server::start(|request| {
        let is_known = ["p=ann-pw&u=ann", r#"{"t":"granted"}"#].contains(&request.body.as_str());
        Response::ok(json!({ "result": if is_known { "allow" } else { "ignore" } }))
    });
    let settings = json!({
        "authentication": [
            { "mechanism": "jwt", "algorithm": "hmac-based", "secret": JWT_SECRET, "verify_claims": { "device": "${clientid}" } },
            {
                "mechanism": "password_based", "backend": "http", "url": server.url("/login"),
                "headers": { "Content-Type": "application/x-www-form-urlencoded" },
                "body": { "u": "${username}", "p": "${password}" },
            },
        ],
        "authorization": { "no_match": "deny", "sources": [{ "type": "http", "url": server.url("/acl"), "body": { "t": "${topic}" } }] },
    });
    let mut broker = prepare("", "");
    broker.write("base.hocon", &settings.to_string());
    assert!(!import_and_start(&mut broker, "base.hocon", 0).contains(JWT_SECRET));
    assert_decisions(&broker, "ann c publish 1 granted allow\n ann c publish 1 other deny");
    assert!(!accepts(&broker, user("bob", "d")));
    let token = jwt(JWT_SECRET.as_bytes(), &json!({ "device": "d7" }));
    assert!(accepts(&broker, Connect::v5("d7").login("any", &token)));
    assert!(!accepts(&broker, Connect::v5("d8").login("any", &token)));
}

#[test]
fn a_token_needs_no_expiry_but_must_match_its_user_name() {
    let authenticator = json!({
        "mechanism": "jwt", "algorithm": "hmac-based", "secret": JWT_SECRET, "verify_claims": { "name": "${username}" },
    });
    let mut broker = prepare("", "");
    let settings =
        json!({ "authentication": [authenticator], "authorization": { "no_match": "deny", "sources": [] } });
    broker.write("base.hocon", &settings.to_string());
    import_and_start(&mut broker, "base.hocon", 0);
    let key = jsonwebtoken::EncodingKey::from_secret(JWT_SECRET.as_bytes()).expect("a key");
    let claims = json!({ "name": "ann" });
    let token = jsonwebtoken::encode(&jsonwebtoken::Header::default(), &claims, &key).expect("a token");
    assert!(accepts(&broker, Connect::v5("a").login("ann", &token)));
    assert!(!accepts(&broker, Connect::v5("b").login("bob", &token)));
}

#[test]
fn a_tls_listener_keeps_its_certificates() {
    let mut broker =
        prepare("mqtt.peer_cert_as_username = cn\n", r#"{allow, {user, "dev"}, all, ["a"]}. {deny, all}."#);
    sh(
        &broker,
        r#"new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
           $new -keyout ca.key -out ca.pem -subj /CN=ca
           $new -keyout key.pem -out cert.pem -subj /CN=dev -CA ca.pem -CAkey ca.key \
               -addext subjectAltName=IP:$HOST -addext basicConstraints=CA:FALSE
           printf 'listeners.ssl.default {bind = "%s:25103", ssl_options {verify = verify_peer, keyfile = """%s"""
               certfile = "${EMQX_ETC_DIR}/cert.pem", cacertfile = "etc/ca.pem"}}' $HOST "$(cat key.pem)" >> emqx.conf"#,
    );
    assert_contains(
        &import(&broker, "emqx.conf --acl acl.conf", 3),
        &["listeners.ssl.default: left out", "--etc"],
    );
    // In EMQX, a client of the TCP listener could call itself dev too.
    assert_contains(
        &import_and_start(&mut broker, "--acl acl.conf --etc .", 3),
        &["open decisions: 1", "exactly one common name"],
    );
    let publish = "mast pub -V mqttv5 -h $HOST -p 25103 --cafile ca.pem -q 1 -m x -t a";
    sh(&broker, &format!("{publish} --cert cert.pem --key key.pem && ! {publish}"));
}

#[test]
fn simple_rules_become_connectors() {
    let (sender, requests) = std::sync::mpsc::sync_channel(16);
    let server = Server::start(move |request| {
        sender.try_send(request.clone()).unwrap_or_default();
        Response::ok("")
    });
    let mut broker = prepare(&format!("connectors.http.app.url = \"{}\"", server.url("/")), "");
    sh(&broker, "mv rules.hocon base.hocon");
    let report = import_and_start(&mut broker, "base.hocon default.tar.gz", 3);
    assert_contains(
        &report,
        &["rule copy, action republish: connector", "rule hot, action http:hook: connector"],
    );
    assert!(!report.contains("hidden-pw"));
    assert_contains(
        &sh(&broker, "cat mast.toml"),
        &[
            "kafka_topic = \"readings\"",
            "scram-sha-256",
            r#"["device=client_id", "value=payload.?v", "at=time"]"#,
        ],
    );
    open(&broker, user("root", "plc")).publish("tele/1", "21", 1);
    let request = requests.recv_timeout(std::time::Duration::from_secs(60)).expect("a request");
    let body: Value = serde_json::from_str(&request.body).expect("JSON");
    assert_contains(&request.head, &["post /readings ", "content-type: application/json"]);
    assert_eq!([&body["clientid"], &body["topic"], &body["payload"]], ["plc", "tele/1", "21"]);
}

#[test]
fn a_target_gets_only_what_its_rule_selects() {
    let (sender, requests) = std::sync::mpsc::sync_channel(16);
    let server = Server::start(move |request| {
        sender.try_send(request.clone()).unwrap_or_default();
        Response::ok("")
    });
    let republish = json!({ "function": "republish", "args": { "topic": "copy" } });
    let settings = json!({
        "connectors": {
            "http": { "app": { "url": server.url("/") } },
            "kafka_producer": { "bus": { "bootstrap_hosts": "127.0.0.1:9" } },
        },
        "actions": {
            "http": {
                "fields": { "connector": "app", "parameters": { "path": "/fields" } },
                "bare": { "connector": "app", "parameters": { "path": "/bare", "body": "${payload}" } },
            },
            "kafka_producer": { "keyed": { "connector": "bus", "parameters": { "topic": "readings" } } },
        },
        "rule_engine": { "rules": {
            "a": { "sql": "SELECT payload.t as t FROM 'c/#'", "actions": ["http:fields", "kafka_producer:keyed"] },
            "b": { "sql": "SELECT payload FROM 'c/#'", "actions": ["http:bare", republish] },
        } },
    });
    let mut broker = prepare("", "");
    broker.write("base.hocon", &settings.to_string());
    let report = import_and_start(&mut broker, "base.hocon default.tar.gz", 3);
    assert_contains(
        &report,
        &["connector a-2: disabled", "connector b-3: disabled", "connector b-4: disabled"],
    );
    assert_eq!(sh(&broker, "cat mast.toml").matches("enabled = false").count(), 3);
    open(&broker, user("root", "plc")).publish("c/1", r#"{"t":"warm","pin":7}"#, 1);
    let request = requests.recv_timeout(std::time::Duration::from_secs(60)).expect("a request");
    assert_contains(&request.head, &["post /fields ", "content-type: application/json"]);
    // Every request names its tenant, which says nothing about the message.
    assert!(!request.head.replace("mast-tenant: default", "").contains("mast-"), "{}", request.head);
    assert_eq!(request.body.trim_end(), r#"{"t":"warm"}"#);
}

#[test]
fn a_denied_placeholder_covers_values_with_several_levels() {
    let acl = r#"{deny, all, all, ["dev/${clientid}/key", "by/${username}", "any/+/#"]}."#;
    let mut broker = prepare(&format!("authentication = [{BUILT_IN}]"), acl);
    broker.write("users.csv", "user_id,password,is_superuser\nann,ann-pw,false\nx/y,x/y-pw,false\n");
    assert_contains(
        &import_and_start(&mut broker, "--acl acl.conf --users users.csv --emqx-version 5.8.9", 3),
        &["denies more"],
    );
    assert_decisions(
        &broker,
        "ann a/b publish   1 dev/a/b/key deny
         ann a/b subscribe 1 dev/a/b/key deny
         ann a/b publish   1 other       allow
         ann c   publish   1 dev/c/key   deny
         ann c   publish   1 dev/c/state allow
         ann c   subscribe 1 any/#       deny
         x/y d   publish   1 by/x/y      deny",
    );
}

#[test]
fn a_denied_topic_that_starts_with_an_unknown_value_covers_dollar_topics() {
    let acl = r#"{deny, {client, "a"}, subscribe, ["${client_attrs.site}/key"]}.
        {deny, {client, "b"}, subscribe, ["${zone}/key", "other"]}.
        {allow, all, subscribe, ["$SYS/key"]}."#;
    let mut broker = prepare(&format!("authentication = [{BUILT_IN}]"), acl);
    broker.write("users.csv", "user_id,password,is_superuser\nann,ann-pw,false\n");
    import_and_start(&mut broker, "--acl acl.conf --users users.csv --emqx-version 5.8.9", 3);
    assert_decisions(
        &broker,
        "ann a subscribe 1 $SYS/key deny
         ann b subscribe 1 $SYS/key deny
         ann c subscribe 1 $SYS/key allow
         ann a publish   1 other    allow",
    );
}

#[test]
fn a_token_does_not_escape_restrictions_on_its_connect_user_name() {
    let authenticator = json!({ "mechanism": "jwt", "algorithm": "hmac-based", "secret": JWT_SECRET });
    let settings = format!("authentication = [{authenticator}]");
    let token = jwt(JWT_SECRET.as_bytes(), &json!({ "sub": "other" }));
    let mallory = || Connect::v5("c").login("mallory", &token);

    let mut banned = prepare(&settings, "");
    assert_contains(
        &import_and_start(&mut banned, "default.tar.gz --prefer files", 3),
        &["bans of user names"],
    );
    assert!(!accepts(&banned, mallory()));
    drop(banned);

    let mut denied = prepare(&settings, r#"{deny, {user, "mallory"}, publish, ["a"]}."#);
    import_and_start(&mut denied, "--acl acl.conf --emqx-version 5.8.9", 3);
    assert_eq!(open(&denied, mallory()).publish("a", "x", 1), NOT_AUTHORIZED);
}

#[test]
fn a_service_that_decides_by_unverified_names_is_left_out() {
    let source = json!({ "type": "http", "url": "https://auth.example/acl", "body": { "u": "${username}" } });
    let broker = prepare(&format!("authorization.sources = [{source}]"), "");
    assert_contains(&import(&broker, "emqx.conf", 3), &["source http: left out: it decides by user names"]);
}

#[test]
fn republish_rules_become_local_connectors() {
    let rule = |clause: &str, topic: &str| {
        let action = json!({ "function": "republish", "args": { "topic": topic } });
        json!({ "sql": format!("SELECT * FROM \"in/#\" WHERE {clause}"), "actions": [action] })
    };
    let rules = json!({
        "hot": rule("payload.v>30 and clientid <> 'a or b'", "out/${clientid}/${topic}"),
        "loop": rule("payload.v > 30", "in/again"),
        "odd": rule("abs(payload.v) > 30", "out/odd"),
    });
    let mut broker = prepare(&format!("rule_engine.rules = {rules}"), "");
    assert_contains(
        &import_and_start(&mut broker, "default.tar.gz", 3),
        &["rule loop, action republish: left out", "rule odd, action republish: left out"],
    );
    let mut reader = open(&broker, user("root", "reader"));
    assert_eq!(reader.subscribe("out/#", 1), 1);
    let mut device = open(&broker, user("root", "plc"));
    for payload in [r#"{"v":30}"#, "{}", r#"{"v":31}"#] {
        device.publish("in/1", payload, 1);
    }
    let messages = reader.messages(1);
    assert_eq!(messages[0].topic, "out/plc/in/1");
    assert_eq!(messages[0].text(), r#"{"v":31}"#);
}

#[test]
fn a_listener_on_all_ipv6_addresses_also_serves_ipv4_unless_another_one_does() {
    let broker = prepare(
        "listeners.tcp.both.bind = \"[::]:25110\"
         listeners.tcp.four.bind = \"0.0.0.0:25111\"
         listeners.tcp.six.bind = \"[::]:25111\"",
        "",
    );
    assert_eq!(import(&broker, "emqx.conf default.tar.gz", 0).matches("as ::ffff:ADDRESS").count(), 1);
    let hosts = |name: &str| {
        sh(&broker, &format!("grep -A 9 -F '[listener.tcp_{name}]' out/mast.toml | grep -m 1 ^bind"))
    };
    assert_contains(&hosts("both"), &[r#"["::", "0.0.0.0"]"#]);
    assert_contains(&hosts("six"), &[r#"["::"]"#]);
}

#[test]
fn an_offline_session_gets_qos_0_messages_unless_emqx_dropped_them() {
    for (settings, expected) in [("", "qos 0"), ("mqtt.mqueue_store_qos0 = false", "qos 1")] {
        let mut broker = prepare(settings, "");
        import_and_start(&mut broker, "default.tar.gz", 0);
        let device = || open(&broker, user("root", "device").persistent());
        let mut first = device();
        first.subscribe("command", 1);
        first.disconnect();
        let mut sender = open(&broker, user("root", "sender"));
        sender.publish("command", "qos 0", 0);
        sender.publish("command", "qos 1", 1);
        assert_eq!(device().message().text(), expected);
    }
}

#[test]
fn a_key_that_is_left_from_emqx_4_gets_a_note_and_opens_nothing() {
    let mut broker = prepare("allow_anonymous = true\nacl_nomatch = allow", "");
    let report = import_and_start(&mut broker, "default.tar.gz", 0);
    assert_contains(&report, &["allow_anonymous", "acl_nomatch", "EMQX ignores it since version 5"]);
    assert!(accepts(&broker, user("ann", "ann")));
    assert!(!accepts(&broker, Connect::v5("c")));
}
