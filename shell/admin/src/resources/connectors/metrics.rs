//! The metrics of the connectors on this node.

use crate::Admin;
use mast_connector::{Snapshot, State, Target};
use mast_obs::metrics::Samples;
use std::sync::Arc;

impl Admin {
    fn write_pool_metrics(&self, all: &[(Arc<Target>, Snapshot)], out: &mut Samples) {
        for definition in self.shared_connectors().into_values() {
            let pool = definition.pool();
            let name = pool.target().connector.name.as_str();
            let labels = [("connector", name)];
            let running = all
                .iter()
                .filter(|(target, status)| target.connector.name == name && status.state != State::Standby);
            out.gauge(
                "mast_shared_connector_tenants",
                "Tenants for which this node runs a shared connector.",
                &labels,
                running.count() as u64,
            );
            let state = pool.state();
            if !matches!(state, State::Standby | State::Disabled) {
                out.gauge(
                    "mast_shared_connector_connected",
                    "1 if a shared connector's connections on this node work.",
                    &labels,
                    u64::from(state == State::Connected),
                );
            }
        }
    }

    pub(crate) fn write_connector_metrics(&self, out: &mut Samples) {
        let all = self.connectors.list(|_| true);
        self.write_pool_metrics(&all, out);
        for (target, status) in all {
            let labels = [("tenant", &*target.tenant), ("connector", &*target.connector.name)];
            let counts = status.counts;
            for (outcome, count) in [
                ("delivered", counts.delivered),
                ("received", counts.received),
                ("dead_lettered", counts.dead_lettered),
                ("dropped", counts.dropped + status.interrupted),
                ("filtered", status.filtered),
            ] {
                let labels = [labels[0], labels[1], ("outcome", outcome)];
                out.counter(
                    "mast_connector_messages_total",
                    "Messages that a connector has finished.",
                    &labels,
                    count,
                );
            }
            out.counter(
                "mast_connector_duplicates_total",
                "Rows or messages that a target has skipped, because it already had their ID.",
                &labels,
                status.duplicates,
            );
            if matches!(status.state, State::Standby | State::Disabled) {
                continue;
            }
            let connected = u64::from(status.state == State::Connected);
            out.gauge(
                "mast_connector_connected",
                "1 if a connector on this node is connected to its target.",
                &labels,
                connected,
            );
            out.gauge("mast_connector_waiting_topics", "Topics or Kafka partitions that go through a connector's side queue, because they have failed.", &labels, status.side.map_or(0, |side| side.held as u64));
            let age = status.oldest.map_or(0, |at| self.now().saturating_sub(at) / 1000);
            out.gauge(
                "mast_connector_oldest_age_seconds",
                "Time since the first message in a connector's backlog was published.",
                &labels,
                age,
            );
            out.gauge(
                "mast_connector_stalled_seconds",
                "How long a connector has had a backlog without delivering any of it.",
                &labels,
                status.stalled_since.map_or(0, |at| self.now().saturating_sub(at) / 1000),
            );
        }
    }
}
