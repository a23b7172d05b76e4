//! The nats-server that a release appends to mast's executable: gzip data, its length as 16 hexadecimal digits, and a
//! marker. Appending keeps the build independent of the download, and works for any target.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const MARKER: &[u8; 8] = b"MASTNATS";
const DIGITS: usize = 16;

/// The compressed server.
pub(super) struct Embedded {
    executable: File,
    start: u64,
    len: u64,
}

impl Embedded {
    /// `None` if this executable has none.
    pub fn find() -> Option<Embedded> {
        let mut executable = File::open("/proc/self/exe").ok()?;
        let mut trailer = [0; DIGITS + MARKER.len()];
        let end = executable.seek(SeekFrom::End(-(trailer.len() as i64))).ok()?;
        executable.read_exact(&mut trailer).ok()?;
        let len = u64::from_str_radix(std::str::from_utf8(trailer.strip_suffix(MARKER)?).ok()?, 16).ok()?;
        Some(Embedded { executable, start: end.checked_sub(len)?, len })
    }

    fn unpack(&self, mut to: &File) -> io::Result<()> {
        let mut from = &self.executable;
        from.seek(SeekFrom::Start(self.start))?;
        io::copy(&mut flate2::read::GzDecoder::new(from.take(self.len)), &mut to).map(drop)
    }

    /// Unpacks the server into a memory file. The returned path is valid in this process and its children.
    #[cfg(target_os = "linux")]
    pub fn to_memory(&self) -> io::Result<PathBuf> {
        use rustix::fs::{MemfdFlags, SealFlags};
        use std::os::fd::IntoRawFd;
        let file = File::from(rustix::fs::memfd_create("nats-server", MemfdFlags::ALLOW_SEALING)?);
        self.unpack(&file)?;
        rustix::fs::fcntl_add_seals(
            &file,
            SealFlags::SEAL | SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE,
        )?;
        // The file stays open, because the server is restarted from it.
        Ok(format!("/proc/self/fd/{}", file.into_raw_fd()).into())
    }

    #[cfg(not(target_os = "linux"))]
    pub fn to_memory(&self) -> io::Result<PathBuf> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Unpacks the server into `dir`.
    pub fn to_dir(&self, dir: &Path) -> io::Result<PathBuf> {
        install(dir, |file| self.unpack(file))
    }
}

/// Creates or replaces the executable `nats-server` in `dir`, completely or not at all.
pub fn install(dir: &Path, write: impl FnOnce(&File) -> io::Result<()>) -> io::Result<PathBuf> {
    std::fs::create_dir_all(dir)?;
    let file = tempfile::Builder::new().permissions(PermissionsExt::from_mode(0o755)).tempfile_in(dir)?;
    write(file.as_file())?;
    file.as_file().sync_all()?;
    let path = dir.join("nats-server");
    file.persist(&path)?;
    Ok(path)
}
