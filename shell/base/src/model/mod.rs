//! Stored admin records and API errors: the data types that the store, the cluster and the admin API share.

pub mod client_type;
pub mod consequences;
pub mod declared;
pub mod difference;
pub mod erasure;
pub mod excerpt;
pub mod kinds;
pub mod operators;
pub mod problem;
pub mod records;
pub mod scope;
pub mod switches;
pub mod usage;
