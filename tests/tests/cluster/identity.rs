//! A data directory stays with its role and its cluster, whatever the configuration says.

use crate::support::{assert_contains, edge as external_edge, sh, sh_fails};
use mast_tests::broker::fresh_ip;
use mast_tests::cluster::{Cluster, core_config, example, member};
use mast_tests::nats::Servers;
use mast_tests::nats_client::NatsClient;
use mast_tests::{Api, Broker};
use std::net::Ipv4Addr;

const SINGLE: &str = "";
const CORE: &str = "[cluster]\nrole = 'core'";
const CORE_EDGE: &str = "[cluster]\nrole = 'core,edge'";
const EDGE: &str = "[cluster]\nrole = 'edge'\njoin = ['127.0.0.1:7422']\nclient_port = 4223";
const FORGET: &str = "mast cluster forget --data-dir data";
/// An absent file, and those that cannot be used.
const UNUSABLE_FILES: [&str; 5] = [
    "rm data/identity",
    ": > data/identity",
    "head -c 200 /dev/zero > data/identity",
    "echo '{\"format\": 1, \"node\": {\"role\": \"edge\", \"name\": \"x\", \"cores\": []}, \"checksum\": 1}' > data/identity",
    "echo '{\"format\": 2, \"role\": \"witness\"}' > data/identity",
];

/// A node whose configuration changes.
struct Node {
    broker: Broker,
    ip: Ipv4Addr,
}

impl Node {
    fn on(ip: Ipv4Addr) -> Node {
        Node { broker: member(SINGLE, ip), ip }
    }

    /// A stopped node that has run with `config`, and has a retained message if it serves clients.
    fn after(config: &str) -> Node {
        let mut node = Node::on(fresh_ip());
        node.start(config);
        if config != CORE {
            assert_eq!(node.broker.client("writer").retain("kept", "1", 1), 0);
        }
        node.stop();
        node
    }

    fn configure(&self, config: &str) {
        self.broker.configure(&config.replace("127.0.0.1", &self.ip.to_string()));
    }

    fn start(&mut self, config: &str) {
        self.configure(config);
        self.broker.launch();
    }

    fn stop(&mut self) {
        assert!(self.broker.terminate().success(), "{}", self.broker.log());
    }

    #[track_caller]
    fn assert_refused(&mut self, config: &str, words: &[&str]) {
        self.configure(config);
        assert_refused(&mut self.broker, words);
    }
}

fn listing(node: &Broker) -> String {
    sh(node, "find data -printf '%p %s %T@\\n' | sort")
}

/// The start and `mast doctor` must fail with these words, and leave the directory as it is.
#[track_caller]
fn assert_refused(node: &mut Broker, words: &[&str]) {
    let before = listing(node);
    let logged = node.log().len();
    node.spawn();
    node.until("a refusal or a start", || {
        node.log()[logged..].contains("mast cluster forget") || node.http("/livez").is_some()
    });
    assert!(node.http("/livez").is_none(), "it has started:\n{}", node.log());
    assert_eq!(node.wait_exit().code(), Some(78), "{}", node.log());
    assert_contains(&node.log()[logged..], words);
    assert_eq!(listing(node), before);
    assert_contains(&sh_fails(node, "mast doctor -c mast.toml --data-dir data"), words);
}

fn has_retained(node: &Broker) -> bool {
    let mut client = node.client("reader");
    client.retain("marker", "1", 1);
    client.subscribe("kept", 1);
    client.subscribe("marker", 1);
    client.message().topic == "kept"
}

fn assert_stays_unready(node: &mut Broker, words: &[&str]) {
    node.spawn();
    let mut report = String::new();
    node.until("the cause in /readyz", || {
        let (status, text) = node.http("/readyz").unwrap_or_default();
        assert_ne!(status, 200, "{}", node.log());
        report = text;
        report.contains(words[0])
    });
    assert_contains(&report, words);
}

fn recorded(node: &Broker) -> serde_json::Value {
    let text = std::fs::read_to_string(node.data_dir().join("identity")).unwrap_or_default();
    serde_json::from_str::<serde_json::Value>(&text).unwrap_or_default()["node"].take()
}

#[test]
fn new_nodes_learn_the_id_of_their_cluster() {
    let cluster = Cluster::start();
    let id = recorded(&cluster.edges[0])["cluster"].clone();
    assert!(id.is_string());
    for node in cluster.cores.iter().chain(&cluster.edges) {
        node.until("the cluster's ID", || recorded(node)["cluster"] == id);
    }
    cluster.cores[0].until("its peers", || recorded(&cluster.cores[0])["cores"][2].is_string());
}

