//! Accumulation, reports and expiry on simulated time.

use super::accounting::{Accounting, Reading};
use super::expiry::Sweep;
use super::report::{RowId, Selection, Totals};
use bytes::Bytes;
use mast_base::model::usage::{Counts, HOUR_MS, RecordId, key_prefix};
use mast_core::ids::TenantId;
use mast_core::store::key::Key;
use std::collections::BTreeMap;

const FIRST_HOUR: u32 = 500_000;
const STEP_MS: u64 = 10_000;

#[derive(Default)]
struct Store(BTreeMap<Key, Bytes>);

impl Store {
    fn page(&self, selection: &Selection) -> (Vec<(RowId, Totals)>, bool) {
        let read = |groups: &[String]| {
            let records = groups.iter().map(|group| key_prefix(Some(group))).flat_map(|prefix| {
                self.0
                    .range(prefix.clone()..)
                    .take_while(move |(key, _)| key.as_bytes().starts_with(prefix.as_bytes()))
            });
            Ok(records.map(|(key, value)| (key.clone(), value.clone())).collect())
        };
        let page = selection.page(read).expect("readable records");
        (page.rows.into_iter().collect(), page.has_more)
    }

    fn hours(&self) -> Vec<Totals> {
        self.page(&everything(true)).0.into_iter().map(|(_, totals)| totals).collect()
    }
}

fn everything(is_hourly: bool) -> Selection {
    let hours = FIRST_HOUR..FIRST_HOUR + 48;
    Selection { hours, is_hourly, tenant: None, created: None, after: None, limit: usize::MAX }
}

/// A process whose tenants all have the same usage.
struct Node {
    accounting: Accounting,
    now_ms: u64,
    tenants: u32,
    counts: Counts,
}

impl Node {
    fn start(node: u32, writer: u64, minute: u64) -> Node {
        let now_ms = u64::from(FIRST_HOUR) * HOUR_MS + minute * 60_000;
        Node {
            accounting: Accounting::new(node, writer << 32),
            now_ms,
            tenants: 1,
            counts: Counts::default(),
        }
    }

    /// Each connection publishes one message per step.
    fn run(&mut self, minutes: u64, connections: u64, stored_bytes: u64) {
        for _ in 0..minutes * 60_000 / STEP_MS {
            self.now_ms += STEP_MS;
            self.counts.connection_millis += connections * STEP_MS;
            self.counts.messages_in += connections;
            let reading =
                Reading { counts: self.counts, connections, peak_connections: connections, stored_bytes };
            let readings = (0..self.tenants).map(|id| (TenantId(id), reading)).collect();
            self.accounting
                .add_sample(self.now_ms + 3, &readings, |id| Some((format!("tenant-{:05}", id.0), 7)));
        }
    }

    /// Returns the bytes written.
    fn save(&mut self, store: &mut Store) -> usize {
        let records = self.accounting.unsaved();
        store.0.extend(records.iter().map(|(id, value)| (id.key(), value.clone())));
        self.accounting.saved(&records);
        records.iter().map(|(_, value)| value.len()).sum()
    }
}

fn totals(
    connection_minutes: u64,
    peak_connections: u64,
    peak_storage: u64,
    storage_byte_hours: u64,
) -> Totals {
    let counts = Counts {
        connection_millis: connection_minutes * 60_000,
        messages_in: connection_minutes * 6,
        ..Counts::default()
    };
    Totals { counts, peak_connections, peak_storage, storage_byte_hours }
}

#[test]
fn usage_is_divided_at_whole_hours() {
    let (mut store, mut node) = (Store::default(), Node::start(0, 1, 30));
    node.run(60, 2, 1200);
    node.run(30, 5, 2400);
    node.save(&mut store);
    assert_eq!(store.hours(), [totals(60, 2, 1200, 600), totals(210, 5, 2400, 1800)]);
    assert_eq!(store.page(&everything(false)).0[0].1, totals(270, 5, 2400, 2400));
}

