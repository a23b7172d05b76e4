//! The nodes of a run: their lives, leases, clocks and links to the store, and the faults that strike them. Times are in ms.

use super::Report;
use crate::draw::{Draw, Stream};
use crate::marks::Marks;
use mast_core::ids::NodeId;
use mast_core::time::{Mono, Wall};
use mast_jobs::responsible::is_responsible;
use std::collections::BTreeMap;

/// Faults and the operator's requests end at this time.
pub const CALM_AT: u64 = 180_000;
/// The jobs must have settled by then. It covers their longest pause after failures.
const DEADLINE: u64 = CALM_AT + 1_800_000;
const TICK: u64 = 500;
const LEASE: u64 = 5000;
/// How long a caller waits for a reply that does not come.
pub const REQUEST_TIMEOUT: u64 = 5000;
const WALL_START: u64 = 1_800_000_000_000;
const DAY: u64 = 86_400_000;

pub trait Model: Sized + 'static {
    fn cluster(&mut self) -> &mut Cluster<Self>;

    /// A node's process starts. It has lost everything that it did not store.
    fn start(&mut self, node: usize);

    fn crash(&mut self, node: usize);

    /// Lets the operator and the clients act, and checks what must always hold.
    fn tick(&mut self);

    /// What is not yet as it must be in the end: the guarantee, and how it is violated.
    fn unsettled(&self) -> Option<(&'static str, String)>;
}

type Step<M> = Box<dyn FnOnce(&mut M)>;

struct Node {
    /// Counts the node's crashes.
    life: u64,
    is_up: bool,
    /// Orders the nodes' IDs independently of their numbers.
    rank: u64,
    cut_off_until: u64,
    /// When its latest request reaches the store. Requests arrive in order.
    last_arrival: u64,
    wall_shift: i64,
    /// The leases as it last saw them.
    leased: Vec<NodeId>,
}

pub struct Cluster<M> {
    pub now: u64,
    pub draw: Draw,
    pub marks: Marks,
    nodes: Vec<Node>,
    /// The last renewal of each lease.
    leases: BTreeMap<NodeId, u64>,
    /// The chance of a fault per tick, and that of losing a message, in percent.
    fault_rate: u64,
    loss_rate: u64,
    /// Until then, a fault may still have an effect.
    disturbed_until: u64,
    queue: BTreeMap<(u64, u64), Step<M>>,
    scheduled: u64,
    failure: Option<(&'static str, String)>,
    is_tracing: bool,
}

impl<M: Model> Cluster<M> {
    pub fn new(seed: u64) -> Cluster<M> {
        let mut draw = Draw::of(seed, Stream::Jobs);
        let node = |draw: &mut Draw| Node {
            life: 0,
            is_up: false,
            rank: draw.below(1000),
            cut_off_until: 0,
            last_arrival: 0,
            wall_shift: 0,
            leased: Vec::new(),
        };
        Cluster {
            now: 0,
            nodes: (0..draw.range(1, 4)).map(|_| node(&mut draw)).collect(),
            fault_rate: *draw.pick(&[0, 1, 4, 10]),
            loss_rate: *draw.pick(&[0, 0, 2, 10]),
            draw,
            marks: Marks::default(),
            leases: BTreeMap::new(),
            disturbed_until: 0,
            queue: BTreeMap::new(),
            scheduled: 0,
            failure: None,
            is_tracing: std::env::var_os("MAST_SIM_TRACE").is_some(),
        }
    }

    pub const fn size(&self) -> usize {
        self.nodes.len()
    }

    pub const fn is_single_node(&self) -> bool {
        self.nodes.len() == 1
    }

    pub const fn is_calm(&self) -> bool {
        self.now >= CALM_AT
    }

    /// Whether a fault has had an effect within this time.
    pub const fn was_disturbed_within(&self, time: u64) -> bool {
        self.now < self.disturbed_until + time
    }

    pub fn is_up(&self, node: usize) -> bool {
        self.nodes[node].is_up
    }

    pub fn is_connected(&self, node: usize) -> bool {
        self.nodes[node].is_up && self.now >= self.nodes[node].cut_off_until
    }

