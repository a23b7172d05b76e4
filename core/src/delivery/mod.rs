//! Delivery work that needs the store, the topic indexes or other shards: QoS flows, log reads, offline backlogs,
//! permissions and the member side of shared subscriptions.

pub(crate) mod completions;
pub(crate) mod discards;
pub(crate) mod expiry;
pub(crate) mod flow_control;
pub(crate) mod offline;
pub(crate) mod pages;
pub(crate) mod permissions;
pub(crate) mod previews;
pub(crate) mod qos;
pub(crate) mod receipt_commits;
pub(crate) mod receipts;
pub(crate) mod restored_shares;
pub(crate) mod sharing;
