//! A step of a shard does a bounded amount of work whatever a tenant requests, and tenants take turns at the rest.

use crate::shard_support::{Client, Node, packet, text};
use mast_core::codec::Version;
use mast_core::ids::TenantId;
use mast_core::settings::{OfflineLimits, Settings, WhenFull};
use mast_core::shard::Census;
use mast_core::sys::Drop;
use mast_core::tenant::registry::Registry;

const NOISY: TenantId = TenantId(0);
const QUIET: TenantId = TenantId(1);
const RETAINED: u8 = 0x31;
const STEP_BUDGET: u32 = 64;

fn node(shards: u16, step_budget: u32) -> Node {
    let mut node = Node::new(shards, Settings { step_budget, ..Settings::default() });
    node.tenancy.registry = Registry::new(&["noisy", "quiet"]).expect("valid names");
    node.restart_with_tenancy();
    node
}

fn connect(node: &mut Node, tenant: TenantId, id: &str) -> Client {
    node.tenant = tenant;
    node.connect(Version::V5, id, 0)
}

fn connect_on(node: &mut Node, tenant: TenantId, prefix: &str, shard: u16) -> Client {
    let mut clients = (0..).map(|n| connect(node, tenant, &format!("{prefix}-{n}")));
    clients.find(|client| client.shard == shard).expect("a client ID for each shard")
}

fn subscribe_packet(filters: impl Iterator<Item = String>) -> Vec<u8> {
    let filters: Vec<u8> = filters.flat_map(|filter| [text(&filter), vec![0]].concat()).collect();
    packet(0x82, &[&[0, 1, 0], &filters])
}

/// Publishes to `t` whose payloads count from 0.
fn burst(first_byte: u8, count: usize) -> Vec<u8> {
    (0..count).flat_map(|n| packet(first_byte, &[&text("t"), &[0], n.to_string().as_bytes()])).collect()
}

fn subscribers(node: &mut Node, tenant: TenantId, count: usize) -> Vec<Client> {
    let subscriber = |n| {
        let client = connect_on(node, tenant, &format!("s{n}"), 0);
        node.subscribe(client, "t", 0);
        client
    };
    (0..count).map(subscriber).collect()
}

fn finish(node: &mut Node) {
    node.single_steps = false;
    node.step();
}

#[test]
fn a_step_copies_a_bounded_number_of_bytes_into_output_buffers() {
    let mut node = node(1, 4096);
    let (clients, publisher) = (subscribers(&mut node, NOISY, 250), connect(&mut node, NOISY, "p"));
    node.stalled.extend(&clients);
    let buffered = |node: &mut Node| clients.iter().map(|client| node.buffered_bytes(*client)).sum::<usize>();
    node.single_steps = true;
    node.send(publisher, &packet(0x30, &[&text("t"), &[0], &[b'x'; 1000]]).repeat(60));
    // The input and the poll after it each do a step's work.
    assert!(buffered(&mut node) < 10 << 20, "{}", buffered(&mut node));
    finish(&mut node);
    assert!(buffered(&mut node) > 250 * 60 * 1000);
}

#[test]
fn scans_that_match_nothing_delay_another_tenants_scan_by_a_few_steps() {
    for (shards, noisy_shard) in [(1, 0), (2, 0), (2, 1)] {
        let mut node = node(shards, 4096);
        let noisy = connect_on(&mut node, NOISY, "c", noisy_shard);
        let quiet = connect_on(&mut node, QUIET, "c", noisy_shard);
        for n in 0..5000 {
            node.publish_with(noisy, RETAINED, &format!("r/{n}/x"), b"x");
        }
        node.publish_with(quiet, RETAINED, "state", b"on");
        node.single_steps = true;
        node.send(noisy, &subscribe_packet((0..300).map(|n| format!("r/+/n{n}"))));
        node.send(quiet, &subscribe_packet(["state".to_owned()].into_iter()));
        (0..10).for_each(|_| node.step());
        assert_eq!(node.messages(quiet), ["on"]);
        let unfinished: usize = node.census().iter().map(|census| census.scans).sum();
        assert!(unfinished > 150, "{unfinished} scans are left");
    }
}

