//! The metrics of an edge's link to the cluster.

use mast_nats::bus::Bus;
use mast_nats::{LinkFigures, NatsClient};
use mast_obs::Metrics;
use std::sync::Arc;

pub(super) fn register(metrics: &Metrics, store: NatsClient, bus: Arc<Bus>) {
    metrics.register(move |out| {
        let help = "Inter-node messages that were not sent, could not be decoded, or arrived too fast to \
             process: QoS 0 messages were lost.";
        out.counter("mast_node_mail_lost_total", help, &[], bus.lost());

        let LinkFigures { paced, round_trip, queue_delay, rate, relayed_bytes } = store.link_figures();
        out.gauge(
            "mast_link_paced",
            "1 while the link to the cluster is slow, so its traffic is paced.",
            &[],
            paced.into(),
        );
        let help = "The shortest recent round trip to the cluster.";
        out.gauge_f64("mast_link_round_trip_seconds", help, &[], round_trip.as_secs_f64());
        let help = "Time spent in the link's queues: the latest round trip minus the shortest.";
        out.gauge_f64("mast_link_queue_delay_seconds", help, &[], queue_delay.as_secs_f64());
        out.gauge("mast_link_rate_bytes_per_second", "The link's measured rate; 0 if unknown.", &[], rate);
        let help = "Bytes of stored messages that crossed the link in pieces.";
        out.counter("mast_link_relayed_bytes_total", help, &[], relayed_bytes);
        for (queue, bytes) in [("log", store.held_bytes()), ("edges", bus.queued_bytes())] {
            let help = "Bytes that wait on this edge to be sent to the log or to other edges.";
            out.gauge("mast_link_waiting_bytes", help, &[("to", queue)], bytes as u64);
        }
    });
}
