//! Recordings of a shard's inputs, which `mast replay` replays. [`mast_core::recording`] defines their content; this module
//! handles the files.
//!
//! This crate touches only the recording directory, and reads the executable to identify the build.

pub mod directory;
pub mod file;
pub mod packet_trace;
pub mod trace;
pub mod writer;

/// Identifies this build by the checksum of its executable; 0 if that cannot be read. The same build replays to the same
/// outputs.
pub fn build() -> u32 {
    let read = || {
        let mut file = std::fs::File::open(std::env::current_exe()?)?;
        let (mut sum, mut block) = (crc32fast::Hasher::new(), vec![0; 1 << 20]);
        loop {
            match std::io::Read::read(&mut file, &mut block)? {
                0 => return Ok::<u32, std::io::Error>(sum.finalize()),
                n => sum.update(&block[..n]),
            }
        }
    };
    read().unwrap_or_else(|error| {
        mast_base::debug!(%error, "the executable cannot be read");
        0
    })
}
