//! The stored form of an [erasure](mast_core::erasure).

use super::records::Object;
use crate::clock::Clock;
use mast_core::erasure::{Boundary, Erasure};
use mast_core::policy::TenantPolicy;
use mast_core::time::Wall;
use serde::{Deserialize, Serialize};

/// A span of `clock_ahead` spares this much of the future, because new messages are about to get those times.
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
    /// Higher than that of the tenant's earlier erasures. If it is null, `requested` selects messages by their receive time.
    #[serde(default)]
    pub number: Option<u64>,
    pub requested: u64,
    /// Set only by 0.1.3: spans of later receive times that are erased too, because the clock had been set back.
    #[serde(default)]
    pub clock_ahead: Vec<[u64; 2]>,
    /// When the data had left the disk; null until then.
    pub finished: Option<u64>,
}

impl ErasureObject {
    /// The messages that it covers.
    pub fn erasure(&self) -> Erasure {
        let boundary = self.number.map_or_else(|| self.time_boundary(), Boundary::Number);
        Erasure::new(self.client.as_deref(), self.filter.as_deref(), boundary)
    }

    /// Makes shards withhold the messages that it covers.
    ///
    /// Shards keep their policies while the clock runs into a span, so new messages then need a number. A cluster ignores
    /// spans: it can have them only from a backup, which omits their messages.
    pub fn add_to(&self, policy: &mut TenantPolicy, is_cluster: bool) {
        let mut object = self.clone();
        if is_cluster {
            object.clock_ahead.clear();
        }
        if !object.clock_ahead.is_empty() {
            policy.erasure_number = policy.erasure_number.max(1);
        }
        policy.add_erasure(object.erasure());
    }

    /// As in 0.1.3, a span spares the times that the clock has shown again, because later messages can have them.
    fn time_boundary(&self) -> Boundary {
        let remaining =
            |&[first, last]: &[u64; 2]| [first.max(Clock::wall().0 + NEAR_FUTURE_MS), last].map(Wall);
        Boundary::of_times(Wall(self.requested), self.clock_ahead.iter().map(remaining).collect())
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
