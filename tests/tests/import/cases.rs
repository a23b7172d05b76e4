//! `mast import mosquitto` on the installations in tests/fixtures/mosquitto. Passwords are the user name and `-pw`.

use crate::support::{assert_contains, publish_many, sh, try_sh};
use mast_tests::mosquitto::Mosquitto;
use mast_tests::ws::Ws;
use mast_tests::{Broker, Client, Connect, certs, raw};
use serde_json::{Value, json};
use std::os::unix::net::UnixStream;

pub const IMPORT: &str = "mast import mosquitto mosquitto.conf --out ../out";

/// Copies a case to the directory `case`, with the broker's address in place of 127.0.0.1.
fn prepare(case: &str, script: &str) -> Broker {
    let broker = Broker::prepared();
    let from = mast_tests::broker::workspace().join("tests/fixtures/mosquitto").join(case);
    let address = "grep -rlI 127.0.0.1 . | xargs sed -i s/127.0.0.1/$HOST/g";
    sh(&broker, &format!("cp -r '{}' case; cd case; {address}; {script}", from.display()));
    broker
}

/// Imports the directory `case`, starts the broker on the result, and returns the report.
pub fn import_and_start(broker: &mut Broker, exit_code: u8) -> String {
    let sums = "find . -type f | sort | xargs sha256sum";
    let script = format!(
        "cd case; {sums} > ../before; code=0; {IMPORT} || code=$?; test $code = {exit_code}; {sums} | cmp - ../before
         cd ..; rm -rf data; ln -s out/data data; cp out/mast.toml ."
    );
    let report = sh(broker, &script);
    let conf = std::fs::read_to_string(broker.dir().join("case/mosquitto.conf")).expect("the file");
    for (number, _) in (1..).zip(conf.lines()).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
    {
        assert_contains(&report, &[&format!("  mosquitto.conf:{number}: ")]);
    }
    broker.launch();
    report
}

fn imported(case: &str) -> (Broker, String) {
    let mut broker = prepare(case, "");
    let report = import_and_start(&mut broker, 0);
    (broker, report)
}

fn anonymous() -> Connect {
    Connect::v311("")
}

fn user(name: &str, client_id: &str) -> Connect {
    Connect::v311(client_id).login(name, &format!("{name}-pw"))
}

fn tcp(broker: &Broker, port: u16) -> std::net::TcpStream {
    mast_tests::ws::tcp(broker.at(port))
}

fn at(broker: &Broker, port: u16, connect: Connect) -> Client {
    connect.open_on(tcp(broker, port))
}

fn over_websocket(broker: &Broker, port: u16, connect: Connect) -> Client {
    connect.open_on(Ws::open(tcp(broker, port), "/"))
}

fn is_refused(broker: &Broker, port: u16, connect: Connect) -> bool {
    connect.attempt_on(tcp(broker, port)).1.reason() != 0
}

fn listening(mut client: Client) -> Client {
    assert_eq!(client.subscribe("#", 1), 1);
    client
}

#[track_caller]
/// Publishes to `topic`. The subscriber must receive it on the topic `arrives_as`, or not at all if that is `None`.
fn expect(publisher: &mut Client, topic: &str, subscriber: &mut Client, arrives_as: Option<&str>) {
    publisher.publish(topic, "x", 1);
    if let Some(topic) = arrives_as {
        assert_eq!(subscriber.message().topic, topic);
    }
    subscriber.assert_quiet();
}

#[test]
fn a_container_configuration_is_imported() {
    let (broker, report) = imported("01-container");
    assert_contains(
        &report,
        &[
            "mosquitto.conf:16: max_connections: no limit",
            "17: message_size_limit: no limit, but mast keeps a limit of 30 MiB",
        ],
    );
    let mut web = listening(over_websocket(&broker, 25102, anonymous()));
    let mut plain = at(&broker, 25101, user("stranger", ""));
    expect(&mut plain, "hall/lamp", &mut web, Some("hall/lamp"));
    let mut viewer = listening(at(&broker, 25101, anonymous()));
    for size in [3_000_000, (30 << 20) - 100] {
        plain.retain("cam/still", vec![7; size], 1);
        assert_eq!(viewer.message().payload.len(), size);
    }
}

