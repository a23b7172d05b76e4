//! A failing topic delays only itself, and a target that rejects everything costs no message.

use super::connector::Connector;
use super::target::{Fault, Kind, Target, any};
use super::{DRAIN_MS, Published, check_order, policy};
use mast_core::connector::dispatch::DeliveryBug;
use mast_core::rng::Rng;

/// The longest delay of a message beside a failing topic.
const MAX_DELAY_MS: u64 = 10_000;

/// Topic 0 fails, for a while or for ever. Its partition has no other topic.
pub fn one_topic_fails(seed: u64, bug: Option<DeliveryBug>) -> Result<(), String> {
    let rng = &mut Rng::new(seed);
    let mut target = Target::healthy(any(&[Kind::Webhook, Kind::Partitions], rng));
    let fault = match target.kind {
        Kind::Partitions => any(&[Fault::Throttle, Fault::Ignore], rng),
        _ => any(&[Fault::Fail, Fault::Ignore, Fault::Reject], rng),
    };
    let recovers = target.kind == Kind::Partitions || fault != Fault::Reject && rng.below(2) == 0;
    // A timeout for each message of a burst would outlast the run.
    let burst = if fault == Fault::Ignore { 0 } else { any(&[0, 0, 3, 10, 300], rng) };
    let mut published = vec![Published { at_ms: 0, topic: 0 }; burst];
    let silence = any(&[0, 20, 160], rng);
    published.extend((silence..900).map(|n| Published {
        at_ms: 100 * n,
        topic: if rng.below(20) == 0 { 0 } else { any(&[1, 2, 4], rng) },
    }));
    published.extend((9..40).map(|n| Published { at_ms: 10_000 * n, topic: 1 }));
    let failing = Vec::from_iter((0..published.len()).filter(|number| published[*number].topic == 0));
    target.poison = failing.iter().map(|number| (*number, fault)).collect();
    let mut connector = Connector::new(&published, any(&[20, 64, 1000], rng), policy(bug));
    connector.use_side_queue();
    let mut crash_at_ms = (rng.below(2) == 0).then(|| 12_000 + rng.below(30_000));
    let mut is_stored = vec![false; published.len()];
    let mut checked = 0;
    while !connector.is_drained() {
        connector.step(&mut target, rng);
        let now_ms = connector.now_ms;
        if now_ms > 2 * DRAIN_MS {
            return Err(format!("the backlog does not drain after {fault:?}"));
        }
        if recovers && now_ms > 30_000 {
            target.poison.clear();
        }
        if crash_at_ms.take_if(|at| now_ms >= *at).is_some() {
            connector.crash();
        }
        for number in &target.stored[std::mem::replace(&mut checked, target.stored.len())..] {
            let Published { at_ms, topic } = published[*number];
            if !std::mem::replace(&mut is_stored[*number], true)
                && topic != 0
                && now_ms > at_ms + MAX_DELAY_MS
            {
                return Err(format!("message {number} was delayed by {} ms after {fault:?}", now_ms - at_ms));
            }
        }
    }
    let mut dead_letters = connector.dead_letters();
    dead_letters.sort_unstable();
    dead_letters.dedup();
    if dead_letters != if recovers { Vec::new() } else { failing } {
        return Err(format!("wrong dead letters after {fault:?}: {dead_letters:?}"));
    }
    if connector.held_slots() > 0 {
        return Err(format!("a topic stays in the side queue after {fault:?}"));
    }
    check_order(&published, &dead_letters, &target)
}

/// The target rejects a whole backlog until it is repaired.
pub fn everything_is_rejected(seed: u64, bug: Option<DeliveryBug>) -> Result<(), String> {
    let rng = &mut Rng::new(seed);
    let mut target = Target::healthy(any(&Kind::ALL, rng));
    let topics = any(&[1, 3, 50], rng);
    let good = any(&[0, 30], rng);
    let published = Vec::from_iter(
        (0..good + 15 + rng.below(300))
            .map(|n| Published { at_ms: if n < good { 0 } else { 1000 }, topic: rng.below(topics) }),
    );
    target.poison = (good as usize..published.len()).map(|number| (number, Fault::Reject)).collect();
    let mut connector = Connector::new(&published, any(&[20, 64, 1000], rng), policy(bug));
    if target.has_lanes() {
        connector.use_side_queue();
    }
    let repaired_at_ms = 3000 + rng.below(100_000);
    while !connector.is_drained() {
        connector.step(&mut target, rng);
        if connector.now_ms > repaired_at_ms {
            target.poison.clear();
        }
        if connector.now_ms > DRAIN_MS {
            return Err(format!("the backlog does not drain to a {:?}", target.kind));
        }
    }
    match connector.dead_letters().len() {
        0 => check_order(&published, &[], &target),
        count => Err(format!("an outage of a {:?} caused {count} dead letters", target.kind)),
    }
}

