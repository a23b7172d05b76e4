//! The log and the errors name a failure's cause, and a stalled log holds up no client.

use crate::connectors::faults::started;
use crate::connectors::integrations::PATH;
use crate::support::{assert_contains, sh, sh_fails};
use mast_tests::certs::{self, Authority};
use mast_tests::{Broker, Connect, ws};
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;

fn with_tls() -> Broker {
    let mut broker = Broker::prepared();
    certs::write(broker.dir(), "s", &Authority::new("ca").server(broker.address().ip()));
    broker.configure(
        "[tls]\ncert = '{dir}/s.crt'\nkey = '{dir}/s.key'\n[listener.tls]\nbind = ['{ip}']\nport = 8883\nsecure = true\n",
    );
    broker.launch();
    broker
}

fn until_warning(broker: &Broker, cause: &str) {
    let is_wanted = |line: &str| line.contains("WARN") && line.contains("peer=127.") && line.contains(cause);
    broker.until(cause, || broker.log().lines().any(is_wanted));
}

#[test]
fn a_client_that_distrusts_the_ca_is_logged() {
    let broker = with_tls();
    let config = certs::client_config(&Authority::new("other").pem, None);
    let mut stream = certs::connect(&config, ws::tcp(broker.at(8883)));
    assert!(stream.write_all(&Connect::v5("c").bytes()).and_then(|()| stream.flush()).is_err());
    until_warning(&broker, "UnknownCA");
}

#[test]
fn clients_without_tls_are_logged_at_a_limited_rate() {
    let broker = with_tls();
    for _ in 0..50 {
        let mut stream = ws::tcp(broker.at(8883));
        stream.write_all(&Connect::v5("c").bytes()).expect("a CONNECT");
        stream.read_to_end(&mut Vec::new()).unwrap_or_default();
    }
    until_warning(&broker, "does not use TLS");
    assert!(broker.log().matches("does not use TLS").count() < 25, "{}", broker.log());
}

#[test]
fn clients_are_served_while_the_reader_of_the_log_stalls() {
    let mut broker = Broker::prepared();
    sh(&broker, "mkfifo pipe");
    let pipe = broker.dir().join("pipe");
    let mut reader = std::fs::File::options().read(true).write(true).open(&pipe).expect("the pipe");
    let binary = mast_tests::broker::binary().display();
    let script =
        broker.write("start", &format!("#!/bin/sh\nexec '{binary}' \"$@\" 2>'{}'\n", pipe.display()));
    std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755)).expect("a mode");
    broker.use_binary(&script);
    broker.launch();
    sh(&broker, "dd if=/dev/zero of=pipe bs=1 oflag=nonblock || true");

    let mut garbage = broker.tcp();
    garbage.write_all(&[0xFF; 8]).expect("a write");
    garbage.read_to_end(&mut Vec::new()).unwrap_or_default();
    broker.client("device").ping();
    broker.until("the count", || broker.metric("mast_log_lines_dropped_total") > 0.0);

    assert!(reader.read(&mut vec![0; 1 << 20]).expect("the earlier lines") > 0);
    assert!(broker.terminate().success());
    let mut rest = vec![0; 1 << 20];
    let length = reader.read(&mut rest).expect("the later lines");
    assert_contains(&String::from_utf8_lossy(&rest[..length]), &["stopped"]);
}

#[test]
fn a_bridge_names_the_setting_that_a_hub_refuses() {
    for (return_code, setting) in [(1, "set protocol="), (2, "set client_id")] {
        let hub = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("mqtt://{}", hub.local_addr().expect("an address"));
        std::thread::spawn(move || {
            for mut stream in hub.incoming().flatten() {
                // The CONNACK of MQTT 3.1.1.
                stream
                    .read(&mut [0; 1024])
                    .and_then(|_| stream.write_all(&[0x20, 2, 0, return_code]))
                    .unwrap_or_default();
            }
        });
        let (broker, api) = started(json!({ "url": [url], "topics": ["t"] }));
        broker.until(setting, || api.get(PATH).text.contains(setting));
        assert_contains(&sh_fails(&broker, "mast connector test c"), &[setting]);
    }
}
