//! Checks that the topic indexes' memory estimates match their real allocations. This is a separate binary, because it
//! counts all allocations of its process.
#![expect(unsafe_code, reason = "counts allocations")]

use mast_core::topic::{RetainedIndex, Subscriber, TopicIndex};
use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

struct Counting;

static HEAP: AtomicUsize = AtomicUsize::new(0);

// SAFETY: everything is done by the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        HEAP.fetch_add(layout.size(), Relaxed);
        unsafe { System.alloc(layout) }
    }
    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        HEAP.fetch_sub(layout.size(), Relaxed);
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
    let before = HEAP.load(Relaxed);
    let table = build();
    let allocated = HEAP.load(Relaxed) - before;
    assert!(
        estimate(&table).abs_diff(allocated) <= allocated / precision,
        "{what}: estimated {}, allocated {allocated}",
        estimate(&table)
    );
}

/// This is a single test, so that nothing else allocates concurrently.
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
