//! Tests on simulated time. They share a binary, because each binary links the whole simulator.

mod jobs;
mod joint;
mod parts;
mod pressure;
mod recordings;
mod regressions;
mod seeds;
mod services;
#[expect(dead_code, reason = "the tests of mast-core use the rest")]
#[path = "../../core/tests/shard_support/mod.rs"]
mod shard_support;
mod smoke;
