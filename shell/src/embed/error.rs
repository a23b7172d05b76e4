//! The errors of an embedded broker.

use mast_app::serve::ServeError;
use std::io;
use std::path::PathBuf;

/// Why a broker did not start, or did not stop cleanly.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The configuration, or a file that it names, is invalid or unreadable.
    #[error("invalid configuration: {message}")]
    #[non_exhaustive]
    Config {
        /// One line for each mistake, with its key or file.
        message: String,
    },
    /// Another socket already listens on an address.
    #[error("cannot listen on {address}: the address is in use")]
    #[non_exhaustive]
    AddressInUse {
        /// An IP address with its port, or the path of a Unix socket.
        address: String,
    },
    /// An address cannot be used for another reason, such as a missing permission.
    #[error("cannot listen on {address}: {reason}")]
    #[non_exhaustive]
    Listen {
        /// An IP address with its port, or the path of a Unix socket.
        address: String,
        /// The cause.
        reason: String,
    },
    /// Another broker, in this or another process, uses the data directory.
    #[error("data directory {} is in use by another broker", path.display())]
    #[non_exhaustive]
    DataDirLocked {
        /// The data directory.
        path: PathBuf,
    },
    /// The data directory cannot be created or removed.
    #[error("cannot create or remove data directory {}", path.display())]
    #[non_exhaustive]
    DataDir {
        /// The data directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// Any other failure, such as a damaged store or a thread that cannot start.
    #[error("the broker failed: {reason}")]
    #[non_exhaustive]
    Failed {
        /// The cause.
        reason: String,
    },
}

impl Error {
    pub(super) fn config(message: impl ToString) -> Error {
        Error::Config { message: message.to_string() }
    }

    pub(super) fn failed(reason: impl ToString) -> Error {
        Error::Failed { reason: reason.to_string() }
    }

    /// Not a `From` implementation, which would make `ServeError` part of this API.
    pub(super) fn of(error: ServeError) -> Error {
        match error {
            ServeError::Config(_) | ServeError::Auth(_) | ServeError::Tls(_) => Error::config(error),
            ServeError::Bind(bind) if bind.is_address_in_use() => {
                Error::AddressInUse { address: bind.address }
            }
            ServeError::Bind(bind) => Error::Listen { address: bind.address, reason: bind.problem },
            ServeError::Http(http) if http.source.kind() == io::ErrorKind::AddrInUse => {
                Error::AddressInUse { address: http.address.to_string() }
            }
            ServeError::Http(http) => {
                Error::Listen { address: http.address.to_string(), reason: http.source.to_string() }
            }
            ServeError::DataDir { .. } if error.exit_code() == mast_config::EXIT_CONFIG => {
                Error::config(error)
            }
            ServeError::DataDir { path, source } => Error::DataDir { path, source },
            ServeError::Log(_) | ServeError::Runtime(_) | ServeError::Engine(_) => Error::failed(error),
        }
    }
}
