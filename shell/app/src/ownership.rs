//! Gives the files that root creates in a data directory to that directory's owner, so that the service can still open them.

use rustix::fd::{AsFd, BorrowedFd};
use rustix::fs::{Dir, FileType, Gid, Mode, OFlags, Uid, fchown, fstat, openat};
use rustix::io::Errno;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The broker's directories are not as deep.
const MAX_DEPTH: usize = 16;
/// These are the broker's own, even if an interrupted command has left them to root.
const BROKER_DIRECTORIES: [&str; 2] = ["store", "nats"];

/// Changes the owners when it is dropped, so also after a failure.
pub(crate) struct KeepOwner {
    /// The data directory, or the nearest one above it that exists. It stays open, so that it cannot be swapped for a link.
    base: File,
    base_path: PathBuf,
    /// The entry of `base` that leads to the data directory, if that does not exist yet.
    first_missing: Option<OsString>,
    /// The entries that were already there. They may belong to root on purpose.
    earlier: Vec<OsString>,
    user: Uid,
    group: Gid,
}

fn entries(directory: &Path) -> impl Iterator<Item = OsString> + use<> {
    std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.file_name())
}

impl KeepOwner {
    /// `None` unless root works in another user's directory.
    pub fn of(data_dir: &Path) -> Option<KeepOwner> {
        KeepOwner::like(data_dir, data_dir)
    }

    /// Uses the owner of `model`, or of the nearest directory above it that exists.
    pub fn like(model: &Path, data_dir: &Path) -> Option<KeepOwner> {
        let owner = std::path::absolute(model).ok()?.ancestors().find_map(|path| path.metadata().ok())?;
        if !rustix::process::geteuid().is_root() || owner.uid() == 0 {
            return None;
        }
        let data_dir = std::path::absolute(data_dir).ok()?;
        let base_path = data_dir.ancestors().find(|path| path.exists())?.to_owned();
        Some(KeepOwner {
            base: File::open(&base_path).ok()?,
            first_missing: data_dir.strip_prefix(&base_path).ok()?.iter().next().map(OsStr::to_owned),
            earlier: entries(&data_dir)
                .filter(|name| BROKER_DIRECTORIES.iter().all(|own| name != own))
                .collect(),
            base_path,
            user: Uid::from_raw(owner.uid()),
            group: Gid::from_raw(owner.gid()),
        })
    }

    /// The owner can put links into the directory, so none is followed, and a file with another name is left alone.
    fn change(&self, parent: BorrowedFd<'_>, name: &OsStr, depth: usize) -> Result<(), Errno> {
        let file = match openat(
            parent,
            name,
            OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC,
            Mode::empty(),
        ) {
            // A symbolic link, a socket, or a file that has just been deleted.
            Err(Errno::LOOP | Errno::NXIO | Errno::NOENT) => return Ok(()),
            opened => opened?,
        };
        let status = fstat(&file)?;
        let is_directory = FileType::from_raw_mode(status.st_mode) == FileType::Directory;
        if status.st_uid == 0 && (is_directory || status.st_nlink == 1) {
            fchown(&file, Some(self.user), Some(self.group))?;
        }
        if is_directory && depth < MAX_DEPTH {
            for entry in Dir::read_from(&file)? {
                let entry = entry?;
                let name = OsStr::from_bytes(entry.file_name().to_bytes());
                if name != "." && name != ".." {
                    self.change(file.as_fd(), name, depth + 1)?;
                }
            }
        }
        Ok(())
    }
}

impl Drop for KeepOwner {
    fn drop(&mut self) {
        let created = match &self.first_missing {
            Some(directory) => vec![directory.clone()],
            None => entries(&self.base_path).filter(|name| !self.earlier.contains(name)).collect(),
        };
        for name in created {
            if let Err(error) = self.change(self.base.as_fd(), &name, 0) {
                eprintln!(
                    "mast: warning: {} may belong to root, so the broker may fail to open it: {error}",
                    self.base_path.join(name).display()
                );
            }
        }
    }
}
