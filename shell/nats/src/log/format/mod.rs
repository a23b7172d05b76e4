//! The names of streams and subjects, and the encoding of records and messages. It performs no I/O.

pub(super) mod cover;
pub(super) mod names;
pub(super) mod pack;
pub(super) mod records;
pub(super) mod slice;
pub(super) mod tenants;
