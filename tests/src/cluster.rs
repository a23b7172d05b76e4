//! Starts clusters from the example configurations. Each cluster has its own IP address, so the examples' fixed ports
//! never collide.

use crate::Api;
use crate::broker::{Broker, PORT, fresh_ip, workspace};
use crate::nats;
use crate::net::Network;
use std::net::Ipv4Addr;

/// Reads an example configuration from docs/examples/cluster.
pub fn example(name: &str) -> String {
    let path = workspace().join("docs/examples/cluster").join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// Returns the configuration of core `number` out of `count`, with the ports of the examples.
pub fn core_config(number: u16, count: u16, ip: Ipv4Addr) -> String {
    let cores: Vec<_> = (1..=count).filter(|_| count > 1).map(|n| format!("{ip}:622{n}")).collect();
    format!(
        "[node]\nname = 'core{number}'\n[cluster]\nrole = 'core'\ncores = {cores:?}\n\
         route_port = 622{number}\nleaf_port = 742{number}\nclient_port = 422{number}"
    )
}

/// Creates an unstarted node of the cluster on `ip`. Clients reach an edge at [`Broker::address`].
pub fn member(config: &str, ip: Ipv4Addr) -> Broker {
    let mut member = Broker::prepared();
    member.env("MAST__CLUSTER__BIND", &ip.to_string());
    member.env("MAST__CLUSTER__CLIENT_BIND", &ip.to_string());
    member.env("MAST__LISTENER__MAIN__BIND", &member.address().ip().to_string());
    member.env("MAST__LISTENER__MAIN__PORT", &PORT.to_string());
    if config.contains("role = \"edge\"") {
        member.env("MAST__CLUSTER__PUBLIC_ADDRESS", &member.address().to_string());
    }
    set_server_binary(&mut member);
    member.configure(&config.replace("127.0.0.1", &ip.to_string()));
    member
}

fn set_server_binary(member: &mut Broker) {
    let server = nats::binary();
    if server.is_file() {
        member.env("MAST__CLUSTER__SERVER", &server.display().to_string());
    }
}

/// Returns the process IDs of this node's running nats-server children.
pub fn servers(member: &Broker) -> Vec<u32> {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", member.id())).expect("the node runs").flatten();
    let children = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("children")).ok());
    let all: Vec<u32> = children
        .flat_map(|c| c.split_whitespace().filter_map(|p| p.parse().ok()).collect::<Vec<_>>())
        .collect();
    all.into_iter().filter(|pid| is_running_server(*pid)).collect()
}

/// Returns whether `pid` is a running nats-server. A zombie counts as dead.
pub fn is_running_server(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.contains("(nats-server) ") && !stat.contains("(nats-server) Z")
}

/// Returns an API client for each edge. Both use the bootstrap token, which only one of the edges creates.
pub fn apis(edges: [&Broker; 2]) -> [Api; 2] {
    let has_token = |edge: &&Broker| edge.data_dir().join("bootstrap-token").exists();
    let first = edges.into_iter().find(has_token).expect("an edge created the bootstrap token");
    edges.map(|edge| Api::at(edge, Api::bootstrap(first).token()))
}

/// A test cluster, by default with three cores and two edges.
pub struct Cluster {
    pub cores: Vec<Broker>,
    pub edges: Vec<Broker>,
    /// The address for inter-node traffic. With network namespaces, it is the first core's.
    pub ip: Ipv4Addr,
    /// The network namespaces, if each node has its own. The cores come first, then the edges.
    pub network: Option<Network>,
}

impl Cluster {
    /// Starts a cluster and waits until it is ready.
    pub fn start() -> Cluster {
        Cluster::with("")
    }

    /// Like [`Cluster::start`], with `more` added to the edges' `[cluster]` section.
    pub fn with(more: &str) -> Cluster {
        Cluster::prepared(more).launched()
    }

    /// Like [`Cluster::with`], but does not start the nodes.
    pub fn prepared(more: &str) -> Cluster {
        let ip = fresh_ip();
        let cores: Vec<Broker> = (1..=3).map(|n| member(&example(&format!("core{n}.toml")), ip)).collect();
        let edge =
            |n: u8| example(&format!("edge{n}.toml")).replace("[cluster]", &format!("[cluster]\n{more}"));
        let edges: Vec<Broker> = (1..=2).map(|n| member(&edge(n), ip)).collect();
        Cluster { cores, edges, ip, network: None }
    }

    /// Starts a cluster with a network namespace per node, so that nodes can be partitioned. They are configured like
    /// the separate machines in docs/cluster.md. The calling thread moves into this network.
    pub fn in_network() -> Cluster {
        Cluster::in_network_with(&format!(
            "[offline]\nmax_messages = 10000000\nmax_bytes = \"1GiB\"\n\
             [listener.main]\nbind = [\"{{ip}}\"]\nport = {PORT}\nallow_anonymous = true\n"
        ))
    }

    /// Like [`Cluster::in_network`], with `settings` added to every node.
    pub fn in_network_with(settings: &str) -> Cluster {
        let network = Network::new(5);
        let places = network.members();
        let cores = places[..3].iter().map(|p| format!("\"{}\"", p.inner)).collect::<Vec<_>>().join(", ");
        let member = |n: usize, cluster: &str| {
            let mut member = Broker::in_namespace(&places[n]);
            member.configure(&format!(
                "[node]\nname = \"member{n}\"\n[cluster]\nsecret = \"the secret of a test\"\n{cluster}\n{settings}"
            ));
            set_server_binary(&mut member);
            member
        };
        let core = format!("role = \"core\"\ncores = [{cores}]");
        let edge = format!("role = \"edge\"\njoin = [{cores}]\npartitions = 4\ntrim_interval = '10s'");
        let edges = (3..5).map(|n| member(n, &edge)).collect();
        let cores = (0..3).map(|n| member(n, &core)).collect();
        Cluster { cores, edges, ip: places[0].inner, network: Some(network) }.launched()
    }

    /// Starts all nodes and waits until they are ready.
    #[must_use]
    pub fn launched(mut self) -> Cluster {
        self.cores.iter_mut().chain(&mut self.edges).for_each(Broker::spawn);
        self.cores.iter_mut().chain(&mut self.edges).for_each(Broker::wait_ready);
        self
    }

    /// Returns an API client for each of the two edges.
    pub fn apis(&self) -> [Api; 2] {
        apis([&self.edges[0], &self.edges[1]])
    }

    /// Waits until a stream has a leader, and returns the index of the core that leads the most streams.
    pub fn wait_leader(&self) -> usize {
        let mut found = None;
        let led = |core: &Broker| {
            core.http("/metrics")?
                .1
                .lines()
                .find_map(|line| line.strip_prefix("mast_cluster_streams_led ")?.parse::<u32>().ok())
        };
        self.cores[0].until("a core that leads a stream", || {
            found = self.cores.iter().map(led).zip(0..).max().filter(|(led, _)| *led > Some(0));
            found.is_some()
        });
        found.unwrap_or_default().1
    }
}
