//! Data, names and cluster formats of earlier releases.

mod format_levels;
mod releases;
