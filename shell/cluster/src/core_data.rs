//! What a core node's directory shows about its cluster, without a running server.

use crate::replicas;
use mast_config::{Cluster, Config};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::Path;

/// The history of a core node's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Membership {
    /// It has no streams, and has never joined other core nodes.
    Empty,
    /// It was the only core node, or its growth is unfinished and can be undone.
    Alone,
    /// It was one of several core nodes, so other nodes may have newer data.
    WithPeers,
}

/// The data of a core node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoreData {
    pub membership: Membership,
    /// `None` unless the node has a replica of the state bucket with an ID.
    pub cluster_id: Option<String>,
}

impl CoreData {
    /// Inspects the `nats` directory `home`. `None` unless a core node has run there.
    pub fn inspect(home: &Path) -> Option<CoreData> {
        if !home.join("jetstream").exists() {
            return None;
        }
        let has_streams = std::fs::read_dir(home.join("jetstream/MAST/streams"))
            .is_ok_and(|mut streams| streams.next().is_some());
        let membership = if home.join("before-growth").exists() {
            Membership::Alone
        } else if replicas::has_had_peers(home) {
            Membership::WithPeers
        } else if has_streams {
            Membership::Alone
        } else {
            Membership::Empty
        };
        Some(CoreData { membership, cluster_id: replicas::cluster_id(home) })
    }
}

/// Whether a core node in `home` would start without waiting for other core nodes. It may block on a name lookup.
pub fn would_run_alone(cluster: &Cluster, home: &Path) -> bool {
    cluster.cores.is_empty() || !replicas::has_had_peers(home) && lists_only_itself(cluster)
}

/// Whether `cluster.cores` has one address, and this node would listen on it.
pub(crate) fn lists_only_itself(cluster: &Cluster) -> bool {
    matches!(&cluster.routes()[..], [only] if is_own_route(cluster, only))
}

/// The hosts in `cluster.cores` that stand for this node. It may block on name lookups.
pub fn own_hosts(config: &Config) -> Vec<String> {
    let cluster = &config.cluster;
    let port = format!(":{}", cluster.route_port);
    let hosts = Vec::from_iter(
        cluster.routes().iter().filter_map(|route| route.strip_suffix(&port)).map(str::to_owned),
    );
    // The name comes first, because a new pod's address may not resolve yet.
    let label = |name: &str| name.split('.').next().unwrap_or_default().to_ascii_lowercase();
    let is_named_alike =
        |host: &&String| host.parse::<IpAddr>().is_err() && label(host) == label(&config.node_name);
    if let [only] = Vec::from_iter(hosts.iter().filter(is_named_alike))[..] {
        return vec![only.clone()];
    }
    hosts.into_iter().filter(|host| is_own_route(cluster, &format!("{host}{port}"))).collect()
}

fn is_own_route(cluster: &Cluster, route: &str) -> bool {
    let bind = cluster.members_bind().parse::<IpAddr>();
    let is_own = |address: SocketAddr| {
        address.port() == cluster.route_port
            && bind.as_ref().is_ok_and(|bind| bind.is_unspecified() || *bind == address.ip())
            && UdpSocket::bind((address.ip(), 0)).is_ok()
    };
    let addresses = Vec::from_iter(route.to_socket_addrs().into_iter().flatten());
    // One name can stand for several nodes.
    addresses.iter().copied().any(is_own)
        && addresses.iter().all(|address| is_own(*address) || address.ip().is_loopback())
}
