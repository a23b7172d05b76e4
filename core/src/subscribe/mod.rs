//! SUBSCRIBE and UNSUBSCRIBE, and the retained messages that follow.

pub(crate) mod amend;
pub(crate) mod cache;
pub(crate) mod fence;
pub(crate) mod gate;
pub(crate) mod payloads;
pub(crate) mod request;
pub(crate) mod scan;
pub(crate) mod updates;
