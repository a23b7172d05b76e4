//! A slow or busy link is not a dead one.

use super::script::*;
use mast_sim::scenario::{LinkShape, Op};

const LARGE_BYTES: usize = 4_000_000;
/// The publisher's edge and the subscriber's.
type Direction = (usize, usize);
const UP: Direction = (SLOW, FAST);
const DOWN: Direction = (FAST, SLOW);
/// Rates in Mbit/s, each with a number of partitions.
const CLUSTERS: [(u64, u8); 3] = [(4, 1), (1, 4), (20, 4)];

/// When `bytes` must have arrived if they cross the link `crossings` times in a row.
fn deadline_ms(link: LinkShape, bytes: usize, crossings: u64) -> u64 {
    START_MS + crossings * wire_time_ms(link, bytes) * 3 / 2 + 2_000
}

/// Expects the slow link to have carried `bytes` at most `crossings` times, besides an idle edge's traffic and speed tests.
fn expect_crossings(outcome: &mut Outcome, bytes: usize, crossings: u64, end_ms: u64) {
    const SPEED_TEST_BYTES: u64 = 1_200_000;
    let limit = crossings * bytes as u64 * 11 / 10 + 10 * end_ms + SPEED_TEST_BYTES;
    outcome.expect_at_most("bytes over the slow link", outcome.link_bytes(SLOW), limit);
}

fn large_message((from, to): Direction) {
    for (mbit, partitions) in CLUSTERS {
        let (link, mut script) = (slow_link(mbit), Script::new(slow_link(mbit), partitions));
        let deadline = deadline_ms(link, LARGE_BYTES, 1);
        let (publisher, subscriber) = (script.client(A, &[from], false), script.subscriber(A, to, "large"));
        script.at(START_MS, publisher, publish("large", 1, false, LARGE_BYTES));
        let bystanders = script.bystanders(SLOW, START_MS..deadline);
        let mut outcome = script.run(deadline + 20_000);
        outcome.expect_accepted(publisher);
        outcome.expect_received(subscriber, 1, deadline);
        outcome.expect_unaffected(bystanders);
        expect_crossings(&mut outcome, LARGE_BYTES, 1, deadline + 20_000);
        outcome.finish(&format!("{mbit} Mbit/s, {partitions} partitions"));
    }
}

#[test]
fn a_large_message_from_a_slow_edge_arrives_in_about_its_wire_time() {
    large_message(UP);
}

#[test]
fn a_large_message_to_a_slow_edge_arrives_in_about_its_wire_time() {
    large_message(DOWN);
}

/// Sends a large message in each direction over 4 Mbit/s. `add_clients` returns its publisher and subscriber. These
/// paths may move the message several times, for example to a group's leader and back.
fn large_message_by(add_clients: impl Fn(&mut Script, Direction) -> (usize, usize)) {
    const MAX_CROSSINGS: u64 = 4;
    for direction in [UP, DOWN] {
        let (mut script, deadline) =
            (Script::new(slow_link(4), 1), deadline_ms(slow_link(4), LARGE_BYTES, MAX_CROSSINGS));
        let (publisher, subscriber) = add_clients(&mut script, direction);
        let bystanders = script.bystanders(SLOW, START_MS..deadline);
        let mut outcome = script.run(deadline + 20_000);
        outcome.expect_accepted(publisher);
        outcome.expect_received(subscriber, 1, deadline);
        outcome.expect_unaffected(bystanders);
        expect_crossings(&mut outcome, LARGE_BYTES, MAX_CROSSINGS, deadline + 20_000);
        outcome.finish(&format!("from edge {} to edge {}", direction.0, direction.1));
    }
}

fn large_message_between_persistent_sessions(qos: u8) {
    large_message_by(|script, (from, to)| {
        let [publisher, subscriber] = [from, to].map(|edge| script.client(A, &[edge], true));
        script.at(2_000, subscriber, subscribe(&["large"], qos));
        script.at(START_MS, publisher, publish("large", qos, false, LARGE_BYTES));
        (publisher, subscriber)
    });
}

#[test]
fn a_large_qos_0_message_crosses_a_slow_link() {
    large_message_between_persistent_sessions(0);
}

#[test]
fn a_large_qos_1_message_of_a_persistent_session_crosses_a_slow_link() {
    large_message_between_persistent_sessions(1);
}

