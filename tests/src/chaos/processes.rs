//! Starts the processes of a chaos run (one broker, or three cores and two edges) and injects faults into them.
//!
//! In a cluster, the core nodes hold the store and the edge nodes accept clients. A fault kills a process, stalls it
//! with SIGSTOP, partitions it from the others, or fills the single broker's disk. `Draw` is the run's seeded random
//! source.

use super::disk::Disk;
use super::log::SharedLog;
use crate::Broker;
use crate::cluster::Cluster;
use crate::net::{Direction, Network};
use mast_sim::draw::Draw;
use mast_sim::facts::Fact;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// The number of tenants. Each has its own listener on every broker.
const TENANTS: u16 = 3;
const FIRST_PORT: u16 = 1883;
/// The size of the broker's tmpfs.
const DISK_BYTES: u64 = 256 << 20;

/// The addresses of the brokers that accept clients.
pub struct Listeners(Vec<SocketAddr>);

impl Listeners {
    /// Picks a random broker and returns the address of `tenant`'s listener on it.
    pub fn draw(&self, d: &mut Draw, tenant: u8) -> SocketAddr {
        let mut address = *d.pick(&self.0);
        address.set_port(FIRST_PORT + u16::from(tenant));
        address
    }
}

/// The kinds of process faults that a run injects.
#[derive(Clone, Copy, Debug, Default)]
pub struct FaultKinds {
    kills: bool,
    /// Stalls with SIGSTOP.
    freezes: bool,
    /// A full disk, which applies only to a single broker.
    fills: bool,
    /// Network partitions, which apply only to clusters.
    cuts: bool,
}

impl FaultKinds {
    /// Picks a random combination. A few runs get no faults.
    pub fn draw(d: &mut Draw) -> FaultKinds {
        FaultKinds { kills: d.chance(60), freezes: d.chance(40), fills: d.chance(25), cuts: d.chance(60) }
    }
}

/// The broker processes of a run, with their disk and network.
pub struct Processes {
    faults: FaultKinds,
    brokers: Vec<Broker>,
    /// How many of `brokers`, counted from the end, accept clients.
    edges: usize,
    disk: Option<Disk>,
    /// Declared after `brokers`, so that it is dropped after the processes that run in it.
    network: Option<Network>,
    /// The drop counters of killed processes, by reason.
    drops: BTreeMap<String, u64>,
}

/// Generates a configuration. Windows and queues are sometimes tiny, to exercise rare paths. The offline limits are so
/// high that they never drop a message.
fn settings(d: &mut Draw) -> String {
    let mut small = |little: u64, usual: u64| if d.chance(30) { little } else { usual };
    let (inflight, window, queue) = (small(2, 64), small(2, 64), small(4, 1000));
    let listener = |tenant: u16| {
        let port = FIRST_PORT + tenant;
        format!(
            "[listener.t{tenant}]\nbind = [\"{{ip}}\"]\nport = {port}\ntenant = \"t{tenant}\"\nallow_anonymous = true\n"
        )
    };
    let listeners: String = (0..TENANTS).map(listener).collect();
    format!(
        "[mqtt]\nsys_interval = \"0s\"\nmax_inflight = {inflight}\nreceive_maximum = {window}\n\
         [limits]\nmax_queued_messages = {queue}\n\
         [offline]\nmax_messages = 100000000\nmax_bytes = \"100GiB\"\n\
         [store]\nreserve_bytes = \"0B\"\nsegment_size = \"1MiB\"\ncheckpoint_interval = \"1s\"\n\
         [tenants]\nnames = [\"default\", \"t0\", \"t1\", \"t2\"]\n{listeners}"
    )
}

impl Processes {
    /// Starts a single broker.
    pub fn single_node(faults: FaultKinds, d: &mut Draw) -> Processes {
        let mut broker = Broker::single_process();
        broker.configure(&settings(d));
        // Use a tmpfs even if the run never fills it, so that load on the machine's disk does not affect the run.
        let disk = Disk::mount(&broker.data_dir(), DISK_BYTES);
        broker.launch();
        Processes { faults, brokers: vec![broker], edges: 1, disk, network: None, drops: BTreeMap::new() }
    }

    /// Starts a cluster in network namespaces, and moves the calling thread into its network. This needs root.
    pub fn cluster(faults: FaultKinds, d: &mut Draw) -> Processes {
        let Cluster { cores, edges, network, .. } = Cluster::in_network_with(&settings(d));
        let count = edges.len();
        let brokers = cores.into_iter().chain(edges).collect();
        Processes { faults, brokers, edges: count, disk: None, network, drops: BTreeMap::new() }
    }

