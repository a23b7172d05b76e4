//! Remembers the names of the other core nodes. After a restart, nats-server knows an absent one only by a hash of its name.

use aws_lc_rs::digest;
use mast_base::sync::lock;
use mast_base::task;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

const FILE: &str = "core-names";
/// Beyond this number, the oldest names are forgotten.
const MAX_NAMES: usize = 64;

/// The peer ID that JetStream derives from a server name (`getHash` in nats-server).
pub fn peer_id_of(name: &str) -> String {
    const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let hash = digest::digest(&digest::SHA256, name.as_bytes());
    hash.as_ref().iter().take(8).map(|byte| char::from(DIGITS[usize::from(byte % 62)])).collect()
}

/// A lost or damaged file does no harm, because a name is used only if its hash matches.
pub(super) struct CoreNames {
    file: PathBuf,
    /// Oldest first.
    names: Mutex<Vec<String>>,
}

impl CoreNames {
    pub fn load(directory: &Path) -> CoreNames {
        let file = directory.join(FILE);
        let text = mast_base::user_file::Limit::SMALL.read_text(&file).unwrap_or_default();
        CoreNames { file, names: Mutex::new(text.lines().take(MAX_NAMES).map(str::to_owned).collect()) }
    }

    pub fn all(&self) -> Vec<String> {
        lock(&self.names).clone()
    }

    pub fn of_peer(&self, peer: &str) -> Option<String> {
        lock(&self.names).iter().find(|name| peer_id_of(name) == peer).cloned()
    }

    /// Stores the names that are new, in the background.
    pub fn learn<'a>(&self, seen: impl Iterator<Item = &'a str>) {
        let mut names = lock(&self.names);
        let before = names.len();
        for name in seen {
            if !names.iter().any(|known| known == name) {
                names.push(name.to_owned());
            }
        }
        if names.len() == before {
            return;
        }
        let surplus = names.len().saturating_sub(MAX_NAMES);
        names.drain(..surplus);
        let file = self.file.clone();
        let text = names.join("\n");
        task::spawn_blocking(move || {
            if let Err(error) = std::fs::write(file, text) {
                mast_base::debug!(%error, "cannot store the names of the other core nodes");
            }
        });
    }
}
