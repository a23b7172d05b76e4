//! A cluster token of 0.1.5 yields the same CA and passwords, so nodes of both releases can connect to each other.

use super::fixture::{Fixture, Kind, Release};
use crate::support::assert_contains;
use mast_tests::{Broker, Connect, nats};

#[test]
fn a_new_edge_joins_the_cluster_of_0_1_5_with_its_token() {
    let mut core = Fixture::unpack(Release::V0_1_5, Kind::Cluster);
    let released_ca = core.read("data/nats/tls/ca.pem");
    std::fs::remove_dir_all(core.broker.data_dir().join("nats/tls")).expect("the certificates");
    // nats-server checks the nodes' certificates on the real clock.
    core.use_real_clock();
    let core = core.launch();
    assert_eq!(core.read("data/nats/tls/ca.pem"), released_ca);
    let passwords = core.read("nats-passwords");
    assert_contains(&core.read("data/nats/nats-server.conf"), &Vec::from_iter(passwords.lines()));

    let edge = Broker::with(&format!(
        "[node]\nname = 'newcomer'\n\
         [cluster]\nrole = 'edge'\nsecret_file = {:?}\njoin = ['{}']\nclient_bind = '{{ip}}'\nserver = {:?}",
        core.broker.dir().join("cluster-token"),
        core.broker.admin().ip(),
        nats::binary()
    ));
    let mut reader = Connect::v5("").login("acme-user", "secret").open(&edge);
    assert_eq!(reader.subscribe("state", 1), 1);
    assert_eq!(reader.message().text(), "acme state 2");
}