#[test]
fn a_burst_to_many_subscribers_is_delivered_in_bounded_steps_and_in_order() {
    // From the same shard, from another shard, and from the store.
    for (publisher_shard, first_byte) in [(0, 0x30), (1, 0x30), (1, RETAINED)] {
        let mut node = node(2, STEP_BUDGET);
        let subscribers = subscribers(&mut node, NOISY, 50);
        let publisher = connect_on(&mut node, NOISY, "p", publisher_shard);
        node.pause_mailbox(0);
        node.single_steps = publisher_shard == 0;
        node.send(publisher, &burst(first_byte, 200));
        node.single_steps = true;
        node.resume_mailbox_in_one_batch(0);
        let delivered = node.counters()[0].publish_out;
        assert!((1..2000).contains(&delivered), "{delivered} deliveries");
        finish(&mut node);
        let all: Vec<String> = (0..200).map(|n| n.to_string()).collect();
        subscribers.into_iter().for_each(|client| assert_eq!(node.messages(client), all));
    }
}

#[test]
fn a_queued_burst_delays_no_other_tenant_and_stays_before_its_own_stored_messages() {
    let mut node = node(2, STEP_BUDGET);
    let (flooded, receiver) = (subscribers(&mut node, NOISY, 50)[0], subscribers(&mut node, QUIET, 1)[0]);
    let [noisy, quiet] = [NOISY, QUIET].map(|tenant| connect_on(&mut node, tenant, "p", 1));
    node.pause_mailbox(0);
    node.send(noisy, &burst(0x30, 2000));
    node.send(quiet, &[burst(0x30, 1), burst(RETAINED, 1)].concat());
    node.single_steps = true;
    (0..100).for_each(|_| node.step());
    assert_eq!(node.messages(receiver).len(), 2);
    assert!(node.counters()[0].publish_out < 50 * 1000, "{} deliveries", node.counters()[0].publish_out);
    node.send(noisy, &packet(RETAINED, &[&text("t"), &[0], b"2000"]));
    finish(&mut node);
    assert_eq!(node.messages(flooded), Vec::from_iter((0..=2000).map(|n| n.to_string())));
}

#[test]
fn a_tenant_with_many_bursting_connections_gets_no_more_turns_than_another() {
    let mut node = node(1, STEP_BUDGET);
    subscribers(&mut node, NOISY, 50);
    let receiver = subscribers(&mut node, QUIET, 50)[0];
    let noisy: Vec<Client> = (0..20).map(|n| connect(&mut node, NOISY, &format!("p{n}"))).collect();
    let quiet = connect(&mut node, QUIET, "p");
    node.single_steps = true;
    noisy.into_iter().for_each(|client| node.send(client, &burst(0x30, 200)));
    node.send(quiet, &burst(0x30, 40));
    (0..8).for_each(|_| node.step());
    assert_eq!(node.messages(receiver).len(), 40);
    assert!(node.counters()[0].publish_in < 1000, "{} publishes", node.counters()[0].publish_in);
}

#[test]
fn pipelined_subscribes_are_handled_in_bounded_steps() {
    let mut node = node(1, STEP_BUDGET);
    let client = connect(&mut node, NOISY, "c");
    let packets = (0..50).flat_map(|n| subscribe_packet((0..25).map(|m| format!("{n}/{m}"))));
    node.single_steps = true;
    node.send(client, &packets.collect::<Vec<u8>>());
    let first = node.take(client).len();
    assert!((1..5).contains(&first), "{first} SUBACKs");
    finish(&mut node);
    assert_eq!(first + node.take(client).len(), 50);
}

