//! `mast cluster init` and `join` on a single node: its data moves into the new cluster, and no other node's does.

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

/// What a configuration file can make a node store at its first start.
const DECLARATIONS: &str = "[mqtt]\nemqx_prefixes = true\n\
    [tenant.default.stream.all]\nfilter = 'history/#'\n\
    [tenant.default.group.workers]\nfilter = 'jobs/#'\n\
    [service.backend]\ntenants = ['*']\ntopics = ['tele/#']\nsecret = 'mast_K7fQ2mXz9LpR4vTb8WnC3hYd6JsG5aEu'\n\
    [connector.out]\ntenants = ['*']\nurl = 'http://{ip}:9/'\ntopics = ['out/#']\n";

/// A stopped single node on which `used` has run. Its next start has the configuration `next`.
fn node_after(ip: Ipv4Addr, settings: &str, next: &str, used: impl FnOnce(&Broker)) -> Broker {
    let mut node = member(&config(settings), ip);
    node.launch();
    used(&node);
    assert!(node.terminate().success());
    node.configure(&format!("{next}{settings}"));
    node
}

fn keep(payload: &str) -> impl FnOnce(&Broker) {
    move |node| assert_eq!(node.client("").retain("kept", payload, 1), 0)
}

fn three_cores(ip: Ipv4Addr) -> String {
    format!("{ip}:6221 {ip}:6222 {ip}:6223")
}

fn has_moved(node: &Broker) -> bool {
    node.log().contains("data has moved into the cluster")
}

#[track_caller]
fn assert_is_refused(node: &mut Broker) {
    assert_eq!(node.wait_exit().code(), Some(1), "{}", node.log());
    assert_contains(&node.log(), &["the cluster has its own", "mast cluster forget"]);
    assert!(node.data_dir().join("store").exists() && !has_moved(node), "{}", node.log());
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

#[test]
fn nodes_that_have_only_been_started_form_a_cluster() {
    let ip = fresh_ip();
    let mut nodes = [1, 2, 3].map(|number| node_after(ip, DECLARATIONS, &core_config(number), |_| {}));
    let token = init(&nodes[0], &three_cores(ip));
    join(&nodes[1], "core,edge", &token);
    // A tool manages the third configuration, so no command marks that store.
    nodes[2].write("token", &token);
    let settings = "route_port = 6223\nrole = 'core,edge'\nsecret_file = '{dir}/token'";
    nodes[2].configure(&(core_config(3).replace("route_port = 6223", settings) + DECLARATIONS));
    nodes.iter_mut().for_each(Broker::spawn);
    nodes.iter_mut().for_each(Broker::wait_ready);
    keep("cluster")(&nodes[1]);
    assert_eq!(kept(&nodes[2]), "cluster");
    Api::at(&nodes[1], Api::bootstrap(&nodes[0]).token()).get("/api/v1/tenants").ok();
    for node in &nodes[1..] {
        sh(node, "test ! -e data/store; test ! -e data/bootstrap-token; ls data/forgotten/*/store/*");
    }

    let mut edge = node_after(ip, "", &edge_config(), |_| {});
    join(&edge, "edge", &token);
    edge.launch();
    assert_eq!(kept(&edge), "cluster");
}

#[test]
fn the_store_with_data_moves_even_if_it_starts_last_and_init_ran_elsewhere() {
    let ip = fresh_ip();
    let mut unused = [1, 3].map(|number| node_after(ip, "", &core_config(number), |_| {}));
    let mut production = node_after(ip, "", &core_config(2), keep("production"));
    let token = init(&unused[0], &three_cores(ip));
    join(&unused[1], "core,edge", &token);
    join(&production, "core,edge", &token);
    unused.iter_mut().for_each(Broker::spawn);
    for node in &unused {
        node.until("its server", || {
            node.http("/readyz").is_some_and(|(_, text)| text.contains("it waits for"))
        });
    }
    production.spawn();
    for node in &mut unused {
        node.wait_ready();
        // The data is there from the first moment.
        let mut client = node.client("");
        client.subscribe("kept", 1);
        assert_eq!(client.publish("kept", "marker", 1), 0);
        assert_eq!(client.message().text(), "production");
        assert!(!has_moved(node), "{}", node.log());
    }
    production.wait_ready();
    Api::at(&unused[0], Api::bootstrap(&production).token()).get("/api/v1/tenants").ok();
}

#[test]
fn of_three_core_nodes_with_data_that_of_init_moves_and_the_others_refuse() {
    let ip = fresh_ip();
    let mut meant = node_after(ip, "", &core_config(2), keep("meant"));
    let mut others = [1, 3].map(|number| node_after(ip, "", &core_config(number), keep("a larger store")));
    let token = init(&meant, &three_cores(ip));
    for other in &mut others {
        join(other, "core,edge", &token);
        other.spawn();
    }
    meant.spawn();
    others.iter_mut().for_each(assert_is_refused);
    assert!(has_moved(&meant), "{}", meant.log());

    for other in &mut others {
        assert_contains(&sh(other, "mast cluster forget --data-dir data"), &["keeps its replicas"]);
        assert_contains(
            &sh(other, "mast backup own.backup --data-dir data/forgotten/*"),
            &["retained messages: 1"],
        );
        other.spawn();
    }
    for node in others.iter_mut().chain([&mut meant]) {
        node.wait_ready();
        assert_eq!(kept(node), "meant");
    }
}

#[test]
fn of_three_edges_with_data_that_start_together_exactly_one_moves() {
    let ip = fresh_ip();
    let mut core = member(&core_config(1), ip);
    let token = init(&core, &format!("--role core {ip}:6221"));
    let mut edges = Vec::from_iter((1..=3).map(|number| {
        let next = config(&format!("[node]\nname = 'edge{number}'\n[cluster]\nclient_port = 423{number}"));
        node_after(ip, "", &next, keep(&format!("edge{number}")))
    }));
    core.launch();
    for edge in &edges {
        join(edge, "edge", &token);
    }
    edges.iter_mut().for_each(Broker::spawn);
    core.until("a move", || edges.iter().any(has_moved));
    let index = edges.iter().position(has_moved).unwrap();
    let mut winner = edges.remove(index);
    edges.iter_mut().for_each(assert_is_refused);
    winner.wait_ready();
    assert_eq!(kept(&winner), format!("edge{}", index + 1));
}

#[test]
fn a_store_with_any_kind_of_data_is_not_set_aside() {
    let uses: [fn(&Broker); 7] = [
        |node| subscribe_and_leave(node, "device", "commands"),
        |node| drop(sh(node, "echo secret | mast user create ann")),
        |node| drop(sh(node, "mast stream create -t default own 'own/#'")),
        |node| assert_eq!(node.client("").publish("history/1", "", 1), 0),
        |node| assert_eq!(node.client("").publish("jobs/1", "", 1), 0),
        |node| assert_eq!(node.client("").publish("tele/1", "", 1), 0),
        |node| assert_eq!(node.client("").publish("$delayed/3600/later", "", 1), 0),
    ];
    for (index, used) in uses.into_iter().enumerate() {
        let mut node = node_after(fresh_ip(), DECLARATIONS, &config("[cluster]\nrole = 'core,edge'"), used);
        node.spawn();
        node.until("a decision", || {
            node.log().contains("mast cluster forget") || node.log().contains("set aside")
        });
        assert!(node.data_dir().join("store").exists(), "use {index}: {}", node.log());
        assert_eq!(node.wait_exit().code(), Some(78), "use {index}: {}", node.log());
    }
}
