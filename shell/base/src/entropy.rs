//! Random numbers from the operating system.

use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use std::cell::RefCell;
use std::io;

/// The numbers that are fetched at a time. Each connection needs one, and a request costs far more than its bytes.
const BATCH: usize = 64;

thread_local! {
    static UNUSED: RefCell<Vec<u64>> = const { RefCell::new(Vec::new()) };
}

/// 64 bits from the operating system's random source.
///
/// # Errors
/// The random source fails.
pub fn entropy() -> io::Result<u64> {
    UNUSED.with_borrow_mut(|unused| {
        if unused.is_empty() {
            let mut numbers = [[0; 8]; BATCH];
            if SystemRandom::new().fill(numbers.as_flattened_mut()).is_ok() {
                unused.extend(numbers.map(u64::from_be_bytes));
            }
        }
        unused.pop().ok_or_else(|| io::Error::other("no random bytes from the system"))
    })
}
