//! Runs the verdicts of three and five nodes against a model that knows which replicas are damaged.

use super::super::purges::{Position, Purge, Purges};
use super::*;
use mast_core::rng::Rng;

const STREAMS: [&str; 3] = ["log", "retained", "state"];

#[derive(Clone, Copy)]
enum Entry {
    Append,
    /// Appends a message, and deletes this one.
    Replace(u64),
    /// Deletes a message without using a sequence.
    Purge(u64),
}

#[derive(Clone, Default)]
struct Replica {
    /// The entries that its snapshot replaces.
    compacted: usize,
    applied: usize,
    /// The entries that have reached its Raft log.
    received: usize,
    last: u64,
    messages: BTreeSet<u64>,
    has_bad_checksum: bool,
    has_lost_messages: bool,
    is_partial: bool,
}

impl Replica {
    fn is_damaged(&self) -> bool {
        self.has_bad_checksum || self.has_lost_messages
    }

    /// A message's subject is its sequence.
    fn purges(&self, log: &[Entry]) -> Purges {
        let mut purges = Purges::default();
        for (index, entry) in (1..).zip(&log[..self.received]).skip(self.compacted) {
            let position = Position { term: 1, index };
            let purge = match entry {
                Entry::Purge(seq) => Some(Purge { position, filter: Some(seq.to_string()), before: seq + 1 }),
                Entry::Append | Entry::Replace(_) => None,
            };
            purges.add_entry(position, purge);
        }
        purges.with_snapshot(Position { term: 1, index: self.compacted as u64 })
    }

    fn apply(&mut self, log: &[Entry]) {
        self.received = log.len();
        for entry in log.iter().skip(self.applied) {
            self.applied += 1;
            if let Entry::Replace(seq) | Entry::Purge(seq) = entry {
                self.messages.remove(seq);
            }
            if let Entry::Append | Entry::Replace(_) = entry {
                self.last += 1;
                self.messages.insert(self.last);
            }
        }
    }
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Phase {
    Down,
    #[default]
    Standby,
    Running,
    CaughtUp,
}

#[derive(Clone, Default)]
struct Node {
    phase: Phase,
    waited: Duration,
    verdict: Verdict,
    replicas: [Replica; 3],
}

impl Node {
    fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::CaughtUp)
    }
}

struct Model {
    seed: u64,
    nodes: Vec<Node>,
    logs: [Vec<Entry>; 3],
    rebuilds: usize,
}

impl Model {
    fn is_majority(&self, counts: impl Fn(&Node) -> bool) -> bool {
        2 * self.nodes.iter().filter(|node| counts(node)).count() > self.nodes.len()
    }

    fn has_leader(&self, stream: usize) -> bool {
        self.is_majority(|node| node.is_running() && !node.replicas[stream].is_partial)
    }

    fn sizes(&self) -> BTreeMap<String, u64> {
        STREAMS.iter().map(|name| (name.to_string(), self.nodes.len() as u64)).collect()
    }

    fn peers(&self, at: usize) -> Vec<&Node> {
        let others = self.nodes[..at].iter().chain(&self.nodes[at + 1..]);
        others.filter(|node| node.phase != Phase::Down).collect()
    }

    fn fault(&self, at: usize, stream: usize) -> Option<Fault> {
        let own = &self.nodes[at].replicas[stream];
        if own.has_bad_checksum {
            return Some(Fault::Certain);
        }
        let mut leader = Replica::default();
        leader.apply(&self.logs[stream]);
        let sent = own.purges(&self.logs[stream]);
        let mut opinions = Vec::new();
        for node in self.peers(at) {
            let other = &node.replicas[stream];
            let purges = other.purges(&self.logs[stream]);
            let mut missing = other
                .messages
                .difference(&own.messages)
                .filter(|seq| **seq <= own.last && !purges.explain(&sent, **seq, &seq.to_string()));
            let objection = if node.is_running() && self.has_leader(stream) {
                missing.any(|seq| leader.messages.contains(seq)).then_some(Objection::Confirmed)
            } else {
                missing.next().copied().map(Objection::Missing)
            };
            if !other.has_bad_checksum {
                opinions.push(Opinion { last: other.last, is_behind: purges.are_behind(&sent), objection });
            }
        }
        let fault = judge(own.last, own.last, &opinions);
        assert!(own.is_damaged() || fault <= Some(Fault::Doubted), "seed {}: condemned", self.seed);
        fault
    }

