//! An operator who selects and excludes a tenant of a service or shared connector, while devices publish and the backend comes
//! and goes. Every node takes the membership's steps.
//!
//! A node catches up with the store before it creates or deletes a session, so the model makes both conditional on the record.
//!
//! | Guarantee | Meaning |
//! | --- | --- |
//! | accepted is delivered | The backend gets each message that was published while the tenant was selected |
//! | nothing in between | It gets none that was published after the tenant had left, unless a clock was stepped |
//! | memberships settle | Once the faults end, the tenant has an active record and a session, or neither |

use super::cluster::{Cluster, Model};
use mast_core::policy::gap::Mark;
use mast_core::store::position::{Position, Seq};
use mast_core::time::Wall;
use mast_jobs::gaps::Gaps;
use mast_jobs::membership::{Choice, Membership, Phase, Step, Work};

/// What the backend may expect of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claim {
    Owed,
    /// It was published while a command was running.
    Optional,
    Excluded,
}

struct Message {
    received: Wall,
    claim: Claim,
    is_delivered: bool,
}

#[derive(Clone)]
struct Record {
    phase: Phase,
    gaps: Gaps,
}

/// What a node has read from the store.
#[derive(Clone, Copy)]
struct View {
    membership: Membership,
    revision: u64,
}

pub struct Readers {
    cluster: Cluster<Readers>,
    choice: Choice,
    record: Option<Record>,
    /// Counts the changes of the record.
    revision: u64,
    /// The message with the sequence `n` has the index `n - 1`.
    log: Vec<Message>,
    /// How many messages the session has passed. `None` without a session.
    cursor: Option<usize>,
    is_backend_up: bool,
    /// The nodes that are taking a step.
    is_busy: Vec<bool>,
    first_wall: Wall,
    has_clock_stepped: bool,
}

impl Readers {
    pub fn new(seed: u64) -> Readers {
        let cluster = Cluster::new(seed);
        Readers {
            is_busy: vec![false; cluster.size()],
            first_wall: cluster.wall(0),
            cluster,
            choice: Choice::Selected,
            record: None,
            revision: 0,
            log: Vec::new(),
            cursor: None,
            is_backend_up: false,
            has_clock_stepped: false,
        }
    }

    fn membership(&self) -> Membership {
        Membership {
            choice: self.choice,
            phase: self.record.as_ref().map(|record| record.phase),
            work: Work::Pending,
        }
    }

    fn publish(&mut self) {
        let claim = match self.choice {
            _ if !self.membership().is_settled() => Claim::Optional,
            Choice::Selected => Claim::Owed,
            Choice::Excluded | Choice::Deleted | Choice::Unknown => Claim::Excluded,
        };
        let node = self.cluster.any_node();
        self.log.push(Message { received: self.cluster.wall(node), claim, is_delivered: false });
    }

    fn is_skipped(&self, index: usize) -> bool {
        let mut gaps = self.record.iter().flat_map(|record| record.gaps.iter());
        gaps.any(|gap| gap.contains(Seq(index as u64 + 1), self.log[index].received))
    }

    fn deliver(&mut self) {
        let Some(cursor) = self.cursor else { return };
        let end = self.log.len().min(cursor + 8);
        for index in Vec::from_iter((cursor..end).filter(|index| !self.is_skipped(*index))) {
            self.log[index].is_delivered = true;
            if self.log[index].claim == Claim::Excluded && !self.has_clock_stepped {
                self.cluster.fail("nothing in between", format!("the message {} was delivered", index + 1));
            }
        }
        self.cursor = Some(end);
    }

