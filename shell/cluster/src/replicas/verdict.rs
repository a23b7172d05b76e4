//! Decides whether a replica is damaged, and what its node does about it. There is no I/O here (docs/adr/0014).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[cfg(test)]
mod tests;

/// The Raft group that assigns streams to nodes.
pub(super) const META: &str = "_meta_";
/// How long the other nodes get to verify their replicas and start.
const START_WAIT: Duration = Duration::from_secs(8);
/// How long they get to elect a leader as well.
pub(super) const MAJORITY_WAIT: Duration = Duration::from_secs(20);

/// The evidence against a replica, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// Only lagging replicas object. They may not have seen a deletion yet.
    Doubted,
    /// A power cut leaves the same traces, and nats-server recovers from those.
    Possible,
    /// A current replica objects and no purge explains it, but no leader has confirmed it.
    Disputed,
    Certain,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Objection {
    /// The other replica has this message, and the one in question lacks it.
    Missing(u64),
    /// The stream's leader has a missing message too.
    Confirmed,
    Altered,
}

/// The result of a comparison with one other replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Opinion {
    /// The highest sequence that the other node has read.
    pub last: u64,
    /// Its Raft log may lack a purge that the replica in question has applied.
    pub is_behind: bool,
    pub objection: Option<Objection>,
}

/// Judges a replica that claims the sequences up to `claimed`, and whose files end at `last`.
pub(super) fn judge(claimed: u64, last: u64, opinions: &[Opinion]) -> Option<Fault> {
    let mut in_favour = 0;
    let mut against = 0;
    let mut altered = 0;
    let mut fault = Fault::Doubted;
    for opinion in opinions {
        match opinion.objection {
            None => {
                in_favour += usize::from(opinion.last >= claimed);
                continue;
            }
            Some(Objection::Confirmed) => return Some(Fault::Certain),
            // No deletion explains this, because the files always keep their highest sequence.
            Some(Objection::Missing(seq)) if seq > last => return Some(Fault::Certain),
            Some(Objection::Missing(_)) => {}
            Some(Objection::Altered) => altered += 1,
        }
        against += 1;
        let may_be_purged = opinion.is_behind && opinion.objection != Some(Objection::Altered);
        if opinion.last >= last && !may_be_purged {
            fault = Fault::Disputed;
        }
    }
    if altered > in_favour + 1 {
        return Some(Fault::Certain);
    }
    (against > in_favour).then_some(fault)
}

/// What the node of an intact replica does with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Duty {
    /// The node stays out until the others elect a leader for another stream.
    AwaitingLeader,
    /// The node stays out because of another stream, but needs no leader to return.
    Held,
    Voting,
    /// The replica has caught up, and has a leader other than the asking node.
    Serving,
}

/// An intact replica on another node.
#[derive(Clone, Debug)]
pub(super) struct Intact {
    pub stream: String,
    /// The number of replicas that the stream should have.
    pub replicas: u64,
    pub duty: Duty,
}

fn has_majority(others: &[Intact], stream: &str, duty: Duty) -> bool {
    let all = others.iter().filter(|other| other.stream == stream);
    let count = all.clone().filter(|other| other.duty >= duty).count() as u64;
    all.map(|other| other.replicas).max().is_some_and(|replicas| 2 * count > replicas)
}

/// The next step of a node on standby.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Wait,
    /// Keep waiting, and tell the operator that these streams have no healthy majority.
    StayOut(Vec<String>),
    /// Set these replicas aside, and start JetStream.
    Join(BTreeSet<String>),
}

/// What a node knows about its own replicas.
#[derive(Clone, Debug, Default)]
pub(super) struct Verdict {
    /// The replicas that held all their messages at the last start, with their streams' numbers of replicas.
    complete: BTreeMap<String, u64>,
    faults: BTreeMap<String, Fault>,
    /// These were emptied, and lack entries that they had acknowledged. [`META`] stands for all.
    rebuilding: BTreeSet<String>,
    /// The operator has let the node join with damage to these.
    accepted: BTreeSet<String>,
    /// The files of these are damaged or have an unknown layout. [`META`] stands for all.
    unverified: BTreeSet<String>,
}

