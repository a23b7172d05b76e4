//! Replaces the committed recording with one from this version. tests/recordings/README.md says when to do so.
//!
//! Usage: `cargo run -p mast-lab -- renew-recording`

use std::fs;

use mast_tests::recorded::{committed_recording, record_workload, recordings};

pub fn execute() {
    let broker = record_workload(3, "[node]\nshards = 1\n[mqtt]\nsys_interval = \"0s\"\n");
    let bytes = fs::copy(&recordings(&broker)[0], committed_recording()).expect("the recording is copied");
    println!("{}: {bytes} bytes", committed_recording().display());
}
