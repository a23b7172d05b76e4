//! Decides the cluster's time from the nodes' clocks, without I/O.
//!
//! A time that is too late expires stored data at once. One that is too early is stamped on new data, which then expires
//! when the time is corrected. Neither is a safe guess, so a starting node waits until the dispute is settled.
//!
//! A clock is represented by its *origin*: the time that it showed, in milliseconds, when this process started.

use mast_base::clock::MAX_SKEW_MS;

/// A difference up to this does not keep a node from starting.
const HARMLESS_SKEW_MS: u64 = 60_000;
/// Without a majority, a time is at most this much later than the last one that was agreed. It allows for a reboot.
const MAX_UNCONFIRMED_DOWNTIME_MS: u64 = 600_000;

/// One node's part in a comparison.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Vote {
    /// The origin of its system clock.
    pub clock: u64,
    /// The origin of the time that it already works with.
    pub agreed: Option<u64>,
    /// A clock with an earlier origin is behind a time that the cluster has already reached.
    pub not_before: u64,
    /// The number of core nodes that it knows of.
    pub cores: usize,
    pub is_edge: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The origin of the cluster's time.
    Agreed(u64),
    /// There is no other clock.
    Alone,
    /// Too few nodes have responded, but none contradicts this one.
    Unanswered,
    /// The clocks disagree, and none has a majority.
    Disputed,
}

/// The median of the largest set of sorted clocks within `tolerance`, if it has `needed` members. The earliest set wins a tie.
fn largest_set(clocks: &[u64], tolerance: u64, needed: usize) -> Option<u64> {
    let from = |first: usize| {
        &clocks[first..clocks.partition_point(|clock| *clock <= clocks[first].saturating_add(tolerance))]
    };
    let largest = (0..clocks.len()).rev().map(from).max_by_key(|set| set.len())?;
    (largest.len() >= needed).then(|| largest[largest.len() / 2])
}

fn lower_median(sorted: &[u64]) -> Option<u64> {
    sorted.get(sorted.len().checked_sub(1)? / 2).copied()
}

fn sorted(origins: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut origins = Vec::from_iter(origins);
    origins.sort_unstable();
    origins
}

fn absent_cores(votes: &[Vote]) -> usize {
    let cores = votes.iter().map(|vote| vote.cores).max().unwrap_or(0);
    cores.saturating_sub(votes.iter().filter(|vote| !vote.is_edge).count())
}

/// The time for a starting node while fewer than `majority` of the sorted `clocks` agree.
fn starting_time(votes: &[Vote], clocks: &[u64], majority: usize) -> Option<u64> {
    if let Some(agreed) = lower_median(&sorted(votes.iter().filter_map(|vote| vote.agreed))) {
        return Some(agreed);
    }
    largest_set(clocks, HARMLESS_SKEW_MS, majority).or_else(|| resumed_time(votes, clocks, majority))
}

/// A time that continues the last agreed one, if its clocks make a majority together with those that have run backwards.
fn resumed_time(votes: &[Vote], clocks: &[u64], majority: usize) -> Option<u64> {
    let not_before = votes.iter().map(|vote| vote.not_before).max()?;
    let disproved = clocks.partition_point(|clock| clock.saturating_add(HARMLESS_SKEW_MS) < not_before);
    largest_set(&clocks[disproved..], HARMLESS_SKEW_MS, majority.saturating_sub(disproved))
        .filter(|origin| origin.saturating_sub(not_before) <= MAX_UNCONFIRMED_DOWNTIME_MS)
}

/// One node's view of the cluster's time. The votes that it is given include its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Agreement {
    origin: Option<u64>,
    /// The number of nodes that have been counted recently.
    nodes: usize,
}

impl Agreement {
    pub const fn origin(&self) -> Option<u64> {
        self.origin
    }

    /// Stops counting one edge that no longer responds. Core nodes always count.
    pub const fn forget_one(&mut self) {
        self.nodes = self.nodes.saturating_sub(1);
    }

    /// Whether a starting node whose clock is `own` needs no further votes.
    pub fn is_enough(&self, own: u64, votes: &[Vote]) -> bool {
        let agrees = |origin: u64| origin.abs_diff(own) <= MAX_SKEW_MS;
        let agreeing = votes.iter().filter(|vote| agrees(vote.clock)).count();
        let is_majority = 2 * agreeing > self.nodes.max(votes.len() + absent_cores(votes))
            && votes.iter().any(|vote| !vote.is_edge && agrees(vote.clock));
        self.origin.is_none()
            && votes.len() > 1
            && (is_majority || votes.iter().any(|vote| vote.agreed.is_some_and(agrees)))
    }

