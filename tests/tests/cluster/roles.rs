//! The core role: supervising nats-server, reporting startup problems, and stopping the server when mast exits.

use mast_tests::Broker;
use mast_tests::broker::fresh_ip;
use mast_tests::cluster::{example, is_running_server, member, servers};
use mast_tests::nats_client::NatsClient;
use rustix::process::Signal;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

#[test]
fn a_single_core_restarts_its_nats_server_and_stops_it_on_exit() {
    let mut core = member("[cluster]\nrole = \"core\"\n", fresh_ip());
    core.launch();
    assert!(core.log().contains("this core is the only one"), "{}", core.log());
    assert_eq!(core.metric("mast_cluster_leader"), 1.0);
    let server = servers(&core);
    assert_eq!(server.len(), 1, "{server:?}");
    assert!(core.terminate().success(), "{}", core.log());
    assert!(!is_running_server(server[0]), "SIGTERM ends the server before mast ends");

    core.launch();
    let server = servers(&core);
    core.kill();
    core.until("nats-server to exit after mast was killed", || !is_running_server(server[0]));

    core.launch();
    let server = servers(&core);
    let pid = rustix::process::Pid::from_raw(server[0] as i32).expect("a process id");
    rustix::process::kill_process(pid, Signal::KILL).expect("it runs");
    core.until("a new server", || servers(&core).iter().any(|pid| *pid != server[0]));
    core.until("the server's exit in the metrics", || core.metric("mast_nats_server_deaths_total") == 1.0);
    core.wait_ready();
}

#[test]
fn the_example_cores_keep_three_replicas_and_an_edge_connects_to_them() {
    let ip = fresh_ip();
    let mut cores: Vec<Broker> = (1..=3).map(|n| member(&example(&format!("core{n}.toml")), ip)).collect();
    cores[0].spawn();
    cores[0].until("/readyz to name the missing core", || {
        let ready = cores[0].http("/readyz");
        ready.is_some_and(|(status, text)| status == 503 && text.contains(&format!("{ip}:6222")))
    });
    cores[1].spawn();
    cores[2].spawn();
    cores.iter_mut().for_each(Broker::wait_ready);
    let stream = "{\"name\":\"T\",\"subjects\":[\"t.>\"],\"num_replicas\":3,\"storage\":\"file\"}";
    let mut created = None;
    cores[0].until("a stream with three copies", || {
        created =
            NatsClient::to(&cores[0]).and_then(|mut core| core.request("$JS.API.STREAM.CREATE.T", stream));
        created.as_ref().is_some_and(|answer| answer.contains("\"num_replicas\":3"))
    });

    let mut edge = member(&example("edge1.toml"), ip);
    edge.spawn();
    edge.until("the edge's link", || edge.log().contains("connected to the cluster"));
    assert!(edge.log().contains("replicas=3"), "{}", edge.log());
    edge.kill();

    // The leader hands over before it stops, and the other cores stay ready.
    let mut leader = None;
    cores[0].until("a leader of the stream", || {
        leader = cores.iter().position(|core| core.metric("mast_cluster_streams_led") >= 1.0);
        leader.is_some()
    });
    let mut leader = cores.remove(leader.expect("just seen"));
    assert!(leader.terminate().success(), "{}", leader.log());
    assert!(leader.log().contains("leadership handed over"), "{}", leader.log());
    cores.iter_mut().for_each(Broker::wait_ready);
}

