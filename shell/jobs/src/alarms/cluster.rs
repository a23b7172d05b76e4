//! Decides which of the cluster's alarms an edge records, so that one cause is announced once.
//!
//! The responsible edge raises an alarm when two consecutive rounds have found it, which an election or a quick restart does not
//! last. The edge that has raised an alarm also clears it, even if another edge has become responsible meanwhile.

use super::Alarm;
use mast_core::time::Wall;

/// The subject of the alarm for a lost quorum.
pub const QUORUM: &str = "cluster/quorum";
/// A round can start early, so the two rounds must also be this many milliseconds apart.
const CONFIRMATION_MS: u64 = 10_000;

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
}

/// The alarms of the previous round, each with the time since which every round has found it.
#[derive(Debug, Default)]
pub struct ClusterAlarms {
    found_since: Vec<(Alarm, Wall)>,
}

impl ClusterAlarms {
    /// Returns the alarms that are active on this edge.
    pub fn active(&mut self, now: Wall, round: Round) -> Vec<Alarm> {
        let Round { found, mut own, of_others, is_responsible } = round;
        let previous = std::mem::take(&mut self.found_since);
        // Without a quorum, the status cannot show that another cause has ended.
        if !found.iter().any(|alarm| alarm.subject == QUORUM) {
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
            let round = Round { found: alarms(found), own, of_others: Vec::new(), is_responsible: true };
            own = machine.active(Wall(1000 * seconds), round);
            assert_eq!(own, alarms(expected), "after {seconds} s");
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
