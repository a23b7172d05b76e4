//! Converts the configuration and stored data of other brokers.

mod document;
pub mod mosquitto;
mod report;
mod source;
pub(crate) mod staging;

pub use report::Report;
pub use source::{Disk, Source};
