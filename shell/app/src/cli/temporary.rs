//! Chooses the directory for temporary files.

use mast_config::Place;
use rustix::fs::{Access, access};
use std::path::Path;

fn is_writable(directory: &Path) -> bool {
    access(directory, Access::WRITE_OK | Access::EXEC_OK).is_ok()
}

/// Uses the default data directory if `TMPDIR` is not set and `/tmp` is missing or read-only, as in the container image.
pub(super) fn choose_directory() {
    if std::env::var_os("TMPDIR").is_some() || is_writable(&std::env::temp_dir()) {
        return;
    }
    if let Some(directory) = Place::current().data_dir().filter(|directory| is_writable(directory)) {
        // It fails only if a directory was chosen before.
        tempfile::env::override_temp_dir(&directory).unwrap_or_default();
    }
}
