//! Checks memory estimates and the growth of work against real allocations. This is a separate binary, because it replaces
//! the allocator.
#![expect(unsafe_code, reason = "counts allocations")]

#[allow(dead_code, unused_imports, reason = "the other test binary uses the rest")]
mod shard_support;

use mast_core::admin_request::inspect::{Inspected, Inspection};
use mast_core::admin_request::{AdminRequest, AdminResponse};
use mast_core::codec::Version;
use mast_core::declared::StreamPolicy;
use mast_core::ids::TenantId;
use mast_core::policy::{History, TenantPolicy};
use mast_core::settings::Settings;
use mast_core::sys::Drop;
use mast_core::tenant::limits::{Limit, Limits, TenantLimits};
use mast_core::topic::{RetainedIndex, Subscriber, TopicIndex};
use shard_support::{Node, packet, text};
use std::alloc::{GlobalAlloc, Layout, System};
use std::assert_matches;
use std::cell::Cell;

struct Counting;

thread_local! {
    /// It starts high, because a thread also frees what another has allocated.
    static HEAP: Cell<usize> = const { Cell::new(usize::MAX / 2) };
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
    /// In bytes, including those that were freed.
    static ALLOCATED: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: everything is done by the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        HEAP.set(HEAP.get() + layout.size());
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        ALLOCATED.set(ALLOCATED.get() + layout.size());
        unsafe { System.alloc(layout) }
    }
    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        HEAP.set(HEAP.get() - layout.size());
        unsafe { System.dealloc(at, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[derive(Clone, Copy, Debug)]
struct Sub(u32);

impl Subscriber for Sub {
    type Key = u32;
    fn key(&self) -> u32 {
        self.0
    }
}

/// Builds the filter for a number.
type MakeFilter = fn(u32) -> String;

/// Builds a table and asserts that its estimate is within one part in `precision` of the memory allocated.
fn compare<T>(what: &str, precision: usize, build: impl Fn() -> T, estimate: impl Fn(&T) -> usize) {
    let before = HEAP.get();
    let table = build();
    let allocated = HEAP.get() - before;
    assert!(
        estimate(&table).abs_diff(allocated) <= allocated / precision,
        "{what}: estimated {}, allocated {allocated}",
        estimate(&table)
    );
}

#[test]
fn index_memory_estimates_match_real_allocations() {
    let filters: [(&str, MakeFilter, u32); 5] = [
        ("short filters", |n| format!("site/{n}"), 1),
        ("long filters", |n| format!("a/site/with/a/name/that/is/very/long/indeed/{n}"), 1),
        ("wildcards", |n| format!("site/{n}/+"), 1),
        ("wildcards with long levels", |n| format!("a-level-with-a-name-that-is-very-long-indeed-{n}/#"), 1),
        ("few filters of many", |n| format!("{}", n % 8), 2000),
    ];
    for (what, filter, subscribers) in filters {
        let build = || {
            let mut index = TopicIndex::new(1);
            for n in 0..20_000 {
                index.insert(&filter(n), Sub(n % (8 * subscribers)));
            }
            index
        };
        compare(what, 20, build, TopicIndex::heap_bytes);
    }
    let build = || {
        let mut index = RetainedIndex::new(1);
        for n in 0..20_000u32 {
            // Insert out of order, as clients would.
            index.set(&format!("site/{}", n * 7919 % 20_000), n);
        }
        index
    };
    // The tolerance is wider, because this estimate is less exact.
    compare("retained messages", 10, build, RetainedIndex::heap_bytes);
}

/// Creates a tenant whose client loses a message, and deletes it.
fn create_and_delete_tenant(node: &mut Node) {
    node.tenancy.registry = node.tenancy.registry.with_placed("brief", true).expect("a valid name");
    let tenant = node.tenancy.registry.id("brief").expect("the new tenant");
    node.reconfigure(node.settings.clone());
    node.tenant = tenant;
    // A Maximum Packet Size of 60 bytes.
    node.connect_props = vec![0x27, 0, 0, 0, 60];
    let client = node.connect(Version::V5, "client", 0);
    node.subscribe(client, "t", 0);
    node.publish(client, "t", &[0; 100], 0);
    node.advance_ms(100);
    node.drop_socket(client);
    node.tenancy.registry = node.tenancy.registry.without(tenant);
    node.reconfigure(node.settings.clone());
    for shard in 0..node.shards.len() as u16 {
        node.request(shard, AdminRequest::ForgetTenant { tenant });
    }
}

/// A node on which every tenant has a quota and a delivery rate.
fn node_with_limits(shards: u16) -> Node {
    let mut node = Node::new(shards, Settings::default());
    let mut limits = TenantLimits::default();
    limits.set("deliveries_per_second", Some(Limit { value: 1000, observe: false })).expect("a valid limit");
    node.tenancy.limits = Limits::shared(limits);
    node.reconfigure(node.settings.clone());
    node
}

#[test]
fn a_deleted_tenant_leaves_almost_no_memory_on_the_shards() {
    let [few, many] = [1024, 2048].map(|tenants| {
        let mut node = node_with_limits(8);
        (0..tenants).for_each(|_| create_and_delete_tenant(&mut node));
        node.advance_ms(60_000);
        let dropped = node.counters().into_iter().map(|shard| shard.drops[Drop::TooLargeForClient as usize]);
        assert_eq!(dropped.sum::<u64>(), tenants);
        // This frees the shards and the registry, but not the test node's own records.
        let before = HEAP.get();
        node.tenancy = Default::default();
        node.shards.clear();
        before - HEAP.get()
    });
    let each = many.saturating_sub(few) / 1024;
    assert!(each < 8, "{each} bytes for each deleted tenant");
}

#[test]
fn periodic_work_and_new_limits_allocate_nothing_for_deleted_tenants() {
    let [few, many] = [300, 2348].map(|tenants| {
        let mut node = node_with_limits(1);
        (0..tenants).for_each(|_| create_and_delete_tenant(&mut node));
        node.advance_ms(60_000);
        let before = ALLOCATED.get();
        node.advance_ms(60_000);
        node.request(0, AdminRequest::Inspect(Inspection::Totals));
        node.tenancy.limits = Limits::default();
        node.reconfigure(node.settings.clone());
        ALLOCATED.get() - before
    });
    assert!(many < few + 2048, "{few} and {many} bytes");
}

#[test]
fn reading_the_meters_takes_no_steps_for_deleted_tenants() {
    let mut node = node_with_limits(1);
    (0..2100).for_each(|_| create_and_delete_tenant(&mut node));
    let response = node.request(0, AdminRequest::Inspect(Inspection::Meters { from: 0 }));
    assert_matches!(response, AdminResponse::Inspected(Inspected::Meters(_, None)));
}

#[test]
fn a_shard_stops_reporting_the_low_water_mark_of_a_deleted_tenant() {
    let mut node = Node::new(1, Settings::default());
    node.tenancy.registry = node.tenancy.registry.with("brief").expect("a valid name");
    let tenant = node.tenancy.registry.id("brief").expect("the new tenant");
    node.reconfigure(Settings::default());
    node.tenancy.registry = node.tenancy.registry.without(tenant);
    node.reconfigure(Settings::default());
    node.request(0, AdminRequest::ForgetTenant { tenant });
    node.floors.clear();
    node.advance_ms(60_000);
    assert!(node.floors.contains_key(&(0, TenantId(0))));
    assert!(!node.floors.contains_key(&(0, tenant)));
}

#[test]
fn the_work_of_a_subscribe_is_linear_in_its_replays() {
    let [few, many] = [200, 2000].map(|count| {
        let mut node = Node::new(1, Settings::default());
        let mut policy = TenantPolicy::default();
        policy.declare_stream(StreamPolicy::new("t/#", 60_000), History::default());
        node.set_policy(policy);
        let client = node.connect(Version::V5, "reader", 0);
        let filters = Vec::from_iter(
            (0..count).flat_map(|n| [text(&format!("$since/earliest/t/{n}")), vec![1]].concat()),
        );
        let before = ALLOCATIONS.get();
        node.send(client, &packet(0x82, &[&[0, 1, 0], &filters]));
        assert_eq!(node.census()[0].subscriptions, count);
        ALLOCATIONS.get() - before
    });
    assert!(many < 12 * few, "{few} and {many} allocations");
}
