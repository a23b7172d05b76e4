"""Writes Rust source that uses every public item of a release."""
