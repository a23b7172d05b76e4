//! Errors from opening the embedded store.

use std::io;

/// Why a store could not be opened. Each message gives the location, the problem and, where there is one, the fix. In
/// every variant, `place` is the path of the file or directory concerned.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process uses the directory.
    #[error("{place}: in use by another process; stop it, or give this one another data directory")]
    Locked {
        /// The path of the lock file.
        place: String,
    },
    /// A file operation failed.
    #[error("{place}: cannot {what}: {source}")]
    Io {
        /// The file.
        place: String,
        /// The operation that failed.
        what: &'static str,
        /// The underlying error.
        source: io::Error,
    },
    /// Data that had been synced is damaged.
    #[error(
        "{place}: damaged at byte {offset}: {reason}; restore a backup, or copy what is intact: `mast salvage --data-dir DIR --to NEW`"
    )]
    Corrupt {
        /// The file.
        place: String,
        /// The byte offset of the damage.
        offset: u64,
        /// What is wrong.
        reason: String,
    },
    /// Written in a format that this version does not know.
    #[error("{place}: format {found}, but this version reads format {known}; use the version that wrote it")]
    Format {
        /// The file.
        place: String,
        /// The file's format version.
        found: u32,
        /// The format version that this build reads.
        known: u32,
    },
    /// The checkpoint file, which holds keys and retained messages, is unusable.
    #[error(
        "{place}: {reason}; restore a backup, or copy what is intact: `mast salvage --data-dir DIR --to NEW`"
    )]
    State {
        /// The file.
        place: String,
        /// What is wrong.
        reason: String,
    },
    /// The options contradict each other.
    #[error("store options: {0}")]
    Options(&'static str),
    /// The stored admin records are unusable.
    #[error("admin records: {0}")]
    Admin(String),
    /// A thread could not be started.
    #[error("cannot start a store thread: {0}")]
    Thread(io::Error),
}
