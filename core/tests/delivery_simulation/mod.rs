//! A connector's session and dispatcher against a target that misbehaves, on simulated time. `MAST_DELIVERY_SEEDS` sets the
//! number of seeds.

mod connection;
mod connector;
mod latency;
mod local;
mod rules;
mod runs;
mod target;

use connector::Connector;
use mast_core::connector::dispatch::{DeliveryBug, Policy};
use mast_core::rng::Rng;

use std::collections::BTreeMap;
use target::{Fault, Kind, Target};

const TIMEOUT_MS: u64 = 1000;
const RETRY_MS: (u64, u64) = (100, 2000);
/// After its last fault, the target gets this long to receive the backlog.
const DRAIN_MS: u64 = 400_000;

/// A message. Its payload is its number.
#[derive(Clone, Copy, Debug)]
struct Published {
    at_ms: u64,
    topic: u64,
}

fn messages(rng: &mut Rng, last_fault_ms: u64) -> Vec<Published> {
    let (topics, gap_ms) = (1 + rng.below(6), [1, 1, 30, 400][rng.below(4) as usize]);
    let (mut at_ms, mut all) = (0, Vec::new());
    for _ in 0..10 + rng.below(120) {
        at_ms += rng.below(gap_ms);
        all.push(Published { at_ms, topic: rng.below(topics) });
    }
    // Without a later message, a bad one cannot be told from an outage.
    at_ms = at_ms.max(last_fault_ms);
    all.extend((0..2).map(|_| Published { at_ms, topic: rng.below(topics) }));
    all
}

fn policy(bug: Option<DeliveryBug>) -> Policy {
    let (retry_min_ms, retry_max_ms) = RETRY_MS;
    Policy { timeout_ms: TIMEOUT_MS, retry_min_ms, retry_max_ms, bug, ..Policy::default() }
}

fn run(seed: u64, bug: Option<DeliveryBug>) -> Result<(), String> {
    let mut rng = Rng::new(seed);
    let mut target = Target::new(&mut rng);
    let mut published = messages(&mut rng, target.last_fault_ms());
    target.poison(published.len() - 2, &mut rng);
    let has_side_queue = target.has_lanes() && !seed.is_multiple_of(3);
    if has_side_queue {
        // A message in the side queue is given up only while another topic is delivered.
        let last_ms = published.last().map_or(0, |last| last.at_ms);
        published.extend((1..=8).map(|n| Published { at_ms: last_ms + 20_000 * n, topic: 9 }));
    }
    let mut policy = policy(bug);
    policy.rate = if rng.below(8) == 0 { 20 + rng.below(200) as u32 } else { 0 };
    let mut connector = Connector::new(&published, [20, 64, 1000][rng.below(3) as usize], policy);
    if has_side_queue {
        connector.use_side_queue();
    }
    let end_ms = published.last().map_or(0, |last| last.at_ms) + DRAIN_MS;
    while !connector.is_drained() {
        if connector.now_ms > end_ms {
            return Err(format!("the backlog does not drain: {target:?}"));
        }
        connector.step(&mut target, &mut rng);
    }
    check(&published, &connector.dead_letters(), &target, policy.rate)
        .map_err(|error| format!("{error}: {target:?}"))
}

fn check(published: &[Published], dead_letters: &[usize], target: &Target, rate: u32) -> Result<(), String> {
    let mut copies = vec![0; published.len()];
    target.stored.iter().for_each(|number| copies[*number] += 1);
    for (number, copies) in copies.iter().enumerate() {
        let sequenced_messages = dead_letters.iter().filter(|sequenced| **sequenced == number).count();
        let is_bad = target.poison.contains_key(&number);
        if sequenced_messages != usize::from(is_bad)
            && !(sequenced_messages == 1 && target.has_singled_out(number))
        {
            return Err(format!("message {number} has {sequenced_messages} dead letters"));
        }
        if sequenced_messages == 0 && *copies == 0 {
            return Err(format!("message {number} is lost"));
        }
        if *copies > target.max_copies() {
            return Err(format!("message {number} is stored {copies} times"));
        }
    }
    let most = rate as usize * 103 / 100 + 1;
    if rate > 0 && target.arrivals_ms.windows(most + 1).any(|times| times[most] - times[0] < 1000) {
        return Err(format!("more than {rate} messages per second were sent"));
    }
    check_order(published, dead_letters, target)
}

