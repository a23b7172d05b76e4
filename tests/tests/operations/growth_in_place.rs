//! `mast cluster init` and `join` on a single node: its data moves into the new cluster.

use crate::support::{
    assert_contains, login, publish, publish_many, retain, sh, sh_fails, subscribe_and_leave,
};
use mast_tests::broker::{PORT, binary, fresh_ip};
use mast_tests::cluster::member;
use mast_tests::http::{Response, Server};
use mast_tests::{Api, Broker, Connect};
use serde_json::json;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::os::unix::process::ExitStatusExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const QUEUED: usize = 800;
const RETAINED: usize = 200;
const RENAME: &str = "/^rename";

fn config(more: &str) -> String {
    format!("{more}\n[listener.main]\nbind = ['{{ip}}']\nport = {PORT}\nallow_anonymous = true\n")
}

fn core_config(number: u8) -> String {
    config(&format!("[node]\nname = 'core{number}'\n[cluster]\nroute_port = 622{number}"))
}

fn edge_config() -> String {
    config("[node]\nname = 'edge'\n[cluster]\nclient_port = 4231")
}

/// A stopped single node with a retained message.
fn single_node(ip: Ipv4Addr) -> Broker {
    let mut node = member(&config(""), ip);
    node.launch();
    assert_eq!(node.client("").retain("kept", "single", 1), 0);
    assert!(node.terminate().success());
    node
}

fn kept(node: &Broker) -> String {
    let mut client = node.client("");
    client.subscribe("kept", 1);
    client.message().text().to_owned()
}

/// Returns the token.
fn init(node: &Broker, arguments: &str) -> String {
    sh(node, &format!("mast cluster init -c mast.toml --data-dir data {arguments} > token"));
    sh(node, "cat token")
}

fn join(node: &Broker, role: &str, token: &str) -> String {
    node.write("token", token);
    sh(node, &format!("mast cluster join -c mast.toml --data-dir data --role {role} < token"))
}

#[track_caller]
fn assert_waits(node: &Broker, cause: &str) {
    node.until(cause, || {
        let (status, text) = node.http("/readyz").unwrap_or_default();
        assert_ne!(status, 200, "{}", node.log());
        text.contains(cause)
    });
    assert!(!node.data_dir().join("bootstrap-token").exists());
}

/// Starts a node that is killed when it makes one of the system `calls` on `file` in its data directory.
fn spawn_until_call(node: &mut Broker, calls: &str, file: &str) {
    let path = node.data_dir().join(file);
    let script = format!(
        "#!/bin/sh\nexec strace -D -f -qq -b execve -o /dev/null -P '{}' -e trace='{calls}' \
         -e inject='{calls}:error=EIO:signal=KILL' '{}' \"$@\"\n",
        path.display().to_string().trim_end_matches('/'),
        binary().display(),
    );
    let wrapper = node.write("traced", &script);
    sh(node, "chmod +x traced");
    node.use_binary(&wrapper);
    node.spawn();
    node.use_binary(binary());
}

fn kill_at_step(node: &mut Broker, step: &str) {
    let logged = node.log().len();
    // However late the kill comes, the move is not decided.
    spawn_until_call(node, RENAME, "identity");
    node.until(step, || node.log()[logged..].contains(&format!("moving into the cluster: {step}")));
    node.kill();
}

fn kill_at_call(node: &mut Broker, calls: &str, file: &str) {
    spawn_until_call(node, calls, file);
    assert_eq!(node.wait_exit().signal(), Some(9), "{}", node.log());
}

