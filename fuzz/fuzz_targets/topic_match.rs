//! Runs [`mast_sim::fuzz::topic_match`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mast_sim::fuzz::topic_match(data));
