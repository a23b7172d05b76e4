//! A cluster grows while QoS 1 and 2 messages flow.

use crate::support::*;
use mast_tests::broker::{DEADLINE, fresh_ip};
use mast_tests::cluster::{Cluster, core_config, example, member};
use mast_tests::cluster_kill::under_load;
use mast_tests::nats_client::NatsClient;
use mast_tests::{Api, Broker, Connect};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::io::Write;
use std::sync::mpsc::{self, TryRecvError};
use std::time::{Duration, Instant};

fn add_cores(cluster: &mut Cluster, count: u16) {
    for number in cluster.cores.len() as u16 + 1..=count {
        let mut core = member(&core_config(number, count, cluster.ip), cluster.ip);
        core.spawn();
        cluster.cores.push(core);
    }
    cluster.cores.iter_mut().for_each(Broker::wait_ready);
}

/// The number of streams that a core leads or replicates.
fn held(api: &Api, core: &str) -> usize {
    api.get("/api/v1/cluster").ok()["streams"].to_string().matches(core).count()
}

#[test]
fn the_partition_count_can_be_raised_under_load() {
    let report = under_load(Cluster::with("trim_interval = '2s'"), |cluster, progress| {
        subscribe_and_leave(&cluster.edges[0], "offline", "t");
        let (apis, mut writer) = (cluster.apis(), cluster.edges[0].client("writer"));
        for (api, count) in apis.iter().zip(["2", "4"]) {
            writer.retain("t", count, 1);
            api.run(&["cluster", "partitions", count]);
            progress();
        }
        writer.publish("t", "last", 1);
        let mut reader = Connect::v5("offline").persistent().open(&cluster.edges[1]);
        ["2", "4", "last"].into_iter().for_each(|text| assert_eq!(reader.message().text(), text));
        reader.subscribe("t", 1);
        assert_eq!(reader.message().text(), "4");
        assert_contains(&apis[0].run(&["cluster", "status"]), &["log partitions: 4", "MAST_LOG_7"]);
        assert_contains(&apis[0].command(&["cluster", "partitions", "3"], "").2, &["cannot be lowered"]);
    });
    assert!(report.is_clean(), "{report:#?}");
}

#[test]
fn a_cluster_grows_from_one_core_to_three_under_load() {
    let ip = fresh_ip();
    let edges = ["edge1.toml", "edge2.toml"].map(|name| member(&example(name), ip)).into();
    let cluster = Cluster { cores: vec![member(&core_config(1, 1, ip), ip)], edges, ip, network: None };
    let report = under_load(cluster.launched(), |cluster, progress| {
        subscribe_and_leave(&cluster.edges[0], "offline", "t");
        cluster.edges[0].client("writer").publish("t", "before", 1);
        assert!(cluster.cores[0].terminate().success());
        cluster.cores[0].configure(&core_config(1, 3, ip));
        cluster.cores[0].spawn();
        add_cores(cluster, 3);
        progress();
        cluster.apis()[0].run(&["cluster", "rebalance"]);
        assert!(cluster.cores.remove(0).terminate().success());
        progress();
        assert_eq!(Connect::v5("offline").persistent().open(&cluster.edges[1]).message().text(), "before");
    });
    assert!(report.is_clean(), "{report:#?}");
}

#[test]
fn a_batch_that_a_single_core_was_storing_is_complete_after_the_growth() {
    const MESSAGES: usize = 1000;
    let ip = fresh_ip();
    let cores = vec![member(&core_config(1, 1, ip), ip)];
    let mut cluster = Cluster { cores, edges: Vec::new(), ip, network: None }.launched();
    let mut nats = NatsClient::with_headers(&cluster.cores[0]).expect("the core runs");
    let stream = json!({ "name": "T", "subjects": ["t"], "allow_atomic": true });
    nats.request("$JS.API.STREAM.CREATE.T", &stream.to_string()).expect("a stream");
    for number in 1..=MESSAGES {
        let commit = if number == MESSAGES { "Nats-Batch-Commit: 1\r\n" } else { "" };
        let head = format!("NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: {number}\r\n{commit}\r\n");
        let body = "x".repeat(16 << 10);
        let message = format!("HPUB t {} {}\r\n{head}{body}\r\n", head.len(), head.len() + body.len());
        nats.writer().write_all(message.as_bytes()).expect("the server reads");
    }
    // Stop the server as soon as it has begun to store the batch.
    let block = cluster.cores[0].data_dir().join("nats/jetstream/MAST/streams/T/msgs/1.blk");
    let deadline = Instant::now() + DEADLINE;
    while !block.metadata().is_ok_and(|file| file.len() > 32 << 10) {
        assert!(Instant::now() < deadline, "the batch was not stored");
        std::thread::sleep(Duration::from_micros(200));
    }
    cluster.cores[0].freeze(Signal::STOP);
    cluster.cores[0].kill();
    cluster.cores[0].configure(&core_config(1, 3, ip));
    cluster.cores[0].spawn();
    add_cores(&mut cluster, 3);
    let (mut nats, mut stored) = (NatsClient::to(&cluster.cores[0]).expect("the core runs"), None);
    cluster.cores[0].until("the stream's leader", || {
        let info = nats.request("$JS.API.STREAM.INFO.T", "").and_then(|text| text.parse::<Value>().ok());
        stored = info.and_then(|info| info["state"]["messages"].as_u64());
        stored.is_some()
    });
    assert_eq!(stored, Some(MESSAGES as u64));
}