/// Several topics each send a failing burst that fills the window, and then another topic sends a message.
pub fn bursts_fail_in_turn(seed: u64, bug: Option<DeliveryBug>) -> Result<(), String> {
    let rng = &mut Rng::new(seed);
    let mut target = Target::healthy(Kind::Webhook);
    let topics = 2 + rng.below(29);
    let mut published = Vec::from_iter((0..30 * topics).map(|n| Published { at_ms: 0, topic: n / 30 }));
    target.poison = (0..published.len()).map(|number| (number, Fault::Fail)).collect();
    published.push(Published { at_ms: 2000, topic: topics });
    let mut connector = Connector::new(&published, 20, policy(bug));
    connector.use_side_queue();
    while target.stored.is_empty() {
        connector.step(&mut target, rng);
        if connector.now_ms > 2000 + MAX_DELAY_MS {
            return Err(format!("a message was delayed by {topics} failing topics"));
        }
    }
    Ok(())
}

/// A backlog over many topics, all of which a webhook fails or rejects.
fn failing_backlog(seed: u64, topics: u64, count: u64) -> (Vec<Published>, Target) {
    let fault = if seed.is_multiple_of(2) { Fault::Fail } else { Fault::Reject };
    let published = Vec::from_iter((0..count).map(|n| Published { at_ms: 0, topic: n % topics }));
    let mut target = Target::healthy(Kind::Webhook);
    target.poison = (0..published.len()).map(|number| (number, fault)).collect();
    (published, target)
}

/// Repairs the target, and runs until every topic has returned to the main queue.
fn repair(connector: &mut Connector, target: &mut Target, rng: &mut Rng) -> Result<(), String> {
    target.poison.clear();
    let end_ms = connector.now_ms + DRAIN_MS;
    while !connector.is_drained() || connector.held_slots() > 0 {
        connector.step(target, rng);
        if connector.now_ms > end_ms {
            return Err("the backlog does not drain after the repair".into());
        }
    }
    Ok(())
}

/// A good message follows those of hundreds of failing topics.
pub fn many_topics_fail(seed: u64, bug: Option<DeliveryBug>) -> Result<(), String> {
    let rng = &mut Rng::new(seed);
    let topics = 300 + rng.below(200);
    let (mut published, mut target) = failing_backlog(seed, topics, 2 * topics);
    published.push(Published { at_ms: 0, topic: topics });
    let mut connector = Connector::new(&published, 64, policy(bug));
    connector.use_side_queue();
    while target.stored.is_empty() {
        connector.step(&mut target, rng);
        if connector.now_ms > MAX_DELAY_MS + 100 * topics {
            return Err(format!("a message was delayed by {topics} failing topics"));
        }
    }
    connector.crash();
    repair(&mut connector, &mut target, rng)?;
    check_order(&published, &[], &target)
}

/// The target responds to every request with an error, for longer than the grace period.
pub fn every_topic_fails(seed: u64, bug: Option<DeliveryBug>) -> Result<(), String> {
    let rng = &mut Rng::new(seed);
    let (published, mut target) = failing_backlog(seed, any(&[3, 40, 400], rng), 800);
    let mut connector = Connector::new(&published, 64, policy(bug));
    connector.pad(60_000);
    connector.use_side_queue();
    while connector.now_ms < 60_000 {
        connector.step(&mut target, rng);
    }
    // That time has at most 35 pauses, and nine messages fill a batch.
    if connector.moved() > 35 * 9 {
        return Err(format!("the outage has moved {} messages", connector.moved()));
    }
    repair(&mut connector, &mut target, rng)?;
    check_order(&published, &[], &target)
}
