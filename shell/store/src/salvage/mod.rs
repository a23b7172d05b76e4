//! Copies the intact parts of a damaged store into a new directory, where it can be opened.
//!
//! A salvage reads the intact entries of the old checkpoint, copies the intact commits of the journal, and replays them
//! to bring the checkpoint up to date and fill its gaps. It then reports what is still lost, and restricts access
//! wherever the loss of a record could otherwise grant it.
//!
//! A commit is copied whole or not at all, while the checkpoint is copied entry by entry. The new checkpoint covers the
//! whole journal, so that startup replays nothing that could undo the access restrictions.

mod access;
mod checkpoint;
mod journal;
mod losses;

pub(crate) use losses::Findings;

use super::error::StoreError;
use super::files::{Files, Lock};
use super::open::io_at;
use checkpoint::Rebuild;
use std::io;
use std::sync::Arc;

/// The file that marks the target of a running or interrupted salvage.
pub(super) const UNFINISHED: &str = "salvage-unfinished";

/// What a salvage found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SalvageReport {
    /// Commits copied.
    pub commits: u64,
    /// Human-readable descriptions of the damaged locations that were skipped.
    pub damaged: Vec<String>,
    /// Ranges of sequences (first, last) that are missing.
    pub missing: Vec<(u64, u64)>,
    /// The checkpoint could not be read: keys and retained messages are only those that the journal still holds.
    pub state_lost: bool,
}

fn locked(files: &dyn Files) -> Result<Box<dyn Lock>, StoreError> {
    match files.lock() {
        Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
            Err(StoreError::Locked { place: files.describe("lock") })
        }
        lock => io_at(files, "lock", "lock", lock),
    }
}

/// Copies what is intact from `from` to the empty directory `to`. `from` is not changed. `entropy` is as
/// in [`super::StoreOptions::entropy`]. If access control records are lost, the copy bans the affected clients.
///
/// # Errors
/// A directory cannot be used. Damage alone is not an error.
pub fn salvage(
    from: &Arc<dyn Files>,
    to: &Arc<dyn Files>,
    entropy: u64,
) -> Result<SalvageReport, StoreError> {
    salvage_with_findings(from, to, entropy).map(Findings::into_report)
}

/// Like [`salvage`], with every loss by kind.
pub fn salvage_with_findings(
    from: &Arc<dyn Files>,
    to: &Arc<dyn Files>,
    entropy: u64,
) -> Result<Findings, StoreError> {
    let _locks = (locked(&**from)?, locked(&**to)?);
    prepare(&**to)?;
    let mut findings = Findings::default();
    let mut rebuild = Rebuild::from_checkpoint(&**from, to, &mut findings)?;
    let mut copied = journal::copy(&**from, &**to, entropy, &mut rebuild, &mut findings)?;
    rebuild.replay(&**to, &copied)?;
    let lost = rebuild.losses(&copied, &mut findings);
    // The access changes consume one sequence, which becomes their revision.
    if access::close(rebuild.keys(), &lost, copied.next(), copied.wall(), &mut findings)? {
        copied.skip_sequence();
    }
    rebuild.finish(copied.next() - 1, copied.finish()?)?;
    io_at(&**to, "clock", "write", super::steady_clock::copy(&**from, &**to))?;
    io_at(&**to, "downtime", "write", super::downtime::copy(&**from, &**to))?;
    io_at(&**to, "", "sync the directory", to.sync_dir())?;
    io_at(&**to, UNFINISHED, "remove", to.remove(UNFINISHED).and_then(|()| to.sync_dir()))?;
    Ok(findings)
}

/// Marks the target as unfinished, and removes what an interrupted salvage left in it.
fn prepare(to: &dyn Files) -> Result<(), StoreError> {
    let names = io_at(to, "", "list", to.list())?;
    if !names.is_empty() && !names.iter().any(|name| name == UNFINISHED) {
        return Err(StoreError::Options("a salvage needs an empty directory to write to"));
    }
    for name in names.iter().filter(|name| *name != UNFINISHED) {
        io_at(to, name, "remove", to.remove(name))?;
    }
    io_at(to, UNFINISHED, "create", to.create(UNFINISHED).and_then(|_| to.sync_dir()))
}
