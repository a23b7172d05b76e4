//! The fuzz targets for `mast-core`. They are plain functions of bytes, so tests can replay the corpora on stable Rust.

mod build;
mod decode;
#[cfg(feature = "foreign-codecs")]
mod diff_codecs;
#[cfg(feature = "foreign-codecs")]
mod foreign;
mod retained_scan;
mod roundtrip;
mod session_script;
mod topic_match;

pub use build::Source;
pub use decode::decode;
#[cfg(feature = "foreign-codecs")]
pub use diff_codecs::{EXCEPTIONS, Exception, diff_codecs};
#[cfg(feature = "foreign-codecs")]
pub use foreign::{Foreign, Verdict};
pub use retained_scan::retained_scan;
pub use roundtrip::roundtrip;
pub use session_script::{scenario_of, session_script};
pub use topic_match::topic_match;

/// A fuzz target: the name of its binary and corpus, and its function.
pub type Target = (&'static str, fn(&[u8]));

/// All targets of this crate.
#[must_use]
pub fn targets() -> Vec<Target> {
    vec![
        ("decode", decode as fn(&[u8])),
        ("roundtrip", roundtrip),
        ("topic_match", topic_match),
        ("retained_scan", retained_scan),
        ("session_script", session_script),
        #[cfg(feature = "foreign-codecs")]
        ("diff_codecs", diff_codecs),
    ]
}
