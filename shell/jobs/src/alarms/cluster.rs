//! Decides which of the cluster's alarms an edge records, so that one cause is announced once.
//!
//! The responsible edge raises an alarm when two consecutive rounds have found it, which an election or a quick restart does not
//! last. The edge that has raised an alarm also clears it, even if another edge has become responsible meanwhile.
//!
//! An edge that hears no other node cannot tell whether the others are down or it is cut off itself. It reports the lost quorum
//! afterwards, unless they have reported its absence.

use super::Alarm;
use mast_core::time::Wall;

/// The subject of the alarm for a lost quorum.
pub const QUORUM: &str = "cluster/quorum";
/// A round can start early, so the two rounds must also be this many milliseconds apart.
const CONFIRMATION_MS: u64 = 10_000;
/// By this time, the other edges have raised an alarm for an edge that is cut off from them.
const ISOLATION_MS: u64 = 25_000;

/// What an edge knows at the start of a round.
#[derive(Clone, Debug, Default)]
pub struct Round {
    /// The alarms that follow from the cluster's status.
    pub found: Vec<Alarm>,
    /// The alarms that this edge has raised and not cleared.
    pub own: Vec<Alarm>,
    /// The same for the other running edges.
    pub of_others: Vec<Alarm>,
    pub is_responsible: bool,
    pub hears_no_other_node: bool,
    /// This node is also a core node.
    pub has_core: bool,
    /// The latest time at which another edge had an alarm for this node's absence.
    pub last_missed: Option<Wall>,
}

/// A lost quorum that was seen while no other node could be heard.
#[derive(Debug)]
struct Isolation {
    alarm: Alarm,
    since: Wall,
    last_seen: Wall,
}

/// The alarms of the previous round, each with the time since which every round has found it.
#[derive(Debug, Default)]
pub struct ClusterAlarms {
    found_since: Vec<(Alarm, Wall)>,
    isolation: Option<Isolation>,
}

impl ClusterAlarms {
    /// Whether the next round needs the cluster's status even if this edge is not responsible and has no alarm.
    pub const fn is_undecided(&self) -> bool {
        self.isolation.is_some()
    }

    /// Returns the alarms that are active on this edge.
    pub fn active(&mut self, now: Wall, round: Round) -> Vec<Alarm> {
        let lost_quorum = round.found.iter().find(|alarm| alarm.subject == QUORUM).cloned();
        if round.hears_no_other_node
            && let Some(alarm) = lost_quorum
        {
            let since = self.isolation.as_ref().map_or(now, |isolation| isolation.since);
            self.isolation = Some(Isolation { alarm, since, last_seen: now });
            self.found_since.clear();
            return round.own;
        }
        let has_quorum = lost_quorum.is_none();
        let past_outage = self.isolation.take_if(|_| has_quorum).filter(|isolation| {
            isolation.last_seen.0.abs_diff(isolation.since.0) >= ISOLATION_MS
                && round.last_missed.is_none_or(|missed| missed.0 < isolation.since.0)
                // Edges without a core node are all isolated together.
                && (round.has_core || round.is_responsible)
                && round.own.iter().chain(&round.of_others).all(|open| open.subject != QUORUM)
        });
        let mut active = self.confirm(now, round, has_quorum);
        active.extend(past_outage.map(|isolation| isolation.alarm));
        active
    }

    fn confirm(&mut self, now: Wall, round: Round, has_quorum: bool) -> Vec<Alarm> {
        let Round { found, mut own, of_others, is_responsible, .. } = round;
        let previous = std::mem::take(&mut self.found_since);
        // Without a quorum, the status cannot show that another cause has ended.
        if has_quorum {
            own.retain(|open| {
                found.iter().any(|alarm| alarm.kind == open.kind && alarm.subject == open.subject)
            });
        }
        let mut active = Vec::new();
        for alarm in found {
            let since =
                previous.iter().find(|(earlier, _)| earlier.is(&alarm)).map_or(now, |(_, since)| *since);
            let is_same = |open: &Alarm| open.kind == alarm.kind && open.subject == alarm.subject;
            let is_own = own.extract_if(.., |open| is_same(open)).count() > 0;
            let is_confirmed = now.0.abs_diff(since.0) >= CONFIRMATION_MS;
            if is_own || is_responsible && is_confirmed && !of_others.iter().any(is_same) {
                active.push(alarm.clone());
            }
            self.found_since.push((alarm, since));
        }
        active.extend(own);
        active
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alarms(subjects: &[&str]) -> Vec<Alarm> {
        let alarm = |subject: &&str| Alarm {
            kind: "cluster".to_owned(),
            critical: *subject == QUORUM,
            subject: (*subject).to_owned(),
            message: String::new(),
            tenant: None,
        };
        subjects.iter().map(alarm).collect()
    }

    #[test]
    fn a_dead_node_is_raised_once_and_outlasts_elections() {
        let rounds: [(u64, &[&str], &[&str]); 8] = [
            (0, &[QUORUM], &[]),
            (15, &["n2"], &[]),
            (16, &["n2"], &[]),
            (30, &["n2"], &["n2"]),
            (45, &[QUORUM], &["n2"]),
            (60, &[QUORUM], &[QUORUM, "n2"]),
            (75, &["n2"], &["n2"]),
            (90, &[], &[]),
        ];
        let mut machine = ClusterAlarms::default();
        let mut own = Vec::new();
        for (seconds, found, expected) in rounds {
            let round = Round { found: alarms(found), own, is_responsible: true, ..Round::default() };
            own = machine.active(Wall(1000 * seconds), round);
            assert_eq!(own, alarms(expected), "after {seconds} s");
        }
    }

    #[test]
    fn an_isolated_node_reports_the_outage_afterwards_unless_it_was_missed() {
        for (last_missed, expected) in [(None, &[QUORUM][..]), (Some(5), &[QUORUM]), (Some(70), &[])] {
            let mut machine = ClusterAlarms::default();
            let round = Round {
                has_core: true,
                last_missed: last_missed.map(|s| Wall(1000 * s)),
                ..Round::default()
            };
            let election = Round { found: alarms(&[QUORUM]), is_responsible: true, ..round.clone() };
            for seconds in [15, 30, 45] {
                let isolated = Round { hears_no_other_node: true, ..election.clone() };
                assert_eq!(machine.active(Wall(1000 * seconds), isolated), []);
            }
            assert_eq!(machine.active(Wall(60_000), election), []);
            let own = machine.active(Wall(75_000), round.clone());
            assert_eq!(own, alarms(expected));
            assert_eq!(machine.active(Wall(90_000), Round { own, ..round }), []);
        }
    }

    #[test]
    fn an_alarm_stays_with_its_edge_when_another_becomes_responsible() {
        let dead = alarms(&["n2"]);
        let mut former = ClusterAlarms::default();
        let mut responsible = ClusterAlarms::default();
        for now in [Wall(0), Wall(15_000)] {
            let round = Round { found: dead.clone(), ..Round::default() };
            assert_eq!(former.active(now, Round { own: dead.clone(), ..round.clone() }), dead);
            let round = Round { of_others: dead.clone(), is_responsible: true, ..round };
            assert_eq!(responsible.active(now, round), []);
        }
        let after_its_death = Round { found: dead.clone(), is_responsible: true, ..Round::default() };
        assert_eq!(responsible.active(Wall(30_000), after_its_death), dead);
    }
}
