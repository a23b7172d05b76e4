//! Third-party clients over every transport that they support: paho-mqtt, MQTT.js, mosquitto_pub, mosquitto_sub and a
//! Mosquitto bridge. `tests/setup.sh --all` installs them.

use std::{
    io::{BufRead, BufReader},
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
    time::{Duration, Instant},
};

use crate::support::{node_and_cluster, sh};
use mast_tests::{
    Broker, Client, Connect,
    broker::{DEADLINE, target_dir, workspace},
    certs::{self, Authority},
    two_tenants::runs_once,
    ws,
};

/// Returns the path of a file that `tests/setup.sh` installed.
fn installed(path: &str) -> PathBuf {
    let full = target_dir().join("real-clients").join(path);
    assert!(full.exists(), "{} is missing: run tests/setup.sh --all first", full.display());
    full
}

fn script(name: &str) -> PathBuf {
    workspace().join("tests/clients").join(name)
}

fn run(command: &mut Command) -> Output {
    let output =
        command.output().unwrap_or_else(|e| panic!("{command:?}: {e}; run tests/setup.sh --all first"));
    assert!(
        output.status.success(),
        "{command:?}: {}\n{}\n{}",
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    output
}

/// A broker with a listener of every kind; mTLS on 8884 and 8085.
fn broker_with_all_listeners() -> Broker {
    let mut broker = Broker::prepared();
    let authority = Authority::new("ca");
    certs::write(broker.dir(), "server", &authority.server_of(&broker.addresses()));
    certs::write(broker.dir(), "client", &authority.client("device"));
    broker.write("ca.crt", &authority.pem);
    let pair = "cert = \"{dir}/server.crt\"\nkey = \"{dir}/server.key\"\n";
    let mutual = format!("{pair}client_ca = \"{{dir}}/ca.crt\"\nusername_from = \"cn\"\n");
    let listener = |name: &str, kind: &str, port: u16| {
        format!(
            "[listener.{name}]\nkind = \"{kind}\"\nbind = [\"{{ip}}\"]\nport = {port}\nallow_anonymous = true\n"
        )
    };
    broker.configure(
        &[
            listener("main", "mqtt", 1883),
            listener("ws", "ws", 8083),
            listener("tls", "mqtt", 8883),
            format!("[listener.tls.tls]\n{pair}"),
            listener("wss", "ws", 8084),
            format!("[listener.wss.tls]\n{pair}"),
            listener("mtls", "mqtt", 8884),
            format!("[listener.mtls.tls]\n{mutual}"),
            listener("mwss", "ws", 8085),
            format!("[listener.mwss.tls]\n{mutual}"),
            "[listener.local]\nkind = \"unix\"\nsocket = \"{dir}/mqtt.sock\"\nallow_anonymous = true\n"
                .to_owned(),
        ]
        .concat(),
    );
    broker.launch();
    broker
}

#[test]
fn paho_works_over_every_transport_and_version() {
    runs_once("each process generates its own certificates");
    let broker = broker_with_all_listeners();
    let dir = broker.dir();
    for version in ["3", "4", "5"] {
        for (transport, port, secure) in [
            ("tcp", 1883, 0),
            ("websockets", 8083, 0),
            ("tcp", 8883, 1),
            ("websockets", 8084, 1),
            ("tcp", 8884, 2),
            ("websockets", 8085, 2),
            ("unix", 0, 0),
        ] {
            println!("MQTT {version} over {transport}, port {port}");
            let mut command = Command::new(installed("venv/bin/python"));
            command.arg(script("paho_tour.py")).args(["--version", version, "--transport", transport]);
            if transport == "unix" {
                command.arg("--host").arg(dir.join("mqtt.sock"));
            } else {
                command.args(["--host", &broker.address().ip().to_string(), "--port", &port.to_string()]);
            }
            if secure > 0 {
                command.arg("--ca").arg(dir.join("ca.crt"));
            }
            if secure > 1 {
                command.arg("--cert").arg(dir.join("client.crt")).arg("--key").arg(dir.join("client.key"));
            }
            assert!(run(&mut command).stdout.ends_with(b"ok\n"));
        }
    }
}

#[test]
fn mqttjs_works_over_every_transport_and_version() {
    runs_once("each process generates its own certificates");
    let broker = broker_with_all_listeners();
    let dir = broker.dir();
    for version in ["3", "4", "5"] {
        for (scheme, port, secure) in [
            ("mqtt", 1883, 0),
            ("ws", 8083, 0),
            ("mqtts", 8883, 1),
            ("wss", 8084, 1),
            ("mqtts", 8884, 2),
            ("wss", 8085, 2),
        ] {
            println!("MQTT {version} over {scheme}, port {port}");
            let path = if scheme.starts_with("ws") { "/mqtt" } else { "" };
            let mut command = Command::new("node");
            command.env("NODE_PATH", installed("node/node_modules"));
            command.arg(script("mqttjs_tour.js"));
            command.args([format!("{scheme}://{}:{port}{path}", broker.address().ip()), version.to_owned()]);
            if secure > 0 {
                command.arg(dir.join("ca.crt"));
            }
            if secure > 1 {
                command.arg(dir.join("client.crt")).arg(dir.join("client.key"));
            }
            assert!(run(&mut command).stdout.ends_with(b"ok\n"));
        }
    }
}

#[test]
fn paho_and_mqttjs_work_across_the_edges_of_a_cluster() {
    runs_once("it is a cluster already");
    let broker = Broker::of_cluster("");
    let list =
        |each: &dyn Fn(&IpAddr) -> String| broker.addresses().iter().map(each).collect::<Vec<_>>().join(",");
    for version in ["3", "4", "5"] {
        println!("MQTT {version}");
        let mut paho = Command::new(installed("venv/bin/python"));
        paho.arg(script("paho_tour.py")).args(["--version", version, "--host", &list(&IpAddr::to_string)]);
        assert!(run(&mut paho).stdout.ends_with(b"ok\n"));
        let mut node = Command::new("node");
        node.env("NODE_PATH", installed("node/node_modules")).arg(script("mqttjs_tour.js"));
        node.args([&*list(&|ip| format!("mqtt://{ip}:1883")), version]);
        assert!(run(&mut node).stdout.ends_with(b"ok\n"));
    }
}

/// Returns the Mosquitto client flags for each transport: TCP, TLS, mutual TLS and Unix socket.
fn transport_flags(broker: &Broker) -> Vec<Vec<String>> {
    let ip = broker.address().ip().to_string();
    let file = |name: &str| broker.dir().join(name).display().to_string();
    let to = |port: &str| vec!["-h".to_owned(), ip.clone(), "-p".to_owned(), port.to_owned()];
    let tls = |mut flags: Vec<String>| {
        flags.extend(["--cafile".to_owned(), file("ca.crt")]);
        flags
    };
    let identity = ["--cert".to_owned(), file("client.crt"), "--key".to_owned(), file("client.key")];
    let mutual = [tls(to("8884")), identity.to_vec()].concat();
    vec![to("1883"), tls(to("8883")), mutual, vec!["--unix".to_owned(), file("mqtt.sock")]]
}

#[test]
fn mosquitto_pub_and_sub_work_over_every_transport_and_version() {
    runs_once("each process generates its own certificates");
    let broker = broker_with_all_listeners();
    for version in ["mqttv31", "mqttv311", "mqttv5"] {
        for transport in transport_flags(&broker) {
            for qos in ["0", "1", "2"] {
                // Use line buffering, or the SUBACK would only be printed when the process exits.
                let mut sub = Command::new("stdbuf")
                    .args(["-oL", "mosquitto_sub"])
                    .args(&transport)
                    .args([
                        "-V", version, "-q", qos, "-t", "a/#", "-C", "3", "-F", "%t %q %p", "-d", "-W", "60",
                    ])
                    .stdout(Stdio::piped())
                    .spawn()
                    .expect("mosquitto_sub runs: tests/setup.sh --all installs it");
                let mut lines =
                    BufReader::new(sub.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
                assert!(
                    lines.any(|l| l.contains("Subscribed") || l.contains("SUBACK")),
                    "{transport:?} {version}"
                );
                for n in 0..3 {
                    let topic = format!("a/{n}");
                    let mut publish = Command::new("mosquitto_pub");
                    run(publish
                        .args(&transport)
                        .args(["-V", version, "-q", qos, "-t", &topic, "-m", "hello"]));
                }
                let got: Vec<String> = lines.filter(|l| l.starts_with("a/")).collect();
                assert_eq!(got, [0, 1, 2].map(|n| format!("a/{n} {qos} hello")), "{transport:?} {version}");
                assert!(sub.wait().expect("it ends").success());
            }
        }
    }
}

/// A Mosquitto process, killed on drop.
struct Mosquitto(Child);

impl Drop for Mosquitto {
    fn drop(&mut self) {
        // It may have ended already.
        self.0.kill().unwrap_or_default();
        self.0.wait().expect("a killed child can be reaped");
    }
}

/// Starts a Mosquitto that bridges `b/#` with `broker` in both directions. Returns it and its listener's address.
fn bridge(broker: &Broker, version: &str, more: &str) -> (Mosquitto, SocketAddr) {
    // Mosquitto listens on the broker's IP address, at another port.
    let address = broker.at(11_883);
    let config = broker.write(
        "mosquitto.conf",
        &format!(
            "listener {} {}\nallow_anonymous true\nconnection bridge\naddress {}\nbridge_protocol_version {version}\n\
             remote_clientid bridge\nlocal_clientid bridge-local\nnotifications false\ncleansession false\n\
             restart_timeout 1\nbridge_insecure true\n{more}\ntopic b/# both 2\n",
            address.port(),
            address.ip(),
            broker.address(),
        ),
    );
    let log = std::fs::File::create(broker.dir().join("mosquitto.log")).expect("a file");
    let child =
        Command::new("mosquitto").arg("-c").arg(config).arg("-v").stderr(log).stdin(Stdio::null()).spawn();
    (Mosquitto(child.expect("mosquitto runs: tests/setup.sh --all installs it")), address)
}

fn open_at(address: SocketAddr, id: &str) -> Client {
    let end = Instant::now() + DEADLINE;
    loop {
        if let Ok(tcp) = std::net::TcpStream::connect(address) {
            drop(tcp);
            return Connect::v311(id).open_on(ws::tcp(address));
        }
        assert!(Instant::now() < end, "mosquitto does not listen");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn assert_bridge_forwards_once(version: &str, more: &str) {
    let broker = Broker::start();
    let (mosquitto, address) = bridge(&broker, version, more);
    let mut far = open_at(address, "far");
    let mut near = Connect::v5("near").open(&broker);
    far.subscribe("b/#", 2);
    near.subscribe("b/#", 2);
    // Wait until the bridge forwards messages.
    let end = Instant::now() + DEADLINE;
    loop {
        near.publish("b/ready", "?", 1);
        near.message();
        far.collect_publishes();
        if !far.take_publishes().is_empty() {
            break;
        }
        assert!(Instant::now() < end, "the bridge does not connect:\n{}", broker.log());
    }
    std::thread::sleep(Duration::from_millis(500));
    far.collect_publishes();
    far.take_publishes();
    near.collect_publishes();
    near.take_publishes();
    for qos in 0..3u8 {
        for n in 0..20 {
            near.publish("b/near", format!("{qos} {n}"), qos);
            far.publish("b/far", format!("{qos} {n}"), qos);
        }
        for (who, client) in [("near", &mut near), ("far", &mut far)] {
            let mut got: Vec<(String, String)> =
                client.messages(40).into_iter().map(|m| (m.topic.clone(), m.text().to_owned())).collect();
            for topic in ["b/near", "b/far"] {
                let numbers: Vec<String> =
                    got.iter().filter(|(t, _)| t == topic).map(|(_, p)| p.clone()).collect();
                assert_eq!(
                    numbers,
                    (0..20).map(|n| format!("{qos} {n}")).collect::<Vec<_>>(),
                    "{who} {topic}"
                );
            }
            got.sort();
            got.dedup();
            assert_eq!(got.len(), 40);
        }
    }
    // Retained messages keep their flag across the bridge.
    near.retain("b/kept", "kept", 1);
    near.message();
    far.message();
    let mut late = open_at(address, "late");
    late.subscribe("b/kept", 1);
    let kept = late.message();
    assert_eq!((kept.text(), kept.retain), ("kept", true));
    // The bridge must not echo or loop messages.
    std::thread::sleep(Duration::from_secs(1));
    near.assert_quiet();
    far.assert_quiet();
    drop(mosquitto);
}

#[test]
fn a_mosquitto_bridge_over_mqtt311_forwards_every_message_once() {
    assert_bridge_forwards_once("mqttv311", "try_private true");
}

#[test]
fn a_mosquitto_bridge_over_mqtt31_forwards_every_message_once() {
    assert_bridge_forwards_once("mqttv31", "try_private true");
}

#[test]
fn a_mosquitto_bridge_over_mqtt5_forwards_every_message_once() {
    assert_bridge_forwards_once("mqttv50", "");
}

#[test]
fn pysparkplug_births_become_certificates_only_in_a_tenant_that_asks_for_them() {
    runs_once("it changes the default tenant");
    for mut broker in node_and_cluster("") {
        let mut client = broker.client("");
        client.publish("spBv1.0/plant/NBIRTH/early", "birth", 1);
        sh(&broker, "mast tenant set default --sparkplug on");
        assert_eq!(client.retain("$sparkplug/certificates/spBv1.0/plant/NBIRTH/forged", "birth", 1), 0x87);
        let host = broker.address().ip().to_string();
        run(Command::new("timeout")
            .arg("60")
            .arg(installed("sparkplug/bin/python"))
            .arg(script("sparkplug_births.py"))
            .arg(host));
        broker.crash();
        let mut reader = broker.client("");
        reader.subscribe("spBv1.0/+/NBIRTH/#", 1);
        reader.subscribe("$sparkplug/#", 1);
        assert!(
            reader
                .messages(2)
                .iter()
                .all(|message| message.retain && message.topic.contains("BIRTH/gateway"))
        );
        reader.assert_quiet();
    }
}
