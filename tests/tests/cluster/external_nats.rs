//! Edges on NATS servers that mast does not run.

use crate::support::{assert_contains, edge};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use mast_tests::Broker;
use mast_tests::certs::{self, Authority};
use mast_tests::nats::Servers;
use nkeys::KeyPair;
use serde_json::{Value, json};

fn assert_delivers(edge: &Broker) {
    let mut client = edge.client("client");
    client.subscribe("t", 1);
    assert_eq!(client.publish("t", "stored", 1), 0);
    assert_eq!(client.message().text(), "stored");
}

fn jwt(issuer: &KeyPair, subject: &KeyPair, nats: &Value) -> String {
    let claims = json!({ "jti": "1", "iat": 1, "iss": issuer.public_key(), "sub": subject.public_key(), "nats": nats });
    let signed = [json!({ "typ": "JWT", "alg": "ed25519-nkey" }), claims]
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(issuer.sign(signed.as_bytes()).unwrap()))
}

/// The server configuration of operator mode, and the credentials file of `user`.
fn operator_mode(user: &KeyPair) -> (String, String) {
    let (operator, system, account) =
        (KeyPair::new_operator(), KeyPair::new_account(), KeyPair::new_account());
    let preload = |key: &KeyPair, storage: i64| {
        let limits = json!({ "subs": -1, "data": -1, "payload": -1, "conn": -1, "mem_storage": storage, "disk_storage": storage });
        format!(
            "{}: '{}'",
            key.public_key(),
            jwt(&operator, key, &json!({ "type": "account", "version": 2, "limits": limits }))
        )
    };
    let server = format!(
        "operator: '{}'\nsystem_account: {}\nresolver: MEMORY\nresolver_preload {{ {}, {} }}",
        jwt(&operator, &operator, &json!({ "type": "operator", "version": 2 })),
        system.public_key(),
        preload(&system, 0),
        preload(&account, -1)
    );
    let token =
        jwt(&account, user, &json!({ "type": "user", "version": 2, "subs": -1, "data": -1, "payload": -1 }));
    let block = |name, text| format!("-----BEGIN {name}-----\n{text}\n------END {name}------\n\n");
    (server, block("NATS USER JWT", token) + &block("USER NKEY SEED", user.seed().unwrap()))
}

#[test]
fn an_edge_logs_in_with_a_token_an_nkey_or_credentials_saved_on_windows() {
    let user = KeyPair::new_user();
    for (key, (server, secret)) in [
        ("token", ("authorization { token: s3cret }".to_owned(), "s3cret\n".to_owned())),
        (
            "nkey",
            (format!("authorization {{ users: [{{ nkey: {} }}] }}", user.public_key()), user.seed().unwrap()),
        ),
        ("creds", operator_mode(&user)),
    ] {
        let servers = Servers::configured(1, |_, _, text| text + &server);
        let file = servers.dir().join("secret");
        std::fs::write(&file, format!("\u{FEFF}{}", secret.replace('\n', "\r\n"))).unwrap();
        assert_delivers(&edge(&servers, "edge", 8, &format!("nats_{key}_file = {file:?}")));
    }
}

#[test]
fn an_edge_connects_with_a_private_ca_and_a_client_certificate() {
    let ca = Authority::new("nats");
    let servers = Servers::configured(1, |dir, ip, text| {
        certs::write(dir, "server", &ca.server(ip.into()));
        certs::write(dir, "edge", &ca.client("edge"));
        std::fs::write(dir.join("ca.crt"), &ca.pem).unwrap();
        let dir = dir.display();
        format!(
            "{text}tls {{ cert_file: '{dir}/server.crt', key_file: '{dir}/server.key', ca_file: '{dir}/ca.crt', verify: true }}"
        )
    });
    let dir = servers.dir().display();
    assert_delivers(&edge(
        &servers,
        "edge",
        8,
        &format!("nats_ca = '{dir}/ca.crt'\nnats_cert = '{dir}/edge.crt'\nnats_key = '{dir}/edge.key'"),
    ));
}

#[test]
fn an_edge_skips_a_dead_url_and_leaves_a_server_in_lame_duck_mode() {
    let servers = Servers::start(3);
    let url = &servers.urls()[0];
    let edge = Broker::with(&format!(
        "[cluster]\nrole = 'edge'\nnats_sync_always = true\nnats = '{}, {url}'",
        url.replace(":4222", ":4223")
    ));
    assert_delivers(&edge);
    servers.lame_duck(0);
    edge.until("the notice", || edge.log().contains("lame duck mode; reconnecting"));
    assert_ne!(servers.leader("MAST_LOG_1"), 0);
    assert_delivers(&edge);
}

#[test]
fn unsuitable_nats_limits_or_credentials_stop_the_edge_and_name_the_setting() {
    for (server, own, expected) in [
        ("jetstream { limits { batch { max_msgs: 999 } },", "", "batch.max_msgs"),
        ("max_payload: 4KB\njetstream {", "", "max_payload is 4096"),
        ("jetstream {", "nats_token_file = '/dev/null'", "cluster.nats_token_file"),
        ("jetstream {", "nats_token_file = 'a'\nnats_nkey_file = 'b'", "one authentication method"),
    ] {
        let servers = Servers::configured(1, |_, _, text| text.replace("jetstream {", server));
        let mut edge = Broker::prepared();
        edge.configure(&format!(
            "[cluster]\nrole = 'edge'\nreplicas = 1\nnats_sync_always = true\nnats = '{}'\n{own}",
            servers.urls()[0]
        ));
        edge.spawn();
        assert!(!edge.wait_exit().success());
        assert_contains(&edge.log(), &[expected]);
    }
}

#[test]
fn many_long_filters_that_exceed_nats_max_payload_do_not_stop_delivery() {
    let servers = Servers::configured(1, |_, _, text| text + "max_payload: 8KB");
    let edge = edge(&servers, "edge", 8, "");
    let mut client = edge.client("many");
    (0..40).for_each(|n| assert_eq!(client.subscribe(&format!("{n:0100}/{n:0100}"), 1), 1));
    assert_delivers(&edge);
}

#[test]
fn a_nats_permission_violation_is_logged() {
    let servers = Servers::configured(1, |_, _, text| {
        text + "no_auth_user: u\nauthorization { users: [{ user: u, password: p, permissions: { subscribe: { deny: 'mast.interest.*' } } }] }"
    });
    let edge = edge(&servers, "edge", 8, "");
    edge.until("the warning", || edge.log().contains("mast.interest."));
}

#[test]
fn config_check_doctor_and_startup_all_report_an_unusable_nats_credential() {
    let script = r#"printf '[cluster]\nrole = "edge"\nnats_sync_always = true\nnats = "nats://%s"\nnats_token_file = "absent"' $HOST > edge.toml
        for command in 'config check' doctor ''; do mast -c edge.toml --data-dir data $command || echo "$command: $?."; done"#;
    let output = crate::support::sh(&Broker::prepared(), script);
    assert_eq!(output.matches("cluster.nats_token_file").count(), 3, "{output}");
    assert_contains(&output, &["check: 78.", "\n: 78."]);
}
