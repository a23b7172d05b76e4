//! The data in a data directory, whatever its identity file says.

use super::file::Kind;
use mast_cluster::core_data::{CoreData, Membership};
use std::io::ErrorKind;
use std::path::Path;

/// The directory of a single node's store.
pub(super) const STORE: &str = "store";
/// The directory of a cluster node. Only a core node stores data there.
pub(super) const NATS: &str = "nats";
/// The file in either directory that a running node has locked.
pub(super) const LOCK: &str = "lock";

#[derive(Debug)]
pub(super) struct Contents {
    pub has_store: bool,
    /// A core node or an edge has run here.
    pub has_nats: bool,
    pub core: Option<CoreData>,
}

/// A store that cannot be listed counts, so that opening it reports the cause.
fn has_store(directory: &Path) -> bool {
    match std::fs::read_dir(directory) {
        Ok(entries) => {
            entries.flatten().any(|entry| entry.file_name() != LOCK && entry.file_name() != "lost+found")
        }
        Err(error) => !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

impl Contents {
    pub fn of(data_dir: &Path) -> Contents {
        Contents {
            has_store: has_store(&data_dir.join(STORE)),
            has_nats: data_dir.join(NATS).is_dir(),
            core: CoreData::inspect(&data_dir.join(NATS)),
        }
    }

    /// The only kind of node that has left data. `None` if there are two, or none.
    pub const fn kind(&self) -> Option<Kind> {
        match (self.has_store, self.has_nats) {
            (true, false) => Some(Kind::Single),
            (false, true) if self.core.is_some() => Some(Kind::Core),
            (false, true) => Some(Kind::Edge),
            (true, true) | (false, false) => None,
        }
    }

    pub fn membership(&self) -> Membership {
        self.core.as_ref().map_or(Membership::Empty, |core| core.membership)
    }

    pub fn cluster_id(&self) -> Option<String> {
        self.core.as_ref()?.cluster_id.clone()
    }
}
