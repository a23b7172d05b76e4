//! The documentation of the crate `mast` shows only the embedding API.

const CRATE_ROOT: &str = include_str!("../../shell/src/lib.rs");
const HIDDEN: &str = r#"#[cfg_attr(not(feature = "document-internals"), doc(hidden))]"#;

/// The lines that start a public item and do not follow an attribute that hides it.
fn documented(source: &str) -> Vec<&str> {
    let previous_lines = std::iter::once("").chain(source.lines());
    let lines = source.lines().zip(previous_lines);
    let shown = lines.filter(|(line, previous)| {
        line.starts_with("pub ") && ![HIDDEN, "#[doc(hidden)]"].contains(previous)
    });
    shown.map(|(line, _)| line).collect()
}

#[test]
fn only_the_embedding_api_is_documented() {
    assert_eq!(documented(CRATE_ROOT), ["pub mod embed;", "pub use embed::{Broker, Builder, Error};"]);
    assert_eq!(
        documented(include_str!("../../shell/src/embed/mod.rs")),
        ["pub use builder::Builder;", "pub use error::Error;", "pub struct Broker {"]
    );
}
