//! Runs [`mast_tests::fuzz::leaf`].
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mast_tests::fuzz::leaf(data));
