//! Runs the state machines of `mast-jobs` against small models of what they act on, under crashes, lost replies, clock steps and
//! edges that are cut off. [`cluster`] has the nodes and the faults, and each other module one model with its oracles.

mod alarms;
mod cluster;
mod ownership;
mod readers;
mod restores;
mod tenants;

use crate::marks::Marks;

/// A model and the machines that run in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    /// Tenant deletion and erasure, which depend on each other.
    Tenants,
    /// Which edge runs a connector.
    Ownership,
    /// Alarms and their events.
    Alarms,
    /// The restore of a tenant into a running broker.
    Restores,
    /// A tenant that joins and leaves a service or shared connector.
    Readers,
}

/// Coverage points that the tests' seeds must reach.
pub const COVERAGE: &[&str] = &[
    "two edges were responsible at once",
    "a reply was lost",
    "a clock was stepped",
    "a request outlived its sender",
    "an edge died during its purge",
    "an edge learned of a deletion after the name was free",
    "a fence stopped a write",
    "a purge arrived after the name was reused",
    "a removal of records arrived after the name was free",
    "a deletion waited for an erasure",
    "an erasure got a successor",
    "two edges blanked at once",
    "a connector was taken over",
    "a restart outlasted the owner timeout",
    "an alarm was superseded",
    "a deleted tenant's alarm was cleared",
    "a crash lost waiting alarm events",
    "a tenant returned while it drained",
    "a late step of a membership was repaired",
    "a second restore was refused",
    "an interrupted restore was repeated",
    "a running restore was replaced",
    "a replaced restore's key was refused",
];

/// The result of one run.
#[derive(Debug)]
pub struct Report {
    /// The violated guarantee, and how.
    pub failure: Option<(&'static str, String)>,
    /// The coverage points that it reached.
    pub marks: Marks,
    /// The number of simulated events.
    pub events: u64,
}

impl Job {
    /// All of them.
    pub const ALL: [Job; 5] = [Job::Tenants, Job::Ownership, Job::Alarms, Job::Restores, Job::Readers];

    /// Runs one seed, on a single node or on up to four edges.
    #[must_use]
    pub fn run(self, seed: u64) -> Report {
        match self {
            Job::Tenants => cluster::run(tenants::Tenants::new(seed)),
            Job::Ownership => cluster::run(ownership::Connectors::new(seed)),
            Job::Alarms => cluster::run(alarms::Chat::new(seed)),
            Job::Restores => cluster::run(restores::Restores::new(seed)),
            Job::Readers => cluster::run(readers::Readers::new(seed)),
        }
    }
}
