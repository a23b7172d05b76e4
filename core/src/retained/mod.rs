//! Sends retained messages to new subscriptions, from the index on the tenant's home shard.

pub(crate) mod cache;
mod early;
pub(crate) mod payloads;
pub(crate) mod probe;
mod read_queue;
pub(crate) mod scan;
#[cfg(test)]
mod tests;
mod updates;