#[test]
fn a_configuration_with_an_include_dir_is_imported() {
    let (broker, _) = imported("02-include-dir");
    assert!(
        is_refused(&broker, 25101, anonymous())
            && is_refused(&broker, 25101, anonymous().login("tom", "wrong"))
    );
    assert!(std::net::TcpStream::connect(broker.at(25103)).is_err());
    let (mut ilka, mut tom) =
        (at(&broker, 25101, user("ilka", "")), listening(over_websocket(&broker, 25102, user("tom", ""))));
    expect(&mut ilka, "shed/door", &mut tom, Some("shed/door"));
    expect(&mut ilka, "shed/code", &mut tom, None);
    expect(
        &mut at(&broker, 25101, user("tom", "north/7")),
        "dev/north/7/up",
        &mut listening(ilka),
        Some("dev/north/7/up"),
    );
}

#[test]
fn per_listener_settings_are_imported() {
    let (broker, _) = imported("03-per-listener");
    for (port, connect) in [(25101, anonymous()), (25101, user("finn", "")), (25102, user("oda", ""))] {
        assert!(is_refused(&broker, port, connect));
    }
    let mut local =
        anonymous().open_on(UnixStream::connect(broker.dir().join("case/local.sock")).expect("the socket"));
    let mut guest = listening(at(&broker, 25102, anonymous()));
    expect(&mut local, "board/menu", &mut guest, Some("board/menu"));
    let mut oda = listening(at(&broker, 25101, user("oda", "")));
    expect(&mut guest, "board/menu", &mut oda, None);
    let mut finn = at(&broker, 25102, user("finn", ""));
    expect(&mut finn, "wishes/tea", &mut oda, Some("wishes/tea"));
    finn.subscribe("#", 1);
    expect(&mut at(&broker, 25101, user("oda", "")), "board/menu", &mut finn, None);
}

#[test]
fn tls_and_client_certificate_settings_are_imported() {
    let mut broker = prepare(
        "04-tls",
        "sed -i s/=IP:/=DNS:localhost,IP:/ make-certs.sh; sh make-certs.sh; mv certs/server.key certs/elsewhere",
    );
    let (success, report) = try_sh(&broker, &format!("cd case; {IMPORT}"));
    assert!(!success && !broker.dir().join("out").exists());
    assert_contains(
        &report,
        &["mosquitto.conf:7: keyfile: ", "mosquitto.conf:13: keyfile: ", "server.key: No such file"],
    );
    sh(&broker, "mv case/certs/elsewhere case/certs/server.key");
    import_and_start(&mut broker, 0);

    let read = |name| std::fs::read_to_string(broker.dir().join("case/certs").join(name)).expect("a file");
    let pair = certs::Pair { cert: read("client.crt"), key: read("client.key") };
    let tls = |port, own| certs::connect(&certs::client_config(&read("ca.crt"), own), tcp(&broker, port));
    assert_ne!(anonymous().attempt_on(tls(25101, None)).1.reason(), 0);
    assert!(
        !try_sh(
            &broker,
            "mosquitto_pub -h $HOST -p 25102 --cafile case/certs/ca.crt -u vera -P vera-pw -t t -n -q 1"
        )
        .0
    );
    let mut vera = listening(user("vera", "").open_on(tls(25101, None)));
    let mut meter = anonymous().open_on(tls(25102, Some(&pair)));
    expect(&mut meter, "meters/meter-7/kwh", &mut vera, Some("meters/meter-7/kwh"));
    expect(&mut meter, "meters/meter-8/kwh", &mut vera, None);
}

