//! Builds a private network in which cluster nodes can be partitioned.
//!
//! Each node has a network namespace with two links. The inner link connects it to the other nodes and can be cut. The
//! outer link connects it to the test and stays up.
//!
//! This needs root and the `ip` command. The calling thread moves into a hub namespace, and threads that it starts
//! later inherit it.

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// A node's namespace and addresses.
#[derive(Clone, Debug)]
pub struct NodeNetwork {
    /// The name of the network namespace.
    pub namespace: String,
    /// The address that other nodes connect to.
    pub inner: Ipv4Addr,
    /// The address that the test connects to.
    pub outer: Ipv4Addr,
}

/// A set of network namespaces, removed on drop.
pub struct Network {
    hub: String,
    members: Vec<NodeNetwork>,
}

/// One direction of a node's traffic with the other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Traffic to the node.
    In,
    /// Traffic from the node.
    Out,
}

const PREFIX: &str = "mast-test-";

fn ip(args: &str) -> Result<String, String> {
    let output = Command::new("ip").args(args.split(' ')).output().map_err(|e| format!("ip: {e}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(format!("ip {args}: {}", text(&output.stderr)))
    }
}

/// Applies nftables rules in a namespace.
fn filter(namespace: &str, rules: &str) {
    let status = inside(namespace, || Command::new("nft").arg(rules).status());
    assert!(status.is_ok_and(|status| status.success()), "`nft` failed to apply: {rules}");
}

fn ip_or_panic(args: &str) {
    ip(args).unwrap_or_else(|e| panic!("cannot set up the test network, which needs root and `ip`: {e}"));
}

/// Removes the namespaces of test processes that were killed.
fn remove_stale_namespaces() {
    let list = ip("netns list").unwrap_or_default();
    for name in list.lines().filter_map(|line| line.split(' ').next()) {
        let pid = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next());
        if pid.is_some_and(|pid| !std::path::Path::new("/proc").join(pid).exists()) {
            remove(name);
        }
    }
}

fn remove(namespace: &str) {
    if let Err(e) = ip(&format!("netns del {namespace}")) {
        eprintln!("{e}");
    }
}

/// Moves the calling thread into a namespace.
fn enter(namespace: &str) {
    let file = File::open(format!("/run/netns/{namespace}")).expect("the namespace exists");
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
        .expect("root can enter the namespace");
}

/// Runs `act` in a namespace. Sockets and processes that it creates stay in that namespace.
pub fn inside<T: Send>(namespace: &str, act: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            enter(namespace);
            act()
        });
        thread.join().expect("the thread panicked; see its message above")
    })
}

impl Network {
    /// Creates a network with `members` nodes, and moves the calling thread into its hub namespace.
    pub fn new(members: u8) -> Network {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        remove_stale_namespaces();
        let name = format!("{PREFIX}{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let mut network = Network { hub: format!("{name}-0"), members: Vec::new() };
        let hub = network.hub.clone();
        ip_or_panic(&format!("netns add {hub}"));
        ip_or_panic(&format!("-n {hub} link set lo up"));
        for side in ["inner", "outer"] {
            ip_or_panic(&format!("-n {hub} link add {side} type bridge"));
            ip_or_panic(&format!("-n {hub} link set {side} up"));
        }
        ip_or_panic(&format!("-n {hub} addr add 10.77.2.254/24 dev outer"));
        for n in 1..=members {
            let namespace = format!("{name}-{n}");
            ip_or_panic(&format!("netns add {namespace}"));
            let (inner, outer) = (Ipv4Addr::new(10, 77, 1, n), Ipv4Addr::new(10, 77, 2, n));
            network.members.push(NodeNetwork { namespace: namespace.clone(), inner, outer });
            ip_or_panic(&format!("-n {namespace} link set lo up"));
            for (side, address) in [("inner", inner), ("outer", outer)] {
                ip_or_panic(&format!(
                    "-n {hub} link add {side}{n} type veth peer name {side} netns {namespace}"
                ));
                ip_or_panic(&format!("-n {hub} link set {side}{n} master {side} up"));
                ip_or_panic(&format!("-n {namespace} addr add {address}/24 dev {side}"));
                ip_or_panic(&format!("-n {namespace} link set {side} up"));
            }
        }
        enter(&hub);
        network
    }

    /// Returns each node's namespace and addresses.
    pub fn members(&self) -> &[NodeNetwork] {
        &self.members
    }

    /// Blocks all traffic between a node and the other nodes.
    pub fn cut(&self, member: usize) {
        ip_or_panic(&format!("-n {} link set inner{} down", self.hub, member + 1));
    }

    /// Undoes [`Network::cut`].
    pub fn heal(&self, member: usize) {
        ip_or_panic(&format!("-n {} link set inner{} up", self.hub, member + 1));
    }

    /// Blocks one direction of a node's traffic with the other nodes. This needs the `nft` command.
    pub fn cut_direction(&self, member: usize, direction: Direction) {
        let (hook, link) = match direction {
            Direction::In => ("input", "iifname"),
            Direction::Out => ("output", "oifname"),
        };
        let chain = format!("add chain inet cut {hook} {{ type filter hook {hook} priority 0; }}");
        let rule = format!("add rule inet cut {hook} {link} inner drop");
        filter(&self.members[member].namespace, &format!("add table inet cut; {chain}; {rule}"));
    }

    /// Blocks the traffic between a node and `others`. [`Network::heal_direction`] undoes it.
    pub fn cut_from(&self, member: usize, others: &[usize]) {
        let addresses =
            Vec::from_iter(others.iter().map(|other| self.members[*other].inner.to_string())).join(", ");
        let rules = [("input", "saddr"), ("output", "daddr")].map(|(hook, field)| {
            let chain = format!("add chain inet cut {hook} {{ type filter hook {hook} priority 0; }}");
            format!("{chain}; add rule inet cut {hook} ip {field} {{ {addresses} }} drop")
        });
        filter(&self.members[member].namespace, &format!("add table inet cut; {}", rules.join("; ")));
    }

    /// Undoes [`Network::cut_direction`].
    pub fn heal_direction(&self, member: usize) {
        filter(&self.members[member].namespace, "delete table inet cut");
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.members.iter().map(|node| &node.namespace).chain([&self.hub]).for_each(|name| remove(name));
    }
}
