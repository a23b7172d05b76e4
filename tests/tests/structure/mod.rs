//! Checks of the source tree, the test oracles and the fuzz corpora.

mod chaos_oracles;
mod conformance;
mod fuzz_replay;
mod layers;