#[test]
fn a_single_node_does_not_become_an_empty_cluster_node() {
    let mut node = Node::after(SINGLE);
    for config in [CORE_EDGE, EDGE] {
        node.assert_refused(config, &["belongs to a single node", "mast backup", "mast restore"]);
    }
    node.start(SINGLE);
    assert!(has_retained(&node.broker));
}

#[test]
fn a_single_node_moves_into_a_cluster_in_its_own_directory() {
    let mut node = Node::after(SINGLE);
    sh(&node.broker, "mast backup all.backup --data-dir data");
    node.start(CORE);
    assert_contains(&node.broker.http("/readyz").unwrap().1, &["data/store holds the data of a single node"]);
    let server = mast_tests::nats::binary();
    let restore = format!("mast restore all.backup --role edge --join {} --data-dir helper", node.ip);
    sh(&node.broker, &format!("{restore} --nats-server '{}'", server.display()));
    node.stop();
    node.assert_refused(SINGLE, &["Put it back", "whose store is still there"]);
    node.start(CORE_EDGE);
    assert!(has_retained(&node.broker));
    let api = Api::bootstrap(&node.broker);
    assert_contains(&api.get("/api/v1/alarms").text, &["data/store holds"]);
    sh(&node.broker, "rm -r data/store");
    node.broker.until("the end of the alarm", || !api.get("/api/v1/alarms").text.contains("data/store"));
}

#[test]
fn a_single_node_without_its_store_does_not_start_empty() {
    let mut node = Node::after(SINGLE);
    sh(&node.broker, "mast backup all.backup --data-dir data");
    for loss in ["rm -r data/store/*", "rm -r data/store"] {
        sh(&node.broker, loss);
        node.assert_refused(SINGLE, &["its store is missing", "mast restore"]);
    }
    sh(&node.broker, "mast restore all.backup --data-dir data");
    node.start(SINGLE);
    assert!(has_retained(&node.broker));
}

#[test]
fn a_core_node_does_not_become_a_single_node_or_an_edge() {
    let mut node = Node::after(CORE_EDGE);
    node.assert_refused(SINGLE, &["belongs to the core node", "of cluster", "[cluster]"]);
    node.assert_refused(EDGE, &["belongs to the core node", "\"core\" or \"core,edge\""]);
    node.start(CORE);
    node.stop();
    node.start(CORE_EDGE);
    assert!(has_retained(&node.broker));
}

#[test]
fn an_edge_does_not_become_a_single_node() {
    let servers = Servers::start(1);
    let mut edge = external_edge(&servers, "e1", 2, "");
    assert_contains(&sh_fails(&edge, FORGET), &["stop it first"]);
    edge.terminate();
    edge.configure(SINGLE);
    assert_refused(&mut edge, &["belongs to the edge e1 of cluster", "[cluster]"]);
    sh(&edge, "rm data/identity");
    assert_refused(&mut edge, &["belongs to an edge", "[cluster]"]);
}

#[test]
fn without_a_usable_file_the_data_decides() {
    for (own, other) in [(SINGLE, CORE_EDGE), (CORE_EDGE, SINGLE)] {
        let mut node = Node::after(own);
        for damage in UNUSABLE_FILES {
            sh(&node.broker, damage);
            node.assert_refused(other, &["belongs to a"]);
            node.assert_refused(EDGE, &["belongs to a"]);
            node.start(own);
            assert!(has_retained(&node.broker) && recorded(&node.broker).is_object(), "{damage}");
            node.stop();
        }
        assert_contains(&node.broker.log(), &["identity is damaged", "needs a newer version"]);
    }
}

#[test]
fn a_file_that_cannot_be_written_does_not_stop_the_node() {
    let mut node = Node::after(SINGLE);
    sh(&node.broker, "rm data/identity; mkdir data/identity");
    node.start(SINGLE);
    assert!(has_retained(&node.broker));
    assert_contains(&node.broker.log(), &["failed to write the identity file"]);
}

#[test]
fn with_both_kinds_of_data_and_no_file_an_alarm_names_the_unused_one() {
    let mut node = Node::after(SINGLE);
    let core = Node::after(CORE_EDGE);
    sh(&node.broker, &format!("cp -a '{}/nats' data", core.broker.data_dir().display()));
    for (config, unused) in [(SINGLE, "data/nats holds"), (CORE_EDGE, "data/store holds")] {
        sh(&node.broker, "rm data/identity");
        node.start(config);
        assert_contains(&node.broker.http("/readyz").unwrap().1, &[unused]);
        if config == SINGLE {
            assert_contains(&Api::bootstrap(&node.broker).get("/api/v1/alarms").text, &[unused]);
        }
        node.stop();
    }
}

