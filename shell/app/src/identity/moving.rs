//! The local side of a single node's move into a cluster.
//!
//! The file `moving` marks the directory. While the identity is that of a single node, its store is the only valid copy, and the
//! node can still start alone. Writing the new identity decides the move; what follows can be repeated.

use super::contents::{Contents, NATS, STORE};
use super::file::{Identity, Kind, replace};
use super::forget::{ForgetError, lock};
use super::rules::{Conflict, Refusal, former_kind};
use mast_cluster::core_data::Membership;
use mast_cluster::moves::MARK_FILE;
use mast_config::{Config, Role};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// Whether the directory's data is that of a single node.
fn is_single(identity: Option<&Identity>, contents: &Contents) -> bool {
    match former_kind(identity, contents) {
        Some(kind) => kind == Kind::Single,
        None => contents.has_store && contents.membership() == Membership::Empty,
    }
}

/// Keeps a node from starting in one part of the directory.
fn lock_part(data_dir: &Path, part: &str) -> io::Result<Option<File>> {
    lock(data_dir, part).map_err(|error| match error {
        ForgetError::Running(path) => io::Error::new(
            io::ErrorKind::ResourceBusy,
            format!("{} is in use by a running node; stop it first", path.display()),
        ),
        ForgetError::Io { path, source } => {
            io::Error::new(source.kind(), format!("{}: {source}", path.display()))
        }
    })
}

/// Marks the data of a stopped single node, so that its next start in a cluster role moves it. Returns a line for the operator,
/// or `None` if there is nothing to move.
pub(crate) fn begin_move(config: &Config) -> io::Result<Option<String>> {
    let directory = &config.data_dir;
    let identity = Identity::read(directory).unwrap_or_default();
    let contents = Contents::of(directory);
    if !is_single(identity.as_ref(), &contents) {
        return Ok(None);
    }
    if !contents.has_store {
        let refusal = Refusal::new(Conflict::MissingStore, directory.clone(), identity, &contents);
        return Err(io::Error::other(refusal));
    }
    let _locks = [lock_part(directory, STORE)?, lock_part(directory, NATS)?];
    let mark = || {
        if identity.is_none() {
            Identity { role: Kind::Single, name: config.node_name.clone(), cluster: None, cores: Vec::new() }
                .write(directory)?;
        }
        if !directory.join(MARK_FILE).exists() {
            replace(directory, MARK_FILE, &format!("{:08x}", mast_base::entropy::entropy()? >> 32))?;
        }
        Ok(())
    };
    mark().map_err(|error: io::Error| {
        io::Error::new(error.kind(), format!("{}: {error}", directory.display()))
    })?;
    Ok(Some(format!(
        "{} holds a single node's data; the next start moves it into the cluster",
        directory.display()
    )))
}

/// An unfinished move out of a data directory.
pub(crate) struct Move {
    id: String,
    directory: PathBuf,
    is_decided: bool,
}

impl Move {
    /// Whether a start with `config` continues a move. An external NATS has no core nodes that could hold the edges back.
    pub fn is_due(config: &Config) -> bool {
        config.cluster.role != Role::AllInOne
            && config.cluster.nats.is_none()
            && config.data_dir.join(MARK_FILE).exists()
    }

    pub fn due(config: &Config) -> io::Result<Option<Move>> {
        if !Move::is_due(config) {
            return Ok(None);
        }
        let directory = config.data_dir.clone();
        let path = directory.join(MARK_FILE);
        let id = mast_base::user_file::Limit::SMALL.read_text(&path)?.trim().to_owned();
        if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            let path = path.display();
            return Err(io::Error::other(format!(
                "{path} is damaged; delete it, and repeat `mast cluster join`"
            )));
        }
        let is_decided = match Identity::read(&directory).unwrap_or_default() {
            Some(identity) => identity.role != Kind::Single,
            None => !Contents::of(&directory).has_store,
        };
        Ok(Some(Move { id, directory, is_decided }))
    }

    pub fn id(&self) -> &str {
        &self.id
    }

    /// Whether the cluster has the data, and the node belongs to it.
    pub const fn is_decided(&self) -> bool {
        self.is_decided
    }

    /// Keeps a single node from changing the store after it was read.
    pub fn lock_store(&self) -> io::Result<Option<File>> {
        lock_part(&self.directory, STORE)
    }

    /// Makes the directory that of a cluster node.
    pub fn decide(&self, config: &Config, cluster: Option<String>) -> io::Result<()> {
        let role = if config.cluster.role.is_core() { Kind::Core } else { Kind::Edge };
        Identity { role, name: config.node_name.clone(), cluster, cores: Vec::new() }.write(&self.directory)
    }

    /// Renames the old store, and returns its path.
    pub fn keep_store(&self) -> io::Result<PathBuf> {
        let store = self.directory.join(STORE);
        let kept = self.directory.join(format!("{STORE}.moved-{}", self.id));
        if !kept.exists() {
            fs::rename(store, &kept)?;
        }
        File::open(&self.directory)?.sync_all()?;
        Ok(kept)
    }

    /// Removes the mark, after a complete or a refused move.
    pub fn end(&self) -> io::Result<()> {
        fs::remove_file(self.directory.join(MARK_FILE))?;
        File::open(&self.directory)?.sync_all()
    }
}
