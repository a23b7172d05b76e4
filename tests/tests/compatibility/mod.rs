//! Data, names and cluster formats of earlier releases.

mod clock_spans;
mod cluster_token;
mod connector_output;
mod contents;
mod documented_names;
mod fixture;
mod format_levels;
mod migration;
mod recordings;
mod releases;
mod restored_rewind;
