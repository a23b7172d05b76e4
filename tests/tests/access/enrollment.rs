//! Devices create their own users with one-time and factory codes.

use crate::support::{JWT_SECRET, assert_contains, edge, login, node_and_cluster, sh, sh_fails};
use mast_tests::certs::{self, Authority};
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Connect};
use serde_json::{Value, json};

const WRONG: u8 = 0x86;
const SECRET: &str = "0123456789abcdef";
const OTHER: &str = "another-device-secret";
const DOTTED: &str = "a.secret.with.dots";
const NO_USERS: [&str; 0] = [];

/// An enrollment's name and code.
struct Code {
    name: String,
    text: String,
}

impl Code {
    fn create(broker: &Broker, arguments: &str) -> Code {
        let output = sh(broker, &format!("mast enrollment create {arguments} --json"));
        let created: Value = serde_json::from_str(&output).expect("JSON");
        let field = |name: &str| created[name].as_str().expect("a text").to_owned();
        Code { name: field("name"), text: field("code") }
    }

    fn login(&self, connect: Connect, secret: &str) -> Connect {
        connect.login(&format!("_enroll:{}", self.name), &format!("{}.{secret}", self.text))
    }

    /// The reason code of the CONNACK.
    fn enroll(&self, broker: &Broker, serial: &str, secret: &str) -> u8 {
        self.login(Connect::v5(serial), secret).attempt(broker).1.reason()
    }
}

fn own_login(broker: &Broker, serial: &str, user: &str, secret: &str) -> u8 {
    Connect::v5(serial).login(user, secret).attempt(broker).1.reason()
}

fn users(broker: &Broker, tenant: &str) -> Vec<String> {
    Api::bootstrap(broker).get(&format!("/api/v1/tenants/{tenant}/users")).items("name")
}

#[test]
fn a_one_time_code_gives_one_device_its_own_login() {
    for mut broker in node_and_cluster("") {
        sh(&broker, "mast tenant create acme; mast tenant create globex");
        let kit = Code::create(&broker, "-t acme kit --uses 1 --expires-in 7d --groups sensors");
        let namesake = Code::create(&broker, "-t globex kit");
        assert_eq!(login(&broker, "nobody", "pw"), WRONG, "an enrollment counts as an authenticator");

        let (_device, connack) = kit.login(Connect::v5("SN1"), DOTTED).attempt(&broker);
        assert_eq!(connack.reason(), 0);
        assert_eq!(Vec::from_iter(connack.props().user_properties()), [("mast-login", "acme:SN1")]);
        assert_eq!(kit.enroll(&broker, "SN1", DOTTED), 0);
        assert_eq!(kit.enroll(&broker, "SN1", OTHER), WRONG);
        assert_eq!(kit.enroll(&broker, "SN2", DOTTED), WRONG);
        assert_eq!(namesake.enroll(&broker, "SN2", SECRET), 0);
        for (result, count) in [("enrolled", 2.0), ("repeated", 1.0), ("refused", 2.0)] {
            assert_eq!(broker.metric(&format!("mast_enrollments_total{{result=\"{result}\"}}")), count);
        }

        broker.restart();
        assert_eq!(own_login(&broker, "SN1", "acme:SN1", DOTTED), 0);
        assert_eq!(own_login(&broker, "SN2", "acme:SN1", DOTTED), 0x85);
        assert_eq!(kit.enroll(&broker, "SN3", SECRET), WRONG);
        assert_eq!(users(&broker, "acme"), ["SN1"]);
        assert_eq!(users(&broker, "globex"), ["SN2"]);
        let shown = sh(&broker, "mast enrollment show kit -t acme; mast user show SN1 -t acme");
        assert_contains(&shown, &["state: used", "used: 1", "groups: sensors"]);

        sh(&broker, "mast enrollment delete kit -t acme");
        kit.login(Connect::v311("SN1"), DOTTED).open(&broker).ping();
        let audit = Api::bootstrap(&broker).get("/api/v1/audit").text;
        assert_contains(&audit, &["enrollment/acme/kit", "user/acme/SN1", "_enroll:kit"]);
        assert!(!audit.contains("digest") && !audit.contains(&kit.text) && !broker.log().contains(&kit.text));
        sh(&broker, &format!("! grep -rqa -e {} -e {DOTTED} {}", kit.text, broker.data_dir().display()));
        sh(&broker, "mast user disable SN1 -t acme");
        assert_eq!(kit.enroll(&broker, "SN1", DOTTED), WRONG);
    }
}

