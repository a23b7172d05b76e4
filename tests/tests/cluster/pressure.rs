//! A slow link or a full store slows a cluster down, but does not make it fail. `mast-lab cluster-pressure` runs
//! these scenarios and others at full size.

use mast_tests::pressure::link::{self, Delivery, Direction};
use mast_tests::pressure::{Setup, Store, Testbed, storage};

#[test]
fn messages_that_occupy_a_slow_link_for_seconds_arrive_without_a_reset_or_an_error() {
    let bed = Testbed::start(Setup { mbit: 1.0, partitions: 1 }, Store::Default, 1);
    link::large_message(&bed, 0.25, Direction::Down, Delivery::Plain);
    link::burst(&bed, 0.1, Direction::Up);
}

#[test]
fn trimming_does_not_move_messages_over_the_link_of_an_idle_edge() {
    storage::trimming(&Testbed::start(Setup { mbit: 4.0, partitions: 4 }, Store::Small, 2), 0.1);
}

#[test]
fn a_tenant_that_fills_the_store_with_retained_messages_is_the_only_one_refused() {
    storage::retained_hoard(&Testbed::start(Setup { mbit: 1000.0, partitions: 1 }, Store::Small, 1));
}

#[test]
fn a_subscribe_on_a_slow_edge_waits_only_for_the_earlier_messages_that_it_matches() {
    link::subscribe_behind_burst(&Testbed::start(Setup { mbit: 1.0, partitions: 1 }, Store::Default, 1));
}

#[test]
fn a_sudden_slowdown_under_a_qos_0_flood_loses_nothing_and_keeps_the_link() {
    link::slowdown_under_qos0(&Testbed::start_unshaped());
}

#[test]
fn a_sudden_slowdown_under_a_large_message_resets_the_link_at_most_once() {
    link::slowdown_under_qos1(&Testbed::start_unshaped(), 1, link::LARGE_BYTES);
}

#[test]
fn a_sudden_slowdown_under_a_burst_resets_the_link_at_most_once() {
    link::slowdown_under_qos1(&Testbed::start_unshaped(), 200, 50_000);
}
