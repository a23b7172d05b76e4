//! The cluster's store, on NATS servers and on the JetStream model.

mod admission;
mod bad_responses;
mod bursts;
mod contract;
mod failures;
mod feed_home;
mod filtered_feed;
mod janitor;
mod leaf_protocol;
mod metered_edge;
mod model_cluster;
mod queue_costs;
mod retained_pages;
mod retained_updates;
mod simulation;
mod stream;