    /// Does the work of the phase in `view`, and returns the step that follows.
    fn work(&mut self, view: View) -> Option<Step> {
        let mut membership = view.membership;
        if membership.awaits_subscription() && self.record.is_some() {
            self.cursor.get_or_insert(self.log.len());
            membership.work = Work::Subscribed;
        }
        let is_empty = |cursor: usize| (cursor..self.log.len()).all(|index| self.is_skipped(index));
        if membership.awaits_backlog() && self.cursor.is_some_and(is_empty) {
            membership.work = Work::Drained;
        }
        let step = membership.next_step()?;
        if step == Step::Remove && self.membership().phase == Some(Phase::Ending) {
            self.cursor = None;
        }
        Some(step)
    }

    fn commit(&mut self, view: View, step: Step, mark: &Mark) {
        let current = self.membership();
        let step = match current.repair(step) {
            _ if view.revision == self.revision && view.membership.choice == current.choice => step,
            Some(repair) if view.revision != self.revision => {
                self.cluster.marks.hit("a late step of a membership was repaired");
                repair
            }
            Some(_) | None => return,
        };
        self.revision += 1;
        let Step::Store(phase) = step else {
            self.record = None;
            return;
        };
        let mut gaps = self.record.take().map(|record| record.gaps).unwrap_or_default();
        if Gaps::change_with(current.phase, phase) {
            if phase == Phase::Joining {
                self.cluster.marks.hit("a tenant returned while it drained");
            }
            gaps.follow(phase, mark);
        }
        self.record = Some(Record { phase, gaps });
    }

    fn take_step(&mut self, node: usize) {
        self.is_busy[node] = true;
        let view = View { membership: self.membership(), revision: self.revision };
        let prepare = move |model: &mut Readers| Some((model.work(view)?, model.log.len() as u64));
        self.cluster.request(node, prepare, move |model, prepared| {
            let Some((step, end)) = prepared.flatten() else {
                model.is_busy[node] = false;
                return;
            };
            model.cluster.trace(node, format_args!("takes the step {step:?}"));
            model.cluster.tempt_fate(node);
            let mark = Mark { position: Position::from_iter([Seq(end)]), time: model.cluster.wall(node) };
            let commit = move |model: &mut Readers| model.commit(view, step, &mark);
            model.cluster.request(node, commit, move |model, _| model.is_busy[node] = false);
        });
    }
}

impl Model for Readers {
    fn cluster(&mut self) -> &mut Cluster<Readers> {
        &mut self.cluster
    }

    fn start(&mut self, node: usize) {
        self.is_busy[node] = false;
    }

    fn crash(&mut self, _: usize) {}

    fn tick(&mut self) {
        let true_time = Wall(self.first_wall.0 + self.cluster.now);
        self.has_clock_stepped |= (0..self.cluster.size()).any(|node| self.cluster.wall(node) != true_time);
        if self.cluster.is_calm() {
            self.is_backend_up = true;
        } else {
            self.is_backend_up ^= self.cluster.draw.chance(3);
            // A command returns once the membership has settled.
            if self.membership().is_settled() && self.cluster.draw.chance(5) {
                self.choice =
                    if self.choice == Choice::Selected { Choice::Excluded } else { Choice::Selected };
            }
            self.publish();
        }
        if self.is_backend_up && self.membership().runs() {
            self.deliver();
        }
        for node in 0..self.cluster.size() {
            let membership = self.membership();
            let has_work = !membership.is_settled() || membership.awaits_backlog();
            if has_work && self.cluster.is_connected(node) && !self.is_busy[node] {
                self.take_step(node);
            }
        }
    }

    fn unsettled(&self) -> Option<(&'static str, String)> {
        let is_lost = |message: &Message| message.claim == Claim::Owed && !message.is_delivered;
        if let Some(index) = self.log.iter().position(is_lost) {
            return Some(("accepted is delivered", format!("the message {} is missing", index + 1)));
        }
        let phase = self.membership().phase;
        let is_selected = self.choice == Choice::Selected;
        if phase != is_selected.then_some(Phase::Active) || self.cursor.is_some() != is_selected {
            return Some((
                "memberships settle",
                format!("{:?} has {phase:?} and {:?}", self.choice, self.cursor),
            ));
        }
        None
    }
}
