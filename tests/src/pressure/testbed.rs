//! The cluster that the scenarios run on, and its measurements.

use super::{Setup, Store};
use crate::broker::{Broker, DEADLINE, PORT, fresh_ip};
use crate::cluster::{core_config, member, servers};
use crate::edge_link::announce_closed_port;
use crate::shaper::{Counters, Shape, Shaper};
use crate::{Api, Client, Connect};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The size limit of a small store.
pub(super) const SMALL_STORE_BYTES: u64 = 64 << 20;
/// How long a wait lasts before it checks whether the scenario has already failed.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The most that an idle edge may send and receive: leases, fences and polls.
const IDLE_BYTES_PER_SECOND: f64 = 30_000.0;

/// An edge of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Edge {
    /// The edge behind the shaper. Its name sorts first.
    Slow,
    Fast,
    OtherFast,
}

/// A tenant, and the port of its listener.
#[derive(Clone, Copy, Debug)]
pub(super) enum Tenant {
    /// The tenant that causes the pressure.
    A = PORT as isize,
    /// The tenant that must not suffer from it.
    B = PORT as isize + 1,
}

/// Three cores, a slow edge and one or two fast edges, with 8 shards and two tenants.
pub struct Testbed {
    edges: Vec<Broker>,
    cores: Vec<Broker>,
    pub(super) shaper: Shaper,
    /// The number of closed link connections that are not a failure.
    expected_closes: AtomicU64,
    next_name: AtomicU64,
    failed: AtomicBool,
}

fn edge(name: &str, join: &[SocketAddr], more: &str, ip: Ipv4Addr) -> Broker {
    let join: Vec<String> = join.iter().map(SocketAddr::to_string).collect();
    let config = format!(
        "[node]\nname = '{name}'\nshards = 8\n\
         [listener.main]\nport = {}\ntenant = 'a'\n[listener.b]\nbind = ['{{ip}}']\nport = {}\ntenant = 'b'\n\
         [tenant.a]\n[tenant.b]\n[offline]\napplication_clients = ['application-*']\n\
         [cluster]\nrole = \"edge\"\njoin = {join:?}\n{more}",
        Tenant::A as u16,
        Tenant::B as u16,
    );
    member(&config, ip)
}

/// Returns the number after `key` in a file of `/proc/<pid>`.
fn proc_number(pid: u32, file: &str, key: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).expect("the process runs");
    let number =
        text.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next()?.parse().ok());
    number.unwrap_or_else(|| panic!("no {key} in {text}"))
}

impl Testbed {
    /// Starts a cluster with one or two fast edges, and waits until it is ready.
    pub fn start(setup: Setup, store: Store, fast_edges: usize) -> Testbed {
        Testbed::start_with(setup, store, fast_edges, Shape::wide_area(setup.mbit))
    }

    /// Starts a cluster whose shaper does not slow the link yet. A busy machine can make the link seem slow, so the edge gets
    /// a few attempts to find it fast.
    pub fn start_unshaped() -> Testbed {
        let setup = Setup { mbit: f64::INFINITY, partitions: 1 };
        let shape = Shape { delay: Duration::ZERO, ..Shape::wide_area(setup.mbit) };
        let mut bed = Testbed::start_with(setup, Store::Default, 1, shape);
        let edge = &mut bed.edges[Edge::Slow as usize];
        for _ in 0..3 {
            if edge.metric("mast_link_paced") == 0.0 {
                break;
            }
            edge.restart();
        }
        bed.accept_resets();
        bed
    }

    fn start_with(setup: Setup, store: Store, fast_edges: usize, shape: Shape) -> Testbed {
        let ip = fresh_ip();
        let limit = match store {
            Store::Default => String::new(),
            Store::Small | Store::SmallWithLogLimit => format!("max_bytes = '{SMALL_STORE_BYTES}B'"),
        };
        let mut cores: Vec<_> =
            (1..=3).map(|n| member(&format!("{}\n{limit}", core_config(n, 3, ip)), ip)).collect();
        cores.iter_mut().for_each(|core| announce_closed_port(core, ip));
        let leaf_ports = [7421, 7422, 7423].map(|port| SocketAddr::from((ip, port)));
        let shaper = Shaper::start(&leaf_ports, shape);
        let mut more = format!("partitions = {}\n", setup.partitions);
        if store == Store::SmallWithLogLimit {
            more += "[tenant.a.limits]\nlog_bytes = '8MiB'\n";
        }
        let mut slow = edge("a-slow", shaper.addresses(), &more, ip);
        let fast = (1..=fast_edges).map(|n| edge(&format!("fast{n}"), &leaf_ports, &more, ip));
        let mut edges: Vec<_> = fast.collect();
        cores.iter_mut().chain(&mut edges).for_each(Broker::spawn);
        cores.iter_mut().chain(&mut edges).for_each(Broker::wait_ready);
        slow.launch();
        edges.insert(Edge::Slow as usize, slow);
        let (expected_closes, next_name, failed) = Default::default();
        let bed = Testbed { edges, cores, shaper, expected_closes, next_name, failed };
        bed.accept_resets();
        bed
    }

    pub(super) fn edge(&self, edge: Edge) -> &Broker {
        &self.edges[edge as usize]
    }

    /// Returns a client ID or topic level that this cluster has not seen yet.
    pub(super) fn unique(&self, prefix: &str) -> String {
        format!("{prefix}-{}", self.next_name.fetch_add(1, Ordering::Relaxed))
    }

    pub(super) fn open(&self, edge: Edge, tenant: Tenant, connect: &Connect) -> Client {
        let stream = TcpStream::connect(self.edge(edge).at(tenant as u16)).expect("the edge listens");
        stream.set_nodelay(true).expect("TCP_NODELAY");
        stream.set_write_timeout(Some(self.timeout())).expect("a write timeout");
        connect.clone().keep_alive(3600).open_on(stream)
    }