/// Every message without a dead letter is stored, and the last copies of each topic are in order.
fn check_order(published: &[Published], dead_letters: &[usize], target: &Target) -> Result<(), String> {
    let mut expected: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
    for (number, message) in published.iter().enumerate().filter(|(number, _)| !dead_letters.contains(number))
    {
        expected.entry(message.topic).or_default().push(number);
    }
    for (topic, numbers) in expected {
        let is_own = |number: &&usize| published[**number].topic == topic && !dead_letters.contains(number);
        let mut stored = target.stored.iter().filter(is_own);
        if stored.clone().next_back() != numbers.last()
            || !numbers.iter().all(|number| stored.any(|copy| copy == number))
        {
            return Err(format!("topic {topic} is out of order"));
        }
    }
    Ok(())
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("MAST_DELIVERY_SEEDS").map_or(5000, |count| count.parse().expect("a number"))
}

type Scenario = fn(u64, Option<DeliveryBug>) -> Result<(), String>;

#[test]
fn a_backlog_drains_without_loss_in_order_and_with_few_copies_whatever_the_target_does() {
    assert_passes(run, 1);
}

#[test]
fn a_failing_topic_delays_no_other_and_keeps_its_order_through_a_crash() {
    assert_passes(rules::one_topic_fails, 25);
}

#[test]
fn a_target_that_rejects_everything_gets_the_whole_backlog_after_its_repair() {
    assert_passes(rules::everything_is_rejected, 10);
}

#[test]
fn the_delays_of_several_failing_topics_do_not_add_up() {
    assert_passes(rules::bursts_fail_in_turn, 250);
}

#[test]
fn hundreds_of_failing_topics_hide_no_other() {
    assert_passes(rules::many_topics_fail, 2501);
}

#[test]
fn an_outage_moves_one_batch_per_pause_and_costs_no_message() {
    assert_passes(rules::every_topic_fails, 2501);
}

fn assert_passes(scenario: Scenario, seed_step: usize) {
    let failures = Vec::from_iter(
        seeds().step_by(seed_step).filter_map(|seed| Some((seed, scenario(seed, None).err()?))),
    );
    assert!(
        failures.is_empty(),
        "{} seeds failed: {:#?}",
        failures.len(),
        &failures[..failures.len().min(6)]
    );
}

#[test]
fn the_scenarios_cover_every_kind_of_target_and_fault() {
    let targets = Vec::from_iter((0..300).map(|seed| Target::new(&mut Rng::new(seed))));
    assert!(Kind::ALL.iter().all(|kind| targets.iter().any(|target| target.kind == *kind)));
    assert!(Fault::ALL.iter().all(|fault| targets.iter().any(|target| target.has_episode(*fault))));
}

#[test]
#[cfg(debug_assertions)]
fn the_simulation_finds_each_injected_bug() {
    for (bug, run, symptom) in [
        (DeliveryBug::NoDeadline, run as Scenario, "does not drain"),
        (DeliveryBug::UnexpectedCodeEndsConnection, run, "does not drain"),
        (DeliveryBug::BatchNeverShrinks, run, "does not drain"),
        (DeliveryBug::FailureRepeatsLaterMessages, run, "times"),
        (DeliveryBug::EveryRejectionIsFinal, rules::everything_is_rejected, "dead letters"),
        (DeliveryBug::NothingWaitsAside, rules::one_topic_fails, "was delayed"),
        (DeliveryBug::RestartForgetsHolds, rules::one_topic_fails, "out of order"),
    ] {
        let is_found = (0..300).any(|seed| run(seed, Some(bug)).is_err_and(|error| error.contains(symptom)));
        assert!(is_found, "{bug:?}");
    }
}
