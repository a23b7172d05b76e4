//! Tests of the `mast` binary and of the process around an engine.

mod command_line;
mod life_cycle;
mod serving;
mod support;
mod tools;
