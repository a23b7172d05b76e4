//! The files of scheduled backups. They are numbered, so that a wrong clock cannot make the newest one look oldest.

use mast_core::ids::TenantId;
use mast_runtime::backup::file::Reader;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufReader, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

const LOCK: &str = ".mast-backup.lock";
const PARTIAL: &str = ".mast-backup.partial";

/// A backup that was verified when it was written.
#[derive(Clone, Debug)]
pub struct BackupFile {
    number: u64,
    /// A file's path, or an object's `s3://` URL.
    pub path: PathBuf,
    pub bytes: u64,
    /// When it began, in milliseconds since the epoch.
    pub created: u64,
}

/// The number and the time in a name such as `mast-000012-1798700400000.backup`.
fn parse_name(name: &str) -> Option<(u64, u64)> {
    let (number, created) = name.strip_prefix("mast-")?.strip_suffix(".backup")?.split_once('-')?;
    // An operator's own `mast-20261231-0300.backup` must not be deleted.
    if number.len() < 6 || created.len() != 13 {
        return None;
    }
    Some((number.parse::<u32>().ok()?.into(), created.parse().ok()?))
}

impl BackupFile {
    /// `None` unless the last part of `path` is the name of a scheduled backup.
    pub(super) fn at(path: PathBuf, bytes: u64) -> Option<BackupFile> {
        let (number, created) = parse_name(path.file_name()?.to_str()?)?;
        Some(BackupFile { number, path, bytes, created })
    }
}

pub(super) fn sort_newest_first(files: &mut [BackupFile]) {
    files.sort_by_key(|file| std::cmp::Reverse((file.number, file.created)));
}

/// The name of the backup that follows `earlier`, which is sorted.
pub(super) fn next_name(earlier: &[BackupFile], now: u64) -> String {
    let number = earlier.first().map_or(1, |newest| newest.number + 1);
    format!("mast-{number:06}-{now:013}.backup")
}

/// Which backups stay when one is added.
#[derive(Clone, Copy)]
pub(crate) struct Retention {
    keep: usize,
    /// In milliseconds since the epoch. A store that has lost its data starts anew, and must not displace the backups of that data.
    store_created: u64,
}

impl Retention {
    pub(super) const fn new(keep: usize, store_created: u64) -> Retention {
        Retention { keep, store_created }
    }

    /// Those of `earlier`, which is sorted, that a new backup displaces. Backups that predate the store are counted separately.
    pub(super) fn displaced(self, earlier: &[BackupFile]) -> impl Iterator<Item = &BackupFile> {
        let (own, inherited): (Vec<_>, Vec<_>) =
            earlier.iter().partition(|file| file.created >= self.store_created);
        if let Some(newest) = inherited.first() {
            mast_base::warn!(
                newest = %newest.path.display(),
                "keeping the backups that are older than this store; restore one if data was lost, or delete them"
            );
        }
        own.into_iter().skip(self.keep - 1).chain(inherited.into_iter().skip(self.keep))
    }
}

/// The backups in a directory, newest first.
pub(crate) fn list(directory: &Path) -> io::Result<Vec<BackupFile>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if let Some((number, created)) = entry.file_name().to_str().and_then(parse_name)
            && let Ok(metadata) = entry.metadata()
        {
            files.push(BackupFile { number, path: entry.path(), bytes: metadata.len(), created });
        }
    }
    sort_newest_first(&mut files);
    Ok(files)
}

/// Excludes the other nodes that share the directory, until the file is closed. `None` if one of them is writing.
pub(crate) fn lock(directory: &Path) -> io::Result<Option<File>> {
    let file = OpenOptions::new().append(true).create(true).mode(0o600).open(directory.join(LOCK))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn write_verified(path: &Path, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
    let mut out = BufWriter::new(OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?);
    write(&mut out)?;
    out.into_inner()?.sync_all()?;
    let invalid = |error| io::Error::other(format!("the written file is invalid: {error}"));
    let mut reader = Reader::new(BufReader::new(File::open(path)?)).map_err(invalid)?;
    while reader.next(TenantId(0)).map_err(invalid)?.is_some() {}
    Ok(())
}

/// Adds a backup, and then deletes those that it displaces. The caller holds the [`lock`].
pub(crate) fn add(
    directory: &Path,
    now: u64,
    retention: Retention,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<PathBuf> {
    let partial = directory.join(PARTIAL);
    // A crash may have left it.
    fs::remove_file(&partial).unwrap_or_default();
    write_verified(&partial, write).inspect_err(|_| fs::remove_file(&partial).unwrap_or_default())?;
    let earlier = list(directory)?;
    let path = directory.join(next_name(&earlier, now));
    fs::rename(partial, &path)?;
    File::open(directory)?.sync_all()?;
    retention.displaced(&earlier).try_for_each(|file| fs::remove_file(&file.path))?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_cannot_be_read_back_replaces_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let earlier = directory.path().join("mast-000001-1798700400000.backup");
        fs::write(&earlier, "earlier").unwrap();
        let error =
            add(directory.path(), 5, Retention::new(1, 0), |out| out.write_all(b"damaged")).unwrap_err();
        assert!(error.to_string().contains("invalid"), "{error}");
        assert_eq!(
            Vec::from_iter(fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path())),
            [earlier]
        );
    }
}
