//! Recordings of what goes into the core: files that `mast replay` plays again. What is in them and what is not is the
//! core's to say ([`mast_core::recording`]); here are the files.

pub mod file;
pub(crate) mod packet_trace;
pub mod shelf;
pub mod tape;
pub mod trace;

/// Which build this is, by a checksum over its executable; 0 = not to be found out. The same build gives the same outputs.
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
        tracing::debug!(%error, "the executable cannot be read");
        0
    })
}
