//! Runs [`mast_tests::fuzz::import`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mast_tests::fuzz::import(data));
