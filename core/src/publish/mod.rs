//! The publish path: validation, storage and fan-out.

pub mod batch;
pub(crate) mod cache;
pub(crate) mod fanout;
pub(crate) mod ingress;
