//! The TLS settings of listeners through the API and the CLI: an update changes only what it names.

use crate::access::pki::{self, accepted, connect, identity, read, tls};
use crate::support::{assert_contains, edge, sh, try_sh};
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker};
use serde_json::{Value, json};
use std::sync::Arc;

const LISTENER: &str = "/api/v1/listeners/s";
const CERTIFICATE: &str = "/api/v1/listeners/s/certificate";
const CREATE: &str = "mast listener create s --bind $HOST --port 8883 --allow-anonymous";
const PAIR: &str = "--cert server.pem --key server.key --send";
const EVERYONE: &str = "ann bob nobody";

/// A broker whose CRL revokes `ann`.
fn start() -> Broker {
    pki::start("crl ca 01 2020 0A > crl.pem", "")
}

/// Creates the listener `s`, which accepts only `bob`.
fn create_mutual(broker: &Broker) -> Api {
    let (api, file) = (Api::bootstrap(broker), |name| broker.dir().join(name));
    let tls = json!({
        "cert": file("server.pem"), "key": file("server.key"),
        "client_ca": file("ca.pem"), "crl": file("crl.pem"), "require_client_cert": true,
    });
    let ip = broker.address().ip();
    let body = json!({ "name": "s", "kind": "mqtt", "bind": [ip], "port": 8883, "allow_anonymous": true, "tls": tls });
    api.post("/api/v1/listeners", &body).ok();
    api
}

/// The user name of a new connection with the certificate `bob`.
fn user_of_bob(broker: &Broker) -> Value {
    let _client = connect(broker, "bob");
    Api::bootstrap(broker).get("/api/v1/tenants/default/sessions/bob").ok()["user"].clone()
}

#[test]
fn renewing_a_certificate_keeps_the_other_settings() {
    let mut broker = start();
    let api = create_mutual(&broker);
    for flags in ["--client-ca $PWD/ca.pem", ""] {
        sh(&broker, &format!("mast listener certificate s {PAIR} {flags}"));
        assert_eq!(accepted(&broker, EVERYONE), "bob", "{flags}");
    }
    let mut pair = json!({ "cert_pem": read(&broker, "server.pem"), "key_pem": read(&broker, "server.key") });
    api.put(CERTIFICATE, &pair).ok();
    // What the CLI of earlier releases sends without --client-ca.
    pair["client_ca"] = Value::Null;
    api.put(CERTIFICATE, &pair).is(422, "invalid");
    api.put("/api/v1/listeners/s/authenticators", &json!({ "authenticators": ["password"] })).ok();
    broker.crash();
    assert_eq!(accepted(&broker, EVERYONE), "bob");
}

#[test]
fn every_tls_configuration_key_can_be_set_shown_and_cleared_on_a_stored_listener() {
    let mut broker = start();
    sh(&broker, &format!("{CREATE} {PAIR}"));
    let api = Api::bootstrap(&broker);
    let defaults = api.get(LISTENER).ok()["tls"].clone();
    for key in mast_config::keys::Tls::KEYS {
        assert!(defaults.get(key.name).is_some(), "{} is not shown", key.name);
        assert_contains(
            &sh(&broker, "mast listener update --help"),
            &[&format!("--{}", key.name.replace('_', "-"))],
        );
    }
    let mut expected = defaults.clone();
    let changes = [
        (
            "--client-ca $PWD/ca.pem --require-client-cert=false",
            "client_ca",
            json!(broker.dir().join("ca.pem")),
        ),
        ("--crl $PWD/crl.pem", "crl", json!(broker.dir().join("crl.pem"))),
        ("--require-client-cert", "require_client_cert", json!(true)),
        ("--username-from cn", "username_from", json!("cn")),
        ("--alpn", "alpn", json!(true)),
        ("--max-record-size 1KiB", "max_record_size", json!(1024)),
        ("--allow-v1-client-certs", "allow_v1_client_certs", json!(true)),
    ];
    for (flag, key, value) in &changes {
        sh(&broker, &format!("mast listener update s {flag}"));
        expected[key] = value.clone();
        assert_eq!(api.get(LISTENER).ok()["tls"], expected, "{flag}");
    }
    for _ in ["as updated", "after a restart"] {
        assert_eq!(api.get(LISTENER).ok()["tls"], expected);
        assert_eq!((&*accepted(&broker, EVERYONE), user_of_bob(&broker)), ("bob", json!("bob")));
        let mut other_protocol = identity(&broker, "bob");
        Arc::make_mut(&mut other_protocol).alpn_protocols = vec![b"h2".to_vec()];
        let mut stream = tls(&broker, &other_protocol);
        assert!(stream.conn.complete_io(&mut stream.sock).is_err());
        broker.crash();
    }
    assert_contains(
        &sh(&broker, "mast listener show s"),
        &["tls.username_from: cn", "tls.max_record_size: 1024"],
    );
    for (_, key, _) in changes.iter().rev() {
        sh(&broker, &format!("mast listener update s --clear {key}"));
        expected[key] = defaults[key].clone();
        expected["require_client_cert"] = json!(!expected["client_ca"].is_null());
        assert_eq!(api.get(LISTENER).ok()["tls"], expected, "{key}");
    }
    assert_eq!((&*accepted(&broker, EVERYONE), user_of_bob(&broker)), (EVERYONE, Value::Null));
}

