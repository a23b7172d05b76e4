//! Clocks, fair shares, admin records and files that users write.
//!
//! This crate reads clocks, the random source and the files that it is given. It opens no socket and depends on no
//! other crate of the shell.

pub mod clock;
pub mod entropy;
pub mod fair;
pub mod log;
pub mod masking;
pub mod model;
pub mod rate;
pub mod shares;
pub mod sync;
pub mod task;
pub mod terminal;
pub mod ticks;
pub mod timestamp;
pub mod user_file;
pub mod validity;
