//! Data, names and cluster formats of earlier releases.

mod clock_spans;
mod connector_output;
mod contents;
mod fixture;
mod format_levels;
mod migration;
mod releases;
mod restored_rewind;
