//! Applies the layout of a scripted scenario, and measures what tests of time and cost need.

use super::Joint;
use crate::facts::{Fact, Publication};
use crate::jetstream::{LinkId, LinkState, LinkStats};
use crate::scenario::Scenario;
use crate::world::{Probe, Report, World};

/// What had happened when a scenario's operations ended, or when its run failed before that. Times are in µs.
#[derive(Clone, Debug, Default)]
pub struct Measurements {
    /// The facts, each with its time.
    pub facts: Vec<(u64, Fact)>,
    /// The publications, by UID.
    pub publications: Vec<Publication>,
    /// The traffic of each edge's link.
    pub links: Vec<LinkStats>,
    /// The bytes that all streams have stored, including those deleted since.
    pub bytes_written: u64,
}

/// Executes a joint scenario, and also returns its measurements.
#[must_use]
pub fn run_measured(scenario: &Scenario) -> (Report, Measurements) {
    let mut world = World::new(scenario, Probe::default());
    let report = world.run_to_end();
    world.measure();
    (report, world.joint().measurements.take().unwrap_or_default())
}

impl Joint {
    /// Configures the model for the layout, if there is one.
    pub(super) fn apply_layout(&self) {
        let Some(layout) = &self.knobs.layout else { return };
        let mut server = self.model.edit();
        server.set_max_payload(layout.max_payload);
        if let Some(pings) = layout.pings {
            (0..self.edges.len()).for_each(|node| server.enable_pings(LinkId(node), pings));
        }
    }

    /// The state of an edge's link while no fault applies.
    pub(super) fn healthy_link(&self, node: usize) -> LinkState {
        match self.knobs.layout.as_ref().map(|layout| layout.links[node]) {
            Some(shape) => LinkState::Up { delay_us: shape.delay_us, kbit_per_sec: shape.kbit_per_sec },
            None => LinkState::Up { delay_us: self.knobs.link_delay_us, kbit_per_sec: 0 },
        }
    }
}

impl World {
    /// The edge that the layout chooses for a client's next connection.
    pub(in crate::world) fn scripted_edge(&self, client: usize) -> Option<usize> {
        let edges = &self.scenario.layout()?.edges_of_clients[client];
        let earlier = self.links.iter().filter(|link| link.client == client).count();
        edges.get(earlier).or(edges.last()).copied()
    }

    /// Takes the measurements of a scripted scenario, unless they have been taken.
    pub(in crate::world) fn measure(&mut self) {
        let is_due = |joint: &&mut Joint| joint.knobs.layout.is_some() && joint.measurements.is_none();
        let Some(joint) = self.joint.as_mut().filter(is_due) else { return };
        let server = joint.model.read();
        joint.measurements = Some(Measurements {
            facts: self.facts.clone(),
            publications: self.tracker.publications.clone(),
            links: (0..joint.edges.len()).map(|node| server.link_stats(LinkId(node))).collect(),
            bytes_written: server.bytes_written(),
        });
    }
}
