//! `mast import emqx`: user files, the files in EMQX's `etc`, and the reasons in the report.

use super::emqx::{accepts, assert_decisions, import, import_and_start, prepare, user};
use crate::support::{assert_contains, sh};
use mast_tests::Connect;
use serde_json::json;

const BUILT_IN: &str = "authentication = [{mechanism = password_based, backend = built_in_database}]\n";
const ACL: &str = r#"{allow, all, all, ["a"]}. {deny, all}."#;

#[test]
fn users_come_from_json_and_spreadsheets_and_duplicates_are_reported() {
    let mut broker = prepare(BUILT_IN, ACL);
    let digest = sh(&broker, "printf saltbob-pw | sha256sum | cut -c-64");
    let users = json!([
        { "user_id": "ann", "password": "old", "is_superuser": true },
        { "user_id": "bob", "password_hash": digest.trim(), "salt": "salt", "is_superuser": true },
        { "user_id": "eve", "password": "eve-pw", "namespace": "other" },
    ]);
    broker.write("users.json", &users.to_string());
    broker.write(
        "users.csv",
        "sep=;\r\nDevices;;;\r\nUser ID;Password;IS_SUPERUSER;\r\n\"ann\";ann-pw;FALSE;\r\n;;;\r\ncy;cy-pw;TRUE;\r\n",
    );
    assert_contains(
        &import_and_start(&mut broker, "--acl acl.conf --users users.json --users users.csv", 3),
        &[
            "users: 3 ",
            "can also log in as default:NAME",
            "users.json: user ann: a duplicate of the entry in users.csv:4",
            "users.csv:6: user cy: not a superuser",
            "user eve: left out: namespaces",
        ],
    );
    assert_decisions(&broker, "ann a publish 1 b deny\n bob b publish 1 b allow\n cy c publish 1 b deny");
    assert!(!accepts(&broker, user("eve", "e")));
}

#[test]
fn quotes_and_unusual_spaces_are_part_of_a_password_in_a_file_that_emqx_can_read() {
    let mut broker = prepare(BUILT_IN, ACL);
    broker.write("emqx.csv", "user_id,password\nann,\"ann-pw\"\ncy, cy-pw\u{a0} \n");
    broker.write("spreadsheet.csv", "user_id,password\nbob,\"b,pw\"\n");
    assert_contains(
        &import_and_start(&mut broker, "--acl acl.conf --users emqx.csv --users spreadsheet.csv", 3),
        &[
            "emqx.csv:2: user ann: quotes are part of",
            "spreadsheet.csv: quotes: removed",
            "X-Forwarded-For has an invalid address",
        ],
    );
    assert!(!accepts(&broker, user("cy", "c")));
    assert!(accepts(&broker, Connect::v5("c").login("cy", "cy-pw\u{a0}")));
    assert!(!accepts(&broker, user("ann", "a")));
    assert!(accepts(&broker, Connect::v5("a").login("ann", "\"ann-pw\"")));
    assert!(accepts(&broker, Connect::v5("b").login("bob", "b,pw")));
}

#[test]
fn etc_supplies_the_files_at_their_default_paths() {
    let mut broker = prepare(BUILT_IN, ACL);
    sh(
        &broker,
        r#"mkdir -p copy/certs; mv acl.conf copy
           printf 'user_id,password\ncy,cy-pw\ncy,later\n' > copy/auth-built-in-db-bootstrap.csv
           new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
           $new -keyout ca.key -out ca.pem -subj /CN=ca
           $new -keyout copy/certs/key.pem -out copy/certs/cert.pem -subj /CN=broker -CA ca.pem -CAkey ca.key \
               -addext subjectAltName=IP:$HOST -addext basicConstraints=CA:FALSE
           printf 'listeners {ssl.default.bind = "%s:25103", wss.default.enable = false}' $HOST > base.hocon"#,
    );
    // The export lacks cy, so that user was deleted.
    assert_contains(&import(&broker, "emqx.conf default.tar.gz --etc copy", 0), &["users: 5 "]);
    assert_contains(&sh(&broker, "cat out/mast.toml"), &["[listener.wss_default.tls]"]);

    assert_contains(
        &import_and_start(&mut broker, "base.hocon --etc copy", 3),
        &["csv:3: user cy: a duplicate"],
    );
    assert_decisions(&broker, "cy c publish 1 a allow\n cy c publish 1 b deny");
    sh(&broker, "mast pub -V mqttv5 -h $HOST -p 25103 --cafile ca.pem -u cy -P cy-pw -q 1 -m x -t a");
}

#[test]
fn the_report_names_the_cause() {
    let broker = prepare(BUILT_IN, ACL);
    broker.write("users.csv", "user_id,password\nann,ann-pw\n");
    broker.write("headless.csv", "ann,ann-pw,,true\n");
    for (settings, cause) in [
        ("", "the file is empty"),
        (
            r#"authentication.1 {backend = http, url = "http://127.0.0.1:9/", headers.x-zone = "${zone}"}"#,
            "a header with an unknown placeholder",
        ),
        (
            r#"authorization.sources = [{type = http, url = "http://127.0.0.1:9/", body {"${topic}" = a}}]"#,
            "a placeholder in the name",
        ),
        ("authentication.1 {backend = redis, precondition = a}", "redis: left out: mast cannot query it"),
        ("authentication.1 {bootstrap_file = etc/users.csv, bootstrap_type = hash}", "match bootstrap_type"),
        ("authentication.1.bootstrap_file = etc/headless.csv", "headless.csv: the first line must be"),
        ("authentication_settings.ignore_backend_failures = true", "while an authenticator fails"),
        ("authentication = [{mechanism = cinfo}]", "mast has no authenticator of this kind"),
        ("authentication.1.bootstrap_file = etc/absent.csv", "bootstrap_file: left out: ./absent.csv"),
        ("authorization.sources = [{type = file, path = data/authz/acl.conf}]", "is outside EMQX's etc"),
        ("authorization.sources = [{type = file, path = etc/../acl.conf}]", "is outside EMQX's etc"),
        ("authorization.sources = [{type = redis}, {type = file}]", "follows a source that is not converted"),
        (
            r#"rule_engine.rules.a {sql = "SELECT * FROM '$events/message_dropped'", actions = ["http:a"]}"#,
            "it reads events",
        ),
        (
            r#"rule_engine.rules.a {sql = "SELECT * FROM 'a'",
               actions = [{function = republish, args {topic = b, mqtt_properties {}, direct_dispatch = true}}]}"#,
            "direct_dispatch is not converted",
        ),
    ] {
        broker.write("more.conf", settings);
        assert_contains(&import(&broker, "emqx.conf more.conf --etc .", 3), &[cause]);
    }
}

