//! Converts the configuration and stored data of other brokers.
//!
//! This crate reads the other broker's files and writes a new directory. It never touches a running broker.

mod chain;
mod document;
pub mod emqx;
pub mod mosquitto;
mod report;
mod source;
pub mod staging;

pub use report::Report;
pub use source::{Disk, Source};
