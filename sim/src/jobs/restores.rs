//! An operator who restores a tenant while the broker runs, on any node and again whenever that seems to have failed.
//!
//! The deletion that a restore starts is modelled only by its effect. [`super::tenants`] runs its steps.
//!
//! | Guarantee | Meaning |
//! | --- | --- |
//! | whole or closed | Without a marker, the tenant holds exactly what one restore has loaded, each part once |
//! | one at a time | A restore is replaced only if its edge has lost its lease, or has given it up |
//! | truthful result | A restore that reports success has opened the tenant. One that was refused has changed nothing |
//! | restores finish | Once the faults end, repeating the command opens the tenant |

use super::cluster::{Cluster, Model};
use mast_core::ids::NodeId;
use mast_core::store::position::Seq;
use mast_jobs::tenant_restore::{Action, Attempt, Conclusion, Next, Outcome, Restore, Target};
use std::collections::BTreeSet;

/// The parts of a backup. The even ones are keys, and the odd ones messages.
const PARTS: u64 = 4;

#[derive(Clone, Copy, Debug)]
struct Marker {
    attempt: u64,
    runner: Option<NodeId>,
    revision: Seq,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Record {
    Serving,
    Deleting,
    Absent,
}

/// What the store has of the tenant.
struct Store {
    marker: Option<Marker>,
    record: Record,
    /// Counts the deletions. A message of an earlier generation cannot be read.
    generation: u64,
    /// The attempt and number of each stored part. The original data is that of attempt 0.
    parts: Vec<(u64, u64)>,
    /// The last change. A change by a node that has not read it fails.
    revision: u64,
    /// The attempts that have stored a marker, and those that have removed it.
    marked: BTreeSet<u64>,
    opened: BTreeSet<u64>,
}

/// One attempt on one node.
#[derive(Clone, Copy)]
struct Task {
    node: usize,
    attempt: u64,
    force: bool,
}

pub struct Restores {
    cluster: Cluster<Restores>,
    store: Store,
    /// Each node's running attempt.
    running: Vec<Option<Restore>>,
    attempts: u64,
}

impl Restores {
    pub fn new(seed: u64) -> Restores {
        let cluster = Cluster::new(seed);
        let store = Store {
            marker: None,
            record: Record::Serving,
            generation: 0,
            parts: (0..PARTS).map(|part| (0, part)).collect(),
            revision: 0,
            marked: BTreeSet::new(),
            opened: BTreeSet::new(),
        };
        Restores { running: (0..cluster.size()).map(|_| None).collect(), cluster, store, attempts: 0 }
    }

    fn begin(&mut self, node: usize, force: bool) {
        if self.cluster.is_up(node) && self.running[node].is_none() {
            self.attempts += 1;
            self.running[node] = Some(Restore::new(!self.cluster.is_single_node()));
            self.perform(Task { node, attempt: self.attempts, force }, Restore::FIRST_ACTION);
        }
    }

    fn report(&mut self, task: Task, outcome: Outcome) {
        let restore = self.running[task.node].as_mut().expect("it runs until it ends");
        match restore.handle(outcome) {
            Next::Perform(action, pause) => {
                self.cluster
                    .on_node(task.node, pause.as_millis() as u64, move |model| model.perform(task, action));
            }
            Next::End(conclusion) => {
                self.running[task.node] = None;
                self.cluster.trace(task.node, format_args!("attempt {}: {conclusion:?}", task.attempt));
                self.cluster
                    .marks
                    .many("a running restore was replaced", u64::from(conclusion == Conclusion::Replaced));
                let is_true = match conclusion {
                    Conclusion::Restored => self.store.opened.contains(&task.attempt),
                    Conclusion::Refused => !self.store.marked.contains(&task.attempt),
                    Conclusion::Interrupted | Conclusion::Replaced => {
                        !self.store.opened.contains(&task.attempt)
                    }
                    Conclusion::Unknown => true,
                };
                if !is_true {
                    self.cluster
                        .fail("truthful result", format!("attempt {} ended as {conclusion:?}", task.attempt));
                }
            }
        }
    }

    fn own_marker(&self, task: Task) -> Option<Marker> {
        self.store.marker.filter(|marker| marker.attempt == task.attempt)
    }

    /// Commits a change, unless there has been another since the node read the records.
    fn change(&mut self, task: Task, apply: impl FnOnce(&mut Restores) -> Outcome + 'static) {
        let revision = self.store.revision;
        let execute = move |model: &mut Restores| {
            if model.store.revision != revision {
                return Outcome::Failed;
            }
            model.store.revision += 1;
            apply(model)
        };
        self.cluster.request(task.node, execute, move |model, outcome| {
            model.report(task, outcome.unwrap_or(Outcome::Failed));
        });
    }

