//! Checks whether a core node's disk takes writes.

use std::io::{self, Write};
use std::path::Path;

/// With less, the server would soon fail again. A small disk needs a tenth of its size.
const MIN_FREE_BYTES: u64 = 64 << 20;

pub(super) fn free_bytes(directory: &Path) -> Option<u64> {
    rustix::fs::statvfs(directory).ok().map(|disk| disk.f_bavail * disk.f_frsize)
}

/// The error says what the operator has to do.
pub(super) fn check(directory: &Path) -> Result<(), String> {
    let place = directory.display();
    let failed = |error: io::Error| {
        format!("the disk of {place} takes no writes: {error}; this core node returns once it does")
    };
    let disk = rustix::fs::statvfs(directory).map_err(|error| failed(error.into()))?;
    let needed = MIN_FREE_BYTES.min(disk.f_blocks * disk.f_frsize / 10);
    if disk.f_bavail * disk.f_frsize < needed {
        return Err(format!(
            "the disk of {place} is full; this core node returns once {} MiB are free",
            needed.div_ceil(1 << 20)
        ));
    }
    let mut file = tempfile::tempfile_in(directory).map_err(failed)?;
    file.write_all(&[0; 4096]).and_then(|()| file.sync_data()).map_err(failed)
}
