//! Read-only access to the other broker's files.

use std::io;
use std::path::{Path, PathBuf};

/// The files that an import reads.
pub trait Source {
    /// The contents of a file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// The files in a directory, in any order.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
}

/// The file system.
pub struct Disk;

impl Source for Disk {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        // A device or a pipe might never end.
        if !path.metadata()?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        std::fs::read(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let paths: Vec<PathBuf> =
            dir.read_dir()?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
        Ok(paths.into_iter().filter(|path| !path.is_dir()).collect())
    }
}

impl dyn Source + '_ {
    pub(super) fn text(&self, path: &Path) -> io::Result<String> {
        Ok(crate::user_file::decode(&self.read(path)?)?)
    }
}
