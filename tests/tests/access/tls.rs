//! TLS, PROXY and WebSocket with old, small and slow devices.

use crate::support::{assert_contains, sh, start_after, try_sh};
use mast_tests::client::Event;
use mast_tests::ws::{self, Ws};
use mast_tests::{Api, Broker, Connect, certs};
use std::assert_matches;
use std::io::Write;
use std::time::Duration;

/// A CA and a version 3 server certificate that is larger than a small record.
const ISSUE: &str = r#"
    key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    openssl req -x509 $key -keyout ca.key -out ca.pem -subj /CN=ca
    openssl req $key -keyout server.key -subj /CN=server | openssl x509 -req -CA ca.pem -CAkey ca.key -set_serial 1 \
        -out server.pem -extfile <(echo "subjectAltName=IP:$HOST,$(seq -s, -f 'DNS:host%g.example' 100)")
"#;
const SECURE: &str = "[listener.main]\nbind = ['{ip}']\nport = 1883\nsecure = true\n\
                      [tls]\ncert = '{dir}/server.pem'\nkey = '{dir}/server.key'\n";
const PUBLISH: &str = "mosquitto_pub -h $HOST -p 1883 -t t -m m -q 1 --cafile ca.pem";

#[test]
fn a_pause_inside_the_handshake_is_tolerated_by_default_and_progress_extends_the_timeout() {
    for (limits, pieces, pause_ms) in [("", 2, 6000), ("[limits]\nhandshake_timeout = '4s'", 10, 500)] {
        let broker = start_after(ISSUE, &format!("{SECURE}{limits}"));
        let config = certs::client_config(&sh(&broker, "cat ca.pem"), None);
        let mut session =
            rustls::ClientConnection::new(config, broker.address().ip().into()).expect("a session");
        let (mut socket, mut hello) = (broker.tcp(), Vec::new());
        session.write_tls(&mut hello).expect("a ClientHello");
        for (n, piece) in hello.chunks(hello.len().div_ceil(pieces)).enumerate() {
            std::thread::sleep(Duration::from_millis(if n == 0 { 0 } else { pause_ms }));
            socket.write_all(piece).expect("write");
        }
        Connect::v5("c").open_on(rustls::StreamOwned::new(session, socket)).ping();
    }
}

#[test]
fn tls_records_fit_the_size_that_the_client_or_the_listener_sets() {
    for (config, flags, limit) in [("", "-maxfraglen 1024", 1024), ("max_record_size = 512", "", 512)] {
        let broker = start_after(ISSUE, &format!("{SECURE}{config}"));
        // TLS 1.3 encrypts the certificate, which adds 17 bytes to each record.
        for (version, overhead) in [("-tls1_2", 0), ("-tls1_3", 17)] {
            let script = format!(
                "openssl s_client -connect $HOST:1883 -msg {version} {flags} </dev/null >trace 2>&1; grep -A1 '<<<.*0005]' trace"
            );
            let length = |line: &str| u16::from_str_radix(line.replace(' ', "").get(6..)?, 16).ok();
            assert_eq!(
                sh(&broker, &script).lines().filter_map(length).max(),
                Some(limit + overhead),
                "{version}"
            );
        }
    }
}

#[test]
fn version_1_certificates_work_for_servers_and_by_opt_in_for_clients() {
    let mut broker = start_after(concat!("cp ", env!("CARGO_MANIFEST_DIR"), "/fixtures/x509-v1/* ."), SECURE);
    let accepts = |broker: &Broker, name: &str, version: &str| {
        let script = format!(
            r"printf '\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01c\xe0\0' | openssl s_client -quiet -connect $HOST:1883 {version} -cert {name}.pem -key client.key 2>/dev/null"
        );
        try_sh(broker, &script).1 == "\x20\x02\0\0"
    };
    sh(&broker, &format!("{PUBLISH} --insecure"));
    let mutual =
        format!("{SECURE}client_ca = '{{dir}}/ca.pem'\ncrl = '{{dir}}/crl.pem'\nusername_from = 'cn'\n");
    for allowed in [false, true] {
        broker.configure(&format!("{mutual}[listener.main.tls]\nallow_v1_client_certs = {allowed}"));
        broker.crash();
        for version in ["-tls1_2", "-tls1_3"] {
            let results =
                ["client", "expired", "revoked", "forged"].map(|name| accepts(&broker, name, version));
            assert_eq!(results, [allowed, false, false, false], "{version}");
        }
    }
    assert!(!try_sh(&broker, "cp client.key server.key; mast config check -c mast.toml").0);
}