#[test]
fn a_core_node_that_had_peers_does_not_start_alone() {
    let mut cluster = Cluster::start();
    let config = example("core3.toml").replace("127.0.0.1", &cluster.ip.to_string());
    let core = &mut cluster.cores[2];
    core.until("its peers", || recorded(core)["cores"][2].is_string());
    core.kill();
    let without_cores = config.replace("cores =", "# cores =");
    let words = ["had other core nodes", "Two of three disks are lost"];
    for role in ["\"core\"", "\"core,edge\""] {
        core.configure(&without_cores.replace("\"core\"", role));
        assert_refused(core, &words);
    }
    sh(core, "mv data/identity identity");
    assert_refused(core, &words);

    // Without its replicas, only the file knows of the peers. With them in its configuration, the node heals.
    sh(core, "mv identity data/identity; rm -r data/nats");
    assert_refused(core, &words);
    let only_itself = format!("bind = '{0}'\ncores = ['{0}:6223'] #", cluster.ip);
    core.configure(&config.replace("cores =", &only_itself));
    assert_refused(core, &words);
    core.configure(&config);
    core.launch();
    assert!(core.data_dir().join("nats/jetstream/MAST/streams/KV_mast_state").exists());
}

#[test]
fn a_core_node_keeps_its_name_unless_the_configuration_has_another() {
    let mut node = Node::on(fresh_ip());
    node.start(&format!("[node]\nname = 'former-host'\n{CORE_EDGE}"));
    node.stop();
    node.start(CORE_EDGE);
    assert!(node.broker.reload());
    let nodes = Api::bootstrap(&node.broker).get("/api/v1/cluster").ok()["nodes"].take();
    assert!(nodes.as_array().unwrap().iter().all(|node| node["name"] == "former-host"), "{nodes}");
    node.stop();
    node.start(&format!("[node]\nname = 'renamed'\n{CORE_EDGE}"));
    assert_contains(&node.broker.log(), &["was called former-host", "node.name is now renamed"]);
}

#[test]
fn a_core_node_stays_out_of_another_cluster() {
    let mut cluster = Cluster::start();
    let mut other = Cluster::start();
    assert_eq!(cluster.edges[0].client("writer").retain("kept", "1", 1), 0);
    other.cores[2].terminate();
    let alone = Node::after(CORE_EDGE);
    let core = &mut cluster.cores[2];
    core.terminate();
    sh(core, "mv data own");
    for foreign in [&other.cores[2], &alone.broker] {
        sh(core, &format!("rm -rf data; cp -a '{}' data", foreign.data_dir().display()));
        assert_stays_unready(core, &["has that of cluster", "stays out", "mast cluster forget"]);
        assert!(!core.data_dir().join("nats/damaged").exists());
        core.terminate();
    }

    // The cluster's own nodes restart beside it.
    assert_stays_unready(core, &["stays out"]);
    cluster.cores[1].restart();
    cluster.edges[0].wait_ready();
    assert!(has_retained(&cluster.edges[0]));
    let core = &mut cluster.cores[2];
    core.terminate();
    sh(core, FORGET);
    core.launch();
}

#[test]
fn an_edge_waits_for_its_own_data_or_a_restore() {
    let mut core = Node::on(fresh_ip());
    let mut edge = Node::on(core.ip);
    core.start(CORE);
    edge.start(EDGE);
    assert_eq!(edge.broker.client("writer").retain("kept", "1", 1), 0);
    sh(&edge.broker, "mast backup all.backup");
    edge.stop();
    core.stop();
    sh(&core.broker, "rm -r data");
    core.start(CORE);

    assert_stays_unready(&mut edge.broker, &["none of its data", "mast restore"]);
    let streams = NatsClient::to(&core.broker).unwrap().request("$JS.API.STREAM.NAMES", "").unwrap();
    assert!(!streams.contains("KV_"), "{streams}");

    let mut newcomer = Node::on(core.ip);
    newcomer.start(&format!("[node]\nname = 'newcomer'\n{}", EDGE.replace("4223", "4224")));
    newcomer.stop();
    edge.broker.until("the other cluster in /readyz", || {
        edge.broker
            .http("/readyz")
            .is_some_and(|(status, text)| status == 503 && text.contains("the data of cluster"))
    });

    let server = mast_tests::nats::binary();
    sh(
        &edge.broker,
        &format!("mast restore all.backup -c mast.toml --data-dir data --nats-server '{}'", server.display()),
    );
    edge.broker.wait_ready();
    assert!(has_retained(&edge.broker));
    assert_eq!(recorded(&edge.broker)["cluster"], recorded(&newcomer.broker)["cluster"]);
}

