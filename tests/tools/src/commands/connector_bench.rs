//! Measures how fast each connector type, and Mosquitto's bridge, drains a backlog.
//!
//! Usage: `cargo run --profile ci -p mast-lab -- connector-bench [NAME]`
//!
//! Set `MAST_BIN` to a release build.

use mast_core::codec;
use mast_tests::broker::{fresh_ip, target_dir, workspace};
use mast_tests::http::{Response, Server};
use mast_tests::kafka::{self, Kafka, Listener};
use mast_tests::mosquitto::Mosquitto;
use mast_tests::nats::Servers;
use mast_tests::postgres::{self, Postgres};
use mast_tests::usage::cpu_of;
use mast_tests::{Api, Broker, Client, Connect, raw};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const MESSAGES: usize = 200_000;
const PASSES: usize = 5;
const WINDOW: u16 = 1000;

/// Messages per second, and the sender's CPU seconds per million.
type Figures = (f64, f64);
type Scenario = (&'static str, fn() -> Figures);

fn fill(mut writer: Client) {
    let payload = |id: u16| format!("{:64}", format!(r#"{{"value": {id}.5, "unit": "C"}}"#));
    let burst: Vec<u8> = (1..=WINDOW)
        .flat_map(|id| {
            raw::publish3(0x32, format!("t/{}", id % 100).as_bytes(), Some(id), payload(id).as_bytes())
        })
        .collect();
    for _ in 0..MESSAGES / usize::from(WINDOW) {
        writer.send_bytes(&burst);
        (1..=WINDOW).for_each(|id| _ = writer.finish_publish(id, 1));
    }
}

/// Measures from the first arrival to the last.
fn drain(sender: u32, total: usize, arrived: impl Fn() -> f64) -> Figures {
    let wait_for = |count: f64| loop {
        let seen = arrived();
        if seen >= count {
            return (seen, Instant::now());
        }
        std::thread::sleep(Duration::from_millis(10));
    };
    let cpu = cpu_of(sender);
    let ((first, start), (last, end)) = (wait_for(1.0), wait_for(total as f64));
    ((last - first) / (end - start).as_secs_f64(), (cpu_of(sender) - cpu) / last * 1e6)
}

/// An MQTT 5 server that only acknowledges, so that the sender sets the pace.
fn sink(listener: &TcpListener, arrived: &AtomicUsize) {
    let (mut socket, _) = listener.accept().expect("the bridge");
    socket.set_nodelay(true).expect("a socket");
    let (mut input, mut block) = (Vec::new(), vec![0; 1 << 16]);
    while arrived.load(Ordering::Relaxed) < MESSAGES {
        let read = socket.read(&mut block).expect("bytes");
        assert!(read > 0, "the bridge has closed the connection");
        input.extend_from_slice(&block[..read]);
        let (mut output, mut at) = (Vec::new(), 0);
        while let Some(frame) = codec::cut(&input[at..], u32::MAX).expect("a packet") {
            match input[at] >> 4 {
                1 => output.extend([0x20, 3, 0, 0, 0]),
                3 => {
                    // The packet ID follows the topic, which is shorter than 256 bytes.
                    let id = &frame.body[2 + usize::from(frame.body[1])..];
                    output.extend([0x40, 2, id[0], id[1]]);
                    arrived.fetch_add(1, Ordering::Relaxed);
                }
                _ => {}
            }
            at += frame.total;
        }
        input.drain(..at);
        socket.write_all(&output).expect("a socket");
    }
}

fn bridge(from_mosquitto: bool) -> Figures {
    let address = SocketAddr::from((fresh_ip(), 1883));
    let measure = |writer, sender| {
        fill(writer);
        let (listener, arrived) = (TcpListener::bind(address).expect("a port"), AtomicUsize::new(0));
        std::thread::scope(|scope| {
            scope.spawn(|| sink(&listener, &arrived));
            drain(sender, MESSAGES, || arrived.load(Ordering::Relaxed) as f64)
        })
    };
    if from_mosquitto {
        let site = Mosquitto::with(&format!(
            "allow_anonymous true\nset_tcp_nodelay true\nmax_queued_messages 0\nmax_inflight_messages {WINDOW}\nconnection up\n\
             address {address}\nbridge_protocol_version mqttv50\nnotifications false\nrestart_timeout 1\ntopic t/# out 1"
        ));
        measure(site.open(&Connect::v311("")), site.id())
    } else {
        let site = Broker::with(&format!(
            "[tenant.default.connector.up]\nurl = ['mqtt://{address}']\ntopics = ['t/#']\nretry_max = '1s'"
        ));
        measure(Connect::v311("").open(&site), site.id())
    }
}

fn integration(settings: Value) -> Figures {
    deliver(settings, MESSAGES)
}

/// Measures until the target has `count` of the messages.
fn deliver(mut settings: Value, count: usize) -> Figures {
    const DELIVERED: &str =
        r#"mast_connector_messages_total{tenant="default",connector="c",outcome="delivered"}"#;
    const PATH: &str = "/api/v1/tenants/default/connectors/c";
    let broker = Broker::start();
    let api = Api::bootstrap(&broker);
    (settings["topics"], settings["enabled"]) = (json!(["t/#"]), json!(false));
    api.put(PATH, &json!({ "settings": settings })).ok();
    broker.until("its session", || api.get(PATH).ok()["state"] == "disabled");
    fill(Connect::v311("").open(&broker));
    api.patch(PATH, &json!({ "settings": { "enabled": true } })).ok();
    drain(broker.id(), count, || broker.metric_sum(DELIVERED))
}

fn kafka(mut settings: Value) -> Figures {
    let cluster = Kafka::start();
    cluster.create_topic(kafka::TOPIC, 4);
    settings["url"] = json!([cluster.url(Listener::Plaintext)]);
    settings["kafka_topic"] = json!(kafka::TOPIC);
    integration(settings)
}

fn nats(jetstream: bool) -> Figures {
    let servers = Servers::start(1);
    let created = || {
        servers
            .tell(0, "STREAM.CREATE.s", r#"{"name": "s", "subjects": ["t.>"]}"#)
            .is_some_and(|answer| answer.get("error").is_none())
    };
    while jetstream && !created() {
        std::thread::sleep(Duration::from_millis(50));
    }
    integration(json!({ "url": servers.urls(), "jetstream": jetstream }))
}

/// A database with a table for three values of each message.
fn database() -> Postgres {
    let database = Postgres::start();
    database.sql("CREATE TABLE readings (id uuid PRIMARY KEY, time timestamptz, device text, value double precision, unit text)");
    database
}

fn postgres(settings: Value) -> Figures {
    insert(&database(), settings, MESSAGES)
}

/// `rule` makes the table refuse the rows of device 7.
fn postgres_with_bad_device(rule: &str) -> Figures {
    let database = database();
    database
        .sql("CREATE FUNCTION refuse() RETURNS trigger AS 'BEGIN RAISE ''refused''; END' LANGUAGE plpgsql");
    database.sql(rule);
    insert(&database, json!({}), MESSAGES / 100 * 99)
}

fn insert(database: &Postgres, mut settings: Value, rows: usize) -> Figures {
    (settings["url"], settings["table"]) = (json!([database.url()]), json!("readings"));
    (settings["username"], settings["password"]) = (json!(postgres::USER), json!(postgres::PASSWORD));
    settings["where"] = json!("payload.value > -50");
    settings["columns"] = json!(["device=levels[1]", "value=payload.value", "unit=payload.unit"]);
    let figures = deliver(settings, rows);
    assert_eq!(database.sql("SELECT count(*) FROM readings"), rows.to_string());
    figures
}

/// The same work in a plain subscriber, whose CPU is reported without the broker's.
fn postgres_script() -> Figures {
    let (database, broker) = (database(), Broker::with("[offline]\napplication_clients = ['script']"));
    let mut subscriber = Connect::v5("script").persistent().open(&broker);
    subscriber.subscribe("t/#", 1);
    subscriber.disconnect();
    fill(Connect::v311("").open(&broker));
    let mut command = Command::new(target_dir().join("real-clients/venv/bin/python"));
    command
        .arg(workspace().join("tests/clients/insert_rows.py"))
        .arg(broker.address().ip().to_string())
        .arg(database.url());
    command.env("PGUSER", postgres::USER).env("PGPASSWORD", postgres::PASSWORD).stdout(Stdio::piped());
    let mut script = command.spawn().expect("tests/setup.sh --all installs paho-mqtt and psycopg");
    let counts = RefCell::new(BufReader::new(script.stdout.take().expect("a pipe")).lines());
    let next = || {
        counts.borrow_mut().by_ref().flatten().filter_map(|line| line.parse().ok()).next().expect("a count")
    };
    let figures = drain(script.id(), MESSAGES, next);
    script.kill().and_then(|()| script.wait()).expect("a status");
    figures
}

pub fn execute(chosen: &str) {
    let scenarios: [Scenario; 12] = [
        ("bridge", || bridge(false)),
        ("Mosquitto's bridge", || bridge(true)),
        ("webhook", || {
            let server = Server::start(|_| Response::ok(""));
            integration(json!({ "url": [server.url("/")] }))
        }),
        ("Kafka", || kafka(json!({}))),
        ("Kafka, large batches", || kafka(json!({ "batch": 4000, "window": 8000 }))),
        ("NATS", || nats(false)),
        ("JetStream", || nats(true)),
        ("PostgreSQL, 100 devices, all good", || postgres(json!({}))),
        ("PostgreSQL, 100 devices, one violates a constraint", || {
            postgres_with_bad_device("ALTER TABLE readings ADD CHECK (device <> '7')")
        }),
        ("PostgreSQL, 100 devices, one fails a trigger", || {
            postgres_with_bad_device(
                "CREATE TRIGGER t AFTER INSERT ON readings FOR EACH ROW WHEN (NEW.device = '7') EXECUTE FUNCTION refuse()",
            )
        }),
        ("PostgreSQL, large window", || postgres(json!({ "window": 8000 }))),
        ("PostgreSQL, subscriber script", postgres_script),
    ];
    let scenarios = Vec::from_iter(scenarios.into_iter().filter(|(name, _)| name.contains(chosen)));
    let passes: Vec<Vec<_>> = (0..PASSES).map(|_| scenarios.iter().map(|(_, run)| run()).collect()).collect();
    for (index, (name, _)) in scenarios.iter().enumerate() {
        let (mut rates, mut cpu): (Vec<f64>, Vec<f64>) = passes.iter().map(|pass| pass[index]).unzip();
        rates.sort_by(f64::total_cmp);
        cpu.sort_by(f64::total_cmp);
        println!("{name}: {:.0}/s {rates:.0?}, {:.1} CPU s per million", rates[PASSES / 2], cpu[PASSES / 2]);
    }
}
