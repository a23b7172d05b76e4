//! The store port: the requests that the core sends to durable storage, and their responses.
//!
//! A commit applies a list of [writes](port::Write) atomically. Reads select by filter and position, by sequence, or by
//! key. The embedded journal, the JetStream store and the simulator's model all implement this port and share a contract
//! test suite.

pub mod exempt;
pub mod key;
pub mod needs;
pub mod notice;
pub mod partitioned;
pub mod port;
pub mod portions;
pub mod position;
pub mod read;
pub(crate) mod reader;
