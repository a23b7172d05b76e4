//! Clusters that run on a token: mutual TLS, renewal and rotation.

use crate::support::{assert_contains, set_clock, sh, use_fake_clock};
use mast_tests::Broker;
use mast_tests::broker::fresh_ip;
use mast_tests::cluster::{Cluster, member, servers};
use mast_tests::cluster_kill::under_load;
use std::net::Ipv4Addr;

const EXPIRY: &str = "mast_certificate_expiry_timestamp_seconds{listener=\"(cluster.tls_cert)\"}";
const DAY: i64 = 86_400;

fn core(number: u8, ip: Ipv4Addr) -> Broker {
    member(&format!("[node]\nname = 'core{number}'\n[cluster]\nroute_port = 622{number}"), ip)
}

fn edge(number: u8, ip: Ipv4Addr) -> Broker {
    let settings = "[offline]\nmax_messages = 1000000";
    member(&format!("[node]\nname = 'edge{number}'\n{settings}"), ip)
}

/// Runs `mast cluster` for this node, and returns its standard output.
fn run(node: &Broker, arguments: &str) -> String {
    sh(node, &format!("mast cluster {arguments} -c mast.toml 2> report || {{ cat report; false; }}"))
}

fn init(node: &Broker, cores: &str) -> String {
    run(node, &format!("init --data-dir data --role core {cores}"))
}

fn join(node: &Broker, role: &str, token: &str) {
    node.write("token", token);
    run(node, &format!("join --data-dir data --role {role} < token"));
}

fn three_cores(ip: Ipv4Addr) -> String {
    format!("{ip}:6221 {ip}:6222 {ip}:6223")
}

fn until_renewed(node: &Broker, cause: impl FnOnce()) {
    let before = node.metric(EXPIRY);
    cause();
    node.until("a new certificate", || node.metric(EXPIRY) > before);
}

#[test]
fn a_cluster_renews_its_certificates_and_rotates_its_token_under_load() {
    let ip = fresh_ip();
    let cores = Vec::from_iter((1..=3).map(|number| core(number, ip)));
    let edges = Vec::from_iter((1..=2).map(|number| edge(number, ip)));
    let first = init(&cores[0], &three_cores(ip));
    cores[1..].iter().for_each(|node| join(node, "core", &first));
    edges.iter().for_each(|node| join(node, "edge", &first));
    let report =
        under_load(Cluster { cores, edges, ip, network: None }.launched(), |cluster, wait_for_progress| {
            for node in cluster.cores.iter().chain(&cluster.edges) {
                let processes = servers(node);
                until_renewed(node, || drop(sh(node, "rm data/nats/tls/node.pem")));
                assert_eq!(servers(node), processes);
            }
            let mut token = first.clone();
            for _ in 0..3 {
                token = run(&cluster.cores[0], "token --rotate");
                // One edge changes before the core nodes, and one after them.
                let (early, late) = cluster.edges.split_at_mut(1);
                for (role, nodes) in [("edge", early), ("core", &mut cluster.cores[..]), ("edge", late)] {
                    for node in nodes {
                        join(node, role, &token);
                        node.restart();
                        wait_for_progress();
                    }
                }
            }
            let [old, new] = [&first, &token].map(|token| token.split('/').nth(4).expect("a secret"));
            assert!(!token.contains(old), "{token}");
            for node in cluster.cores.iter().chain(&cluster.edges) {
                let log = node.log();
                for words in [
                    old,
                    new,
                    "different secret",
                    "Authorization Violation",
                    "another cluster",
                    "rejects",
                    "route handshake error: EOF",
                ] {
                    assert!(!log.contains(words), "{words}: {log}");
                }
            }
        });
    assert!(report.is_clean() && report.acknowledged > 0, "{report:?}");
}

#[test]
fn a_node_with_the_token_of_another_cluster_is_told_so() {
    let ip = fresh_ip();
    let mut nodes = [core(1, ip), core(2, ip), edge(1, ip)];
    init(&nodes[0], &three_cores(ip));
    init(&nodes[1], &three_cores(ip));
    join(&nodes[2], "edge", &run(&nodes[0], &format!("init --print {}", three_cores(ip))));
    nodes.iter_mut().for_each(Broker::spawn);
    for node in &nodes {
        node.until("the cause in /readyz", || {
            node.http("/readyz").is_some_and(|(_, text)| text.contains("the token of another cluster"))
        });
    }
}

#[test]
fn a_certificate_follows_the_clock_and_the_token() {
    let ip = fresh_ip();
    let mut node = core(1, ip);
    let token = init(&node, &format!("{ip}:6221"));
    use_fake_clock(&mut node);
    node.launch();
    assert!(!node.log().contains("should list all cores"), "{}", node.log());
    let first = node.metric(EXPIRY);
    let show = |node: &Broker| sh(node, "openssl x509 -noout -text -in data/nats/tls/node.pem");
    let issued = show(&node);

    set_clock(&node, 29 * DAY);
    node.restart();
    assert_eq!(show(&node), issued);
    until_renewed(&node, || set_clock(&node, 31 * DAY));
    set_clock(&node, 0);
    node.until("a certificate for the earlier time", || node.metric(EXPIRY) < first + DAY as f64);

    join(&node, "core", &run(&node, "token --add localhost:6222"));
    node.until("the new address", || show(&node).contains("DNS:localhost"));
    join(&node, "core", &run(&node, "token --rotate"));
    node.until("both CAs", || sh(&node, "grep -c BEGIN data/nats/tls/ca.pem") == "2\n");

    node.write("cluster-token", &token[..token.len() - 20]);
    node.until("the problem", || node.log().contains("still uses its previous token"));
    until_renewed(&node, || set_clock(&node, 62 * DAY));
    assert_contains(&show(&node), &["DNS:localhost"]);
}
