//! A cluster's backup of many devices reads the log once.

use crate::support::*;
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Connect};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

const DEVICES: usize = 200;

fn config(servers: &Servers, trim_interval: &str) -> String {
    let url = &servers.urls()[0];
    format!(
        "[cluster]\nrole = 'edge'\nnats_sync_always = true\nnats = '{url}'\nreplicas = 1\npartitions = 2\ntrim_interval = '{trim_interval}'"
    )
}

fn with_offline_devices(servers: &Servers) -> Broker {
    let broker = Broker::with(&config(servers, "1h"));
    for device in 0..DEVICES {
        subscribe_and_leave(&broker, &format!("device{device}"), &format!("dev/{device}/cmd"));
    }
    broker
}

fn queue_for_each_device(broker: &Broker, count: usize, payload: &str) {
    publish_many(&mut broker.client("writer"), DEVICES * count, |n, id| {
        publish(&format!("dev/{}/cmd", n % DEVICES), id, payload)
    });
}

/// Counts the requests that search the log for a subject while `work` runs. nats-server walks over the messages in between.
fn log_searches(servers: &Servers, work: impl FnOnce()) -> usize {
    let mut nats = TcpStream::connect(servers.urls()[0].trim_start_matches("nats://")).unwrap();
    let mut lines = BufReader::new(nats.try_clone().unwrap()).split(b'\n').map(Result::unwrap);
    nats.write_all(b"CONNECT {\"verbose\":false}\r\nSUB $JS.API.> 1\r\nPING\r\n").unwrap();
    assert!(lines.any(|line| line == b"PONG\r"));
    std::thread::scope(|scope| {
        let counter = scope.spawn(|| {
            let lines = lines.map(|line| String::from_utf8_lossy(&line).into_owned());
            let requests = lines.take_while(|line| line != "PONG\r");
            requests.filter(|line| line.contains("next_by_subj") && line.contains(".msg.")).count()
        });
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        nats.write_all(b"PING\r\n").unwrap();
        result.unwrap();
        counter.join().unwrap()
    })
}

#[test]
fn a_backup_and_a_restores_verification_do_not_search_the_log_for_each_device() {
    let servers = [Servers::start(1), Servers::start(1)];
    let source = with_offline_devices(&servers[0]);
    queue_for_each_device(&source, 5, "queued");
    let target = Broker::prepared();
    target.configure(&config(&servers[1], "1h"));

    let backup = log_searches(&servers[0], || {
        assert_contains(&sh(&source, "mast --json backup backup"), &["\"queued_messages\":1000"]);
    });
    let restore = log_searches(&servers[1], || {
        sh(&target, &format!("mast restore -c mast.toml --data-dir data {:?}", source.dir().join("backup")));
    });
    assert!(
        [backup, restore].iter().all(|count| (1..DEVICES / 10).contains(count)),
        "{backup} and {restore} searches"
    );
}

#[test]
fn a_backup_has_each_message_once_if_a_trim_overtakes_it() {
    let servers = Servers::start(1);
    let broker = with_offline_devices(&servers);
    let api = Api::bootstrap(&broker);
    // More than the buffers between the broker and this test can hold.
    queue_for_each_device(&broker, 10, &"x".repeat(8000));
    let mut backup = Command::new(mast_tests::broker::binary())
        .args(["backup", "-"])
        .env("MAST_ADMIN", broker.admin().to_string())
        .env("MAST_TOKEN", api.token())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    backup.stdout.as_mut().unwrap().read_exact(&mut vec![0; 1 << 20]).unwrap();
    assert!(logged(&api) >= 2000);
    broker.configure(&config(&servers, "1s"));
    assert!(broker.reload());
    broker.until("a trimmed log", || logged(&api) < 60);
    let output = backup.wait_with_output().unwrap();
    let summary = String::from_utf8_lossy(&output.stderr);
    assert_contains(summary.lines().last().unwrap(), &["backup complete", "queued messages: 2000,"]);
}

#[test]
fn a_backup_has_the_retained_will_of_a_session_that_ends_while_it_runs() {
    let servers = Servers::start(1);
    let broker = with_offline_devices(&servers);
    sh(&broker, "mast tenant create zone; echo pw | mast user create -t zone ann");
    let ann = |client_id| Connect::v5(client_id).login("zone:ann", "pw");
    let mut device = ann("device").will("state", "offline", 1, true).open(&broker);
    device.retain("state", "online", 1);
    let mut watcher = ann("watcher").open(&broker);
    watcher.subscribe("state", 1);
    assert_eq!(watcher.message().text(), "online");
    // The backup waits in the first tenant until this test reads on.
    queue_for_each_device(&broker, 10, &"x".repeat(8000));
    let mut backup = Command::new(mast_tests::broker::binary())
        .args(["backup", "-"])
        .env("MAST_ADMIN", broker.admin().to_string())
        .env("MAST_TOKEN", Api::bootstrap(&broker).token())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut bytes = vec![0; 1 << 20];
    backup.stdout.as_mut().unwrap().read_exact(&mut bytes).unwrap();
    device.reset();
    assert_eq!(watcher.message().text(), "offline");
    backup.stdout.as_mut().unwrap().read_to_end(&mut bytes).unwrap();
    assert!(backup.wait().unwrap().success());

    let mut target = Broker::prepared();
    target.configure("");
    std::fs::write(target.dir().join("backup"), bytes).unwrap();
    sh(&target, "mast restore -c mast.toml --data-dir data backup");
    target.launch();
    let mut reader = ann("reader").open(&target);
    reader.subscribe("state", 1);
    assert_eq!(reader.message().text(), "offline");
}