    pub fn life(&self, node: usize) -> u64 {
        self.nodes[node].life
    }

    /// A node gets a new ID with each start.
    pub fn id(&self, node: usize) -> NodeId {
        NodeId(self.nodes[node].rank << 32 | (node as u64) << 16 | self.nodes[node].life)
    }

    pub fn leased(&self, node: usize) -> Vec<NodeId> {
        self.nodes[node].leased.clone()
    }

    pub fn is_responsible(&self, node: usize) -> bool {
        self.is_single_node() || is_responsible(self.id(node), &self.nodes[node].leased)
    }

    pub const fn mono(&self) -> Mono {
        Mono(self.now * 1000)
    }

    pub fn wall(&self, node: usize) -> Wall {
        Wall((WALL_START + self.now).saturating_add_signed(self.nodes[node].wall_shift))
    }

    pub fn any_node(&mut self) -> usize {
        self.draw.below(self.nodes.len() as u64) as usize
    }

    pub fn fail(&mut self, guarantee: &'static str, how: String) {
        self.failure.get_or_insert((guarantee, format!("at {} ms, {how}", self.now)));
    }

    pub fn trace(&self, node: usize, what: std::fmt::Arguments<'_>) {
        if self.is_tracing {
            eprintln!("{:>8} node {node}: {what}", self.now);
        }
    }

    /// Schedules something that happens whatever becomes of the nodes.
    pub fn later(&mut self, delay: u64, step: impl FnOnce(&mut M) + 'static) {
        self.scheduled += 1;
        self.queue.insert((self.now + delay, self.scheduled), Box::new(step));
    }

    /// Schedules a step of a node's current process.
    pub fn on_node(&mut self, node: usize, delay: u64, step: impl FnOnce(&mut M) + 'static) {
        let life = self.life(node);
        self.later(delay, move |model| {
            if model.cluster().life(node) == life {
                step(model);
            }
        });
    }

    /// Whether the next message is lost.
    pub fn loses(&mut self) -> bool {
        let is_lost = !self.is_calm() && self.draw.chance(self.loss_rate);
        if is_lost {
            self.disturbed_until = self.disturbed_until.max(self.now + REQUEST_TIMEOUT);
        }
        is_lost
    }

    /// Sends a request to the store. `reply` gets `None` if the request or its reply is lost or late. The request of an edge that
    /// is cut off arrives when the link returns, even if the edge has died meanwhile.
    pub fn request<R: 'static>(
        &mut self,
        node: usize,
        execute: impl FnOnce(&mut M) -> R + 'static,
        reply: impl FnOnce(&mut M, Option<R>) + 'static,
    ) {
        if self.loses() {
            return self.on_node(node, REQUEST_TIMEOUT, move |model| reply(model, None));
        }
        let sent = self.now;
        let life = self.life(node);
        let link = &mut self.nodes[node];
        link.last_arrival = link.last_arrival.max(sent.max(link.cut_off_until) + 1 + self.draw.delay(400));
        let delay = link.last_arrival - sent;
        self.later(delay, move |model| {
            let cluster = model.cluster();
            let is_sender_alive = cluster.life(node) == life;
            if !is_sender_alive && cluster.is_single_node() {
                return;
            }
            let result = execute(model);
            let cluster = model.cluster();
            if !is_sender_alive {
                return cluster.marks.hit("a request outlived its sender");
            }
            // A single node's store refuses a request or responds to it.
            if !cluster.is_single_node() && (!cluster.is_connected(node) || cluster.loses()) {
                cluster.marks.hit("a reply was lost");
                cluster.on_node(node, REQUEST_TIMEOUT.saturating_sub(delay), move |model| reply(model, None));
            } else {
                let delay = cluster.draw.delay(400);
                cluster.on_node(node, delay, move |model| reply(model, Some(result)));
            }
        });
    }

    /// Cuts an edge off for this time. It keeps its view of the leases, so it may go on believing that it is responsible.
    pub fn cut_off(&mut self, node: usize, time: u64) {
        if !self.is_single_node() && !self.is_calm() {
            self.trace(node, format_args!("is cut off for {time} ms"));
            self.nodes[node].cut_off_until = self.nodes[node].cut_off_until.max(self.now + time);
            self.disturbed_until = self.disturbed_until.max(self.now + time);
        }
    }

