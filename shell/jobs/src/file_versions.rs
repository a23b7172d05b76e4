//! Decides whose configuration file defines a service or a shared connector while the files of the edges differ.
//!
//! One stored definition applies on all edges. An edge replaces it only when its own file has changed, so a reload or a restart
//! of an edge that still has the former file undoes nothing.

use serde::{Deserialize, Serialize};

/// Beyond this, the edge whose file changed longest ago is forgotten.
const MAX_EDGES: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FileVersion {
    edge: String,
    checksum: u32,
}

/// The checksum that a definition last had in each edge's file, in the order in which they were noted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileVersions(Vec<FileVersion>);

impl FileVersions {
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether this version of an edge's file has been noted.
    pub fn has(&self, edge: &str, checksum: u32) -> bool {
        self.0.iter().any(|known| known.edge == edge && known.checksum == checksum)
    }

    /// Notes an edge's version, and returns whether that replaces the stored definition. A new edge's does, unless a running edge
    /// has the same. Those that have left do not count, or new edges could not return to an earlier file.
    pub fn note(&mut self, edge: &str, checksum: u32, is_running: impl Fn(&str) -> bool) -> bool {
        if self.has(edge, checksum) {
            return false;
        }
        let has_changed = self.0.iter().any(|known| known.edge == edge);
        let is_known = self.0.iter().any(|known| known.checksum == checksum && is_running(&known.edge));
        self.0.retain(|known| known.edge != edge);
        if self.0.len() == MAX_EDGES {
            self.0.remove(0);
        }
        self.0.push(FileVersion { edge: edge.to_owned(), checksum });
        has_changed || !is_known
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_changed_file_or_a_new_edge_with_its_own_version_decides() {
        let mut versions = FileVersions::default();
        for (edge, checksum, running, decides) in [
            ("a", 1, "", true),
            ("b", 1, "a", false),
            ("a", 2, "b", true),
            ("b", 1, "a", false),
            ("b", 1, "", false),
            ("c", 1, "ab", false),
            ("a", 1, "bc", true),
            ("d", 3, "abc", true),
            ("e", 1, "d", true),
        ] {
            assert_eq!(
                versions.note(edge, checksum, |edge| running.contains(edge)),
                decides,
                "{edge} {checksum}"
            );
        }
    }
}
