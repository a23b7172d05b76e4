//! Connectors whose sessions the edges take from each other.
//!
//! | Guarantee | Meaning |
//! | --- | --- |
//! | one owner | At rest, each connector runs on exactly one edge, with its latest settings |
//! | stable owner | Without faults, no edge takes a connector from another, even while that restarts it |
//! | one claim | Once a fault is over, no edge starts a connector that another has claimed |
//! | cut-off edge | An edge that knows that it is cut off runs no connector |

use super::cluster::{Cluster, Model};
use mast_jobs::ownership::{ANNOUNCE_INTERVAL, Action, Event, Ownership, Progress};
use std::collections::BTreeMap;

const CONNECTORS: u8 = 3;
const TICK: u64 = 250;
/// How long an edge takes to notice that it is cut off.
const DETECTION_TIME: u64 = 3000;
/// The longest that a session takes to resume after a change. That is longer than the other edges wait for a silent owner.
const MAX_RESUME_TIME: u64 = 9000;
/// Competing claims have been settled this long after a fault.
const SETTLING_TIME: u64 = 30_000;
/// The edges have heard of each other's claims this long after a fault. That is less than they wait for a silent owner.
const RECOVERY_TIME: u64 = 3000;
/// The pause between a task's failure and its end.
const FAILURE_PAUSE: u64 = 1000;

#[derive(Clone, Copy)]
struct Task {
    number: u64,
    version: u64,
    progress: Progress,
}

struct Edge {
    ownership: Ownership<u8>,
    /// The settings of each connector, as this edge knows them.
    versions: BTreeMap<u8, u64>,
    tasks: BTreeMap<u8, Task>,
    /// The connectors that it owned at its last tick.
    owned: Vec<u8>,
    last_connected: u64,
}

pub struct Connectors {
    cluster: Cluster<Connectors>,
    edges: Vec<Option<Edge>>,
    /// The stored settings.
    versions: BTreeMap<u8, u64>,
    /// The edge and task that last resumed each session.
    sessions: BTreeMap<u8, (usize, u64)>,
    last_task: u64,
    last_change: u64,
}

impl Connectors {
    pub fn new(seed: u64) -> Connectors {
        let cluster = Cluster::new(seed);
        Connectors {
            edges: (0..cluster.size()).map(|_| None).collect(),
            cluster,
            versions: (0..CONNECTORS).map(|name| (name, 0)).collect(),
            sessions: BTreeMap::new(),
            last_task: 0,
            last_change: 0,
        }
    }

    fn edge(&mut self, node: usize) -> &mut Edge {
        self.edges[node].as_mut().expect("only a running edge acts")
    }

    fn handle(&mut self, node: usize, event: Event<u8>) {
        let now = self.cluster.mono();
        for action in self.edge(node).ownership.handle(now, event) {
            self.cluster.trace(node, format_args!("{action:?}"));
            match action {
                Action::Start(name) => self.start_task(node, name),
                Action::Stop(name) => drop(self.edge(node).tasks.remove(&name)),
            }
        }
    }

    fn start_task(&mut self, node: usize, name: u8) {
        let is_owner = |edge: &Option<Edge>| edge.as_ref().is_some_and(|edge| edge.owned.contains(&name));
        if !is_owner(&self.edges[node])
            && let Some(owner) = self.edges.iter().position(is_owner)
            && !self.cluster.was_disturbed_within(RECOVERY_TIME)
        {
            self.cluster.fail("one claim", format!("edge {node} started connector {name} of edge {owner}"));
        }
        self.last_task += 1;
        let number = self.last_task;
        let edge = self.edge(node);
        edge.tasks.insert(name, Task { number, version: edge.versions[&name], progress: Progress::Starting });
        let is_restart = self.sessions.get(&name).is_some_and(|(holder, _)| *holder == node);
        let time = self.cluster.draw.delay(if is_restart { MAX_RESUME_TIME } else { 500 });
        self.cluster.marks.many("a restart outlasted the owner timeout", u64::from(time > 6000));
        self.cluster.request(
            node,
            move |model| model.resume_session(node, name, number),
            move |model, reply| {
                let progress = if reply.is_some() { Progress::Delivering } else { Progress::Failed };
                model.cluster.on_node(node, time, move |model| model.advance(node, name, number, progress));
            },
        );
    }

    fn resume_session(&mut self, node: usize, name: u8, number: u64) {
        let former = self.sessions.insert(name, (node, number));
        if let Some((former, _)) = former.filter(|(former, _)| *former != node) {
            self.cluster.marks.hit("a connector was taken over");
            if !self.cluster.was_disturbed_within(SETTLING_TIME) {
                self.cluster
                    .fail("stable owner", format!("edge {node} took connector {name} from edge {former}"));
            }
        }
    }

