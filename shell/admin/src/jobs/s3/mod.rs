//! A blocking client for the few S3 requests that backups need. rusty-s3 signs them.
//!
//! A signed URL grants access, so no error or log line contains one, or a key.

mod account;
mod client;
mod location;
mod refusal;
mod upload;

pub(super) use client::Client;
pub use location::Location;
pub(super) use upload::Upload;