    /// Kills a node after this time, and starts it again later.
    pub fn crash(&mut self, node: usize, delay: u64) {
        self.on_node(node, delay, move |model| {
            let cluster = model.cluster();
            if !cluster.is_up(node) || cluster.is_calm() {
                return;
            }
            let downtime = 100 + cluster.draw.delay(40_000);
            cluster.trace(node, format_args!("crashes for {downtime} ms"));
            cluster.nodes[node].is_up = false;
            cluster.nodes[node].life += 1;
            let restart = (cluster.now + downtime).max(cluster.nodes[node].last_arrival + 1);
            cluster.disturbed_until = cluster.disturbed_until.max(restart);
            cluster.later(restart - cluster.now, move |model| start(model, node));
            model.crash(node);
        });
    }

    /// Sometimes makes a fault strike a node now, because it is in the middle of something.
    pub fn tempt_fate(&mut self, node: usize) {
        if self.draw.chance(self.fault_rate) {
            let delay = self.draw.delay(500);
            self.crash(node, delay);
        } else if self.draw.chance(self.fault_rate) {
            let time = self.draw.range(LEASE, 6 * LEASE);
            self.cut_off(node, time);
        }
    }

    fn inject_fault(&mut self) {
        let node = self.any_node();
        match self.draw.below(5) {
            0 | 1 => self.crash(node, 0),
            2 | 3 => {
                let time = self.draw.range(500, 6 * LEASE);
                self.cut_off(node, time);
            }
            _ => {
                self.marks.hit("a clock was stepped");
                let step = *self.draw.pick(&[1000, 300_000, DAY, 90 * DAY]) as i64;
                self.nodes[node].wall_shift += if self.draw.chance(50) { step } else { -step };
            }
        }
    }

    fn renew_leases(&mut self) {
        let connected = Vec::from_iter((0..self.size()).filter(|node| self.is_connected(*node)));
        for node in &connected {
            self.leases.insert(self.id(*node), self.now);
        }
        self.leases.retain(|_, renewed| *renewed + LEASE > self.now);
        for node in connected {
            self.nodes[node].leased = self.leases.keys().copied().collect();
        }
        if (0..self.size()).filter(|node| self.is_up(*node) && self.is_responsible(*node)).count() > 1 {
            self.marks.hit("two edges were responsible at once");
        }
    }
}

/// An edge starts once it can reach the store.
fn start<M: Model>(model: &mut M, node: usize) {
    let cluster = model.cluster();
    if cluster.now < cluster.nodes[node].cut_off_until {
        return cluster.later(TICK, move |model| start(model, node));
    }
    cluster.trace(node, format_args!("starts"));
    cluster.nodes[node].is_up = true;
    cluster.disturbed_until = cluster.disturbed_until.max(cluster.now);
    cluster.renew_leases();
    model.start(node);
}

pub fn run<M: Model>(mut model: M) -> Report {
    for node in 0..model.cluster().size() {
        start(&mut model, node);
    }
    for tick in (0..).step_by(TICK as usize) {
        while let Some(entry) = model.cluster().queue.first_entry().filter(|entry| entry.key().0 <= tick) {
            let ((at, _), step) = entry.remove_entry();
            model.cluster().now = at;
            step(&mut model);
        }
        let cluster = model.cluster();
        cluster.now = tick;
        cluster.renew_leases();
        if !cluster.is_calm() && cluster.draw.chance(cluster.fault_rate) {
            cluster.inject_fault();
        }
        let may_end = tick >= CALM_AT + 60_000 && !cluster.was_disturbed_within(60_000);
        model.tick();
        if may_end {
            match model.unsettled() {
                None => break,
                Some((guarantee, how)) if tick >= DEADLINE => model.cluster().fail(guarantee, how),
                Some(_) => {}
            }
        }
        if model.cluster().failure.is_some() {
            break;
        }
    }
    let cluster = model.cluster();
    Report {
        failure: cluster.failure.take(),
        marks: std::mem::take(&mut cluster.marks),
        events: cluster.scheduled,
    }
}
