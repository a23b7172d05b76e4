//! Sets a stopped node's identity and data aside.

use super::contents::{LOCK, NATS, STORE};
use super::file;
use mast_admin::access::tokens::BOOTSTRAP_FILE;
use mast_base::clock::Clock;
use mast_cluster::moves::MARK_FILE;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

const SET_ASIDE: &str = "forgotten";
/// The identity goes last, so that an interrupted command leaves a node that still refuses another role.
const ENTRIES: [&str; 5] = [MARK_FILE, STORE, NATS, BOOTSTRAP_FILE, file::NAME];

#[derive(Debug, thiserror::Error)]
pub(crate) enum ForgetError {
    #[error("nothing changed: {} is in use by a running node; stop it first", .0.display())]
    Running(PathBuf),
    #[error("cannot set {} aside: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> ForgetError {
    move |source| ForgetError::Io { path: path.to_owned(), source }
}

/// Keeps a node from starting in this part of the data directory.
pub(super) fn lock(data_dir: &Path, part: &str) -> Result<Option<File>, ForgetError> {
    let directory = data_dir.join(part);
    let file = match File::open(directory.join(LOCK)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(at(&directory))?,
    };
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(ForgetError::Running(data_dir.to_owned())),
        Err(TryLockError::Error(error)) => Err(at(&directory)(error)),
    }
}

/// Returns the directory that now has the identity and the data. `None` if there were none.
pub(crate) fn forget(data_dir: &Path) -> Result<Option<PathBuf>, ForgetError> {
    fs::read_dir(data_dir).map_err(at(data_dir))?;
    let _locks = [lock(data_dir, STORE)?, lock(data_dir, NATS)?];
    let present =
        Vec::from_iter(ENTRIES.into_iter().filter(|name| data_dir.join(name).symlink_metadata().is_ok()));
    if present.is_empty() {
        return Ok(None);
    }
    let parent = data_dir.join(SET_ASIDE);
    let time = mast_base::timestamp::rfc3339(Clock::wall().0).replace(':', "");
    let created = fs::create_dir_all(&parent)
        .and_then(|()| tempfile::Builder::new().prefix(&format!("{time}-")).tempdir_in(&parent));
    let target = created.map_err(at(data_dir))?.keep();
    for name in present {
        let path = data_dir.join(name);
        let moved = fs::rename(&path, target.join(name)).and_then(|()| File::open(data_dir)?.sync_all());
        moved.map_err(at(&path))?;
    }
    Ok(Some(target))
}
