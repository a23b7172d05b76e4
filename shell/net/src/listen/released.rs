//! The released names of renamed methods. Each forwards to the current name, which new code should use.

use super::admission::{Admitted, Refusal};
use super::socket::Socket;
use std::io;

impl Socket {
    /// The released name of [`Self::write_now`].
    pub fn say(&self, bytes: &[u8]) -> io::Result<()> {
        self.write_now(bytes)
    }
}

impl Admitted {
    /// The released name of [`Self::start_handshake`].
    pub fn greeted(&mut self) -> impl Future<Output = Refusal> + use<> {
        self.start_handshake()
    }

    /// The released name of [`Self::check_memory`].
    pub fn known(&self) -> Result<(), Refusal> {
        self.check_memory()
    }
}
