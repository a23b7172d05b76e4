//! A run of bad messages hides no later one, however long it is, and an outage still costs no message.

use super::connector::Connector;
use super::target::{Fault, Kind, Target};
use super::{Published, check_order};
use mast_core::connector::dispatch::Policy;
use mast_core::rng::Rng;

const MINUTE_MS: u64 = 60_000;

/// A backlog, and a connector with the default retries.
struct Run {
    published: Vec<Published>,
    target: Target,
    connector: Connector,
    rng: Rng,
}

impl Run {
    /// Each message is given as its topic and whether the target responds to it with `fault`.
    fn new(kind: Kind, fault: Fault, window: u16, messages: impl Iterator<Item = (u64, bool)>) -> Run {
        let mut target = Target::healthy(kind);
        let mut published = Vec::new();
        for (number, (topic, is_bad)) in messages.enumerate() {
            published.push(Published { at_ms: 0, topic });
            if is_bad {
                target.poison.insert(number, fault);
            }
        }
        let mut connector = Connector::new(&published, window, Policy::default());
        if target.has_lanes() {
            connector.use_side_queue();
        }
        Run { published, target, connector, rng: Rng::new(1) }
    }

    /// Returns false if `is_done` does not hold in time.
    fn until(&mut self, millis: u64, is_done: impl Fn(&Run) -> bool) -> bool {
        let end_ms = self.connector.now_ms + millis;
        while !is_done(self) && self.connector.now_ms < end_ms {
            self.connector.step(&mut self.target, &mut self.rng);
        }
        is_done(self)
    }

    fn good(&self) -> Vec<usize> {
        (0..self.published.len()).filter(|number| !self.target.poison.contains_key(number)).collect()
    }

    fn delivers_good_messages_within(&mut self, millis: u64) -> bool {
        let good = self.good();
        self.until(millis, |run| {
            run.target.stored.len() >= good.len()
                && good.iter().all(|number| run.target.stored.contains(number))
        })
    }

    fn dead_letters(&self) -> Vec<usize> {
        let mut numbers = self.connector.dead_letters();
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }

    fn assert_only_bad_messages_are_dead_letters(&mut self, case: &str) {
        assert!(self.until(2 * MINUTE_MS, |run| run.connector.is_drained()), "{case}: the backlog stays");
        let dead_letters = self.dead_letters();
        assert!(dead_letters.iter().eq(self.target.poison.keys()), "{case}: {dead_letters:?}");
        assert_eq!(check_order(&self.published, &dead_letters, &self.target), Ok(()), "{case}");
    }
}

#[test]
fn good_messages_pass_ten_thousand_failing_topics_within_a_minute() {
    let mut run = Run::new(Kind::Webhook, Fault::Fail, 1000, (0..10_020).map(|n| (n, n < 10_000)));
    assert!(run.delivers_good_messages_within(MINUTE_MS), "{} have arrived", run.target.stored.len());
    assert_eq!(run.dead_letters(), []);
}

#[test]
fn good_messages_among_failing_topics_arrive_within_a_minute_at_any_target() {
    for kind in [Kind::Webhook, Kind::Broker, Kind::Stream] {
        for good_every in [2, 150, 1500] {
            let messages = (1..=1500).map(|n| (n, n % good_every != 0));
            let mut run = Run::new(kind, Fault::Fail, 100, messages);
            assert!(run.delivers_good_messages_within(MINUTE_MS), "{kind:?}, one good in {good_every}");
        }
    }
}

#[test]
fn a_rejected_run_beyond_the_window_becomes_dead_letters_and_the_rest_arrives_once() {
    for kind in Kind::ALL {
        for topics in [1, 7, 2000] {
            let case = &format!("{kind:?}, {topics} topics");
            let mut run = Run::new(kind, Fault::Reject, 100, (0..1700).map(|n| (n % topics, n < 1500)));
            assert!(run.delivers_good_messages_within(MINUTE_MS), "{case}");
            run.assert_only_bad_messages_are_dead_letters(case);
            run.target.stored.sort_unstable();
            assert_eq!(run.target.stored, run.good(), "{case}");
        }
    }
}

#[test]
fn a_failing_run_beyond_the_window_hides_no_later_message_of_its_own_topics() {
    for kind in [Kind::Webhook, Kind::Broker, Kind::Stream] {
        for topics in [1, 3, 30] {
            let case = &format!("{kind:?}, {topics} topics");
            let mut run = Run::new(kind, Fault::Fail, 50, (0..460).map(|n| (n % topics, n < 400)));
            assert!(run.delivers_good_messages_within(2 * MINUTE_MS), "{case}");
            run.assert_only_bad_messages_are_dead_letters(case);
        }
    }
}

#[test]
fn several_rejected_runs_are_passed_although_the_connector_crashes() {
    for kind in Kind::ALL {
        for crash_at_ms in [300, 1200, 1500, 2000, 3000] {
            let case = &format!("{kind:?}, crash at {crash_at_ms} ms");
            let mut run = Run::new(kind, Fault::Reject, 20, (0..900).map(|n| (n % 2, n % 300 < 290)));
            run.until(crash_at_ms, |_| false);
            run.connector.crash();
            run.assert_only_bad_messages_are_dead_letters(case);
        }
    }
}

#[test]
fn an_outage_costs_few_requests_and_no_message() {
    for kind in Kind::ALL {
        for (fault, topics) in [(Fault::Reject, 3), (Fault::Fail, 3), (Fault::Fail, 600)] {
            let case = &format!("{kind:?}, {fault:?}, {topics} topics");
            let mut run = Run::new(kind, fault, 50, (0..600).map(|n| (n % topics, true)));
            run.until(5 * MINUTE_MS, |_| false);
            let requested = run.target.arrivals_ms.len();
            assert!(requested <= 4 * 600, "{case}: {requested} messages were sent");
            run.target.poison.clear();
            run.assert_only_bad_messages_are_dead_letters(case);
        }
    }
}

#[test]
fn a_short_repair_does_not_turn_the_backlog_into_dead_letters() {
    for kind in Kind::ALL {
        let mut run = Run::new(kind, Fault::Reject, 20, (0..600).map(|n| (n, true)));
        let everything = run.target.poison.clone();
        assert!(run.until(MINUTE_MS, |run| run.target.arrivals_ms.len() >= 500), "{kind:?}");
        run.target.poison.clear();
        assert!(run.until(MINUTE_MS, |run| run.target.stored.contains(&0)), "{kind:?}");
        run.target.poison = everything;
        run.until(MINUTE_MS, |_| false);
        // The messages in the window were rejected both before and after the target accepted others.
        assert!(run.dead_letters().len() <= 20, "{kind:?}: {}", run.dead_letters().len());
    }
}

#[test]
fn a_topic_returns_from_the_side_queue_when_its_last_message_is_erased() {
    // The last message is in the connector's memory, or only in the log.
    for count in [5, 50] {
        let mut run = Run::new(Kind::Webhook, Fault::Fail, 20, (0..=count).map(|n| (n / count, n < count)));
        assert!(run.delivers_good_messages_within(MINUTE_MS));
        run.until(10_000, |_| false);
        assert_eq!((run.connector.held_slots(), run.connector.moved()), (1, count as usize));
        run.connector.erase_side_queue(0);
        let requested = run.target.arrivals_ms.len();
        assert!(run.until(11 * MINUTE_MS, |run| run.connector.held_slots() == 0), "{count} messages");
        assert_eq!((run.target.arrivals_ms.len(), run.dead_letters()), (requested, Vec::new()));
    }
}