#[test]
fn an_edge_stays_out_of_a_trial_restore_but_joins_one_that_replaces_its_cluster() {
    let mut core = Node::on(fresh_ip());
    let mut edge = Node::on(core.ip);
    core.start(CORE);
    edge.start(EDGE);
    assert_eq!(edge.broker.client("writer").retain("kept", "1", 1), 0);
    let backup = edge.broker.dir().join("all.backup");
    sh(&edge.broker, "mast backup all.backup");
    edge.stop();
    let restore_into = |core: &Node| {
        let target = format!("--role edge --join {} --data-dir helper --nats-server /nowhere", core.ip);
        sh(&core.broker, &format!("mast restore {backup:?} {target}"));
    };

    let mut trial = Node::on(fresh_ip());
    trial.start(CORE);
    restore_into(&trial);
    trial.broker.until("the trial's ID", || recorded(&trial.broker)["cluster"].is_string());
    let trial_id = recorded(&trial.broker)["cluster"].take();
    let before = recorded(&edge.broker);
    edge.broker.configure(&EDGE.replace("127.0.0.1", &trial.ip.to_string()));
    let words = ["may be a copy", trial_id.as_str().unwrap(), "mast cluster forget"];
    assert_stays_unready(&mut edge.broker, &words);
    edge.broker.kill();
    assert_eq!(recorded(&edge.broker), before);

    core.stop();
    sh(&core.broker, "rm -r data");
    core.start(CORE);
    restore_into(&core);
    edge.start(EDGE);
    assert!(has_retained(&edge.broker));
}

#[test]
fn a_running_edge_exits_if_its_data_is_replaced_by_another_clusters() {
    let servers = Servers::start(1);
    let mut edge = external_edge(&servers, "e1", 2, "");
    servers.kill(0);
    std::fs::remove_dir_all(servers.dir().join("store-0")).unwrap();
    servers.run(0);
    let _newcomer = external_edge(&servers, "e2", 2, "");
    assert_eq!(edge.wait_exit().code(), Some(1), "{}", edge.log());
    assert_contains(&edge.log(), &["now has the data of cluster"]);
    assert_stays_unready(&mut edge, &["the data of cluster", "mast restore"]);
}

#[test]
fn an_edge_of_an_external_nats_creates_no_streams_under_another_name() {
    let servers = Servers::start(1);
    let mut edge = external_edge(&servers, "e1", 2, "");
    edge.terminate();
    sh(&edge, "sed -i \"s/^replicas/name = 'typo'\\nreplicas/\" mast.toml");
    assert_stays_unready(&mut edge, &["none of its data", "cluster.name"]);
    assert!(!servers.ask(0, "STREAM.NAMES").unwrap().to_string().contains("typo"));
}

#[test]
fn an_edge_recognises_its_cluster_after_an_older_edge_has_dropped_the_id() {
    let servers = Servers::start(1);
    let mut edge = external_edge(&servers, "e1", 2, "");
    edge.terminate();
    let mut config = servers.ask(0, "STREAM.INFO.KV_mast_state").unwrap()["config"].take();
    let id = config["metadata"].as_object_mut().unwrap().remove("mast.id");
    assert!(servers.tell(0, "STREAM.UPDATE.KV_mast_state", &config.to_string()).unwrap()["error"].is_null());
    servers.stop(0);
    servers.run(0);
    edge.launch();
    assert_eq!(Some(recorded(&edge)["cluster"].take()), id);
}

#[test]
fn forget_sets_the_data_of_a_stopped_node_aside() {
    let mut node = Node::after(SINGLE);
    for (config, next) in [(SINGLE, CORE_EDGE), (CORE_EDGE, SINGLE)] {
        node.start(config);
        assert_contains(&sh_fails(&node.broker, FORGET), &["nothing changed", "stop it first"]);
        node.stop();
        assert_contains(&sh(&node.broker, FORGET), &["moved", "data/forgotten/"]);
        assert_contains(&sh(&node.broker, FORGET), &["nothing changed"]);
        node.start(next);
        assert!(!has_retained(&node.broker));
        node.stop();
    }
    sh(&node.broker, "rm -r data/store data/identity; mv data/forgotten/*/store data");
    node.start(SINGLE);
    assert!(has_retained(&node.broker));
}

#[test]
fn a_core_node_that_never_met_its_peers_may_run_alone() {
    let ip = fresh_ip();
    let mut core = member(&core_config(1, 3, ip), ip);
    assert_stays_unready(&mut core, &["not ready"]);
    core.until("its identity", || recorded(&core).is_object());
    core.terminate();
    core.configure(CORE);
    core.launch();
}
