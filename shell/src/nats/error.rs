//! Why a store on JetStream could not be opened.

use std::io;

/// Why a store on JetStream could not be opened. Each says what is wrong and the way out.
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
        /// What runs.
        found: String,
        /// What is needed.
        wanted: &'static str,
    },
    /// JetStream does not answer.
    #[error(
        "JetStream is not responding: enable it on the servers and in the account, and check that a \
         majority is running ({0})"
    )]
    NoJetStream(String),
    /// The stream could not be made, or has settings that cannot be changed.
    #[error("stream {name}: {reason}")]
    Stream {
        /// Its name.
        name: String,
        /// What is wrong.
        reason: String,
    },
    /// The options contradict each other.
    #[error("store options: {0}")]
    Options(&'static str),
    /// The records of administration cannot be used.
    #[error("admin records: {0}")]
    Admin(String),
    /// The runtime could not be started.
    #[error("cannot start the store's threads: {0}")]
    Thread(io::Error),
}
