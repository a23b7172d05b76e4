//! Errors from opening the cluster store.

use crate::cluster_record::OLDEST;
use std::io;

/// Why a store on JetStream could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum NatsError {
    /// No server could be reached.
    #[error("no NATS server can be reached: {0}")]
    Connect(String),
    /// The server is too old.
    #[error(
        "nats-server {found} is too old: {wanted} or newer is needed, or durable writes are slow or unsafe"
    )]
    Version {
        /// The server's version.
        found: String,
        /// The oldest supported version.
        wanted: &'static str,
    },
    /// JetStream does not respond.
    #[error(
        "JetStream is not responding: enable it on the servers and in the account, and check that a \
         majority is running ({0})"
    )]
    NoJetStream(String),
    /// The stream could not be created, or has incompatible settings that cannot be changed.
    #[error("stream {name}: {reason}")]
    Stream {
        /// The stream's name.
        name: String,
        /// The cause.
        reason: String,
    },
    /// The data has a level below [`OLDEST`], or an edge that supports no more is registered.
    #[error(
        "the cluster's data is not at format level {OLDEST} yet; stop the edges of the previous version, and start an edge \
         of this one, which migrates it"
    )]
    Outdated,
    /// The options contradict each other.
    #[error("store options: {0}")]
    Options(&'static str),
    /// The stored admin records are invalid.
    #[error("admin records: {0}")]
    Admin(String),
    /// The runtime could not be started.
    #[error("cannot start the store's threads: {0}")]
    Thread(io::Error),
}