#[test]
fn a_bridge_is_imported_as_a_connector() {
    let mut remote = Mosquitto::prepared("password_file remote.pw\npersistence true");
    let script = format!(
        "cp remote.pw {}; sed -i 's/^address.*/address {}/' mosquitto.conf",
        remote.dir().display(),
        remote.ip()
    );
    let mut broker = prepare("05-bridge-uplink", &script);
    remote.launch();
    let report = import_and_start(&mut broker, 0);
    assert!(!report.contains("site4-pw"));
    assert_contains(&sh(&broker, "cat mast.toml"), &["max_messages = 200000"]);
    broker.until("the bridge", || sh(&broker, "mast connector list").contains("connected"));

    let far = || user("site4", "far").persistent();
    let (mut near, mut there) = (at(&broker, 25101, anonymous()), listening(remote.open(&far())));
    expect(&mut near, "up/t", &mut there, Some("sites/4/up/t"));
    expect(&mut near, "down/go", &mut there, None);
    let mut here = listening(at(&broker, 25101, anonymous()));
    expect(&mut near, "chat/a", &mut there, Some("chat/a"));
    assert_eq!(here.message().topic, "chat/a");
    expect(&mut remote.open(&user("site4", "")), "sites/4/down/go", &mut here, Some("down/go"));
    there.message();
    there.ping();

    remote.stop();
    publish_many(&mut at(&broker, 25101, Connect::v5("")), 50, |n, id| {
        raw::publish5(0x32, b"up/n", Some(id), &[], n.to_string().as_bytes())
    });
    broker.restart();
    remote.launch();
    let got = remote.open(&far()).messages(50);
    assert!(got.iter().map(|message| message.text()).eq((0..50).map(|n| n.to_string())), "{got:?}");
}

#[test]
fn generated_dynamic_security_files_give_the_same_deliveries_as_on_mosquitto() {
    let (broker, _) = imported("06-dynamic-security");
    for connect in [anonymous(), user("gone", ""), user("pump", "pump-2")] {
        assert!(is_refused(&broker, 25101, connect));
    }
    let (mut pump, mut rita) =
        (at(&broker, 25101, user("pump", "pump-1")), at(&broker, 25101, user("rita", "")));
    assert_eq!((rita.subscribe("#", 1), rita.subscribe("plant/#", 1)), (0x80, 1));
    expect(&mut pump, "plant/flow", &mut rita, Some("plant/flow"));
    expect(&mut pump, "plant/stop", &mut rita, None);
}

#[test]
fn sessions_and_retained_messages_are_imported_from_mosquitto_db() {
    let (broker, report) = imported("07-database");
    assert_contains(&report, &["sessions: 1, subscriptions: 1, queued messages: 3, retained messages: 2"]);
    let (success, second) = try_sh(&broker, &format!("cd case; {IMPORT}"));
    assert!(!success && second.contains("not empty"), "{second}");

    let mut other = listening(at(&broker, 25101, user("nils", "")));
    let mut retained: Vec<_> =
        other.messages(2).into_iter().map(|message| (message.topic, message.payload)).collect();
    retained.sort();
    assert_eq!(
        retained,
        [("state/name".into(), b"well".to_vec()), ("state/raw".into(), vec![0, 0xff, 0x80])]
    );
    other.assert_quiet();
    let mut logger = at(&broker, 25101, user("nils", "logger").resume());
    assert!(logger.connack().session_present());
    assert!(logger.messages(3).iter().map(|message| message.text()).eq(["1", "2", "3"]));
    expect(&mut other, "tank/b/level", &mut logger, Some("tank/b/level"));
}

#[test]
fn a_configuration_with_retired_options_is_imported() {
    let (broker, report) = imported("08-old-style");
    assert_contains(
        &report,
        &["session_expiry_max: 180 days", "retry_interval: retired", "\"every\" is not a number"],
    );
    assert!(
        is_refused(&broker, 25101, anonymous())
            && is_refused(&broker, 25101, anonymous().login("edda", "wrong"))
    );
    let mut kai = listening(over_websocket(&broker, 25102, user("kai", "")));
    expect(&mut at(&broker, 25101, user("edda", "")), "club/news", &mut kai, Some("club/news"));
}

#[test]
fn an_unknown_auth_plugin_is_reported_and_refuses_all_clients() {
    let mut broker = prepare("09-foreign-plugin", "echo allow_anonymous true >> mosquitto.conf");
    let report = import_and_start(&mut broker, 3);
    let (_, decisions) = report.split_once("Needs a decision").expect("decisions");
    assert_contains(decisions, &["mosquitto.conf:2: auth_plugin", "HTTP authentication", "incomplete"]);
    assert!(!(report + &sh(&broker, "cat mast.toml")).contains("invented-secret"));
    sh(&broker, "echo ann-pw | mast user create ann");
    assert!(is_refused(&broker, 25101, anonymous()) && is_refused(&broker, 25101, user("ann", "")));
}