#[test]
fn the_report_names_the_differences_in_the_protocol() {
    let broker = prepare("authentication = []", ACL);
    let report = import(&broker, "emqx.conf --etc .", 0);
    assert_contains(
        &report,
        &["invalid packets: ", "CONNACK codes: ", "overlapping subscriptions: ", "message order: "],
    );
    let settings = [
        "payload_format_check = false",
        "keep_alive_off = true",
        "max_inflight = 32",
        "trusted_proxies = [\"127.0.0.0/8\"",
    ];
    assert_contains(&sh(&broker, "cat out/mast.toml"), &settings);
    assert!(!report.contains("login responses: "), "{report}");

    broker.write(
        "more.conf",
        r#"authentication = [{mechanism = password_based, backend = http, url = "http://127.0.0.1:9/"}]"#,
    );
    let older = import(&broker, "emqx.conf more.conf --etc . --emqx-version 5.5.0", 0);
    assert_contains(&older, &["login responses: ", "login requests: ", "takeovers: ", "retry_interval: "]);
    assert_contains(&sh(&broker, "cat out/mast.toml"), &["accept: application/json"]);
    let newer = import(&broker, "emqx.conf --etc . --emqx-version 6.3.0", 0);
    assert!(newer.contains("message queues: ") && !newer.contains("takeovers: "), "{newer}");
}

#[test]
fn a_grant_to_a_user_name_that_nobody_verifies_needs_a_decision() {
    for (rule, exit_code) in [
        (r#"{allow, {user, "ann"}, publish, ["a"]}"#, 3),
        (r#"{allow, all, publish, ["a/${username}"]}"#, 3),
        (r#"{allow, {username, {re, "^dashboard$"}}, subscribe, ["$SYS/#"]}"#, 0),
    ] {
        let broker = prepare("authentication = []", &format!("{rule}. {{deny, all}}."));
        let report = import(&broker, "emqx.conf --etc .", exit_code);
        assert_eq!(report.contains("allows less than in EMQX"), exit_code == 3, "{report}");
    }
}

#[test]
fn a_rule_or_a_bridge_that_would_carry_nothing_needs_a_decision() {
    let broker =
        prepare("authentication = []", r#"{allow, all, publish, ["a/${client_attrs.site}"]}. {deny, all}."#);
    broker.write(
        "more.conf",
        r#"mqtt {client_attrs_init = [{expression = clientid, set_as_attr = site}], max_qos_allowed = 1}
           bridges.webhook.w {url = "http://127.0.0.1:9/", local_topic = "t/#"}"#,
    );
    assert_contains(
        &import(&broker, "emqx.conf more.conf --etc .", 3),
        &["only client_attrs_init sets", "its local_topic are not sent", "granted the QoS that it requests"],
    );
}

#[test]
fn certificates_are_found_beside_etc() {
    let broker = prepare("", ACL);
    sh(
        &broker,
        "mkdir -p etc data/certs; mv acl.conf emqx.conf etc; openssl req -x509 -newkey ec -nodes -subj /CN=broker \
         -pkeyopt ec_paramgen_curve:P-256 -keyout data/certs/key-1 -out data/certs/cert-1",
    );
    for root in ["", "./", "/opt/emqx/"] {
        let files = format!(r#"certfile = "{root}data/certs/cert-1", keyfile = "{root}data/certs/key-1""#);
        broker.write("tls.conf", &format!("listeners.ssl.default.ssl_options {{{files}}}"));
        for etc in ["etc", "etc/", "$PWD/etc"] {
            import(&broker, &format!("etc/emqx.conf tls.conf --etc {etc}"), 0);
            sh(&broker, r#"grep -F "$PWD/data/certs/cert-1" out/mast.toml"#);
        }
        sh(&broker, "cd etc; mast import emqx emqx.conf ../tls.conf --etc . --dry-run");
        let report = import(&broker, "etc/emqx.conf tls.conf --acl etc/acl.conf", 3);
        assert_contains(&report, &["listeners.ssl.default: left out: certfile"]);
    }
}

#[test]
fn the_report_says_when_rules_get_a_tokens_user_instead_of_the_one_in_connect() {
    for (claims, is_reported) in [("{}", true), (r#"{name = "${username}"}"#, false)] {
        let secret = "x".repeat(32);
        let jwt =
            format!("mechanism = jwt, algorithm = hmac-based, secret = {secret}, verify_claims = {claims}");
        let report = import(&prepare(&format!("authentication = [{{{jwt}}}]"), ACL), "emqx.conf --etc .", 0);
        assert_eq!(report.contains("the user name sent with a token: "), is_reported, "{report}");
    }
}