    fn intact(&self, at: usize) -> Vec<Intact> {
        let mut all = Vec::new();
        for node in self.peers(at) {
            let current = if node.phase == Phase::CaughtUp { self.sizes() } else { BTreeMap::new() };
            let duty = if node.verdict.awaits_leader() {
                Duty::AwaitingLeader
            } else if node.verdict.is_held() {
                Duty::Held
            } else {
                Duty::Voting
            };
            for (stream, replicas) in node.verdict.intact(current) {
                all.push(Intact { stream, replicas, duty });
            }
        }
        all
    }

    fn set_aside(&mut self, at: usize, stream: usize) {
        let seed = self.seed;
        assert!(self.nodes[at].replicas[stream].is_damaged(), "seed {seed}: an intact replica is set aside");
        self.nodes[at].replicas[stream] = Replica { is_partial: true, ..Replica::default() };
        let is_whole =
            |node: &Node| !node.replicas[stream].is_partial && !node.replicas[stream].has_bad_checksum;
        assert!(self.is_majority(is_whole), "seed {seed}: no majority is left");
        self.rebuilds += 1;
    }

    fn advance(&mut self, at: usize) {
        if self.nodes[at].is_running() {
            if (0..3).all(|stream| self.has_leader(stream)) {
                let node = &mut self.nodes[at];
                for (replica, log) in node.replicas.iter_mut().zip(&self.logs) {
                    replica.apply(log);
                    replica.is_partial = false;
                }
                node.verdict.caught_up();
                node.phase = Phase::CaughtUp;
            }
            return;
        }
        let faults = (0..3).filter_map(|n| Some((STREAMS[n].to_owned(), self.fault(at, n)?))).collect();
        let sizes = self.sizes();
        let others = self.intact(at);
        let node = &mut self.nodes[at];
        node.phase = Phase::Standby;
        node.waited += Duration::from_secs(5);
        node.verdict.inspected(sizes, faults);
        if let Step::Join(names) = node.verdict.step(&[], &others, node.waited, false) {
            node.verdict.joined(names.clone());
            node.phase = Phase::Running;
            for stream in (0..3).filter(|n| names.contains(STREAMS[*n])) {
                self.set_aside(at, stream);
            }
            assert!(self.nodes[at].replicas.iter().all(|replica| !replica.has_bad_checksum));
        }
    }

    fn stop(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.phase = Phase::Down;
        node.waited = Duration::ZERO;
        node.verdict = Verdict::new(node.verdict.rebuilding.clone());
    }

    fn act(&mut self, rng: &mut Rng) {
        let at = rng.below(self.nodes.len() as u64) as usize;
        let stream = rng.below(3) as usize;
        let seq = 1 + rng.below(self.nodes[at].replicas[stream].last.max(1));
        match rng.below(40) {
            0 => (0..self.nodes.len()).for_each(|at| self.stop(at)),
            1 | 2 => self.stop(at),
            3 => {
                self.stop(at);
                self.nodes[at].replicas[stream].has_bad_checksum = true;
            }
            4 => {
                self.stop(at);
                let replica = &mut self.nodes[at].replicas[stream];
                replica.has_lost_messages |= replica.messages.remove(&seq);
            }
            5..20 if self.nodes[at].is_running() && self.has_leader(stream) => {
                let deletion =
                    if stream == 0 || rng.below(2) == 0 { Entry::Purge(seq) } else { Entry::Replace(seq) };
                self.logs[stream].push(if rng.below(2) == 0 { Entry::Append } else { deletion });
                self.nodes[at].replicas[stream].apply(&self.logs[stream]);
            }
            20 | 21 if self.nodes[at].is_running() && self.has_leader(stream) => {
                self.nodes[at].replicas[stream].received = self.logs[stream].len();
            }
            22 | 23 if self.nodes[at].is_running() => {
                for replica in &mut self.nodes[at].replicas {
                    replica.compacted = replica.applied;
                }
            }
            _ => self.advance(at),
        }
    }
}

#[test]
fn lag_deletions_damage_and_restarts_cost_no_majority_and_heal_while_one_is_left() {
    let mut rebuilds = 0;
    for seed in 0..1000 {
        let count = [3, 5][seed as usize % 2];
        let mut rng = Rng::new(seed);
        let mut model =
            Model { seed, nodes: vec![Node::default(); count], logs: Default::default(), rebuilds: 0 };
        for _ in 0..120 {
            model.act(&mut rng);
        }
        for turn in 0..12 * count {
            model.advance(turn % count);
        }
        let can_heal = (0..3).all(|stream| {
            let healthy = (0..count).filter(|at| {
                let replica = &model.nodes[*at].replicas[stream];
                !(replica.is_damaged() || replica.is_partial)
            });
            2 * healthy.count() > count
        });
        let has_healed = model.nodes.iter().all(|node| node.phase == Phase::CaughtUp);
        assert!(has_healed || !can_heal, "seed {seed}: a node stays out");
        rebuilds += model.rebuilds;
    }
    assert!(rebuilds > 500, "{rebuilds}");
}

