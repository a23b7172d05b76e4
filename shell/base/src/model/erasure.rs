//! The stored form of an [erasure](mast_core::erasure).

use super::records::Object;
use crate::clock::Clock;
use mast_core::erasure::Erasure;
use mast_core::time::Wall;
use serde::{Deserialize, Serialize};

/// A span of `clock_ahead` never applies to this much of the future, because new messages are about to get those times.
const NEAR_FUTURE_MS: u64 = 60_000;

/// A request to erase a device. Times are in milliseconds since the epoch.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = Erasure)]
pub struct ErasureObject {
    pub tenant: String,
    pub id: String,
    /// Selects this client's session, and the messages that it has published.
    pub client: Option<String>,
    /// Selects the messages that match this filter.
    pub filter: Option<String>,
    /// Later messages are not erased.
    pub requested: u64,
    /// Spans of later receive times that are erased too, because the clock had shown them before it was set back.
    #[serde(default)]
    pub clock_ahead: Vec<[u64; 2]>,
    /// When the data had left the disk; null until then.
    pub finished: Option<u64>,
}

impl ErasureObject {
    /// The messages that it covers now. Unless `clock_ahead` is empty, the result applies only to the messages that arrive within a minute
    /// or are already stored.
    pub fn erasure(&self) -> Erasure {
        let remaining =
            |&[first, last]: &[u64; 2]| [first.max(Clock::wall().0 + NEAR_FUTURE_MS), last].map(Wall);
        Erasure::new(self.client.as_deref(), self.filter.as_deref(), Wall(self.requested))
            .including(self.clock_ahead.iter().map(remaining).collect())
    }
}

impl Object for ErasureObject {
    const KIND: &'static str = "erasure";

    fn name(&self) -> Vec<String> {
        vec![self.tenant.clone(), self.id.clone()]
    }

    fn tenant(&self) -> Option<&str> {
        Some(&self.tenant)
    }
}
