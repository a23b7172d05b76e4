//! TLS between the members of a cluster: renewal and expiry.

use crate::support::{assert_contains, try_sh};
use mast_tests::Broker;
use mast_tests::broker::fresh_ip;
use mast_tests::certs::{Authority, Pair};
use mast_tests::cluster::{Cluster, core_config, member, servers};
use mast_tests::cluster_kill::under_load;

const EXPIRY: &str = "mast_certificate_expiry_timestamp_seconds{listener=\"(cluster.tls_cert)\"}";

/// Writes the certificate last, so that a node that has loaded it has the other files too.
fn install(node: &mut Broker, authority: &Authority, pair: &Pair) {
    for (name, text) in [("CA", &authority.pem), ("KEY", &pair.key), ("CERT", &pair.cert)] {
        let path = node.write(name, text);
        node.env(&format!("MAST__CLUSTER__TLS_{name}"), &path.to_string_lossy());
    }
}

fn until_readyz_has(node: &Broker, words: &str) {
    node.until(words, || node.http("/readyz").is_some_and(|(_, text)| text.contains(words)));
}

#[test]
fn an_expired_certificate_is_named_and_a_renewed_one_needs_no_restart() {
    let ip = fresh_ip();
    let authority = Authority::new("ca");
    let mut core = member(&core_config(1, 1, ip), ip);
    let mut edge = member("[cluster]\nrole = 'edge'\njoin = ['127.0.0.1:7421']", ip);
    install(&mut core, &authority, &authority.member_for_days(ip.into(), -1));
    install(&mut edge, &authority, &authority.member_for_days(ip.into(), 300));
    core.spawn();
    edge.spawn();
    until_readyz_has(&core, "cluster.tls_cert expired at");
    until_readyz_has(&edge, "certificate expired");

    install(&mut core, &authority, &authority.member_for_days(ip.into(), 2));
    edge.wait_ready();
    edge.until("the alarm", || try_sh(&edge, "mast status").1.contains("cluster.tls_cert expires at"));

    let active = core.metric(EXPIRY);
    let renewed = authority.member_for_days(ip.into(), 300);
    core.write("CERT", &renewed.cert);
    until_readyz_has(&core, "still uses its previous TLS files");
    assert!(!core.reload());
    assert_contains(&core.log(), &["does not belong to the certificate"]);
    assert!(core.metric(EXPIRY) <= active);

    core.write("KEY", &renewed.key);
    until_readyz_has(&core, "certificates: ready\n");
    assert!(core.metric(EXPIRY) > active);
}

#[test]
fn a_new_ca_under_load_loses_nothing_and_admits_a_restarted_core() {
    let mut cluster = Cluster::prepared("");
    let ip = cluster.ip;
    let old = Authority::new("old");
    for node in cluster.cores.iter_mut().chain(&mut cluster.edges) {
        install(node, &old, &old.member_for_days(ip.into(), 100));
    }
    let report = under_load(cluster.launched(), |cluster, wait_for_progress| {
        let new = Authority::new("new");
        let processes = Vec::from_iter(cluster.cores.iter().map(servers));
        for node in cluster.cores.iter_mut().chain(&mut cluster.edges) {
            let before = node.metric(EXPIRY);
            install(node, &new, &new.member_for_days(ip.into(), 200));
            node.until("the new certificate", || node.metric(EXPIRY) > before);
        }
        wait_for_progress();
        assert_eq!(Vec::from_iter(cluster.cores.iter().map(servers)), processes);
        cluster.cores[0].restart();
        cluster.edges[0].restart();
    });
    assert!(report.is_clean() && report.acknowledged > 0, "{report:?}");
}
