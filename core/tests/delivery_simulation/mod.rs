//! A connector's session and dispatcher against a target that misbehaves, on simulated time. `MAST_DELIVERY_SEEDS` sets the
//! number of seeds.

mod connection;
mod local;
mod target;

use connection::Connection;
use local::Local;
use mast_core::connector::dispatch::{DeliveryBug, Policy};
use mast_core::rng::Rng;
use mast_core::time::Mono;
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

fn run(seed: u64, bug: Option<DeliveryBug>) -> Result<(), String> {
    let mut rng = Rng::new(seed);
    let mut target = Target::new(&mut rng);
    let published = messages(&mut rng, target.last_fault_ms());
    target.poison(published.len() - 2, &mut rng);
    let mut policy = Policy::default();
    (policy.timeout_ms, (policy.retry_min_ms, policy.retry_max_ms), policy.bug) = (TIMEOUT_MS, RETRY_MS, bug);
    policy.rate = if rng.below(8) == 0 { 20 + rng.below(200) as u32 } else { 0 };
    let mut local = Local::new(&published, [20, 64, 1000][rng.below(3) as usize], policy);
    let (mut now_ms, mut connection, mut connect_at_ms) = (0, None::<Connection>, 0);
    let end_ms = published.last().map_or(0, |last| last.at_ms) + DRAIN_MS;
    while !local.is_drained() {
        if now_ms > end_ms {
            return Err(format!("the backlog does not drain: {target:?}"));
        }
        let now = Mono(1000 * now_ms);
        local.exchange(now);
        if connection.is_none() && now_ms >= connect_at_ms {
            connection = Connection::open(now, &mut local.session, &mut target);
            connect_at_ms = now_ms + RETRY_MS.0;
        }
        if connection.as_mut().is_some_and(|open| !open.step(now, &mut local.session, &mut target, &mut rng))
        {
            connection = None;
            local.session.dispatcher().disconnected();
            local.session.dispatcher().take_failure();
            local.session.settle();
            connect_at_ms = now_ms + local.session.dispatcher().take_pause(now).unwrap_or(RETRY_MS.0);
            local.release_memory(&mut rng);
        }
        now_ms += if connection.as_ref().is_some_and(Connection::is_active) { 2 } else { 20 };
    }
    check(&published, &local.dead_letters, &target, policy.rate)
        .map_err(|error| format!("{error}: {target:?}"))
}

fn check(published: &[Published], dead_letters: &[usize], target: &Target, rate: u32) -> Result<(), String> {
    let mut copies = vec![0; published.len()];
    target.stored.iter().for_each(|number| copies[*number] += 1);
    for (number, copies) in copies.iter().enumerate() {
        let letters = dead_letters.iter().filter(|letter| **letter == number).count();
        let is_bad = target.poison.contains_key(&number);
        if letters != usize::from(is_bad) && !(letters == 1 && target.has_singled_out(number)) {
            return Err(format!("message {number} has {letters} dead letters"));
        }
        if letters == 0 && *copies == 0 {
            return Err(format!("message {number} is lost"));
        }
        if *copies > target.max_copies() {
            return Err(format!("message {number} is stored {copies} times"));
        }
    }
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
    let most = rate as usize * 103 / 100 + 1;
    if rate > 0 && target.arrivals_ms.windows(most + 1).any(|times| times[most] - times[0] < 1000) {
        return Err(format!("more than {rate} messages per second were sent"));
    }
    Ok(())
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("MAST_DELIVERY_SEEDS").map_or(5000, |count| count.parse().expect("a number"))
}

#[test]
fn a_backlog_drains_without_loss_in_order_and_with_few_copies_whatever_the_target_does() {
    let failures = Vec::from_iter(seeds().filter_map(|seed| Some((seed, run(seed, None).err()?))));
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
    for (bug, symptom) in [
        (DeliveryBug::NoDeadline, "does not drain"),
        (DeliveryBug::UnexpectedCodeEndsConnection, "does not drain"),
        (DeliveryBug::BatchNeverShrinks, "does not drain"),
        (DeliveryBug::FailureRepeatsLaterMessages, "times"),
    ] {
        let is_found = (0..300).any(|seed| run(seed, Some(bug)).is_err_and(|error| error.contains(symptom)));
        assert!(is_found, "{bug:?}");
    }
}