#[test]
fn a_large_qos_2_message_crosses_a_slow_link() {
    large_message_between_persistent_sessions(2);
}

/// When a large message has been stored, even if it came from the slow edge.
fn stored_by_ms(from: usize) -> u64 {
    deadline_ms(if from == SLOW { slow_link(4) } else { FAST_LINK }, LARGE_BYTES, 1)
}

#[test]
fn a_large_retained_message_crosses_a_slow_link() {
    large_message_by(|script, (from, to)| {
        let [publisher, subscriber] = [from, to].map(|edge| script.client(A, &[edge], false));
        script.at(START_MS, publisher, publish("large", 1, true, LARGE_BYTES));
        script.at(stored_by_ms(from), subscriber, subscribe(&["large"], 1));
        (publisher, subscriber)
    });
}

#[test]
fn a_large_message_for_an_offline_session_crosses_a_slow_link() {
    large_message_by(|script, (from, to)| {
        let (publisher, subscriber) =
            (script.client(A, &[from], false), script.offline_session(&[from, to], &["large"]));
        script.at(START_MS, publisher, publish("large", 1, false, LARGE_BYTES));
        script.at(stored_by_ms(from), subscriber, CONNECT);
        (publisher, subscriber)
    });
}

#[test]
fn a_large_message_crosses_a_slow_link_between_a_groups_leader_and_its_member() {
    large_message_by(|script, (from, to)| {
        // The first member's edge leads the group. That member holds a message, so the next goes to the other one.
        let (publisher, first) =
            (script.client(A, &[from], false), script.group_member(from, 1_000, "$share/g/large"));
        script.at(2_500, first, Op::StopAcking { ms: 28_000 });
        script.at(2_600, publisher, publish("large", 1, false, 0));
        script.at(START_MS, publisher, publish("large", 1, false, LARGE_BYTES));
        (publisher, script.group_member(to, 3_500, "$share/g/large"))
    });
}

fn burst((from, to): Direction) {
    const COUNT: usize = 200;
    const BYTES: usize = 50_000;
    for (mbit, partitions) in CLUSTERS {
        let (link, mut script) = (slow_link(mbit), Script::new(slow_link(mbit), partitions));
        let deadline = deadline_ms(link, COUNT * BYTES, 1);
        let (publisher, subscriber) = (script.client(A, &[from], false), script.subscriber(A, to, "burst"));
        script.at(START_MS, publisher, Op::Pipeline { ops: vec![publish("burst", 1, false, BYTES); COUNT] });
        let bystanders = script.bystanders(SLOW, START_MS..deadline);
        let mut outcome = script.run(deadline + 20_000);
        outcome.expect_accepted(publisher);
        outcome.expect_received(subscriber, COUNT, deadline);
        outcome.expect_unaffected(bystanders);
        expect_crossings(&mut outcome, COUNT * BYTES, 1, deadline + 20_000);
        outcome.finish(&format!("{mbit} Mbit/s, {partitions} partitions"));
    }
}

#[test]
fn a_burst_from_a_slow_edge_slows_its_publisher_and_nobody_gets_an_error() {
    burst(UP);
}

#[test]
fn a_burst_to_a_slow_edge_does_not_hold_up_its_other_clients() {
    burst(DOWN);
}

fn qos_0_flood((from, to): Direction) {
    let mut script = Script::new(slow_link(4), 1);
    let (publisher, subscriber) = (script.client(A, &[from], false), script.subscriber(A, to, "flood"));
    // Twice the link's rate, for 15 s.
    let period = START_MS..START_MS + 15_000;
    period
        .clone()
        .step_by(50)
        .for_each(|at_ms| script.at(at_ms, publisher, publish("flood", 0, false, 50_000)));
    let bystanders = script.bystanders(SLOW, period);
    let mut outcome = script.run(START_MS + 60_000);
    let received = outcome.deliveries_ms(subscriber).len();
    outcome.expect(received >= 75, format!("{received} messages arrived, where the link carries 150"));
    outcome.expect_unaffected(bystanders);
    outcome.finish("4 Mbit/s");
}

#[test]
fn a_qos_0_flood_from_a_slow_edge_does_not_hold_up_another_tenant() {
    qos_0_flood(UP);
}

#[test]
fn a_qos_0_flood_to_a_slow_edge_does_not_hold_up_another_tenant() {
    qos_0_flood(DOWN);
}
