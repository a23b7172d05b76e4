//! Readers of EMQX's file formats. Each works on bytes in memory, limits nesting, and allocates only for what it has read.
//!
//! The crate `eetf` allocates whatever length a term claims, and recurses without a limit. `hocon-rs` includes any file,
//! and gives no line numbers for the report.

pub mod archive;
pub mod consult;
pub mod hocon;
pub mod mnesia;
pub mod node;
mod scanner;
pub mod term;
pub mod user_file;
pub mod variables;

pub use scanner::SyntaxError;

pub const MAX_TEXT_BYTES: usize = 16 << 20;
pub const TOO_LONG: &str = "larger than 16 MiB";
const MAX_DEPTH: usize = 48;
const TOO_DEEP: &str = "nested more than 48 levels deep";
