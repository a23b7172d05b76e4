//! Recovery keys for `mast token reset`. A key proves write access to the data directory, or knowledge of the
//! cluster secret.

use super::tokens::{digest_of, generate};
use mast_cluster::credentials::{Credentials, User};
use mast_config::{Cluster, Config};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use subtle::ConstantTimeEq;

/// Holds the digest of a one-time key.
const FILE: &str = "token-reset";

/// A one-time key whose digest is in the data directory until this is dropped.
pub struct DirectoryKey {
    key: String,
    path: PathBuf,
}

impl DirectoryKey {
    pub fn create(data_dir: &Path) -> io::Result<DirectoryKey> {
        let ((key, digest), path) = (generate()?, data_dir.join(FILE));
        // Root may run this in the broker's directory, so it must not follow a link left there.
        std::fs::remove_file(&path).unwrap_or_default();
        let mut file = std::fs::File::create_new(&path)?;
        file.set_permissions(std::fs::Permissions::from_mode(0o644))?;
        file.write_all(digest.as_bytes())?;
        Ok(DirectoryKey { key, path })
    }

    pub fn key(&self) -> &str {
        &self.key
    }
}

impl Drop for DirectoryKey {
    fn drop(&mut self) {
        std::fs::remove_file(&self.path).unwrap_or_default();
    }
}

/// The key derived from the cluster secret, if there is one.
pub fn cluster_key(cluster: &Cluster) -> Option<String> {
    let (_, password) = Credentials::of(cluster).ok().filter(|_| cluster.has_secret())?.login(User::System);
    Some(digest_of(&format!("token reset {password}")))
}

/// Whether `key` is a valid recovery key for this node.
pub fn accepts(config: &Config, key: &str) -> bool {
    let digests = [
        std::fs::read_to_string(config.data_dir.join(FILE)).ok(),
        cluster_key(&config.cluster).map(|key| digest_of(&key)),
    ];
    digests.iter().flatten().any(|digest| digest.as_bytes().ct_eq(digest_of(key).as_bytes()).into())
}
