//! Replaces the committed recording with one from this version. tests/recordings/README.md says when to do so.
//!
//! Usage: `cargo run -p mast-tests --bin renew_recording`

use std::{fs, io};

use mast_tests::recorded::{committed_recording, record_workload, recordings};

fn main() -> io::Result<()> {
    let broker = record_workload(3, "[node]\nshards = 1\n[mqtt]\nsys_interval = \"0s\"\n");
    let bytes = fs::copy(&recordings(&broker)[0], committed_recording())?;
    println!("{}: {bytes} bytes", committed_recording().display());
    Ok(())
}