#[test]
fn a_client_with_only_cbc_suites_is_refused_with_the_cause_in_the_log() {
    let broker = start_after(ISSUE, SECURE);
    assert!(!try_sh(&broker, "openssl s_client -connect $HOST:1883 -tls1_2 -cipher AES128-SHA </dev/null").0);
    broker.until("the cause", || broker.log().contains("CBC cipher suites, terminate TLS in a proxy"));
}

#[test]
fn der_files_and_pem_with_a_byte_order_mark_load_and_an_encrypted_key_is_reported() {
    let der = "openssl x509 -in server.pem -outform der -out a; openssl pkey -in server.key -outform der -out b; mv a server.pem; mv b server.key";
    for convert in [der, r"sed -i '1s/^/\xef\xbb\xbf/' server.pem server.key ca.pem"] {
        let broker = start_after(&format!("{ISSUE}{convert}"), SECURE);
        sh(&broker, &PUBLISH.replace("mosquitto_pub", "mast pub"));
        for form in ["", "-traditional"] {
            sh(
                &broker,
                &format!("openssl pkey -in ca.key {form} -aes128 -passout pass:secret -out server.key"),
            );
            assert_contains(
                &try_sh(&broker, "mast config check -c mast.toml").1,
                &["server.key: line", "encrypted"],
            );
        }
    }
}

#[test]
fn a_certificate_rotated_through_a_symlink_is_used_without_a_reload() {
    let script =
        format!("for v in old new; do (mkdir $v; cd $v; {ISSUE}); done; ln -s old live; ln -s live/* .");
    let broker = start_after(&script, SECURE);
    sh(&broker, &format!("{PUBLISH}; ln -sfn new live"));
    broker.until("the new certificate", || try_sh(&broker, PUBLISH).0);
    sh(&broker, "echo broken > new/server.key");
    broker.until("the warning", || {
        sh(&broker, PUBLISH).is_empty() && broker.log().contains("keeping the previous")
    });
}

const PROXIED: &str = "[listener.main]\nbind = ['{ip}']\nallow_anonymous = true\n\
                       [listener.main.proxy]\nmode = 'required'\ntrusted = ['127.0.0.0/8']\n";

fn behind_proxy(broker: &Broker, tlvs: &[u8]) -> std::net::TcpStream {
    let addresses = [12 + tlvs.len() as u8, 192, 0, 2, 1, 192, 0, 2, 2, 0, 1, 0, 2];
    let mut socket = broker.tcp();
    socket.write_all(&[b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0", &addresses[..], tlvs].concat()).expect("write");
    socket
}

#[test]
fn a_proxy_tlv_longer_than_its_header_is_refused() {
    let broker = Broker::with(PROXIED);
    for tlvs in [&b"\x04\0\x09x"[..], b"\x20\0\x09\x07\0\0\0\0\x22\0\x09x"] {
        let mut client = Connect::v5("c").start_on(behind_proxy(&broker, tlvs));
        assert_matches!(client.read(mast_tests::broker::DEADLINE), Event::Closed);
    }
}

#[test]
fn only_a_certificate_that_the_proxy_verified_identifies_a_client() {
    for (enabled, client, verify, user) in
        [(true, 7, 0, Some("ann")), (true, 7, 1, None), (true, 1, 0, None), (false, 7, 0, None)]
    {
        let broker = Broker::with(&format!("{PROXIED}client_identity = {enabled}"));
        let ssl = [&[0x20, 0, 11, client, 0, 0, 0, verify][..], b"\x22\0\x03ann"].concat();
        let _client = Connect::v5("c").open_on(behind_proxy(&broker, &ssl));
        assert_eq!(
            Api::bootstrap(&broker).get("/api/v1/tenants/default/sessions/c").ok()["user"].as_str(),
            user
        );
    }
}

#[test]
fn websocket_accepts_any_path_unless_one_is_configured() {
    let listener = "[listener.main]\nkind = 'ws'\nbind = ['{ip}']\nport = 1883\n";
    let broker = Broker::with(listener);
    Connect::v5("c").open_on(Ws::open(broker.tcp(), "/")).ping();
    let broker = Broker::with(&format!("{listener}path = '/mqtt'"));
    assert_contains(&ws::upgrade(&mut broker.tcp(), "/", ""), &["404"]);
}
