//! Random numbers from the operating system.

use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use std::io;

/// 64 bits from the operating system's random source.
///
/// # Errors
/// The random source fails.
pub fn entropy() -> io::Result<u64> {
    let mut bytes = [0; 8];
    SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("no random bytes from the system"))?;
    Ok(u64::from_be_bytes(bytes))
}
