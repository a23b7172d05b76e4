//! The fixed parts of a scripted joint scenario, which a generated one leaves to chance or keeps small.

use crate::jetstream::PingSettings;
use serde::{Deserialize, Serialize};

/// Where clients connect, what the links carry, and the limits of a real cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Layout {
    /// By client: the edge of each of its connections. Further connections use the last entry.
    pub edges_of_clients: Vec<Vec<usize>>,
    /// By edge: its link while no fault applies.
    pub links: Vec<LinkShape>,
    /// If set, a link whose pings go unanswered is reset.
    pub pings: Option<PingSettings>,
    /// nats-server's `max_payload`, in bytes.
    pub max_payload: usize,
    /// `mqtt.max_packet_size`, in bytes.
    pub max_packet: u32,
    /// `cluster.lease`.
    pub lease_ms: u64,
}

/// The properties of a healthy link, in each direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkShape {
    /// The one-way delay.
    pub delay_us: u64,
    /// The bandwidth; 0 for unlimited.
    pub kbit_per_sec: u64,
}

impl super::Scenario {
    /// The layout of a scripted joint scenario.
    #[must_use]
    pub fn layout(&self) -> Option<&Layout> {
        self.joint.as_ref()?.layout.as_ref()
    }
}
