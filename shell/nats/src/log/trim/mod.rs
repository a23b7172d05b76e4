//! Removes old messages from the log. The [`janitor`] first copies undelivered ones to the offline [`queues`].

pub(super) mod archive;
pub(super) mod copy_job;
pub(super) mod division;
pub(super) mod duty;
pub(super) mod eviction;
pub(super) mod grouping;
pub(super) mod janitor;
pub(super) mod queues;
pub(super) mod readers;
pub(super) mod subscriber_table;
pub(super) mod subscribers;