impl Verdict {
    /// `rebuilding` must survive restarts: the files of a partial copy look like those of a lagging replica.
    pub fn new(rebuilding: BTreeSet<String>) -> Verdict {
        Verdict { rebuilding, ..Verdict::default() }
    }

    pub fn inspected(&mut self, complete: BTreeMap<String, u64>, faults: BTreeMap<String, Fault>) {
        self.complete = complete;
        self.faults = faults;
    }

    pub fn set_unverified(&mut self, streams: BTreeSet<String>) {
        self.unverified = streams;
    }

    /// The node returns to standby, and must inspect its files again.
    pub fn left(&mut self, damaged: impl Iterator<Item = String>) {
        self.inspected(BTreeMap::new(), damaged.map(|stream| (stream, Fault::Certain)).collect());
    }

    pub fn joined(&mut self, set_aside: BTreeSet<String>) {
        self.accepted.clear();
        for (stream, fault) in std::mem::take(&mut self.faults) {
            if fault >= Fault::Disputed && !set_aside.contains(&stream) {
                self.complete.remove(&stream);
                self.accepted.insert(stream);
            }
        }
        self.rebuilding.extend(set_aside);
    }

    /// Whether a running node leaves because of damage to `stream`. Accepted damage waits until it can be repaired.
    pub fn must_leave(&self, stream: &str, others: &[Intact]) -> bool {
        !self.accepted.contains(stream) || has_majority(others, stream, Duty::Serving)
    }

    pub fn caught_up(&mut self) {
        self.rebuilding.clear();
    }

    pub fn is_rebuilding(&self) -> bool {
        !self.rebuilding.is_empty()
    }

    pub fn is_held(&self) -> bool {
        !self.faults.is_empty()
    }

    /// See [`Duty::AwaitingLeader`].
    pub fn awaits_leader(&self) -> bool {
        self.faults.values().any(|fault| *fault == Fault::Disputed)
            || self.faults.get(META) == Some(&Fault::Certain)
    }

    /// The replicas on which other nodes may rely. `current` has those of a server that has caught up.
    pub fn intact(&self, current: BTreeMap<String, u64>) -> BTreeMap<String, u64> {
        let mut intact = if current.is_empty() { self.complete.clone() } else { current };
        intact.retain(|stream, _| {
            !(self.faults.get(stream).is_some_and(|fault| *fault > Fault::Doubted)
                || self.accepted.contains(stream)
                || self.unverified.contains(stream)
                || self.unverified.contains(META)
                || self.rebuilding.contains(stream)
                || self.rebuilding.contains(META))
        });
        intact
    }

    /// `streams` are all replicated streams of this node. `is_accepted` is the operator's consent to a loss.
    pub fn step(&self, streams: &[String], others: &[Intact], waited: Duration, is_accepted: bool) -> Step {
        let mut set_aside = BTreeSet::new();
        let mut blocked = Vec::new();
        let mut is_waiting = false;
        for (stream, fault) in &self.faults {
            if stream == META {
                // A node without assignments takes every stream for new, and would vote for a lagging replica.
                let all = BTreeSet::from_iter(streams.iter().chain(self.faults.keys()).cloned());
                if all.iter().all(|stream| has_majority(others, stream, Duty::Serving)) {
                    return Step::Join(all);
                }
            }
            let is_justified = match fault {
                Fault::Doubted => false,
                // A leader will settle it, unless the nodes wait for each other.
                Fault::Disputed => waited > START_WAIT && !has_majority(others, stream, Duty::Held),
                Fault::Possible | Fault::Certain => stream != META,
            };
            if is_justified && has_majority(others, stream, Duty::AwaitingLeader) {
                set_aside.insert(stream.clone());
            } else if *fault < Fault::Disputed {
                is_waiting |= waited <= MAJORITY_WAIT;
            } else if waited <= START_WAIT
                || waited <= MAJORITY_WAIT && has_majority(others, stream, Duty::Held)
            {
                is_waiting = true;
            } else if !is_accepted {
                blocked.push(stream.clone());
            }
        }
        if !blocked.is_empty() {
            Step::StayOut(blocked)
        } else if is_waiting {
            Step::Wait
        } else {
            Step::Join(set_aside)
        }
    }
}
