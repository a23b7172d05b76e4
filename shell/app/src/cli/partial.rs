//! A private output file that gets its name only when it is complete.

use super::interrupt::on_interrupt;
use rustix::fs::{AtFlags, CWD, linkat};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use tempfile::{Builder, NamedTempFile};

const PREFIX: &str = ".mast-backup-";

pub(super) enum Partial {
    /// The kernel frees it however the process ends.
    Unnamed(File),
    /// For file systems without `O_TMPFILE`.
    Hidden(NamedTempFile),
}

fn proc_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

#[cfg(target_os = "linux")]
fn open_unnamed(directory: &Path) -> Option<File> {
    use rustix::fs::{Mode, OFlags};
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR).map(File::from).ok()
}

#[cfg(not(target_os = "linux"))]
fn open_unnamed(_: &Path) -> Option<File> {
    None
}

impl Partial {
    pub fn create(directory: &Path) -> io::Result<Partial> {
        if let Some(file) = open_unnamed(directory).filter(|file| proc_path(file).exists()) {
            return Ok(Partial::Unnamed(file));
        }
        let hidden = Builder::new().prefix(PREFIX).tempfile_in(directory)?;
        let path = hidden.path().to_owned();
        on_interrupt(move || std::fs::remove_file(path).unwrap_or_default())?;
        Ok(Partial::Hidden(hidden))
    }

    pub fn file(&self) -> &File {
        match self {
            Partial::Unnamed(file) => file,
            Partial::Hidden(hidden) => hidden.as_file(),
        }
    }

    /// Syncs the file and names it `path`, which is in `directory`.
    pub fn persist(self, directory: &Path, path: &Path, replace: bool) -> io::Result<()> {
        self.file().sync_all()?;
        match self {
            Partial::Unnamed(file) => {
                let link = |to: &Path| Ok(linkat(CWD, proc_path(&file), CWD, to, AtFlags::SYMLINK_FOLLOW)?);
                if replace {
                    // Only a rename replaces a file atomically.
                    Builder::new().prefix(PREFIX).make_in(directory, link)?.into_temp_path().persist(path)?;
                } else {
                    link(path)?;
                }
            }
            Partial::Hidden(hidden) if replace => hidden.into_temp_path().persist(path)?,
            Partial::Hidden(hidden) => hidden.into_temp_path().persist_noclobber(path)?,
        }
        File::open(directory)?.sync_all()
    }
}