#[test]
fn an_invalid_listener_update_changes_nothing() {
    let broker = start();
    let api = create_mutual(&broker);
    let before = api.get(LISTENER).ok();
    for (update, status, code) in [
        (json!({ "tls": { "client_ca": null, "require_client_cert": false } }), 422, "invalid"),
        (json!({ "tls": { "client_ca": null, "crl": null } }), 422, "invalid"),
        (json!({ "tls": { "crl": "" } }), 422, "invalid"),
        (json!({ "tls": { "key": null } }), 422, "invalid"),
        (json!({ "tls": { "max_record_size": 511 } }), 422, "invalid"),
        (json!({ "tls": { "require_client_certs": null } }), 400, "body"),
        (json!({ "tls": { "username_from": "ou" } }), 400, "body"),
        (json!({ "tls": null }), 422, "invalid"),
        (json!({ "allow_anonymous": false }), 422, "invalid"),
        (json!({ "crl": null }), 400, "body"),
    ] {
        api.patch(LISTENER, &update).is(status, code);
    }
    api.send("PATCH", LISTENER, "If-Match: 0\r\n", b"{}").is(412, "changed_meanwhile");
    for flags in ["", "--alpn --clear alpn", "--max-record-size 1MiB", "--clear cert", "--from - --alpn"] {
        assert!(!try_sh(&broker, &format!("echo {{}} | mast listener update s {flags}")).0, "{flags}");
    }
    assert_eq!(api.get(LISTENER).ok(), before);
    // TLS flags without a certificate must not open a plain listener.
    assert!(!try_sh(&broker, "mast listener create t --bind $HOST --port 8884 --require-client-cert").0);
}

#[test]
fn a_client_ca_refuses_clients_without_a_certificate_by_default() {
    let broker = start();
    sh(&broker, &format!("{CREATE} {PAIR} --client-ca $PWD/ca.pem"));
    assert_eq!(accepted(&broker, EVERYONE), "ann bob");
    for (flags, clients) in [
        ("--clear client_ca", EVERYONE),
        ("--client-ca $PWD/ca.pem", "ann bob"),
        ("--require-client-cert=false", EVERYONE),
        ("--client-ca $PWD/ca.pem", EVERYONE),
        ("--clear require_client_cert", "ann bob"),
    ] {
        sh(&broker, &format!("mast listener update s {flags}"));
        assert_eq!(accepted(&broker, EVERYONE), clients, "{flags}");
    }
}

#[test]
fn a_client_ca_without_require_client_cert_causes_a_warning() {
    let broker = start();
    let warning = "warning: client_ca is set, but clients without a certificate can still connect";
    assert_contains(
        &sh(&broker, &format!("{CREATE} {PAIR} --client-ca $PWD/ca.pem --require-client-cert=false")),
        &[warning],
    );
    assert_contains(
        &sh(&broker, &format!("mast listener certificate s {PAIR} --client-ca $PWD/ca.pem")),
        &[warning],
    );
    assert!(!sh(&broker, "mast listener update s --require-client-cert").contains("warning"));
    assert_contains(
        &sh(&broker, "mast listener update s --require-client-cert=false --json >/dev/null"),
        &[warning],
    );
}

#[test]
fn a_private_key_in_the_uploaded_chain_is_never_shown() {
    let broker = start();
    let output = sh(
        &broker,
        &format!("cat server.key server.pem > both; {CREATE} --cert both --key both --send --json"),
    );
    let api = Api::bootstrap(&broker);
    let key = read(&broker, "server.key");
    for text in [api.get("/api/v1/audit").text, api.get("/api/v1/listeners").text, output] {
        assert!(!text.contains(key.lines().nth(1).expect("a key")) && !text.contains("PRIVATE"), "{text}");
        assert_contains(&text, &["BEGIN CERTIFICATE"]);
    }
}

#[test]
fn updating_a_listener_with_its_own_shown_settings_changes_nothing() {
    let broker = start();
    let api = create_mutual(&broker);
    sh(
        &broker,
        "mast authenticator chain s jwt certificate; mast listener create plain --bind $HOST --port 1999",
    );
    for flags in ["--username-from cn", PAIR] {
        sh(&broker, &format!("mast listener update s {flags}"));
        let (before, all) = (api.get(LISTENER).ok(), api.get("/api/v1/listeners").ok());
        assert_eq!(before["configured_authenticators"], json!(["jwt", "certificate"]));
        assert_eq!(api.patch(LISTENER, &before).ok(), before);
        assert_eq!(api.put(CERTIFICATE, &before["tls"]).ok(), before);
        sh(
            &broker,
            "for name in s plain; do mast listener show $name --json | mast listener update $name --from -; done",
        );
        assert_eq!(api.get("/api/v1/listeners").ok(), all);
        assert_eq!(accepted(&broker, EVERYONE), "bob");
    }
}