#[test]
fn damaged_assignments_are_set_aside_only_while_the_others_serve_every_stream() {
    let mut verdict = Verdict::default();
    verdict.left([META.to_owned()].into_iter());
    let step = |duty, is_accepted| {
        let others = [META, META, "log", "log"].map(|name| Intact { stream: name.into(), replicas: 3, duty });
        verdict.step(&["log".to_owned()], &others, 2 * MAJORITY_WAIT, is_accepted)
    };
    assert_eq!(step(Duty::Voting, false), Step::StayOut(vec![META.into()]));
    assert_eq!(step(Duty::Voting, true), Step::Join(BTreeSet::new()));
    assert_eq!(step(Duty::Serving, true), Step::Join([META.into(), "log".into()].into()));
}

#[test]
fn a_lost_end_needs_one_objection_and_altered_contents_need_two() {
    let opinion = |objection| Opinion { last: 100, is_behind: false, objection: Some(objection) };
    assert_eq!(judge(100, 90, &[opinion(Objection::Missing(91))]), Some(Fault::Certain));
    assert_eq!(judge(100, 100, &[opinion(Objection::Altered)]), Some(Fault::Disputed));
    assert_eq!(judge(100, 100, &[opinion(Objection::Altered); 2]), Some(Fault::Certain));
}

#[test]
fn a_replica_that_may_lack_a_purge_disputes_only_altered_contents() {
    let opinion = |is_behind, objection| Opinion { last: 100, is_behind, objection: Some(objection) };
    assert_eq!(judge(100, 100, &[opinion(false, Objection::Missing(7))]), Some(Fault::Disputed));
    assert_eq!(judge(100, 100, &[opinion(true, Objection::Missing(7))]), Some(Fault::Doubted));
    assert_eq!(judge(100, 100, &[opinion(true, Objection::Altered)]), Some(Fault::Disputed));
}

#[test]
fn accepted_damage_stops_the_node_again_only_for_its_repair() {
    let mut verdict = Verdict::default();
    verdict.left(["log".to_owned()].into_iter());
    verdict.joined(BTreeSet::new());
    let others = ["log"; 2].map(|name| Intact { stream: name.into(), replicas: 3, duty: Duty::Serving });
    assert!(!verdict.must_leave("log", &others[..1]));
    assert!(verdict.must_leave("log", &others));
    assert!(verdict.must_leave("state", &[]));
}

#[test]
fn accepted_damage_is_not_intact_after_catching_up() {
    let mut verdict = Verdict::default();
    verdict.left(["log".to_owned()].into_iter());
    verdict.joined(BTreeSet::new());
    let current = BTreeMap::from(STREAMS.map(|stream| (stream.to_owned(), 3)));
    assert_eq!(Vec::from_iter(verdict.intact(current).into_keys()), ["retained", "state"]);
}

#[test]
fn an_unverified_replica_is_not_intact_and_keeps_no_node_out() {
    let mut verdict = Verdict::default();
    let current = BTreeMap::from(STREAMS.map(|stream| (stream.to_owned(), 3)));
    verdict.set_unverified(["log".to_owned()].into());
    assert_eq!(verdict.step(&[], &[], Duration::ZERO, false), Step::Join(BTreeSet::new()));
    verdict.joined(BTreeSet::new());
    verdict.caught_up();
    assert_eq!(Vec::from_iter(verdict.intact(current.clone()).into_keys()), ["retained", "state"]);
    verdict.set_unverified([META.to_owned()].into());
    assert!(verdict.intact(current).is_empty());
}

#[test]
fn a_disputed_replica_waits_for_nodes_that_return_without_a_leader() {
    let mut verdict = Verdict::default();
    verdict.inspected(BTreeMap::new(), [("log".to_owned(), Fault::Disputed)].into());
    let step = |duty| {
        let others = [Duty::Voting, duty].map(|duty| Intact { stream: "log".into(), replicas: 3, duty });
        verdict.step(&[], &others, MAJORITY_WAIT, false)
    };
    assert_eq!(step(Duty::Held), Step::Wait);
    assert_eq!(step(Duty::AwaitingLeader), Step::Join(["log".into()].into()));
}
