//! Raises a cluster from format levels 2 to 6. Their records are valid at level 7, so only the stored level changes. That keeps
//! the edges of earlier releases from starting.
//!
//! Such an edge registers before it reads the level. If it does so just before the raise, no new edge can open the store, and
//! each returns here to wait for it.

use mast_nats::api::ApiError;
use mast_nats::cluster_record::OLDEST;
use mast_nats::log::upkeep::unopened::{Registration, Unopened};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Polls are counted instead of time, because an edge cannot renew its registration while JetStream is unavailable.
const POLLS_UNTIL_EXPIRY: u64 = Registration::EXPIRY.as_secs() / POLL_INTERVAL.as_secs();
const POLLS_PER_WARNING: u64 = 10;

/// Tells the older edges that have crashed from those that still run.
#[derive(Default)]
struct OlderEdges {
    registrations: Vec<Registration>,
    /// The number of polls since one of the registrations was renewed or added.
    idle_polls: u64,
}

impl OlderEdges {
    /// Takes the result of a poll. Returns true if none of these edges is running.
    fn observe(&mut self, registrations: Vec<Registration>) -> bool {
        let is_idle = registrations.iter().all(|found| self.registrations.contains(found));
        self.idle_polls = if is_idle { self.idle_polls + 1 } else { 0 };
        self.registrations = registrations;
        self.registrations.is_empty() || self.idle_polls >= POLLS_UNTIL_EXPIRY
    }

    fn names(&self) -> String {
        Vec::from_iter(self.registrations.iter().map(|registration| registration.edge.as_str())).join(", ")
    }
}

async fn wait_for_older_edges(store: &Unopened) -> Result<(), ApiError> {
    let mut edges = OlderEdges::default();
    let mut polls = 0_u64;
    while !edges.observe(store.older_edges().await?) {
        if polls.is_multiple_of(POLLS_PER_WARNING) {
            mast_base::warn!(
                edges = edges.names(),
                "store: waiting to migrate the cluster's data; stop the edges of the previous version, or wait 30 seconds if they have crashed"
            );
        }
        polls += 1;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    for registration in &edges.registrations {
        // This fails if the edge has renewed after all, and the step then begins again.
        store.remove(registration).await?;
    }
    Ok(())
}

pub(crate) async fn raise(store: &Unopened) -> Result<(), ApiError> {
    wait_for_older_edges(store).await?;
    if let Some(previous) = store.raise_level(OLDEST).await? {
        mast_base::info!(
            previous,
            level = OLDEST,
            "store: raised the format level; edges that do not support it can no longer start"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registration(edge: &str, revision: u64) -> Registration {
        Registration { edge: edge.to_owned(), revision }
    }

    #[test]
    fn one_edge_that_renews_its_registration_holds_the_migration_until_it_stops() {
        let mut edges = OlderEdges::default();
        for poll in 0..3 * POLLS_UNTIL_EXPIRY {
            assert!(!edges.observe(vec![registration("crashed", 1), registration("running", 2 + poll / 3)]));
        }
        assert_eq!(edges.names(), "crashed, running");
        assert!(edges.observe(Vec::new()));
    }

    #[test]
    fn a_crashed_edge_counts_until_its_registration_expires() {
        let mut edges = OlderEdges::default();
        for _ in 0..POLLS_UNTIL_EXPIRY {
            assert!(!edges.observe(vec![registration("crashed", 1)]));
        }
        assert!(edges.observe(vec![registration("crashed", 1)]));
    }
}
