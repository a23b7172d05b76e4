//! Damages the checkpoint and the journal in many places. Damaged data is never served, and a salvage loses as little
//! as possible.

use mast_core::store::port::Expect;
use mast_store::files::Files;
use mast_store::files::fault::FaultFiles;
use mast_store::salvage::{SalvageReport, salvage};
use mast_tests::contract::{ACME, StoreDriver, StoreUnderTest, logged, message, put, retained};
use mast_tests::store::history::{Image, crash_options, read_image};
use mast_tests::store::{Inline, TestClock};
use std::sync::Arc;

fn image(disk: &FaultFiles) -> Option<Image> {
    let clock = TestClock::at(1000);
    read_image(&disk.copy(), &crash_options(&clock), &clock).ok()
}

fn salvaged(from: &FaultFiles) -> (Image, SalvageReport) {
    let to = FaultFiles::new(64 << 20);
    let (source, target): (Arc<dyn Files>, Arc<dyn Files>) = (Arc::new(from.clone()), Arc::new(to.clone()));
    let report = salvage(&source, &target, 99).expect("damage alone is no error");
    (image(&to).expect("the copy opens"), report)
}

/// Builds a store whose checkpoint has two versions of each record. With `keep_journal`, a queued message prevents
/// trimming of the journal.
fn stored(keep_journal: bool) -> FaultFiles {
    let clock = TestClock::at(1000);
    let mut b = StoreDriver::new(Inline::on(FaultFiles::new(64 << 20), crash_options(&clock), clock, false));
    for version in ["old", "new"] {
        let value = version.repeat(100);
        for n in 0..20 {
            let topic = message(ACME, &format!("t/{n}"), value.as_bytes());
            b.done(vec![put(&format!("k{n}"), &value, Expect::Any), retained(topic)]);
        }
        if keep_journal {
            b.done(vec![logged(message(ACME, "t", b"x"))]);
        }
        assert!(b.store.running().checkpoint());
    }
    if !keep_journal {
        b.store.reopen();
        b.store.clock.set(10_000);
        b.store.running().tick();
    }
    b.store.files.copy()
}

/// Counts the missing keys and retained messages, and asserts that the others are up to date.
fn missing(intact: &Image, found: &Image) -> usize {
    assert!(found.keys.iter().all(|(key, value)| intact.keys.get(key) == Some(value)));
    assert!(found.retained.iter().all(|(topic, value)| intact.retained.get(topic) == Some(value)));
    intact.keys.len() + intact.retained.len() - found.keys.len() - found.retained.len()
}

/// Offsets of the checkpoint's pages that were ever written.
fn pages(disk: &FaultFiles) -> Vec<u64> {
    let (file, mut head) = (disk.open("state.redb").expect("a checkpoint"), [0; 4]);
    let offsets = (0..file.len().expect("a length")).step_by(4096);
    offsets.filter(|at| file.read_at(&mut head, *at).is_ok() && head != [0; 4]).collect()
}

#[test]
fn a_flipped_bit_in_the_checkpoint_is_never_served_and_costs_at_most_one_record() {
    let disk = stored(false);
    let (intact, mut lost) = (image(&disk).expect("the store opens"), 0);
    let within =
        if std::env::var_os("MAST_EVERY_BYTE").is_some() { Vec::from_iter(0..400) } else { vec![2, 9, 300] };
    for offset in pages(&disk).into_iter().flat_map(|page| within.iter().map(move |at| page + at)) {
        let disk = disk.copy();
        disk.flip("state.redb", offset, 0).expect("a byte");
        if let Some(found) = image(&disk) {
            assert_eq!(found, intact, "{offset}");
            continue;
        }
        let (found, report) = salvaged(&disk);
        let count = missing(&intact, &found);
        assert!(count <= report.damaged.len() && count <= 1, "{offset}: {count} missing, {report:?}");
        lost += count;
    }
    assert!(lost > 0, "no value was hit");
}

#[test]
fn salvage_reports_a_zeroed_checkpoint_page_and_restores_it_if_the_journal_is_complete() {
    for keep_journal in [false, true] {
        let disk = stored(keep_journal);
        let (intact, mut lost) = (image(&disk).expect("the store opens"), 0);
        for page in pages(&disk) {
            let disk = disk.copy();
            disk.open("state.redb").and_then(|file| file.write_at(&[0; 4096], page)).expect("a write");
            if image(&disk).is_none_or(|found| found != intact) {
                let (found, report) = salvaged(&disk);
                let count = missing(&intact, &found);
                assert!(count == 0 || !report.damaged.is_empty(), "{page}: {report:?}");
                lost += count;
            }
        }
        assert_eq!(lost == 0, keep_journal);
    }
}

#[test]
fn salvage_recovers_a_commit_with_a_damaged_header() {
    let disk = stored(true);
    let intact = image(&disk).expect("the store opens");
    let segment =
        disk.list().expect("a list").into_iter().find(|name| name.ends_with(".seg")).expect("a segment");
    disk.remove("state.redb").expect("a checkpoint");
    for field in [0, 8, 12, 16] {
        let disk = disk.copy();
        disk.flip(&segment, 4096 + field, 0).expect("a byte");
        assert_eq!(salvaged(&disk).0, intact, "{field}");
    }
}
