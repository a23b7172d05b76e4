//! The file `identity` in the data directory.

use serde::{Deserialize, Serialize};
use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

pub(super) const NAME: &str = "identity";
const FORMAT: u64 = 1;

/// The roles that differ in their data. `core,edge` has that of a core node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Single,
    Core,
    Edge,
}

/// The node that last ran in a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    pub role: Kind,
    pub name: String,
    /// The cluster's ID, once the node has learned it.
    pub cluster: Option<String>,
    /// For a core node that has had peers: its `cluster.cores`.
    pub cores: Vec<String>,
    /// Where its edge has last found that cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub found_at: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u64,
    node: Identity,
    /// Damage that leaves valid JSON must not name another node or cluster.
    checksum: u32,
    /// Separate, so that the file stays valid after a rollback to a release without that field.
    #[serde(default)]
    found_at_checksum: u32,
}

impl Stored {
    fn of(node: Identity) -> Stored {
        let found_at_checksum = crc32fast::hash(node.found_at.join("\n").as_bytes());
        Stored { format: FORMAT, checksum: node.checksum(), found_at_checksum, node }
    }

    fn is_intact(&self) -> bool {
        let intact = Stored::of(self.node.clone());
        self.checksum == intact.checksum && self.found_at_checksum == intact.found_at_checksum
    }
}

#[derive(Deserialize)]
struct Version {
    format: u64,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("cannot be read ({0})")]
    Io(#[from] io::Error),
    #[error("is damaged")]
    Damaged,
    #[error("has format {0}, which needs a newer version of mast")]
    Newer(u64),
}

impl Identity {
    /// A node that knows no cluster.
    pub const fn new(role: Kind, name: String) -> Identity {
        Identity { role, name, cluster: None, cores: Vec::new(), found_at: Vec::new() }
    }

    fn checksum(&self) -> u32 {
        crc32fast::hash(
            serde_json::json!([self.role, self.name, self.cluster, self.cores]).to_string().as_bytes(),
        )
    }

    fn parse(text: &str) -> Result<Identity, ReadError> {
        let Version { format } = serde_json::from_str(text).map_err(|_| ReadError::Damaged)?;
        if format > FORMAT {
            return Err(ReadError::Newer(format));
        }
        match serde_json::from_str::<Stored>(text) {
            Ok(stored) if stored.is_intact() => Ok(stored.node),
            _ => Err(ReadError::Damaged),
        }
    }

    /// `None` if the file does not exist.
    pub fn read(data_dir: &Path) -> Result<Option<Identity>, ReadError> {
        let path = data_dir.join(NAME);
        match path.metadata() {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Ok(None)
            }
            Err(error) => Err(error.into()),
            Ok(metadata) if !metadata.is_file() => Err(ReadError::Damaged),
            Ok(_) => Identity::parse(&mast_base::user_file::Limit::SMALL.read_text(&path)?).map(Some),
        }
    }

    /// Replaces the file, so that a crash leaves the old or the new one.
    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        let stored = Stored::of(self.clone());
        replace(data_dir, NAME, &serde_json::to_string_pretty(&stored)?)
    }
}

/// Writes a file of the data directory, so that a crash leaves the old or the new one.
pub(crate) fn replace(data_dir: &Path, name: &str, text: &str) -> io::Result<()> {
    let mut file = tempfile::Builder::new().prefix(&format!(".{name}-")).tempfile_in(data_dir)?;
    // The service must be able to read a file that root has written.
    file.as_file().set_permissions(Permissions::from_mode(0o644))?;
    writeln!(file, "{text}")?;
    file.as_file().sync_all()?;
    file.persist(data_dir.join(name))?;
    File::open(data_dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_bit_never_gives_another_identity() {
        let identity = Identity {
            role: Kind::Core,
            name: "core3".to_owned(),
            cluster: Some("7f3a".to_owned()),
            cores: vec!["a".to_owned(), "b".to_owned()],
            found_at: vec!["a:6222/mast".to_owned()],
        };
        let directory = tempfile::tempdir().expect("a directory");
        identity.write(directory.path()).expect("it is writable");
        assert_eq!(Identity::read(directory.path()).expect("it is valid"), Some(identity.clone()));
        let bytes = std::fs::read(directory.path().join(NAME)).expect("it exists");
        for bit in 0..8 * bytes.len() {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let parsed = Identity::parse(&String::from_utf8_lossy(&damaged));
            assert!(parsed.ok().is_none_or(|parsed| parsed == identity), "bit {bit}");
        }
    }
}