#[test]
fn an_update_opens_a_listener_whose_files_were_missing() {
    let mut broker = start();
    create_mutual(&broker);
    sh(&broker, "mv crl.pem moved.pem");
    broker.crash();
    assert_contains(&sh(&broker, "mast listener show s"), &["warning: the listener is not open"]);
    sh(&broker, "mast listener update s --crl $PWD/moved.pem");
    assert_eq!(accepted(&broker, EVERYONE), "bob");
}

#[test]
fn a_listener_that_failed_to_open_raises_an_alarm_and_opens_by_itself() {
    let mut broker = start();
    create_mutual(&broker);
    sh(&broker, "mv crl.pem moved.pem");
    broker.crash();
    let raised = crate::access::pki::alarms(&broker, "listener");
    assert_contains(&json!(raised).to_string(), &["listener s is not open", "crl.pem"]);
    assert_contains(&sh(&broker, "mast reload"), &["listener s is not open"]);
    sh(&broker, "mv moved.pem crl.pem");
    broker.until("the alarm to end", || crate::access::pki::alarms(&broker, "listener").is_empty());
    assert_eq!(accepted(&broker, EVERYONE), "bob");
    let relative =
        format!("mast listener update s --crl $(realpath --relative-to /proc/{}/cwd crl.pem)", broker.id());
    assert_contains(&sh(&broker, &relative), &["a relative path"]);
}

#[test]
fn a_listener_update_on_one_edge_applies_on_another() {
    let (files, servers) = (start(), Servers::start(1));
    let [mut first, mut second] = ["a", "b"].map(|name| edge(&servers, name, 8, ""));
    let (dir, address) = (files.dir().display(), second.address().ip());
    sh(&second, &format!("cp {dir}/*.{{pem,key}} ."));
    let create = CREATE.replace("$HOST", &address.to_string());
    sh(&first, &format!("cd {dir}; {create} {PAIR} --client-ca $PWD/ca.pem"));
    // Edges on one machine share the address, so the second one gets the port when it restarts alone.
    assert!(first.terminate().success());
    second.restart();
    first.launch();
    let [mut ann, mut bob] = ["ann", "bob"].map(|name| connect(&second, name));
    sh(
        &first,
        &format!("mast listener update s --crl {dir}/crl.pem --require-client-cert --username-from cn"),
    );
    ann.expect_end(0x87);
    bob.ping();
    assert_eq!(accepted(&second, EVERYONE), "bob");
}

#[test]
fn a_listener_in_the_config_file_can_verify_clients_while_using_the_global_server_certificate() {
    let config = "[tls]\ncert = '{dir}/server.pem'\nkey = '{dir}/server.key'\n\
                  [listener.s]\nbind = ['{ip}']\nport = 8883\nsecure = true\nallow_anonymous = true\n\
                  [listener.s.tls]\nclient_ca = '{dir}/ca.pem'\ncrl = '{dir}/crl.pem'\nusername_from = 'cn'\n";
    let broker = pki::start("crl ca 01 2020 0A > crl.pem", config);
    assert_eq!((&*accepted(&broker, EVERYONE), user_of_bob(&broker)), ("bob", json!("bob")));
    let api = Api::bootstrap(&broker);
    assert_eq!(api.get(LISTENER).ok()["tls"]["crl"], json!(broker.dir().join("crl.pem")));
    api.patch(LISTENER, &json!({ "tls": { "crl": null } })).is(409, "owned_by_file");
}

#[test]
fn the_list_shows_the_ports_in_use_and_those_that_wait_for_a_restart() {
    let mut broker = Broker::prepared();
    let ip = broker.address().ip();
    let listener = |name: &str, port: u16| format!("[listener.{name}]\nbind = ['{ip}']\nport = {port}\n");
    broker.configure(&(listener("moved", 25201) + &listener("removed", 25202)));
    broker.launch();
    broker.configure(&(listener("moved", 25203) + &listener("added", 25204)));
    assert!(broker.reload());
    let table = sh(&broker, "mast listener list 2> warnings");
    assert_contains(&table, &[":25201", ":25202", "added"]);
    assert!(!table.contains(":25203") && !table.contains(":25204"), "{table}");
    assert_contains(
        &sh(&broker, "cat warnings"),
        &[
            &format!("moved: after a restart, it listens on {ip}:25203"),
            &format!("added: after a restart, it listens on {ip}:25204"),
            "removed: it is no longer in the configuration",
        ],
    );
    broker.restart();
    let table = sh(&broker, "mast listener list 2>&1");
    assert!(table.contains(":25203") && !table.contains("restart") && !table.contains("removed"), "{table}");
}
