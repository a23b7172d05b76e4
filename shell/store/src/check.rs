//! Verifies a store without changing it. The store is opened as at startup, except that every record is read and all
//! writes stay in memory. The check therefore finds everything that would make startup fail.

use super::error::StoreError;
use super::files::overlay::OverlayFiles;
use super::files::{self, Files};
use super::options::StoreOptions;
use super::stats::Counters;
use super::tail::Discarded;
use super::{open, segment, state};
use mast_core::tenant::registry::Registry;
use mast_core::time::Wall;
use std::io;
use std::sync::Arc;

/// The result of a successful check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// The number of journal segments.
    pub segments: usize,
    /// Valid bytes in those segments.
    pub bytes: u64,
    /// The journal's last write was incomplete, which is normal after a crash.
    pub torn: bool,
    /// Free bytes on the file system.
    pub free_bytes: u64,
}

/// Reads and verifies the whole store. Only the lock file is written. An empty directory passes.
///
/// # Errors
/// The store is in use ([`StoreError::Locked`]), or would not open.
pub fn check(files: &Arc<dyn Files>, registry: &Registry) -> Result<CheckReport, StoreError> {
    check_with_tail(files, registry).map(|(report, _)| report)
}

/// Like [`check`], but also returns the journal tail that startup would discard.
pub fn check_with_tail(
    files: &Arc<dyn Files>,
    registry: &Registry,
) -> Result<(CheckReport, Option<Discarded>), StoreError> {
    let io_error = |name: &str, what, source| StoreError::Io { place: files.describe(name), what, source };
    let _lock = files.lock().map_err(|e| match e.kind() {
        io::ErrorKind::WouldBlock => StoreError::Locked { place: files.describe("lock") },
        _ => io_error("lock", "lock", e),
    })?;
    let names = files.list().map_err(|e| io_error("", "list", e))?;
    let mut report = CheckReport {
        free_bytes: files.free_bytes().map_err(|e| io_error("", "check the free space of", e))?,
        ..CheckReport::default()
    };
    // Without a checkpoint, an index file or a segment, there is no store to check.
    if !names.iter().any(|n| n == state::FILE || n.ends_with(".idx") || segment::id_of(n).is_some()) {
        return Ok((report, None));
    }
    let mut options = StoreOptions::new(Arc::new(|| Wall(0)), 1);
    options.verify_at_open = true;
    let overlay: Arc<dyn files::Files> = Arc::new(OverlayFiles::new(files.clone()));
    let opened =
        open::open(&overlay, &options, &mut |_| Ok(registry.clone()), 1, &Arc::new(Counters::default()))?;
    report.segments = opened.index.segments.len();
    report.bytes = opened.index.segments.values().map(|s| s.end).sum();
    report.torn = opened.torn;
    Ok((report, Discarded::find(&**files, &opened)?))
}

#[cfg(test)]
mod tests {
    use super::super::files::fault::FaultFiles;
    use super::super::shared::{Event, Sink};
    use super::super::{InlineStore, StoreClient};
    use super::*;
    use mast_core::ids::{OpId, ShardIx};
    use mast_core::store::key::{Key, Space};
    use mast_core::store::port::{Durability, Expect, Write};

    struct NullSink;

    impl Sink for NullSink {
        fn deliver(&mut self, _events: Vec<Event>) {}
    }

    fn registry() -> Registry {
        Registry::new(&["acme"]).expect("a valid tenant name")
    }

    fn open_on(files: &FaultFiles) -> Result<InlineStore, StoreError> {
        let mut options = StoreOptions::new(Arc::new(|| Wall(1000)), 7);
        options.segment_bytes = 32 << 10;
        options.max_commit_bytes = 16 << 10;
        InlineStore::open(options, Arc::new(files.clone()), registry(), vec![Box::new(NullSink)]).map(|s| s.0)
    }

    fn put(client: &StoreClient, n: u8) {
        let key = Key::new(Space::Session, "acme", &[&[n]]);
        let write = Write::Put { key, value: vec![n; 3000].into(), expect: Expect::Any };
        client
            .commit(ShardIx(0), OpId { idx: n.into(), generation: 1 }, vec![write], Durability::Synced)
            .expect("the queue has room");
    }

    /// A store with several sealed segments, all still needed because no checkpoint covers them.
    fn store_with_sealed_segments() -> FaultFiles {
        let files = FaultFiles::new(64 << 20);
        let mut store = open_on(&files).expect("a new store");
        for n in 0..40 {
            put(&store.client(), n);
            store.pump();
        }
        store.tick();
        drop(store);
        files.copy()
    }

    fn names(files: &FaultFiles, suffix: &str) -> Vec<String> {
        files.list().expect("a list").into_iter().filter(|n| n.ends_with(suffix)).collect()
    }

    fn run_check(files: &FaultFiles) -> Result<CheckReport, StoreError> {
        let files: Arc<dyn Files> = Arc::new(files.clone());
        check(&files, &registry())
    }

    #[test]
    fn the_store_check_accepts_an_intact_store_and_changes_nothing() {
        let disk = store_with_sealed_segments();
        let before = names(&disk, "");
        let report = run_check(&disk).expect("the store is intact");
        assert!(report.segments >= 3 && report.bytes > 100_000, "{report:?}");
        assert_eq!(names(&disk, ""), before);
        open_on(&disk).expect("the store still opens");
    }

    #[test]
    fn startup_and_check_report_a_missing_segment_by_name() {
        let disk = store_with_sealed_segments();
        let segments = names(&disk, ".seg");
        assert!(names(&disk, ".idx").len() >= 2, "{:?}", names(&disk, ""));
        for gone in segments[..2].iter().chain(segments.last()) {
            let disk = disk.copy();
            disk.remove(gone).expect("a removal");
            for refused in [open_on(&disk).err(), run_check(&disk).err()] {
                let text = refused.expect("the store is rejected").to_string();
                assert!(text.contains(gone) && text.contains("missing"), "{text}");
            }
        }
    }

    #[test]
    fn check_reports_a_checkpoint_with_a_zeroed_page_by_name() {
        let disk = store_with_sealed_segments();
        let pages = disk.open(state::FILE).and_then(|f| f.len()).expect("a length") / 4096;
        let mut refused = 0;
        for page in 0..pages {
            let disk = disk.copy();
            disk.open(state::FILE).and_then(|f| f.write_at(&[0; 4096], page * 4096)).expect("a write");
            // Not every page is in use.
            if let Err(error) = run_check(&disk) {
                assert!(error.to_string().contains(state::FILE), "page {page}: {error}");
                refused += 1;
            }
        }
        assert!(refused > 0, "{pages} pages");
    }

    #[test]
    fn check_names_a_truncated_or_damaged_file() {
        let disk = store_with_sealed_segments();
        for name in names(&disk, ".seg").iter().take(2).chain([&state::FILE.to_owned()]) {
            let cut = disk.copy();
            cut.open(name).and_then(|f| f.set_len(5000)).expect("a truncation");
            let text = run_check(&cut).expect_err("the file is truncated").to_string();
            assert!(text.contains(name.as_str()), "{text}");
        }
        let flipped = disk.copy();
        let first = &names(&disk, ".seg")[0];
        flipped.flip(first, 6000, 1).expect("a byte");
        let text = run_check(&flipped).expect_err("the file is damaged").to_string();
        assert!(text.contains(first.as_str()), "{text}");
    }
}
