//! Read-only access to the other broker's files.

use mast_base::user_file::Limit;
use std::io;
use std::path::{Path, PathBuf};

/// The maximum size of a database, because it is converted in memory.
const DATABASE_LIMIT: Limit = Limit::mebibytes(16 << 10);
const ARCHIVE_LIMIT: Limit = Limit::mebibytes(512);

/// The files that an import reads.
pub trait Source {
    /// The contents of a file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// The contents of a file other than a database. These have a lower size limit.
    fn read_small(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.read(path)
    }

    /// The contents of a compressed archive.
    fn read_archive(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.read(path)
    }

    /// The files in a directory, in any order.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
}

/// The file system.
pub struct Disk;

fn read_regular(path: &Path, limit: Limit) -> io::Result<Vec<u8>> {
    // A device or a pipe might never end.
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    limit.read(path).map(|mut bytes| std::mem::take(&mut *bytes))
}

impl Source for Disk {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        read_regular(path, DATABASE_LIMIT)
    }

    fn read_small(&self, path: &Path) -> io::Result<Vec<u8>> {
        read_regular(path, Limit::TEXT)
    }

    fn read_archive(&self, path: &Path) -> io::Result<Vec<u8>> {
        read_regular(path, ARCHIVE_LIMIT)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let paths: Vec<PathBuf> =
            dir.read_dir()?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
        Ok(paths.into_iter().filter(|path| !path.is_dir()).collect())
    }
}

impl dyn Source + '_ {
    pub(super) fn text(&self, path: &Path) -> io::Result<String> {
        Ok(mast_base::user_file::decode(&self.read_small(path)?)?)
    }
}
