//! Sets a stopped node's identity and data aside.

use super::contents::{Contents, LOCK, NATS, STORE};
use super::file::{self, Identity, Kind};
use mast_admin::access::tokens::BOOTSTRAP_FILE;
use mast_base::clock::Clock;
use mast_cluster::core_data::Membership;
use mast_cluster::moves::MARK_FILE;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

const SET_ASIDE: &str = "forgotten";
/// The identity goes last, so that an interrupted command leaves a node that still refuses another role.
const ENTRIES: [&str; 5] = [MARK_FILE, STORE, NATS, BOOTSTRAP_FILE, file::NAME];
/// What a single node leaves besides its identity.
pub(super) const SINGLE_NODE_ENTRIES: [&str; 3] = [MARK_FILE, STORE, BOOTSTRAP_FILE];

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

/// The result of [`forget`].
pub(crate) enum Forgotten {
    Nothing,
    /// This directory now has the identity and the data.
    Node(PathBuf),
    /// This directory has the store of a refused move. The node's replicas of the cluster's data have stayed.
    RefusedStore(PathBuf),
}

/// Whether a single node has served as a core node for another node's move, and was then refused. Its replicas may be all that
/// keeps that cluster's quorum.
fn has_refused_store(data_dir: &Path) -> bool {
    let identity = Identity::read(data_dir).unwrap_or_default();
    let contents = Contents::of(data_dir);
    let is_single = identity.is_some_and(|identity| identity.role == Kind::Single);
    is_single && contents.membership() != Membership::Empty && !data_dir.join(MARK_FILE).exists()
}

pub(crate) fn forget(data_dir: &Path) -> Result<Forgotten, ForgetError> {
    fs::read_dir(data_dir).map_err(at(data_dir))?;
    let _locks = [lock(data_dir, STORE)?, lock(data_dir, NATS)?];
    let forgotten = if has_refused_store(data_dir) {
        set_aside(data_dir, &[STORE, BOOTSTRAP_FILE, file::NAME])?.map(Forgotten::RefusedStore)
    } else {
        set_aside(data_dir, &ENTRIES)?.map(Forgotten::Node)
    };
    Ok(forgotten.unwrap_or(Forgotten::Nothing))
}

/// Moves entries of the data directory into a new directory, in order, and returns that. `None` if none of them exists.
pub(super) fn set_aside(data_dir: &Path, entries: &[&str]) -> Result<Option<PathBuf>, ForgetError> {
    let present =
        Vec::from_iter(entries.iter().filter(|name| data_dir.join(name).symlink_metadata().is_ok()));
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
