//! An operator can see what happened to a device, whether it is online, and who is noisy.

use crate::support::*;
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Client, Connect};
use serde_json::Value;

const PRESENCE: &str = "[tenant.default.presence]\nenabled = true";

fn watcher(broker: &Broker) -> Client {
    let mut client = broker.client("");
    assert_eq!(client.subscribe("$presence/#", 1), 1);
    client
}

fn next_state(watcher: &mut Client) -> Value {
    serde_json::from_str(watcher.message().text()).expect("JSON")
}

#[test]
fn presence_follows_a_device_and_a_takeover_never_shows_it_offline() {
    for broker in node_and_cluster(PRESENCE) {
        let mut watcher = watcher(&broker);
        let mut connections = Vec::new();
        for _ in 0..6 {
            connections.push(broker.client("meter"));
            assert_eq!(next_state(&mut watcher)["online"], true);
        }
        connections.pop().expect("the last").reset();
        let offline = next_state(&mut watcher);
        assert!(offline["online"] == false && offline["reason"].is_string(), "{offline}");
        watcher.assert_quiet();
        assert_eq!(next_state(&mut self::watcher(&broker)), offline);
        assert_eq!(broker.client("").retain("$presence/meter", "forged", 1), 0x87);
    }
}

#[test]
fn a_crash_marks_its_clients_offline() {
    let is_offline = |broker: &Broker| next_state(&mut watcher(broker))["online"] == false;
    let mut node = Broker::with(PRESENCE);
    let (mut seen, _meter) = (watcher(&node), node.client("meter"));
    assert_eq!(next_state(&mut seen)["online"], true);
    node.crash();
    node.until("offline after the restart", || is_offline(&node));

    let servers = Servers::start(1);
    let [mut lost, other] =
        ["a", "b"].map(|name| edge(&servers, name, 8, &format!("grace = '1s'\n{PRESENCE}")));
    let (mut seen, _meter) = (watcher(&other), lost.client("meter"));
    assert_eq!(next_state(&mut seen)["online"], true);
    lost.kill();
    other.until("offline after the lease", || is_offline(&other));
}

#[test]
fn a_device_without_a_session_has_its_history_and_the_noisiest_is_named() {
    for broker in node_and_cluster("") {
        sh(
            &broker,
            "mast tenant create acme; mast tenant create other; echo pw | mast user create ann -t acme",
        );
        let open = |client: &str| Connect::v5(client).login("ann", "pw").open(&broker);
        let (mut quiet, mut noisy) = (open("quiet"), open("noisy"));
        quiet.publish("calm", "x", 1);
        (0..40).for_each(|_| _ = noisy.publish("loud/1", "x", 1));
        noisy.disconnect();
        assert_ne!(Connect::v5("noisy").login("ann", "wrong").attempt(&broker).1.reason(), 0);
        assert_ne!(Connect::v5("stranger").login("nobody", "x").attempt(&broker).1.reason(), 0);

        broker.until("the counts", || sh(&broker, "mast device noisy").contains("messages_in: 40"));
        assert_contains(
            &sh(&broker, "mast device noisy"),
            &["tenant: acme", "without a session", "refused", "by the client", "connected"],
        );
        assert_contains(&sh(&broker, "mast device stranger"), &["refused", "nobody"]);
        let api = Api::bootstrap(&broker);
        let busiest = api.get("/api/v1/busiest").ok();
        assert_eq!(
            (&busiest["clients"][0]["client"], &busiest["topics"][0]["topic"]),
            (&"noisy".into(), &"loud/1".into())
        );
        assert_contains(&api.get("/api/v1/tenants/acme/live-topics").text, &["calm", "loud"]);
        assert_contains(
            &sh(&broker, "mast busiest; mast session find quiet | grep acme"),
            &["noisy", "loud/1"],
        );

        let other = api.for_tenant("other");
        for path in ["busiest", "devices", "tenants/other/live-topics", "tenants/other/devices/stranger"] {
            let text = other.get(&format!("/api/v1/{path}")).ok().to_string();
            assert!(["noisy", "loud", "nobody"].iter().all(|word| !text.contains(word)), "{path}: {text}");
        }
        other.get("/api/v1/tenants/acme/devices/noisy").is(404, "missing");
    }
}

#[test]
fn ten_thousand_devices_are_onboarded_in_one_step() {
    let broker = Broker::with("");
    let import = "mast user import users --generate-passwords out.csv";
    assert_contains(
        &sh(&broker, &format!("(echo name; seq -f d%g 10000) > users; {import}")),
        &["imported: 10000"],
    );
    assert_eq!(sh(&broker, "stat -c %a out.csv; cut -d, -f2 out.csv | sort -u | wc -l"), "600\n10001\n");
    assert!(!try_sh(&broker, import).0);
    let password = sh(&broker, "grep ^d77, out.csv | cut -d, -f2");
    assert_eq!(login(&broker, "d77", password.trim()), 0);
    assert_contains(
        &sh(&broker, "mast user disable $(seq -f d%g 200); mast user list --search d9999"),
        &["changed: 200", "d9999"],
    );
    assert_ne!(login(&broker, "d77", password.trim()), 0);
}

#[test]
fn contexts_name_brokers_and_shared_flags_may_come_first() {
    let (first, second) = (Broker::with(""), Broker::with(""));
    let set = |name: &str, broker: &Broker, more: &str| {
        broker.write("token", Api::bootstrap(broker).token());
        format!(
            "mast context set {name} --address {} --token-file {}/token {more}",
            broker.admin(),
            broker.dir().display()
        )
    };
    let run = |script: &str| {
        sh(&first, &format!("export XDG_CONFIG_HOME=$PWD; unset MAST_ADMIN MAST_TOKEN; {script}"))
    };
    run(&format!("{}; {}", set("one", &first, ""), set("two", &second, "-t far")));
    run(
        "mast tenant create near; mast --context two tenant create far; echo pw | mast -t near user create ann",
    );
    run("mast context use two; echo pw | mast user create bob");
    assert_eq!(Api::bootstrap(&first).get("/api/v1/tenants/near/users").items("name"), ["ann"]);
    assert_eq!(Api::bootstrap(&second).get("/api/v1/tenants/far/users").items("name"), ["bob"]);
    assert_contains(&run(&format!("mast tenant list --address {} || true", first.admin())), &["no token"]);
    assert_eq!(run("mast user list --watch=1 | grep -m 2 -c bob"), "2\n");
    assert_contains(
        &run("mast user delete bob --watch || mast --help"),
        &["only read", "Observe:", "Troubleshooting:"],
    );
}

#[test]
fn a_terminal_is_asked_before_a_tenant_is_deleted_or_the_nodes_rules_change() {
    let broker = Broker::with("");
    broker.write("rules", r#"{"rules": []}"#);
    let answering = |answer: &str, command: &str| {
        try_sh(&broker, &format!("echo {answer} | script -qec '{command}' /dev/null"))
    };
    sh(&broker, "mast tenant create acme");
    for command in ["mast rule set rules", "mast tenant delete acme --wait"] {
        let (is_done, output) = answering("n", command);
        assert!(!is_done && output.contains("nothing was changed"), "{output}");
        assert!(answering("y", command).0);
    }
    assert!(!sh(&broker, "mast tenant list").contains("acme"));
}