    fn perform(&mut self, task: Task, action: Action) {
        if action != Action::AwaitDeletion {
            self.cluster.trace(task.node, format_args!("attempt {}: {action:?}", task.attempt));
            self.cluster.tempt_fate(task.node);
        }
        if !self.cluster.is_connected(task.node) {
            return self.report(task, Outcome::Failed);
        }
        match (action, self.own_marker(task)) {
            (Action::Mark, None) => self.mark(task),
            (Action::Mark, Some(marker)) => self.report(task, Outcome::Marked { revision: marker.revision }),
            (_, None) => self.report(task, Outcome::Replaced),
            (Action::AwaitDeletion, Some(_)) if self.store.record == Record::Deleting => {
                self.report(task, Outcome::Pending);
            }
            (Action::AwaitDeletion | Action::AwaitEdges | Action::HandOver, Some(_)) => {
                self.report(task, Outcome::Done)
            }
            (Action::Create, Some(_)) => self.change(task, |model| {
                model.store.record = Record::Serving;
                Outcome::Done
            }),
            (Action::Load { guard }, Some(_)) => self.load(task, guard, self.store.generation, 0),
            (Action::Open, Some(_)) => self.change(task, move |model| {
                model.store.marker = None;
                model.store.opened.insert(task.attempt);
                Outcome::Done
            }),
            (Action::Abandon, Some(marker)) => self.change(task, move |model| {
                model.store.marker =
                    Some(Marker { runner: None, revision: Seq(model.store.revision), ..marker });
                Outcome::Done
            }),
        }
    }

    fn mark(&mut self, task: Task) {
        let own = self.cluster.id(task.node);
        let leased = self.cluster.leased(task.node);
        let former = self.store.marker;
        let target = Target {
            earlier: former.map(|marker| Attempt::elsewhere(marker.runner, own, &leased)),
            is_being_deleted: self.store.record == Record::Deleting,
            has_data: !self.store.parts.is_empty(),
        };
        if target.admit(task.force).is_err() {
            self.cluster.marks.many("a second restore was refused", u64::from(former.is_some()));
            return self.report(task, Outcome::Refused);
        }
        if let Some(runner) = former.and_then(|marker| marker.runner).filter(|runner| *runner != own)
            && leased.contains(&runner)
        {
            self.cluster.fail("one at a time", format!("attempt {} replaces {former:?}", task.attempt));
        }
        self.cluster.marks.many("an interrupted restore was repeated", u64::from(former.is_some()));
        let runner = (!self.cluster.is_single_node()).then_some(own);
        self.change(task, move |model| {
            let revision = Seq(model.store.revision);
            model.store.marker = Some(Marker { attempt: task.attempt, runner, revision });
            model.store.marked.insert(task.attempt);
            model.store.record = Record::Deleting;
            Outcome::Marked { revision }
        });
    }

    /// Stores one part after another. The store's queue repeats a write for as long as its edge is cut off.
    fn load(&mut self, task: Task, guard: Option<Seq>, generation: u64, part: u64) {
        if part == PARTS {
            return self.report(task, Outcome::Done);
        }
        self.cluster.tempt_fate(task.node);
        let execute = move |model: &mut Restores| {
            let store = &mut model.store;
            let is_key = part.is_multiple_of(2);
            if is_key && guard.is_some() && guard != store.marker.map(|marker| marker.revision) {
                model.cluster.marks.hit("a replaced restore's key was refused");
                return false;
            }
            if is_key || generation == store.generation {
                store.parts.retain(|stored| !is_key || stored.1 != part);
                store.parts.push((task.attempt, part));
            }
            true
        };
        self.cluster.request(task.node, execute, move |model, is_stored| match is_stored {
            Some(true) => model.load(task, guard, generation, part + 1),
            Some(false) | None => model.report(task, Outcome::Failed),
        });
    }

    fn finish_deletion(&mut self) {
        let is_any_connected = (0..self.cluster.size()).any(|node| self.cluster.is_connected(node));
        if self.store.record == Record::Deleting && is_any_connected && self.cluster.draw.chance(40) {
            self.store.parts.clear();
            self.store.record = Record::Absent;
            self.store.generation += 1;
            self.store.revision += 1;
        }
    }

    fn check_open_tenant(&mut self) {
        let mut parts = self.store.parts.clone();
        parts.sort_unstable();
        let attempt = parts.first().map_or(0, |(attempt, _)| *attempt);
        let is_whole = parts.iter().copied().eq((0..PARTS).map(|part| (attempt, part)));
        if self.store.marker.is_none() && !(is_whole && self.store.record == Record::Serving) {
            self.cluster.fail("whole or closed", format!("the tenant is open with the parts {parts:?}"));
        }
    }
}

impl Model for Restores {
    fn cluster(&mut self) -> &mut Cluster<Restores> {
        &mut self.cluster
    }

    fn start(&mut self, _: usize) {}

    fn crash(&mut self, node: usize) {
        self.running[node] = None;
    }

    fn tick(&mut self) {
        self.finish_deletion();
        self.check_open_tenant();
        let node = self.cluster.any_node();
        if self.store.marker.is_some() && self.cluster.draw.chance(20) {
            self.begin(node, false);
        } else if !self.cluster.is_calm() && self.cluster.draw.chance(10) {
            let force = self.cluster.draw.chance(80);
            self.begin(node, force);
        }
    }

    fn unsettled(&self) -> Option<(&'static str, String)> {
        let is_running = self.running.iter().any(Option::is_some);
        (is_running || self.store.marker.is_some())
            .then(|| ("restores finish", format!("the marker is {:?}", self.store.marker)))
    }
}