    /// Once there is a time, only a majority changes it.
    pub fn decide(&mut self, votes: &[Vote]) -> Verdict {
        let clocks = sorted(votes.iter().map(|vote| vote.clock));
        let absent = absent_cores(votes);
        self.nodes = self.nodes.max(votes.len() + absent);
        let majority = self.nodes / 2 + 1;
        if votes.len() > 1 {
            self.origin = largest_set(&clocks, MAX_SKEW_MS, majority)
                .or(self.origin)
                .or_else(|| starting_time(votes, &clocks, majority));
        }
        match self.origin {
            Some(origin) => Verdict::Agreed(origin),
            None if absent == 0 && votes.len() == 1 => Verdict::Alone,
            None if largest_set(&clocks, HARMLESS_SKEW_MS, clocks.len()).is_some() => Verdict::Unanswered,
            None => Verdict::Disputed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const NOW: u64 = 1_800_000_000_000;
    const DAY: u64 = 86_400_000;
    const LAST_RUN: u64 = NOW - DAY;
    /// Right, unset, before the last run, within the downtime, and ahead.
    const CLOCKS: [u64; 5] = [NOW, 0, NOW - 8 * DAY, NOW - DAY / 2, NOW + 8 * DAY];

    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    struct Node {
        clock: u64,
        stored: u64,
        agreement: Agreement,
    }

    impl Node {
        fn vote(&self, cores: usize) -> Vote {
            Vote { agreed: self.agreement.origin(), not_before: self.stored, ..core(self.clock, cores) }
        }
    }

    fn core(clock: u64, cores: usize) -> Vote {
        Vote { clock, cores, ..Vote::default() }
    }

    fn start(votes: &[Vote]) -> Verdict {
        Agreement::default().decide(votes)
    }

    /// What a node can become by a step of its clock, a restart, a new disk, or a comparison with any of the others.
    fn successors(nodes: &[Node], index: usize) -> BTreeSet<Node> {
        let node = nodes[index];
        let count = nodes.len();
        let mut next = BTreeSet::from(CLOCKS.map(|clock| Node { clock, ..node }));
        next.insert(Node { agreement: Agreement::default(), ..node });
        next.insert(Node { clock: node.clock, ..Node::default() });
        for reached in (0..1_u32 << count).filter(|reached| reached & (1 << index) != 0) {
            let voters = (0..count).filter(|other| reached & (1 << other) != 0);
            let votes = Vec::from_iter(voters.map(|other| nodes[other].vote(count)));
            let mut agreement = node.agreement;
            agreement.forget_one();
            let is_enough = agreement.is_enough(node.clock, &votes);
            let verdict = agreement.decide(&votes);
            if let Verdict::Agreed(origin) = verdict {
                assert_eq!(origin, NOW, "{votes:?}");
                next.insert(Node { stored: LAST_RUN, agreement, ..node });
                continue;
            }
            let right = votes.iter().filter(|vote| vote.clock == NOW).count();
            assert!(!is_enough && 2 * right <= count, "no decision from {votes:?}");
            // With a quorum, any other verdict would let the node serve by its own clock.
            assert!(verdict == Verdict::Disputed || 2 * votes.len() <= count, "{votes:?}");
            assert_eq!(agreement, Agreement { origin: None, nodes: count });
        }
        next
    }

    #[test]
    fn no_order_of_starts_and_steps_lets_a_minority_of_clocks_set_the_time() {
        for count in [3, 5] {
            let mut pending = vec![vec![Node { clock: NOW, ..Node::default() }; count]];
            let mut seen = BTreeSet::new();
            while let Some(nodes) = pending.pop() {
                for index in 0..count {
                    for successor in successors(&nodes, index) {
                        let mut next = nodes.clone();
                        next[index] = successor;
                        next.sort_unstable();
                        let wrong = next.iter().filter(|node| node.clock != NOW).count();
                        if 2 * wrong < count && seen.insert(next.clone()) {
                            pending.push(next);
                        }
                    }
                }
            }
            assert!(seen.len() > 50, "{} states", seen.len());
        }
    }

    #[test]
    fn a_clock_before_the_last_run_or_slightly_off_delays_no_restart() {
        let healthy = Vote { not_before: NOW - 120_000, ..core(NOW, 3) };
        assert_eq!(start(&[healthy, core(NOW - 8 * DAY, 3)]), Verdict::Agreed(NOW));
        assert_eq!(start(&[healthy, core(NOW - 5000, 3)]), Verdict::Agreed(NOW));
    }

    #[test]
    fn an_edge_does_not_stand_in_for_an_absent_core() {
        let ahead = core(NOW + DAY, 3);
        assert_eq!(start(&[core(NOW, 3), ahead, Vote { is_edge: true, ..ahead }]), Verdict::Disputed);
    }

    #[test]
    fn any_mix_of_wrong_clocks_gives_the_time_of_a_majority_or_resumes_the_last_one() {
        for cores in [3_usize, 5] {
            // Each digit selects a node's clock, or its absence.
            for mix in 0..6_usize.pow(cores as u32) {
                for not_before in [0, LAST_RUN, NOW - 120_000] {
                    let clocks = (0..cores as u32).filter_map(|node| CLOCKS.get(mix / 6_usize.pow(node) % 6));
                    let votes =
                        Vec::from_iter(clocks.map(|clock| Vote { not_before, ..core(*clock, cores) }));
                    let Verdict::Agreed(origin) = start(&votes) else { continue };
                    let agreeing = votes.iter().filter(|vote| vote.clock == origin).count();
                    assert!(2 * agreeing > cores || origin == not_before + 120_000, "{votes:?}");
                }
            }
        }
    }

    #[test]
    fn a_dispute_remains_even_if_every_node_has_responded() {
        assert_eq!(start(&[NOW - DAY, NOW, NOW + DAY].map(|clock| core(clock, 3))), Verdict::Disputed);
        assert_eq!(start(&[core(NOW, 1), Vote { is_edge: true, ..core(NOW - DAY, 1) }]), Verdict::Disputed);
        assert_eq!(start(&[core(NOW, 1)]), Verdict::Alone);
    }

    #[test]
    fn a_majority_corrects_the_time() {
        let mut agreement = Agreement::default();
        assert_eq!(agreement.decide(&[core(NOW + DAY, 3); 2]), Verdict::Agreed(NOW + DAY));
        let corrected = Vote { agreed: Some(NOW + DAY), not_before: NOW + DAY, ..core(NOW, 3) };
        assert_eq!(agreement.decide(&[corrected; 2]), Verdict::Agreed(NOW));
    }
}
