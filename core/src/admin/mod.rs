//! Admin queries that read a shard's state, and the purge of a session's queue. The requests and responses are in
//! [`crate::request`].

pub(crate) mod inspect;
pub(crate) mod lockout;
mod meters;
mod narrowing;
pub(crate) mod queue;
pub(crate) mod read;
pub(crate) mod stored_purge;
mod subscribers;

/// Maximum number of sessions that one request examines.
const MAX_SESSIONS_VISITED: usize = 4096;

/// Maximum number of retained topics that one request examines.
const MAX_TOPICS_VISITED: u32 = 4096;