#[test]
fn a_tenants_code_has_one_use_by_default() {
    let broker = Broker::start();
    let of_command = Code::create(&broker, "-t default command");
    let created =
        Api::bootstrap(&broker).post("/api/v1/tenants/default/enrollments", &json!({ "name": "api" })).ok();
    let of_api = Code { name: "api".to_owned(), text: created["code"].as_str().expect("a code").to_owned() };
    let of_file = Code { name: "file".to_owned(), text: format!("acme-{}", "7".repeat(32)) };
    sh(&broker, "mkdir -p git/tenants");
    broker.write("git/tenants/acme.toml", "[enrollment.file]\nsecret = { env = 'CODE' }\n");
    sh(&broker, &format!("CODE={} mast apply -f git", of_file.text));
    for code in [of_command, of_api, of_file] {
        let reasons = [1, 2].map(|number| code.enroll(&broker, &format!("{}-{number}", code.name), SECRET));
        assert_eq!(reasons, [0, WRONG], "{}", code.name);
    }
}

#[test]
fn an_enrolled_device_gets_only_what_a_rule_allows() {
    let by_default = Broker::with("[auth]\ndefault_access = 'allow'");
    for mut broker in node_and_cluster("").chain([by_default]) {
        sh(&broker, "mast tenant create acme; echo pw | mast user create ann -t acme");
        let kit = Code::create(&broker, "-t acme kit");
        let mut device = kit.login(Connect::v5("SN1"), SECRET).open(&broker);
        assert_eq!([device.subscribe("#", 1), device.publish("devices/SN2/state", "x", 1)], [0x87; 2]);
        device.disconnect();

        broker.restart();
        let mut device = Connect::v5("SN1").login("acme:SN1", SECRET).open(&broker);
        assert_eq!([device.subscribe("#", 1), device.publish("devices/SN1/state", "x", 1)], [0x87; 2]);
        assert_eq!(Connect::v5("panel").login("acme:ann", "pw").open(&broker).subscribe("other", 1), 1);

        broker.write("rules.json", r#"{"rules": [{"effect": "allow", "topics": ["devices/%u/#"]}]}"#);
        sh(&broker, "mast rule set -t acme rules.json");
        assert!(device.publish("devices/SN1/state", "x", 1) < 0x80);
        assert_eq!(device.publish("devices/SN2/state", "x", 1), 0x87);
        sh(&broker, "mast rule delete -t acme");
        assert_eq!(device.publish("devices/SN1/state", "x", 1), 0x87);
    }
}

#[test]
fn only_an_assigned_name_gets_the_rules_for_that_name() {
    let mut broker = Broker::prepared();
    broker.write("acl", "user backend-1\ntopic of-file\nuser backend-2\ntopic of-file\n");
    broker.configure("[auth]\nacl_file = '{dir}/acl'");
    broker.launch();
    let rules = json!({ "rules": [
        { "effect": "deny", "topics": ["common/denied"], "users": ["backend-*"] },
        { "effect": "allow", "topics": ["common/#"], "users": ["*"], "client_ids": ["%u"] },
        { "effect": "allow", "topics": ["of-user"], "users": ["backend-1", "backend-2"] },
        { "effect": "allow", "topics": ["of-pattern"], "users": ["backend-*"] },
        { "effect": "allow", "topics": ["of-client"], "client_ids": ["backend-*"] },
    ]});
    Api::bootstrap(&broker).put("/api/v1/tenants/default/rules", &rules).ok();
    let kit = Code::create(&broker, "-t default kit");
    let factory = Code::create(&broker, "factory");
    sh(&broker, "mast enrollment assign factory backend-2 -t default");
    let allowed = |connect: Connect| {
        let mut device = connect.open(&broker);
        let mut topics = vec!["common/denied", "common/a", "of-user", "of-pattern", "of-client", "of-file"];
        topics.retain(|topic| device.publish(topic, "x", 1) < 0x80);
        topics
    };
    assert_eq!(allowed(kit.login(Connect::v5("backend-1"), SECRET)), ["common/a"]);
    assert_eq!(
        allowed(factory.login(Connect::v5("backend-2"), SECRET)),
        ["common/a", "of-user", "of-pattern", "of-client", "of-file"]
    );
    sh(&broker, "mast enrollment unassign factory backend-2");
    assert_eq!(allowed(Connect::v5("backend-2").login("default:backend-2", SECRET)), ["common/a"]);
}

#[test]
fn a_device_cannot_choose_a_name_that_gives_it_the_topics_of_a_token_user() {
    let broker = Broker::with("");
    sh(&broker, "mast tenant create acme");
    let api = Api::bootstrap(&broker);
    let set_rules = |rules: Value| api.put("/api/v1/tenants/acme/rules", &json!({ "rules": rules })).ok();
    set_rules(json!([{ "effect": "allow", "topics": ["own/%u/#"] }]));
    let kit = Code::create(&broker, "-t acme kit --uses 5 --groups devices");
    let factory = Code::create(&broker, "factory");
    assert_eq!(kit.enroll(&broker, "SN1", SECRET), 0);
    sh(
        &broker,
        &format!(
            "mast identity set -t acme jwt issuer=own algorithms=HS256 audience=mast secret={JWT_SECRET}"
        ),
    );
    sh(&broker, "mast enrollment assign factory SN2 -t acme");

    assert_eq!(kit.enroll(&broker, "ann", SECRET), WRONG);
    assert_eq!([kit.enroll(&broker, "SN1", SECRET), factory.enroll(&broker, "SN2", SECRET)], [0; 2]);
    set_rules(json!([
        { "effect": "allow", "topics": ["devices/%u/#"], "groups": ["devices"] },
        { "effect": "allow", "topics": ["own/%u/#"], "groups": ["people"] },
    ]));
    assert_eq!(kit.enroll(&broker, "SN3", SECRET), 0);
}

#[test]
fn only_an_assigned_name_takes_a_client_id_from_other_users() {
    let mut broker = Broker::start();
    sh(&broker, "echo pw | mast user create app");
    let kit = Code::create(&broker, "-t default kit --uses 3");
    let factory = Code::create(&broker, "factory");
    let app = |id: &str| Connect::v5(id).login("app", "pw");
    let mut backend = app("backend").open(&broker);
    assert_eq!(kit.enroll(&broker, "backend", SECRET), 0x87);
    backend.ping();
    backend.disconnect();

    sh(&broker, "mast enrollment assign factory assigned -t default");
    for (code, serial) in [(&factory, "assigned"), (&kit, "confirmed"), (&kit, "stolen")] {
        code.login(Connect::v5(serial), SECRET).open(&broker).disconnect();
    }
    sh(&broker, "mast user set confirmed --client-id confirmed");
    broker.restart();
    app("backend").open(&broker).disconnect();
    for id in ["assigned", "confirmed"] {
        app(id).expect_refusal(&broker, 0x87);
    }
    let revoked =
        Api::bootstrap(&broker).post("/api/v1/tenants/default/devices/stolen/revoke", &json!({})).ok();
    assert_eq!(revoked["user"], "stolen");
}

#[test]
fn a_connected_device_loses_the_trust_in_its_name_with_its_assignment() {
    let broker = Broker::with("[auth]\nrecheck_interval = '1h'");
    let factory = Code::create(&broker, "factory");
    sh(&broker, "mast enrollment assign factory SN1 -t default; echo pw | mast user create ann");
    let mut device = factory.login(Connect::v5("SN1"), SECRET).open(&broker);
    // The end of this connection shows that the checks after the enrollment are over.
    let mut other = Connect::v5("other").login("ann", "pw").open(&broker);
    sh(&broker, "mast user delete ann");
    other.expect_end(0x87);
    device.ping();
    sh(&broker, "mast enrollment unassign factory SN1");
    device.expect_end(0x87);
}

#[test]
fn a_factory_code_enrolls_each_assigned_serial_number_once() {
    for broker in node_and_cluster("") {
        sh(&broker, "mast tenant create acme; mast tenant create globex");
        let factory = Code::create(&broker, "factory");
        assert_eq!(factory.enroll(&broker, "SN1", SECRET), WRONG);
        sh(
            &broker,
            "mast enrollment assign factory SN1 -t acme; mast enrollment assign factory SN2 -t globex",
        );
        assert_contains(&sh(&broker, "mast enrollment assign factory SN1 -t acme"), &["nothing changed"]);
        assert_contains(&sh_fails(&broker, "mast enrollment assign factory SN1 -t globex"), &["tenant acme"]);
        for _ in 0..2 {
            assert_eq!(factory.enroll(&broker, "SN1", SECRET), 0);
        }
        assert_eq!(own_login(&broker, "SN1", "acme:SN1", SECRET), 0);

        sh(&broker, "mast user delete SN1 -t acme");
        assert_eq!(factory.enroll(&broker, "SN1", OTHER), WRONG);
        sh(&broker, "mast enrollment assign factory SN1 -t acme");
        assert_eq!(factory.enroll(&broker, "SN1", OTHER), 0);

        sh(&broker, "mast tenant delete globex --wait; mast tenant create globex");
        assert_eq!(factory.enroll(&broker, "SN2", SECRET), WRONG);
        assert_eq!(
            Api::bootstrap(&broker).get("/api/v1/enrollments/factory/assignments").items("serial"),
            ["SN1"]
        );
        assert_eq!(users(&broker, "globex"), NO_USERS);
    }
}

#[test]
fn a_refused_device_creates_nothing() {
    let broker = Broker::with(
        "[listener.main]\nbind = ['{ip}']\n\
         [listener.side]\nbind = ['{ip}']\nport = 1884\ntenant = 'default'",
    );
    sh(&broker, "mast tenant create acme");
    let expired = Code::create(&broker, "-t acme brief --expires-in 1");
    let kit = Code::create(&broker, "-t acme kit");
    sh(&broker, "echo pw | mast user create ann -t acme; mast ban add --user lost -t acme");
    broker.until("the expiry", || sh(&broker, "mast enrollment show brief -t acme").contains("expired"));
    let wrong = Code { name: kit.name.clone(), text: expired.text.clone() };
    let unknown = Code { name: "unknown".to_owned(), text: kit.text.clone() };
    for (code, serial, secret) in [
        (&expired, "SN1", SECRET),
        (&wrong, "SN1", SECRET),
        (&unknown, "SN1", SECRET),
        (&kit, "SN1", ""),
        (&kit, "SN1", "1"),
        (&kit, "SN1", &SECRET[1..]),
        (&kit, "ann", SECRET),
    ] {
        let (_, connack) = code.login(Connect::v5(serial), secret).attempt(&broker);
        assert_eq!(connack.reason(), WRONG, "{} {serial}", code.name);
        assert!(connack.props().raw().is_empty(), "{connack:?}");
    }
    for serial in ["", "SN*", "a/b", "console:ann"] {
        assert_eq!(kit.enroll(&broker, serial, SECRET), 0x85, "{serial}");
    }
    assert_eq!(kit.enroll(&broker, "lost", SECRET), 0x8A);
    let side = std::net::TcpStream::connect(broker.at(1884)).expect("the listener");
    assert_eq!(kit.login(Connect::v5("SN1"), SECRET).attempt_on(side).1.reason(), 0x87);
    sh(&broker, "mast tenant suspend acme");
    assert_eq!(kit.enroll(&broker, "SN1", SECRET), 0x8A);
    sh(&broker, "mast tenant resume acme");
    assert_eq!(users(&broker, "acme"), ["ann"]);
    assert_eq!(login(&broker, "acme:ann", "pw"), 0);
    assert_contains(&sh(&broker, "mast enrollment show kit -t acme"), &["used: 0"]);

    for arguments in ["kit", "a/b", "new --uses 0", "new --expires-in 0", "new --attribute site=a/b"] {
        sh_fails(&broker, &format!("mast enrollment create -t acme {arguments}"));
    }
    assert_eq!(
        Api::bootstrap(&broker).get("/api/v1/tenants/acme/enrollments").items("name"),
        ["brief", "kit"]
    );
    assert_eq!(kit.enroll(&broker, "SN1", SECRET), 0);
}

#[test]
fn guesses_are_limited_like_failed_logins() {
    let broker = Broker::with("[limits]\nlogin_rate_per_source = 1");
    let kit = Code::create(&broker, "-t default kit");
    assert_eq!(kit.enroll(&broker, "SN1", SECRET), 0);
    let guess = Code { name: kit.name.clone(), text: "default-guess".to_owned() };
    let mut reasons = (0..1000).map(|number| guess.enroll(&broker, &format!("guess{number}"), SECRET));
    assert_eq!(reasons.find(|reason| *reason != WRONG), Some(0x9F));
}

#[test]
fn a_device_enrolls_over_tls() {
    let broker = Broker::start();
    let authority = Authority::new("ca");
    let ip = broker.address().ip();
    let pair = authority.server(ip);
    let tls = json!({ "cert_pem": pair.cert, "key_pem": pair.key });
    let listener = json!({ "name": "tls", "kind": "mqtt", "bind": [ip], "port": 8883, "tls": tls });
    Api::bootstrap(&broker).post("/api/v1/listeners", &listener).ok();
    let kit = Code::create(&broker, "-t default kit");
    let tcp = std::net::TcpStream::connect(broker.at(8883)).expect("the listener");
    let stream = certs::connect(&certs::client_config(&authority.pem, None), tcp);
    kit.login(Connect::v5("SN1"), SECRET).open_on(stream).ping();
    assert_eq!(users(&broker, "default"), ["SN1"]);
}

#[test]
fn racing_edges_enroll_exactly_as_many_devices_as_the_code_has_uses() {
    let servers = Servers::start(1);
    let edges = ["a", "b"].map(|name| edge(&servers, name, 2, ""));
    let mut enrolled = Vec::new();
    for (round, uses) in [1, 1, 3].into_iter().enumerate() {
        let kit = Code::create(&edges[0], &format!("-t default kit{round} --uses {uses}"));
        let serials = Vec::from_iter((0..6).map(|number| format!("SN{round}-{number}")));
        let clients = Vec::from_iter(
            serials
                .iter()
                .zip(edges.iter().cycle())
                .map(|(serial, node)| kit.login(Connect::v5(serial), SECRET).start_on(node.tcp())),
        );
        let mut accepted = 0;
        for (number, mut client) in clients.into_iter().enumerate() {
            let reason = client.recv().reason();
            assert!([0, WRONG].contains(&reason), "{reason:#x}");
            if reason == 0 {
                let serial = &serials[number];
                assert_eq!(
                    own_login(&edges[(number + 1) % 2], serial, &format!("default:{serial}"), SECRET),
                    0
                );
                enrolled.push(serial.clone());
                accepted += 1;
            }
        }
        assert_eq!(accepted, uses);
    }
    assert_eq!(users(&edges[0], "default"), enrolled);

    // An edge that cannot reach the store may have missed the code.
    servers.kill(0);
    let unknown = Code { name: "unknown".to_owned(), text: "default-code".to_owned() };
    assert_eq!(unknown.enroll(&edges[1], "SN1", SECRET), 0x88);
}

#[test]
fn apply_keeps_enrolled_users_and_use_counts() {
    let broker = Broker::start();
    let kit = Code { name: "kit".to_owned(), text: format!("acme-{}", "7".repeat(32)) };
    sh(&broker, "mkdir -p git/tenants");
    let apply = |code: &str, uses: u32| {
        broker.write(
            "git/tenants/acme.toml",
            &format!("[enrollment.kit]\nsecret = {{ env = 'CODE' }}\nuses = {uses}\n"),
        );
        format!("CODE={code} mast apply -f git --prune")
    };
    assert_contains(&sh_fails(&broker, &apply(&kit.text.replace("acme", "globex"), 1)), &["a code is acme-"]);
    assert!(!sh(&broker, &apply(&kit.text, 1)).contains(&kit.text));
    assert_eq!(kit.enroll(&broker, "SN1", SECRET), 0);
    assert_eq!(sh(&broker, &apply(&kit.text, 1)), "No changes.\n");
    let exported = sh(&broker, "mast export out; cat out/tenants/acme.toml");
    assert!(!exported.contains("SN1") && !exported.contains("enrollment"), "{exported}");

    sh(&broker, &apply(&kit.text, 2));
    assert_eq!(["SN2", "SN3"].map(|serial| kit.enroll(&broker, serial, SECRET)), [0, WRONG]);
    sh(&broker, &format!("mast user delete SN2 -t acme; echo {SECRET} | mast user create SN2 -t acme"));
    assert_eq!(kit.enroll(&broker, "SN2", SECRET), WRONG);
    sh(&broker, &apply(&kit.text, 2));
    assert_eq!(users(&broker, "acme"), ["SN1"]);
}

#[test]
fn a_backup_keeps_codes_use_counts_and_assignments() {
    let mut broker = Broker::start();
    sh(&broker, "mast tenant create acme");
    let kit = Code::create(&broker, "-t acme kit --uses 1");
    let factory = Code::create(&broker, "factory");
    sh(&broker, "mast enrollment assign factory SN2 -t acme");
    assert_eq!(kit.enroll(&broker, "SN1", SECRET), 0);
    sh(&broker, "mast backup acme.backup --tenant acme; mast tenant delete acme --wait");
    assert_eq!(kit.enroll(&broker, "SN1", SECRET), WRONG);
    assert!(broker.terminate().success());
    sh(&broker, &format!("mast restore acme.backup --data-dir {} --force", broker.data_dir().display()));
    broker.launch();
    assert_eq!(["SN1", "SN3"].map(|serial| kit.enroll(&broker, serial, SECRET)), [0, WRONG]);
    assert_eq!(factory.enroll(&broker, "SN2", SECRET), 0);
}

#[test]
fn a_device_that_enrolls_inherits_no_queue() {
    for mut broker in node_and_cluster("") {
        broker.write("rules.json", r#"{"rules": [{"effect": "allow", "topics": ["commands"]}]}"#);
        sh(&broker, "mast tenant create acme; mast rule set -t acme rules.json");
        sh(&broker, "for name in SN1 other; do echo pw | mast user create -t acme $name; done");
        let kit = Code::create(&broker, "-t acme kit --uses 4");
        let persistent = |serial: &str| Connect::v5(serial).persistent();
        for connect in [
            persistent("SN1").login("acme:SN1", "pw"),
            persistent("SN2").login("acme:other", "pw"),
            kit.login(persistent("SN3"), OTHER),
        ] {
            let mut former = connect.open(&broker);
            assert_eq!(former.subscribe("commands", 1), 1);
            former.disconnect();
        }
        let command = json!({ "topic": "commands", "payload": "unlock", "qos": 1 });
        Api::bootstrap(&broker).post("/api/v1/tenants/acme/publish", &command).ok();
        sh(&broker, "mast user delete -t acme SN1 other SN3");
        broker.restart();

        for serial in ["SN1", "SN2", "SN3"] {
            let mut device = kit.login(persistent(serial), SECRET).open(&broker);
            assert!(!device.connack().session_present(), "{serial}");
            device.assert_quiet();
            device.disconnect();
            let own = persistent(serial).login(&format!("acme:{serial}"), SECRET);
            for connect in [own, kit.login(persistent(serial), SECRET)] {
                assert!(connect.open(&broker).connack().session_present(), "{serial}");
            }
        }
    }
}
