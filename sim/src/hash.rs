//! A hash of every byte transferred and every store write requested in a run. Equal hashes show that a run was repeated
//! exactly.

use mast_core::store::port::Write;

/// A running hash.
#[derive(Clone, Copy, Debug)]
pub struct RunHash(u64);

impl Default for RunHash {
    fn default() -> RunHash {
        RunHash(0xcbf2_9ce4_8422_2325)
    }
}

impl RunHash {
    /// Adds a number to the hash.
    pub fn number(&mut self, n: u64) {
        self.0 = (self.0 ^ n).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(29);
    }

    /// Adds bytes to the hash.
    pub fn mix(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        for word in words {
            self.number(u64::from_le_bytes(*word));
        }
        for byte in rest {
            self.number(u64::from(*byte));
        }
        self.number(bytes.len() as u64);
    }

    /// Adds a store write to the hash.
    pub fn write(&mut self, write: &Write) {
        match write {
            Write::Append(append) => {
                self.mix(append.message.topic().as_bytes());
                self.mix(append.message.payload());
                self.number(u64::from(append.log) | u64::from(append.retain) << 1);
            }
            Write::Put { key, value, .. } => {
                self.mix(key.as_bytes());
                self.mix(value);
            }
            Write::Delete { key, .. } | Write::Check { key, .. } => self.mix(key.as_bytes()),
        }
    }

    /// The hash so far.
    #[must_use]
    pub fn value(self) -> u64 {
        self.0
    }
}
