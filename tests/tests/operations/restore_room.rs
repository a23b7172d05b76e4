//! A restore fits into the store and the memory budget, or changes nothing.

use crate::support::*;
use mast_core::codec::PacketType;
use mast_tests::nats::Servers;
use mast_tests::{Broker, Connect, raw};

const SMALL_STORE: &str = "[store]\nmax_bytes = '16MiB'\nsegment_size = '1MiB'\n";
const TENANTS: &str =
    "mast tenant create acme; echo pw | mast user create ann -t acme; mast tenant create bolt";
const ONLINE: &str = "mast restore backup --online --force";
const OFFLINE: &str = "mast restore backup --force -c mast.toml --data-dir data";
const MESSAGE_BYTES: usize = 100_000;

fn ann(client: &str) -> Connect {
    Connect::v5(client).login("ann", "pw")
}

/// Creates the tenants, and queues `count` messages in acme.
fn fill(broker: &Broker, count: usize, bytes: usize) {
    sh(broker, TENANTS);
    let mut device = ann("device").persistent().open(broker);
    device.subscribe("t", 1);
    device.disconnect();
    let mut writer = ann("writer").open(broker);
    for _ in 0..count {
        assert_eq!(writer.publish("t", "x".repeat(bytes), 1), 0);
    }
}

fn expect_queue(broker: &Broker, count: usize) {
    let mut device = ann("device").persistent().open(broker);
    device.messages(count);
    device.assert_quiet();
}

#[test]
fn a_tenant_that_fills_most_of_the_store_is_restored_over_itself_online() {
    let broker = Broker::with(SMALL_STORE);
    fill(&broker, 105, MESSAGE_BYTES);
    sh(&broker, &format!("mast backup backup -t acme; {ONLINE}"));
    expect_queue(&broker, 105);
}

#[test]
fn a_tenant_that_fills_most_of_the_store_is_restored_over_itself_offline() {
    let mut broker = Broker::with(SMALL_STORE);
    fill(&broker, 105, MESSAGE_BYTES);
    sh(&broker, "mast backup backup -t acme");
    assert!(broker.terminate().success());
    sh(&broker, OFFLINE);
    broker.launch();
    expect_queue(&broker, 105);
    broker.until("the old messages to be freed", || {
        ann("writer").open(&broker).publish("t", "x".repeat(MESSAGE_BYTES), 1) == 0
    });
}

/// Restores the source's acme over that of a target, online and offline.
fn expect_refusal(source: &Broker, mut target: Broker, cause: &str) {
    sh(source, &format!("mast backup {}/backup -t acme", target.dir().display()));
    fill(&target, 3, 1);
    assert_contains(&sh_fails(&target, ONLINE), &[cause, "nothing was changed"]);
    assert!(target.terminate().success());
    assert_contains(&sh_fails(&target, OFFLINE), &[cause, "nothing was written"]);
    target.launch();
    expect_queue(&target, 3);
}

#[test]
fn a_backup_that_does_not_fit_into_the_store_changes_nothing() {
    let source = Broker::start();
    fill(&source, 62, 1_000_000);
    let servers = Servers::start(1);
    expect_refusal(&source, edge(&servers, "a", 8, "max_bytes = '64MiB'"), "raise cluster.max_bytes");
}

#[test]
fn a_message_that_is_too_large_for_the_store_changes_nothing() {
    let source = Broker::start();
    fill(&source, 1, 800_000);
    expect_refusal(&source, Broker::with(SMALL_STORE), "on the topic t is too large");
}

#[test]
fn many_subscriptions_are_restored_without_refusing_another_tenant() {
    let source = Broker::start();
    sh(&source, TENANTS);
    for device in 0..100 {
        let filters = Vec::from_iter((0..400).map(|number| format!("to/{device}/{number}")));
        // Retain Handling 2 spares the source a scan for each.
        let filters = Vec::from_iter(filters.iter().map(|filter| (filter.as_bytes(), 0x21)));
        let mut client = ann(&format!("device{device}")).persistent().open(&source);
        client.send_bytes(&raw::subscribe(0x82, 1, Some(&[]), &filters));
        client.expect(PacketType::SubAck);
        client.disconnect();
    }
    let target = Broker::with("[limits]\nmemory_budget = '96MiB'\n");
    sh(&source, &format!("mast backup {}/backup -t acme", target.dir().display()));
    sh(&target, ONLINE);
    assert!(!target.log().contains("memory: "), "{}", target.log());
    ann("writer").open(&target).publish("to/99/399", "restored", 1);
    assert_eq!(ann("device99").persistent().open(&target).message().text(), "restored");
}