#[test]
fn a_single_node_becomes_three_and_no_kill_loses_anything() {
    let hub = Broker::start();
    let is_up = Arc::new(AtomicBool::new(false));
    let accepts = Arc::clone(&is_up);
    let hook =
        Server::start(move |_| Response::with(if accepts.load(Ordering::SeqCst) { 200 } else { 503 }, ""));
    let ip = fresh_ip();
    let mut first = member(&config(""), ip);
    first.launch();
    let api = Api::bootstrap(&first);
    sh(&first, "mast tenant create acme; echo secret | mast user create -t acme ann");
    let tenant_token = api.for_tenant("acme").token().to_owned();
    let connectors = [
        ("link", json!({ "url": [format!("mqtt://{}", hub.address())], "topics": ["down/# in 1"] })),
        ("hook", json!({ "url": [hook.url("/")], "topics": ["event"], "format": "raw", "retry_max": "1s" })),
    ];
    for (name, settings) in connectors {
        api.put(&format!("/api/v1/tenants/default/connectors/{name}"), &json!({ "settings": settings })).ok();
    }
    let received = r#"mast_connector_messages_total{tenant="default",connector="link",outcome="received"}"#;
    first.until("the bridge", || {
        hub.client("").publish("down/probe", "", 1) == 0 && first.metric(received) >= 1.0
    });
    subscribe_and_leave(&first, "reader", "queue");
    subscribe_and_leave(&first, "device", "down/command");
    let mut writer = first.client("");
    publish_many(&mut writer, QUEUED, |n, id| publish("queue", id, &n.to_string()));
    publish_many(&mut writer, RETAINED, |n, id| retain(&format!("state/{n}"), id, &n.to_string()));
    assert_eq!(writer.publish("event", "undelivered", 1), 0);

    let cores = format!("{ip}:6221 {ip}:6222 {ip}:6223");
    first.configure(&core_config(1));
    let refusal = sh_fails(&first, &format!("mast cluster init -c mast.toml --data-dir data {cores}"));
    assert_contains(&refusal, &["running node", "stop it"]);
    assert!(first.terminate().success());
    assert_eq!(hub.client("").publish("down/command", "queued at the hub", 1), 0);
    let token = init(&first, &cores);
    let mut others = [2, 3].map(|number| member(&core_config(number), ip));
    for other in &mut others {
        join(other, "core,edge", &token);
        other.spawn();
    }
    assert_waits(&others[0], "it waits for");

    for step in ["reading the store", "connecting", "checking that the cluster is empty", "copying", "copied"]
    {
        kill_at_step(&mut first, step);
    }
    others.iter().for_each(|other| assert_waits(other, "core1 is moving its data"));
    for (calls, file, has_store) in
        [(RENAME, "identity", true), (RENAME, "store", true), ("fsync", "", false)]
    {
        kill_at_call(&mut first, calls, file);
        assert_eq!(first.data_dir().join("store").exists(), has_store, "{}", first.log());
        others.iter().for_each(|other| assert_waits(other, "core1 is moving its data"));
    }
    kill_at_call(&mut first, "/^unlink", "moving");
    // The cluster serves now, so the last start must not copy again.
    others.iter_mut().for_each(Broker::wait_ready);
    assert_eq!(others[0].client("").publish("queue", QUEUED.to_string(), 1), 0);
    first.launch();

    let mut reader = Connect::v5("reader").persistent().open(&others[1]);
    for number in 0..=QUEUED {
        assert_eq!(reader.message().text(), number.to_string());
    }
    reader.subscribe("state/#", 1);
    let states = BTreeSet::from_iter(reader.messages(RETAINED).iter().map(|message| message.topic.clone()));
    assert_eq!(states.len(), RETAINED);
    assert_eq!(Connect::v5("device").persistent().open(&first).message().text(), "queued at the hub");
    assert_eq!(login(&others[0], "acme:ann", "secret"), 0);
    Api::at(&others[0], &tenant_token).get("/api/v1/tenants/acme/users/ann").ok();
    Api::at(&others[1], Api::bootstrap(&first).token()).get("/api/v1/tenants/acme").ok();
    is_up.store(true, Ordering::SeqCst);
    let delivered = r#"mast_connector_messages_total{tenant="default",connector="hook",outcome="delivered"}"#;
    first.until("the webhook's backlog", || {
        others.iter().chain([&first]).any(|node| node.metric(delivered) >= 1.0)
    });
    assert!(hook.seen().iter().all(|request| request.body == "undelivered"));
    sh(&first, "test ! -e data/moving; test ! -e data/store; ls data/store.moved-*/*");
}

#[test]
fn a_core_node_brings_its_data_and_a_second_single_node_is_refused() {
    let ip = fresh_ip();
    let mut core = single_node(ip);
    core.configure(&core_config(1));
    let token = init(&core, &format!("--role core {ip}:6221"));
    let mut edge = member(&edge_config(), ip);
    join(&edge, "edge", &token);
    edge.spawn();
    core.launch();
    edge.wait_ready();
    assert_eq!(kept(&edge), "single");
    assert_eq!(edge.client("").retain("kept", "cluster", 1), 0);
    assert!(edge.terminate().success());

    let mut second = single_node(ip);
    second.configure(&edge_config());
    assert_contains(&join(&second, "edge", &token), &["the next start moves it"]);
    for (code, words) in [(1, "the cluster has its own"), (78, "belongs to a single node")] {
        let logged = second.log().len();
        second.spawn();
        assert_eq!(second.wait_exit().code(), Some(code), "{}", second.log());
        assert_contains(
            &second.log()[logged..],
            &[words, "remove the [cluster] section", "mast cluster forget"],
        );
    }
    second.configure(&config(""));
    second.launch();
    assert_eq!(kept(&second), "single");
    edge.launch();
    assert_eq!(kept(&edge), "cluster");
}

#[test]
fn an_edge_brings_its_data_once_no_other_edge_serves() {
    let ip = fresh_ip();
    let mut core = member(&core_config(1), ip);
    let token = init(&core, &format!("{ip}:6221"));
    core.launch();
    let mut edge = single_node(ip);
    edge.configure(&edge_config());
    join(&edge, "edge", &token);
    edge.spawn();
    assert_eq!(edge.wait_exit().code(), Some(1));
    assert_contains(&edge.log(), &["stop these edges first: core1", "--role core"]);
    core.env("MAST__CLUSTER__ROLE", "core");
    core.restart();
    edge.launch();
    assert_eq!(kept(&edge), "single");
    Api::bootstrap(&edge).get("/api/v1/tenants").ok();
}