#[test]
fn the_named_plugins_of_mosquitto_2_1_are_imported() {
    let (broker, _) = imported("10-version-2-1");
    assert!(
        is_refused(&broker, 25101, anonymous())
            && is_refused(&broker, 25101, anonymous().login("juno", "wrong"))
    );
    let (mut juno, mut anybody) =
        (at(&broker, 25101, user("juno", "")), listening(at(&broker, 25102, anonymous())));
    expect(&mut juno, "lab/x", &mut anybody, Some("lab/x"));
    expect(&mut juno, "office/x", &mut anybody, None);
}

#[test]
fn all_import_errors_are_reported_at_once_and_nothing_is_written() {
    let broker = Broker::prepared();
    broker.write("rules", "topic read a\ntopic look b\nuser\n");
    broker.write("mosquitto.db", "garbage");
    let conf = "listener ${PORT}\nallow_anonymous yes\nacl_file rules\npassword_file gone\ncolour red\npersistence true\n\
                topic a\nconnection c\nremote_password=hunter2\ntopic a sideways\n";
    broker.write("mosquitto.conf", conf);
    for flags in ["--out new/out", "--dry-run"] {
        let (success, report) = try_sh(&broker, &format!("mast import mosquitto mosquitto.conf {flags}"));
        let (_, errors) = report.split_once("Errors\n").expect("errors");
        assert_contains(
            errors,
            &[1, 2, 4, 5, 7, 8, 9, 10]
                .map(|line| format!("mosquitto.conf:{line}: "))
                .each_ref()
                .map(|text| &**text),
        );
        assert_contains(
            errors,
            &["rules:2: ", "rules:3: ", "mosquitto.db: stored data: not a Mosquitto database"],
        );
        assert!(!success && !report.contains("hunter2") && !broker.dir().join("new").exists());
    }
}

#[test]
fn a_listener_with_an_unsupported_restriction_is_imported_refusing_all_clients() {
    let options = [
        "bind_interface lo",
        "psk_hint h",
        "use_username_as_clientid true",
        "use_identity_as_username true",
        "max_connections 0",
        "protocol mqtt",
    ];
    let mut broker = Broker::prepared();
    let listeners = (2000..)
        .zip(options)
        .map(|(port, option)| format!("listener {port} {}\n{option}\n", broker.admin().ip()));
    sh(&broker, "mkdir case out");
    broker.write("case/mosquitto.conf", &format!("allow_anonymous true\n{}", listeners.collect::<String>()));
    import_and_start(&mut broker, 3);
    assert_eq!(
        (2000..2006).map(|port| is_refused(&broker, port, anonymous())).collect::<Vec<_>>(),
        [true, true, true, true, true, false]
    );
}

/// Imports `options`, in which `{ip}` is the broker's address, with the files of the dynamic security case.
fn imported_options(options: &str) -> Broker {
    let mut broker = prepare("06-dynamic-security", "");
    broker.write("case/acl", "topic readwrite public/#\n");
    broker.write("case/mosquitto.conf", &options.replace("{ip}", &broker.admin().ip().to_string()));
    import_and_start(&mut broker, 0);
    broker
}

#[test]
fn mount_points_isolate_their_listeners_and_others_see_the_prefix() {
    let broker = imported_options(
        "allow_anonymous true\nlistener 2000 {ip}\nlistener 2001 {ip}\nmount_point a/\n\
         listener 2002 {ip}\nmount_point b/\nprotocol websockets\n",
    );
    let (mut all, mut a) =
        (listening(at(&broker, 2000, anonymous())), listening(at(&broker, 2001, Connect::v5(""))));
    let mut b = listening(over_websocket(&broker, 2002, anonymous()));
    expect(&mut at(&broker, 2001, anonymous()), "lamp", &mut all, Some("a/lamp"));
    assert_eq!(a.message().topic, "lamp");
    expect(&mut at(&broker, 2000, anonymous()), "b/door", &mut b, Some("door"));
    a.assert_quiet();
    at(&broker, 2000, anonymous()).retain("a/kept", vec![7; 300_000], 1);
    assert_eq!(a.message().payload.len(), 300_000);
    assert_eq!(listening(at(&broker, 2001, anonymous())).message().topic, "kept");
    drop(over_websocket(&broker, 2002, anonymous().will("gone", "x", 1, false)));
    assert_eq!(b.message().topic, "gone");
    assert_eq!(
        Vec::from_iter(all.messages(3).into_iter().map(|message| message.topic)),
        ["b/door", "a/kept", "b/gone"]
    );
}