#[test]
fn a_packet_with_very_many_filters_is_handled_in_bounded_steps_and_acknowledged_once() {
    let subscriptions = |node: &Node| node.census().iter().map(|census| census.subscriptions).sum::<u64>();
    for (shards, expiry) in [(1, 0), (1, 1000), (2, 0), (2, 1000)] {
        let mut node = node(shards, STEP_BUDGET);
        node.reconfigure(Settings { max_filters_per_subscribe: 900, ..node.settings.clone() });
        let client = node.connect(Version::V5, "c", expiry);
        node.publish_with(client, RETAINED, "t/500", b"kept");
        let filters = || (0..1000).map(|n| if n % 100 == 7 { format!("#/{n}") } else { format!("t/{n}") });
        let codes = |accepted, beyond_limit| {
            let code = |n| {
                if n % 100 == 7 {
                    0x8F
                } else if n < 900 {
                    accepted
                } else {
                    beyond_limit
                }
            };
            (0..1000).map(code).collect::<Vec<u8>>()
        };

        node.single_steps = true;
        node.send(client, &[subscribe_packet(filters()), vec![0xC0, 0]].concat());
        (0..3).for_each(|_| node.step());
        // This store completes each part's commit at once, and that input starts another step.
        let is_stored = expiry > 0;
        assert!(is_stored || (1..450).contains(&subscriptions(&node)), "{}", subscriptions(&node));
        finish(&mut node);
        let mut granted = codes(0, 0x97);
        granted[907] = 0x97;
        let mut got = node.take(client);
        got.retain(|packet| packet != &[0xD0, 0]);
        assert_eq!(
            got,
            [packet(0x90, &[&[0, 1, 0], &granted]), packet(RETAINED, &[&text("t/500"), &[0], b"kept"])]
        );

        node.single_steps = true;
        node.send(
            client,
            &packet(0xA2, &[&[0, 2, 0], &filters().flat_map(|f| text(&f)).collect::<Vec<u8>>()]),
        );
        assert!(is_stored || subscriptions(&node) > 450);
        finish(&mut node);
        assert_eq!(node.take(client), [packet(0xB0, &[&[0, 2, 0], &codes(0, 0x11)])]);
        assert_eq!(subscriptions(&node), 0);
    }
}

#[test]
fn deep_filters_fill_a_session_before_its_count_does() {
    let mut node = node(1, 4096);
    node.reconfigure(Settings {
        max_filters_per_session: 5000,
        max_packet: 4 << 20,
        ..node.settings.clone()
    });
    let mut subscribe = |levels: usize| {
        let client = connect(&mut node, NOISY, &format!("c{levels}"));
        node.send(client, &subscribe_packet((0..5000).map(|n| format!("{}{n}/#", "t/".repeat(levels)))));
        let suback = node.take(client).remove(0);
        let (head, codes) = suback.split_at(suback.len() - 5000);
        assert!(codes.is_sorted() && codes.iter().all(|code| [0, 0x97].contains(code)));
        let names_limit =
            String::from_utf8_lossy(head).matches("limits.max_subscriptions_per_session").count();
        (codes.partition_point(|code| *code == 0), names_limit)
    };
    assert_eq!(subscribe(10), (5000, 0));
    let (granted, names_limit) = subscribe(120);
    assert!((1000..1500).contains(&granted) && names_limit == 1, "{granted}, {names_limit}");
}

#[test]
fn a_connection_that_closes_during_a_large_subscribe_leaves_nothing_behind() {
    let mut node = node(2, STEP_BUDGET);
    let client = connect(&mut node, NOISY, "c");
    node.single_steps = true;
    node.send(client, &subscribe_packet((0..1000).map(|n| format!("t/{n}"))));
    (0..3).for_each(|_| node.step());
    node.drop_socket(client);
    finish(&mut node);
    assert_eq!(node.census(), [Census::default(), Census::default()]);
}

#[test]
fn an_unsubscribe_of_many_filters_sends_one_message_to_each_shard() {
    let mut node = node(4, 4096);
    let client = connect(&mut node, NOISY, "c");
    node.send(client, &subscribe_packet((0..500).map(|n| format!("t/{n}"))));
    node.longest_step = 0;
    let filters: Vec<u8> = (0..500).flat_map(|n| text(&format!("t/{n}"))).collect();
    node.send(client, &packet(0xA2, &[&[0, 2, 0], &filters]));
    assert!(node.longest_step < 10, "{} effects in one step", node.longest_step);
    assert!(node.census().iter().all(|census| census.remote_interest == 0));
}

