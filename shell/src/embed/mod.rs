//! Runs the single-node broker inside another program or a test.

mod builder;
mod error;
mod host;
mod platform;

pub use builder::Builder;
pub use error::Error;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// A running broker. Dropping it stops it, like [`Broker::stop`].
#[must_use = "the broker stops when it is dropped"]
pub struct Broker {
    // Declared before the temporary directory, so that the broker stops before that is removed.
    thread: host::BrokerThread,
    temporary_dir: Option<tempfile::TempDir>,
    data_dir: PathBuf,
    addr: SocketAddr,
    addresses: mast_app::serve::lifecycle::Addresses,
}

impl Broker {
    /// Starts a broker that accepts anonymous clients on a free loopback port and stores its data in a temporary directory.
    ///
    /// # Errors
    /// See [`Builder::start`].
    pub fn start() -> Result<Broker, Error> {
        Broker::builder().start()
    }

    /// Configures a broker, starting from the defaults of [`Broker::start`].
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// The address of the plain MQTT listener. With several, it is the first by name; with none, that of the first TCP listener.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The first address of the TCP listener `[listener.<name>]` of the configuration.
    pub fn listener_addr(&self, name: &str) -> Option<SocketAddr> {
        self.addresses.listeners.iter().find(|(own, _)| own == name).map(|(_, addr)| *addr)
    }

    /// The address of the admin API, console, metrics and health checks, if they are enabled.
    pub fn admin_addr(&self) -> Option<SocketAddr> {
        self.addresses.admin
    }

    /// The bootstrap token, for `Authorization: Bearer` at the admin API. It is created when a data directory is first used
    /// with that API, and revoked when a permanent global token replaces it.
    pub fn admin_token(&self) -> Option<String> {
        let file = self.data_dir.join(mast_admin::access::tokens::BOOTSTRAP_FILE);
        std::fs::read_to_string(file).ok().map(|token| token.trim().to_owned())
    }

    /// The directory that holds the broker's sessions, messages and admin objects.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Disconnects the clients, flushes the store, and releases the ports, threads and data directory. A temporary directory is
    /// removed. It blocks until all that is done; clients get at most `node.drain_timeout`.
    ///
    /// # Errors
    /// [`Error::Failed`] if the broker had already stopped because of a failure, or [`Error::DataDir`] if the temporary
    /// directory cannot be removed.
    pub fn stop(mut self) -> Result<(), Error> {
        self.thread.stop()?;
        let removed = self.temporary_dir.map_or(Ok(()), tempfile::TempDir::close);
        removed.map_err(|source| Error::DataDir { path: self.data_dir, source })
    }
}

impl std::fmt::Debug for Broker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Broker")
            .field("addr", &self.addr)
            .field("data_dir", &self.data_dir)
            .finish_non_exhaustive()
    }
}
