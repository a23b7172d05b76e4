//! `mast import` in a build without the `import` feature.

use super::Failure;
use clap::Subcommand;
use std::ffi::OsString;

#[derive(Debug, Subcommand)]
pub enum ImportCommand {
    #[command(external_subcommand)]
    Any(Vec<OsString>),
}

pub fn run(ImportCommand::Any(_arguments): ImportCommand) -> Result<(), Failure> {
    Err(Failure::new("this build of mast cannot import: rebuild it with the `import` feature"))
}
