//! What the broker reports about itself and its clients.

pub(crate) mod client_events;
pub(crate) mod memory;
pub(crate) mod sys_topics;