/// Starts the growth of a single core whose stream `T` has one message. The new cores are not started.
fn growing_core(replicas: u8) -> Cluster {
    let ip = fresh_ip();
    let cores = vec![member(&core_config(1, 1, ip), ip)];
    let mut cluster = Cluster { cores, edges: Vec::new(), ip, network: None }.launched();
    let core = &mut cluster.cores[0];
    let mut nats = NatsClient::to(core).expect("the core runs");
    nats.request("$JS.API.STREAM.CREATE.T", r#"{"name":"T","subjects":["t"]}"#).expect("a stream");
    assert_eq!(append(core), 1);
    assert!(core.terminate().success());
    core.configure(&format!("{}\nreplicas = {replicas}", core_config(1, 3, ip)));
    core.spawn();
    cluster
}

/// Sends a request to a core's server, on a new connection.
fn request(core: &Broker, subject: &str) -> Option<Value> {
    NatsClient::to(core)?.request(subject, "")?.parse().ok()
}

/// Stores a message in the stream `T`, and returns its sequence.
fn append(core: &Broker) -> u64 {
    let mut sequence = None;
    core.until("an acknowledgement", || {
        sequence = request(core, "t").and_then(|ack| ack["seq"].as_u64()).filter(|seq| *seq > 0);
        sequence.is_some()
    });
    sequence.expect("a sequence")
}

/// Kills the cores before any can react to the death of another.
fn kill_cores(cluster: &mut Cluster) {
    cluster.cores.iter().for_each(|core| core.freeze(Signal::STOP));
    cluster.cores.iter_mut().for_each(Broker::kill);
}

#[test]
fn a_crash_of_all_cores_after_a_growth_under_load_loses_nothing() {
    let mut cluster = growing_core(3);
    let mut nats = None;
    cluster.cores[0].until("the core's server", || {
        nats = NatsClient::to(&cluster.cores[0]);
        nats.is_some()
    });
    let mut nats = nats.expect("a connection");
    nats.set_timeout(Duration::from_millis(5));
    let (stop, stopped) = mpsc::channel::<()>();
    let writer = std::thread::spawn(move || {
        while stopped.try_recv() == Err(TryRecvError::Empty) {
            nats.request("t", "x");
        }
    });
    add_cores(&mut cluster, 3);
    cluster.cores[0].until("three replicas", || {
        request(&cluster.cores[0], "$JS.API.STREAM.INFO.T").is_some_and(|info| {
            info["cluster"]["desired"].is_null() && info["cluster"]["replicas"][1].is_object()
        })
    });
    drop(stop);
    writer.join().expect("the writer ends");
    let acknowledged = append(&cluster.cores[0]);
    kill_cores(&mut cluster);
    let cluster = cluster.launched();
    assert!(append(&cluster.cores[0]) > acknowledged);
}

#[test]
fn a_growth_that_waits_for_more_cores_can_be_undone() {
    let mut cluster = growing_core(5);
    let ip = cluster.ip;
    for number in [2, 3] {
        let mut core = member(&core_config(number, 3, ip), ip);
        core.spawn();
        cluster.cores.push(core);
    }
    cluster.cores[0].until("the wait for more cores", || {
        cluster.cores[0].http("/readyz").is_some_and(|(_, body)| body.contains("3 of 5 are running"))
    });
    kill_cores(&mut cluster);
    cluster.cores[0].configure(&core_config(1, 1, ip));
    cluster.cores[0].launch();
    assert_eq!(append(&cluster.cores[0]), 2);
}

#[test]
fn three_replicas_on_a_single_core_are_reported_with_their_key() {
    let mut node = member("[cluster]\nrole = 'core,edge'\nreplicas = 3", fresh_ip());
    node.spawn();
    assert!(!node.wait_exit().success());
    assert_contains(&node.log(), &["cluster.replicas asks for 3 replicas", "set cluster.replicas to 1"]);
}

#[test]
fn a_cluster_grows_from_three_cores_to_five_and_removes_one_under_load() {
    let report = under_load(Cluster::with("partitions = 2"), |cluster, progress| {
        let [api, _] = cluster.apis();
        add_cores(cluster, 5);
        api.run(&["cluster", "rebalance"]);
        assert!(held(&api, "core4") >= 2 && held(&api, "core5") >= 2, "{}", api.run(&["cluster", "status"]));
        progress();
        assert!(cluster.cores.remove(0).terminate().success());
        cluster.edges[0].until("the removal", || api.command(&["cluster", "remove", "core1"], "").0);
        cluster.edges[0]
            .until("three replicas of five streams", || held(&api, "core1") == 0 && held(&api, "core") == 15);
    });
    assert!(report.is_clean(), "{report:#?}");
}
