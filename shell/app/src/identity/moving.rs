//! The local side of a single node's move into a cluster.
//!
//! The file `moving` marks the directory. While the identity is that of a single node, its store is the only valid copy, and the
//! node can still start alone. Writing the new identity decides the move; what follows can be repeated. A store without data
//! need not move, and is set aside.

use super::contents::{Contents, NATS, STORE};
use super::file::{Identity, Kind, replace};
use super::forget::{ForgetError, SINGLE_NODE_ENTRIES, lock, set_aside};
use super::rules::{Conflict, Refusal, former_kind};
use mast_cluster::core_data::Membership;
use mast_cluster::moves::{MARK_FILE, Mark, Precedence};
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

/// Whether a start with `config` would make a single node with a store part of a cluster.
pub(crate) fn leaves_store_behind(config: &Config) -> bool {
    let identity = Identity::read(&config.data_dir).unwrap_or_default();
    let contents = Contents::of(&config.data_dir);
    config.cluster.role != Role::AllInOne && contents.has_store && is_single(identity.as_ref(), &contents)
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

/// Keeps a single node from changing the store after it was read.
pub(crate) fn lock_store(data_dir: &Path) -> io::Result<Option<File>> {
    lock_part(data_dir, STORE)
}

/// Makes the directory that of a cluster node.
pub(crate) fn enter_cluster(config: &Config, cluster: Option<String>) -> io::Result<()> {
    let role = if config.cluster.role.is_core() { Kind::Core } else { Kind::Edge };
    Identity { cluster, ..Identity::new(role, config.node_name.clone()) }.write(&config.data_dir)
}

/// Makes the directory that of a cluster node, without its locked store. Returns a line for the log.
pub(crate) fn enter_without_store(config: &Config) -> io::Result<String> {
    enter_cluster(config, None)?;
    Ok(match set_aside(&config.data_dir, &SINGLE_NODE_ENTRIES) {
        Ok(Some(place)) => format!("this node's store has no data; it was set aside in {}", place.display()),
        Ok(None) => "this node has no store".to_owned(),
        // A mount point cannot be renamed. An alarm then names the unused store.
        Err(error) => format!("this node's store has no data; {error}"),
    })
}

fn write_mark(data_dir: &Path, mark: &Mark) -> io::Result<()> {
    replace(data_dir, MARK_FILE, &serde_json::to_string(mark)?)
}

/// The command that makes a node part of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setup {
    Init,
    Join,
}

/// Marks the data of a stopped single node, so that its next start in a cluster role moves it. Returns a line for the operator,
/// or `None` if there is nothing to move.
pub(crate) fn begin_move(config: &Config, setup: Setup) -> io::Result<Option<String>> {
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
            Identity::new(Kind::Single, config.node_name.clone()).write(directory)?;
        }
        let mut mark = match Mark::read(directory)? {
            Some(mark) => mark,
            None => {
                let id = format!("{:08x}", mast_base::entropy::entropy()? >> 32);
                Mark { id, precedence: Precedence::default() }
            }
        };
        mark.precedence.is_init |= setup == Setup::Init;
        write_mark(directory, &mark)
    };
    mark().map_err(|error: io::Error| {
        io::Error::new(error.kind(), format!("{}: {error}", directory.display()))
    })?;
    Ok(Some(format!(
        "{} holds a single node's store; the next start moves it into the cluster, unless it has no data",
        directory.display()
    )))
}

/// An unfinished move out of a data directory.
pub(crate) struct Move {
    mark: Mark,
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
        let Some(mark) = Mark::read(&directory)? else { return Ok(None) };
        let is_decided = match Identity::read(&directory).unwrap_or_default() {
            Some(identity) => identity.role != Kind::Single,
            None => !Contents::of(&directory).has_store,
        };
        Ok(Some(Move { mark, directory, is_decided }))
    }

    pub fn id(&self) -> &str {
        &self.mark.id
    }

    pub const fn precedence(&self) -> Precedence {
        self.mark.precedence
    }

    /// Records what the store has, for this node's core server to report.
    pub fn set_precedence(&mut self, precedence: Precedence) -> io::Result<()> {
        self.mark.precedence = precedence;
        write_mark(&self.directory, &self.mark)
    }

    /// Whether the cluster has the data, and the node belongs to it.
    pub const fn is_decided(&self) -> bool {
        self.is_decided
    }

    /// Renames the old store, and returns its path.
    pub fn keep_store(&self) -> io::Result<PathBuf> {
        let store = self.directory.join(STORE);
        let kept = self.directory.join(format!("{STORE}.moved-{}", self.id()));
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
