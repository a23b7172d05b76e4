//! A small tmpfs that a chaos run can fill. Mounting it needs root; without root, runs skip full-disk faults.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The write sizes in bytes. They decrease so that the last free byte is used.
const CHUNK_SIZES: [usize; 3] = [1 << 20, 4096, 1];

/// A mounted tmpfs, unmounted on drop.
pub struct Disk {
    path: PathBuf,
}

impl Disk {
    /// Mounts a tmpfs of size `bytes` at `path`. Returns `None` if mounting fails, for example without root.
    pub fn mount(path: &Path, bytes: u64) -> Option<Disk> {
        std::fs::create_dir_all(path).expect("a directory for the disk");
        let options = format!("size={bytes},mode=700");
        let status = Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(path).status();
        status.is_ok_and(|status| status.success()).then(|| Disk { path: path.to_owned() })
    }

    fn filler_path(&self) -> PathBuf {
        self.path.join("ballast")
    }

    /// Fills all free space with a filler file.
    pub fn fill(&self) {
        let mut file = File::create(self.filler_path()).expect("a file on the disk");
        for chunk in CHUNK_SIZES {
            let bytes = vec![0; chunk];
            let full = loop {
                if let Err(error) = file.write_all(&bytes) {
                    break error;
                }
            };
            assert_eq!(full.kind(), ErrorKind::StorageFull, "{full}");
        }
    }

    /// Deletes the filler file.
    pub fn free(&self) {
        std::fs::remove_file(self.filler_path()).expect("the filler file exists");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        match Command::new("umount").arg("-l").arg(&self.path).status() {
            Ok(status) if status.success() => {}
            failed => eprintln!("umount {}: {failed:?}", self.path.display()),
        }
    }
}