#[test]
fn sessions_that_expire_together_end_in_bounded_steps() {
    let mut node = node(1, STEP_BUDGET);
    for n in 0..200 {
        let client = node.connect(Version::V5, &format!("c{n}"), 1);
        node.drop_socket(client);
    }
    node.stall(2000);
    (node.single_steps, node.store_unresponsive) = (true, true);
    node.step();
    assert!((100..200).contains(&node.census()[0].sessions), "{:?}", node.census());
    finish(&mut node);
    assert_eq!(node.census()[0].sessions, 0);
}

#[test]
fn sessions_and_groups_stored_on_one_shard_resume_when_their_tenant_is_spread() {
    let mut node = node(4, 4096);
    node.tenancy.registry = Registry::placed(&[("noisy", false)]).expect("a valid name");
    node.restart_with_tenancy();
    let publisher = connect(&mut node, NOISY, "p");
    let filter = |n| if n % 2 == 0 { "t".to_owned() } else { format!("$share/g{n}/t") };
    for n in 0..12 {
        let client = node.connect(Version::V5, &format!("c{n}"), 1000);
        node.subscribe(client, &filter(n), 1);
        node.drop_socket(client);
    }
    node.publish(publisher, "t", b"before", 1);
    node.advance_ms(3000);
    node.tenancy.registry = Registry::placed(&[("noisy", true)]).expect("a valid name");
    node.restart_with_tenancy();
    assert!(node.census().iter().filter(|census| census.sessions > 0).count() > 1);
    let publisher = connect(&mut node, NOISY, "p");
    node.publish(publisher, "t", b"after", 1);
    for n in 0..12 {
        let client = node.connect(Version::V5, &format!("c{n}"), 1000);
        assert_eq!(node.messages(client), ["before", "after"], "{}", filter(n));
    }
}

#[test]
fn the_low_water_mark_of_many_sessions_takes_several_steps() {
    let mut node = node(1, STEP_BUDGET);
    enroll(&mut node, 5 * STEP_BUDGET);
    let publisher = connect(&mut node, NOISY, "p");
    node.publish(publisher, "d/0", b"command", 1);
    node.advance_ms(5200);
    assert!(node.floors.is_empty());
    node.advance_ms(1000);
    assert!(node.floors.contains_key(&(0, NOISY)));
    let needs = node.shards[0].take_log_needs().expect("the needs");
    assert_eq!(needs.tenants[&NOISY].sessions.len(), 5 * STEP_BUDGET as usize);
}

/// Offline devices, each with a subscription of its own.
fn enroll(node: &mut Node, count: u32) {
    for n in 0..count {
        let client = node.connect(Version::V5, &format!("d{n}"), 3600);
        node.subscribe(client, &format!("d/{n}"), 1);
        node.drop_socket(client);
    }
}

#[test]
fn new_backlog_limits_reach_many_offline_sessions_in_several_steps() {
    let mut node = node(1, 4096);
    enroll(&mut node, 1200);
    node.advance_ms(2000);
    let filters = |node: &Node| node.census()[0].filters;
    for (when_full, expected) in [(WhenFull::RefuseNew, 2400), (WhenFull::DropOldest, 1200)] {
        let offline = OfflineLimits { when_full, ..Settings::default().offline };
        node.reconfigure(Settings { offline, ..Settings::default() });
        assert!((1201..2400).contains(&filters(&node)), "{}", filters(&node));
        node.advance_ms(1000);
        assert_eq!(filters(&node), expected);
    }
}

#[test]
fn an_expired_message_is_found_behind_more_sessions_than_one_step_searches() {
    let mut node = node(1, 4096);
    enroll(&mut node, 4200);
    node.tenant = QUIET;
    let device = node.connect(Version::V5, "device", 3600);
    node.subscribe(device, "t", 1);
    node.drop_socket(device);
    let publisher = connect(&mut node, QUIET, "p");
    node.send(publisher, &packet(0x32, &[&text("t"), &[0, 1], &[5, 0x02, 0, 0, 0, 1], b"stale"]));
    node.advance_ms(6000);
    assert_eq!(node.counters()[0].drops[Drop::Expired as usize], 1);
}
