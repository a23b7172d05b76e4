//! mast's own retention counts only the time in which a client could connect. The broker runs with libfaketime.

use crate::support::{set_clock, sh, use_fake_clock};
use mast_core::codec::Property;
use mast_tests::nats::Servers;
use mast_tests::{Api, Broker, Connect};
use rustix::process::Signal;
use std::time::Duration;

const DAY: i64 = 86_400;
const CLUSTER: &str = "[node]\nshards = 8\n[cluster]\ntrim_interval = '1s'\n";

fn start_at(offset: i64, config: &str) -> Broker {
    let mut broker = Broker::prepared();
    use_fake_clock(&mut broker);
    broker.configure(&format!("[node]\nshards = 8\n{config}"));
    set_clock(&broker, offset);
    broker.launch();
    broker
}

fn restart_at(broker: &mut Broker, offset: i64) {
    broker.kill();
    set_clock(broker, offset);
    broker.launch();
}

/// The clients whose sessions end only by mast's own retention.
fn without_own_expiry() -> [Connect; 2] {
    [Connect::v311("old").resume(), Connect::v5("endless").resume().prop(Property::SessionExpiry(u32::MAX))]
}

/// Its interval is as long as the default lifetime.
fn with_own_expiry() -> Connect {
    Connect::v5("timed").resume().prop(Property::SessionExpiry(7 * DAY as u32))
}

fn fill(broker: &Broker) {
    for connect in without_own_expiry().into_iter().chain([with_own_expiry()]) {
        let mut client = connect.open(broker);
        client.subscribe("m", 1);
        client.disconnect();
    }
    let api = Api::bootstrap(broker);
    for id in ["old", "endless", "timed"] {
        let path = format!("/api/v1/tenants/default/sessions/{id}");
        broker.until("the disconnect", || api.get(&path).ok()["away_since"].is_u64());
    }
    let mut publisher = broker.client("");
    for n in 0..10 {
        publisher.publish("m", n.to_string(), 1);
    }
}

fn await_trim(broker: &Broker) {
    let api = Api::bootstrap(broker);
    sh(broker, "mast stream create brief brief --keep 1s");
    broker.client("").publish("brief", "x", 1);
    broker.until("a trim", || api.get("/api/v1/tenants/default/streams/brief").ok()["messages"] == 0);
    sh(broker, "mast stream delete brief");
}

fn assert_queue_kept(broker: &Broker, connect: &Connect) {
    let mut client = connect.open(broker);
    assert!(client.connack().session_present());
    for n in 0..10 {
        assert_eq!(client.message().text(), n.to_string());
    }
}

fn assert_only_own_expiry_applied(broker: &Broker) {
    await_trim(broker);
    for connect in without_own_expiry() {
        assert_queue_kept(broker, &connect);
    }
    assert!(!with_own_expiry().open(broker).connack().session_present());
}

#[test]
fn a_node_that_was_off_for_eight_days_keeps_its_queues() {
    let mut broker = start_at(0, "");
    fill(&broker);
    restart_at(&mut broker, 8 * DAY);
    // The next start must still know of the outage.
    broker.crash();
    assert_only_own_expiry_applied(&broker);
}

#[test]
fn a_cluster_that_was_off_for_eight_days_keeps_its_queues() {
    let mut broker = Broker::of_cluster(CLUSTER);
    fill(&broker);
    await_trim(&broker);
    use_fake_clock(&mut broker);
    restart_at(&mut broker, 8 * DAY);
    // The next start must still know of the outage.
    broker.crash();
    assert_only_own_expiry_applied(&broker);
}

#[test]
fn retention_continues_after_an_outage() {
    let mut broker = start_at(0, "[mqtt]\nsession_expiry_max = '3s'");
    let mut client = Connect::v311("old").resume().open(&broker);
    client.subscribe("m", 1);
    client.disconnect();
    broker.client("").publish("m", "x", 1);
    restart_at(&mut broker, 8 * DAY);
    let api = Api::bootstrap(&broker);
    broker.until("the expiry", || api.get("/api/v1/tenants/default/sessions/old").status == 404);
}

#[test]
fn a_backup_that_is_eight_days_old_restores_its_queues() {
    let source = start_at(-8 * DAY, "");
    fill(&source);
    sh(&source, "mast backup backup");
    let target = Broker::prepared();
    target.configure("[node]\nshards = 8");
    assert_only_own_expiry_applied(&crate::operations::backups::restore(&source, target));
}

#[test]
fn a_backup_that_is_eight_days_old_restores_its_queues_into_a_cluster() {
    let source = start_at(-8 * DAY, "");
    fill(&source);
    sh(&source, "mast backup backup");
    let servers = Servers::start(1);
    let target = Broker::prepared();
    target.configure(&format!(
        "{CLUSTER}role = 'edge'\nnats_sync_always = true\nnats = '{}'\nreplicas = 1\n",
        servers.urls()[0]
    ));
    assert_only_own_expiry_applied(&crate::operations::backups::restore(&source, target));
}

#[test]
fn a_suspended_tenant_keeps_its_queues_beyond_their_retention() {
    assert_suspension_keeps_queues(start_at(
        0,
        "[mqtt]\nsession_expiry_max = '5s'\n[offline]\nmax_age = '4s'",
    ));
}

#[test]
fn a_suspended_tenant_of_a_cluster_keeps_its_queues_beyond_their_retention() {
    let config = format!("{CLUSTER}[mqtt]\nsession_expiry_max = '12s'\n[offline]\nmax_age = '8s'");
    assert_suspension_keeps_queues(Broker::of_cluster(&config));
}

fn assert_suspension_keeps_queues(mut broker: Broker) {
    fill(&broker);
    sh(&broker, "mast tenant suspend default");
    let api = Api::bootstrap(&broker);
    // This client left last, and its own interval was shortened to the lifetime of the others.
    broker.until("an expiry", || api.get("/api/v1/tenants/default/sessions/timed").status == 404);
    broker.crash();
    sh(&broker, "mast tenant resume default");
    // Consecutive connections go to different edges of a cluster.
    broker.until("the resumption", || (0..2).all(|_| Connect::v5("").attempt(&broker).1.reason() == 0));
    for connect in without_own_expiry() {
        assert_queue_kept(&broker, &connect);
    }
}

#[test]
fn a_frozen_node_keeps_its_queues_beyond_their_retention() {
    let broker = start_at(0, "[mqtt]\nsession_expiry_max = '6s'\n[offline]\nmax_age = '6s'");
    assert_freeze_keeps_queues(&broker, Duration::from_secs(7));
}

#[test]
fn a_frozen_cluster_keeps_its_queues_beyond_their_retention() {
    let config = format!("{CLUSTER}[mqtt]\nsession_expiry_max = '12s'\n[offline]\nmax_age = '12s'");
    assert_freeze_keeps_queues(&Broker::of_cluster(&config), Duration::from_secs(13));
}

fn assert_freeze_keeps_queues(broker: &Broker, time: Duration) {
    fill(broker);
    let api = Api::bootstrap(broker);
    broker.signal(Signal::STOP);
    std::thread::sleep(time);
    broker.signal(Signal::CONT);
    // This client's own interval was shortened to the lifetime of the others.
    broker.until("an expiry", || api.get("/api/v1/tenants/default/sessions/timed").status == 404);
    for connect in without_own_expiry() {
        assert_queue_kept(broker, &connect);
    }
}
