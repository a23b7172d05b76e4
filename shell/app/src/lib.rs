//! Assembles the other crates into a broker and its command line. The crate `mast` adds only `main` and the embedding API.

mod banner;
pub mod cli;
mod doctor;
pub mod engine;
mod identity;
mod ownership;
pub mod serve;
