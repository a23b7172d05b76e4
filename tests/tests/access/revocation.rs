//! Certificate revocation lists: which ones apply, and their effect on open connections.

use crate::access::pki::{self, accepted, accepts_identity, alarms, connect, identity, run, tls};
use crate::support::{assert_contains, sh, try_sh};
use mast_tests::ws::Ws;
use mast_tests::{Api, Broker, Connect, certs};
use serde_json::json;
use std::assert_matches;

const MUTUAL: &str = "[listener.main]\nbind = ['{ip}']\nport = 8883\nsecure = true\n\
                      [tls]\ncert = '{dir}/server.pem'\nkey = '{dir}/server.key'\nusername_from = 'cn'\n\
                      client_ca = '{dir}/trusted.pem'\ncrl = '{dir}/crl.pem'\n";

fn start(script: &str) -> Broker {
    pki::start(&format!("cp ca.pem trusted.pem; crl ca 01 2020 > crl.pem; {script}"), MUTUAL)
}

/// Replaces the CRL file with the output of `script`, without a reload.
fn write_crls(broker: &Broker, script: &str) {
    run(broker, &format!("{{ {script}; }} > next.pem; mv next.pem crl.pem"));
}

#[track_caller]
fn load_crls(broker: &Broker, script: &str) {
    write_crls(broker, script);
    assert!(broker.reload(), "{script}: {}", broker.log());
}

#[test]
fn the_newest_crl_applies_regardless_of_its_position_in_the_file() {
    let broker = start("");
    for (older, newer, expected) in [
        ("01 2020", "02 2021 0A", "bob"),
        ("01 2020 0A", "02 2020 0B", "ann"),
        ("FF 2020 0A", "0100 2020 0B", "ann"),
        ("- 2020 0A", "- 2021 0B", "ann"),
        ("05 2020 0A", "- 2021 0B", "ann"),
        // Where the order is unclear, both revoke.
        ("- 2020 0A", "- 2020 0B", ""),
        ("02 2020 0A", "01 2021 0B", ""),
        ("- 2020 0A", "- 2090", "bob"),
    ] {
        run(&broker, &format!("crl ca {older} > older; crl ca {newer} > newer"));
        for order in ["older newer", "newer older"] {
            load_crls(&broker, &format!("cat {order}"));
            assert_eq!(accepted(&broker, "ann bob"), expected, "{older}, {newer}: {order}");
        }
    }
}

