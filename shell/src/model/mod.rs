//! Stored admin records and API errors: the data types that the store, the cluster and the admin API share.

pub mod client_type;
pub(crate) mod declared;
pub(crate) mod excerpt;
pub(crate) mod operators;
pub mod problem;
pub mod records;
pub(crate) mod usage;
