//! Fuzz targets for the shell's input from the network and from disk. Each is a plain function of bytes, so tests can
//! replay the corpora on stable Rust. The targets for `mast-core` are in the simulator.

mod auth_files;
mod config;
mod import;
mod import_emqx;
mod journal;
mod leaf;
mod preamble;
mod records;
mod subjects;
mod token;

pub use auth_files::auth_files;
pub use config::config;
pub use import::import;
pub use import_emqx::import_emqx;
pub use journal::journal;
pub use leaf::leaf;
pub use preamble::preamble;
pub use records::records;
pub use subjects::subjects;
pub use token::token;

/// A fuzz target: the name of its binary and corpus, and its function.
pub type Target = (&'static str, fn(&[u8]));

/// All targets of this crate.
pub const TARGETS: [Target; 10] = [
    ("auth_files", auth_files),
    ("config", config),
    ("import", import),
    ("import_emqx", import_emqx),
    ("journal", journal),
    ("leaf", leaf),
    ("preamble", preamble),
    ("records", records),
    ("subjects", subjects),
    ("token", token),
];
