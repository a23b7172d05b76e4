//! Messages that the broker publishes about itself and its clients.

pub(crate) mod client_events;
pub(crate) mod sys_topics;