#[test]
fn dynamic_security_on_one_listener_leaves_the_others_as_they_were() {
    let case =
        mast_tests::broker::workspace().join("tests/fixtures/mosquitto/06-dynamic-security/mosquitto.conf");
    let conf = std::fs::read_to_string(case).expect("the case");
    let plugin = String::from_iter(
        conf.lines().filter(|line| line.starts_with("plugin")).map(|line| format!("{line}\n")),
    );
    let broker = imported_options(&format!(
        "per_listener_settings true\nlistener 2000 {{ip}}\n{plugin}listener 2001 {{ip}}\nallow_anonymous true\n\
         listener 2002 {{ip}}\nallow_anonymous true\nacl_file acl\n"
    ));
    assert!(is_refused(&broker, 2000, user("stranger", "")));
    let mut open = listening(at(&broker, 2001, user("stranger", "")));
    expect(&mut at(&broker, 2001, anonymous()), "any/topic", &mut open, Some("any/topic"));
    let mut limited = at(&broker, 2002, anonymous());
    expect(&mut limited, "public/a", &mut open, Some("public/a"));
    expect(&mut limited, "any/topic", &mut open, None);
    expect(&mut at(&broker, 2000, user("pump", "pump-1")), "any/topic", &mut open, None);
}

#[test]
fn a_dynamic_security_file_from_mosquitto_ctrl_is_imported_unedited() {
    let plugin = mast_tests::mosquitto::Mosquitto::dynamic_security();
    let script = format!(
        "mosquitto_ctrl dynsec init dynsec.json admin secret
         printf 'listener 1883 127.0.0.1\\nplugin {}\\nplugin_opt_config_file dynsec.json\\n' > mosquitto.conf
         mast import mosquitto mosquitto.conf --dry-run",
        plugin.display()
    );
    let report = crate::support::sh(&mast_tests::Broker::prepared(), &script);
    assert!(!report.contains("unknown field"), "{report}");
}

/// Imports the dynamic security case, in which `rita` may subscribe to `plant/#`. She also gets `acls`, and `pump` may
/// subscribe to `#`.
fn imported_with_acls(acls: &[(&str, &str, bool)], exit_code: u8) -> Broker {
    let mut broker = prepare("06-dynamic-security", "");
    let path = broker.dir().join("case/dynsec.json");
    let mut file: Value = serde_json::from_slice(&std::fs::read(&path).expect("the file")).expect("JSON");
    let role = file["roles"][1]["acls"].as_array_mut().expect("the ACLs");
    for (kind, topic, allow) in acls {
        role.push(json!({ "acltype": kind, "topic": topic, "allow": allow, "priority": i32::from(!*allow) }));
    }
    let everything = json!({ "acltype": "subscribePattern", "topic": "#", "allow": true });
    file["roles"][0]["acls"].as_array_mut().expect("the ACLs").push(everything);
    std::fs::write(path, file.to_string()).expect("a file");
    import_and_start(&mut broker, exit_code);
    broker
}

#[test]
fn dynamic_security_topics_do_not_become_placeholders() {
    let send = "publishClientSend";
    let broker = imported_with_acls(
        &[
            (send, "v/${username}", true),
            (send, "c/${clientid}", true),
            (send, "d/#", true),
            (send, "d/${username}/key", false),
        ],
        3,
    );
    let mut rita = at(&broker, 25101, Connect::v5("z").login("rita", "rita-pw"));
    for topic in ["v/rita", "c/z", "d/${username}/key"] {
        assert_eq!(rita.publish(topic, "x", 1), 0x87, "{topic}");
    }
    assert!(rita.publish("d/rita/state", "x", 1) < 0x80);
}

#[test]
fn dynamic_security_keeps_shared_subscriptions_only_if_every_subscriber_had_them() {
    let everything = [("subscribePattern", "#", true)];
    for (acls, code) in [(&everything[..0], 0x80), (&everything[..], 1)] {
        let broker = imported_with_acls(acls, 0);
        let mut rita = at(&broker, 25101, user("rita", ""));
        assert_eq!(rita.subscribe("plant/flow", 1), 1);
        assert_eq!(rita.subscribe("$share/g/plant/flow", 1), code);
    }
}