#[test]
fn an_appended_crl_either_applies_or_fails_the_reload() {
    let broker = start("crl ca 01 2020 > old; crl ca 02 2021 0A > new");
    for script in
        [r#"printf %s "$(cat old)"; cat new"#, "openssl crl -in old -text; openssl crl -in new -text"]
    {
        load_crls(&broker, script);
        assert_eq!(accepted(&broker, "ann bob"), "bob", "{script}");
    }
    for appended in
        ["openssl crl -in new -outform der", "iconv -t UTF-16 new", "tail -n +2 new", "sed 's/X509 //' new"]
    {
        write_crls(&broker, &format!("cat old; {appended}"));
        assert!(!broker.reload(), "{appended}");
        assert_eq!(accepted(&broker, "ann bob"), "bob", "{appended}");
    }
}

#[test]
fn each_key_of_a_rekeyed_ca_has_its_own_crl() {
    let broker = start("root new ca; leaf cat new 0A; leaf dan new 0B; cat new.pem >> trusted.pem");
    for (old, new) in [("09", "01"), ("-", "-")] {
        run(&broker, &format!("crl ca {old} 2020 0A > a; crl new {new} 2021 0B > b"));
        for order in ["a b", "b a"] {
            load_crls(&broker, &format!("cat {order}"));
            assert_eq!(accepted(&broker, "ann bob cat dan"), "bob cat", "{order}");
        }
    }
    load_crls(&broker, "cat b");
    assert_eq!(accepted(&broker, "ann bob cat dan"), "cat");
    // The CRL of a retired key may stay in the file.
    sh(&broker, "cp new.pem trusted.pem");
    load_crls(&broker, "crl ca 09 2022 0A; crl new 01 2021 0B");
    assert_eq!(accepted(&broker, "ann bob cat dan"), "cat");
}

#[test]
fn a_version_1_crl_is_enforced_from_startup() {
    let broker = start("crl ca - 2020 0A > crl.pem");
    assert_contains(&sh(&broker, "openssl crl -in crl.pem -noout -text"), &["Version 1"]);
    assert_eq!(accepted(&broker, "ann bob"), "bob");
    load_crls(&broker, "crl ca - 2021 0B | openssl crl -outform der");
    assert_eq!(accepted(&broker, "ann bob"), "ann");
}

#[test]
fn revocation_closes_open_connections_and_prevents_tls_session_resumption() {
    let websocket = "[listener.web]\nkind = 'ws'\nbind = ['{ip}']\nport = 8084\nsecure = true\n";
    let script = "cp ca.pem trusted.pem; crl ca 01 2020 > crl.pem; leaf cat ca 0C";
    let broker = pki::start(script, &format!("{MUTUAL}{websocket}"));
    let resuming = identity(&broker, "ann");
    assert!(accepts_identity(&broker, &resuming));
    let mut resumed = tls(&broker, &resuming);
    resumed.conn.complete_io(&mut resumed.sock).expect("a handshake");
    assert_eq!(resumed.conn.handshake_kind(), Some(rustls::HandshakeKind::Resumed));
    let mut resumed = Connect::v5("resumed").open_on(resumed);
    let mut late = tls(&broker, &identity(&broker, "ann"));
    late.conn.complete_io(&mut late.sock).expect("a handshake");
    let [mut ann, mut bob, mut cat] = ["ann", "bob", "cat"].map(|name| connect(&broker, name));
    let socket = certs::connect(&identity(&broker, "bob"), mast_tests::ws::tcp(broker.at(8084)));
    let mut browser = Connect::v311("browser").open_on(Ws::open(socket, "/"));

    load_crls(&broker, "crl ca 02 2021 0A");
    ann.expect_end(0x87);
    resumed.expect_end(0x87);
    assert!(!accepts_identity(&broker, &resuming));
    // The handshake came before the revocation, and CONNECT after it.
    Connect::v5("late").start_on(late).expect_closed();
    bob.ping();

    // The change must be noticed without a reload or a new connection.
    write_crls(&broker, "crl ca 03 2022 0A 0B");
    bob.expect_end(0x87);
    browser.expect_end(0x87);
    cat.ping();
    assert_contains(&broker.log(), &["the client certificate is revoked"]);
}

#[test]
fn a_crl_set_through_the_api_closes_connections_even_after_the_listener_is_deleted() {
    let broker = pki::start("crl ca 01 2020 0A > crl.pem", "");
    let (api, file) = (Api::bootstrap(&broker), |name| broker.dir().join(name));
    let mut tls =
        json!({ "cert": file("server.pem"), "key": file("server.key"), "client_ca": file("ca.pem") });
    let ip = broker.address().ip();
    let listener = json!({ "name": "s", "kind": "mqtt", "bind": [ip], "port": 8883, "allow_anonymous": true, "tls": tls });
    api.post("/api/v1/listeners", &listener).ok();
    let [mut ann, mut bob] = ["ann", "bob"].map(|name| connect(&broker, name));
    tls["crl"] = json!(file("crl.pem"));
    api.put("/api/v1/listeners/s/certificate", &tls).ok();
    ann.expect_end(0x87);
    bob.ping();
    write_crls(&broker, "echo broken");
    assert_contains(&sh(&broker, "mast reload"), &["warning: listener s still uses its previous TLS files"]);
    api.delete("/api/v1/listeners/s").ok();
    write_crls(&broker, "crl ca 02 2021 0B");
    bob.expect_end(0x87);
}

#[test]
fn revoking_an_intermediate_ca_disconnects_and_refuses_its_clients() {
    for trusted in ["ca.pem", "ca.pem mid.pem"] {
        let broker = start(&format!(
            "intermediate mid ca 05; cat {trusted} > trusted.pem; crl mid 01 2020 > mid.crl
             leaf cat mid 0A; leaf dan mid 0B; cat mid.pem | tee -a cat.pem >> dan.pem"
        ));
        assert_eq!(accepted(&broker, "ann cat"), "ann", "the issuer has no CRL");
        load_crls(&broker, "cat mid.crl; crl mid 02 2021 0B");
        assert_eq!(accepted(&broker, "ann cat dan"), "cat", "the root needs no CRL for its intermediate");
        let mut cat = connect(&broker, "cat");
        load_crls(&broker, "cat mid.crl; crl ca 02 2021 05");
        cat.expect_end(0x87);
        assert_eq!(accepted(&broker, "ann cat dan"), "ann");
    }
}

#[test]
fn revocation_closes_the_connection_of_a_version_1_certificate() {
    let copy = concat!("cp ", env!("CARGO_MANIFEST_DIR"), "/fixtures/x509-v1/* .; cp ca.pem trusted.pem");
    let config = format!("{MUTUAL}allow_v1_client_certs = true\n");
    let broker = crate::support::start_after(copy, &config.replace("crl = ", "# crl = "));
    let script = r"printf '\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01c' |
        timeout 30 openssl s_client -quiet -connect $HOST:8883 -cert revoked.pem -key client.key >received 2>/dev/null";
    std::thread::scope(|scope| {
        let client = scope.spawn(|| try_sh(&broker, script).0);
        broker.until("CONNACK", || {
            std::fs::read(broker.dir().join("received")).is_ok_and(|b| b == b"\x20\x02\0\0")
        });
        broker.configure(&config);
        assert!(broker.reload());
        assert!(client.join().expect("the client"), "the connection stayed open");
    });
}

#[test]
fn an_expired_crl_still_revokes_and_is_a_critical_alarm() {
    let broker = start("NEXT=2021 crl ca 01 2020 0A > crl.pem");
    assert_eq!(accepted(&broker, "ann bob"), "bob");
    let raised = alarms(&broker, "crl");
    assert_matches!(&raised[..], [alarm] if alarm["critical"] == true);
    assert_contains(&sh(&broker, "! mast status"), &["CN=ca", "listener main", "expired at 2021-01-01"]);
    assert_contains(&try_sh(&broker, "mast doctor -c mast.toml").1, &["CRL of", "has expired"]);
    assert_eq!(broker.metric_sum("mast_crl_expiry_timestamp_seconds"), 1_609_459_200.0);
    load_crls(&broker, "cat crl.pem; crl ca 02 2021 0A");
    assert!(alarms(&broker, "crl").is_empty());
}

/// Flips a bit in the signature of the CRL on the standard input.
const DAMAGE: &str =
    r#"openssl crl -outform der | perl -0777 -pe 'substr($_, -1) ^= "\x01"' | openssl crl -inform der"#;

#[test]
fn a_crl_that_is_not_understood_is_refused_and_raises_an_alarm() {
    let broker = start("crl ca 01 2020 0A | tee good > crl.pem");
    let mut bob = connect(&broker, "bob");
    let with = |extension: &str| format!("EXT='{extension}' crl ca 02 2021");
    for (newer, cause) in [
        (format!("crl ca 02 2021 | {DAMAGE}"), "no CA of that name"),
        (format!("crl ca - 2021 | {DAMAGE}"), "no CA of that name"),
        (with("2.5.29.27=critical,DER:020101"), "delta"),
        (with("2.5.29.27=DER:020101"), "delta"),
        (with("1.2.3.4=critical,DER:0500"), "critical extension 1.2.3.4"),
        (with("2.5.29.28=critical,DER:30038401FF"), "indirect"),
        (with("2.5.29.28=critical,DER:300483020640"), "only some revocation reasons"),
    ] {
        write_crls(&broker, &format!("cat good; {newer}"));
        assert!(!broker.reload(), "{newer}");
        assert_contains(&sh(&broker, "! mast config check -c mast.toml"), &["crl.pem: CRL 2", cause]);
        assert_eq!(accepted(&broker, "ann bob"), "bob", "{newer}");
    }
    broker.until("the alarm", || alarms(&broker, "tls").iter().any(|alarm| alarm["critical"] == true));
    load_crls(&broker, &format!("{} 0A", with("1.2.3.4=DER:0500")));
    assert!(alarms(&broker, "tls").is_empty());
    bob.ping();
}

#[test]
fn a_crl_of_another_key_or_scope_does_not_supersede_the_existing_one() {
    let broker = start(
        "root forger ca; leaf cat ca 0C crlDistributionPoints=URI:http://ca.example/1
         intermediate mid ca 05; leaf dan mid 0D; cat mid.pem >> dan.pem",
    );
    let partition = |n: u8| {
        format!(
            "EXT='issuingDistributionPoint=critical,@p\\n[p]\\nfullname=URI:http://ca.example/{n}' crl ca 0{n} 202{n}"
        )
    };
    for (crls, expected) in [
        ("crl forger 09 2022 0B; crl ca 01 2020 0A".to_owned(), "bob cat"),
        ("EXT=2.5.29.28=critical,DER:30038201FF crl ca 02 2021".to_owned(), ""),
        (format!("{}; {} 0A", partition(2), partition(1)), "bob cat"),
        (partition(2), "ann bob"),
        ("crl mid 01 2020".to_owned(), "dan"),
        (format!("crl mid 01 2020; crl mid 02 2021 0D | {DAMAGE}"), ""),
    ] {
        load_crls(&broker, &crls);
        assert_eq!(accepted(&broker, "ann bob cat dan"), expected, "{crls}");
    }
}