/// Returns the total size of the files in a directory, which may change meanwhile.
fn size_of(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => size_of(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    entries.map(size).sum()
}

#[test]
fn a_replaced_core_is_ready_only_once_it_has_the_data() {
    const MESSAGES: u64 = 64;
    let ip = fresh_ip();
    let core = |n: u8| member(&example(&format!("core{n}.toml")), ip);
    let mut cores: Vec<Broker> = (1..=3).map(core).collect();
    cores.iter_mut().for_each(Broker::spawn);
    cores.iter_mut().for_each(Broker::wait_ready);
    let mut client = NatsClient::to(&cores[0]).expect("a running server");
    let mut request = |subject: &str, body: &str, success: &str| {
        cores[0].until(subject, || {
            client
                .request(subject, body)
                .is_some_and(|answer| answer.contains(success) && !answer.contains("error"))
        });
    };
    request("$JS.API.STREAM.CREATE.T", r#"{"name":"T","subjects":["t"],"num_replicas":3}"#, "config");
    let payload = "x".repeat(1 << 20);
    (0..MESSAGES).for_each(|_| request("t", &payload, "seq"));

    cores.remove(2).kill();
    let mut replacement = core(3);
    replacement.launch();
    let stored = size_of(&replacement.data_dir().join("nats/jetstream"));
    assert!(stored >= MESSAGES << 20, "ready with {stored} bytes:\n{}", replacement.log());
}

#[test]
fn a_mismatched_cluster_secret_or_name_is_reported() {
    let ip = fresh_ip();
    let with =
        |n: u8, more: &str| example(&format!("core{n}.toml")).replace("role =", &format!("{more}\nrole ="));
    let mut first = member(&with(1, "secret = \"a secret of the first\""), ip);
    let mut second = member(&with(2, "secret = \"a secret of the second\""), ip);
    first.spawn();
    second.spawn();
    first.until("the secret mismatch in the log", || first.log().contains("cluster.secret must be the same"));
    first.until("the secret mismatch in /readyz", || {
        first.http("/readyz").is_some_and(|(_, text)| text.contains("cluster.secret must be the same"))
    });
    second.kill();
    let mut second = member(&with(2, "secret = \"a secret of the first\"\nname = \"other\""), ip);
    second.spawn();
    second.until("the name mismatch in the log", || second.log().contains("cluster.name must be the same"));
}

#[test]
fn core_startup_errors_name_the_cause_and_the_fix() {
    let fails = |core: &mut Broker, code: i32, words: &[&str]| {
        core.spawn();
        assert_eq!(core.wait_exit().code(), Some(code), "{}", core.log());
        let log = core.log();
        words.iter().for_each(|word| assert!(log.contains(word), "{word}: {log}"));
    };
    let ip = fresh_ip();
    let taken = TcpListener::bind((ip, 7422)).expect("a free port");
    let mut core = member("[cluster]\nrole = \"core\"\n", ip);
    fails(&mut core, 1, &["7422", "cluster.leaf_port"]);
    drop(taken);

    let script = |name: &str, output: &str| -> PathBuf {
        let path = core.write(name, &format!("#!/bin/sh\necho '{output}'\n"));
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).expect("its permissions");
        path
    };
    let old = script("old", "nats-server: v2.10.29").display().to_string();
    core.env("MAST__CLUSTER__SERVER", &old);
    fails(&mut core, 1, &["2.10.29", "2.15.1 or newer", "mast install-nats-server"]);
    core.env("MAST__CLUSTER__SERVER", "/nowhere/nats-server");
    fails(&mut core, 1, &["/nowhere/nats-server", "mast install-nats-server"]);
    core.env("MAST__CLUSTER__SECRET_FILE", "/nowhere/secret");
    fails(&mut core, 78, &["cluster.secret_file"]);
}

/// Only root may read the timer slack of another process.
#[test]
fn as_root_only_a_small_core_nodes_server_runs_on_one_thread_unless_the_operator_has_chosen() {
    let mut core = member("[cluster]\nrole = 'core'", fresh_ip());
    let settings = |node: &Broker| {
        let server = servers(node)[0];
        let read = |file| std::fs::read_to_string(format!("/proc/{server}/{file}")).expect("the server runs");
        let threads =
            read("environ").split('\0').find_map(|pair| pair.strip_prefix("GOMAXPROCS=")?.parse().ok());
        (threads, read("timerslack_ns").trim() == "1000000")
    };
    let is_small = std::thread::available_parallelism().expect("the number of CPUs").get() <= 2;
    core.launch();
    assert_eq!(settings(&core), (is_small.then_some(1), is_small));
    core.env("GOMAXPROCS", "3");
    core.restart();
    assert_eq!(settings(&core), (Some(3), false));
}
