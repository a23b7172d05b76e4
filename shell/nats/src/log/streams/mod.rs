//! Requests to JetStream that the other layers build on, and the settings and placement of the streams.

pub(super) mod batch;
pub(super) mod epochs;
pub(crate) mod gaps;
pub(super) mod lookups;
pub mod placement;
pub(super) mod progress;
pub(super) mod quorum;
pub(super) mod rollups;
pub(super) mod scan;