#[test]
fn a_restart_and_a_repeated_commit_count_nothing_twice() {
    let (mut store, mut first) = (Store::default(), Node::start(0, 1, 0));
    first.run(10, 3, 1200);
    // The commit is applied, but its result is lost.
    store.0.extend(first.accounting.unsaved().into_iter().map(|(id, value)| (id.key(), value)));
    assert_eq!(first.accounting.first_unsaved_hour(), Some(FIRST_HOUR));
    first.run(12, 3, 1200);
    first.save(&mut store);
    assert_eq!(first.accounting.first_unsaved_hour(), None);
    let mut second = Node::start(0, 2, 22);
    second.run(38, 3, 1200);
    second.save(&mut store);
    assert_eq!(store.hours(), [totals(180, 3, 1200, 1200)]);
}

#[test]
fn edges_add_up_but_moved_clients_and_shared_storage_count_once() {
    let (mut store, mut failing, mut other) = (Store::default(), Node::start(1, 1, 0), Node::start(2, 2, 0));
    failing.run(20, 4, 1200);
    failing.save(&mut store);
    other.run(20, 3, 1200);
    other.run(40, 6, 1200);
    other.save(&mut store);
    assert_eq!(store.hours(), [totals(80 + 60 + 240, 7, 1200, 1200)]);
}

#[test]
fn a_clock_that_steps_back_adds_to_the_earlier_hour() {
    let (mut store, mut node) = (Store::default(), Node::start(0, 1, 0));
    node.run(70, 2, 1200);
    node.save(&mut store);
    node.now_ms -= 30 * 60_000;
    node.run(5, 2, 1200);
    node.save(&mut store);
    assert_eq!(store.hours(), [totals(130, 2, 1200, 1200), totals(20, 2, 1200, 200)]);
}

#[test]
fn idle_tenants_cause_no_writes() {
    let (mut store, mut node) = (Store::default(), Node::start(0, 1, 0));
    node.run(1, 1, 0);
    assert!(node.save(&mut store) > 0);
    node.run(180, 0, 0);
    assert_eq!(node.save(&mut store), 0);
}

#[test]
fn ten_thousand_active_tenants_need_less_than_half_a_megabyte_per_save() {
    let (mut store, mut node) = (Store::default(), Node { tenants: 10_000, ..Node::start(0, 1, 0) });
    node.run(1, 100, 1 << 20);
    let written = node.save(&mut store);
    assert!(written < 500_000, "{written}");
    assert_eq!(store.hours().len(), 10_000);
}

#[test]
fn pages_return_each_usage_row_once_and_in_full() {
    let (mut store, mut node) = (Store::default(), Node { tenants: 20, ..Node::start(0, 1, 0) });
    node.run(180, 1, 0);
    node.save(&mut store);
    for (is_hourly, count) in [(true, 60), (false, 20)] {
        let (mut selection, mut rows) = (Selection { limit: 7, ..everything(is_hourly) }, Vec::new());
        loop {
            let (page, has_more) = store.page(&selection);
            selection.after = page.last().map(|(id, _)| id.clone());
            rows.extend(page);
            if !has_more {
                break;
            }
        }
        assert_eq!((rows.len(), &rows), (count, &store.page(&everything(is_hourly)).0));
    }
}

#[test]
fn records_that_cannot_be_stored_are_bounded_and_counted() {
    let mut accounting = Accounting::new(0, 0);
    let readings = BTreeMap::from([(TenantId(0), Reading { stored_bytes: 1, ..Reading::default() })]);
    for hour in 1..=20 {
        accounting.add_sample(hour * HOUR_MS + STEP_MS, &readings, |_| Some(("x".repeat(1 << 20), 0)));
    }
    assert_eq!(
        (accounting.unsaved().len(), accounting.discarded(), accounting.first_unsaved_hour()),
        (7, 13, Some(14))
    );
}

#[test]
fn a_sweep_deletes_only_the_oldest_expired_hour() {
    let key = |hour| RecordId { hour, bucket: 0, node: 0, writer: 0 }.key();
    let sweep = |hours: &[u32]| {
        let mut sweep = Sweep::new(100..=200);
        hours.iter().all(|hour| sweep.visit(key(*hour)));
        sweep.finish()
    };
    assert_eq!(sweep(&[900, 98, 98, 99, 100]), (98, vec![key(98), key(98)]));
    assert_eq!(sweep(&[100, 101]), (100, Vec::new()));
}