    /// Connects a client with a clean session.
    pub(super) fn client(&self, edge: Edge, tenant: Tenant) -> Client {
        self.open(edge, tenant, &Connect::v5(&self.unique("client")))
    }

    /// Connects a client with a clean session and one QoS 1 subscription.
    pub(super) fn subscriber(&self, edge: Edge, tenant: Tenant, filter: &str) -> Client {
        let mut client = self.client(edge, tenant);
        assert_eq!(client.subscribe(filter, 1), 1, "SUBACK for {filter}");
        client
    }

    /// The longest wait for the next packet. It detects a hang, and allows for 16 MB ahead of the packet.
    pub(super) fn timeout(&self) -> Duration {
        DEADLINE + self.shaper.shape().wire_time(16_000_000)
    }

    /// Accepts the link resets so far, and asserts that the slow edge is connected through the shaper.
    pub(super) fn accept_resets(&self) {
        let Counters { opened, closed, .. } = self.shaper.counters();
        assert!(opened > closed, "the slow edge bypasses the shaper");
        self.expected_closes.store(closed, Ordering::Relaxed);
    }

    pub(super) fn allow_one_reset(&self) {
        self.expected_closes.fetch_add(1, Ordering::Relaxed);
    }

    /// Panics if the slow link was reset, or if another thread of the scenario has failed.
    pub(super) fn check(&self) {
        if self.failed.load(Ordering::Relaxed) {
            // The other thread has reported the cause.
            resume_unwind(Box::new("another thread failed"));
        }
        let counters = self.shaper.counters();
        let expected = self.expected_closes.load(Ordering::Relaxed);
        assert!(counters.closed <= expected, "the slow link was reset: {counters:?}");
    }

    /// Sleeps, but ends the scenario early if it has failed.
    pub(super) fn pause(&self, time: Duration) {
        let end = Instant::now() + time;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            self.check();
            std::thread::sleep(left.min(POLL_INTERVAL));
        }
    }

    /// Polls until `done` returns true.
    pub(super) fn until(&self, what: &str, mut done: impl FnMut() -> bool) {
        let end = Instant::now() + self.timeout();
        while !done() {
            assert!(Instant::now() < end, "timed out waiting for {what}");
            self.pause(POLL_INTERVAL);
        }
    }

    /// Runs two functions at the same time. If one panics, the other does so at its next [`Testbed::check`].
    pub(super) fn both<X: Send, Y>(
        &self,
        first: impl FnOnce() -> X + Send,
        second: impl FnOnce() -> Y,
    ) -> (X, Y) {
        std::thread::scope(|scope| {
            let first = scope.spawn(|| self.noting_failure(first));
            let second = self.noting_failure(second);
            (first.join().unwrap_or_else(|panic| resume_unwind(panic)), second)
        })
    }

    fn noting_failure<T>(&self, act: impl FnOnce() -> T) -> T {
        catch_unwind(AssertUnwindSafe(act)).unwrap_or_else(|panic| {
            self.failed.store(true, Ordering::Relaxed);
            resume_unwind(panic)
        })
    }

    /// Waits until the slow link has been almost idle for two seconds, so that late copies and resends are counted.
    pub(super) fn wait_until_link_is_idle(&self) {
        self.until("an idle link", || {
            let meter = self.meter();
            self.pause(Duration::from_secs(2));
            meter.bytes() == 0.0
        });
    }

    pub(super) fn api(&self) -> Api {
        let has_token = |edge: &&Broker| edge.data_dir().join("bootstrap-token").exists();
        Api::bootstrap(self.edges.iter().find(has_token).expect("a bootstrap token"))
    }

    /// Waits until the log of a small store is below the size that starts a trim, with some margin.
    pub(super) fn wait_until_trimmed(&self) {
        let api = self.api();
        self.until("a trimmed log", || {
            let status = api.get("/api/v1/cluster").ok();
            let streams = status["streams"].as_array().expect("streams").iter();
            let log = streams.filter(|stream| stream["name"].to_string().contains("_LOG_"));
            log.map(|stream| stream["bytes"].as_u64().expect("a size")).sum::<u64>() < SMALL_STORE_BYTES / 10
        });
    }

    pub(super) fn meter(&self) -> Meter<'_> {
        Meter { shaper: &self.shaper, before: self.shaper.counters(), started: Instant::now() }
    }

    /// Returns the mean number of bytes that a core and its server have written to disk.
    pub(super) fn bytes_written_per_core(&self) -> f64 {
        let pids = self.cores.iter().flat_map(|core| servers(core).into_iter().chain([core.id()]));
        pids.map(|pid| proc_number(pid, "io", "write_bytes:")).sum::<u64>() as f64 / self.cores.len() as f64
    }

    /// Returns the highest resident memory that any nats-server has had, in MiB.
    pub(super) fn peak_server_mib(&self) -> f64 {
        let pids = self.cores.iter().flat_map(servers);
        pids.map(|pid| proc_number(pid, "status", "VmHWM:")).max().expect("a server") as f64 / 1024.0
    }
}

/// Measures the traffic on the slow link from its creation.
pub(super) struct Meter<'a> {
    shaper: &'a Shaper,
    before: Counters,
    started: Instant,
}

impl Meter<'_> {
    /// Returns the bytes of both directions together.
    pub(super) fn total(&self) -> f64 {
        (self.shaper.counters().bytes() - self.before.bytes()) as f64
    }

    /// Returns the bytes beyond the allowance for an idle edge.
    pub(super) fn bytes(&self) -> f64 {
        (self.total() - IDLE_BYTES_PER_SECOND * self.started.elapsed().as_secs_f64()).max(0.0)
    }
}