    fn advance(&mut self, node: usize, name: u8, number: u64, progress: Progress) {
        let Some(task) = self.edge(node).tasks.get_mut(&name).filter(|task| task.number == number) else {
            return;
        };
        if !matches!(task.progress, Progress::Starting | Progress::Delivering) {
            return;
        }
        task.progress = progress;
        self.handle(node, Event::Progressed(name, progress));
        if progress != Progress::Delivering {
            self.cluster.on_node(node, FAILURE_PAUSE, move |model| {
                if model.edge(node).tasks.get(&name).is_some_and(|task| task.number == number) {
                    model.handle(node, Event::Ended(name));
                }
            });
        }
    }

    /// What a connected edge learns from the store.
    fn follow_store(&mut self, node: usize) {
        for (name, version) in self.versions.clone() {
            match self.edge(node).versions.insert(name, version) {
                None => {
                    let spread = self.cluster.draw.bits() as u32;
                    self.handle(node, Event::Added { name, spread, claim: true });
                }
                Some(known) if known != version => self.handle(node, Event::Changed(name)),
                Some(_) => {}
            }
            if let Some(task) = self.edge(node).tasks.get(&name).copied()
                && task.progress == Progress::Delivering
                && self.sessions.get(&name) != Some(&(node, task.number))
            {
                self.advance(node, name, task.number, Progress::TakenOver);
            }
        }
    }

    /// Both sides of an announcement learn what the other runs.
    fn announce(&mut self, node: usize) {
        let now = self.cluster.mono();
        for other in (0..self.cluster.size()).filter(|other| *other != node) {
            for (from, to) in [(node, other), (other, node)] {
                if !self.cluster.is_connected(from) || !self.cluster.is_connected(to) || self.cluster.loses()
                {
                    break;
                }
                for name in self.edge(from).ownership.owned(now) {
                    self.handle(to, Event::Announced(name));
                }
            }
        }
    }

    fn supervise(&mut self, node: usize, round: u64) {
        let now = self.cluster.now;
        if self.cluster.is_connected(node) {
            self.edge(node).last_connected = now;
            self.follow_store(node);
        }
        let is_cut_off = now >= self.edge(node).last_connected + DETECTION_TIME;
        self.handle(node, Event::Tick { is_cut_off });
        if is_cut_off && !self.edge(node).tasks.is_empty() {
            self.cluster.fail("cut-off edge", format!("edge {node} still runs a connector"));
        }
        let mono = self.cluster.mono();
        let edge = self.edge(node);
        edge.owned = edge.ownership.owned(mono);
        let is_due =
            edge.ownership.take_news() || round.is_multiple_of(ANNOUNCE_INTERVAL.as_millis() as u64 / TICK);
        if is_due && !edge.owned.is_empty() {
            self.announce(node);
        }
        self.cluster.on_node(node, TICK, move |model| model.supervise(node, round + 1));
    }
}

impl Model for Connectors {
    fn cluster(&mut self) -> &mut Cluster<Connectors> {
        &mut self.cluster
    }

    fn start(&mut self, node: usize) {
        self.edges[node] = Some(Edge {
            ownership: Ownership::new(!self.cluster.is_single_node()),
            versions: BTreeMap::new(),
            tasks: BTreeMap::new(),
            owned: Vec::new(),
            last_connected: self.cluster.now,
        });
        self.follow_store(node);
        self.announce(node);
        self.handle(node, Event::Ready);
        self.supervise(node, 1);
    }

    fn crash(&mut self, node: usize) {
        self.edges[node] = None;
    }

    fn tick(&mut self) {
        // Changes that follow each other closely could keep a connector restarting beyond its bound.
        if !self.cluster.is_calm()
            && self.cluster.now > self.last_change + 12_000
            && self.cluster.draw.chance(10)
        {
            self.last_change = self.cluster.now;
            *self.versions.entry(self.cluster.draw.below(CONNECTORS.into()) as u8).or_default() += 1;
        }
    }

    fn unsettled(&self) -> Option<(&'static str, String)> {
        self.versions.iter().find_map(|(name, version)| {
            let tasks = Vec::from_iter(self.edges.iter().flatten().filter_map(|edge| edge.tasks.get(name)));
            let is_settled = matches!(tasks[..], [task] if task.version == *version && task.progress == Progress::Delivering);
            (!is_settled).then(|| ("one owner", format!("connector {name} has {} tasks, or an outdated one", tasks.len())))
        })
    }
}
