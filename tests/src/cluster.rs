//! Whole clusters of the example configurations: each on an address of its own, so that the examples' ports are free.

use crate::Api;
use crate::broker::{Broker, PORT, fresh_ip, workspace};
use crate::nats;
use crate::net::Network;
use std::net::Ipv4Addr;

/// An example configuration of docs/examples/cluster.
pub fn example(name: &str) -> String {
    let path = workspace().join("docs/examples/cluster").join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// The configuration of core `number` of `count`, with the ports of the examples.
pub fn core_config(number: u16, count: u16, ip: Ipv4Addr) -> String {
    let cores: Vec<_> = (1..=count).filter(|_| count > 1).map(|n| format!("{ip}:622{n}")).collect();
    format!(
        "[node]\nname = 'core{number}'\n[cluster]\nrole = 'core'\ncores = {cores:?}\n\
         route_port = 622{number}\nleaf_port = 742{number}\nclient_port = 422{number}"
    )
}

/// A member whose cluster lives on `ip`; it is not started. An edge's clients find it at [`Broker::address`].
pub fn member(config: &str, ip: Ipv4Addr) -> Broker {
    let mut member = Broker::prepared();
    member.configure(&config.replace("127.0.0.1", &ip.to_string()));
    member.env("MAST__CLUSTER__BIND", &ip.to_string());
    member.env("MAST__CLUSTER__CLIENT_BIND", &ip.to_string());
    member.env("MAST__LISTENER__MAIN__BIND", &member.address().ip().to_string());
    member.env("MAST__LISTENER__MAIN__PORT", &PORT.to_string());
    if config.contains("role = \"edge\"") {
        member.env("MAST__CLUSTER__PUBLIC_ADDRESS", &member.address().to_string());
    }
    give_server(&mut member);
    member
}

fn give_server(member: &mut Broker) {
    let server = nats::binary();
    if server.is_file() {
        member.env("MAST__CLUSTER__SERVER", &server.display().to_string());
    }
}

/// Process ids of the nats-servers that this member runs.
pub fn servers(member: &Broker) -> Vec<u32> {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", member.id())).expect("it runs").flatten();
    let children = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("children")).ok());
    let all: Vec<u32> = children
        .flat_map(|c| c.split_whitespace().filter_map(|p| p.parse().ok()).collect::<Vec<_>>())
        .collect();
    all.into_iter().filter(|pid| lives(*pid)).collect()
}

/// Whether a nats-server runs under this number. One that nobody has reaped yet is dead all the same.
pub fn lives(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.contains("(nats-server) ") && !stat.contains("(nats-server) Z")
}

/// The API at two edges, with the one token of the first start.
pub fn apis(edges: [&Broker; 2]) -> [Api; 2] {
    let made_it = |edge: &&Broker| edge.data_dir().join("bootstrap-token").exists();
    let first = edges.into_iter().find(made_it).expect("an edge made the first token");
    edges.map(|edge| Api::at(edge, Api::first(first).token()))
}

/// Three cores and two edges.
pub struct Cluster {
    pub cores: Vec<Broker>,
    pub edges: Vec<Broker>,
    /// Where they listen for each other; with a network of their own, the first core's.
    pub ip: Ipv4Addr,
    /// Where each is a machine of its own: the cores, then the edges.
    pub network: Option<Network>,
}

impl Cluster {
    /// Starts one, and waits until it is ready.
    pub fn start() -> Cluster {
        Cluster::with("")
    }

    /// The same with more lines in the section `[cluster]` of the edges.
    pub fn with(more: &str) -> Cluster {
        Cluster::prepared(more).launched()
    }

    /// The same, not started yet.
    pub fn prepared(more: &str) -> Cluster {
        let ip = fresh_ip();
        let cores: Vec<Broker> = (1..=3).map(|n| member(&example(&format!("core{n}.toml")), ip)).collect();
        let edge =
            |n: u8| example(&format!("edge{n}.toml")).replace("[cluster]", &format!("[cluster]\n{more}"));
        let edges: Vec<Broker> = (1..=2).map(|n| member(&edge(n), ip)).collect();
        Cluster { cores, edges, ip, network: None }
    }

    /// Starts one in a network of its own, where members can be cut off, configured as docs/cluster.md says for
    /// machines. The calling thread moves there.
    pub fn in_network() -> Cluster {
        Cluster::in_network_with(&format!(
            "[offline]\nmax_messages = 10000000\nmax_bytes = \"1GiB\"\n\
             [listener.main]\nbind = [\"{{ip}}\"]\nport = {PORT}\nallow_anonymous = true\n"
        ))
    }

    /// The same with these settings at all members.
    pub fn in_network_with(settings: &str) -> Cluster {
        let network = Network::new(5);
        let places = network.members();
        let cores = places[..3].iter().map(|p| format!("\"{}\"", p.inner)).collect::<Vec<_>>().join(", ");
        let member = |n: usize, cluster: &str| {
            let mut member = Broker::placed(&places[n]);
            member.configure(&format!(
                "[node]\nname = \"member{n}\"\n[cluster]\nsecret = \"the secret of a test\"\n{cluster}\n{settings}"
            ));
            give_server(&mut member);
            member
        };
        let core = format!("role = \"core\"\ncores = [{cores}]");
        let edge = format!("role = \"edge\"\njoin = [{cores}]\npartitions = 4\ntrim_interval = '10s'");
        let edges = (3..5).map(|n| member(n, &edge)).collect();
        let cores = (0..3).map(|n| member(n, &core)).collect();
        Cluster { cores, edges, ip: places[0].inner, network: Some(network) }.launched()
    }

    /// Starts all members, and waits until they are ready.
    #[must_use]
    pub fn launched(mut self) -> Cluster {
        self.cores.iter_mut().chain(&mut self.edges).for_each(Broker::spawn);
        self.cores.iter_mut().chain(&mut self.edges).for_each(Broker::wait_ready);
        self
    }

    /// The API at both edges.
    pub fn apis(&self) -> [Api; 2] {
        apis([&self.edges[0], &self.edges[1]])
    }

    /// Waits until a core leads a stream, and returns the one that leads most.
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