    /// Returns the addresses that clients connect to.
    pub fn listeners(&self) -> Listeners {
        let edges = &self.brokers[self.brokers.len() - self.edges..];
        Listeners(edges.iter().map(Broker::address).collect())
    }

    /// Picks a random fault. If this run enables it, injects it for a random time and then repairs it.
    pub fn inject_fault(&mut self, d: &mut Draw, log: &SharedLog) {
        let victim = d.below(self.brokers.len() as u64) as usize;
        // A cluster needs seconds to notice a failed node, so its faults last longer.
        let longest = if self.network.is_some() { 20_000 } else { 4_000 };
        let time = Duration::from_millis(50 + d.delay(longest));
        match d.below(4) {
            0 if self.faults.kills => self.kill(victim, time, log),
            1 if self.faults.freezes => self.freeze(victim, time, log),
            2 if self.faults.fills => self.fill(time, log),
            3 if self.faults.cuts => {
                self.cut(victim, *d.pick(&[None, Some(Direction::In), Some(Direction::Out)]), time, log)
            }
            _ => {}
        }
    }

    /// Records a process fault. In a cluster, it also allows the store to refuse commits, because other nodes may time
    /// out.
    fn record_fault(&self, what: String, log: &SharedLog) {
        if self.network.is_some() {
            log.lock().trouble(what);
        } else {
            log.lock().fault(what);
        }
    }

    fn kill(&mut self, victim: usize, down: Duration, log: &SharedLog) {
        self.record_fault(format!("process {victim} is killed, and started again after {down:?}"), log);
        let broker = &mut self.brokers[victim];
        {
            // Hold the lock during the kill, so that every later entry really happened after the crash.
            let mut log = log.lock();
            add(&mut self.drops, &drops(broker));
            broker.kill();
            log.note(Fact::Crashed { power: false });
        }
        std::thread::sleep(down);
        broker.launch();
        log.lock().note(Fact::Restarted);
    }

    fn freeze(&self, victim: usize, time: Duration, log: &SharedLog) {
        self.record_fault(format!("process {victim} is stalled for {time:?}"), log);
        self.brokers[victim].freeze(Signal::STOP);
        std::thread::sleep(time);
        self.brokers[victim].freeze(Signal::CONT);
    }

    /// Partitions a node from the others for `time`, in one direction or (with `None`) in both.
    fn cut(&self, victim: usize, direction: Option<Direction>, time: Duration, log: &SharedLog) {
        let Some(network) = &self.network else { return };
        let which = direction.map_or("both ways".to_owned(), |direction| format!("{direction:?}"));
        self.record_fault(format!("process {victim} is cut off ({which}) for {time:?}"), log);
        match direction {
            None => network.cut(victim),
            Some(direction) => network.cut_direction(victim, direction),
        }
        std::thread::sleep(time);
        match direction {
            None => network.heal(victim),
            Some(_) => network.heal_direction(victim),
        }
    }

    /// Keeps the disk full for `time`, and tells the oracles that the store may fail.
    fn fill(&self, time: Duration, log: &SharedLog) {
        let Some(disk) = &self.disk else { return };
        log.lock().trouble(format!("the disk is full for {time:?}"));
        disk.fill();
        std::thread::sleep(time);
        disk.free();
        log.lock().fault("the disk has free space again".to_owned());
    }

    /// Returns the total drops of all processes so far, by reason.
    pub fn drops(&self) -> BTreeMap<String, u64> {
        let mut sum = self.drops.clone();
        self.brokers.iter().for_each(|broker| add(&mut sum, &drops(broker)));
        sum
    }
}

impl Drop for Processes {
    /// Kills the brokers and unmounts the disk first, because its mount point is in a broker's temporary directory.
    fn drop(&mut self) {
        self.brokers.iter_mut().for_each(Broker::kill);
        self.disk = None;
    }
}

/// Reads a broker's counts of dropped messages from its metrics, by reason.
fn drops(broker: &Broker) -> BTreeMap<String, u64> {
    let (_, metrics) = broker.http("/metrics").expect("the metrics endpoint answers");
    let mut sum = BTreeMap::new();
    for line in metrics.lines().filter(|line| line.starts_with("mast_dropped_total{")) {
        let reason = line.split("reason=\"").nth(1).and_then(|rest| rest.split('"').next());
        let number = line.rsplit(' ').next().and_then(|number| number.parse::<u64>().ok());
        let (Some(reason), Some(number)) = (reason, number) else { panic!("invalid drop counter: {line}") };
        *sum.entry(reason.to_owned()).or_default() += number;
    }
    sum
}

fn add(sum: &mut BTreeMap<String, u64>, more: &BTreeMap<String, u64>) {
    for (reason, n) in more.iter().filter(|(_, n)| **n > 0) {
        *sum.entry(reason.clone()).or_default() += n;
    }
}
