//! Data, names and cluster formats of earlier releases.

mod connector_output;
mod contents;
mod fixture;
mod format_levels;
mod migration;
mod releases;
